//! Every state that each cluster of a story had, according to the writes that it acknowledged.

use super::clock::Clock;
use super::contents::Contents;
use lab_judges::record::call::Pair;
use quorate_archive::{ArchiveLine, Point};
use std::collections::BTreeMap;

/// Each key's value, and the revision that wrote it. No two writes in a story have the same value.
pub(super) type State = BTreeMap<String, (String, i64)>;

pub(super) fn state_of(pairs: impl IntoIterator<Item = Pair>) -> State {
    let entry = |pair: Pair| (pair.key, (pair.value, pair.mod_revision));
    pairs.into_iter().map(entry).collect()
}

/// A state, and when the write that produced it was sent and acknowledged. The times come from the simulation's clock,
/// because the members' clocks can be wrong.
#[derive(Clone, Debug, Default)]
pub(super) struct Moment {
    pub(super) revision: i64,
    pub(super) state: State,
    pub(super) sent_ms: u64,
    pub(super) acknowledged_ms: u64,
}

#[derive(Debug, Default)]
pub(super) struct Life {
    /// Its index in the ledger.
    pub(super) number: usize,
    /// The life and the revision that it was restored from.
    pub(super) parent: Option<(usize, i64)>,
    /// The state that it started with, and then one for each write. Never empty.
    pub(super) moments: Vec<Moment>,
    pub(super) had_bad_bucket: bool,
    pub(super) ended_ms: u64,
    /// The timelines for which it wrote anything. If there are none, the bucket cannot know of this life.
    pub(super) timelines: Vec<ArchiveLine>,
    /// The highest revision in the names of the objects that this life uploaded, even in a timeline that has no base.
    pub(super) uploaded: i64,
    /// The highest revision that the archive could ever restore.
    pub(super) restorable: Option<i64>,
    /// The revision up to which the archive must have every write.
    pub(super) promised: Option<i64>,
}

#[derive(Debug, Default)]
pub(super) struct Ledger {
    pub(super) lives: Vec<Life>,
    pub(super) clock: Clock,
}

impl Life {
    pub(super) fn first(&self) -> &Moment {
        &self.moments[0]
    }

    pub(super) fn last(&self) -> &Moment {
        &self.moments[self.moments.len() - 1]
    }

    pub(super) fn at(&self, revision: i64) -> Option<&Moment> {
        self.moments.iter().find(|it| it.revision == revision)
    }

    pub(super) fn is_visible(&self) -> bool {
        !self.timelines.is_empty()
    }

    /// The life's newest timeline that has a base. Also returns the points of that timeline's first base and of its
    /// end.
    pub(super) fn backup(&self, contents: &Contents) -> Option<(ArchiveLine, Point, Point)> {
        let with_base = self.timelines.iter().filter_map(|line| {
            let stored = contents.get(line)?;
            Some((*line, stored.first_base?, stored.end?))
        });
        with_base.max_by_key(|(_, _, end)| end.index)
    }
}

impl Ledger {
    pub(super) fn owner(&self, line: ArchiveLine) -> Option<&Life> {
        self.lives.iter().find(|it| it.timelines.contains(&line))
    }

    /// Ends the last life, and assigns to it the timelines that no earlier life wrote. `ever` has everything that was
    /// ever written to the bucket.
    pub(super) fn end_life(&mut self, ever: &Contents, now_ms: u64) {
        let new = ever.iter().filter(|(line, _)| self.owner(**line).is_none());
        let new: Contents = new.map(|(line, stored)| (*line, *stored)).collect();
        let Some(life) = self.lives.last_mut() else {
            return;
        };
        let revisions = new.values().filter_map(|it| Some(it.end?.revision));
        life.ended_ms = now_ms;
        life.timelines = new.keys().copied().collect();
        life.uploaded = revisions.fold(life.first().revision, i64::max);
        life.restorable = life.backup(&new).map(|(_, _, end)| end.revision);
    }

    /// Whether the life descends from an empty start, and no write since that start has reached the bucket.
    pub(super) fn is_blank(&self, life: &Life) -> bool {
        life.uploaded <= life.first().revision
            && life
                .parent
                .is_none_or(|(parent, _)| self.is_blank(&self.lives[parent]))
    }

    /// The last life that the bucket knows of, not counting lives without any archived data (`is_blank`). It supersedes
    /// all earlier ones.
    pub(super) fn head(&self) -> Option<&Life> {
        let mut lives = self.lives.iter();
        lives.rfind(|it| it.is_visible() && !self.is_blank(it))
    }

    /// The life and its ancestors, each with its last revision that is part of this life's history.
    pub(super) fn lineage(&self, life: &Life) -> impl Iterator<Item = (usize, i64)> {
        let own = (life.number, life.last().revision);
        std::iter::successors(Some(own), |&(number, revision)| {
            let (parent, fork) = self.lives[number].parent?;
            Some((parent, fork.min(revision)))
        })
    }

    /// Whether the story leaves no doubt about the newest state: each life that the bucket knows of has one timeline and
    /// was restored from the one before, and the last has a base.
    pub(super) fn is_unambiguous(&self) -> bool {
        let visible: Vec<&Life> = self.lives.iter().filter(|it| it.is_visible()).collect();
        let descends =
            |[older, newer]: &[&Life; 2]| newer.parent.is_some_and(|it| it.0 == older.number);
        visible.array_windows().all(descends)
            && visible.iter().all(|it| it.timelines.len() == 1)
            && visible.last().is_some_and(|it| it.restorable.is_some())
    }
}
