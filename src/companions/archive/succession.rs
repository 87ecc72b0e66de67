//! Whether a member's data is out of date: a restored cluster has taken its place, or the archive has writes that it lacks.

use super::bucket::{Bucket, BucketError};
use super::descent::{self, Timeline};
use super::origin::{Origin, Source};
use quorate_base::types::{ClusterId, Position, Revision};
use quorate_store::history::{Fork, History, rules};
use quorate_store::mvcc::{ArchiveLine, Point, Restoration};
use std::collections::BTreeSet;

/// Object names show which revision a member's log has reached. The search for such a name starts this many entries
/// before the member's last entry.
const LOOK_BACK_ENTRIES: u64 = 10_000;

/// What a member's data directory says about its cluster.
#[derive(Clone, Debug, Default)]
pub struct OwnData {
    pub cluster: ClusterId,
    pub restoration: Option<Restoration>,
    /// The last timeline that the member has heard of.
    pub line: Option<ArchiveLine>,
    /// All members' [hashed](super::origin::hash_peer_url) peer URLs.
    pub peers: BTreeSet<u64>,
    /// The member's history, up to the end of its log.
    pub history: History,
}

/// How far a member's data reaches, before its log is replayed.
#[derive(Clone, Copy, Debug)]
pub struct Reach {
    pub last: Position,
    pub committed: u64,
    /// The revision of the state on disk.
    pub revision: Revision,
}

/// The archive has writes that a member lacks.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Shortfall {
    pub line: ArchiveLine,
    pub archived: Point,
    /// The last revision that the member shares with the archive. It can be too low by one upload's writes.
    pub own: Revision,
}

/// A cluster that has taken another one's place.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Heir {
    Restored(Restoration),
    /// An operator has gone back to the cluster that writes this timeline.
    Kept(ArchiveLine),
}

impl Heir {
    /// The value of `--keep-own-data` that gives this cluster up.
    pub fn code(self) -> String {
        match self {
            Self::Restored(restoration) => format!("restore-{:x}", restoration.id),
            Self::Kept(line) => format!("kept-{:x}", line.random),
        }
    }
}

/// The other clusters' current timelines that `codes` name, unless the timeline `own` has already given them up.
pub fn to_give_up(
    codes: &[String],
    own: Option<ArchiveLine>,
    restoration: Option<Restoration>,
    all: &[Timeline],
) -> BTreeSet<ArchiveLine> {
    let is_named = |heir: Heir| codes.contains(&heir.code());
    let mut lines = BTreeSet::new();
    for other in descent::current(all) {
        let theirs = other.origin.as_ref().and_then(|it| it.restoration);
        let is_own = Some(other.line) == own || restore_id(other) == restoration.map(|it| it.id);
        let is_recorded = all
            .iter()
            .any(|it| Some(it.line) == own && has_given_up(it, other));
        let is_meant =
            is_named(Heir::Kept(other.line)) || theirs.map(Heir::Restored).is_some_and(is_named);
        if is_meant && !is_own && !is_recorded {
            lines.insert(other.line);
        }
    }
    lines
}

fn has_given_up(timeline: &Timeline, other: &Timeline) -> bool {
    let origin = timeline.origin.as_ref();
    origin.is_some_and(|it| it.given_up.contains(&other.line))
}

impl OwnData {
    /// Whether the restore `other` created a different cluster, and took place after this cluster began.
    ///
    /// Unless one cluster descends from the other, the answer depends on clocks, so timelines are better evidence.
    pub fn precedes(&self, other: Restoration) -> bool {
        match self.restoration {
            Some(own) => own.id != other.id && own.order_ms() < other.order_ms(),
            None => self
                .line
                .is_none_or(|line| line.started_ms < other.order_ms()),
        }
    }

