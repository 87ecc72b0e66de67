//! Explains a fork to the operator who has to choose a side.

use super::compare::began_apart;
use super::description::History;
use crate::mvcc::Restoration;
use quorate_base::types::Revision;
use std::fmt;

/// Two histories, of which one has entries that the other lacks.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Fork {
    pub own: Side,
    pub theirs: Side,
    /// The last revision that both have, if that is known.
    pub shared: Option<Revision>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Side {
    /// Identifies this side's history. It stays the same while the history grows.
    name: u64,
    last_entry: u64,
    /// 0 if unknown.
    revision: Revision,
    /// Set if this side alone began with a restore.
    restoration: Option<Restoration>,
}

impl Fork {
    pub fn between(own: &History, theirs: &History) -> Self {
        let is_apart = began_apart(own, theirs);
        let last_shared = own.lineage.runs.iter().rev().find(|run| {
            let other = theirs.lineage.run_at(run.first.index);
            !is_apart && other.is_some_and(|it| it.tag == run.tag)
        });
        let shared_index = last_shared.map(|it| it.first.index);
        // The first run that only this side has.
        let next = |history: &History| {
            let index = shared_index?;
            let mut runs = history.lineage.runs.iter().copied();
            runs.find(|it| it.first.index > index)
        };
        let side = |history: &History, other: &History| {
            let runs = history.lineage.runs.iter();
            let mut own_runs = runs.filter(|it| Some(it.first.index) > shared_index);
            let signed = own_runs
                .find(|it| it.is_signed)
                .filter(|_| shared_index.is_some());
            let tags = [
                signed.or(last_shared).map(|it| it.tag),
                history.lineage.root,
            ];
            let restore = |it: &History| it.restoration.map(|it| it.id);
            Side {
                name: name(history, tags.into_iter().flatten().next(), is_apart),
                last_entry: history.end.map_or(0, |it| it.index),
                revision: history.revision,
                restoration: history
                    .restoration
                    .filter(|_| restore(history) != restore(other)),
            }
        };
        // Each side leaves the last shared run where its next run begins, or where its history ends. The fork is at the
        // earlier of these two points.
        let departures = [own, theirs].map(|it| match next(it) {
            Some(run) => (run.first.index, run.revision),
            None => (
                it.end.map_or(0, |it| it.index).saturating_add(1),
                it.revision,
            ),
        });
        let shared = match last_shared {
            Some(_) => departures.into_iter().min().map(|it| it.1),
            None => shared_backup(own, theirs).or_else(|| shared_backup(theirs, own)),
        };
        Self {
            own: side(own, theirs),
            theirs: side(theirs, own),
            shared: shared.filter(|it| *it > 0),
        }
    }

    /// Describes the fork in one sentence. `own` and `theirs` say who has each history.
    pub fn explain(&self, own: &str, theirs: &str) -> String {
        let sides = [(&self.own, own), (&self.theirs, theirs)];
        let [own, theirs] = sides.map(|(side, holder)| {
            let restored = side.restoration.map(|it| format!(", {it}"));
            let extent = side.extent(self.shared);
            format!(
                "{side} (on {holder}{}) {extent}",
                restored.unwrap_or_default()
            )
        });
        match self.shared {
            Some(revision) => {
                format!(
                    "two histories are equal up to revision {revision}, and then {own}, but {theirs}"
                )
            }
            None => format!(
                "two histories may each have writes that the other lacks: {own}, and {theirs}"
            ),
        }
    }
}

/// A history's name is its tag. Data from older releases has no tags, so its name is derived from where the history
/// began and ends.
fn name(history: &History, tag: Option<u64>, is_apart: bool) -> u64 {
    let restore = history.restoration.map_or(0, |it| it.id);
    let end = history.end.filter(|_| !is_apart).map_or(0, |it| it.term);
    tag.unwrap_or(history.cluster ^ restore ^ history.attempt ^ end)
}

/// The last revision that `restored` shares with `other` through its backup.
fn shared_backup(restored: &History, other: &History) -> Option<Revision> {
    let backup = restored.restoration?;
    if other.restoration.is_some_and(|it| it.id == backup.id) {
        // Both come from the same restore, so they share its starting revision, which includes any revision bump.
        let first = |it: &History| match it.lineage.runs.first() {
            _ if it.end.is_some_and(|it| it.index == 0) => Some(it.revision),
            run => run.filter(|it| it.first.index == 1).map(|it| it.revision),
        };
        return first(restored).or(first(other));
    }
    let parent = restored
        .lineage
        .parent
        .filter(|_| restored.descends_from(other))?;
    let runs = &other.lineage.runs;
    let at = runs.iter().position(|it| it.tag == parent.tag)?;
    let reached = runs.get(at + 1).map_or(other.revision, |it| it.revision);
    Some(reached.min(parent.revision))
}

impl Side {
    /// The value to pass to `--keep-own-data` to discard this side's history.
    pub fn code(&self) -> String {
        format!("history-{:08x}", self.name & 0xffff_ffff)
    }

    fn extent(&self, shared: Option<Revision>) -> String {
        match (shared, self.revision) {
            (_, 0) => format!("ends at log entry {}", self.last_entry),
            (Some(shared), revision) if revision <= shared => "has no further writes".to_owned(),
            (Some(_), revision) => format!("has its own writes up to revision {revision}"),
            (None, revision) => format!("is at revision {revision}"),
        }
    }
}

impl fmt::Display for Side {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str(&self.code())
    }
}
