//! Applies the log objects to a base, and compares the state with their marks.

use super::error::{RestoreError, hole};
use super::plan::Plan;
use crate::archive::object::ObjectError;
use crate::archive::{Bucket, Goal, Line, LogName, LogObject, Point};
use crate::mvcc::hash::digest::{MARK_FORMAT, Mark};
use crate::raft::log::LogEntry;
use crate::raft::state_entries;
use crate::state_machine::{self, StateMachine};
use crate::types::{ClusterId, Position};
use anyhow::anyhow;
use futures_util::{StreamExt, stream};
use std::collections::{BTreeMap, VecDeque};
use std::pin::pin;

/// Objects that are fetched at a time. A day has up to 86,400.
const FETCHES_MAX: usize = 32;

/// What a restore arrived at.
#[derive(Clone, Debug)]
pub struct Reached {
    pub line: Line,
    /// The ID of the cluster that wrote it. `None` if no log object was needed.
    pub cluster: Option<ClusterId>,
    pub base: Point,
    /// The last entry and revision, with the time of the newest note up to there.
    pub point: Point,
    /// The member whose clock that was. Empty if the base's own time is the newest.
    pub noted_by: String,
    /// The first note with a later revision.
    pub next: Option<Point>,
    /// Whether the archive continues after this point.
    pub has_more: bool,
    /// The goal that leads to exactly this state, however the archive grows.
    pub exact: Goal,
    /// How often the state was compared with the cluster's.
    pub marks: u64,
    /// Objects that could not be read, but that others made up for.
    pub damage: Vec<String>,
    pub(super) notes: Vec<Point>,
}

pub(super) struct Replay<'p> {
    machine: StateMachine,
    plan: &'p Plan,
    reached: Reached,
    /// Entries that were fetched but not applied. For a time, only a later note tells whether they came before it.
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
            line: plan.line,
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
    ) -> Result<(StateMachine, Reached), RestoreError> {
        let plan = self.plan;
        let fetch = |name: LogName| async move { (name, bucket.log(plan.line, name).await) };
        let mut objects = pin!(
            stream::iter(plan.objects.clone())
                .map(fetch)
                .buffered(FETCHES_MAX)
        );
        while !self.has_arrived()
            && let Some((name, object)) = objects.next().await
        {
            if name.first > self.fetched + 1 {
                return Err(self.missing(bucket, name.first - 1).await);
            }
            match object? {
                Ok(object) => self.take(object)?,
                Err(error @ ObjectError::Newer(_)) => return Err(anyhow!(error).into()),
                Err(error) => self
                    .reached
                    .damage
                    .push(format!("{}: {error}", name.path(plan.line))),
            }
        }
        if !self.has_arrived() {
            // What follows is known from a damaged object's name, or from a later base. A chapter without a base proves
            // nothing, because the cluster may have been lost before its objects got that far.
            let base = bucket.first_with_base(plan.line, &plan.later).await?;
            let ends = plan.objects.iter().map(|it| it.end).chain(base);
            let known = ends.map(|end| end.index).max().unwrap_or(0);
            if known > self.fetched {
                return Err(self.missing(bucket, known).await);
            }
        }
        self.reached.has_more = self.is_done;
        let point = self.reached.point;
        match plan.goal {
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
        let point = self.reached.point;
        self.is_done
            || [Goal::Entry(point.index), Goal::Time(point.unix_ms)].contains(&self.plan.goal)
    }

    fn take(&mut self, object: LogObject) -> Result<(), RestoreError> {
        let (goal, fetched) = (self.plan.goal, self.fetched);
        self.reached.cluster = Some(object.cluster);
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
        let (before, after) =
            notes.split_at(notes.iter().take_while(|it| !goal.is_before(**it)).count());
        if let Some(last) = before.last() {
            self.apply(last.index, None)?;
            self.reached.point.unix_ms = last.unix_ms;
            self.reached.noted_by = object.member;
            self.reached.notes.extend(before);
        }
        match goal {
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
                state_machine::Error::State(crate::mvcc::Error::OutOfOrder { .. })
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

    /// The error for a hole that ends at `last`.
    async fn missing(&self, bucket: &Bucket, last: u64) -> RestoreError {
        let later: Vec<_> = self
            .plan
            .later
            .iter()
            .copied()
            .filter(|it| it.index > self.fetched)
            .collect();
        let after = match bucket.first_with_base(self.plan.line, &later).await {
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
