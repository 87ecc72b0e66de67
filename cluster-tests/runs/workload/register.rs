//! The classic linearizability workload: many clients on a few registers. Values are unique.

use super::client::Client;
use lab_judges::record::call::{Act, Answer, Call, Compare, Range, Relation, Target, Txn};
use rand::RngExt;
use std::collections::BTreeMap;

const REGISTERS: u32 = 5;

pub async fn work(mut client: Client) {
    // The last value seen in each register, which a compare-and-swap expects.
    let mut seen: BTreeMap<String, String> = BTreeMap::new();
    let mut count = 0;
    while client.turn().await {
        let key = format!("register/{}", client.random.random_range(0..REGISTERS));
        count += 1;
        let value = format!("{}-{count}", client.name());
        let call = match client.random.random_range(0..20) {
            0..8 => Call::Range(Range::one(&key)),
            8..13 => Call::Txn(Txn::put(&key, &value)),
            13 => Call::Txn(Txn::delete(Range::one(&key))),
            _ => match seen.get(&key) {
                Some(expected) => Call::Txn(swap(&key, expected, &value)),
                None => Call::Range(Range::one(&key)),
            },
        };
        if let Some((_, answer)) = client.call(call.clone()).await {
            match (call, answer) {
                (Call::Range(_), Answer::Range(found)) => match found.kvs.first() {
                    Some(pair) => drop(seen.insert(key, pair.value.clone())),
                    None => drop(seen.remove(&key)),
                },
                (
                    _,
                    Answer::Txn {
                        succeeded: true, ..
                    },
                ) => drop(seen.insert(key, value)),
                _ => drop(seen.remove(&key)),
            }
        }
    }
}

/// Sets the value if it is `expected`, and otherwise reads it. Without that read, the judge would have to try every
/// write with an unknown outcome as the reason why the swap failed.
fn swap(key: &str, expected: &str, value: &str) -> Txn {
    Txn {
        compares: vec![Compare {
            key: key.to_owned(),
            relation: Relation::Equal,
            target: Target::Value(expected.to_owned()),
        }],
        otherwise: vec![Act::Get(Range::one(key))],
        ..Txn::put(key, value)
    }
}
