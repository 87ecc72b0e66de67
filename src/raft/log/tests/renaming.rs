//! Opening a log from an old data directory, whose segments end in `.log` and whose vote has no second copy.

use super::{DIR, append, at, entries, open, read_all, save_vote, segment_names};
use crate::log::Vote;
use quorate_base::env::Disk;
use quorate_base::env::disk_memory::MemoryDisk;
use rand::SeedableRng;
use rand::rngs::StdRng;
use std::path::Path;

fn renamed(disk: &MemoryDisk) -> Vec<bool> {
    let names = segment_names(disk).into_iter();
    let mut renamed: Vec<_> = names.map(|name| name.ends_with(".seg")).collect();
    renamed.dedup();
    renamed
}

#[test]
fn power_cut_at_any_step_of_the_renaming_loses_nothing() {
    let mut mixed = 0;
    for step in 1.. {
        let disk = MemoryDisk::default();
        let log = open(&disk).unwrap();
        append(&log, entries(1, 0..200)).unwrap();
        log.close().unwrap();
        for name in segment_names(&disk) {
            let path = Path::new(DIR).join(name);
            disk.rename(&path, &path.with_extension("log")).unwrap();
        }
        disk.sync_dir(Path::new(DIR)).unwrap();
        disk.cut_at(disk.changes() + step);
        let is_done = open(&disk).is_ok();
        for seed in 0..8 {
            let disk = disk.after_cut(&mut StdRng::seed_from_u64(seed));
            mixed += usize::from(renamed(&disk).len() > 1);
            let log = open(&disk).unwrap();
            assert_eq!(
                read_all(&log),
                entries(1, 0..200),
                "step {step}, seed {seed}"
            );
            log.purge(at(1, 150)).unwrap();
            append(&log, entries(1, 200..300)).unwrap();
            assert_eq!(renamed(&disk), [true]);
        }
        if is_done {
            break;
        }
    }
    assert!(mixed > 0);
}

#[test]
fn leftover_with_the_old_suffix_does_not_replace_its_segment() {
    let disk = MemoryDisk::default();
    let log = open(&disk).unwrap();
    append(&log, entries(1, 0..100)).unwrap();
    drop(log);
    disk.create(&Path::new(DIR).join("0000000000000001.log"))
        .unwrap();
    for _restart in 0..2 {
        assert_eq!(read_all(&open(&disk).unwrap()), entries(1, 0..100));
    }
}

#[test]
fn vote_gets_its_second_copy_only_on_request_and_then_keeps_it() {
    let disk = MemoryDisk::default();
    let vote = |term| Vote {
        term,
        node: 7,
        committed: false,
    };
    let copy = || disk.bytes(Path::new("/vote")).ok();
    save_vote(&open(&disk).unwrap(), vote(1)).unwrap();
    let log = open(&disk).unwrap();
    assert_eq!(copy(), None, "this vote could be a guess");
    log.start_copying_vote();
    log.close().unwrap();
    let first = copy().unwrap();
    save_vote(&open(&disk).unwrap(), vote(2)).unwrap();
    assert_ne!(copy().unwrap(), first);
}
