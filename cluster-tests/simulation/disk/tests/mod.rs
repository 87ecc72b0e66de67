//! Tests of crashes, faults and damage. Library tests can't intercept libc, so they imitate RocksDB's file operations
//! and call [`syncs`] directly. `quorate-sim self-test` covers the real RocksDB.

mod life;

use super::*;
use quorate::env::disk::{read_file, write_file_durably};
use rand::SeedableRng;
use std::collections::BTreeSet;
use std::fs::File;
use std::io::Write;
use std::os::fd::AsRawFd;
use std::os::unix::fs::MetadataExt;

struct Lab {
    dir: tempfile::TempDir,
    disk: SimDisk,
    boots: u64,
    trace: Trace,
}

impl Lab {
    fn new() -> Self {
        let shm = Path::new("/dev/shm");
        let dir = match shm.is_dir() {
            true => tempfile::tempdir_in(shm).unwrap(),
            false => tempfile::tempdir().unwrap(),
        };
        let trace = Trace::default();
        let root = dir.path().join("n1.1");
        let disk = SimDisk::new(&root, 7, 1, Now::default(), trace.clone()).unwrap();
        let lab = Self {
            dir,
            disk,
            boots: 1,
            trace,
        };
        lab.disk.create_dir_all(&lab.at("member/log")).unwrap();
        lab.disk.sync_dir(&lab.at("")).unwrap();
        lab.disk.sync_dir(&lab.at("member")).unwrap();
        lab
    }

    fn at(&self, name: &str) -> PathBuf {
        self.disk.root().join(name)
    }

    fn next_root(&mut self) -> PathBuf {
        self.boots += 1;
        self.dir.path().join(format!("n1.{}", self.boots))
    }

    fn kill(&mut self) {
        let root = self.next_root();
        let next = self.disk.kill(&root).unwrap();
        std::mem::replace(&mut self.disk, next)
            .remove_root()
            .unwrap();
    }

    fn power_cut(&mut self, seed: u64) {
        let root = self.next_root();
        let mut random = StdRng::seed_from_u64(seed);
        let next = self.disk.power_cut(&root, &mut random).unwrap();
        std::mem::replace(&mut self.disk, next)
            .remove_root()
            .unwrap();
    }

    /// Appends through the real file system, as RocksDB does.
    fn engine_append(&self, name: &str, bytes: &[u8]) -> File {
        let mut options = OpenOptions::new();
        let file = options.append(true).create(true).open(self.at(name));
        let mut file = file.unwrap();
        file.write_all(bytes).unwrap();
        file
    }

    fn engine_sync(&self, name: &str) {
        let file = File::open(self.at(name)).unwrap();
        syncs::sync(file.as_raw_fd()).unwrap();
    }

    fn engine_read(&self, name: &str) -> Option<Vec<u8>> {
        fs::read(self.at(name)).ok()
    }

    /// A state directory with a synced table and a `CURRENT`, all of it durable.
    fn state(&self) {
        let dir = self.at("member/state-000001");
        self.disk.create_dir_all(&dir).unwrap();
        self.disk.sync_dir(&self.at("member")).unwrap();
        for (name, bytes) in [("1.sst", "table"), ("CURRENT", "old"), ("MANIFEST-1", "m")] {
            let name = format!("member/state-000001/{name}");
            self.engine_append(&name, bytes.as_bytes());
            self.engine_sync(&name);
        }
        self.engine_sync("member/state-000001");
    }
}

