//! Reads history from etcd, which has no call for that: a watch replays every change, starting at the oldest.

use super::current_revision;
use crate::outcome::Failure;
use bytes::Bytes;
use quorate_base::types::Revision;
use quorate_client::{Client, Reason, Watch};
use quorate_proto::etcdserverpb::{RangeRequest, WatchCreateRequest};
use quorate_proto::mvccpb::Event;
use quorate_proto::mvccpb::event::EventType;
use quorate_proto::quorate::{Change, ChangesRequest, ChangesResponse};
use std::collections::VecDeque;
use std::ops::RangeInclusive;
use std::time::Duration;
use tokio::time::timeout;

/// After this long without a response, request a progress notification.
const PROGRESS_REQUEST_DELAY: Duration = Duration::from_millis(200);
/// etcd cancels a watch of a compacted revision within 100 ms.
const CANCEL_TIMEOUT: Duration = Duration::from_secs(2);

/// Finds the oldest available revision, after `read` has failed because its revision was compacted.
pub async fn oldest_revision(client: &Client, read: &RangeRequest) -> Option<Revision> {
    let request = WatchCreateRequest {
        key: read.key.clone(),
        start_revision: read.revision,
        ..WatchCreateRequest::default()
    };
    let mut watch = Watch::new(client, request);
    let answer = timeout(CANCEL_TIMEOUT, watch.next()).await.ok()??.ok()?;
    Some(answer.compact_revision).filter(|oldest| *oldest > 0)
}

/// Builds the response that Quorate's history call would return for the changes after `from`. Only the newest
/// `values_max` changes keep their values.
pub(super) async fn changes(
    client: &Client,
    request: &ChangesRequest,
    from: Revision,
    values_max: usize,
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
        values_max,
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

/// Calls `visit` for each event of a key range within `revisions`, oldest first. If those revisions have been
/// compacted, returns the oldest revision that is still available.
pub async fn replay(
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
        let Ok(answer) = timeout(PROGRESS_REQUEST_DELAY, watch.next()).await else {
            watch.request_progress();
            continue;
        };
        let closed = || Failure::error("cannot read the history: the server closed the watch");
        let answer = answer.ok_or_else(closed)??;
        if Reason::parse(&answer.cancel_reason) == Reason::HistoryReplaced {
            return Err(Failure::error(answer.cancel_reason));
        }
        if answer.compact_revision > 0 {
            return Ok(Some(answer.compact_revision));
        }
        // The header shows the watcher's progress only in a response without events. Otherwise it has the cluster's
        // revision, and the last event shows the progress.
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

/// The most recent changes received, newest first.
struct Newest {
    changes: VecDeque<Change>,
    most: usize,
    deletes_only: bool,
    keys_only: bool,
    values_max: usize,
    /// Whether there are older changes than the ones kept here.
    has_more: bool,
}

impl Newest {
    fn take(&mut self, event: Event) {
        let change = change(event, self.keys_only);
        if change.deleted || !self.deletes_only {
            self.changes.push_front(change);
            self.has_more |= self.changes.len() > self.most;
            self.changes.truncate(self.most);
            if let Some(older) = self.changes.get_mut(self.values_max) {
                older.value = Bytes::new();
            }
        }
    }
}

fn change(event: Event, keys_only: bool) -> Change {
    let deleted = event.r#type() == EventType::Delete;
    let pair = event.kv.unwrap_or_default();
    Change {
        // Copy the bytes, so that the rest of the response's buffer can be freed.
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
    use quorate_proto::mvccpb::KeyValue;

    #[test]
    fn only_the_newest_changes_are_kept() {
        let mut newest = Newest {
            changes: VecDeque::new(),
            most: 3,
            deletes_only: false,
            keys_only: true,
            values_max: 0,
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
