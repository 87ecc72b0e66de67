//! How much free disk space RocksDB's background work needs.

use super::{Engine, Error, Family};
use quorate_base::env::Disk;
use quorate_base::env::disk_real::RealDisk;
use rocksdb::properties;

/// The assumed maximum size of one compaction. It merges at most 25 files, or all flushed files and the level below
/// them.
pub const COMPACTION_BYTES_MAX: u64 = 1 << 30;
/// The maximum for `events` is lower. Events arrive in order, so their files usually move down a level without being
/// rewritten.
pub const EVENT_COMPACTION_BYTES_MAX: u64 = 256 << 20;

/// Sizes in bytes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Headroom {
    /// The table files that the state consists of.
    pub tables: u64,
    /// The rows that are only in memory so far.
    pub flushes: u64,
    /// The most that one compaction writes before it deletes its inputs. Only one runs at a time.
    pub compaction: u64,
    pub is_compacting: bool,
}

impl Engine {
    pub fn headroom(&self) -> Result<Headroom, Error> {
        let mut headroom = Headroom::default();
        for family in Family::ALL {
            let bytes = self.file_bytes(family)?;
            let rewritten = bytes.min(match family {
                Family::Events => EVENT_COMPACTION_BYTES_MAX,
                _ => COMPACTION_BYTES_MAX,
            });
            headroom.tables += bytes;
            headroom.flushes += self.property(family, properties::CUR_SIZE_ALL_MEM_TABLES)?;
            headroom.compaction = headroom.compaction.max(rewritten);
        }
        headroom.is_compacting =
            self.property(Family::Current, properties::NUM_RUNNING_COMPACTIONS)? > 0;
        Ok(headroom)
    }

    /// Whether compactions are waiting for disk space.
    pub fn is_paused(&self) -> bool {
        *self.is_paused.lock()
    }

    /// The free space on the engine's disk, or `u64::MAX` if that is unknown.
    pub fn free_bytes(&self) -> u64 {
        let free = match &self.ballast {
            // The member's disk also knows the file system's quota.
            Some(ballast) => ballast.free_bytes(),
            None => RealDisk.free_bytes(self.dir()),
        };
        free.unwrap_or(u64::MAX)
    }

    /// Stops or resumes starting automatic compactions. A running one finishes. Returns whether that is a change.
    pub fn pause_compactions(&self, pause: bool) -> Result<bool, Error> {
        // Held to the end, so that two callers can't leave a family paused while the flag says otherwise.
        let mut is_paused = self.is_paused.lock();
        if std::mem::replace(&mut *is_paused, pause) == pause {
            return Ok(false);
        }
        let option = [(
            "disable_auto_compactions",
            if pause { "true" } else { "false" },
        )];
        // Don't stop at the first error. If the disk is full, RocksDB can't save the option to its file, but the option
        // still takes effect.
        let results = Family::ALL.map(|family| self.set_options(family, &option));
        let saved: Result<(), _> = results.into_iter().collect();
        saved
            .map(|()| true)
            .map_err(Error::engine("save an option"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::storage::{BackgroundWork, EngineOptions};

    #[test]
    fn paused_engine_takes_writes_and_compacts_when_it_resumes() {
        let dir = tempfile::tempdir().unwrap();
        let options = EngineOptions {
            background: BackgroundWork::Awaited,
            starts_paused: true,
            ..EngineOptions::small()
        };
        let engine = Engine::open(dir.path(), &options).unwrap();
        // RocksDB normally stops writes at 36 flushed files.
        for _ in 0..40 {
            let mut batch = engine.batch();
            batch.put(Family::Current, b"key", &[7; 4096]);
            engine.write(batch).unwrap();
            engine.flush().unwrap();
        }
        assert!(engine.headroom().unwrap().compaction > 40 * 4096);
        assert!(engine.pause_compactions(false).unwrap());
        assert_eq!(engine.files(Family::Current).unwrap(), 1);
    }
}
