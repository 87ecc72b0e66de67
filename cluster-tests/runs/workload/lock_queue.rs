//! Contenders share one queue through Lock and Campaign. They give up, retry at other members, and lose their leases
//! while they wait.
//!
//! A contender uses a new lease in each round, and attaches a second key to it, the *witness*. When the lease ends,
//! both keys are deleted in one revision. So the judge can distinguish the end of a lease from a cleanup, which deletes
//! only the key in the queue.

use super::client::Client;
use futures_util::future::OptionFuture;
use lab_judges::record::call::{Act, Call, Range, Txn, queue_key};
use lab_judges::record::operation::Outcome;
use lab_judges::workload::DEADLINE;
use lab_judges::workload::{QUEUE, witness};
use rand::RngExt;
use std::time::Duration;
use tokio::time::{Instant, sleep};

pub const CONTENDERS: usize = 3;
const TTL: i64 = 5;
/// The most attempts in a round, before the contender gives up for good.
const ATTEMPTS: usize = 6;
/// A holder renews its lease at this interval.
const RENEWAL: Duration = Duration::from_secs(1);

/// Runs one contender. `other` makes the calls that overlap those of `client`.
pub async fn contend([mut client, mut other]: [Client; 2]) {
    while client.turn().await {
        let lease = client.random.random_range(1..i64::MAX);
        if begin(&mut client, lease).await.is_some()
            && acquire(&mut client, &mut other, lease).await
        {
            hold(&mut client, lease).await;
        }
        client.call(Call::Revoke { id: lease }).await;
    }
}

async fn begin(client: &mut Client, lease: i64) -> Option<()> {
    let (id, ttl) = (lease, TTL);
    client.call(Call::Grant { id, ttl }).await?;
    let (key, value) = (witness(lease), client.name().to_owned());
    let txn = Txn {
        then: vec![Act::Put { key, value, lease }],
        ..Txn::default()
    };
    client.txn(txn).await.map(drop)
}

/// Tries to acquire the lock a few times, and returns whether an attempt succeeded.
async fn acquire(client: &mut Client, other: &mut Client, lease: i64) -> bool {
    let is_campaign = client.random.random_bool(0.5);
    let call = Call::Acquire {
        name: QUEUE.to_owned(),
        lease,
        value: is_campaign.then(|| client.name().to_owned()),
    };
    for _ in 0..client.random.random_range(1..=ATTEMPTS) {
        let [mut first, second] = [(); 2].map(|()| DEADLINE.mul_f64(client.random.random()));
        let (overlaps, loses_lease) = match client.random.random_range(0..8) {
            0..3 => (true, false),
            3 => (false, true),
            _ => (false, false),
        };
        let delay = first / 4;
        if loses_lease {
            // Give the `Acquire` call the longest timeout, so that it is still waiting when the contender's turn comes.
            first = DEADLINE;
        }
        let meanwhile = async {
            sleep(delay).await;
            if loses_lease {
                other.call(Call::Revoke { id: lease }).await;
            }
            // To the members, this looks like a retry that arrives before the previous attempt's cancellation.
            let retry = overlaps.then(|| other.ask_until(call.clone(), sleep(second)));
            OptionFuture::from(retry).await
        };
        let (one, another) = tokio::join!(client.ask_until(call.clone(), sleep(first)), meanwhile);
        let mut outcomes = another.into_iter().chain([one]);
        if outcomes.any(|it| matches!(it, Outcome::Ok { .. })) {
            return true;
        }
        if loses_lease || !client.turn().await {
            break;
        }
    }
    false
}

/// Holds the lock, sometimes for long enough that a fault ends meanwhile, and then deletes its key.
async fn hold(client: &mut Client, lease: i64) {
    let renewals = match client.random.random_range(0..10) {
        0 => client.random.random_range(1..5),
        _ => 0,
    };
    let last = RENEWAL.mul_f64(client.random.random_range(0.1..0.7));
    for _ in 0..renewals {
        client.context.sleep(Instant::now() + RENEWAL).await;
        client.call(Call::KeepAlive { id: lease }).await;
    }
    client.context.sleep(Instant::now() + last).await;
    let key = Range::one(queue_key(QUEUE, lease));
    client.txn(Txn::delete(key)).await;
}
