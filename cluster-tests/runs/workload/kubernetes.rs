//! The request patterns of a Kubernetes control plane. Objects are created if absent, and updated or deleted if
//! unchanged. A failed comparison returns the current object. Lists are paged at one revision, and watchers follow the
//! changes. A counter decides which API server compacts.

use super::client::{Client, ClientContext};
use super::watcher::{self, Watch};
use lab_judges::record::call::{
    Act, Answer, Call, Compare, Done, Pair, Range, Relation, Target, Txn,
};
use lab_judges::record::watch::WatchRequest;
use rand::RngExt;
use rand::seq::IndexedRandom;

const PREFIX: &str = "kubernetes/pods/";
const OBJECTS: u32 = 40;
const PAGE: i64 = 10;
const ROUND: &str = "kubernetes/compact_rev_key";
/// The number of calls between attempts to win a compaction round.
const ROUND_PERIOD: u32 = 20;

pub async fn work(mut client: Client) {
    let mut count: u32 = 0;
    let mut rounds = 0;
    // The objects that this client has seen.
    let mut cache: Vec<Pair> = Vec::new();
    while client.turn().await {
        count += 1;
        let value = format!("{}-{count}", client.name());
        if count.is_multiple_of(ROUND_PERIOD) {
            win_round(&mut client, value, &mut rounds).await;
            continue;
        }
        match client.random.random_range(0..10) {
            0..3 => {
                let key = format!("{PREFIX}{:02}", client.random.random_range(0..OBJECTS));
                let act = Txn::put(&key, value).then;
                guarded(&mut client, &key, 0, act, &mut cache).await;
            }
            3..7 => {
                if let Some(pair) = cache.choose(&mut client.random).cloned() {
                    let act = Txn::put(&pair.key, value).then;
                    guarded(&mut client, &pair.key, pair.mod_revision, act, &mut cache).await;
                }
            }
            7 => {
                if let Some(pair) = cache.choose(&mut client.random).cloned() {
                    let act = vec![Act::Delete(Range::one(&pair.key))];
                    guarded(&mut client, &pair.key, pair.mod_revision, act, &mut cache).await;
                }
            }
            _ => {
                if let Some(all) = list(&mut client).await {
                    cache = all;
                }
            }
        }
    }
}

/// Runs `then` if the object's `mod_revision` is `revision` (0 for absent). Otherwise it caches the current object.
async fn guarded(
    client: &mut Client,
    key: &str,
    revision: i64,
    then: Vec<Act>,
    cache: &mut Vec<Pair>,
) {
    let txn = Txn {
        compares: vec![Compare {
            key: key.to_owned(),
            relation: Relation::Equal,
            target: Target::ModRevision(revision),
        }],
        then,
        otherwise: vec![Act::Get(Range::one(key))],
    };
    let answer = client.call(Call::Txn(txn)).await;
    cache.retain(|pair| pair.key != key);
    if let Some((
        _,
        Answer::Txn {
            done,
            succeeded: false,
        },
    )) = answer
        && let Some(Done::Get(found)) = done.into_iter().next()
    {
        cache.extend(found.kvs);
    }
}

/// Tries to advance the counter from the version last seen. One client wins each round, and with it the right to
/// compact.
async fn win_round(client: &mut Client, value: String, seen: &mut i64) {
    let txn = Txn {
        compares: vec![Compare {
            key: ROUND.to_owned(),
            relation: Relation::Equal,
            target: Target::Version(*seen),
        }],
        otherwise: vec![Act::Get(Range::one(ROUND))],
        ..Txn::put(ROUND, value)
    };
    let Some((_, Answer::Txn { done, succeeded })) = client.call(Call::Txn(txn)).await else {
        return;
    };
    *seen = match done.first() {
        _ if succeeded => *seen + 1,
        Some(Done::Get(found)) => found.kvs.first().map_or(0, |pair| pair.version),
        _ => *seen,
    };
}

/// All objects, in pages at the first page's revision.
async fn list(client: &mut Client) -> Option<Vec<Pair>> {
    let mut all: Vec<Pair> = Vec::new();
    let mut range = Range {
        limit: PAGE,
        ..Range::prefix(PREFIX)
    };
    loop {
        let (header, found) = client.range(range.clone()).await?;
        if range.revision == 0 {
            range.revision = header.revision;
        }
        let last = found.kvs.last().map(|pair| pair.key.clone());
        all.extend(found.kvs);
        let (true, Some(last)) = (found.more, last) else {
            return Some(all);
        };
        range.key = format!("{last}\0");
        if !client.turn().await {
            return None;
        }
    }
}

pub fn watches(context: &ClientContext) -> Vec<Watch> {
    let members = context.members.all().into_iter();
    members
        .map(|(node, _)| Watch {
            name: format!("kubernetes.cache.{node}"),
            workload: "kubernetes",
            node,
            request: WatchRequest {
                range: Range::prefix("kubernetes/"),
                start_revision: 1,
                prev_kv: true,
                progress_notify: true,
                ..WatchRequest::default()
            },
            reopens_after: None,
            once: false,
            progress_period: watcher::PROGRESS_PERIOD,
        })
        .collect()
}