    /// Whether a restored cluster with these peer URLs has taken over one of this cluster's URLs. Only then can it be a
    /// successor.
    ///
    /// Answering at a peer's address isn't enough, because a stale DNS record can lead to a pod of any other cluster.
    pub fn shares_peers(&self, peers: &[u64]) -> bool {
        peers.iter().any(|it| self.peers.contains(it))
    }

    /// The restore behind `origin`, if it came after this cluster and took one of its peer URLs.
    fn challenger(&self, origin: &Origin) -> Option<Restoration> {
        let theirs = origin.restoration?;
        let is_own = self.restoration.is_some_and(|own| own.id == theirs.id);
        let is_later = match self.line {
            // Require that the restore saw our timeline. Otherwise this cluster may have archived to another bucket
            // until now. This bucket then can't show that it kept running, and an old drill would look like its
            // successor.
            Some(line) => origin.seen(line).is_some(),
            None => self.restoration.is_some() && self.precedes(theirs),
        };
        (!is_own && is_later && !origin.peers.is_disjoint(&self.peers)).then_some(theirs)
    }

    /// This member's timeline, and those in which its cluster has continued. `all` is in the order of descent.
    fn timelines<'t>(&self, all: &'t [Timeline]) -> Vec<&'t Timeline> {
        let mut lines = BTreeSet::from_iter(self.line);
        for timeline in all {
            if matches!(timeline.source(), Some(Source::Continued { line }) if lines.contains(&line))
            {
                lines.insert(timeline.line);
            }
        }
        all.iter().filter(|it| lines.contains(&it.line)).collect()
    }

    /// The last cluster that has taken this cluster's place.
    ///
    /// Another cluster doesn't count if ours has archived anything since the other one began. In that case the other
    /// one was a drill with the same URLs, or an operator has chosen ours over it.
    pub fn successor(&self, all: &[Timeline]) -> Option<Heir> {
        let own = self.timelines(all);
        let last = own.iter().copied().rfind(|it| !it.is_false_start(all));
        all.iter().rev().find_map(|timeline| {
            if last.is_some_and(|it| has_given_up(timeline, it) && timeline.replaces(it)) {
                return Some(Heir::Kept(timeline.line));
            }
            let theirs = self.challenger(timeline.origin.as_ref()?)?;
            // To tell whether we have archived anything since that restore, compare with its first timeline. A drill's
            // later timelines record a later end of ours, so we could seem to have stopped.
            let first = all.iter().find(|it| {
                restore_id(it) == Some(theirs.id) && own.iter().any(|own| it.seen(own).is_some())
            });
            let has_ended =
                |own: &&Timeline| first.is_some_and(|it| it.relation_to_ended(own).is_some());
            own.iter().all(has_ended).then_some(Heir::Restored(theirs))
        })
    }

    /// Returns a shortfall if this cluster's newest timeline has writes from a different history than this member's.
    ///
    /// Positions and revisions can't show that, because after a rollback both histories can use the same numbers.
    fn fork_in(&self, all: &[Timeline], reach: Reach) -> Option<Shortfall> {
        let newest = self
            .timelines(all)
            .into_iter()
            .rfind(|it| !it.is_false_start(all))?;
        let theirs = newest.origin.as_ref()?.history.as_ref()?;
        let shared = Fork::between(&self.history, theirs).shared;
        let own = shared.unwrap_or(reach.revision.min(theirs.revision));
        (!rules::admits(&self.history, theirs) && newest.end.revision > own).then_some(Shortfall {
            line: newest.line,
            archived: newest.end,
            own,
        })
    }

    /// This cluster's timeline with the most writes.
    fn furthest<'t>(&self, all: &'t [Timeline]) -> Option<&'t Timeline> {
        if self.line.is_some() {
            return self
                .timelines(all)
                .into_iter()
                .max_by_key(|it| it.end.revision);
        }
        // The member knows no timeline, perhaps because it has been down since before the archive began.
        all.iter().rfind(|timeline| {
            timeline
                .origin
                .as_ref()
                .is_some_and(|it| it.cluster == self.cluster)
                && restore_id(timeline) == self.restoration.map(|it| it.id)
        })
    }
}

