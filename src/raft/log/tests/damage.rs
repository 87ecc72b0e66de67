//! Recovery discards a torn tail, rejects corruption before the tail, and doesn't touch a newer
//! format.

use super::{
    DIR, Inline, SMALL, append, at, entries, entry, open, read_all, save_vote, segment_names,
    shared, threads,
};
use crate::log::record::HEADER_BYTES;
use crate::log::segment::RECORDS_AT;
use crate::log::{LogError, LogOptions, SegmentedLog, Vote};
use quorate_base::env::Disk;
use quorate_base::env::disk_memory::MemoryDisk;
use std::path::{Path, PathBuf};

/// Writes three entries as three groups of one segment. Returns the disk and the segment's path.
fn three_groups() -> (MemoryDisk, PathBuf) {
    let disk = MemoryDisk::default();
    let log = open(&disk).unwrap();
    for index in 0..3 {
        append(&log, vec![entry(1, index, 300)]).unwrap();
    }
    let name = &segment_names(&disk)[0];
    let path = Path::new(DIR).join(name);
    (disk, path)
}

#[test]
fn corruption_before_a_valid_group_is_reported_with_file_and_offset() {
    let (whole, path) = three_groups();
    // The state record takes 104 bytes, and each entry 344.
    let second = RECORDS_AT + 104 + 344;
    for at in [
        RECORDS_AT,
        RECORDS_AT + 104,
        RECORDS_AT + 200,
        second,
        second + 39,
        second + 200,
    ] {
        let disk = whole.copy();
        disk.flip(&path, at, 0x40).unwrap();
        let before = disk.changes();
        match open(&disk).map(|_| ()) {
            Err(LogError::Damaged { file, offset, .. }) => {
                assert_eq!(file, path, "flipped {at}");
                assert!(
                    offset <= at && at < offset + 344,
                    "flipped {at}, named {offset}"
                );
            }
            other => panic!("flipped {at}: {other:?}"),
        }
        // The only change is the sync of the parent directory.
        assert_eq!(disk.changes(), before + 1, "the log must not be modified");
    }
}

#[test]
fn zeroed_record_before_a_valid_group_is_rejected() {
    let options = LogOptions {
        segment_bytes: 1 << 20,
        ..SMALL
    };
    let open = |disk: &MemoryDisk| {
        SegmentedLog::open(Path::new(DIR), &shared(disk), &threads(Inline), options)
    };
    // Put the later record before, at and after the boundaries of the chunks that the scan skips.
    for record_bytes in (4040..4160)
        .chain(8140..8240)
        .filter(|bytes| bytes % 8 == 0)
    {
        let disk = MemoryDisk::default();
        let log = open(&disk).unwrap();
        append(&log, vec![entry(1, 0, record_bytes - HEADER_BYTES)]).unwrap();
        append(&log, vec![entry(1, 1, 300)]).unwrap();
        let (disk, first) = (disk.copy(), RECORDS_AT + 104);
        let file = disk.open(&Path::new(DIR).join(&segment_names(&disk)[0]));
        file.unwrap()
            .write_all_at(&vec![0; record_bytes], first)
            .unwrap();
        let error = open(&disk).map(|_| ()).unwrap_err().to_string();
        let later = format!("follows at offset {}", first + record_bytes as u64);
        assert!(error.contains(&later), "{record_bytes}: {error}");
    }
}

#[test]
fn torn_last_group_is_discarded_permanently() {
    let (whole, path) = three_groups();
    let third = RECORDS_AT + 104 + 2 * 344;
    for at in [third, third + 20, third + 300] {
        let disk = whole.copy();
        disk.flip(&path, at, 0x40).unwrap();
        let log = open(&disk).unwrap();
        assert_eq!(read_all(&log), entries(1, 0..2));
        append(&log, entries(2, 2..4)).unwrap();
        drop(log);
        let mut all = entries(1, 0..2);
        all.extend(entries(2, 2..4));
        assert_eq!(read_all(&open(&disk).unwrap()), all);
    }
}

#[test]
fn truncated_last_segment_is_rejected() {
    let (whole, path) = three_groups();
    let third = RECORDS_AT + 104 + 2 * 344;
    let made = whole.bytes(&path).unwrap().len() as u64;
    // Also cut between groups, where only the file's length shows that a group is missing.
    for length in [RECORDS_AT, third - 344, third, third + 100, made - 1] {
        let disk = whole.copy();
        disk.truncate(&path, length).unwrap();
        let before = disk.changes();
        match open(&disk).map(|_| ()) {
            Err(LogError::Damaged { file, offset, .. }) => {
                assert_eq!((file, offset), (path.clone(), length));
            }
            other => panic!("{length}: {other:?}"),
        }
        assert_eq!(disk.changes(), before + 1, "the log must not be modified");
    }
}

