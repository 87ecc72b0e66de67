//! A lock is a leased key, which a client creates if it is absent. The holder's writes are guarded by the key's create
//! revision, the *fencing token*, so a holder that slept past its lease is rejected.
//!
//! Each holder also makes unguarded writes, to show what goes wrong without fencing (Kleppmann, 2016; Jepsen on etcd
//! 3.4.3). The judge reports those but doesn't fail the run for them.

use super::client::Client;
use lab_judges::record::call::{Act, Answer, Call, Compare, Range, Relation, Target, Txn};
use rand::RngExt;
use std::time::Duration;
use tokio::time::Instant;

/// The TTL of the lock's lease, in seconds.
const TTL: i64 = 2;
const KEY: &str = "lock/key";
const GUARDED: &str = "lock/guarded";
const UNGUARDED: &str = "lock/unguarded";
/// How long a lock holder sleeps to simulate a pause. This is longer than its lease.
const NAP: Duration = Duration::from_millis(3500);
/// The interval between attempts to acquire the lock.
const ATTEMPT: Duration = Duration::from_millis(100);

pub async fn work(mut client: Client) {
    while client.turn().await {
        let id = client.random.random_range(1..i64::MAX);
        let Some((_, Answer::Lease { .. })) = client.call(Call::Grant { id, ttl: TTL }).await
        else {
            continue;
        };
        let Some(token) = acquire(&mut client, id).await else {
            client.call(Call::Revoke { id }).await;
            let next = Instant::now() + ATTEMPT;
            client.context.sleep(next).await;
            continue;
        };
        hold(&mut client, token).await;
        client.call(Call::Revoke { id }).await;
    }
}

/// Tries to acquire the lock, and returns the fencing token on success.
async fn acquire(client: &mut Client, lease: i64) -> Option<i64> {
    let txn = Txn {
        compares: vec![created_at(0)],
        then: vec![Act::Put {
            key: KEY.to_owned(),
            value: client.name().to_owned(),
            lease,
        }],
        otherwise: vec![Act::Get(Range::one(KEY))],
    };
    let (header, succeeded) = client.txn(txn).await?;
    succeeded.then_some(header.revision)
}

fn created_at(revision: i64) -> Compare {
    Compare {
        key: KEY.to_owned(),
        relation: Relation::Equal,
        target: Target::CreateRevision(revision),
    }
}

/// Makes a few writes under the lock, and sometimes sleeps past the lease between them.
async fn hold(client: &mut Client, token: i64) {
    let naps = client.random.random_range(0..4) == 0;
    for work in 0..4 {
        let value = format!("{token}:{work}");
        let guarded = Txn {
            compares: vec![created_at(token)],
            ..Txn::put(GUARDED, &value)
        };
        let Some((_, true)) = client.txn(guarded).await else {
            // The lock may have been lost. A holder that sleeps makes an unguarded write anyway, to show what happens
            // without fencing.
            if naps {
                client.put(UNGUARDED, &value).await;
            }
            return;
        };
        client.put(UNGUARDED, &value).await;
        let nap = if naps && work == 1 { NAP } else { ATTEMPT };
        let next = Instant::now() + nap;
        if !client.context.sleep(next).await {
            return;
        }
        if naps && work == 1 {
            // After waking up, the client still believes that it holds the lock.
            client.put(UNGUARDED, &value).await;
        }
    }
}
