#![allow(clippy::disallowed_methods, reason = "a test may write a file")]
#![allow(clippy::cast_possible_truncation, reason = "the numbers are small")]

use super::messages::{OldRequest, RaftRequest, Request};
use super::*;
use proptest::collection::vec;
use proptest::prelude::*;
use proptest::test_runner::TestRunner;
use prost::Message;
use quorate_base::env::Disk;
use quorate_base::env::disk_real::RealDisk;
use quorate_base::types::Position;
use quorate_proto::etcdserverpb as wire;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use tempfile::TempDir;

/// The length of the WAL file that `killed` unpacks, without its trailing zeros.
const KILLED_BYTES: usize = 4096;
const KILLED_SNAPSHOT: &str = "0000000000000002-0000000000000010.snap";

/// Unpacks the data directory of a real etcd that was killed. See `tests/data/README.md`.
fn killed() -> (TempDir, PathBuf) {
    let dir = tempfile::tempdir().unwrap();
    let packed =
        Path::new(env!("CARGO_MANIFEST_DIR")).join("../../../tests/data/etcd-files/killed.tar.gz");
    let mut unpack = Command::new("tar");
    unpack.arg("xzf").arg(packed).arg("-C").arg(dir.path());
    assert!(unpack.status().unwrap().success());
    let member = dir.path().join("killed.etcd/member");
    (dir, member)
}

/// Writes a log as etcd does.
#[derive(Default)]
struct Log {
    segments: Vec<(String, Vec<u8>)>,
    sum: u32,
    last: u64,
}

impl Log {
    fn new() -> Self {
        let mut log = Self::default();
        log.cut();
        log
    }

    /// Begins the next segment.
    fn cut(&mut self) {
        let begins = if self.last == 0 { 0 } else { self.last + 1 };
        let name = format!("{:016x}-{begins:016x}.wal", self.segments.len());
        self.segments.push((name, Vec::new()));
        self.append(4, &[]);
        let owner = messages::Owner {
            member: 7,
            cluster: 8,
        };
        self.append(1, &owner.encode_to_vec());
    }

    fn bytes(&mut self) -> &mut Vec<u8> {
        &mut self.segments.last_mut().unwrap().1
    }

    fn append(&mut self, kind: i64, data: &[u8]) {
        let mut both = crc_fast::Digest::new_with_init_state(
            crc_fast::CrcAlgorithm::Crc32Iscsi,
            u64::from(!self.sum),
        );
        both.update(data);
        self.sum = both.finalize() as u32;
        let record = messages::WalRecord {
            kind,
            crc: self.sum,
            data: data.to_vec().into(),
        };
        let record = record.encode_to_vec();
        let zeros = record.len().next_multiple_of(8) - record.len();
        let flag = if zeros > 0 { 0x80 | zeros as u64 } else { 0 };
        let length = record.len() as u64 | flag << 56;
        let bytes = self.bytes();
        bytes.extend_from_slice(&length.to_le_bytes());
        bytes.extend_from_slice(&record);
        bytes.resize(bytes.len() + zeros, 0);
    }

    fn entry(&mut self, term: u64, index: u64, value: &[u8]) {
        let put = wire::PutRequest {
            key: "k".into(),
            value: value.to_vec().into(),
            ..Default::default()
        };
        let request = RaftRequest {
            header: None,
            request: Some(Request::Put(put)),
        };
        let entry = messages::RaftEntry {
            kind: 0,
            term,
            index,
            data: request.encode_to_vec().into(),
        };
        self.append(2, &entry.encode_to_vec());
        self.last = index;
    }

    fn commit(&mut self, commit: u64) {
        let state = messages::HardState {
            term: 1,
            vote: 7,
            commit,
        };
        self.append(3, &state.encode_to_vec());
    }

    fn snapshot(&mut self, term: u64, index: u64) {
        self.append(5, &messages::SnapshotMark { index, term }.encode_to_vec());
        self.last = self.last.max(index);
    }

    fn write(&self) -> TempDir {
        let dir = tempfile::tempdir().unwrap();
        for (name, bytes) in &self.segments {
            fs::write(dir.path().join(name), bytes).unwrap();
        }
        dir
    }
}

fn write(bytes: &[u8]) -> TempDir {
    let dir = tempfile::tempdir().unwrap();
    let name = format!("{0:016x}-{0:016x}.wal", 0);
    fs::write(dir.path().join(name), bytes).unwrap();
    dir
}

/// Reads all entries after index `after`.
fn entries(dir: &Path, after: u64) -> Result<Vec<Entry>, Error> {
    let survivors = Survivors::read(&RealDisk, dir, after)?;
    let mut reader = survivors.entries(&RealDisk, after)?;
    let mut entries = Vec::new();
    while let Some(entry) = reader.next_entry()? {
        entries.push(entry);
    }
    assert_eq!(
        entries
            .last()
            .map_or(after.max(survivors.end.index), |entry| entry.position.index),
        after.max(survivors.end.index)
    );
    Ok(entries)
}

