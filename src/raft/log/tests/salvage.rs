//! What is left of a damaged log, and replacing it.

use super::{DIR, append, at, entries, entry, open, read_all, save_vote, segment_names, shared};
use crate::log::{Fact, LogBuilder, SalvagedLog, SegmentedLog, Vote};
use quorate_base::env::Disk;
use quorate_base::env::disk_memory::MemoryDisk;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use std::path::{Path, PathBuf};

const VOTE: Vote = Vote {
    term: 3,
    node: 7,
    committed: false,
};

/// Three segments, with a truncation in the middle and a vote at the very end.
fn written() -> (MemoryDisk, SegmentedLog) {
    let disk = MemoryDisk::default();
    let log = open(&disk).unwrap();
    log.start_sealing().unwrap();
    log.start_copying_vote();
    save_vote(&log, Vote { term: 2, ..VOTE }).unwrap();
    append(&log, entries(1, 0..50)).unwrap();
    log.truncate_after(Some(at(1, 39))).unwrap();
    for index in 40..80 {
        append(&log, entries(2, index..index + 1)).unwrap();
    }
    save_vote(&log, VOTE).unwrap();
    (disk, log)
}

fn segment(disk: &MemoryDisk, number: usize) -> PathBuf {
    Path::new(DIR).join(&segment_names(disk)[number])
}

fn salvage(disk: &MemoryDisk) -> SalvagedLog {
    SalvagedLog::read(disk, Path::new(DIR), false).unwrap()
}

#[test]
fn bad_sector_costs_only_the_entries_in_its_own_block() {
    let salvaged = |damage: &dyn Fn(&MemoryDisk, &Path)| {
        let (disk, _log) = written();
        damage(&disk, &segment(&disk, 0));
        let left = salvage(&disk);
        assert!(left.damage.is_some());
        let spans = left
            .fragments()
            .concat()
            .into_iter()
            .filter(|it| it.is_intact);
        Vec::from_iter(spans.flat_map(|it| left.entries(it.start(), it.last).unwrap()))
    };
    let zeroed = salvaged(&|disk, path| {
        let file = disk.open(path).unwrap();
        file.write_all_at(&[0; 4096], 8192).unwrap();
    });
    assert_eq!(zeroed[0], entry(1, 0, 300));
    assert_eq!(
        salvaged(&|disk, path| disk.spoil_block(path, 8192).unwrap()),
        zeroed
    );
}

#[test]
fn random_damage_never_gives_a_wrong_vote_end_or_entry() {
    for seed in 0..600 {
        let ((disk, log), mut random) = (written(), StdRng::seed_from_u64(seed));
        let is_closed = seed % 8 < 4 && log.close().is_ok();
        let (path, offset) = (
            segment(&disk, random.random_range(0..4)),
            random.random_range(0..16 << 10),
        );
        let newest = segment(&disk, 2);
        match seed % 4 {
            0 => disk.flip(&path, offset, 1 << random.random_range(0..8)),
            1 => disk
                .open(&path)
                .unwrap()
                .write_all_at(&[0; 4096], offset / 4096 * 4096),
            2 => disk.truncate(&path, offset),
            _ => disk.remove_file(&path),
        }
        .unwrap();
        let left = salvage(&disk);
        assert_eq!(left.vote, Fact::Known(Some(VOTE)), "seed {seed}");
        let may_be_lost = !is_closed && path == newest && left.end == Fact::Lost;
        assert!(
            may_be_lost || left.end == Fact::Known(Some(at(2, 79))),
            "seed {seed}: {:?}",
            left.end
        );
        for fragment in left.fragments() {
            let has = |term, index| {
                fragment
                    .iter()
                    .any(|it| it.term == term && it.last >= index)
            };
            assert!(!(has(1, 40) && has(2, 40)), "seed {seed}: {fragment:?}");
            for span in fragment.iter().filter(|it| it.is_intact) {
                assert_eq!(
                    left.entries(span.start(), span.last).unwrap()[0],
                    entry(span.term, span.first, 300)
                );
            }
        }
        match open(&disk) {
            Ok(again) => assert_eq!(
                (again.state(), read_all(&again).len()),
                (log.state(), 80),
                "seed {seed}"
            ),
            Err(error) => assert!(left.damage.is_some(), "seed {seed}: {error}"),
        }
    }
}

