//! A contender in the `lock` workload that always gives up, and keeps its leases. Only its members can remove its keys.
//!
//! It has its own queue, whose first key never leaves. In each round it calls Lock or Campaign at two members with one
//! lease, and often fills the queue's quota before it gives up. The judge `lock-left` checks its reads of the queue.

use anyhow::{Context as _, Result};
use futures_util::future::OptionFuture;
use lab_judges::record::call::{Call, Range, Txn, queue_key};
use lab_judges::workload::{BLOCKED_QUEUE, DEADLINE, LEAVING_STEPS, Workload};
use lab_runs::caller::Caller;
use lab_runs::dial;
use lab_runs::workload::client::{Client, ClientContext};
use quorate_proto::quorate::teams_client::TeamsClient;
use quorate_proto::quorate::{QuotaRemoveRequest, QuotaSetRequest};
use rand::RngExt;
use std::time::Duration;
use tokio::time::{Instant, sleep, timeout};
use tonic::transport::Endpoint;

/// The first number that no other client of the workload has.
const FIRST_CLIENT: usize = 9;
const PACE: Duration = Duration::from_millis(100);
/// Longer than any run.
const TTL: i64 = 86_400;
/// The time from the first call to the retry, and from the retry to the full quota.
const STEP: Duration = Duration::from_millis(100);

/// Acts until the run is over.
pub(super) async fn work(context: ClientContext) {
    let new = |it| Client::new(&context, Workload::Lock.name(), FIRST_CLIENT + it, PACE).pinned();
    let [mut client, mut other] = [0, 1].map(new);
    let (prefix, mut round) = (format!("{BLOCKED_QUEUE}/"), 0);
    let (mut is_blocked, mut may_be_full) = (false, false);
    while client.turn().await {
        round += 1;
        client.switch_member();
        other.switch_member();
        let node = client.node();
        if !is_blocked {
            let put = client.put(queue_key(BLOCKED_QUEUE, 0), format!("quitter.{round}"));
            is_blocked = put.await.is_some();
        } else if may_be_full {
            may_be_full = set_quota(&context, node, &prefix, None).await.is_err();
        } else {
            may_be_full = client.random.random_bool(0.7);
            let fill = may_be_full.then_some(async {
                sleep(2 * STEP).await;
                // Faults, and other quotas that overlap this one, make the call fail.
                drop(set_quota(&context, node, &prefix, Some(1)).await);
            });
            give_up(&mut client, &mut other, OptionFuture::from(fill)).await;
            tokio::join!(pace_member(&mut client), pace_member(&mut other));
            if !context.is_over() {
                client.range(Range::prefix(prefix.clone())).await;
            }
        }
    }
}

/// Shows that the member has had the time to withdraw the key. Deletes work under every quota.
async fn pace_member(client: &mut Client) {
    for _ in 0..LEAVING_STEPS {
        let delete = Txn::delete(Range::one(BLOCKED_QUEUE));
        if !client.context.sleep(Instant::now() + STEP / 2).await
            || client.txn(delete).await.is_none()
        {
            return;
        }
    }
}

async fn give_up(client: &mut Client, other: &mut Client, meanwhile: impl Future) {
    let lease = client.random.random_range(1..i64::MAX);
    let granted = client
        .call(Call::Grant {
            id: lease,
            ttl: TTL,
        })
        .await;
    if granted.is_none() || client.context.is_over() {
        return;
    }
    let call = Call::Acquire {
        name: BLOCKED_QUEUE.to_owned(),
        lease,
        value: (client.random.random_bool(0.5)).then(|| client.name().to_owned()),
    };
    let [first, second] = [(); 2].map(|()| STEP.mul_f64(client.random.random_range(1.0..5.0)));
    let retry = async {
        sleep(STEP).await;
        other.ask_until(call.clone(), sleep(second)).await
    };
    tokio::join!(
        client.ask_until(call.clone(), sleep(first)),
        retry,
        meanwhile
    );
}

/// `None` removes the quota.
async fn set_quota(
    context: &ClientContext,
    node: usize,
    prefix: &str,
    limit: Option<u64>,
) -> Result<()> {
    let url = context.members.url(node).context("the member has left")?;
    let channel = dial::lazily(&Endpoint::from_shared(url)?);
    let mut teams = TeamsClient::with_interceptor(channel, Caller::default());
    let prefix = prefix.to_owned().into();
    let answer = async {
        match limit {
            Some(limit_bytes) => teams
                .quota_set(QuotaSetRequest {
                    prefix,
                    limit_bytes,
                })
                .await
                .map(drop),
            None => teams
                .quota_remove(QuotaRemoveRequest { prefix })
                .await
                .map(drop),
        }
    };
    match timeout(DEADLINE, answer).await? {
        // The quota was never set, or the cluster's feature level has none.
        Err(status)
            if matches!(
                status.code(),
                tonic::Code::NotFound | tonic::Code::FailedPrecondition
            ) =>
        {
            Ok(())
        }
        answer => Ok(answer?),
    }
}
