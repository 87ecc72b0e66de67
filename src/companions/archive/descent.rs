//! Orders timelines by descent, and finds the ones that nothing has replaced.
//!
//! A timeline replaces the ones that its [`Origin`] says it does, unless they have grown since: then two clusters were
//! running. Members' clocks are consulted only for a timeline without an origin, and to notice a long pause.

use super::origin::{ORIGIN_VERSION, Origin, Relation, Seen, Source};
use super::{CHAPTER_MS_MAX, CLOCK_SLACK_MS, LogName};
use quorate_base::types::{ClusterId, Revision};
use quorate_store::mvcc::{ArchiveLine, Point};
use std::collections::BTreeSet;

/// Even an idle cluster writes a base every day, so a timeline with no uploads for this long has ended.
pub(super) const ENDED_AFTER_MS: u64 = 2 * CHAPTER_MS_MAX;
/// The revision of a cluster in which no key was ever written.
pub const EMPTY_REVISION: Revision = 1;

/// What the bucket has of one timeline, with or without a base.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Timeline {
    pub line: ArchiveLine,
    pub origin: Option<Origin>,
    /// Empty if only the origin was uploaded.
    pub chapters: Vec<Point>,
    pub first_base: Option<Point>,
    pub last_log: Option<LogName>,
    pub end: Point,
    /// The time of the last upload, by the bucket's clock.
    pub written_ms: u64,
}

impl Timeline {
    /// The oldest point that can be restored, or could be if there were a base.
    pub fn start(&self) -> Point {
        let first = self.first_base.or(self.chapters.first().copied());
        first.unwrap_or(self.end)
    }

    pub fn has_data(&self) -> bool {
        self.end.revision > EMPTY_REVISION
    }

    pub fn source(&self) -> Option<Source> {
        self.origin.as_ref().map(|origin| origin.source)
    }

    pub fn seen(&self, other: &Self) -> Option<Seen> {
        self.origin.as_ref()?.seen(other.line)
    }

    /// How this timeline relates to an earlier one that has received nothing since this one began.
    pub fn relation_to_ended(&self, other: &Self) -> Option<Relation> {
        let (origin, seen) = (self.origin.as_ref()?, self.seen(other)?);
        // If this timeline continues `other`, a deposed leader can still upload to `other`. Such entries don't count as
        // new if this timeline's first base already includes them.
        let last = match origin.source == (Source::Continued { line: other.line }) {
            true => seen.entry.max(origin.start.index),
            false => seen.entry,
        };
        (other.end.index <= last).then_some(seen.relation)
    }

    pub fn replaces(&self, other: &Self) -> bool {
        if self.origin.is_some() {
            let relation = self.relation_to_ended(other);
            // An empty timeline can be replaced even if it has grown since, because members that restarted empty often
            // keep running until the restored cluster is up.
            let passed_over =
                self.seen(other).map(|seen| seen.relation) == Some(Relation::Replaced);
            return matches!(relation, Some(Relation::Ancestor | Relation::Replaced))
                || passed_over && self.has_data() && !other.has_data();
        }
        // Without an origin, a timeline with lower revisions could be a deliberate restore to an earlier time, or a
        // cluster that started empty by accident. So it replaces a timeline with data only if it began with data
        // itself, and has reached at least the same revision.
        let follows = other.seen(self).is_none()
            && self.line > other.line
            && self.line.started_ms.saturating_add(CLOCK_SLACK_MS) > other.end.unix_ms;
        let began_with_data = self.start().revision > EMPTY_REVISION;
        follows && (!other.has_data() || began_with_data && self.end.revision >= other.end.revision)
    }

    /// Whether this timeline's cluster kept running when `other` began. `now_ms` is when this timeline's cluster last
    /// ran.
    ///
    /// If this timeline has a pause of days at that point, then `other` had replaced its cluster, and the later uploads
    /// come from old disks that were started again.
    fn ran_beside(&self, other: &Self, now_ms: u64) -> bool {
        let Some(seen) = other.seen(self) else {
            return false;
        };
        let count = self.chapters.partition_point(|it| it.index <= seen.entry);
        let (before, after) = self.chapters.split_at(count);
        let next_ms = after.first().map_or(now_ms, |next| next.unix_ms);
        let pause = before.last().map(|it| next_ms.saturating_sub(it.unix_ms));
        !other.has_data() || pause.is_none_or(|pause| pause <= ENDED_AFTER_MS)
    }

    /// Whether `other` was a restore drill: it began while this cluster was archiving, and it ended days before this
    /// timeline's last upload.
    ///
    /// A timeline that began later and also ended later can still be a drill, because a drill can outlive a lost
    /// cluster.
    fn outlives(&self, other: &Self) -> bool {
        let began_meanwhile = match (self.seen(other), &other.origin) {
            (Some(seen), _) => seen.relation == Relation::Concurrent,
            (None, Some(_)) => self.ran_beside(other, self.end.unix_ms),
            (None, None) => other.line > self.line,
        };
        began_meanwhile
            && self.written_ms.saturating_sub(other.written_ms) > ENDED_AFTER_MS
            && (self.has_data() || !other.has_data())
    }

