//! Frees the disk space of compacted events, except those that hold a readable [large value](super::large_values).
//!
//! Dead events aren't deleted with tombstones, because nothing reads them anyway, and tombstones would make the files
//! overlap. Instead, a file without needed events is dropped. Any other file is rewritten without its dead events, once
//! they are a fair share of it.

use super::large_values::each_large_value;
use super::{Floor, Store};
use crate::mvcc::Error;
use crate::storage::engine::FileRange;
use crate::storage::options::FILE_BYTES;
use crate::storage::{Family, Sieve, keys};
use quorate_base::disk_space::Purpose;
use std::ops::Range;

/// This many small neighboring files are merged even if nothing in them is dead. Otherwise the small files that
/// rewrites leave would pile up.
const SMALL_FILES_MAX: usize = 8;
const BATCH_BYTES: usize = 1 << 20;

/// One or more neighboring files that start below the floor. The sizes are estimates of bytes on disk.
#[derive(Clone, Debug, PartialEq, Eq)]
struct Run {
    /// The range of event keys, cut off at the floor.
    keys: Range<Vec<u8>>,
    files: usize,
    /// The bytes that are still needed. 0 only if it is certain that none are.
    kept: u64,
    dead: u64,
}

impl Run {
    fn is_worth_rewriting(&self) -> bool {
        self.dead > self.kept / 4 || self.files >= SMALL_FILES_MAX
    }
}

/// Chooses what to rewrite, cheapest first. Each rewrite makes about one file.
fn plan(files: Vec<Run>) -> Vec<Run> {
    let mut runs: Vec<Run> = Vec::new();
    let can_join = |it: &Run| it.is_worth_rewriting() || it.kept < FILE_BYTES as u64 / 4;
    for file in files {
        let joined = runs
            .last()
            .filter(|last| can_join(last) && can_join(&file))
            .and_then(|last| {
                let both = Run {
                    keys: last.keys.start.clone()..last.keys.end.clone().max(file.keys.end.clone()),
                    files: last.files + 1,
                    kept: last.kept + file.kept,
                    dead: last.dead + file.dead,
                };
                let hides_waste = !both.is_worth_rewriting()
                    && (last.is_worth_rewriting() || file.is_worth_rewriting());
                (both.kept <= FILE_BYTES as u64 && !hides_waste).then_some(both)
            });
        if joined.is_some() {
            runs.pop();
        }
        runs.push(joined.unwrap_or(file));
    }
    runs.retain(Run::is_worth_rewriting);
    runs.sort_by_key(|it| it.kept);
    runs
}

impl Store {
    /// Drops the files without needed events, which needs no free disk space. The caller must ensure that no view, and
    /// no recovery from a crash, needs the data below `floor`.
    pub(super) fn drop_dead_event_files(&self, floor: &Floor) -> Result<(), Error> {
        let files = self.measure(self.engine.file_ranges(Family::Events)?, floor)?;
        for run in files.chunk_by(|a, b| a.kept + b.kept == 0) {
            if let (Some(first), Some(last)) = (run.first(), run.last())
                && first.kept == 0
                // The list can miss a file between `first` and `last` that RocksDB was moving, so check the whole
                // range.
                && self.sieve(first.keys.start.clone()..last.keys.end.clone(), floor)?.kept.is_empty()
            {
                self.engine
                    .drop_event_files(&first.keys.start, &last.keys.end)?;
            }
        }
        // Forget the dead values in all gaps between files. This includes any that an earlier call missed because of a
        // crash.
        let (mut start, end) = (Vec::new(), keys::event(floor.events, 0).to_vec());
        for (file, _) in self.engine.file_ranges(Family::Events)? {
            self.forget_dead_values(&(start.clone()..file.start.min(end.clone())), floor)?;
            start = start.max(file.end);
        }
        self.forget_dead_values(&(start..end), floor)
    }

    /// Rewrites the files that are worth it, until their output would exceed `room`. Returns how many rewrites were done,
    /// and how many are left.
    pub(super) fn rewrite_event_files(
        &self,
        floor: &Floor,
        room: &mut u64,
    ) -> Result<(usize, usize), Error> {
        let mut files = self.event_files(floor)?;
        let mut runs = plan(files.clone());
        if runs.iter().map(|it| it.kept).sum::<u64>() > *room {
            // The disk is nearly full, so rewrite the files one at a time, smallest output first.
            files.retain(Run::is_worth_rewriting);
            files.sort_by_key(|it| it.kept);
            runs = files;
        }
        for (done, run) in runs.iter().enumerate() {
            // Don't add the old files' size back to `room`. The Raft snapshot may still have hard links to them, so
            // their space may not be freed.
            let Some(left) = room.checked_sub(run.kept) else {
                return Ok((done, runs.len() - done));
            };
            *room = left;
            self.sift(run, floor)?;
        }
        Ok((runs.len(), 0))
    }

    /// Leaves no dead event on disk.
    pub(super) fn defragment_events(&self, floor: &Floor) -> Result<(), Error> {
        self.event_files(floor)?
            .iter()
            .try_for_each(|file| self.sift(file, floor))
    }

