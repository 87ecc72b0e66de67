//! The revision at which a restored cluster continues. Clients use revisions as fencing tokens, so none may repeat.
//!
//! Every recovery continues at the clock of its first start ([`first_unused`]), so it needn't know about the earlier ones.
//! A restore with an archive also *reserves* a minimum in the bucket. That covers a wrong clock, and lets the other members
//! find the minimum. Reservations are tiny, and retention never deletes them.

use super::bucket::{Bucket, BucketError};
use bytes::Bytes;
use quorate_base::types::{NodeId, Revision};
use std::ops::Range;

/// More revisions than any cluster creates in its life, but far fewer than a clock's microseconds.
const LIFETIME: Revision = 1_000_000_000_000;
/// An upper bound on the number of writes that an archive can have missed.
pub const MARGIN: Revision = 1_000_000_000;
/// Higher revisions can only come from damaged names. They are ignored, so that a restored cluster has room to
/// continue.
pub const REVISION_MAX: Revision = 1 << 62;
/// A clock is taken to be wrong unless its microseconds are in this range, from 2001 to 2255. The end is also the limit for
/// exact integers in JavaScript and `jq`.
const PLAUSIBLE_CLOCK: Range<Revision> = 1_000_000_000_000_000..1 << 53;
const DIRECTORY: &str = "revisions";

/// The revision at which a cluster continues if it may have lost writes after the revision `known`.
///
/// The clock's microseconds rise faster than any cluster's revision, so they also stay above an earlier recovery that
/// `known` doesn't cover. The result is ahead of the clock only if `known` is, and then by as little as is safe.
pub fn first_unused(known: Revision, now_ms: u64) -> Revision {
    from_clock(known, now_ms).unwrap_or_else(|| above(known, MARGIN))
}

/// A revision that members can choose separately, and that serves until their leader has read its clock.
pub fn provisional(known: Revision) -> Revision {
    above(known, 1)
}

fn from_clock(known: Revision, now_ms: u64) -> Option<Revision> {
    let clock = Revision::try_from(now_ms).ok()?.checked_mul(1000)?;
    (PLAUSIBLE_CLOCK.contains(&clock) && clock > known).then_some(clock)
}