    /// Whether a leader wrote this origin and then failed, so that its cluster archived to another timeline instead.
    pub fn is_false_start(&self, all: &[Self]) -> bool {
        let Some(own) = self.origin.as_ref().filter(|_| self.chapters.is_empty()) else {
            return false;
        };
        all.iter().filter(|it| it.line != self.line).any(|other| {
            let seen = own.seen(other.line);
            let is_resumed = own.source == (Source::Continued { line: other.line })
                && seen.is_some_and(|seen| other.end.index > seen.entry);
            let is_second_attempt = |theirs: &Origin| {
                (theirs.cluster, theirs.source.parent()) == (own.cluster, own.source.parent())
                    && theirs.start.revision >= own.start.revision
                    && (!other.chapters.is_empty() || theirs.seen(self.line).is_some())
            };
            is_resumed || seen.is_none() && other.origin.as_ref().is_some_and(is_second_attempt)
        })
    }
}

/// The timelines that could hold the cluster's latest state. If there are several, only the operator knows which one
/// does.
pub fn current(all: &[Timeline]) -> Vec<&Timeline> {
    let real = Vec::from_iter(all.iter().filter(|it| !it.is_false_start(all)));
    let is_current = |timeline: &&Timeline| {
        let mut others = real.iter().filter(|other| other.line != timeline.line);
        !others.any(|other| other.replaces(timeline) || other.outlives(timeline))
    };
    let current = Vec::from_iter(real.iter().copied().filter(is_current));
    // Origins that contradict each other must not hide every timeline.
    if current.is_empty() { real } else { current }
}

/// Whether a current timeline has `revision` of `line` in its own history or in an ancestor's.
pub fn is_inherited(all: &[Timeline], line: ArchiveLine, revision: Revision) -> bool {
    let parent = |&(child, _): &(ArchiveLine, Revision)| {
        let origin = all.iter().find(|it| it.line == child)?.origin.as_ref()?;
        match origin.source {
            Source::Empty | Source::Unknown => None,
            Source::Restored(from) => Some((from.line, from.revision)),
            Source::Continued { line } => Some((line, origin.start.revision)),
        }
    };
    current(all).iter().any(|heir| {
        let ancestors = std::iter::successors(Some((heir.line, Revision::MAX)), parent);
        // The limit ends a cycle of damaged origins.
        let mut ancestors = ancestors.take(all.len());
        ancestors.any(|(ancestor, last)| ancestor == line && revision <= last)
    })
}

/// Whether a cluster continued without the last entries of `line`. Revision numbers can't show this once the cluster
/// has reused them.
pub fn was_forked(all: &[Timeline], line: ArchiveLine) -> bool {
    let mut origins = all.iter().filter_map(|it| it.origin.as_ref());
    origins.any(|it| it.forked && it.source.parent() == Some(line))
}

/// Sorts timelines so that each comes after the ones that existed when it began.
pub(super) fn sort(all: &mut [Timeline]) {
    let lines = Vec::from_iter(all.iter().map(|it| it.line));
    all.sort_by_cached_key(|timeline| {
        let is_earlier = |line: &&ArchiveLine| match &timeline.origin {
            Some(origin) => origin.seen(**line).is_some(),
            None => **line < timeline.line,
        };
        (lines.iter().filter(is_earlier).count(), timeline.line)
    });
}

/// The origin of a timeline that begins now, next to the `existing` ones.
pub fn origin(cluster: ClusterId, start: Point, source: Source, existing: &[Timeline]) -> Origin {
    let parent = existing.iter().find(|it| Some(it.line) == source.parent());
    let see = |other: &Timeline| {
        let now = |relation| Seen {
            line: other.line,
            entry: other.end.index,
            relation,
        };
        let stranger = match other.has_data() {
            true => Relation::Unrelated,
            false => Relation::Replaced,
        };
        let Some(parent) = parent else {
            return now(stranger);
        };
        let inherited = parent.relation_to_ended(other);
        if other.line == parent.line || inherited == Some(Relation::Ancestor) {
            return now(Relation::Ancestor);
        }
        match (source, parent.seen(other)) {
            // The operator chose this data over everything else in the bucket.
            (Source::Restored(from), _) if from.revision > EMPTY_REVISION => {
                now(Relation::Replaced)
            }
            _ if parent.replaces(other) => now(Relation::Replaced),
            // Keep the parent's record of the other timeline, which shows whether that timeline has grown since.
            (_, Some(seen)) => seen,
            (_, None) if parent.ran_beside(other, start.unix_ms) => now(Relation::Concurrent),
            (_, None) => now(stranger),
        }
    };
    Origin {
        version: ORIGIN_VERSION,
        cluster,
        start,
        source,
        seen: existing.iter().map(see).collect(),
        restoration: None,
        peers: BTreeSet::new(),
        forked: false,
        history: None,
        // Copy the parent's list, because retention eventually deletes the parent.
        given_up: match (source, parent.and_then(|it| it.origin.as_ref())) {
            (Source::Continued { .. }, Some(parent)) => parent.given_up.clone(),
            _ => BTreeSet::new(),
        },
    }
}
