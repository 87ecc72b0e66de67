//! Commands that wait: for events, for a lock, for an election, for a signal.

use super::tool::{COMMAND_TIMEOUT, Recording, Running, Tool};
use crate::requests::{grant, range, revision, with};
use anyhow::{Context, Result, ensure};
use lab_runs::member_client::MemberClient;
use lab_runs::wait::until_ok;
use nix::sys::signal::Signal;
use quorate_proto::etcdserverpb::{LeaseRevokeRequest, RangeRequest};

pub(super) async fn run(tool: &Tool, all: &mut Vec<Recording>) -> Result<()> {
    live_watch(tool, all).await?;
    interactive_watch(tool, all).await?;
    keep_alive(tool, all).await?;
    for format in ["simple", "fields", "json"] {
        held(tool, all, &format!("lock jobs -w {format}"), "jobs/").await?;
        held(tool, all, &format!("elect post me -w {format}"), "post/").await?;
    }
    contended_lock(tool, all).await?;
    abandoned(tool, all, "lock jobs", "lock jobs true", "jobs/").await?;
    abandoned(tool, all, "elect post a", "elect post b", "post/").await?;
    for format in ["simple", "fields", "json"] {
        observed_election(tool, all, format).await?;
    }
    lost_lease(tool, all, "lock jobs", "jobs/").await?;
    lost_lease(tool, all, "elect post me", "post/").await
}

/// Watches live events, each in its own response. The last event ends the watch.
async fn live_watch(tool: &Tool, all: &mut Vec<Recording>) -> Result<()> {
    let mut client = tool.client.clone();
    for format in ["simple", "fields", "json"] {
        let from = revision(&mut client).await? + 1;
        let line = format!(
            "watch live --rev {from} -w {format} -- \
             sh -c 'echo seen $ETCD_WATCH_VALUE; test $ETCD_WATCH_VALUE != \"\\\"end\\\"\"'"
        );
        let watch = tool.start(&line)?;
        for value in ["1", "2"] {
            client.put("live", value).await?;
            watch.prints(&format!("seen \"{value}\"\n")).await?;
        }
        client.put("live", "end").await?;
        all.push(watch.end().await?);
    }
    Ok(())
}

async fn interactive_watch(tool: &Tool, all: &mut Vec<Recording>) -> Result<()> {
    let mut client = tool.client.clone();
    let from = revision(&mut client).await? + 1;
    client.put("i1", "a b").await?;
    let mut watch = tool.start("watch -i")?;
    watch
        .say("\nfoo\nwatch\nwatch a --prefix b\nwatch -- echo\n")
        .await?;
    let line = format!("watch \"i1\" --rev {from} -- echo \"hi  there\"\n");
    watch.say(&line).await?;
    watch.prints("hi  there\n").await?;
    watch.say("progress\n").await?;
    watch.prints(&format!("progress notify: {from}\n")).await?;
    all.push(watch.end().await?);
    for line in ["watch a --bad\n", "watch a --\n", "watch a"] {
        all.push(tool.run_with("watch -i", &[], line).await?);
    }
    Ok(())
}

/// Revokes a lease while the client is renewing it. The TTL is long, because a program can take seconds to start on a
/// busy machine. The client notices at its next renewal, after a third of the TTL.
async fn keep_alive(tool: &Tool, all: &mut Vec<Recording>) -> Result<()> {
    let mut client = tool.client.clone();
    for (id, format, ending) in [
        (0x201, "simple", "with TTL(12)\n"),
        (0x202, "fields", "\"TTL\" : 12\n"),
        (0x203, "json", "\"TTL\":12}\n"),
    ] {
        client.lease.lease_grant(grant(id, 12)).await?;
        let keeping = tool.start(&format!("lease keep-alive {id:x} -w {format}"))?;
        keeping.prints(ending).await?;
        client.lease.lease_revoke(LeaseRevokeRequest { id }).await?;
        let mut recording = keeping.end().await?;
        // The client may have renewed the lease twice before the revocation. If so, keep only one renewal's output.
        let half = recording.stdout.len() / 2;
        if recording.stdout.get(..half) == recording.stdout.get(half..) {
            recording.stdout.truncate(half);
        }
        all.push(recording);
    }
    Ok(())
}

/// Holds a lock or a leadership until a signal arrives, and checks that it is released.
async fn held(
    tool: &Tool,
    all: &mut Vec<Recording>,
    line: &str,
    prefix: &'static str,
) -> Result<()> {
    for signal in [Signal::SIGTERM, Signal::SIGINT] {
        let holding = tool.start(line)?;
        printed_whole(&holding, line).await?;
        holding.signal(signal)?;
        all.push(holding.end().await?);
        waiters(&mut tool.client.clone(), prefix, 0).await?;
    }
    Ok(())
}

