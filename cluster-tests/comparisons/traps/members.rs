//! Tests of surprising etcd behavior around leases, locks, and members that join, leave, restart or lose their quorum.

use super::listener::Listener;
use crate::requests::{
    all, compact, delete, get, grant, is_status, refused, revision, watch, with,
};
use anyhow::{Context as _, Result, ensure};
use lab_runs::cluster::local::{CLUSTER_TIMEOUT, Cluster};
use lab_runs::cluster::process::terminate;
use lab_runs::wait::{Attempt, until, until_ok};
use quorate_proto::etcdserverpb::{
    LeaseRevokeRequest, LeaseTimeToLiveRequest, MemberAddRequest, MemberListRequest,
    MemberPromoteRequest,
};
use quorate_proto::v3lockpb::{LockRequest, UnlockRequest};
use std::time::Duration;
use tokio::time::Instant;
use tonic::Code;

/// The leader, and a follower.
async fn roles(cluster: &Cluster) -> Result<(usize, usize)> {
    let all: Vec<usize> = cluster.nodes().collect();
    let leader = cluster.wait_leader(&all, CLUSTER_TIMEOUT).await?;
    let follower = all.into_iter().find(|node| *node != leader);
    Ok((leader, follower.context("no follower")?))
}

/// Kills every member but `node`.
fn leave_alone(cluster: &mut Cluster, node: usize) -> Result<()> {
    for other in cluster.nodes().filter(|other| *other != node) {
        cluster.member(other)?.kill();
    }
    Ok(())
}

/// A new leader resets every lease to its full TTL, and never shortens one.
pub(super) async fn a_new_leader_extends_leases(cluster: &mut Cluster) -> Result<()> {
    let (leader, follower) = roles(cluster).await?;
    let mut client = cluster.client(follower, CLUSTER_TIMEOUT)?;
    client.lease.lease_grant(grant(1603, 4)).await?;
    let mut rest = async || {
        let request = LeaseTimeToLiveRequest {
            id: 1603,
            keys: false,
        };
        anyhow::Ok(
            client
                .lease
                .lease_time_to_live(request)
                .await?
                .into_inner()
                .ttl,
        )
    };
    until_ok(
        "half of the lease's time to pass",
        CLUSTER_TIMEOUT,
        async || {
            let ttl = rest().await?;
            ensure!(ttl == 2, "{ttl} s are left");
            Ok(())
        },
    )
    .await?;
    cluster.member(leader)?.kill();
    let extended = until_ok(
        "the new leader to know the lease",
        CLUSTER_TIMEOUT,
        &mut rest,
    )
    .await?;
    ensure!(
        extended >= 1,
        "{extended} s are left after a change of leaders"
    );
    Ok(())
}

pub(super) async fn a_waiter_whose_session_ended_does_not_get_the_lock(
    cluster: &mut Cluster,
) -> Result<()> {
    let mut client = cluster.client(cluster.node_count(), CLUSTER_TIMEOUT)?;
    client.lease.lease_grant(grant(1801, 600)).await?;
    client.lease.lease_grant(grant(1802, 600)).await?;
    let lock = |lease| LockRequest {
        name: "lock".into(),
        lease,
    };
    let held = client.lock.lock(lock(1801)).await?.into_inner();
    ensure!(
        held.key == "lock/709",
        "the lock's key is {} instead of lock/709",
        held.key.escape_ascii()
    );
    // Locking again succeeds immediately for the holder.
    client.lock.lock(lock(1801)).await?;
    let mut other = cluster.client(1, CLUSTER_TIMEOUT)?;
    let waiting = tokio::spawn(async move { other.lock.lock(lock(1802)).await });
    until_ok(
        "the waiter to stand in the queue",
        CLUSTER_TIMEOUT,
        async || {
            let keys = client.kv.range(all()).await?.into_inner().count;
            ensure!(keys == 2, "{keys} keys");
            Ok(())
        },
    )
    .await?;
    // Revoking the waiter's lease deletes its key. Then release the lock.
    client
        .lease
        .lease_revoke(LeaseRevokeRequest { id: 1802 })
        .await?;
    client.lock.unlock(UnlockRequest { key: held.key }).await?;
    refused(waiting.await?, Code::Unknown, "mutex: session is expired")
}

pub(super) async fn a_stream_that_needs_a_leader_ends_without_one(
    cluster: &mut Cluster,
) -> Result<()> {
    let (_, follower) = roles(cluster).await?;
    let client = cluster.client(follower, CLUSTER_TIMEOUT)?;
    let anything = || watch("\0", "\0", 0);
    let needs = Listener::open_as(&client, anything(), true).await??;
    let mut waits = Listener::open(&client, anything()).await?;
    leave_alone(cluster, follower)?;
    let killed = Instant::now();
    let words = "etcdserver: no leader";
    is_status(&needs.end().await?, Code::Unavailable, words)?;
    // The stream should outlive the quorum by three election timeouts, plus the time to notice that the leader is gone.
    // This checks only that it didn't end right away.
    let after = killed.elapsed();
    ensure!(
        after > Duration::from_millis(300),
        "the stream ended only {} ms after the quorum was lost",
        after.as_millis()
    );
    let other = waits.next_within(Duration::from_millis(100)).await?;
    ensure!(
        other.is_none(),
        "a watch that needs no leader got a response, although nothing was written"
    );
    // Quorate may accept a new stream, and fail it only after it has waited for a leader as long as the existing
    // streams did.
    match Listener::open_as(&client, anything(), true).await {
        Ok(late) => is_status(&late?.end().await?, Code::Unavailable, words),
        Err(refusal) => is_status(&refusal, Code::Unavailable, words),
    }
}

