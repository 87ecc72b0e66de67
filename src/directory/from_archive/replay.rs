//! Applies the log objects to a base, and compares the state with the state hashes that they contain.

use super::error::{RestoreError, hole};
use super::plan::Plan;
use super::progress::{Progress, Report};
use anyhow::anyhow;
use futures_util::{StreamExt, stream};
use quorate_archive::object::ObjectError;
use quorate_archive::{ArchiveLine, Bucket, Goal, LogName, LogObject, Point};
use quorate_base::types::{ClusterId, Position};
use quorate_raft::log::LogEntry;
use quorate_raft::state_entries;
use quorate_store::mvcc::FeatureLevel;
use quorate_store::mvcc::hash::digest::{MARK_FORMAT, Mark};
use quorate_store::state_machine::{self, StateMachine};
use std::collections::{BTreeMap, VecDeque};
use std::pin::pin;

/// The number of objects that are fetched concurrently. One day can have up to 86,400 objects.
const FETCHES_MAX: usize = 32;

/// The result of a restore.
#[derive(Clone, Debug)]
pub struct Reached {
    pub line: ArchiveLine,
    /// The ID of the cluster that wrote the log objects. `None` if no log object was needed.
    pub cluster: Option<ClusterId>,
    pub base: Point,
    /// The last restored entry and revision, with the newest timestamp recorded up to that entry.
    pub point: Point,
    /// The member whose clock supplied the time in `point`. Empty if that time is the base backup's own.
    pub noted_by: String,
    /// The first recorded timestamp that belongs to a later revision.
    pub next: Option<Point>,
    /// Whether the archive continues after this point.
    pub has_more: bool,
    /// A goal that restores exactly this state, even after the archive has grown.
    pub exact: Goal,
    /// How many times the state's hash was compared with a hash that the cluster had recorded.
    pub marks: u64,
    /// Objects that were unreadable, but whose contents other objects covered.
    pub damage: Vec<String>,
    pub(super) notes: Vec<Point>,
    /// The hold on the upgrade that the replayed objects record.
    pub(super) held_level: Option<FeatureLevel>,
}

pub(super) struct Replay<'p> {
    machine: StateMachine,
    plan: &'p Plan,
    reached: Reached,
    /// Entries that were fetched but not applied. If the goal is a time, only a later timestamp shows whether they come
    /// before the goal.
    pending: VecDeque<LogEntry>,
    /// The hashes that the state must have after pending entries, by index.
    marks: BTreeMap<u64, u64>,
    /// The last entry that was fetched.
    fetched: u64,
    is_done: bool,
}

impl<'p> Replay<'p> {
    pub(super) fn new(
        machine: StateMachine,
        plan: &'p Plan,
        damage: Vec<String>,
    ) -> Result<Self, RestoreError> {
        let base = plan.base;
        if machine.applied().map(|applied| applied.index) != Some(base.index) {
            return Err(RestoreError::Damaged(format!(
                "the base of {base} doesn't match its name"
            )));
        }
        let reached = Reached {
            line: plan.target.line,
            cluster: None,
            base,
            point: base,
            noted_by: String::new(),
            next: None,
            has_more: false,
            exact: Goal::Entry(base.index),
            marks: 0,
            damage,
            notes: vec![base],
            held_level: None,
        };
        Ok(Self {
            machine,
            plan,
            reached,
            pending: VecDeque::new(),
            marks: BTreeMap::new(),
            fetched: base.index,
            is_done: false,
        })
    }

    pub(super) async fn run(
        mut self,
        bucket: &Bucket,
        report: Report<'_>,
    ) -> Result<(StateMachine, Reached), RestoreError> {
        let plan = self.plan;
        let fetch = |name: LogName| async move { (name, bucket.log(plan.target.line, name).await) };
        let mut objects = pin!(
            stream::iter(plan.objects.clone())
                .map(fetch)
                .buffered(FETCHES_MAX)
        );
        let (mut done, total) = (0, plan.objects_needed());
        while !self.has_arrived()
            && let Some((name, object)) = objects.next().await
        {
            if name.first > self.fetched + 1 {
                return Err(self.missing(bucket, name.first - 1).await);
            }
            match object? {
                Ok(object) => self.take(object)?,
                Err(error @ ObjectError::Damaged(_)) => self
                    .reached
                    .damage
                    .push(format!("{}: {error}", name.path(plan.target.line))),
                Err(error) => {
                    let (path, point) = (name.path(plan.target.line), self.reached.point);
                    return Err(anyhow!(
                        "cannot read {path}: {error}. You can restore up to {point} with --entry {}",
                        point.index
                    )
                    .into());
                }
            }
            done = total.min(done + 1);
            report(Progress::Log { done, total });
        }
        if !self.has_arrived() {
            // The replay has run out of entries. That is a gap in the archive if more entries are known to have
            // existed, from the name of a damaged object or from a later base. A later chapter without a base is no
            // such evidence, because the cluster may have been lost before it uploaded the entries up to that chapter.
            let base = bucket
                .first_with_base(plan.target.line, &plan.later)
                .await?;
            let ends = plan.objects.iter().map(|it| it.end).chain(base);
            let known = ends.fold(plan.target.entry_min, |known, end| known.max(end.index));
            if known > self.fetched {
                return Err(self.missing(bucket, known).await);
            }
        }
        self.reached.has_more = self.is_done;
        let point = self.reached.point;
        match plan.target.goal {
            Goal::Entry(index) if index > point.index => {
                Err(anyhow!("the archive ends at entry {}", point.index).into())
            }
            Goal::Revision(revision) if revision > point.revision => {
                Err(anyhow!("the archive ends at {point}").into())
            }
            _ => Ok((self.machine, self.reached)),
        }
    }