/// Waits for the holder's last line of output, which depends on the format.
async fn printed_whole(holding: &Running, line: &str) -> Result<()> {
    let ending = match line {
        _ if line.ends_with("fields") => "\"Count\" : 1\n",
        _ if line.ends_with("json") => "\"count\":1}\n",
        _ if line.starts_with("elect") => "\nme\n",
        _ => "\n\n",
    };
    holding.prints(ending).await
}

/// The second client runs its command when the first releases the lock.
async fn contended_lock(tool: &Tool, all: &mut Vec<Recording>) -> Result<()> {
    let mut client = tool.client.clone();
    let first = tool.start("lock jobs")?;
    first.prints("\n\n").await?;
    let second = tool.start("lock jobs -- sh -c 'env | grep ETCD_LOCK_REV'")?;
    waiters(&mut client, "jobs/", 2).await?;
    first.signal(Signal::SIGTERM)?;
    all.push(first.end().await?);
    all.push(second.end().await?);
    waiters(&mut client, "jobs/", 0).await
}

/// An interrupted waiter leaves no key behind.
async fn abandoned(
    tool: &Tool,
    all: &mut Vec<Recording>,
    first: &str,
    second: &str,
    prefix: &'static str,
) -> Result<()> {
    let mut client = tool.client.clone();
    let first = tool.start(first)?;
    waiters(&mut client, prefix, 1).await?;
    let watchers = tool.watchers().await?;
    let second = tool.start(second)?;
    // The second client's key can exist before the client gets the response to its write. An etcdctl that is
    // interrupted at that point leaves the key behind, so wait until it has started its watch.
    until_ok(
        "it to watch whom it waits for",
        COMMAND_TIMEOUT,
        async || {
            ensure!(tool.watchers().await? > watchers, "it does not");
            Ok(())
        },
    )
    .await?;
    waiters(&mut client, prefix, 2).await?;
    second.signal(Signal::SIGINT)?;
    all.push(second.end().await?);
    waiters(&mut client, prefix, 1).await?;
    first.signal(Signal::SIGINT)?;
    first.end().await?;
    waiters(&mut client, prefix, 0).await
}

/// An observer sees the current leader and then its successor.
async fn observed_election(tool: &Tool, all: &mut Vec<Recording>, format: &str) -> Result<()> {
    let mut client = tool.client.clone();
    let first = tool.start("elect post one")?;
    first.prints("\none\n").await?;
    let listening = tool.start(&format!("elect -l post -w {format}"))?;
    // The two candidates' values as this format prints them, and the text that ends a response.
    let (one, two, ending) = match format {
        "simple" => ("\none", "\ntwo", "\n"),
        "fields" => ("\"one\"", "\"two\"", "\"Count\" : 0\n"),
        _ => ("b25l", "dHdv", "}]}\n"),
    };
    listening.prints_after(one, ending).await?;
    let second = tool.start("elect post two")?;
    waiters(&mut client, "post/", 2).await?;
    first.signal(Signal::SIGTERM)?;
    first.end().await?;
    second.prints("\ntwo\n").await?;
    listening.prints_after(two, ending).await?;
    second.signal(Signal::SIGTERM)?;
    second.end().await?;
    listening.signal(Signal::SIGTERM)?;
    all.push(listening.end().await?);
    waiters(&mut client, "post/", 0).await
}

/// Revokes the holder's lease.
async fn lost_lease(
    tool: &Tool,
    all: &mut Vec<Recording>,
    line: &str,
    prefix: &'static str,
) -> Result<()> {
    let mut client = tool.client.clone();
    let holding = tool.start(line)?;
    printed_whole(&holding, line).await?;
    let response = client.kv.range(under(prefix)).await?.into_inner();
    let id = response.kvs.first().context("no key")?.lease;
    client.lease.lease_revoke(LeaseRevokeRequest { id }).await?;
    all.push(holding.end().await?);
    Ok(())
}

fn under(prefix: &'static str) -> RangeRequest {
    let end = crate::requests::prefix_end(prefix.as_bytes());
    with(range(prefix, ""), |range| range.range_end = end)
}

/// Waits until there are `count` keys under `prefix`.
async fn waiters(client: &mut MemberClient, prefix: &'static str, count: i64) -> Result<()> {
    until_ok(
        format!("{count} keys under {prefix}"),
        COMMAND_TIMEOUT,
        async || {
            let keys = client.kv.range(under(prefix)).await?.into_inner().count;
            ensure!(keys == count, "{keys} keys");
            Ok(())
        },
    )
    .await
}
