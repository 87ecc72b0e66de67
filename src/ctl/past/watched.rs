//! The history of an etcd. It has no call for that, so a watch replays every change from the oldest one on.

use super::current_revision;
use crate::client::{Client, Watch};
use crate::ctl::outcome::Failure;
use crate::proto::etcdserverpb::{RangeRequest, WatchCreateRequest};
use crate::proto::mvccpb::Event;
use crate::proto::mvccpb::event::EventType;
use crate::proto::quorate::{Change, ChangesRequest, ChangesResponse};
use crate::types::Revision;
use bytes::Bytes;
use std::collections::VecDeque;
use std::ops::RangeInclusive;
use std::time::Duration;
use tokio::time::timeout;

/// A watcher that hears nothing for so long is asked how far it is.
const SILENCE: Duration = Duration::from_millis(200);
/// etcd cancels a watch of a compacted revision within 100 ms.
const CANCEL_TIMEOUT: Duration = Duration::from_secs(2);

/// The oldest revision that is left, for a read that failed because of a compaction.
pub(in crate::ctl) async fn oldest_revision(
    client: &Client,
    read: &RangeRequest,
) -> Option<Revision> {
    let request = WatchCreateRequest {
        key: read.key.clone(),
        start_revision: read.revision,
        ..WatchCreateRequest::default()
    };
    let mut watch = Watch::new(client, request);
    let answer = timeout(CANCEL_TIMEOUT, watch.next()).await.ok()??.ok()?;
    Some(answer.compact_revision).filter(|oldest| *oldest > 0)
}

/// The same response as Quorate's, for the changes after `from`.
pub(super) async fn changes(
    client: &Client,
    request: &ChangesRequest,
    from: Revision,
) -> Result<ChangesResponse, Failure> {
    let now = current_revision(client, &request.key).await?;
    let last = match request.before {
        0 => now,
        before => now.min(before - 1),
    };
    let mut found = Newest {
        changes: VecDeque::new(),
        most: usize::try_from(request.limit).unwrap_or(usize::MAX),
        deletes_only: request.deletes_only,
        keys_only: request.keys_only,
        has_more: false,
    };
    let range = (request.key.clone(), request.range_end.clone());
    let (mut start, mut compact_revision) = (from + 1, 0);
    while let Some(oldest) = replay(client, &range, start..=last, |it| found.take(it)).await? {
        (start, compact_revision) = (oldest, oldest);
    }
    let oldest = found.changes.back().map_or(0, |change| change.revision);
    Ok(ChangesResponse {
        next: if found.has_more { oldest } else { 0 },
        changes: found.changes.into(),
        compact_revision,
        ..ChangesResponse::default()
    })
}

/// Visits the events of a range at some revisions, oldest first. If a compaction stops it, returns the oldest revision left.
pub(in crate::ctl) async fn replay(
    client: &Client,
    (key, range_end): &(Bytes, Bytes),
    revisions: RangeInclusive<Revision>,
    mut visit: impl FnMut(Event),
) -> Result<Option<Revision>, Failure> {
    let request = WatchCreateRequest {
        key: key.clone(),
        range_end: range_end.clone(),
        start_revision: *revisions.start(),
        fragment: true,
        ..WatchCreateRequest::default()
    };
    let (mut watch, mut reached) = (Watch::new(client, request), revisions.start() - 1);
    while reached < *revisions.end() {
        let Ok(answer) = timeout(SILENCE, watch.next()).await else {
            watch.request_progress();
            continue;
        };
        let closed = || Failure::error("cannot read the history: the server closed the watch");
        let answer = answer.ok_or_else(closed)??;
        if answer.compact_revision > 0 {
            return Ok(Some(answer.compact_revision));
        }
        // With events, the header says how far the cluster is, not the watcher. The last event tells that.
        reached = answer.header.map_or(0, |header| header.revision);
        for event in answer.events {
            reached = event.kv.as_ref().map_or(0, |pair| pair.mod_revision);
            if revisions.contains(&reached) {
                visit(event);
            }
        }
    }
    Ok(None)
}

/// The last changes that were told, newest first.
struct Newest {
    changes: VecDeque<Change>,
    most: usize,
    deletes_only: bool,
    keys_only: bool,
    /// Whether there are older ones than these.
    has_more: bool,
}

impl Newest {
    fn take(&mut self, event: Event) {
        let change = change(event, self.keys_only);
        if change.deleted || !self.deletes_only {
            self.changes.push_front(change);
            self.has_more |= self.changes.len() > self.most;
            self.changes.truncate(self.most);
        }
    }
}

fn change(event: Event, keys_only: bool) -> Change {
    let deleted = event.r#type() == EventType::Delete;
    let pair = event.kv.unwrap_or_default();
    Change {
        // Copies, so that the rest of the response can be freed.
        key: pair.key.to_vec().into(),
        value: match keys_only {
            true => Bytes::new(),
            false => pair.value.to_vec().into(),
        },
        revision: pair.mod_revision,
        deleted,
        version: pair.version,
        lease: pair.lease,
        ..Change::default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::proto::mvccpb::KeyValue;

    #[test]
    fn only_the_newest_changes_are_kept() {
        let mut newest = Newest {
            changes: VecDeque::new(),
            most: 3,
            deletes_only: false,
            keys_only: true,
            has_more: false,
        };
        for (mod_revision, has_more) in [(2, false), (3, false), (5, false), (8, true)] {
            let kv = Some(KeyValue {
                mod_revision,
                ..KeyValue::default()
            });
            newest.take(Event {
                kv,
                ..Event::default()
            });
            assert_eq!(newest.has_more, has_more);
        }
        let revisions: Vec<_> = newest.changes.iter().map(|it| it.revision).collect();
        assert_eq!(revisions, [8, 5, 3]);
    }
}
