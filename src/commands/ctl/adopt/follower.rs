//! Applies each revision of the old cluster to the new one as one transaction, exactly once.
//!
//! Each transaction first checks that its keys still have the versions that they had before that revision. A duplicate,
//! whether a retry or from another `adopt`, therefore changes nothing and returns the cluster's revision. So `adopt`
//! needs no persistent state, and a lost response is harmless.
//!
//! Many transactions are in flight at once. Each also compares the mod revision of a key that its predecessor wrote, so
//! one that overtakes its predecessor changes nothing and is resent.

use super::compare::ranged;
use super::leases::Leases;
use super::side::Side;
use super::writer;
use crate::outcome::Failure;
use bytes::{BufMut, Bytes, BytesMut};
use futures_util::FutureExt;
use futures_util::future::join_all;
use prost::Message;
use quorate_base::env::clock::SystemRandomness;
use quorate_base::types::Revision;
use quorate_client::{Backoff, Client, ClientError, Reason, Watch};
use quorate_proto::etcdserverpb::compare::{CompareResult, CompareTarget, TargetUnion};
use quorate_proto::etcdserverpb::request_op::Request as Operation;
use quorate_proto::etcdserverpb::{
    Compare, DeleteRangeRequest, PutRequest, RangeRequest, RequestOp, TxnRequest, TxnResponse,
    WatchCreateRequest,
};
use quorate_proto::mvccpb::event::EventType;
use quorate_proto::mvccpb::{Event, KeyValue};
use std::collections::HashSet;

/// etcd's default limit on operations in a transaction. In a revision with more changes, deletions of adjacent keys are
/// merged into one operation.
const OPERATIONS_MAX: usize = 128;

/// The maximum number of transactions in flight. The window shrinks if the cluster reorders them.
const IN_FLIGHT_MAX: usize = 256;
/// The maximum total size of the transactions in flight, unless there is only one.
const BYTES_MAX: usize = 8 << 20;

pub(super) struct Follower<'c> {
    old: &'c Client,
    new: &'c Side,
    watch: Watch<'c>,
    revision: Revision,
    window: usize,
    backoff: Backoff,
}

/// All changes of a revision, in order.
type Changes = (Revision, Vec<Event>);

impl<'c> Follower<'c> {
    /// `revision` is the last revision that the new cluster already has.
    pub(super) fn new(old: &'c Client, new: &'c Side, revision: Revision) -> Self {
        Self {
            old,
            new,
            watch: Self::watch(old, revision),
            revision,
            window: 1,
            backoff: Backoff::default(),
        }
    }

