//! Tracks how much compacted and deleted data has been removed from disk.

use super::head::Head;
use quorate_base::types::Revision;

/// The minimum amount of dead data that makes a rewrite worthwhile.
pub(super) const DEAD_BYTES_MIN: u64 = 8 << 20;

/// The revisions below which data can be removed. While a view holds a floor, nothing at or above it is removed.
#[derive(Debug, PartialEq, Eq)]
pub struct Floor {
    pub events: Revision,
    /// See [`Head::oldest`].
    pub oldest: Revision,
}

impl Floor {
    pub(in crate::mvcc) fn of(head: &Head) -> Self {
        Self {
            events: head.events_floor,
            oldest: head.oldest(),
        }
    }
}

/// How much compacted data has been removed since the store was opened.
#[derive(Debug)]
pub(super) struct Cleaned {
    /// Events below this revision can be removed.
    pub(super) events: Revision,
    /// The last history floor passed to the engine. The engine can drop versions that ended at or before it.
    pub(super) history: Revision,
    /// The revision up to which obsolete history rows are assumed to have been removed by a rewrite.
    pub(super) rewritten: Revision,
    /// Number of event files left after the last merge.
    pub(super) joined: u64,
    pub(super) deletions: Deletions,
}

impl Cleaned {
    pub(super) fn floor(&self) -> Floor {
        Floor {
            events: self.events,
            oldest: self.history,
        }
    }

    /// The initial state after opening a store. We don't know how many history rows are obsolete, but RocksDB drops
    /// them gradually once the floor is raised. Assuming that all rows are obsolete would force a full rewrite after
    /// every restart.
    pub(super) fn at_open(oldest: Revision) -> Self {
        Self {
            events: 0,
            history: 0,
            rewritten: oldest.max(0),
            joined: 0,
            deletions: Deletions::default(),
        }
    }
}

/// Tracks how much has been deleted since the keys were last rewritten.
#[derive(Debug, Default)]
pub(super) struct Deletions {
    pub(super) live_bytes_peak: u64,
    /// The history floor at the last check for whether the keys need a rewrite. This limits the check to once per
    /// compaction.
    pub(super) checked: Revision,
    /// Rewrite the history again when its floor reaches this revision. Set if the last rewrite had to keep deleted
    /// values because they were still readable at old revisions.
    pub(super) repeat_at: Option<Revision>,
    /// The floor at which the whole history was last dropped.
    pub(super) history_dropped: Revision,
    /// The floor at which the event files were last checked. `None` if some files still need a rewrite.
    pub(super) events_checked: Option<Floor>,
}

impl Deletions {
    pub(super) fn observe(&mut self, live_bytes: u64) {
        self.live_bytes_peak = self.live_bytes_peak.max(live_bytes);
    }

    /// Whether enough data has been deleted to justify a rewrite. Takes the larger of two estimates: how far the live
    /// data has shrunk from its peak, and how far the files exceed twice the live data. The first is too low after a
    /// restart, which resets the peak. The second is too low if the files compress well.
    pub(super) fn are_large(&self, live_bytes: u64, file_bytes: u64) -> bool {
        let shrunk = self.live_bytes_peak.saturating_sub(live_bytes);
        let oversized = file_bytes.saturating_sub(2 * live_bytes);
        shrunk.max(oversized) >= DEAD_BYTES_MIN.max(live_bytes / 4)
    }
}
