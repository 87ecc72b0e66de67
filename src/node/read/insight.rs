//! What [`Node`] offers to people who look round: the tree of keys, and its past. All on the readers' thread, and none of it
//! for long.

use crate::mvcc::read::changes::Visitor;
use crate::mvcc::read::diff::DiffPage;
use crate::mvcc::{Change, Child, Event};
use crate::node::{Node, NodeError};
use crate::state_machine::{Caller, verdict};
use crate::types::{KeyRange, KeyValue, LeaseId, Revision};
use bytes::Bytes;
use std::time::Duration;
use tokio::time::Instant;

/// One look into the past may take so long, and bring so much; then the client asks again.
const TIME_MAX: Duration = Duration::from_millis(20);
const BYTES_MAX: usize = 4 << 20;
/// A revision is told whole, unless it is longer: somebody may have deleted a million keys at once.
const CHANGES_MAX: usize = 10_000;
/// Keys compared for one page of a diff.
const DIFF_KEYS_MAX: usize = 4096;

/// One level of the tree.
pub struct Level {
    pub revision: Revision,
    pub children: Vec<Child>,
    pub more: bool,
}

/// A change of a key, as the past tells it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PastChange {
    pub key: Bytes,
    pub revision: Revision,
    /// None if the key was deleted.
    pub put: Option<PastPut>,
    /// The revision of what it replaced; 0: nothing.
    pub previous: Revision,
    pub user: Option<String>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PastPut {
    pub value: Bytes,
    pub version: i64,
    pub lease: LeaseId,
}

/// A revision, and a place within it.
type Place = (Revision, u32);

impl Node {
    /// The keys and folders right below `prefix`, behind `after`.
    pub async fn children(
        &self,
        caller: &Caller,
        prefix: Bytes,
        after: Bytes,
        limit: usize,
        deadline: Instant,
    ) -> Result<Level, NodeError> {
        self.current_enough(true, deadline).await?;
        let (store, caller) = (self.store(), caller.clone());
        let read = move || {
            let view = store.view()?;
            verdict::may_read(view.rights(), &caller, &KeyRange::prefix(prefix.clone()))?;
            let (children, more) = view.children(&prefix, &after, limit)?;
            let revision = view.revision();
            Ok(Level {
                revision,
                children,
                more,
            })
        };
        self.read(read, deadline).await
    }

    /// Changes of `range` before a place (0: from now), newest first, and before which place to go on.
    pub async fn changes(
        &self,
        caller: &Caller,
        range: KeyRange,
        before: Place,
        limit: usize,
        deadline: Instant,
    ) -> Result<(Vec<PastChange>, Option<Place>), NodeError> {
        self.current_enough(true, deadline).await?;
        let (store, caller) = (self.store(), caller.clone());
        let read = move || {
            let view = store.view()?;
            verdict::may_read(view.rights(), &caller, &range)?;
            let before = match before {
                (..=0, _) => (Revision::MAX, u32::MAX),
                before => before,
            };
            let mut found = Found {
                changes: Vec::new(),
                limit,
                bytes: 0,
                until: Instant::now() + TIME_MAX,
            };
            let next = view.changes_before(&range, before, &mut found)?;
            let mut changes = Vec::with_capacity(found.changes.len());
            for (mut change, author) in found.changes {
                change.user = view.author(author)?;
                changes.push(change);
            }
            Ok((changes, next))
        };
        self.read(read, deadline).await
    }

    /// The first page of differences in `range` between two revisions (0: the latest).
    pub async fn diff(
        &self,
        caller: &Caller,
        range: KeyRange,
        (from, to): (Revision, Revision),
        deadline: Instant,
    ) -> Result<DiffPage, NodeError> {
        // Applied revisions never change, so comparing them needs no quorum.
        let applied = 1..=self.revision();
        let is_applied = applied.contains(&from) && applied.contains(&to);
        self.current_enough(is_applied, deadline).await?;
        let (store, caller) = (self.store(), caller.clone());
        let read = move || {
            let view = store.view()?;
            verdict::may_read(view.rights(), &caller, &range)?;
            view.diff(&range, (from, to), DIFF_KEYS_MAX)
        };
        self.read(read, deadline).await
    }

    /// The first pairs of `range` as they were at `revision` (0: now), and whether there are more.
    pub async fn past(
        &self,
        caller: &Caller,
        range: KeyRange,
        revision: Revision,
        limit: usize,
        deadline: Instant,
    ) -> Result<(Vec<KeyValue>, bool), NodeError> {
        self.current_enough(false, deadline).await?;
        let (store, caller) = (self.store(), caller.clone());
        let read = move || {
            let view = store.view()?;
            verdict::may_read(view.rights(), &caller, &range)?;
            view.pairs_at(&range, revision, limit, BYTES_MAX)
        };
        self.read(read, deadline).await
    }
}

/// Collects changes with the numbers of their authors.
struct Found {
    changes: Vec<(PastChange, u32)>,
    limit: usize,
    bytes: usize,
    until: Instant,
}

impl Visitor for Found {
    fn visit(&mut self, (revision, _): Place, event: &Event<&[u8]>) {
        let put = match event.change {
            Change::Put {
                version,
                lease,
                value,
                ..
            } => Some(PastPut {
                value: Bytes::copy_from_slice(value),
                version,
                lease,
            }),
            Change::Delete => None,
        };
        self.bytes += event.key.len() + put.as_ref().map_or(0, |put| put.value.len());
        let change = PastChange {
            key: Bytes::copy_from_slice(event.key),
            revision,
            put,
            previous: event.previous,
            user: None,
        };
        self.changes.push((change, event.author));
    }

    fn is_enough(&mut self, is_within: bool) -> bool {
        if is_within {
            return self.changes.len() >= CHANGES_MAX || self.bytes >= 4 * BYTES_MAX;
        }
        self.changes.len() >= self.limit || self.bytes >= BYTES_MAX || Instant::now() >= self.until
    }
}