    /// Estimates the disk space that would come back at `floor`.
    pub(super) fn dead_event_bytes(&self, floor: &Floor) -> Result<u64, Error> {
        let free = self.engine.free_bytes();
        let files = self.event_files(floor)?.into_iter();
        Ok(files
            .filter(|it| it.is_worth_rewriting() && Purpose::Rewrite.fits(it.kept, free))
            .map(|it| it.dead)
            .sum())
    }

    fn sift(&self, run: &Run, floor: &Floor) -> Result<(), Error> {
        self.engine
            .sift_events(self.sieve(run.keys.clone(), floor)?)?;
        self.forget_dead_values(&run.keys, floor)
    }

    fn sieve(&self, keys: Range<Vec<u8>>, floor: &Floor) -> Result<Sieve, Error> {
        let mut kept = Vec::new();
        each_large_value(&self.engine.latest(), &keys, |event, value| {
            kept.extend(value.is_readable(floor.oldest).then_some(event));
            Ok(())
        })?;
        Ok(Sieve { keys, kept })
    }

    /// Removes the dead values in `events` from the list of large values. Call it only once no file contains them any
    /// more, because `measure` needs the list to estimate how much of a file is dead.
    fn forget_dead_values(&self, events: &Range<Vec<u8>>, floor: &Floor) -> Result<(), Error> {
        let mut batch = None;
        each_large_value(&self.engine.latest(), events, |event, value| {
            if !value.is_readable(floor.oldest) {
                let batch = batch.get_or_insert_with(|| self.engine.batch());
                batch.delete(Family::Meta, &keys::of(keys::LARGE_PREFIX, &event));
            }
            let full = batch.take_if(|it| it.bytes() >= BATCH_BYTES);
            full.map_or(Ok(()), |it| self.write_unseen(it))
        })?;
        batch.map_or(Ok(()), |it| self.write_unseen(it))
    }

    /// Measures the event files. Overlapping files count as one, because RocksDB rewrites them together. The overlaps
    /// come from tombstones that older releases wrote.
    fn event_files(&self, floor: &Floor) -> Result<Vec<Run>, Error> {
        let mut files = self.engine.file_ranges(Family::Events)?;
        files.dedup_by(|(next, more), (keys, bytes)| {
            let overlaps = next.start < keys.end;
            if overlaps {
                keys.end = keys.end.clone().max(next.end.clone());
                *bytes += *more;
            }
            overlaps
        });
        self.measure(files, floor)
    }

