//! Merges the tiny files that RocksDB leaves behind when keys only ascend or descend.
//!
//! Such files never overlap, so RocksDB moves them down the levels as they are. Every snapshot, every compaction of
//! revisions and every clean stop flushes one more, and each is kept open.

use super::engine::FileRange;
use super::options::FILE_BYTES;
use super::{Engine, Error, Family};
use std::collections::BTreeMap;
use std::ops::Range;

/// This many small neighbors in one level are merged.
const RUN_FILES: usize = 32;
/// A merge also rewrites the files of other levels that overlap the run. If it would rewrite more bytes than this, the
/// run is left for RocksDB's own compactions.
const REWRITTEN_BYTES_MAX: u64 = 3 * FILE_BYTES as u64;

/// Which runs of neighboring files are merged.
#[derive(Clone, Copy)]
struct Runs {
    file_bytes_max: u64,
    files_min: usize,
    files_max: usize,
}

const USUAL: Runs = Runs {
    file_bytes_max: (FILE_BYTES / RUN_FILES) as u64,
    files_min: RUN_FILES,
    files_max: RUN_FILES,
};
/// After a start, shorter runs are merged too. Otherwise each family could keep almost `RUN_FILES` small files.
const AFTER_START: Runs = Runs {
    files_min: 4,
    ..USUAL
};
/// With long keys, merge sooner. RocksDB keeps several copies of each file's first and last key in memory. If the keys
/// are long, those copies take a tenth of a flushed file's size.
const LONG_KEYS: Runs = Runs {
    file_bytes_max: FILE_BYTES as u64 / 4,
    files_min: 4,
    files_max: 12,
};

impl Engine {
    /// Merges runs of small files, and returns whether there were any. Blocks.
    pub fn merge_small_files(&self, family: Family) -> Result<bool, Error> {
        match self.layouts.is_usual(family) {
            true => self.merge_run(family, USUAL),
            false => self.merge_runs(family, LONG_KEYS),
        }
    }

    /// Whether [`Self::merge_short_runs`] is worth calling.
    pub fn has_many_files(&self) -> Result<bool, Error> {
        let files: Result<u64, Error> = Family::ALL.map(|it| self.files(it)).into_iter().sum();
        Ok(files? >= RUN_FILES as u64)
    }

    /// Merges the small files that earlier stops of the member have left. Blocks.
    pub fn merge_short_runs(&self) -> Result<(), Error> {
        let merge = |family| self.merge_runs(family, AFTER_START).map(drop);
        Family::ALL.into_iter().try_for_each(merge)
    }

    fn merge_runs(&self, family: Family, runs: Runs) -> Result<bool, Error> {
        let (mut files, mut has_merged) = (self.files(family)?, false);
        while self.merge_run(family, runs)? {
            has_merged = true;
            // Stop if the merge made no progress, because compactions do nothing once the member is stopping.
            let before = std::mem::replace(&mut files, self.files(family)?);
            if files >= before {
                break;
            }
        }
        Ok(has_merged)
    }

    fn merge_run(&self, family: Family, runs: Runs) -> Result<bool, Error> {
        if self.is_paused() || self.files(family)? < runs.files_min as u64 {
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
        let Some(run) = cheap_run(&Vec::from_iter(levels.into_values()), runs) else {
            return Ok(false);
        };
        self.compact(family, Some(&run.start), Some(&run.end))?;
        Ok(true)
    }
}

/// The keys of the first run of small files that is cheap to merge.
fn cheap_run(levels: &[Vec<FileRange>], runs: Runs) -> Option<Range<Vec<u8>>> {
    let is_cheap = |run: &Range<Vec<u8>>| {
        let files = levels.iter().flatten();
        let overlapping = files.filter(|(keys, _)| keys.start <= run.end && run.start <= keys.end);
        overlapping.map(|(_, bytes)| bytes).sum::<u64>() <= REWRITTEN_BYTES_MAX
    };
    levels.iter().find_map(|files| {
        let mut files = Vec::from_iter(files);
        files.sort_by(|a, b| a.0.start.cmp(&b.0.start));
        let small = files.split(|(_, bytes)| *bytes > runs.file_bytes_max);
        small
            .flat_map(|run| run.chunks(runs.files_max))
            .filter(|run| run.len() >= runs.files_min)
            .map(|run| run[0].0.start.clone()..run[run.len() - 1].0.end.clone())
            .find(is_cheap)
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::storage::{BackgroundWork, EngineOptions};

    #[test]
    fn small_files_are_not_merged_with_many_large_ones_below_them() {
        let files =
            |keys: Range<u8>, bytes| Vec::from_iter(keys.map(|it| (vec![it]..vec![it], bytes)));
        let large = files(0..32, FILE_BYTES as u64);
        assert_eq!(cheap_run(&[files(0..40, 1000), large.clone()], USUAL), None);
        let run = cheap_run(&[files(0..64, 1000), large], USUAL);
        assert_eq!(run, Some(vec![32]..vec![63]));
    }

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
