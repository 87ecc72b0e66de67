//! Merges the tiny files that RocksDB leaves behind when keys only ascend or descend.
//!
//! Such files never overlap, so RocksDB moves them down the levels as they are. Every snapshot and every compaction of
//! revisions flushes one more, and each is kept open.

use super::engine::FileRange;
use super::options::FILE_BYTES;
use super::{Engine, Error, Family};
use std::collections::BTreeMap;
use std::ops::Range;

/// This many small neighbors in one level are merged.
const RUN_FILES: usize = 32;
const SMALL_BYTES: u64 = (FILE_BYTES / RUN_FILES) as u64;

impl Engine {
    /// Merges one run of small files, and returns whether there was one. Blocks.
    pub fn merge_small_files(&self, family: Family) -> Result<bool, Error> {
        if self.is_paused() || self.files(family)? < RUN_FILES as u64 {
            return Ok(false);
        }
        self.background.before(self)?;
        let mut levels = BTreeMap::<_, Vec<FileRange>>::new();
        for file in self.db.live_files().map_err(Error::engine("list files"))? {
            // RocksDB empties level 0 by itself.
            if file.column_family_name == family.name() && file.level > 0 {
                let keys = file.start_key.unwrap_or_default()..file.end_key.unwrap_or_default();
                let files = levels.entry(file.level).or_default();
                files.push((keys, file.size as u64));
            }
        }
        let Some(run) = levels.into_values().find_map(first_run) else {
            return Ok(false);
        };
        self.compact(family, Some(&run.start), Some(&run.end))?;
        Ok(true)
    }
}

/// The keys of the first run of small files in a level, as far as they fit in one file.
fn first_run(mut files: Vec<FileRange>) -> Option<Range<Vec<u8>>> {
    files.sort_by(|a, b| a.0.start.cmp(&b.0.start));
    let mut runs = files.split(|(_, bytes)| *bytes > SMALL_BYTES);
    let (run, mut total) = (runs.find(|run| run.len() >= RUN_FILES)?, 0);
    let fitting = run.iter().take_while(|(_, bytes)| {
        total += bytes;
        total <= FILE_BYTES as u64
    });
    Some(run.first()?.0.start.clone()..fitting.last()?.0.end.clone())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::storage::{BackgroundWork, EngineOptions};

    #[test]
    fn number_of_files_stays_bounded_when_keys_ascend_or_descend() {
        for step in [1, -1] {
            let dir = tempfile::tempdir().unwrap();
            let options = EngineOptions {
                background: BackgroundWork::Awaited,
                ..EngineOptions::small()
            };
            let engine = Engine::open(dir.path(), &options).unwrap();
            let key = |number: i32| (1000 + step * number).to_be_bytes();
            for number in 0..120 {
                let mut batch = engine.batch();
                batch.put(Family::Current, &key(number), b"row");
                engine.write(batch).unwrap();
                engine.flush().unwrap();
                engine.merge_small_files(Family::Current).unwrap();
                let files = engine.files(Family::Current).unwrap();
                assert!(files < 2 * RUN_FILES as u64, "{files} files");
            }
            let has = |number| engine.get_durable(Family::Current, &key(number)).unwrap();
            assert!((0..120).all(|number| has(number).is_some()));
        }
    }
}
