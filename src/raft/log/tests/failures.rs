//! On a failing or full disk, the log stops with a clear error and loses nothing that it
//! acknowledged. It opens again once the disk has recovered.

use super::{
    DIR, SMALL, append, at, entries, entry, open, open_threaded, read_all, segment_names, shared,
    threads,
};
use crate::log::{LogError, LogOptions, SegmentedLog};
use quorate_base::env::disk_memory::MemoryDisk;
use quorate_base::env::threads::RealThreads;
use rand::SeedableRng;
use rand::rngs::StdRng;
use std::io;
use std::path::Path;

#[test]
fn records_recovered_after_a_failed_sync_survive_a_power_cut() {
    for seed in 0..40 {
        let disk = MemoryDisk::default();
        let log = open(&disk).unwrap();
        append(&log, entries(1, 0..2)).unwrap();
        disk.fail_sync_after(1);
        assert!(append(&log, entries(1, 2..4)).is_err());
        drop(log);
        // Only the process restarted, so the unsynced records are still readable. Recovery may keep
        // them, but then it must make them durable.
        let log = open(&disk).unwrap();
        let found = read_all(&log);
        append(&log, entries(2, found.len() as u64..10)).unwrap();
        let all = read_all(&log);
        drop(log);
        let disk = disk.after_cut(&mut StdRng::seed_from_u64(seed));
        let log = open(&disk).unwrap_or_else(|error| panic!("seed {seed}: {error}"));
        assert_eq!(read_all(&log), all, "seed {seed}");
    }
}

/// Appends until the log fails. Returns the number of acknowledged entries, and the error.
fn append_until_it_stops(log: &SegmentedLog, from: u64) -> (u64, io::Error) {
    for index in from..from + 1000 {
        if let Err(error) = append(log, vec![entry(1, index, 300)]) {
            return (index, error);
        }
    }
    panic!("the disk should have filled up");
}

#[test]
fn full_disk_stops_the_log_until_it_is_reopened_with_free_space() {
    for open in [open, open_threaded] {
        let disk = MemoryDisk::default();
        let log = open(&disk).unwrap();
        append(&log, entries(1, 0..1)).unwrap();
        // Leave space for the existing files plus half a segment.
        disk.set_capacity(Some(disk.used() + (8 << 10)));
        let (acknowledged, error) = append_until_it_stops(&log, 1);
        assert_eq!(error.kind(), io::ErrorKind::StorageFull, "{error}");
        assert!(
            acknowledged > 30,
            "the segment must be used up, but only {acknowledged} entries were acknowledged"
        );
        // The log rejects appends even after space is freed, because the process has to stop.
        disk.set_capacity(None);
        assert!(append(&log, vec![entry(1, acknowledged, 300)]).is_err());
        assert!(log.close().is_err());
        drop(log);

        // Opening without free space reports the error and loses nothing. One attempt may succeed
        // by reusing a segment that was prepared but never used.
        let mut refused = 0;
        for _ in 0..4 {
            disk.set_capacity(Some(disk.used()));
            match open(&disk) {
                Ok(log) => drop(log.close()),
                Err(LogError::Io { source, .. }) if source.kind() == io::ErrorKind::StorageFull => {
                    refused += 1;
                }
                Err(error) => panic!("{error:?}"),
            }
        }
        assert!(refused >= 3, "{refused}");
        disk.set_capacity(None);
        let log = open(&disk).unwrap();
        let found = read_all(&log);
        let least = usize::try_from(acknowledged).unwrap();
        assert!(found.len() >= least, "{} of {least}", found.len());
        let next = found.len() as u64;
        assert_eq!(found, entries(1, 0..next));
        append(&log, entries(1, next..next + 100)).unwrap();
        log.close().unwrap();
        let log = open(&disk).unwrap();
        assert_eq!(read_all(&log), entries(1, 0..next + 100));
        // Files from the failed attempts have been removed.
        let bytes: usize = segment_names(&disk)
            .iter()
            .map(|name| disk.bytes(&Path::new(DIR).join(name)).unwrap().len())
            .sum();
        assert!(
            disk.used() - bytes as u64 <= 16 << 10,
            "at most one spare may remain"
        );
    }
}

/// Opens a log whose segments take several writes to fill, so that a short log leaves the next
/// segment partly filled.
fn open_large(disk: &MemoryDisk) -> SegmentedLog {
    let options = LogOptions {
        segment_bytes: 1 << 20,
        ..SMALL
    };
    let threads = threads(RealThreads);
    SegmentedLog::open(Path::new(DIR), &shared(disk), &threads, options).unwrap()
}

#[test]
fn log_closes_while_the_next_segment_is_partly_filled() {
    let disk = MemoryDisk::default();
    for times in 1..=3 {
        let log = open_large(&disk);
        append(&log, entries(1, (times - 1) * 10..times * 10)).unwrap();
        log.close().unwrap();
        let log = open_large(&disk);
        assert_eq!(read_all(&log), entries(1, 0..times * 10));
        log.close().unwrap();
    }
}

#[test]
fn purged_segments_are_removed_while_the_next_one_is_partly_filled() {
    let disk = MemoryDisk::default();
    let log = open_large(&disk);
    // Three entries fit into a segment. The fourth starts a new one, but doesn't write enough for the paced
    // zero-filling of the next segment to finish.
    for index in 0..4 {
        append(&log, vec![entry(1, index, 300_000)]).unwrap();
    }
    // Wait for the oldest segment to disappear instead of counting segments. On a busy machine, the pool may have
    // prepared a third segment anyway.
    let oldest = segment_names(&disk).into_iter().min().unwrap();
    log.purge(at(1, 2)).unwrap();
    // No further write wakes the filling thread, so the purge has to.
    while segment_names(&disk).contains(&oldest) {
        std::thread::yield_now();
    }
    log.close().unwrap();
}