#[test]
fn entry_after_a_lost_truncation_follows_what_was_kept_or_purged() {
    // The lost record truncates the log after index 4. In the second case, a snapshot from term 2 then covers the log
    // up to index 6.
    for (purged, next, kept) in [(None, 5, Some(4)), (Some(at(2, 6)), 7, None)] {
        let disk = MemoryDisk::default();
        let log = open(&disk).unwrap();
        append(&log, entries(1, 0..10)).unwrap();
        let path = segment(&disk, 0);
        let before = disk.bytes(&path).unwrap();
        log.truncate_after(Some(at(1, 4))).unwrap();
        purged.into_iter().for_each(|it| log.purge(it).unwrap());
        append(&log, entries(2, next..next + 1)).unwrap();
        save_vote(&log, VOTE).unwrap();
        let record = before
            .iter()
            .zip(disk.bytes(&path).unwrap())
            .position(|(old, new)| *old != new);
        disk.flip(&path, record.unwrap() as u64, 1).unwrap();
        let last = salvage(&disk).fragments().pop().unwrap();
        assert_eq!(last.iter().find(|it| it.term == 1).map(|it| it.last), kept);
        assert_eq!(last.last().unwrap().end(), at(2, next));
    }
}

#[test]
fn vote_survives_a_last_write_that_looks_torn() {
    let (disk, _log) = written();
    let path = segment(&disk, 2);
    let last = disk
        .bytes(&path)
        .unwrap()
        .iter()
        .rposition(|it| *it != 0)
        .unwrap();
    disk.flip(&path, last as u64, 1).unwrap();
    assert!(open(&disk).is_err());
    disk.remove_file(Path::new("/seal")).unwrap();
    disk.flip(Path::new("/vote"), 0, 1).unwrap();
    assert_eq!(open(&disk).unwrap().state().vote, Some(VOTE));
}

#[test]
fn vote_is_lost_if_the_end_of_the_log_and_the_copy_are() {
    let (disk, _log) = written();
    disk.remove_file(&segment(&disk, 2)).unwrap();
    disk.remove_file(Path::new("/vote")).unwrap();
    assert_eq!(salvage(&disk).vote, Fact::Lost);
}

#[test]
fn open_log_finds_damage_in_each_segment() {
    for number in 0..3 {
        let (disk, log) = written();
        disk.flip(&segment(&disk, number), 4400, 1).unwrap();
        let found = log
            .segment_numbers()
            .into_iter()
            .map(|it| log.verify_segment(it).is_err());
        assert!(found.eq((0..3).map(|it| it == number)));
    }
}

#[test]
fn rebuilt_log_is_recognized_as_damaged_until_the_last_old_segment_is_gone() {
    let (disk, log) = written();
    log.close().unwrap();
    let (old, bytes) = (segment(&disk, 2), disk.bytes(&segment(&disk, 2)).unwrap());
    let mut new =
        LogBuilder::new(shared(&disk), Path::new(DIR), Some(VOTE), Some(at(2, 69))).unwrap();
    new.append(entries(2, 70..90)).unwrap();
    new.install().unwrap();
    disk.create(&old).unwrap().write_all_at(&bytes, 0).unwrap();
    assert!(open(&disk).is_err());
    assert_eq!(salvage(&disk).end, Fact::Known(Some(at(2, 89))));
    disk.remove_file(&old).unwrap();
    assert_eq!(read_all(&open(&disk).unwrap()), entries(2, 70..90));
}