fn restore_id(timeline: &Timeline) -> Option<u64> {
    Some(timeline.origin.as_ref()?.restoration?.id)
}

impl Bucket {
    /// Finds the [successor](OwnData::successor) among `lines`. Usually, it reads only the other timelines' origins.
    pub async fn successor(
        &self,
        own: &OwnData,
        lines: BTreeSet<ArchiveLine>,
    ) -> Result<Option<Heir>, BucketError> {
        for line in lines.into_iter().rev() {
            if Some(line) != own.line
                && let Some(origin) = self.origin(line).await?
                && (own.challenger(&origin).is_some() || !origin.given_up.is_empty())
            {
                return Ok(own.successor(&Box::pin(self.timelines()).await?));
            }
        }
        Ok(None)
    }

    pub async fn shortfall(
        &self,
        own: &OwnData,
        reach: Reach,
    ) -> Result<Option<Shortfall>, BucketError> {
        let all = Box::pin(self.timelines()).await?;
        if let Some(shortfall) = own.fork_in(&all, reach) {
            return Ok(Some(shortfall));
        }
        let Some(timeline) = own.furthest(&all) else {
            return Ok(None);
        };
        let (line, archived) = (timeline.line, timeline.end);
        let mut index = reach.last.index;
        if index >= archived.index {
            // A deposed leader's log can be longer, but end in entries that were never committed.
            let object = match timeline.last_log {
                Some(name) => self.log(line, name).await?.ok(),
                None => None,
            };
            let term = object.and_then(|it| it.entries.last().map(|entry| entry.term));
            if term.is_none_or(|term| term <= reach.last.term) {
                return Ok(None);
            }
            index = reach.committed;
        }
        let mut revision = reach.revision;
        let held = all
            .iter()
            .find(|it| Some(it.line) == own.line)
            .unwrap_or(timeline);
        let chapter = held.chapters.iter().copied().rfind(|it| it.index <= index);
        if let Some(chapter) = chapter {
            let from = index.saturating_sub(LOOK_BACK_ENTRIES);
            let logs = self.logs(held.line, chapter, from).await?;
            let last = logs.iter().rfind(|it| it.end.index <= index);
            revision = revision.max(last.map_or(chapter, |it| it.end).revision);
        }
        Ok((archived.revision > revision).then_some(Shortfall {
            line,
            archived,
            own: revision,
        }))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Its cluster has the peers 5 and 6.
    fn restored() -> Origin {
        Origin::decode(include_bytes!("../../../tests/data/origin/restored.json")).unwrap()
    }

    fn own(line: Option<ArchiveLine>) -> OwnData {
        OwnData {
            line,
            peers: BTreeSet::from([4, 5]),
            ..OwnData::default()
        }
    }

    #[test]
    fn stranger_behind_a_stale_address_is_no_successor() {
        assert!(own(None).precedes(restored().restoration.unwrap()));
        assert!(own(None).shares_peers(&[5, 6]));
        assert!(!own(None).shares_peers(&[6, 7]));
    }

    #[test]
    fn drill_in_another_bucket_does_not_stop_a_cluster_that_moves_there() {
        let origin = restored();
        let elsewhere = ArchiveLine {
            started_ms: 1,
            random: 1,
        };
        assert!(own(origin.source.parent()).challenger(&origin).is_some());
        assert!(own(Some(elsewhere)).challenger(&origin).is_none());
    }

    #[test]
    fn successor_with_a_slow_clock_does_not_yield_to_its_predecessor() {
        let first = restored().restoration.unwrap();
        let second = Restoration {
            id: 1,
            at_ms: 1,
            previous_ms: Some(first.order_ms()),
            ..first
        };
        let after = |it| OwnData {
            restoration: Some(it),
            ..own(None)
        };
        assert!(after(first).precedes(second));
        assert!(!after(second).precedes(first));
    }
}
