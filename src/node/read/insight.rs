//! Reads for browsing: the key tree, its history and its size. They run on the readers' thread, and never hold it for
//! long.

use super::api::{Reads, unreadable};
use crate::NodeError;
use bytes::Bytes;
use quorate_base::types::{KeyRange, KeyValue, LeaseId, Revision};
use quorate_store::mvcc::read::changes::Visitor;
use quorate_store::mvcc::read::deletions::{Deletion, DeletionQuery, DeletionSearch};
use quorate_store::mvcc::read::diff::DiffPage;
use quorate_store::mvcc::read::usage::{Usage, UsageScan};
use quorate_store::mvcc::{self, Change, Child, Event, ReadView};
use quorate_store::state_machine::{Caller, verdict};
use std::time::Duration;
use tokio::time::Instant;

/// A page of history searches this many revisions however long that takes. Otherwise a busy CPU would leave it empty.
const REVISIONS_MIN: usize = 100;
/// A page of history ends after this much time or this many bytes.
const TIME_MAX: Duration = Duration::from_millis(20);
const BYTES_MAX: usize = 4 << 20;
/// A page of history normally ends at a revision boundary, but it ends within a revision after this many changes. The
/// limit is needed because one delete can remove a million keys.
const CHANGES_MAX: usize = 10_000;
/// Keys compared for one page of a diff.
const DIFF_KEYS_MAX: usize = 4096;
/// A long scan lets other reads run after each step: 16,000 small rows or 8 MiB of large ones.
const STEP_BUDGET: usize = 8 << 20;
/// A scan ends after this many steps, or when half of the time to its deadline has passed.
const STEPS_MAX: usize = 256;

/// One level of the tree.
pub struct Level {
    pub revision: Revision,
    pub children: Vec<Child>,
    pub more: bool,
}

pub struct ChangesQuery {
    pub range: KeyRange,
    /// Only changes before this position are returned. Revision 0 starts at the newest change.
    pub before: Place,
    pub limit: usize,
    pub keys_only: bool,
    pub deletes_only: bool,
}

pub struct MassDeletions {
    /// Newest first, each with the name of its author.
    pub found: Vec<(Deletion, Option<String>)>,
    /// The newest revision that was searched.
    pub revision: Revision,
    /// If a limit ended the search, the newest revision that it did not reach.
    pub unsearched: Option<Revision>,
}

pub struct PrefixUsage {
    pub total: Usage,
    pub largest: Vec<Usage>,
    pub is_complete: bool,
    /// The part of the quota that a compaction can free. It is only known for the whole store, so it is 0 unless the
    /// prefix is empty.
    pub history_bytes: u64,
}

/// One change of one key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PastChange {
    pub key: Bytes,
    pub revision: Revision,
    /// None if the key was deleted.
    pub put: Option<PastPut>,
    /// The revision of the version that it replaced, or 0 if there was none.
    pub previous: Revision,
    pub user: Option<String>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PastPut {
    /// Empty if only keys were requested.
    pub value: Bytes,
    pub value_bytes: usize,
    pub version: i64,
    pub lease: LeaseId,
}

/// A revision, and the index of a change within it.
type Place = (Revision, u32);

impl Reads {
    /// The keys and directories directly below `prefix` that sort after `after`.
    pub async fn children(
        &self,
        caller: &Caller,
        prefix: Bytes,
        after: Bytes,
        limit: usize,
        deadline: Instant,
    ) -> Result<Level, NodeError> {
        self.current_enough(true, deadline).await?;
        self.read(caller, deadline, move |view, caller| {
            verdict::may_read(view.auth(), caller, &KeyRange::prefix(prefix.clone()))?;
            let (children, more) = view.children(&prefix, &after, limit)?;
            let revision = view.revision();
            Ok(Level {
                revision,
                children,
                more,
            })
        })
        .await
    }

    /// One page of changes, newest first, and the `before` of the next page.
    pub async fn changes(
        &self,
        caller: &Caller,
        query: ChangesQuery,
        deadline: Instant,
    ) -> Result<(Vec<PastChange>, Option<Place>), NodeError> {
        let is_applied = match query.before {
            (..=0, _) => false,
            (revision, 0) => revision - 1 <= self.replica.revision(),
            (revision, _) => revision <= self.replica.revision(),
        };
        // Without a barrier, a member that is behind would silently leave out the newest changes.
        self.current_enough(is_applied, deadline).await?;
        self.read(caller, deadline, move |view, caller| {
            verdict::may_read(view.auth(), caller, &query.range)?;
            let before = match query.before {
                (..=0, _) => (Revision::MAX, u32::MAX),
                before => before,
            };
            let mut found = Found {
                changes: Vec::new(),
                query: &query,
                bytes: 0,
                revisions: 0,
                until: Instant::now() + TIME_MAX,
            };
            let next = view.changes_before(&query.range, before, &mut found)?;
            let mut changes = Vec::with_capacity(found.changes.len());
            for (mut change, author) in found.changes {
                change.user = view.author(author)?;
                changes.push(change);
            }
            Ok((changes, next))
        })
        .await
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
        let applied = 1..=self.replica.revision();
        let is_applied = applied.contains(&from) && applied.contains(&to);
        self.current_enough(is_applied, deadline).await?;
        self.read(caller, deadline, move |view, caller| {
            verdict::may_read(view.auth(), caller, &range)?;
            view.diff(&range, (from, to), DIFF_KEYS_MAX)
        })
        .await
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
        self.read(caller, deadline, move |view, caller| {
            verdict::may_read(view.auth(), caller, &range)?;
            view.pairs_at(&range, revision, limit, BYTES_MAX)
        })
        .await
    }