#[test]
fn nearly_full_disk_gets_back_the_space_of_removed_files_and_of_the_ballast() {
    const MIB: u64 = 1 << 20;
    let lab = Lab::new();
    let (disk, ballast) = (&lab.disk, lab.at(BALLAST));
    let (table, link) = (
        lab.at("member/snapshot/1.sst"),
        lab.at("member/snapshot/2.sst"),
    );
    disk.create_dir_all(&lab.at("member/snapshot")).unwrap();
    disk.create(&ballast).unwrap().allocate(4 * MIB).unwrap();
    disk.nearly_fill(3 * MIB);
    let free = || disk.free_bytes(disk.root()).unwrap() / MIB;
    disk.create(&table)
        .unwrap()
        .write_all_at(&vec![0; 2 << 20], 0)
        .unwrap();
    disk.hard_link(&table, &link).unwrap();
    assert_eq!(free(), 1);
    disk.remove_file(&table).unwrap();
    assert_eq!(free(), 1);
    disk.remove_file(&link).unwrap();
    assert_eq!(free(), 3);
    disk.remove_file(&ballast).unwrap();
    assert_eq!(free(), 7);
}

#[test]
fn in_memory_and_real_files_appear_as_one_disk() {
    let lab = Lab::new();
    let disk = &lab.disk;
    write_file_durably(disk, &lab.at("member/identity.json"), b"{}").unwrap();
    let data = lab.at("member/snapshot/inst-x/data");
    disk.create_dir_all(&data).unwrap();
    let file = disk.create(&data.join("1.sst")).unwrap();
    file.write_all_at(b"12", 0).unwrap();
    assert!(data.join("1.sst").is_file(), "must be a real file");
    assert!(
        !lab.at("member/identity.json").exists(),
        "must be in memory"
    );
    assert_eq!(
        disk.list(&lab.at("member")).unwrap(),
        ["identity.json", "log", "snapshot"]
    );
    disk.rename(&data, &lab.at("member/state-000002")).unwrap();
    let state = lab.at("member/state-000002/1.sst");
    assert_eq!(read_file(disk, &state).unwrap().unwrap(), b"12");
    let refused = disk.rename(&state, &lab.at("member/1.sst")).unwrap_err();
    assert_eq!(refused.kind(), io::ErrorKind::CrossesDevices);
    let refused = disk.open(Path::new("/etc/passwd")).err().unwrap();
    assert_eq!(refused.kind(), io::ErrorKind::PermissionDenied);
    disk.sync_dir(lab.dir.path()).unwrap();
    assert!(disk.free_bytes(&lab.at("")).unwrap() > 1 << 30);
}

#[test]
fn kill_keeps_exactly_the_writes_made_before_it() {
    let mut lab = Lab::new();
    lab.state();
    let log = lab.disk.create(&lab.at("member/log/1.log")).unwrap();
    log.write_all_at(b"record", 0).unwrap();
    lab.engine_append("member/state-000001/MANIFEST-1", b"ore");
    let table = |lab: &Lab| {
        fs::metadata(lab.at("member/state-000001/1.sst"))
            .unwrap()
            .ino()
    };
    let before = table(&lab);
    let old = lab.disk.clone();
    let root = lab.next_root();
    lab.disk = old.kill(&root).unwrap();
    // Imitate the destructors of RocksDB and of the member.
    fs::write(
        old.root().join("member/state-000001/MANIFEST-1"),
        "more and more",
    )
    .unwrap();
    log.write_all_at(b"more", 0).unwrap_err();
    log.sync().unwrap_err();
    old.create(&old.root().join("member/x")).err().unwrap();
    old.remove_dir_all(&old.root().join("member/state-000001"))
        .unwrap_err();
    old.kill(&root).err().unwrap();
    lab.disk.remove_root().unwrap_err();
    old.remove_root().unwrap();

    let log = read_file(&lab.disk, &lab.at("member/log/1.log")).unwrap();
    assert_eq!(log.unwrap(), b"record");
    assert_eq!(
        lab.engine_read("member/state-000001/MANIFEST-1").unwrap(),
        b"more"
    );
    assert_eq!(table(&lab), before, "tables are linked");
    // None of this was synced, so it can still be lost.
    let mut lengths = BTreeSet::new();
    for seed in 0..16 {
        lab.engine_append("member/state-000001/MANIFEST-1", b"!!!");
        lab.kill();
        lab.power_cut(seed);
        let manifest = lab.engine_read("member/state-000001/MANIFEST-1").unwrap();
        lengths.insert(manifest.len());
        assert!(manifest.starts_with(b"m"));
        assert!(lab.engine_read("member/state-000001/1.sst").unwrap() == b"table");
    }
    assert!(lengths.len() > 2, "{lengths:?}");
}

