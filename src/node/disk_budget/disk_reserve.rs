//! The pure rules for how much disk space a member must keep free.
//!
//! The reserve covers everything that is still written after the member stops accepting data: queued commands,
//! unapplied entries, flushes, and the largest compaction.

use quorate_base::disk_space::CATCH_UP_MARGIN_BYTES;
use quorate_base::env::disk::free_bytes_min;
use quorate_store::storage::{Ballast, FLUSH_MARGIN_BYTES, Headroom};

/// A value is written three times: to the log, under its key, and as an event.
const COPIES: u64 = 3;
/// The size of a log segment. Logging takes up to this much extra space, because the log prepares its next segment
/// ahead of time: it zero-fills two bytes there for each byte that it logs.
const SEGMENT_BYTES: u64 = 16 << 20;
/// When the ballast file is shrunk to make room for missed entries, this much of it is kept for the next start.
const BALLAST_KEPT_BYTES: u64 = 8 << 20;
/// The usable space counts as steady if it shrinks by less than this between two checks.
const STEADY_BYTES: u64 = 1 << 20;

#[derive(Clone, Copy, Default)]
pub(crate) struct Space {
    pub(crate) free: u64,
    /// The disk counts as full if it has fewer free bytes than this.
    pub(crate) wanted: u64,
    /// How many bytes of missed entries still fit, even if they use up most of the reserve.
    pub(crate) backlog_room: u64,
    /// The free space, plus the member's own files.
    pub(crate) usable: u64,
    /// No other program is filling the disk right now.
    pub(crate) is_steady: bool,
}

/// What a member holds outside its state, in bytes.
#[derive(Clone, Copy, Default)]
pub(crate) struct Load {
    /// Commands that aren't in the log yet.
    pub(crate) queued: u64,
    /// Log entries that aren't applied yet.
    pub(crate) unapplied: u64,
    /// What deletes in flight are going to copy.
    pub(crate) claimed: u64,
    pub(crate) log: u64,
    /// Whether this member lacks room for the entries or the snapshot that it needs, while the quorum may depend on it.
    pub(crate) blocks_quorum: bool,
}

#[derive(Clone, Copy, Default)]
pub(crate) struct DiskFacts {
    pub(crate) capacity: u64,
    pub(crate) free: u64,
    pub(crate) ballast: u64,
    pub(crate) state: Headroom,
    pub(crate) load: Load,
    /// How much of a snapshot has been copied so far, or `None` if snapshots use hard links.
    pub(crate) copied: Option<u64>,
    /// The free space that installing the leader's snapshot needs. With less, this member is of no use to a quorum.
    pub(crate) for_snapshot: u64,
    /// The output of a running compaction, and inputs that a snapshot still links to.
    pub(crate) temporary: u64,
    /// [`Space::usable`] at the previous check.
    pub(crate) usable_before: Option<u64>,
}

pub(crate) struct Reserve {
    pub(crate) space: Space,
    pub(crate) can_build_snapshot: bool,
    /// Whether a snapshot or a copy fits once the engine has taken the ballast's space.
    pub(crate) can_build_with_ballast: bool,
    pub(crate) pauses_compactions: bool,
    /// Whether temporary files matter, so that they are worth counting and removing.
    pub(crate) is_tight: bool,
    pub(crate) ballast: BallastStep,
}

#[derive(Debug, PartialEq, Eq)]
pub(crate) enum BallastStep {
    Keep { spare: u64 },
    SpendOnFlush,
    SpendOnBacklog(u64),
}

