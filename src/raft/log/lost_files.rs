//! Notices that another program has deleted or truncated a segment, and writes the log again.
//!
//! Little is lost while the process runs. The vote and the newest entries are in memory, and a deleted segment can still
//! be read through its open file.

use super::rebuild::LogBuilder;
use super::segment::{ParsedHeader, Segment, SegmentHeader};
use super::segmented_log::SegmentedLog;
use quorate_base::env::LostFile;
use quorate_base::types::Position;
use std::io;

const CHUNK_BYTES: usize = 1 << 20;

impl SegmentedLog {
    /// Checks that a restart would find every segment. Blocks. A segment that is being recycled also looks lost, so on
    /// a running log, trust an error only if it repeats.
    pub fn check_files(&self) -> Result<(), LostFile> {
        let pool = &self.shared.pool;
        let inner = self.shared.inner.lock();
        let live: Vec<Segment> = inner.segments.iter().map(|it| it.segment.clone()).collect();
        drop(inner);
        for segment in live.into_iter().chain(pool.idle_segments()) {
            let path = pool.path(segment.header.sequence);
            LostFile::check_open(&*pool.disk, &path, &*segment.file)?;
            LostFile::check_length(&*pool.disk, &path, segment.bytes)?;
            // Check the header too, because later writes can bring a truncated file back to its full length.
            let header = SegmentHeader::read(&*segment.file, &path);
            if header.is_ok_and(|it| it != ParsedHeader::Header(segment.header)) {
                return Err(LostFile::Truncated(path));
            }
        }
        Ok(())
    }

    /// Replaces the files of a closed log with new ones, which hold the vote and the entries after `durably_applied`.
    /// Returns false if some of those can't be read, so that the new log ends early. Blocks.
    ///
    /// The caller must first mark the directory as incomplete.
    pub fn rewrite(&self, durably_applied: Option<Position>) -> io::Result<bool> {
        let (pool, state) = (&self.shared.pool, self.state());
        // During a snapshot install, the log may not contain `durably_applied`. The next start reconciles the two.
        let purged = state
            .purged
            .max(durably_applied.filter(|it| self.holds(*it)));
        // If the new log ends early, a repair will need the vote's second copy, so make sure that it is intact.
        self.mend_vote_copy()?;
        let mut new = LogBuilder::new(pool.disk.clone(), &pool.dir, state.vote, purged)?;
        let next = |new: &LogBuilder| new.last().map_or(0, |it| it.index + 1);
        while let Ok(entries) =
            self.read_locked(self.shared.inner.lock(), next(&new), u64::MAX, CHUNK_BYTES)
            && !entries.is_empty()
        {
            new.append(entries)?;
        }
        let is_complete = new.last() == state.last;
        new.install()?;
        Ok(is_complete)
    }
}