#[test]
fn power_cut_undoes_an_unsynced_rename() {
    let mut lab = Lab::new();
    lab.state();
    let rename = |lab: &Lab, text: &[u8]| {
        lab.engine_append("member/state-000001/tmp", text);
        lab.engine_sync("member/state-000001/tmp");
        let (from, to) = ("member/state-000001/tmp", "member/state-000001/CURRENT");
        fs::rename(lab.at(from), lab.at(to)).unwrap();
    };
    for crash in 0..4 {
        rename(&lab, b"new");
        // A kill keeps the rename, but doesn't make it durable.
        for _ in 0..crash {
            lab.kill();
            assert_eq!(
                lab.engine_read("member/state-000001/CURRENT").unwrap(),
                b"new"
            );
        }
        lab.power_cut(crash);
        assert_eq!(
            lab.engine_read("member/state-000001/CURRENT").unwrap(),
            b"old"
        );
    }
    rename(&lab, b"new");
    lab.engine_sync("member/state-000001");
    lab.power_cut(9);
    assert_eq!(
        lab.engine_read("member/state-000001/CURRENT").unwrap(),
        b"new"
    );
    // Unsynced names disappear, and removed files return.
    lab.engine_append("member/state-000001/2.sst", b"2");
    lab.engine_sync("member/state-000001/2.sst");
    fs::remove_file(lab.at("member/state-000001/1.sst")).unwrap();
    lab.power_cut(10);
    assert_eq!(lab.engine_read("member/state-000001/2.sst"), None);
    assert_eq!(
        lab.engine_read("member/state-000001/1.sst").unwrap(),
        b"table"
    );
}

#[test]
fn renamed_directory_keeps_its_durable_contents() {
    let mut lab = Lab::new();
    let data = lab.at("member/snapshot/inst-x/data");
    lab.disk.create_dir_all(&data).unwrap();
    for dir in ["member", "member/snapshot", "member/snapshot/inst-x"] {
        lab.disk.sync_dir(&lab.at(dir)).unwrap();
    }
    let file = lab.disk.create(&data.join("1.sst")).unwrap();
    file.write_all_at(b"12", 0).unwrap();
    lab.disk.sync_dir(&data).unwrap();
    lab.disk
        .rename(&data, &lab.at("member/state-000002"))
        .unwrap();
    file.sync().unwrap();
    lab.power_cut(1);
    assert_eq!(lab.engine_read("member/state-000002/1.sst"), None);
    assert_eq!(
        lab.engine_read("member/snapshot/inst-x/data/1.sst")
            .unwrap(),
        b"12"
    );
    let data = lab.at("member/snapshot/inst-x/data");
    lab.disk
        .rename(&data, &lab.at("member/state-000002"))
        .unwrap();
    lab.disk.sync_dir(&lab.at("member")).unwrap();
    lab.power_cut(2);
    assert_eq!(lab.engine_read("member/state-000002/1.sst").unwrap(), b"12");
}