    fn watch(old: &'c Client, revision: Revision) -> Watch<'c> {
        let request = WatchCreateRequest {
            key: Bytes::from_static(&[0]),
            range_end: Bytes::from_static(&[0]),
            start_revision: revision + 1,
            fragment: true,
            progress_notify: true,
            ..WatchCreateRequest::default()
        };
        Watch::new(old, request).waiting_for_leader()
    }

    /// The last revision applied to the new cluster.
    pub(super) fn revision(&self) -> Revision {
        self.revision
    }

    /// Waits for the old cluster's next revisions, and adds any others that have already arrived. Cancel safe.
    pub(super) async fn receive(&mut self) -> Result<Vec<Changes>, Failure> {
        let mut received = self.receive_some().await?;
        let mut bytes: usize = received.iter().map(size).sum();
        while received.len() < IN_FLIGHT_MAX
            && bytes < BYTES_MAX
            && let Some(more) = self.receive_some().now_or_never()
        {
            let more = more?;
            bytes += more.iter().map(size).sum::<usize>();
            received.extend(more);
        }
        Ok(received)
    }

    async fn receive_some(&mut self) -> Result<Vec<Changes>, Failure> {
        let answer = match self.watch.next().await {
            Some(Ok(answer)) => answer,
            Some(Err(error)) if !error.is_passing() && error.reason() != Reason::NoLeader => {
                return Err(error.into());
            }
            // The error can pass, so open a new watch.
            Some(Err(_)) | None => {
                self.watch = Self::watch(self.old, self.revision);
                tokio::time::sleep(self.backoff.next(&SystemRandomness)).await;
                return Ok(Vec::new());
            }
        };
        if !answer.cancel_reason.is_empty() {
            return Err(Failure::error(answer.cancel_reason));
        }
        if answer.compact_revision > 0 {
            return Err(Failure::error(format!(
                "the old cluster has compacted revisions that were not copied yet (up to \
                 revision {}): start over from a newer snapshot",
                answer.compact_revision
            )));
        }
        let mut revisions: Vec<Changes> = Vec::new();
        for event in answer.events {
            let revision = event.kv.as_ref().map_or(0, |pair| pair.mod_revision);
            match revisions.last_mut() {
                Some((last, changes)) if *last == revision => changes.push(event),
                _ => revisions.push((revision, vec![event])),
            }
        }
        Ok(revisions)
    }

    /// Applies the revisions to the new cluster.
    pub(super) async fn apply(
        &mut self,
        mut revisions: Vec<Changes>,
        leases: &Leases<'_>,
    ) -> Result<(), Failure> {
        revisions.retain(|(revision, _)| *revision > self.revision);
        let events = revisions.iter().flat_map(|(_, changes)| changes);
        let granted = events.filter_map(|event| Some(event.kv.as_ref()?.lease));
        leases.grant_missing(granted).await?;
        let mut left = revisions.as_slice();
        while !left.is_empty() {
            let (run, later) = left.split_at(run_length(left, self.window));
            self.apply_run(run).await?;
            left = later;
        }
        Ok(())
    }

    /// Sends all transactions concurrently, then resends one by one those that arrived out of order.
    async fn apply_run(&mut self, run: &[Changes]) -> Result<(), Failure> {
        let mut requests = Vec::with_capacity(run.len());
        let mut before = None;
        for (_, changes) in run {
            let mut request = self.transaction(changes.clone()).await?;
            request.compare.extend(before);
            before = marker(changes);
            requests.push(request);
        }
        let new = self.new;
        let sent = requests.iter().map(|request| writer::send(new, request));
        let answers = join_all(sent).await;
        let mut is_in_order = true;
        for (((revision, changes), request), answer) in run.iter().zip(requests).zip(answers) {
            let count = changes.len();
            if !is_applied(*revision, count, answer)? {
                is_in_order = false;
                let answer = writer::send(new, &request).await;
                if !is_applied(*revision, count, answer)? {
                    return Err(diverged(*revision, self.revision));
                }
            }
            self.revision = *revision;
        }
        self.window = match is_in_order {
            true => (2 * self.window).min(IN_FLIGHT_MAX),
            false => (self.window / 2).max(1),
        };
        Ok(())
    }

    async fn transaction(&self, changes: Vec<Event>) -> Result<TxnRequest, Failure> {
        let mut keys = HashSet::new();
        let mut compare = Vec::new();
        for event in &changes {
            if let Some(pair) = &event.kv
                && keys.insert(pair.key.clone())
            {
                compare.push(unchanged(event, pair));
            }
        }
        let repeats = keys.len() < changes.len();
        let many = changes.len() > OPERATIONS_MAX;
        let mut success = Vec::with_capacity(changes.len());
        let mut deleted: Vec<Bytes> = Vec::new();
        for event in changes {
            let is_deletion = event.r#type() == EventType::Delete;
            let pair = event.kv.unwrap_or_default();
            if is_deletion && many {
                deleted.push(pair.key);
                continue;
            }
            self.delete_together(&mut deleted, &mut success).await?;
            success.push(match is_deletion {
                true => delete(pair.key, Bytes::new()),
                false => put(pair),
            });
        }
        self.delete_together(&mut deleted, &mut success).await?;
        if repeats {
            // A transaction can change a key only once, but nested transactions can change it again.
            success = success.into_iter().map(nested).collect();
        }
        if many {
            // One comparison per key would exceed the operation limit too. Comparing only the last key is enough,
            // because all the keys change atomically.
            compare = compare.split_off(compare.len().saturating_sub(1));
        }
        Ok(TxnRequest {
            compare,
            success,
            failure: Vec::new(),
        })
    }

    /// Deletes `keys` with one range operation if the new cluster has no other keys between them, and otherwise one by
    /// one.
    async fn delete_together(
        &self,
        keys: &mut Vec<Bytes>,
        operations: &mut Vec<RequestOp>,
    ) -> Result<(), Failure> {
        let keys = std::mem::take(keys);
        let (Some(first), Some(last)) = (keys.first(), keys.last()) else {
            return Ok(());
        };
        let end = successor(last);
        let request = RangeRequest {
            key: first.clone(),
            range_end: end.clone(),
            count_only: true,
            ..RangeRequest::default()
        };
        let found = ranged(&self.new.client, request).await?;
        if keys.is_sorted() && usize::try_from(found.count) == Ok(keys.len()) {
            operations.push(delete(first.clone(), end));
        } else {
            operations.extend(keys.into_iter().map(|key| delete(key, Bytes::new())));
        }
        Ok(())
    }
}

/// How many revisions from the start of `revisions` can be in flight together.
///
/// Each revision except the last must end with a put, whose mod revision the next transaction compares. Each revision
/// except the first must have space for that extra comparison. No revision may delete a key that another one creates:
/// if the creation were resent after a lost response, it would find the key missing and succeed again.
fn run_length(revisions: &[Changes], most: usize) -> usize {
    let mut created = HashSet::new();
    let mut bytes = 0;
    for (count, revision) in revisions.iter().take(most).enumerate() {
        let (_, changes) = revision;
        bytes += size(revision);
        let deletes_created = changes
            .iter()
            .any(|event| event.r#type() == EventType::Delete && created.contains(key_of(event)));
        let is_large = changes.len() >= OPERATIONS_MAX;
        if count > 0 && (is_large || deletes_created || bytes > BYTES_MAX) {
            return count;
        }
        if is_large || marker(changes).is_none() {
            return count + 1;
        }
        created.extend(
            changes
                .iter()
                .filter(|event| is_creation(event))
                .map(key_of),
        );
    }
    revisions.len().min(most)
}

fn size((_, changes): &Changes) -> usize {
    changes.iter().map(Message::encoded_len).sum()
}

fn key_of(event: &Event) -> &[u8] {
    event.kv.as_ref().map_or(&[], |pair| &pair.key)
}

fn is_creation(event: &Event) -> bool {
    event.r#type() == EventType::Put && event.kv.as_ref().is_some_and(|pair| pair.version == 1)
}

/// A comparison that is false until this revision is applied: the mod revision of its last key. `None` if the last
/// change is a deletion, which leaves nothing to compare.
fn marker(changes: &[Event]) -> Option<Compare> {
    let last = changes.last()?;
    let pair = last.kv.as_ref()?;
    (last.r#type() == EventType::Put).then(|| Compare {
        result: CompareResult::Equal.into(),
        target: CompareTarget::Mod.into(),
        key: pair.key.clone(),
        target_union: Some(TargetUnion::ModRevision(pair.mod_revision)),
        ..Compare::default()
    })
}

/// Whether the response to a revision's transaction shows that the new cluster has that revision.
///
/// If the comparison failed, but the cluster is already at this revision or a later one, an earlier attempt has
/// succeeded, even if its response was lost.
fn is_applied(
    revision: Revision,
    changes: usize,
    answer: Result<TxnResponse, ClientError>,
) -> Result<bool, Failure> {
    let answer = match answer {
        Ok(answer) => answer,
        Err(error) if error.reason() == Reason::TooManyOperations => {
            return Err(Failure::error(format!(
                "revision {revision} has {changes} changes: start the new cluster with --max-txn-ops {changes}"
            )));
        }
        Err(error) if error.reason() == Reason::OverQuota => {
            return Err(Failure::error(format!(
                "the new cluster rejects revision {revision}: {error}. Remove that quota there (`quota remove`), and run \
                 this again. The cutover copies the old cluster's quotas"
            )));
        }
        Err(error) => return Err(error.into()),
    };
    let at = answer.header.map_or(0, |header| header.revision);
    match answer.succeeded {
        true if at == revision => Ok(true),
        true => Err(diverged(revision, at)),
        false => Ok(at >= revision),
    }
}

fn diverged(revision: Revision, at: Revision) -> Failure {
    Failure::error(format!(
        "cannot apply revision {revision} of the old cluster after revision {at} of the new one: \
         another client wrote to the new cluster, or a lease expired there while `adopt` wasn't \
         running. Start over from a snapshot"
    ))
}

/// The smallest key that is greater than `key`.
fn successor(key: &Bytes) -> Bytes {
    let mut next = BytesMut::with_capacity(key.len() + 1);
    next.extend_from_slice(key);
    next.put_u8(0);
    next.freeze()
}

/// A comparison that the key is still in its state from before the change.
fn unchanged(event: &Event, pair: &KeyValue) -> Compare {
    // A delete event doesn't include the deleted version, so only check that the key exists.
    let (result, version) = match event.r#type() {
        EventType::Put => (CompareResult::Equal, pair.version - 1),
        EventType::Delete => (CompareResult::Greater, 0),
    };
    Compare {
        result: result.into(),
        target: CompareTarget::Version.into(),
        key: pair.key.clone(),
        target_union: Some(TargetUnion::Version(version)),
        ..Compare::default()
    }
}

