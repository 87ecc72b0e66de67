//! Writers, and four watchers on every member: one with previous pairs and fragments, one with a filter, one that waits
//! for a far future revision, and one that reconnects about every second. Brief watches start just ahead of the store.

use super::client::{Client, ClientContext};
use super::watcher::{self, Watch};
use crate::tasks::reap;
use lab_judges::record::call::{Act, Call, Range, Txn};
use lab_judges::record::watch::WatchRequest;
use rand::RngExt;
use std::time::Duration;
use tokio::task::JoinSet;

const KEYS: u32 = 20;
/// One write in this many is followed by a brief watch.
const AHEAD_EVERY: u64 = 8;
const REOPENS_AFTER: Duration = Duration::from_millis(1200);

pub async fn work(mut client: Client) {
    let (mut count, mut watches) = (0, JoinSet::new());
    while client.turn().await {
        count += 1;
        let value = format!("{}-{count}", client.name());
        let first = client.random.random_range(0..KEYS);
        let key = |number: u32| format!("watch/{:02}", number % KEYS);
        let put = |number: u32| Act::Put {
            key: key(number),
            value: value.clone(),
            lease: 0,
        };
        let then = match client.random.random_range(0..10) {
            0..5 => vec![put(first)],
            5..7 => vec![Act::Delete(Range::one(key(first)))],
            // Several changes at one revision, which must be delivered together.
            7..9 => vec![
                put(first),
                put(first + 1),
                Act::Delete(Range::one(key(first + 2))),
            ],
            _ => vec![Act::Delete(Range {
                key: key(3),
                end: Some(key(7)),
                ..Range::default()
            })],
        };
        let txn = Txn {
            then,
            ..Txn::default()
        };
        let answer = client.call(Call::Txn(txn)).await;
        reap(&mut watches);
        if let Some((header, _)) = answer.filter(|_| count % AHEAD_EVERY == 0) {
            let watch = just_ahead(&mut client, count, header.revision);
            watches.spawn(watcher::watch(client.context.clone(), watch));
        }
    }
    watches.join_all().await;
}

/// A brief watch that starts a few revisions in the future, as happens when a client moves to a lagging member. The
/// member can receive the watch's first revision together with earlier ones.
fn just_ahead(client: &mut Client, count: u64, latest: i64) -> Watch {
    Watch {
        name: format!("{}.ahead.{count}", client.name()),
        workload: "watch",
        node: client.node(),
        request: WatchRequest {
            range: Watch::everything(),
            start_revision: latest + client.random.random_range(2..10),
            ..WatchRequest::default()
        },
        reopens_after: Some(watcher::PROGRESS_PERIOD / 2),
        once: true,
        progress_period: watcher::PROGRESS_PERIOD,
    }
}

pub fn watches(context: &ClientContext) -> Vec<Watch> {
    let mut watches = Vec::new();
    for (node, _) in context.members.all() {
        let all = WatchRequest {
            range: Range::prefix("watch/"),
            start_revision: 1,
            ..WatchRequest::default()
        };
        let mut add = |kind: &str, request: WatchRequest, reopens_after: Option<Duration>| {
            watches.push(Watch {
                name: format!("watch.{kind}.{node}"),
                workload: "watch",
                node,
                request,
                reopens_after,
                once: false,
                progress_period: watcher::PROGRESS_PERIOD,
            });
        };
        add(
            "before",
            WatchRequest {
                prev_kv: true,
                fragment: true,
                ..all.clone()
            },
            None,
        );
        add(
            "puts",
            WatchRequest {
                no_delete: true,
                ..all.clone()
            },
            None,
        );
        // This watcher must never get an event, even after its member has installed a snapshot.
        let start_revision = 1 << 40;
        add(
            "future",
            WatchRequest {
                start_revision,
                ..all.clone()
            },
            None,
        );
        add("anew", all, Some(REOPENS_AFTER));
    }
    watches
}