#[test]
fn failed_sync_loses_the_pending_writes() {
    let mut lab = Lab::new();
    lab.state();
    let name = "member/state-000001/MANIFEST-1";
    lab.engine_append(name, b"23");
    lab.disk
        .faults()
        .fail_next(Caller::Engine, Operation::Sync, 1);
    let file = File::open(lab.at(name)).unwrap();
    assert_eq!(syncs::sync(file.as_raw_fd()), Err(EIO));
    lab.engine_append(name, b"45");
    assert_eq!(syncs::sync(file.as_raw_fd()), Ok(()));
    let log = lab.disk.create(&lab.at("member/log/1.log")).unwrap();
    lab.disk.sync_dir(&lab.at("member/log")).unwrap();
    lab.disk
        .faults()
        .fail_next(Caller::Member, Operation::Sync, 1);
    log.write_all_at(b"23", 0).unwrap();
    assert_eq!(log.sync().unwrap_err().raw_os_error(), Some(EIO));
    log.write_all_at(b"45", 2).unwrap();
    log.sync().unwrap();
    lab.kill();
    assert_eq!(lab.engine_read(name).unwrap(), b"m2345");
    lab.power_cut(1);
    assert_eq!(lab.engine_read(name).unwrap(), b"m\0\x0045");
    let log = read_file(&lab.disk, &lab.at("member/log/1.log")).unwrap();
    assert_eq!(log.unwrap(), b"\0\x0045");
}

#[test]
fn disk_faults_persist_across_restarts_until_healed() {
    let mut lab = Lab::new();
    lab.state();
    let log = lab.disk.create(&lab.at("member/log/1.log")).unwrap();
    let faults = lab.disk.faults();
    faults.fail_next(Caller::Member, Operation::Write, 2);
    for _ in 0..2 {
        let failed = log.write_all_at(b"1", 0).unwrap_err();
        assert_eq!(failed.raw_os_error(), Some(EIO));
    }
    log.write_all_at(b"1", 0).unwrap();
    lab.disk.set_free_space(Some(10));
    assert_eq!(lab.disk.free_bytes(&lab.at("")).unwrap(), 10);
    faults.fail_often(Caller::Member, Operation::Read, 0.5);
    let failed = (0..100).filter(|_| log.read_exact_at(&mut [0], 0).is_err());
    assert!((20..80).contains(&failed.count()));
    let full = log.write_all_at(&[1; 20], 0).unwrap_err();
    assert_eq!(full.kind(), io::ErrorKind::StorageFull);
    let file = lab.engine_append("member/state-000001/MANIFEST-1", b"");
    assert_eq!(syncs::write(file.as_raw_fd(), 8), Ok(()));
    assert_eq!(syncs::write(file.as_raw_fd(), 8), Err(ENOSPC));
    faults.fail_often(Caller::Engine, Operation::Read, 1.0);
    assert_eq!(syncs::read(file.as_raw_fd(), 0), Err(EIO));
    // Faults belong to the disk, so they survive a restart.
    drop((log, file));
    lab.kill();
    let log = lab.at("member/log/1.log");
    lab.disk
        .faults()
        .fail_often(Caller::Member, Operation::Read, 1.0);
    assert!(read_file(&lab.disk, &log).is_err());
    lab.disk.heal();
    assert_eq!(read_file(&lab.disk, &log).unwrap().unwrap(), b"1");
    let file = lab.engine_append("member/state-000001/MANIFEST-1", b"");
    assert_eq!(syncs::write(file.as_raw_fd(), 8), Ok(()));
    assert_eq!(syncs::read(file.as_raw_fd(), 0), Ok(()));
}

#[test]
fn disk_simulates_latency_and_hangs() {
    let lab = Lab::new();
    assert_eq!(lab.disk.pause(), Duration::ZERO);
    let (base, jitter) = (Duration::from_millis(1), Duration::from_millis(4));
    lab.disk.faults().set_latency(base, jitter);
    let pauses: BTreeSet<_> = (0..50).map(|_| lab.disk.pause()).collect();
    assert!(pauses.len() > 10);
    assert!(
        pauses
            .iter()
            .all(|pause| (base..=base + jitter).contains(pause))
    );
    lab.disk.faults().set_latency(base, Duration::ZERO);
    lab.disk.faults().hang();
    assert!(lab.disk.faults().hangs());
    lab.disk.heal();
    assert!(!lab.disk.faults().hangs());
    assert_eq!(lab.disk.pause(), base);
}