/// Reduces each entry to its term, its index and the first byte of its value.
fn short(entries: &[Entry]) -> Vec<(u64, u64, u8)> {
    let short = entries.iter().map(|entry| {
        let EntryBody::Request(request) = &entry.body else {
            panic!("{entry:?}")
        };
        let Some(Request::Put(put)) = &request.request else {
            panic!("{request:?}")
        };
        (entry.position.term, entry.position.index, put.value[0])
    });
    short.collect()
}

#[test]
fn wal_of_a_killed_etcd_has_the_writes_missing_from_its_database() {
    let (_dir, member) = killed();
    let dir = member.join("wal");
    let survivors = Survivors::read(&RealDisk, &dir, 17).unwrap();
    assert_eq!(survivors.end, Position { term: 2, index: 29 });
    assert_eq!((survivors.commit, survivors.snapshot), (29, 16));
    assert_eq!(survivors.owner.member, 6_792_100_880_611_596_845);
    let kinds: Vec<String> = entries(&dir, 17)
        .unwrap()
        .iter()
        .map(|entry| match &entry.body {
            EntryBody::Request(request) => format!("{:?}", request.request.as_ref().unwrap()),
            other => format!("{other:?}"),
        })
        .map(|text| text.split('(').next().unwrap().to_owned())
        .collect();
    let expected =
        "Compaction LeaseGrant Put Put Put Put DeleteRange Txn LeaseGrant Put LeaseRevoke UserAdd";
    assert_eq!(kinds.join(" "), expected);
}

#[test]
fn v2_keys_are_found_in_the_snapshot_and_in_the_log() {
    let (_dir, member) = killed();
    let (index, mut keys) = OldKeys::read(&RealDisk, &member.join("snap"))
        .unwrap()
        .unwrap();
    let one = OldKeys {
        count: 1,
        example: Some("/old/one".to_owned()),
    };
    assert_eq!((index, &keys), (16, &one));
    let own = OldRequest {
        method: Some("PUT".to_owned()),
        path: "/0/version".to_owned(),
    };
    keys.add(&own);
    assert_eq!(keys, one);
    keys.add(&OldRequest {
        path: "/1/two".to_owned(),
        ..own
    });
    assert_eq!(keys.count, 2);
    let mut in_log = OldKeys::default();
    for entry in entries(&member.join("wal"), 0).unwrap() {
        if let EntryBody::Old(request) = entry.body {
            in_log.add(&request);
        }
    }
    assert_eq!(in_log, one);
}

#[test]
fn missing_wal_segment_is_an_error_unless_it_is_no_longer_needed() {
    let mut log = Log::new();
    for index in 1..=9 {
        log.entry(1, index, &[index as u8]);
        if index % 3 == 0 {
            log.commit(index);
            log.cut();
        }
    }
    let dir = log.write();
    fs::write(dir.path().join("0.tmp"), "the next one").unwrap();
    assert_eq!(entries(dir.path(), 0).unwrap().len(), 9);
    let expected: Vec<_> = (6..=9).map(|index| (1, index, index as u8)).collect();
    assert_eq!(short(&entries(dir.path(), 5).unwrap()), expected);
    assert_eq!(entries(dir.path(), 9).unwrap(), []);
    fs::remove_file(dir.path().join(&log.segments[0].0)).unwrap();
    assert_eq!(short(&entries(dir.path(), 5).unwrap()), expected);
    let gap = entries(dir.path(), 2).unwrap_err();
    assert!(
        matches!(
            gap,
            Error::Gap {
                begins: 3,
                after: 2
            }
        ),
        "{gap}"
    );
    fs::remove_file(dir.path().join(&log.segments[2].0)).unwrap();
    let missing = entries(dir.path(), 5).unwrap_err();
    assert!(matches!(missing, Error::Missing { .. }), "{missing}");
}

#[test]
fn overwriting_an_entry_discards_all_later_entries() {
    let mut log = Log::new();
    for index in 1..=6 {
        log.entry(1, index, b"a");
    }
    log.entry(2, 5, b"b");
    log.entry(2, 6, b"b");
    log.entry(2, 7, b"b");
    log.entry(3, 4, b"c");
    log.cut();
    log.entry(3, 5, b"c");
    log.entry(4, 5, b"d");
    let expected = [(1, 2, b'a'), (1, 3, b'a'), (3, 4, b'c'), (4, 5, b'd')];
    assert_eq!(short(&entries(log.write().path(), 1).unwrap()), expected);
}