fn put(pair: KeyValue) -> RequestOp {
    operation(Operation::RequestPut(PutRequest {
        key: pair.key,
        value: pair.value,
        lease: pair.lease,
        ..PutRequest::default()
    }))
}

fn delete(key: Bytes, range_end: Bytes) -> RequestOp {
    operation(Operation::RequestDeleteRange(DeleteRangeRequest {
        key,
        range_end,
        prev_kv: false,
    }))
}

fn nested(inner: RequestOp) -> RequestOp {
    operation(Operation::RequestTxn(TxnRequest {
        compare: Vec::new(),
        success: vec![inner],
        failure: Vec::new(),
    }))
}

fn operation(request: Operation) -> RequestOp {
    RequestOp {
        request: Some(request),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn change(kind: EventType, key: &'static str, revision: Revision) -> Event {
        Event {
            r#type: kind.into(),
            kv: Some(KeyValue {
                key: Bytes::from_static(key.as_bytes()),
                mod_revision: revision,
                version: 1,
                ..KeyValue::default()
            }),
            prev_kv: None,
        }
    }

    #[test]
    fn window_ends_where_a_revision_could_apply_out_of_order_or_twice() {
        let put = |revision| (revision, vec![change(EventType::Put, "a", revision)]);
        let delete_of = |key, revision| (revision, vec![change(EventType::Delete, key, revision)]);
        let delete = |revision| delete_of("b", revision);
        let large = |revision| {
            let changes = vec![change(EventType::Put, "a", revision); OPERATIONS_MAX];
            (revision, changes)
        };
        assert_eq!(run_length(&[put(2), put(3), put(4)], 256), 3);
        assert_eq!(run_length(&[put(2), put(3), put(4)], 2), 2);
        assert_eq!(run_length(&[put(2), delete(3), put(4)], 256), 2);
        assert_eq!(run_length(&[delete(2), put(3)], 256), 1);
        assert_eq!(run_length(&[put(2), large(3)], 256), 1);
        assert_eq!(run_length(&[large(2), put(3)], 256), 1);
        assert_eq!(run_length(&[put(2), put(3), delete_of("a", 4)], 256), 2);
        let megabytes = |revision| {
            let (_, mut changes) = put(revision);
            changes[0].kv.as_mut().unwrap().value = vec![0; BYTES_MAX / 3].into();
            (revision, changes)
        };
        assert_eq!(run_length(&[2, 3, 4, 5].map(megabytes), 256), 2);
    }

    #[test]
    fn response_shows_whether_a_revision_was_applied_or_arrived_early() {
        let answer = |succeeded, revision| {
            Ok(TxnResponse {
                succeeded,
                header: Some(quorate_proto::etcdserverpb::ResponseHeader {
                    revision,
                    ..Default::default()
                }),
                responses: Vec::new(),
            })
        };
        let applied = |succeeded, at| is_applied(7, 1, answer(succeeded, at)).ok();
        assert_eq!(applied(true, 7), Some(true));
        assert_eq!(applied(false, 9), Some(true));
        assert_eq!(applied(false, 6), Some(false));
        // Another client has written to the new cluster.
        assert_eq!(applied(true, 8), None);
    }
}