pub(super) async fn a_member_alone_answers_serializable_reads_only(
    cluster: &mut Cluster,
) -> Result<()> {
    let (_, follower) = roles(cluster).await?;
    let mut client = cluster.client(follower, CLUSTER_TIMEOUT)?;
    client.put("a", "x").await?;
    // Make sure that this member has applied the put.
    client.get("a").await?;
    leave_alone(cluster, follower)?;
    for _ in 0..3 {
        let serializable = with(get("a"), |range| range.serializable = true);
        let answer = client.kv.range(serializable).await?.into_inner();
        ensure!(
            answer.kvs.first().is_some_and(|pair| pair.value == "x"),
            "without a quorum, a serializable read did not return the value that was written"
        );
    }
    let mut hurried = cluster.client(follower, Duration::from_secs(2))?;
    let (read, written) = (hurried.get("a").await, hurried.put("a", "y").await);
    ensure!(
        read.is_err() && written.is_err(),
        "a {} succeeded without a quorum",
        if read.is_ok() {
            "linearizable read"
        } else {
            "put"
        }
    );
    Ok(())
}

pub(super) async fn a_restart_keeps_the_revision_when_all_was_compacted(
    cluster: &mut Cluster,
) -> Result<()> {
    let mut client = cluster.client(1, CLUSTER_TIMEOUT)?;
    for _ in 0..20 {
        client.put("a", "x").await?;
    }
    client.kv.delete_range(delete("a", "")).await?;
    let end = revision(&mut client).await?;
    client.kv.compact(compact(end)).await?;
    for _ in 0..2 {
        terminate(cluster.member(1)?, CLUSTER_TIMEOUT).await?;
        cluster.member(1)?.start()?;
        cluster.wait_serving(&[1], CLUSTER_TIMEOUT).await?;
        let now = revision(&mut cluster.client(1, CLUSTER_TIMEOUT)?).await?;
        ensure!(now == end, "revision {now} after a restart at {end}");
    }
    let gone = with(get("a"), |range| range.revision = end - 1);
    let answer = cluster.client(1, CLUSTER_TIMEOUT)?.kv.range(gone).await;
    let words = "etcdserver: mvcc: required revision has been compacted";
    refused(answer, Code::OutOfRange, words)
}

pub(super) async fn members_are_added_once_and_promoted_when_in_sync(
    cluster: &mut Cluster,
) -> Result<()> {
    let (leader, _) = roles(cluster).await?;
    let mut client = cluster.client(leader, CLUSTER_TIMEOUT)?;
    let add = |urls: &[&str], is_learner| MemberAddRequest {
        peer_ur_ls: urls.iter().map(|url| (*url).to_owned()).collect(),
        is_learner,
    };
    // The learner gets a port on which nothing listens, so it never starts. Retry the call, because it is rejected
    // until the existing members have been up for a while.
    let stranger = "http://127.0.0.1:9";
    let added = until(
        "a learner to be taken",
        CLUSTER_TIMEOUT,
        async || match client.cluster.member_add(add(&[stranger], true)).await {
            Err(status) if status.message() == "etcdserver: unhealthy cluster" => {
                Attempt::NotYet(status.to_string())
            }
            other => Attempt::Ready(other),
        },
    );
    let added = added.await??.into_inner();
    let learner = added.member.context("no member in the answer")?;
    ensure!(
        learner.is_learner && learner.name.is_empty(),
        "a learner that has not started is listed as a voter, or with a name"
    );
    ensure!(
        added.members.len() == 4,
        "{} members are listed instead of 4",
        added.members.len()
    );

    // The case that repeats the learner's URL adds a second URL. A member's ID is derived from its URLs and the current
    // second, so the learner's URL alone could fail as a duplicate ID instead of as a duplicate URL.
    let known = format!("http://{}", cluster.peer_address(1));
    for (request, code, words) in [
        (
            add(&["localhost:2520"], false),
            Code::InvalidArgument,
            "etcdserver: given member URLs are invalid",
        ),
        (
            add(&[&known], false),
            Code::FailedPrecondition,
            "etcdserver: Peer URLs already exists",
        ),
        (
            add(&[stranger, &known], false),
            Code::FailedPrecondition,
            "etcdserver: Peer URLs already exists",
        ),
        (
            add(&["http://127.0.0.1:10"], true),
            Code::FailedPrecondition,
            "etcdserver: too many learner members in cluster",
        ),
    ] {
        refused(client.cluster.member_add(request).await, code, words)?;
    }
    let list = MemberListRequest { linearizable: true };
    let members = client.cluster.member_list(list).await?.into_inner().members;
    let voter = members.iter().find(|member| !member.is_learner);
    for (id, code, words) in [
        (
            learner.id,
            Code::FailedPrecondition,
            "etcdserver: can only promote a learner member which is in sync with leader",
        ),
        (
            voter.context("no voter")?.id,
            Code::FailedPrecondition,
            "etcdserver: can only promote a learner member",
        ),
        (7, Code::NotFound, "etcdserver: member not found"),
    ] {
        let promoted = client
            .cluster
            .member_promote(MemberPromoteRequest { id })
            .await;
        refused(promoted, code, words)?;
    }
    Ok(())
}