#[test]
fn snapshot_from_the_leader_replaces_earlier_entries() {
    let mut log = Log::new();
    log.entry(1, 1, b"a");
    log.entry(1, 2, b"a");
    log.snapshot(1, 1);
    log.commit(2);
    assert_eq!(
        entries(log.write().path(), 0).unwrap().len(),
        2,
        "the member's own snapshot must not discard entries"
    );
    log.snapshot(2, 50);
    log.entry(2, 51, b"b");
    log.commit(51);
    let dir = log.write();
    let survivors = Survivors::read(&RealDisk, dir.path(), 2).unwrap();
    assert_eq!((survivors.snapshot, survivors.end.index), (50, 51));
    assert_eq!(short(&entries(dir.path(), 50).unwrap()), [(2, 51, b'b')]);
    let gap = entries(dir.path(), 2).unwrap_err();
    assert!(
        matches!(
            gap,
            Error::Gap {
                begins: 50,
                after: 2
            }
        ),
        "{gap}"
    );
}

/// Returns a log whose last record spans several sectors, and that record's offset.
fn long_end() -> (Vec<u8>, usize) {
    let mut log = Log::new();
    log.entry(1, 1, b"a");
    log.entry(1, 2, b"b");
    let begins = log.bytes().len();
    log.entry(1, 3, &[b'c'; 3000]);
    (log.bytes().clone(), begins)
}

#[test]
fn torn_last_record_is_ignored() {
    let (whole, begins) = long_end();
    let without_last = [(1, 1, b'a'), (1, 2, b'b')];
    let read = |bytes: &[u8]| entries(write(bytes).path(), 0);
    assert_eq!(read(&whole).unwrap().len(), 3);
    for length in [begins, begins + 3, begins + 8, begins + 20, whole.len() - 1] {
        assert_eq!(
            short(&read(&whole[..length]).unwrap()),
            without_last,
            "{length} bytes"
        );
    }
    for sector in (begins / 512 + 1)..(whole.len() / 512) {
        let mut torn = whole.clone();
        torn[sector * 512..][..512].fill(0);
        torn.resize(10_000, 0);
        assert_eq!(
            short(&read(&torn).unwrap()),
            without_last,
            "without sector {sector}"
        );
    }
}

#[test]
fn corrupt_record_is_not_mistaken_for_a_torn_write() {
    let (mut whole, begins) = long_end();
    whole.resize(100_000, 0);
    // Flip each bit of the length except the padding and unused bits, and two bits inside the record.
    for bit in (0..56).chain([2000, 8 * 1000]) {
        let mut bytes = whole.clone();
        bytes[begins + bit / 8] ^= 1 << (bit % 8);
        let error = entries(write(&bytes).path(), 0).unwrap_err();
        assert!(
            matches!(error, Error::Damaged { offset, .. } if offset == begins as u64),
            "bit {bit}: {error}"
        );
    }
}

#[test]
fn truncated_record_before_the_last_segment_is_an_error() {
    let mut log = Log::new();
    log.entry(1, 1, b"a");
    log.cut();
    log.entry(1, 2, b"b");
    let first = &mut log.segments[0].1;
    first.truncate(first.len() - 5);
    let error = entries(log.write().path(), 0).unwrap_err();
    assert!(error.to_string().contains("truncated record"), "{error}");
}

/// However the log is corrupted, reading returns an error or a prefix of the original entries.
#[test]
fn corrupted_log_never_yields_wrong_entries() {
    let (_dir, member) = killed();
    let name = format!("{0:016x}-{0:016x}.wal", 0);
    let log = RealDisk
        .open_to_read(&member.join("wal").join(name))
        .unwrap();
    let bytes = log.read_vec_at(KILLED_BYTES, 0).unwrap();
    let whole = entries(write(&bytes).path(), 0).unwrap();
    assert_eq!(whole.len(), 29);
    let changes = vec((0..KILLED_BYTES, any::<u8>()), 1..4);
    let length = prop_oneof![3 => Just(KILLED_BYTES), 1 => 0..KILLED_BYTES];
    let damaged = TestRunner::deterministic().run(&(changes, length), |(changes, length)| {
        let mut bytes = bytes.clone();
        for (at, byte) in changes {
            bytes[at] = byte;
        }
        if let Ok(found) = entries(write(&bytes[..length]).path(), 0) {
            prop_assert!(whole.starts_with(&found), "{found:?}");
        }
        Ok(())
    });
    damaged.unwrap();
}

#[test]
fn corrupted_snap_file_is_rejected() {
    let (_dir, member) = killed();
    let bytes = fs::read(member.join("snap").join(KILLED_SNAPSHOT)).unwrap();
    let dir = tempfile::tempdir().unwrap();
    let change = (0..bytes.len(), 1..255_u8);
    let refused = TestRunner::deterministic().run(&change, |(at, by)| {
        let mut bytes = bytes.clone();
        bytes[at] ^= by;
        fs::write(dir.path().join(KILLED_SNAPSHOT), &bytes).unwrap();
        prop_assert!(OldKeys::read(&RealDisk, dir.path()).is_err());
        Ok(())
    });
    refused.unwrap();
}