pub(crate) fn reserve(facts: &DiskFacts) -> Reserve {
    let DiskFacts {
        free,
        ballast,
        state,
        load,
        ..
    } = *facts;
    let usable = facts
        .capacity
        .min(free.saturating_add(state.tables + load.log + ballast));
    let is_steady = facts
        .usable_before
        .is_some_and(|it| it.saturating_sub(usable) < STEADY_BYTES);
    let fixed = free_bytes_min(usable);
    let copy = facts.copied.map_or(0, |_| state.tables + state.flushes);
    let unwritten =
        COPIES * load.queued + (COPIES - 1) * load.unapplied + load.claimed + state.flushes;
    // A copy in progress and temporary files use the space that is reserved for them, so they must not raise the alarm.
    let pending = unwritten + state.compaction + copy.saturating_sub(facts.copied.unwrap_or(0));
    let wanted = fixed + pending - facts.temporary.min(state.compaction);
    let checkpoint = state.flushes + copy + FLUSH_MARGIN_BYTES;
    Reserve {
        space: Space {
            free,
            wanted: wanted.max(facts.for_snapshot),
            backlog_room: backlog_room(free.saturating_sub(unwritten)),
            usable,
            is_steady,
        },
        can_build_snapshot: free >= checkpoint,
        can_build_with_ballast: free.saturating_add(ballast) >= checkpoint,
        pauses_compactions: free < fixed / 2 + pending,
        is_tight: free < fixed + pending + state.compaction,
        ballast: if is_steady && flushes_early(free, state.flushes, ballast) {
            BallastStep::SpendOnFlush
        } else if is_steady && load.blocks_quorum && ballast > BALLAST_KEPT_BYTES {
            BallastStep::SpendOnBacklog(ballast - BALLAST_KEPT_BYTES)
        } else {
            BallastStep::Keep {
                spare: free.saturating_sub(fixed + pending),
            }
        },
    }
}

/// How many bytes of missed entries fit into `spare` bytes.
fn backlog_room(spare: u64) -> u64 {
    let spare = spare.saturating_sub(CATCH_UP_MARGIN_BYTES);
    (spare.saturating_sub(SEGMENT_BYTES) / COPIES).max(spare / (COPIES + 2))
}

/// Whether to flush the memtables now, into the ballast's space.
///
/// Otherwise the next delete could make RocksDB start a flush on its own, which can't use the ballast. Returns false if
/// almost nothing is free, because another program is then probably waiting to take the released space.
fn flushes_early(free: u64, memtables: u64, ballast: u64) -> bool {
    memtables > FLUSH_MARGIN_BYTES
        && ballast > 0
        && free >= STEADY_BYTES
        && Ballast::share(free, memtables, 0) > 0
        && free + ballast >= memtables + FLUSH_MARGIN_BYTES
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: u64 = 1 << 20;

    /// The fixed reserve is 32 MiB, and a compaction needs 40 more.
    fn facts(free: u64) -> DiskFacts {
        DiskFacts {
            capacity: 256 * MIB,
            free: free * MIB,
            state: Headroom {
                tables: 60 * MIB,
                compaction: 40 * MIB,
                ..Headroom::default()
            },
            ..DiskFacts::default()
        }
    }

    #[test]
    fn reserve_covers_what_is_still_to_be_written() {
        let wanted = |change: fn(&mut DiskFacts)| {
            let mut facts = facts(100);
            change(&mut facts);
            reserve(&facts).space.wanted / MIB
        };
        assert_eq!(wanted(|_| {}), 72);
        assert_eq!(wanted(|it| it.load.queued = MIB), 75);
        assert_eq!(wanted(|it| it.copied = Some(50 * MIB)), 82);
        assert_eq!(wanted(|it| it.temporary = 90 * MIB), 32);
        assert_eq!(wanted(|it| it.for_snapshot = 200 * MIB), 200);
        assert_eq!(
            [55, 56].map(|free| reserve(&facts(free)).pauses_compactions),
            [true, false]
        );
    }

    #[test]
    fn ballast_is_not_fed_to_a_program_that_is_filling_the_disk() {
        let mut facts = facts(2);
        (facts.ballast, facts.load.blocks_quorum) = (64 * MIB, true);
        facts.usable_before = Some(130 * MIB);
        assert_eq!(reserve(&facts).ballast, BallastStep::Keep { spare: 0 });
        facts.usable_before = Some(126 * MIB);
        assert_eq!(
            reserve(&facts).ballast,
            BallastStep::SpendOnBacklog(56 * MIB)
        );
    }

    #[test]
    fn ballast_is_spent_only_on_a_flush_that_needs_it_and_then_fits() {
        // Each row has the free space, the memtables and the ballast, in MiB.
        for (free, memtables, ballast, expected) in [
            (20, 30, 64, true),
            (100, 30, 64, false),
            (20, 30, 4, false),
            (0, 30, 64, false),
            (5, 1, 64, false),
        ] {
            let flushes = flushes_early(free << 20, memtables << 20, ballast << 20);
            assert_eq!(flushes, expected, "{free} {memtables} {ballast}");
        }
    }
}
