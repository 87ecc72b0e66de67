//! Notices that another program has deleted or truncated one of the engine's files, and saves the rows elsewhere.
//! RocksDB keeps every table open, so a deleted one can still be read.

use super::manifest::{CURRENT, across_switches, manifest_name};
use super::{Bounds, Engine, EngineOptions, Error, Family, Scan, format};
use quorate_base::env::disk_real::RealDisk;
use quorate_base::env::{Disk, LostFile};
use std::path::{Path, PathBuf};

const BATCH_BYTES: usize = 1 << 20;
const TAIL_BYTES: usize = 32;

/// The MANIFEST at the last check. It only grows, until RocksDB starts one with another name.
#[derive(Default)]
pub(super) struct SeenManifest {
    path: PathBuf,
    id: Option<(u64, u64)>,
    bytes: u64,
    /// The file's last bytes. The length alone can miss a truncation, because RocksDB's next write restores the length,
    /// and leaves zeros in place of the lost bytes.
    tail: Option<Vec<u8>>,
}

impl Engine {
    /// Checks that a restart would find every file that it needs. Blocks.
    pub fn check_files(&self) -> Result<(), LostFile> {
        let dir = self.dir();
        LostFile::check_length(&RealDisk, &dir.join(format::FILE), 1)?;
        across_switches(dir, || self.check_manifest())?;
        let tables = || self.db.live_files().unwrap_or_default();
        for table in tables() {
            let path = dir.join(table.name.trim_start_matches('/'));
            // A compaction may have removed it since it was listed.
            if let Err(lost) = LostFile::check_length(&RealDisk, &path, table.size as u64)
                && tables().iter().any(|it| it.name == table.name)
            {
                return Err(lost);
            }
        }
        Ok(())
    }

    fn check_manifest(&self) -> Result<(), LostFile> {
        let (dir, mut seen) = (self.dir(), self.manifest.lock());
        LostFile::check_length(&RealDisk, &dir.join(CURRENT), 1)?;
        let Some(name) = LostFile::unless_missing(&dir.join(CURRENT), manifest_name(dir))? else {
            return Ok(());
        };
        let path = dir.join(name);
        if seen.path != path {
            let id = RealDisk.file_id(&path).ok().flatten();
            *seen = SeenManifest {
                path,
                id,
                bytes: 1,
                tail: None,
            };
        }
        LostFile::check_id(&RealDisk, &seen.path, seen.id)?;
        let bytes = LostFile::check_length(&RealDisk, &seen.path, seen.bytes)?;
        let tail = |end: u64| {
            let file = RealDisk.open_to_read(&seen.path).ok()?;
            file.read_vec_at(TAIL_BYTES, end.checked_sub(TAIL_BYTES as u64)?)
                .ok()
        };
        if seen.tail.is_some() && tail(seen.bytes).is_some_and(|it| Some(it) != seen.tail) {
            return Err(LostFile::Truncated(seen.path.clone()));
        }
        if bytes != seen.bytes || seen.tail.is_none() {
            (seen.bytes, seen.tail) = (bytes, tail(bytes));
        }
        Ok(())
    }

    /// Durably writes all rows to a new engine in `dir`. This works even if this engine's files were deleted, because
    /// they are still open. Blocks.
    pub fn copy_rows(&self, dir: &Path) -> Result<(), Error> {
        // Little memory, because this engine's caches still count toward the limit.
        let options = EngineOptions {
            memtable_bytes: 8 << 20,
            ..EngineOptions::small()
        };
        let (view, copy) = (self.view(), Self::open(dir, &options)?);
        let mut batch = copy.batch();
        for family in Family::ALL {
            let mut rows = view.cursor(family, Bounds::default(), Scan::Bulk)?;
            while let Some((key, row)) = rows.row() {
                batch.put(family, key, row);
                if batch.bytes() >= BATCH_BYTES {
                    copy.write(std::mem::replace(&mut batch, copy.batch()))?;
                }
                rows.advance()?;
            }
        }
        copy.write(batch)?;
        copy.flush()
    }
}
