//! Notices that another program has deleted or truncated a segment, and writes the log again.
//!
//! Little is lost while the process runs. The vote and the newest entries are in memory, and a deleted segment can still
//! be read through its open file.

use super::entry::LogOptions;
use super::segment::{ParsedHeader, Segment, SegmentHeader, parse_segment_name, parse_spare_name};
use super::segmented_log::SegmentedLog;
use quorate_base::env::{LostFile, Threads};
use quorate_base::types::Position;
use std::io;
use std::sync::{Arc, mpsc};

/// Inside the log's directory, because that can be on a disk of its own.
const STAGING: &str = "rescue";
const CHUNK_BYTES: usize = 1 << 20;

impl SegmentedLog {
    /// Checks that a restart would find every segment. Blocks. A segment that is just being renamed or recycled looks lost
    /// too, so on a running log only a repeated result counts.
    pub fn check_files(&self) -> Result<(), LostFile> {
        let pool = &self.shared.pool;
        let inner = self.shared.inner.lock();
        let live: Vec<Segment> = inner.segments.iter().map(|it| it.segment.clone()).collect();
        drop(inner);
        for segment in live.into_iter().chain(pool.idle_segments()) {
            let path = pool.path(segment.header.sequence);
            LostFile::check_open(&*pool.disk, &path, &*segment.file)?;
            LostFile::check_length(&*pool.disk, &path, segment.bytes)?;
            // Later writes can bring an emptied file back to its full length.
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
    /// A crash can leave a mix of old and new files, so the caller must first mark the directory as unusable.
    pub fn rewrite(
        &self,
        durably_applied: Option<Position>,
        threads: &Arc<dyn Threads>,
    ) -> io::Result<bool> {
        let pool = &self.shared.pool;
        let (disk, staging) = (&pool.disk, pool.dir.join(STAGING));
        if disk.exists(&staging)? {
            disk.remove_dir_all(&staging)?;
        }
        let options = LogOptions {
            segment_bytes: 4 * CHUNK_BYTES as u64,
            cache_bytes: 0,
        };
        let new = Self::open(&staging, disk, threads, options)?;
        if pool.is_renamed() {
            new.rename_segments()?;
        }
        let is_complete = self.copy_to(&new, durably_applied)?;
        new.close()?;
        for name in disk.list(&pool.dir)? {
            if parse_segment_name(&name).is_some() || parse_spare_name(&name).is_some() {
                disk.remove_file(&pool.dir.join(name))?;
            }
        }
        for name in disk.list(&staging)? {
            disk.rename(&staging.join(&name), &pool.dir.join(name))?;
        }
        disk.remove_dir_all(&staging)?;
        disk.sync_dir(&pool.dir)?;
        Ok(is_complete)
    }

    fn copy_to(&self, new: &Self, durably_applied: Option<Position>) -> io::Result<bool> {
        let state = self.state();
        if let Some(vote) = state.vote {
            new.save_vote(vote, Box::new(drop))?;
        }
        // During the install of a snapshot, the state may not match the log. The next start sorts that out.
        let purged = state
            .purged
            .max(durably_applied.filter(|it| self.holds(*it)));
        if let Some(purged) = purged {
            new.purge(purged)?;
        }
        let mut next = purged.map_or(0, |it| it.index + 1);
        while let Ok(entries) =
            self.read_locked(self.shared.inner.lock(), next, u64::MAX, CHUNK_BYTES)
            && let Some(last) = entries.last()
        {
            next = last.position.index + 1;
            let (done, written) = mpsc::sync_channel(1);
            new.append(entries, Box::new(move |result| drop(done.send(result))))?;
            written.recv().map_err(io::Error::other)??;
        }
        Ok(new.state().last == state.last)
    }
}