    /// Estimates the kept and the dead bytes of each file. Leaves out the files above the floor.
    fn measure(&self, files: Vec<FileRange>, floor: &Floor) -> Result<Vec<Run>, Error> {
        let (view, end) = (self.engine.latest(), keys::event(floor.events, 0).to_vec());
        let below = |key: &[u8]| self.engine.file_bytes_below(Family::Events, key);
        let runs = files
            .into_iter()
            .filter(|(keys, _)| keys.start < end)
            .map(|(keys, bytes)| {
                let compacted = match keys.end <= end {
                    true => bytes,
                    false => below(&end)
                        .saturating_sub(below(&keys.start))
                        .min(bytes.saturating_sub(1)),
                };
                let keys = keys.start..keys.end.min(end.clone());
                let (mut listed, mut needed) = (0, 0);
                each_large_value(&view, &keys, |_, value| {
                    listed += value.bytes;
                    needed += if value.is_readable(floor.oldest) {
                        value.bytes
                    } else {
                        0
                    };
                    Ok(())
                })?;
                // `raw` estimates the size before compression. If the large values compress well, it misses the small
                // events, which then don't count as dead. That is harmless: if no large value is dead, the file is
                // still smaller than the values that it has to keep.
                let raw = listed.max(compacted).max(1);
                let dead = u128::from(compacted) * u128::from(raw - needed) / u128::from(raw);
                let dead = u64::try_from(dead).unwrap_or(0);
                Ok(Run {
                    keys,
                    files: 1,
                    kept: bytes - dead,
                    dead,
                })
            });
        runs.collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::mvcc::feature_level::FLOOR;
    use crate::mvcc::{Meta, StoreOptions, WriteTxn, Writer};
    use crate::storage::BackgroundWork;
    use bytes::Bytes;
    use quorate_base::types::{KeyRange, RangeQuery};
    use xxhash_rust::xxh3::xxh3_128;

    #[test]
    fn plan_rewrites_wasteful_files_and_merges_many_small_ones() {
        // The input is each file's kept and dead MiB. The expected output is each run's first file and number of files.
        let cases: [(&[_], &[_]); 5] = [
            (&[(16, 0), (14, 2)], &[]),
            (&[(12, 4), (12, 4), (12, 4)], &[(2, 1), (0, 2)]),
            (&[(1, 15), (16, 0), (0, 16)], &[(2, 1), (0, 1)]),
            (&[(7, 0), (0, 1)], &[(1, 1)]),
            (&[(1, 0); 9], &[(0, 9)]),
        ];
        for (files, expected) in cases {
            let runs = (0..).zip(files).map(|(at, (kept, dead))| Run {
                keys: vec![at]..vec![at, 0],
                files: 1,
                kept: kept << 20,
                dead: dead << 20,
            });
            let runs = plan(runs.collect())
                .into_iter()
                .map(|it| (it.keys.start[0], it.files));
            assert_eq!(Vec::from_iter(runs), expected, "{files:?}");
        }
    }

    fn value(key: u8) -> Bytes {
        (0..625_u16)
            .flat_map(|at| xxh3_128(format!("{key} {at}").as_bytes()).to_be_bytes())
            .collect()
    }

    /// Returns the size of all files afterward, in units of ten values.
    fn run(writer: &mut Writer, room: u64, command: impl FnOnce(&mut WriteTxn<'_>)) -> u64 {
        let mut txn = writer.begin();
        command(&mut txn);
        txn.finish_command();
        txn.commit().unwrap();
        let store = writer.store();
        store.flush().unwrap();
        store.remove_compacted().unwrap();
        store.reclaim(room).unwrap();
        store.headroom().unwrap().tables / 100_000
    }

    #[test]
    fn import_keeps_only_the_last_of_the_compacted_large_values() {
        let dir = tempfile::tempdir().unwrap();
        let writer = &mut Writer::open(dir.path(), &StoreOptions::default()).unwrap();
        // Each key has three versions, two of them in the second batch.
        for revisions in [10..20, 20..40] {
            let mut txn = writer.begin();
            txn.raise_level(FLOOR).unwrap();
            txn.start_at(100);
            for revision in revisions {
                let meta = Meta {
                    create: 2,
                    modified: i64::from(revision),
                    sub: 3,
                    version: 5,
                    lease: 0,
                };
                txn.settle(vec![revision % 10].into(), Some((meta, value(revision))))
                    .unwrap();
            }
            txn.commit().unwrap();
        }
        assert_eq!(run(writer, u64::MAX, |_| {}), 1);
        for key in 0..10 {
            assert!(
                writer
                    .begin()
                    .get(&vec![key].into())
                    .unwrap()
                    .unwrap()
                    .value
                    == value(30 + key)
            );
        }
    }

    #[test]
    fn overwrites_after_an_upgrade_free_the_second_copies() {
        let dir = tempfile::tempdir().unwrap();
        let writer = &mut Writer::open(dir.path(), &StoreOptions::default()).unwrap();
        let value = value(0);
        let fill = |txn: &mut WriteTxn<'_>| {
            for key in 0..1000 {
                txn.put(key.to_string().into(), value.clone(), 0, false)
                    .unwrap();
            }
        };
        assert!(run(writer, 0, fill) >= 200);
        run(writer, 0, |txn| txn.raise_level(FLOOR).unwrap());
        run(writer, 0, fill);
        assert!(run(writer, 1 << 20, |txn| txn.compact(3).unwrap()) < 105);
    }

    #[test]
    fn large_value_is_stored_once_and_freed_when_nothing_can_read_it() {
        let dir = tempfile::tempdir().unwrap();
        let mut options = StoreOptions::default();
        options.engine.background = BackgroundWork::Awaited;
        let writer = &mut Writer::open(dir.path(), &options).unwrap();
        let store = writer.store().clone();
        run(writer, 0, |txn| {
            txn.raise_level(FLOOR).unwrap();
            txn.grant_lease(7, 60).unwrap();
        });
        // The lease holds all keys of the first five files, and half of the keys of the other files.
        let is_leased = |key: u8| key < 100 || key.is_multiple_of(2);
        for file in 0..10 {
            run(writer, 0, |txn| {
                for key in file * 20..file * 20 + 20 {
                    txn.put(
                        vec![key].into(),
                        value(key),
                        7 * i64::from(is_leased(key)),
                        false,
                    )
                    .unwrap();
                }
            });
        }
        assert_eq!(run(writer, 0, |txn| txn.compact(11).unwrap()), 20);
        let early = store.view().unwrap();
        assert_eq!(
            run(writer, 0, |txn| assert!(txn.revoke_lease(7, None).unwrap())),
            20
        );
        assert_eq!(run(writer, 0, |txn| txn.compact(12).unwrap()), 20);
        let all = RangeQuery::latest(KeyRange::from_wire("\0".into(), "\0".into()));
        let values = early
            .range(&all)
            .unwrap()
            .kvs
            .into_iter()
            .map(|it| it.value);
        assert!(values.eq((0..200).map(value)));
        drop(early);
        assert_eq!(run(writer, 0, |_| {}), 10);
        assert_eq!(run(writer, 250_000, |_| {}), 8);
        assert_eq!(run(writer, u64::MAX, |_| {}), 5);
        let values = store
            .view()
            .unwrap()
            .range(&all)
            .unwrap()
            .kvs
            .into_iter()
            .map(|it| it.value);
        assert!(values.eq((0..200).filter(|key| !is_leased(*key)).map(value)));
        let listed = store.sieve(
            vec![]..vec![0xff],
            &Floor {
                events: 0,
                oldest: 0,
            },
        );
        assert_eq!(listed.unwrap().kept.len(), 50);
    }
}
