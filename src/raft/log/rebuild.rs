//! Writes a new log next to a damaged one, and swaps it in.
//!
//! The new segments are numbered after the old ones, and one number is skipped, so that recovery sees a mix of the two
//! as damaged. They are moved into the log's directory newest first. So after a crash at any point, the directory holds
//! either a whole log, or a visibly damaged one with the right vote and end.

use super::entry::{LogEntry, Vote};
use super::promises::{Promises, Seal};
use super::record::SegmentStart;
use super::recovery::recover;
use super::segment::{parse_segment_name, parse_spare_name};
use super::segment_pool::SegmentPool;
use super::writer::{Op, Writer};
use quorate_base::env::Disk;
use quorate_base::types::Position;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

/// The directory in which the new log is built. It is inside the log's directory, which can be on a separate disk,
/// because files can't be renamed across disks.
const STAGING: &str = "rebuilt";
const SEGMENT_BYTES: u64 = 4 << 20;

/// All methods block.
pub struct LogBuilder {
    dir: PathBuf,
    pool: Arc<SegmentPool>,
    writer: Writer,
}

impl LogBuilder {
    /// Starts a log that continues after `purged`.
    pub fn new(
        disk: Arc<dyn Disk>,
        dir: &Path,
        vote: Option<Vote>,
        purged: Option<Position>,
    ) -> io::Result<Self> {
        let staging = dir.join(STAGING);
        if disk.exists(&staging)? {
            disk.remove_dir_all(&staging)?;
        }
        disk.create_dir_all(&staging)?;
        disk.sync_dir(dir)?;
        disk.sync_dir(dir.parent().unwrap_or(dir))?;
        let names = disk.list(dir)?;
        let numbers = names.iter().filter_map(|name| parse_segment_name(name));
        let newest = numbers.fold(Promises::read(&*disk, dir)?.end().0, Ord::max);
        let pool = Arc::new(SegmentPool::new(disk, &staging, SEGMENT_BYTES));
        pool.resume(newest.saturating_add(2), 1, Vec::new());
        let start = SegmentStart {
            vote,
            purged,
            last: purged,
            ..SegmentStart::default()
        };
        Ok(Self {
            dir: dir.to_owned(),
            writer: Writer::start(pool.clone(), start)?,
            pool,
        })
    }

    pub fn last(&self) -> Option<Position> {
        self.writer.seal().last
    }

    pub fn append(&mut self, entries: Vec<LogEntry>) -> io::Result<()> {
        self.pool.work_inline()?;
        self.writer
            .write_group(&mut vec![Op::Append(entries, Box::new(drop))])?;
        self.writer.dones().for_each(drop);
        Ok(())
    }

    /// Verifies the new log, and only then removes the old one.
    pub fn install(self) -> io::Result<()> {
        let (disk, staging) = (&*self.pool.disk, &self.pool.dir);
        let seal: Seal = self.writer.seal();
        recover(disk, staging, &Promises { copy: None, seal })?;
        let old = disk.list(&self.dir)?;
        for name in disk.list(staging)?.iter().rev() {
            if parse_segment_name(name).is_some_and(|it| it <= seal.segment) {
                disk.rename(&staging.join(name), &self.dir.join(name))?;
                disk.sync_dir(&self.dir)?;
            }
        }
        for name in old {
            if parse_segment_name(&name).is_some() || parse_spare_name(&name).is_some() {
                disk.remove_file(&self.dir.join(name))?;
            }
        }
        disk.remove_dir_all(staging)?;
        disk.sync_dir(&self.dir)
    }
}
