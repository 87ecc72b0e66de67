//! Rewrites the files that a large deletion or compaction has left mostly dead.
//!
//! RocksDB compacts only as new writes arrive, so a quiet store would keep those files for weeks. A rewrite runs only
//! if it frees a fair share of what it has to copy, so its cost is proportional to the deleted data.

use super::Store;
use super::cleaned::DEAD_BYTES_MIN;
use super::row::read_history;
use crate::mvcc::Error;
use crate::storage::{Bounds, Family, Headroom, Scan};
use quorate_base::disk_space::Purpose;
use quorate_base::types::{KeyRange, RangeEnd, Revision};

impl Store {
    pub fn headroom(&self) -> Result<Headroom, Error> {
        Ok(self.engine.headroom()?)
    }

    /// Estimates how much of the table files the keys of `range` take, without their history.
    pub fn file_bytes_of(&self, range: &KeyRange) -> Result<u64, Error> {
        let below = |key: &[u8]| self.engine.file_bytes_below(Family::Current, key);
        let end = match &range.end {
            RangeEnd::Before(end) => below(end),
            // The estimate is too coarse for a single key. Err on the high side, and count everything from that key on.
            RangeEnd::Single | RangeEnd::Unbounded => self.engine.file_bytes(Family::Current)?,
        };
        Ok(end.saturating_sub(below(&range.start)))
    }

    /// See [`Engine::pause_compactions`](crate::storage::Engine::pause_compactions).
    pub fn pause_compactions(&self, pause: bool) -> Result<bool, Error> {
        Ok(self.engine.pause_compactions(pause)?)
    }

    #[cfg(test)]
    pub(crate) fn use_tiny_tables(&self) {
        self.engine.use_tiny_tables();
    }

    /// Rewrites the files that are worth it, and returns whether there were any. A rewrite whose output might exceed
    /// `room` bytes is left for a later call. Blocks, so never call it on the apply thread.
    pub fn reclaim(&self, mut room: u64) -> Result<bool, Error> {
        let events = self.reclaim_events(&mut room)?;
        let keys = self.reclaim_keys(room)?;
        Ok(self.reclaim_history()? || keys || events)
    }

    /// Estimates what a rewrite of the history frees once `floor` is the oldest revision. Returns 0 if the disk has no
    /// room for that rewrite. Reads the whole family.
    pub(super) fn history_rewrite_gain(&self, floor: Revision) -> Result<u64, Error> {
        let view = self.engine.latest();
        let mut rows = view.cursor(Family::History, Bounds::default(), Scan::List)?;
        let (mut all, mut needed) = (0, 0);
        while let Some((key, row)) = rows.row() {
            let (ended, ..) = read_history(0, row)?;
            let bytes = (key.len() + row.len()) as u128;
            all += bytes;
            needed += if ended > floor { bytes } else { 0 };
            rows.advance()?;
        }
        let files = self.engine.file_bytes(Family::History)?;
        let kept = u64::try_from(u128::from(files) * needed / all.max(1)).unwrap_or(files);
        Ok(if Purpose::Rewrite.fits(kept, self.engine.free_bytes()) {
            files - kept
        } else {
            0
        })
    }

    /// Drops the whole history if all of it is dead, as after a compaction at the latest revision.
    ///
    /// That needs no free disk space, so it works on a full disk, where it makes room for the next delete.
    fn reclaim_history(&self) -> Result<bool, Error> {
        let mut cleaned = self.cleaned.lock();
        let floor = cleaned.history;
        if floor < self.revision()
            || floor == cleaned.deletions.history_dropped
            || self.engine.file_bytes(Family::History)? < DEAD_BYTES_MIN
        {
            return Ok(false);
        }
        cleaned.deletions.history_dropped = floor;
        self.engine.rewrite(Family::History)?;
        cleaned.rewritten = floor;
        Ok(true)
    }

    fn reclaim_events(&self, room: &mut u64) -> Result<bool, Error> {
        let mut cleaned = self.cleaned.lock();
        let floor = cleaned.floor();
        if cleaned.deletions.events_checked.as_ref() == Some(&floor) {
            return Ok(false);
        }
        let (done, left) = self.rewrite_event_files(&floor, room)?;
        cleaned.deletions.events_checked = (left == 0).then_some(floor);
        Ok(done > 0)
    }

    fn reclaim_keys(&self, room: u64) -> Result<bool, Error> {
        let mut cleaned = self.cleaned.lock();
        let (head, floor) = (self.head(), cleaned.history);
        let deletions = &mut cleaned.deletions;
        if deletions.checked == floor {
            return Ok(false);
        }
        let current = self.engine.file_bytes(Family::Current)?;
        let are_large = deletions.are_large(head.inline_bytes(), current);
        if !are_large && deletions.repeat_at.is_none_or(|at| floor < at) {
            deletions.checked = floor;
            return Ok(false);
        }
        let has_history = floor < head.revision;
        let history = match has_history {
            true => self.engine.file_bytes(Family::History)?,
            false => 0,
        };
        if current.min(head.inline_bytes()) + history > room {
            return Ok(false);
        }
        // Record this first, so that a rewrite that fails isn't repeated until the next compaction.
        deletions.checked = floor;
        if are_large {
            self.engine.rewrite(Family::Current)?;
            deletions.live_bytes_peak = head.inline_bytes();
        }
        self.engine.rewrite(Family::History)?;
        deletions.repeat_at = (are_large && has_history).then_some(head.revision);
        cleaned.rewritten = floor;
        Ok(true)
    }
}

#[cfg(test)]
mod tests {
    use crate::mvcc::store::cleaned::Deletions;

    const MIB: u64 = 1 << 20;

    #[test]
    fn keys_are_rewritten_only_if_that_frees_a_fair_share() {
        // Each row has the peak of the live data, the live data and the files, in MiB.
        for (peak, live, files, expected) in [
            (1000, 900, 1000, false),
            (1000, 800, 1000, true),
            (1000, 500, 100, true),
            (7, 0, 7, false),
            (100, 100, 200, false),
            (100, 100, 1000, true),
        ] {
            let mut deletions = Deletions::default();
            deletions.observe(peak * MIB);
            deletions.observe(live * MIB);
            let are_large = deletions.are_large(live * MIB, files * MIB);
            assert_eq!(are_large, expected, "{peak} {live} {files}");
        }
    }
}
