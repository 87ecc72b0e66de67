//! Verifies the files of an open log.

use super::scan::Scan;
use super::segmented_log::SegmentedLog;
use std::io;
use std::path::PathBuf;

impl SegmentedLog {
    /// The numbers of the segments in use.
    pub fn segment_numbers(&self) -> Vec<u32> {
        let inner = self.shared.inner.lock();
        inner
            .segments
            .iter()
            .map(|it| it.segment.header.sequence)
            .collect()
    }

    /// Reads a segment from the disk, and returns its size. Damage is an error of the kind `InvalidData`. Blocks.
    pub fn verify_segment(&self, number: u32) -> io::Result<u64> {
        let mut inner = self.shared.inner.lock();
        let Some(segment) = inner.live(number).map(|it| it.segment.clone()) else {
            return Ok(0);
        };
        let next = inner.live(number + 1).map(|it| it.segment.clone());
        let durable = inner.durable.offset;
        drop(inner);
        let path = self.shared.pool.path(number);
        let end = match next {
            // If the next segment's state record is damaged, verifying that segment reports it.
            Some(next) => {
                super::recovery::read_start(&next, &path)?.map_or(0, |it| it.previous_end)
            }
            None => durable,
        };
        let scan = Scan::of(segment.file, number, segment.header.incarnation)?;
        match scan.map_or(0, |it| it.intact_until()) {
            intact if intact >= end => Ok(segment.bytes),
            offset => Err(io::Error::new(
                io::ErrorKind::InvalidData,
                format!("{} is damaged at offset {offset}", path.display()),
            )),
        }
    }

    /// Rewrites the vote's second copy if it differs from what was last written. Returns its path if it was rewritten.
    /// Blocks.
    pub fn mend_vote_copy(&self) -> io::Result<Option<PathBuf>> {
        self.shared.vote_file.mend()
    }
}