    fn has_arrived(&self) -> bool {
        self.is_done || self.plan.target.is_at(self.reached.point)
    }

    fn take(&mut self, object: LogObject) -> Result<(), RestoreError> {
        let (target, fetched) = (self.plan.target, self.fetched);
        self.reached.cluster = Some(object.cluster);
        self.reached.held_level = self.reached.held_level.max(object.held_level);
        let is_new = |point: &Point| point.index > fetched;
        let notes: Vec<_> = object.points().filter(is_new).collect();
        if object.mark_format == MARK_FORMAT {
            let marks = object.marks.iter().filter(|mark| mark.index > fetched);
            self.marks.extend(marks.map(|mark| (mark.index, mark.hash)));
        }
        for (index, entry) in (object.first..)
            .zip(object.entries)
            .filter(|it| it.0 > fetched)
        {
            self.fetched = index;
            self.pending.push_back(LogEntry {
                position: Position {
                    term: entry.term,
                    index,
                },
                payload: entry.payload,
            });
        }
        let (before, after) = notes.split_at(
            notes
                .iter()
                .take_while(|it| !target.is_before(**it))
                .count(),
        );
        if let Some(last) = before.last() {
            self.apply(last.index, None)?;
            self.reached.point.unix_ms = last.unix_ms;
            self.reached.noted_by = object.member;
            self.reached.notes.extend(before);
        }
        match target.goal {
            Goal::Newest => self.apply(self.fetched, None)?,
            Goal::Entry(index) => self.apply(self.fetched.min(index), None)?,
            Goal::Revision(revision) => self.apply(self.fetched, Some(revision))?,
            Goal::Time(_) => self.is_done = !after.is_empty(),
        }
        let revision = self.reached.point.revision;
        self.reached.next = after.iter().copied().find(|note| note.revision > revision);
        Ok(())
    }

    /// Applies the pending entries up to `last`, but stops before a revision higher than `revision_max`.
    fn apply(&mut self, last: u64, revision_max: Option<i64>) -> Result<(), RestoreError> {
        let last = last.min(self.fetched);
        while !self.is_done && self.reached.point.index < last {
            let mark = self
                .marks
                .first_key_value()
                .map(|(index, hash)| (*index, *hash));
            let until = mark.map_or(last, |(index, _)| index.min(last));
            let count = self
                .pending
                .partition_point(|entry| entry.position.index <= until);
            let entries = state_entries(&self.machine, self.pending.drain(..count));
            let entries = entries.map_err(|error| RestoreError::Damaged(error.to_string()))?;
            let applied = match revision_max {
                Some(revision) => self.machine.apply_until(&entries, revision),
                None => self.machine.apply_unanswered(&entries).map(|()| false),
            };
            self.is_done = applied.map_err(|error| match error {
                state_machine::Error::State(quorate_store::mvcc::Error::OutOfOrder { .. })
                | state_machine::Error::Entry { .. } => RestoreError::Damaged(error.to_string()),
                state_machine::Error::State(_) => anyhow!(error).into(),
            })?;
            let head = self.machine.store().head();
            (self.reached.point.index, self.reached.point.revision) = (until, head.revision);
            self.reached.exact = match self.is_done {
                true => Goal::Revision(head.revision),
                false => Goal::Entry(until),
            };
            if let Some((index, hash)) = mark.filter(|mark| mark.0 == until && !self.is_done) {
                if Mark::of(&head).map(|own| own.hash) != Some(hash) {
                    return Err(RestoreError::Damaged(format!(
                        "after entry {index}, the restored state differs from the one that the cluster had"
                    )));
                }
                self.marks.remove(&index);
                self.reached.marks += 1;
            }
        }
        Ok(())
    }

    /// The error for a gap in the log. `last` is the last missing entry.
    async fn missing(&self, bucket: &Bucket, last: u64) -> RestoreError {
        let later: Vec<_> = self
            .plan
            .later
            .iter()
            .copied()
            .filter(|it| it.index > self.fetched)
            .collect();
        let after = match bucket.first_with_base(self.plan.target.line, &later).await {
            Ok(after) => after,
            Err(error) => return error.into(),
        };
        let entries = format!("entries {} to {last} are", self.fetched + 1);
        let causes = self.reached.damage.iter().map(|cause| format!("{cause}; "));
        RestoreError::Damaged(
            causes.collect::<String>() + &hole(&entries, self.reached.point, after),
        )
    }
}