/// Takes a large step while that can't overtake a clock, and otherwise `small_step`.
fn above(known: Revision, small_step: Revision) -> Revision {
    let is_low = known < PLAUSIBLE_CLOCK.start;
    known.saturating_add(if is_low { LIFETIME } else { small_step })
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Restorer {
    /// One member decides for all.
    Automatic,
    /// Each member decides on its own. `group` is the same for those that restore the same state for the same cluster.
    ByHand { group: u64, member: NodeId },
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Reservation {
    revision: Revision,
    group: u64,
    member: NodeId,
}

impl Reservation {
    fn parse(name: &str) -> Option<Self> {
        let (revision, rest) = name.split_once('-')?;
        let (group, member) = rest.split_once('-')?;
        Some(Self {
            revision: revision
                .parse::<Revision>()
                .ok()
                .filter(|it| *it < REVISION_MAX)?,
            group: u64::from_str_radix(group, 16).ok()?,
            member: u64::from_str_radix(member, 16).ok()?,
        })
    }
}

/// The revisions that an archive knows of.
#[derive(Clone, Debug, Default)]
pub struct UsedRevisions {
    /// The highest revision in any timeline.
    pub archived: Revision,
    reserved: Vec<Reservation>,
    /// The first archived revision of each restored cluster. A restore without write access to the bucket makes no
    /// reservation, so it shows up only here.
    restored: Vec<Revision>,
}

impl UsedRevisions {
    pub fn highest(&self) -> Revision {
        let reserved = self.reserved.iter().map(|it| it.revision);
        reserved.fold(self.archived, Revision::max)
    }

    /// The revision of the last restore by hand in `group`.
    pub fn last_of(&self, group: u64) -> Option<Revision> {
        let own = self.reserved.iter().filter(|it| it.group == group);
        own.map(|it| it.revision).max()
    }

    /// Whether an earlier restore in `group` can have begun at `first`.
    pub fn has_restore_at(&self, first: Revision, group: u64) -> bool {
        let is_reserved = |it: &Reservation| (it.revision, it.group) == (first, group);
        let soon_after = first..first.saturating_add(MARGIN);
        self.reserved.iter().any(is_reserved)
            || self.restored.iter().any(|it| soon_after.contains(it))
    }

    /// The provisional revision of a cluster that is restored from a backup of the revision `restored`.
    pub fn continue_at(&self, restored: Revision, restorer: Restorer, now_ms: u64) -> Revision {
        let highest = self.highest().max(restored);
        let unused = first_unused(highest, now_ms);
        match restorer {
            // A restore by hand without write access has reserved nothing. If it couldn't use the clock either, it began
            // at `unused`.
            Restorer::Automatic => {
                from_clock(highest, now_ms).unwrap_or(unused.saturating_add(MARGIN))
            }
            // The members of one restore share a revision: the first member reserves it, and the others reuse it. But a
            // member that has already reserved it is restoring a second time. That member needs a new revision, because
            // it may have served clients since its first restore.
            Restorer::ByHand { group, member } => {
                let mut newest = self.reserved.iter().filter(|it| it.revision == highest);
                let is_open = highest > self.archived.max(restored)
                    && newest.all(|it| it.group == group && it.member != member);
                if is_open { highest } else { unused }
            }
        }
    }
}

impl Bucket {
    pub async fn used_revisions(&self) -> Result<UsedRevisions, BucketError> {
        let timelines = self.timelines().await?;
        let listed = self.list(DIRECTORY, "").await?;
        let ends = timelines.iter().map(|it| it.end.revision);
        let origins = timelines.iter().filter_map(|it| it.origin.as_ref());
        let restored = origins.filter(|it| it.restoration.is_some());
        Ok(UsedRevisions {
            restored: restored.map(|it| it.start.revision).collect(),
            archived: ends.filter(|it| *it < REVISION_MAX).max().unwrap_or(0),
            reserved: Vec::from_iter(listed.iter().filter_map(|it| Reservation::parse(it.name()))),
        })
    }

    pub async fn reserve(&self, revision: Revision, restorer: Restorer) -> Result<(), BucketError> {
        let (group, member) = match restorer {
            Restorer::Automatic => (0, 0),
            Restorer::ByHand { group, member } => (group, member),
        };
        let path = format!("{DIRECTORY}/{revision:020}-{group:016x}-{member:016x}");
        let text = Bytes::from_static(
            b"A restore has used this revision. Later ones continue above it.\n",
        );
        // A full or read-only bucket must not hold up a restore by hand.
        self.put_briefly(&path, text).await
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOW_MS: u64 = 1_800_000_000_000;
    const NOW: Revision = 1_800_000_000_000_000;

    #[test]
    fn first_unused_revision_follows_a_plausible_clock_that_is_ahead() {
        assert_eq!(first_unused(9, NOW_MS), NOW);
        assert_eq!(first_unused(NOW, NOW_MS), NOW + MARGIN);
        for clock in [60_000, 10 * NOW_MS, u64::MAX] {
            assert_eq!(first_unused(9, clock), 9 + LIFETIME);
        }
    }

    #[test]
    fn restore_with_an_archive_stays_between_the_recoveries_that_it_knows_nothing_of() {
        let (group, member) = (1, 1);
        for restorer in [Restorer::Automatic, Restorer::ByHand { group, member }] {
            for archived in [9, NOW - 5000] {
                let used = UsedRevisions {
                    archived,
                    ..UsedRevisions::default()
                };
                let first = used.continue_at(9, restorer, NOW_MS);
                let [earlier, later] = [NOW_MS - 1, NOW_MS + 1].map(|it| first_unused(9, it));
                assert!(earlier < first && first < later, "{restorer:?} {archived}");
            }
        }
    }

    #[test]
    fn sample_reservation_is_shared_only_with_the_other_members_of_its_group() {
        let name = include_str!("../../../tests/data/origin/reservation.txt");
        let used = UsedRevisions {
            archived: 9,
            restored: Vec::new(),
            reserved: vec![Reservation::parse(name.trim()).unwrap()],
        };
        let first = |group, member| used.continue_at(9, Restorer::ByHand { group, member }, NOW_MS);
        assert_eq!(first(0xa, 2), 1_000_000_000_009);
        assert_eq!(first(0xa, 1), NOW);
        assert_eq!(first(0xb, 2), NOW);
        assert_eq!(Reservation::parse("9223372036854775807-0-0"), None);
    }
}
