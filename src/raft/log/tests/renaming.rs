//! The change of the segments' suffix.

use super::{DIR, append, at, entries, open, read_all, segment_names};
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
        disk.cut_at(disk.changes() + step);
        let is_done = log.rename_segments().is_ok();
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
            assert!(renamed(&disk) == [true] || (!is_done && renamed(&disk) == [false]));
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
    log.rename_segments().unwrap();
    append(&log, entries(1, 0..100)).unwrap();
    drop(log);
    disk.create(&Path::new(DIR).join("0000000000000001.log"))
        .unwrap();
    for _restart in 0..2 {
        assert_eq!(read_all(&open(&disk).unwrap()), entries(1, 0..100));
    }
}