#[test]
fn quota_fails_writes_while_the_disk_reports_ample_space() {
    let lab = Lab::new();
    lab.state();
    let log = lab.disk.create(&lab.at("member/log/1.log")).unwrap();
    let table = lab.engine_append("member/state-000001/MANIFEST-1", b"");
    lab.disk.use_up_quota();
    assert_eq!(lab.disk.free_bytes(&lab.at("")).unwrap(), AMPLE);
    for refused in [log.write_all_at(b"1", 0), log.allocate(1)] {
        assert_eq!(refused.unwrap_err().raw_os_error(), Some(EDQUOT));
    }
    assert_eq!(syncs::write(table.as_raw_fd(), 8), Err(EDQUOT));
    lab.disk.heal();
    log.write_all_at(b"1", 0).unwrap();
}

#[test]
fn damage_report_names_the_file_that_was_corrupted() {
    let lab = Lab::new();
    let mut random = StdRng::seed_from_u64(1);
    for part in [Part::Log, Part::State, Part::Snapshot] {
        assert_eq!(lab.disk.damage(part, Damage::Flip, &mut random), None);
    }
    lab.state();
    let current = lab.at("member/state.current");
    write_file_durably(&lab.disk, &current, b"state-000001\n").unwrap();
    let log = lab.at("member/log/1.log");
    let file = lab.disk.create(&log).unwrap();
    file.write_all_at(&[1; 10], 0).unwrap();
    file.write_all_at(&[0; 5000], 10).unwrap();
    let report = lab
        .disk
        .damage(Part::Log, Damage::Flip, &mut random)
        .unwrap();
    assert!(report.contains("member/log/1.log"), "{report}");
    let bytes = read_file(&lab.disk, &log).unwrap().unwrap();
    let turned: u32 = bytes[..10].iter().map(|byte| (byte ^ 1).count_ones()).sum();
    assert_eq!(turned, 1, "{report}");
    let report = lab
        .disk
        .damage(Part::Log, Damage::Truncate, &mut random)
        .unwrap();
    assert!(file.len().unwrap() < 10, "{report}");

    let mut hit = BTreeSet::new();
    for _ in 0..20 {
        let report = lab.disk.damage(Part::State, Damage::Flip, &mut random);
        let (_, name) = report.as_deref().unwrap().split_once("member/").unwrap();
        hit.insert(name.to_owned());
    }
    assert_eq!(hit.len(), 3, "{hit:?}");
    lab.disk
        .create_dir_all(&lab.at("member/snapshot/a/data"))
        .unwrap();
    lab.engine_append("member/snapshot/a/data/1.sst", b"12345");
    let report = lab
        .disk
        .damage(Part::Snapshot, Damage::Truncate, &mut random);
    assert!(
        report
            .unwrap()
            .starts_with("member/snapshot/a/data/1.sst cut off")
    );
    assert!(
        lab.engine_read("member/snapshot/a/data/1.sst")
            .unwrap()
            .len()
            < 5
    );
}

#[test]
fn a_restored_directory_is_installed_with_both_of_its_sides() {
    let mut lab = Lab::new();
    let root = lab.next_root();
    lab.disk = SimDisk::new(&root, 7, 1, Now::default(), lab.trace.clone()).unwrap();
    let (disk, restoring) = (&lab.disk, lab.at("member.restoring"));
    disk.create_dir_all(&restoring.join("state-1")).unwrap();
    write_file_durably(disk, &restoring.join("identity.json"), b"{}").unwrap();
    lab.engine_append("member.restoring/state-1/1.sst", b"table");
    assert_eq!(disk.list(&restoring).unwrap(), ["identity.json", "state-1"]);
    disk.rename(&restoring, &lab.at("member")).unwrap();
    lab.kill();
    assert_eq!(lab.disk.list(&lab.at("")).unwrap(), ["member"]);
    let names = lab.disk.list(&lab.at("member")).unwrap();
    assert_eq!(names, ["identity.json", "state-1"]);
    assert_eq!(lab.engine_read("member/state-1/1.sst").unwrap(), b"table");
}
