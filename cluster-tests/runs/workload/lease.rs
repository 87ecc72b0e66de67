//! Leased keys. A client grants a lease, renews it for a while, and then revokes it or lets it expire. It reads the key
//! until it is deleted. One client renews its lease through every fault, and several never renew theirs.

use super::client::Client;
use lab_judges::record::call::{Act, Call, Range, Txn};
use rand::RngExt;
use std::time::Duration;
use tokio::time::Instant;

/// The lease TTL in seconds. With a typical election timeout, a member's minimum TTL is one or two seconds.
const TTL: i64 = 2;
/// The TTL of permanently held leases. It is longer than any stall that a cluster is allowed.
const HELD_TTL: i64 = 10;
/// The prefix of keys with permanently held leases.
pub const HELD: &str = "lease/held";
/// The TTL of the lease that is renewed through every fault. It is longer than a leader needs to notice a lost quorum,
/// and shorter than the `kill-followers` fault.
const RENEWED_TTL: i64 = 6;
/// The number of clients that [`abandon`] leases. This many are enough to catch a store that misses only some expiries,
/// even if that store is slow.
pub const ABANDONING_CLIENTS: usize = 10;
/// The interval between renewals.
const RENEWAL: Duration = Duration::from_millis(600);
/// The interval between reads of a key that should expire.
const READ_INTERVAL: Duration = Duration::from_millis(200);

pub async fn work(client: Client, number: usize) {
    match number {
        3 => renew_forever(client, "lease/renewed", RENEWED_TTL).await,
        _ => renew_briefly(client).await,
    }
}

/// Grants a lease and attaches a new key under `prefix`.
async fn leased_key(client: &mut Client, prefix: &str, ttl: i64) -> Option<(i64, String)> {
    let id = client.random.random_range(1..i64::MAX);
    let key = format!("{prefix}/{id:x}");
    client.call(Call::Grant { id, ttl }).await?;
    client.txn(held_by(id, &key)).await?;
    Some((id, key))
}

/// Repeatedly grants a lease and waits for it to expire, without renewing it.
pub async fn abandon(mut client: Client) {
    while client.turn().await {
        let Some((_, key)) = leased_key(&mut client, "lease/abandoned", TTL).await else {
            continue;
        };
        let expiry = Instant::now() + Duration::from_secs(TTL.unsigned_abs());
        if client.context.sleep(expiry).await {
            until_gone(&mut client, &key).await;
        }
    }
}

async fn renew_briefly(mut client: Client) {
    while client.turn().await {
        let Some((id, key)) = leased_key(&mut client, "lease/brief", TTL).await else {
            continue;
        };
        let mut renewal = None;
        for _ in 0..client.random.random_range(0..4) {
            let next = Instant::now() + RENEWAL;
            if !client.context.sleep(next).await {
                return;
            }
            let sent = Instant::now();
            client.call(Call::KeepAlive { id }).await;
            renewal = Some((sent, sent.elapsed()));
            client.range(Range::one(&key)).await;
        }
        match (client.random.random_range(0..4), renewal) {
            (0, _) => drop(client.call(Call::Revoke { id }).await),
            // This renewal races with the lease's expiry.
            (1 | 2, Some((sent, took))) => {
                let late = took.mul_f64(client.random.random_range(0.0..2.5));
                let due = sent + Duration::from_secs(TTL.unsigned_abs()) + late;
                if client.context.sleep(due).await {
                    client.call(Call::KeepAlive { id }).await;
                }
            }
            _ => {}
        }
        until_gone(&mut client, &key).await;
    }
}

/// A put that attaches `key` to a lease, with the lease's ID as the value.
fn held_by(id: i64, key: &str) -> Txn {
    Txn {
        then: vec![Act::Put {
            key: key.to_owned(),
            value: format!("{id:x}"),
            lease: id,
        }],
        ..Txn::default()
    }
}

/// Holds a key like a lock, renewing its lease until the run is over. If the key is lost, it creates a new one.
pub async fn hold(client: Client) {
    renew_forever(client, HELD, HELD_TTL).await;
}

async fn renew_forever(mut client: Client, prefix: &str, ttl: i64) {
    while client.turn().await {
        let Some((id, key)) = leased_key(&mut client, prefix, ttl).await else {
            continue;
        };
        loop {
            let next = Instant::now() + RENEWAL;
            if !client.context.sleep(next).await {
                return;
            }
            client.call(Call::KeepAlive { id }).await;
            let found = client.range(Range::one(&key)).await;
            if found.is_some_and(|(_, found)| found.kvs.is_empty()) {
                break;
            }
        }
    }
}

/// Reads the key until it is gone. There is no time limit, because these reads are the judge's evidence if the key
/// never expires.
async fn until_gone(client: &mut Client, key: &str) {
    loop {
        if let Some((_, found)) = client.range(Range::one(key)).await
            && found.kvs.is_empty()
        {
            return;
        }
        let next = Instant::now() + READ_INTERVAL;
        if !client.context.sleep(next).await {
            return;
        }
    }
}