#[test]
fn corruption_in_a_sealed_segment_is_rejected() {
    let (disk, path) = three_groups();
    drop(open(&disk).unwrap());
    // The restart sealed the segment, so even its last record must be valid now.
    disk.flip(&path, RECORDS_AT + 104 + 2 * 344 + 50, 0x40)
        .unwrap();
    match open(&disk).map(|_| ()) {
        Err(LogError::Damaged { file, offset, .. }) => {
            assert_eq!((file, offset), (path, RECORDS_AT + 104 + 2 * 344));
        }
        other => panic!("{other:?}"),
    }
}

#[test]
fn a_missing_segment_is_refused() {
    let disk = MemoryDisk::default();
    let log = open(&disk).unwrap();
    append(&log, entries(1, 0..200)).unwrap();
    drop(log);
    let names = segment_names(&disk);
    assert!(names.len() > 4, "{names:?}");
    for gone in [0, 1, 2] {
        let disk = disk.copy();
        let path = Path::new(DIR).join(&names[gone]);
        disk.remove_file(&path).unwrap();
        match open(&disk).map(|_| ()) {
            Err(LogError::Damaged { file, .. }) => assert_eq!(file, path),
            other => panic!("{other:?}"),
        }
    }
}

/// Creates a log whose vote and last position are stored only in the active segment's state record.
fn one_state_record() -> (MemoryDisk, Vec<PathBuf>) {
    let disk = MemoryDisk::default();
    let log = open(&disk).unwrap();
    append(&log, entries(1, 0..3)).unwrap();
    let vote = Vote {
        term: 3,
        node: 2,
        committed: false,
    };
    save_vote(&log, vote).unwrap();
    log.purge(at(1, 2)).unwrap();
    drop(log);
    assert_eq!(open(&disk).unwrap().state().vote, Some(vote));
    let names = segment_names(&disk);
    assert_eq!(names.len(), 2, "expected the active and the ready segment");
    let paths = names.iter().map(|name| Path::new(DIR).join(name));
    (disk, paths.collect())
}

#[test]
fn missing_active_segment_is_not_mistaken_for_an_empty_log() {
    let (disk, paths) = one_state_record();
    disk.remove_file(&paths[0]).unwrap();
    match open(&disk).map(|log| log.state()) {
        Err(LogError::Damaged { file, .. }) => assert_eq!(file, paths[1]),
        other => panic!("{other:?}"),
    }
}

#[test]
fn corrupt_state_record_is_not_mistaken_for_an_empty_log() {
    let (whole, paths) = one_state_record();
    for at in [0, 21, 39, 40, 103] {
        let disk = whole.copy();
        disk.flip(&paths[0], RECORDS_AT + at, 0x40).unwrap();
        match open(&disk).map(|log| log.state()) {
            Err(LogError::Damaged { file, offset, .. }) => {
                assert_eq!((&file, offset), (&paths[0], RECORDS_AT), "flipped {at}");
            }
            other => panic!("flipped {at}: {other:?}"),
        }
    }
}

#[test]
fn a_damaged_segment_header_is_refused() {
    let (disk, path) = three_groups();
    disk.flip(&path, 17, 0x40).unwrap();
    assert!(matches!(
        open(&disk).map(|_| ()),
        Err(LogError::Damaged { offset: 0, .. })
    ));
}

#[test]
fn newer_format_is_rejected_with_a_clear_error_and_not_modified() {
    let (disk, path) = three_groups();
    // Changing the version's second byte makes it 0x6001. A single flipped bit would count as damage.
    disk.flip(&path, 9, 0x60).unwrap();
    let bytes = disk.bytes(&path).unwrap();
    let before = disk.changes();
    let error = open(&disk).map(|_| ()).unwrap_err();
    assert!(
        matches!(
            error,
            LogError::NewerFormat {
                found: 0x6001,
                known: 1,
                ..
            }
        ),
        "{error:?}"
    );
    assert!(
        error.to_string().contains("start a newer version"),
        "{error}"
    );
    assert_eq!(disk.bytes(&path).unwrap(), bytes);
    assert_eq!(disk.changes(), before + 1, "the log must not be modified");
}

#[test]
fn reading_an_entry_corrupted_after_open_fails() {
    let disk = MemoryDisk::default();
    let log = open(&disk).unwrap();
    append(&log, entries(1, 0..20)).unwrap();
    let path = Path::new(DIR).join(&segment_names(&disk)[0]);
    disk.flip(&path, RECORDS_AT + 104 + 100, 0x40).unwrap();
    let error = log.read(0, 1, 1).unwrap_err();
    assert_eq!(error.kind(), std::io::ErrorKind::InvalidData, "{error}");
    assert_eq!(log.read(19, 20, 1).unwrap(), entries(1, 19..20));
}
