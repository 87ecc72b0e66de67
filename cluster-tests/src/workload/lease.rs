//! Keys that live as long as their lease: granted, renewed for a while, then left to end or revoked.
//! The reader asks on until the key is gone. One client renews its lease through every fault, and several never renew theirs.

use super::client::Client;
use crate::history::call::{Act, Call, Range, Txn};
use rand::Rng;
use std::time::Duration;
use tokio::time::Instant;

/// Seconds; a member with a usual election timeout grants no less than one or two.
const TTL: i64 = 2;
/// Of what is held for ever: longer than any pause that a cluster may make.
const HELD_TTL: i64 = 10;
/// Keys of what is held for ever begin so.
pub const HELD: &str = "lease/held";
/// Longer than a leader needs to notice a lost quorum, and shorter than the fault `kill-followers`.
const RENEWED_TTL: i64 = 6;
/// Clients that [`abandon`] leases. With this many, a store is caught even if it is slow and forgets only some leases.
pub const ABANDONING_CLIENTS: usize = 10;
/// Between two renewals.
const RENEWAL: Duration = Duration::from_millis(600);
/// Between two looks at a key that should end.
const LOOK: Duration = Duration::from_millis(200);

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

/// Never renews a lease, and does little else.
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
        for _ in 0..client.random.random_range(0..4) {
            let next = Instant::now() + RENEWAL;
            if !client.context.sleep(next).await {
                return;
            }
            client.call(Call::KeepAlive { id }).await;
            client.range(Range::one(&key)).await;
        }
        if client.random.random_range(0..4) == 0 {
            client.call(Call::Revoke { id }).await;
        }
        until_gone(&mut client, &key).await;
    }
}

/// Puts a key that goes with a lease, and names it.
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

/// A key that is held for ever, as a lock is: its lease is renewed until the run is over. If it is lost there will be
/// another one.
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

/// Reads the key until it is gone. There is no time limit, because a key that stays is the evidence.
async fn until_gone(client: &mut Client, key: &str) {
    loop {
        if let Some((_, found)) = client.range(Range::one(key)).await
            && found.kvs.is_empty()
        {
            return;
        }
        let next = Instant::now() + LOOK;
        if !client.context.sleep(next).await {
            return;
        }
    }
}
