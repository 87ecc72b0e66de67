//! Restarts don't add segments without end.

use super::{DIR, append, at, entry, open, read_all, segment_names};
use crate::log::restarts::SHORT_SEGMENTS;
use crate::log::{Fact, SalvagedLog, SegmentedLog};
use quorate_base::env::Disk;
use quorate_base::env::disk_memory::MemoryDisk;
use rand::SeedableRng;
use rand::rngs::StdRng;
use std::path::{Path, PathBuf};

const SEAL: &str = "/seal";

fn start(disk: &MemoryDisk) -> SegmentedLog {
    let log = open(disk).unwrap();
    log.start_sealing().unwrap();
    log.start_copying_vote();
    log
}

fn append_one(log: &SegmentedLog) {
    let index = log.state().last.map_or(0, |it| it.index + 1);
    append(log, vec![entry(1, index, 8)]).unwrap();
}

/// A closed log with entries 0 to 8, whose next start continues in its last segment.
pub(super) fn restarted_often() -> MemoryDisk {
    let disk = MemoryDisk::default();
    for _ in 0..=SHORT_SEGMENTS {
        let log = start(&disk);
        append_one(&log);
        log.close().unwrap();
    }
    disk
}

/// The last segment with records, and where they end.
fn end(disk: &MemoryDisk) -> (PathBuf, u64) {
    let path = Path::new(DIR).join(&segment_names(disk)[SHORT_SEGMENTS]);
    let seal = disk.bytes(Path::new(SEAL)).unwrap();
    (path, u64::from_le_bytes(seal[8..16].try_into().unwrap()))
}

#[test]
fn segments_stay_level_across_stops_and_kills_with_and_without_writes() {
    let mut disk = restarted_often();
    for round in 0..100 {
        let log = start(&disk);
        assert_eq!(log.segment_numbers().len(), SHORT_SEGMENTS + 1);
        assert!(!log.is_end_in_doubt());
        if round % 2 == 0 {
            append_one(&log);
        }
        if round % 3 == 0 {
            log.close().unwrap();
        }
        disk = disk.take_over();
    }
    let log = start(&disk);
    assert!(
        read_all(&log)
            .into_iter()
            .eq((0..59).map(|it| entry(1, it, 8)))
    );
    for number in log.segment_numbers() {
        log.verify_segment(number).unwrap();
    }
    let salvaged = SalvagedLog::read(&disk, Path::new(DIR), false).unwrap();
    assert!(salvaged.damage.is_none() && salvaged.has_every_entry());
}

#[test]
fn nothing_is_appended_before_the_remains_of_a_torn_group() {
    let disk = restarted_often();
    let log = start(&disk);
    let ((path, offset), seal) = (end(&disk), disk.bytes(Path::new(SEAL)).unwrap());
    append(&log, vec![entry(1, 9, 1000), entry(1, 10, 8)]).unwrap();
    // Only the group's second record has reached the disk.
    let disk = disk.take_over();
    let write = |path: &Path, bytes: &[u8], at| disk.open(path).unwrap().write_all_at(bytes, at);
    write(&path, &[0; 512], offset).unwrap();
    write(Path::new(SEAL), &seal, 0).unwrap();
    let log = start(&disk);
    assert_eq!(log.state().last, Some(at(1, 8)));
    assert_eq!(log.segment_numbers().len(), SHORT_SEGMENTS + 2);
}

#[test]
fn seal_of_a_clean_stop_does_not_hide_a_later_write_that_is_destroyed() {
    for seed in 0..20 {
        let disk = restarted_often();
        disk.open(Path::new(SEAL)).unwrap().sync().unwrap();
        disk.sync_dir(Path::new("/")).unwrap();
        let log = start(&disk);
        let (path, offset) = end(&disk);
        append_one(&log);
        let disk = disk.after_cut(&mut StdRng::seed_from_u64(seed));
        disk.truncate(&path, offset).unwrap();
        let salvaged = SalvagedLog::read(&disk, Path::new(DIR), false).unwrap();
        assert_ne!(salvaged.end, Fact::Known(Some(at(1, 8))), "seed {seed}");
    }
}

#[test]
fn damage_to_the_last_write_before_a_restart_is_not_taken_for_a_torn_write() {
    let disk = restarted_often();
    let (path, offset) = end(&disk);
    drop(start(&disk));
    disk.remove_file(Path::new(SEAL)).unwrap();
    disk.flip(&path, offset - 1, 1).unwrap();
    assert!(open(&disk).is_err());
}
