//! Faults in which clients ask for more than a member allows: more data than the quota, or more memory than its limit.

use super::operator::disarm;
use crate::cluster::local::CLUSTER_TIMEOUT;
use crate::member_client::MemberClient;
use crate::workload::client::{Client, ClientContext};
use crate::workload::observer;
use anyhow::{Context as _, Result, ensure};
use bytes::Bytes;
use futures_util::future::join_all;
use lab_judges::record::call::Call;
use lab_judges::record::operation::Outcome;
use lab_judges::workload::DEADLINE;
use quorate_proto::etcdserverpb::{AlarmType, DefragmentRequest, DeleteRangeRequest, RangeRequest};
use rand::distr::{Alphanumeric, SampleString};
use std::time::Duration;
use tokio::time::{Instant, sleep};
use tonic::Status;

const BALLAST_BYTES: usize = 512 << 10;
/// How long the cluster stays over its quota before the operator acts.
const OVER_QUOTA: Duration = Duration::from_millis(1500);
/// The number of concurrent calls. With the smallest memory limit, this many puts exceed the memory pool for requests,
/// and this many lists exceed the pool for responses.
const GREEDY_CALLS: usize = 8;
const GREEDY_KEYS: usize = 3;
const GREEDY_BYTES: usize = 200_000;
const GREEDY_PAUSE: Duration = Duration::from_millis(700);
const PAUSE: Duration = Duration::from_millis(100);

/// Writes until the quota is exceeded, and then makes room as the manual says: delete, compact, defragment and disarm.
pub(super) async fn exceed_quota(context: ClientContext) -> Result<()> {
    fill(&context).await?;
    sleep(OVER_QUOTA).await;
    let delete = DeleteRangeRequest {
        key: "ballast/".into(),
        range_end: "ballast0".into(),
        prev_kv: false,
    };
    let deleted = on_any_member(&context, "delete the ballast", |mut client| {
        let delete = delete.clone();
        async move { client.kv.delete_range(delete).await }
    });
    let header = deleted.await?.into_inner().header;
    compact(&context, header.context("no header")?.revision).await?;
    for (_, url) in context.members.all() {
        // Ignore a failed defragmentation, because another fault may have hit the member.
        let mut client = MemberClient::open(&url, DEADLINE)?;
        drop(client.maintenance.defragment(DefragmentRequest {}).await);
    }
    disarm(context.members, AlarmType::Nospace).await
}

async fn fill(context: &ClientContext) -> Result<()> {
    let status = on_any_member(context, "ask for the quota", |mut client| async move {
        client.status().await
    });
    let quota = usize::try_from(status.await?.db_size_quota)?;
    let mut random = context.random("ballast");
    for number in 0_usize.. {
        let written = number * BALLAST_BYTES;
        ensure!(
            written <= 2 * quota,
            "{written} bytes were accepted with a quota of {quota}"
        );
        let value = Bytes::from(Alphanumeric.sample_string(&mut random, BALLAST_BYTES));
        let is_full = on_any_member(context, "write ballast", |mut client| {
            let value = value.clone();
            async move {
                match client.put(format!("ballast/{number}"), value).await {
                    Err(status) if status.message().contains("space exceeded") => Ok(true),
                    outcome => outcome.map(|_| false),
                }
            }
        });
        if is_full.await? {
            break;
        }
    }
    Ok(())
}

/// Compacts at `revision`, and records the call so that the judges know of it. First waits until a watcher has seen the
/// history up to `revision`, because the judges need those events.
async fn compact(context: &ClientContext, revision: i64) -> Result<()> {
    let deadline = Instant::now() + CLUSTER_TIMEOUT;
    let has_seen = |(node, _): &(usize, String)| {
        context.recorder.watcher_revision(&observer(*node).name) >= revision
    };
    while !context.members.all().iter().any(has_seen) {
        ensure!(Instant::now() < deadline, "no watcher saw the deletion");
        sleep(PAUSE).await;
    }
    let mut client = Client::new(context, "operator", 0, PAUSE);
    loop {
        match client.ask(Call::Compact { revision }).await {
            Outcome::Ok { .. } => return Ok(()),
            Outcome::Refused(why) if why.contains("has been compacted") => return Ok(()),
            Outcome::Refused(why) | Outcome::Unknown(why) => {
                ensure!(Instant::now() < deadline, "cannot compact: {why}");
                client.switch_member();
                sleep(PAUSE).await;
            }
        }
    }
}

/// Tries the members in turn, because other faults may be active.
async fn on_any_member<T, F: Future<Output = Result<T, Status>>>(
    context: &ClientContext,
    what: &str,
    call: impl Fn(MemberClient) -> F,
) -> Result<T> {
    let (deadline, mut turn) = (Instant::now() + CLUSTER_TIMEOUT, 0);
    loop {
        let members = context.members.all();
        let (_, url) = (members.get(turn % members.len().max(1))).context("no members")?;
        match call(MemberClient::open(url, DEADLINE)?).await {
            Ok(answer) => return Ok(answer),
            Err(status) => ensure!(Instant::now() < deadline, "cannot {what}: {status}"),
        }
        turn += 1;
        sleep(PAUSE).await;
    }
}

/// Writes large values through the first member, and then lists them many times at once, on each member in turn.
/// Failures are ignored, because the test is about other clients.
pub(super) async fn be_greedy(context: ClientContext) -> Result<()> {
    let value = Bytes::from("g".repeat(GREEDY_BYTES));
    for turn in 0_usize.. {
        let members = context.members.all();
        let (_, url) = (members.get(turn % members.len().max(1))).context("no members")?;
        let client = MemberClient::open(url, DEADLINE)?;
        let calls = (0..GREEDY_CALLS).map(|number| {
            let (mut client, value) = (client.clone(), value.clone());
            async move {
                let list = RangeRequest {
                    key: "greedy/".into(),
                    range_end: "greedy0".into(),
                    ..RangeRequest::default()
                };
                match turn {
                    0 => drop(
                        client
                            .put(format!("greedy/{}", number % GREEDY_KEYS), value)
                            .await,
                    ),
                    _ => drop(client.kv.range(list).await),
                }
            }
        });
        join_all(calls).await;
        sleep(GREEDY_PAUSE).await;
    }
    Ok(())
}
