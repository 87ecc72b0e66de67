//! Copies an open engine's directory, for snapshots and backups.

use super::manifest::{CURRENT, manifest_name};
use super::table_sums::tables;
use super::{Engine, Error, format};
use quorate_base::env::disk::{Disk, read_file, write_file_durably};
use quorate_base::env::disk_real::RealDisk;
use rocksdb::checkpoint::Checkpoint;
use std::io;
use std::path::Path;

const PIECE_BYTES: usize = 1 << 20;

impl Engine {
    /// Copies the state to `dir`, which must not exist, using hard links where possible. This flushes, which takes tens
    /// of milliseconds, so don't call it on the apply thread.
    pub fn checkpoint(&self, dir: &Path) -> Result<(), Error> {
        let checkpoint = Checkpoint::new(&self.db).map_err(Error::engine("start a checkpoint"))?;
        self.make_room(self.lacks_hard_links)?;
        self.background.before(self)?;
        // A log size of zero forces a flush. There is no write-ahead log, so the checkpoint would otherwise miss the
        // rows in the memtables.
        match checkpoint.create_checkpoint_with_log_size(dir, 0) {
            Ok(()) => {}
            Err(error) if can_copy_instead(error.as_ref()) => self.copy_files(dir)?,
            Err(error) => return Err(Error::engine("create a checkpoint")(error)),
        }
        format::create(dir)
    }

    fn copy_files(&self, dir: &Path) -> Result<(), Error> {
        self.flush()?;
        self.db
            .disable_file_deletions()
            .map_err(Error::engine("hold its files"))?;
        let copied = copy_live_files(self.dir(), dir);
        self.db
            .enable_file_deletions()
            .map_err(Error::engine("release its files"))?;
        copied.map_err(format::io(dir, "copy the state"))
    }
}

/// Whether a checkpoint that failed with `error` can be made by copying files instead. RocksDB falls back to copying
/// only if a link fails with ENOTSUP or EXDEV, but most file systems without links return EPERM or ENOSYS. RocksDB also
/// fails if a file is missing that no copy needs, such as its record of the options.
fn can_copy_instead(error: &str) -> bool {
    error.contains("while link file") || error.contains("No such file")
}

/// Copies the MANIFEST and its live tables while the engine runs. This is safe because any prefix of a MANIFEST
/// describes a consistent state, as it does after a crash. While deletions are disabled, the MANIFEST also stays on
/// disk if RocksDB switches to a new one.
fn copy_live_files(from: &Path, to: &Path) -> io::Result<()> {
    let name = manifest_name(from)?;
    let manifest = read_file(&RealDisk, &from.join(&name))?.ok_or(io::ErrorKind::NotFound)?;
    let tables = tables(&manifest).map_err(io::Error::other)?;
    RealDisk.create_dir_all(to)?;
    for table in tables.live.keys() {
        copy_file(&from.join(table), &to.join(table))?;
    }
    write_file_durably(
        &RealDisk,
        &to.join(&name),
        &manifest[..tables.complete_bytes],
    )?;
    write_file_durably(&RealDisk, &to.join(CURRENT), format!("{name}\n").as_bytes())
}

fn copy_file(from: &Path, to: &Path) -> io::Result<()> {
    let (from, to) = (RealDisk.open_to_read(from)?, RealDisk.create(to)?);
    let length = from.len()?;
    for at in (0..length).step_by(PIECE_BYTES) {
        let bytes = usize::try_from(length - at).map_or(PIECE_BYTES, |it| it.min(PIECE_BYTES));
        to.write_all_at(&from.read_vec_at(bytes, at)?, at)?;
    }
    to.sync()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::storage::{EngineOptions, Family};

    #[test]
    fn copy_without_links_has_every_row_while_compactions_move_and_merge_files() {
        let dir = tempfile::tempdir().unwrap();
        let options = EngineOptions::small();
        let engine = Engine::open(&dir.path().join("state"), &options).unwrap();
        for round in 0..14 {
            let mut batch = engine.batch();
            batch.put(Family::Events, &[round], b"event");
            batch.put(Family::Meta, b"round", &[round]);
            engine.write(batch).unwrap();
            let copy = dir.path().join(round.to_string());
            engine.copy_files(&copy).unwrap();
            let copy = Engine::open(&copy, &options).unwrap();
            let row = |family, key: &[u8]| copy.get_durable(family, key).unwrap();
            assert_eq!(row(Family::Meta, b"round"), Some(vec![round]));
            assert!((0..=round).all(|key| row(Family::Events, &[key]).is_some()));
        }
    }
}