    /// Searches the history for mass deletions. An `until` of 0 means the latest revision.
    pub async fn mass_deletions(
        &self,
        caller: &Caller,
        mut query: DeletionQuery,
        deadline: Instant,
    ) -> Result<MassDeletions, NodeError> {
        let is_applied = (1..=self.replica.revision()).contains(&query.until);
        self.current_enough(is_applied, deadline).await?;
        let revision = match query.until {
            ..=0 => self.replica.revision(),
            until => until.min(self.replica.revision()),
        };
        query.until = revision;
        let (range, search) = (query.range.clone(), DeletionSearch::new(query));
        let (search, _) = self.scan(caller, range, search, deadline).await?;
        self.read(caller, deadline, move |view, _| {
            let (deletions, unsearched) = search.finish();
            let mut found = Vec::with_capacity(deletions.len());
            for deletion in deletions {
                let user = view.author(deletion.author)?;
                found.push((deletion, user));
            }
            Ok(MassDeletions {
                found,
                revision,
                unsearched,
            })
        })
        .await
    }

    /// How much space the keys under `prefix` take up.
    pub async fn usage(
        &self,
        caller: &Caller,
        prefix: Bytes,
        children_max: usize,
        deadline: Instant,
    ) -> Result<PrefixUsage, NodeError> {
        self.current_enough(true, deadline).await?;
        let (range, scan) = (
            KeyRange::prefix(prefix.clone()),
            UsageScan::new(prefix, children_max),
        );
        let (scan, is_complete) = self.scan(caller, range, scan, deadline).await?;
        let (total, largest) = scan.finish();
        let store = self.replica.store();
        let view = store.view().map_err(|error| unreadable(&error))?;
        let history_bytes = match total.key.is_empty() {
            true => view.head().history_bytes(),
            false => 0,
        };
        Ok(PrefixUsage {
            total,
            largest,
            is_complete,
            history_bytes,
        })
    }

    /// Runs a scan of `range` step by step. Also returns whether it finished within the limits.
    async fn scan<S: Stepped>(
        &self,
        caller: &Caller,
        range: KeyRange,
        mut scan: S,
        deadline: Instant,
    ) -> Result<(S, bool), NodeError> {
        let begun = Instant::now();
        let until = begun + deadline.duration_since(begun) / 2;
        let mut steps = 0;
        loop {
            let range = range.clone();
            let step = self.read(caller, deadline, move |view, caller| {
                verdict::may_read(view.auth(), caller, &range)?;
                let is_done = scan.run_step(view)?;
                Ok((scan, is_done))
            });
            let is_done;
            (scan, is_done) = step.await?;
            steps += 1;
            let is_spent = steps >= STEPS_MAX || Instant::now() >= until;
            if is_done || (is_spent && scan.can_stop()) {
                return Ok((scan, is_done));
            }
        }
    }
}

/// A scan that is too long to run in one go.
trait Stepped: Send + 'static {
    /// Returns whether the scan is over.
    fn run_step(&mut self, view: &ReadView<'_>) -> Result<bool, mvcc::Error>;

    fn can_stop(&self) -> bool {
        true
    }
}

impl Stepped for UsageScan {
    fn run_step(&mut self, view: &ReadView<'_>) -> Result<bool, mvcc::Error> {
        self.step(view, STEP_BUDGET)
    }
}

impl Stepped for DeletionSearch {
    fn run_step(&mut self, view: &ReadView<'_>) -> Result<bool, mvcc::Error> {
        self.step(view, STEP_BUDGET)
    }

    /// The search must not stop within a revision. It would report too narrow a prefix for that deletion, so an undo
    /// would miss keys.
    fn can_stop(&self) -> bool {
        !self.is_within_revision()
    }
}

/// Collects changes, each with the numeric ID of the user who made it.
struct Found<'q> {
    changes: Vec<(PastChange, u32)>,
    query: &'q ChangesQuery,
    bytes: usize,
    /// The number of revisions searched so far.
    revisions: usize,
    until: Instant,
}

impl Visitor for Found<'_> {
    fn visit(&mut self, (revision, _): Place, event: &Event<&[u8]>) {
        let put = match event.change {
            Change::Put { .. } if self.query.deletes_only => return,
            Change::Put {
                version,
                lease,
                value,
                ..
            } => Some(PastPut {
                value: match self.query.keys_only {
                    true => Bytes::new(),
                    false => Bytes::copy_from_slice(value),
                },
                value_bytes: value.len(),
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
        self.revisions += 1;
        self.changes.len() >= self.query.limit
            || self.bytes >= BYTES_MAX
            || (self.revisions > REVISIONS_MIN && Instant::now() >= self.until)
    }
}
