//! The revision at which a restored cluster continues. Clients use revisions as fencing tokens, so none may repeat.
//!
//! A restored cluster can serve and be lost before it uploads anything. So the restore itself *reserves* its revision
//! in the bucket. Reservations are tiny, and retention never deletes them.

use super::bucket::{Bucket, BucketError};
use bytes::Bytes;
use quorate_base::types::{NodeId, Revision};
use std::ops::Range;

/// How far a restored cluster's first revision lies above the highest revision that the archive knows of.
pub const ADVISED_BUMP: Revision = 1_000_000_000_000;
/// An upper bound on the number of writes that an archive can have missed.
pub const MARGIN: Revision = 1_000_000_000;
/// Higher revisions can only come from damaged names. They are ignored, so that a restored cluster has room to
/// continue.
pub const REVISION_MAX: Revision = 1 << 62;
/// An upper bound on the revisions that any cluster creates in a millisecond.
const REVISIONS_PER_MS: u64 = 1000;
/// The limit on a state's age, about 15 years. It keeps a wrong clock from using up the revisions.
const AGE_MS_MAX: u64 = 500_000_000_000;
/// A clock is taken to be wrong unless its microseconds are in this range, from 2001 to 2255. The end is also the limit for
/// exact integers in JavaScript and `jq`.
const PLAUSIBLE_CLOCK: Range<Revision> = 1_000_000_000_000_000..1 << 53;
const DIRECTORY: &str = "revisions";

/// The revision at which a cluster continues if it may have lost writes after the revision `known`, and can't reserve one.
///
/// The clock's microseconds rise faster than any cluster's revision, so they also stay above an earlier recovery from the
/// same data. Members that choose separately can't use their clocks, and pass `None`.
pub fn first_unused(known: Revision, now_ms: Option<u64>) -> Revision {
    let clock = now_ms.and_then(|it| Revision::try_from(it).ok()?.checked_mul(1000));
    let clock = clock.filter(|it| PLAUSIBLE_CLOCK.contains(it) && *it > known);
    clock.unwrap_or(known.saturating_add(ADVISED_BUMP))
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Restorer {
    /// One member decides for all. The restored state is `age_ms` old.
    Automatic { age_ms: u64 },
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

    /// The first revision of a cluster that is restored from a backup of the revision `restored`.
    pub fn continue_at(&self, restored: Revision, restorer: Restorer) -> Revision {
        let highest = self.highest().max(restored);
        let advised = highest.saturating_add(ADVISED_BUMP);
        match restorer {
            // A restore by an older release, or without write access, has reserved nothing. Add a margin to stay above
            // the revisions of such a cluster too.
            Restorer::Automatic { age_ms } => {
                let since = (age_ms.min(AGE_MS_MAX) * REVISIONS_PER_MS).cast_signed();
                advised.saturating_add(MARGIN + since)
            }
            // The members of one restore share a revision: the first member reserves it, and the others reuse it. But a
            // member that has already reserved it is restoring a second time. That member needs a new revision, because
            // it may have served clients since its first restore.
            Restorer::ByHand { group, member } => {
                let mut newest = self.reserved.iter().filter(|it| it.revision == highest);
                let is_open = highest > self.archived.max(restored)
                    && newest.all(|it| it.group == group && it.member != member);
                if is_open { highest } else { advised }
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
            Restorer::Automatic { .. } => (0, 0),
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

    #[test]
    fn first_unused_revision_follows_a_plausible_clock_that_is_ahead() {
        let (now_ms, now) = (1_800_000_000_000, 1_800_000_000_000_000);
        assert_eq!(first_unused(9, Some(now_ms)), now);
        assert_eq!(first_unused(now, Some(now_ms)), now + ADVISED_BUMP);
        for clock in [None, Some(60_000), Some(10 * now_ms), Some(u64::MAX)] {
            assert_eq!(first_unused(9, clock), 9 + ADVISED_BUMP);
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
        let first = |group, member| used.continue_at(9, Restorer::ByHand { group, member });
        assert_eq!(first(0xa, 2), ADVISED_BUMP + 9);
        assert_eq!(first(0xa, 1), 2 * ADVISED_BUMP + 9);
        assert_eq!(first(0xb, 2), 2 * ADVISED_BUMP + 9);
        assert_eq!(Reservation::parse("9223372036854775807-0-0"), None);
    }
}
