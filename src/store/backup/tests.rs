use super::read::{BackupError, Discard, Sink, Verified, is_ours, read};
use super::write::{BackupWriter, PIECE_BYTES};
use super::{FileEntry, Manifest};
use crate::mvcc::Head;
use quorate_base::env::Disk;
use quorate_base::env::disk_real::RealDisk;
use quorate_base::sha256::Sha256;
use std::collections::BTreeMap;
use std::io;
use std::path::Path;
use std::sync::Arc;

/// Sample files: one smaller than a streamed piece, one empty, and one larger than the read buffer.
fn files() -> Vec<(&'static str, Vec<u8>)> {
    let long = (0..5_000_000u32).map(|n| (n * 7 % 251) as u8).collect();
    vec![
        ("CURRENT", b"MANIFEST-000004\n".to_vec()),
        ("empty", Vec::new()),
        ("000010.sst", long),
    ]
}

/// Creates any sample files that are missing, and starts a backup of them.
fn writer(dir: &Path) -> BackupWriter {
    let (mut entries, mut sums) = (Vec::new(), Vec::new());
    for (name, bytes) in files() {
        let path = dir.join(name);
        if !RealDisk.exists(&path).unwrap() {
            let file = RealDisk.create(&path).unwrap();
            file.write_all_at(&bytes, 0).unwrap();
        }
        entries.push(FileEntry {
            name: name.to_owned(),
            bytes: bytes.len() as u64,
        });
        sums.push(crc_fast::crc32_iscsi(&bytes));
    }
    let manifest = Manifest::new(7, 1, &Head::default(), entries);
    BackupWriter::new(Arc::new(RealDisk), dir.to_owned(), &manifest, &sums).unwrap()
}

/// Returns the pieces of a backup of the sample files.
fn backup(dir: &Path) -> Vec<Vec<u8>> {
    let mut writer = writer(dir);
    let total = writer.remaining();
    let (mut pieces, mut sent) = (Vec::new(), 0);
    while let Some(piece) = writer.next_piece().unwrap() {
        if piece.bytes.len() != 32 || piece.remaining > 0 {
            sent += piece.bytes.len() as u64;
        }
        assert!(piece.bytes.len() <= PIECE_BYTES);
        assert_eq!(piece.remaining, total - sent);
        pieces.push(piece.bytes.to_vec());
    }
    pieces
}

#[test]
fn backup_fails_if_a_state_file_is_corrupt() {
    let dir = tempfile::tempdir().unwrap();
    drop(writer(dir.path()));
    let (name, _) = files()
        .into_iter()
        .max_by_key(|(_, bytes)| bytes.len())
        .unwrap();
    let file = RealDisk.open(&dir.path().join(name)).unwrap();
    let mut byte = [0];
    file.read_exact_at(&mut byte, 0).unwrap();
    file.write_all_at(&[byte[0] ^ 1], 0).unwrap();
    let mut writer = writer(dir.path());
    let ended = loop {
        match writer.next_piece() {
            Ok(piece) => assert!(piece.is_some(), "the backup should have failed"),
            Err(error) => break error,
        }
    };
    assert_eq!(ended.kind(), io::ErrorKind::InvalidData);
}

#[derive(Default)]
struct Collect {
    files: BTreeMap<String, Vec<u8>>,
    name: String,
}

impl Sink for Collect {
    fn begin(&mut self, name: &str) -> io::Result<()> {
        name.clone_into(&mut self.name);
        self.files.insert(name.to_owned(), Vec::new());
        Ok(())
    }

    fn write(&mut self, bytes: &[u8]) -> io::Result<()> {
        let file = self.files.get_mut(&self.name);
        file.unwrap().extend_from_slice(bytes);
        Ok(())
    }

    fn end(&mut self) -> io::Result<()> {
        Ok(())
    }
}

fn read_bytes(dir: &Path, bytes: &[u8], check_sha: bool) -> Result<Verified, BackupError> {
    let path = dir.join("backup");
    if RealDisk.exists(&path).unwrap() {
        RealDisk.remove_file(&path).unwrap();
    }
    let file = RealDisk.create(&path).unwrap();
    file.write_all_at(bytes, 0).unwrap();
    read(&RealDisk, &path, check_sha, &mut Discard)
}

#[test]
fn backup_round_trips() {
    let (source, target) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
    let pieces = backup(source.path());
    let whole = pieces.concat();
    assert_eq!(whole.len() % 512, 32, "etcd's client requires this length");
    let (content, sha) = whole.split_at(whole.len() - 32);
    assert_eq!(pieces.last().unwrap(), sha);
    assert_eq!(Sha256::digest(content).as_slice(), sha);

    let path = target.path().join("backup");
    let file = RealDisk.create(&path).unwrap();
    file.write_all_at(&whole, 0).unwrap();
    assert!(is_ours(&RealDisk, &path).unwrap());
    let mut collected = Collect::default();
    let verified = read(&RealDisk, &path, true, &mut collected).unwrap();
    assert_eq!(verified.hash, crc_fast::crc32_iscsi(content));
    assert_eq!(verified.bytes, whole.len() as u64);
    assert_eq!(verified.manifest.revision, 1);
    let expected: BTreeMap<String, Vec<u8>> = files()
        .into_iter()
        .map(|(name, bytes)| (name.to_owned(), bytes))
        .collect();
    assert_eq!(collected.files, expected);
}

#[test]
fn truncated_or_extended_backup_is_rejected() {
    let dir = tempfile::tempdir().unwrap();
    let whole = backup(dir.path()).concat();
    for length in [20, 100, 1000, whole.len() - 600, whole.len() - 1] {
        let error = read_bytes(dir.path(), &whole[..length], true).unwrap_err();
        assert!(
            matches!(error, BackupError::Truncated { .. }),
            "{length}: {error}"
        );
    }
    let longer = [&whole[..], b"x"].concat();
    let error = read_bytes(dir.path(), &longer, true).unwrap_err();
    assert!(
        error.to_string().contains("unexpected data after its end"),
        "{error}"
    );
}

#[test]
fn backup_with_a_changed_byte_is_rejected() {
    let dir = tempfile::tempdir().unwrap();
    let whole = backup(dir.path()).concat();
    let step = whole.len() / 23;
    let mut places: Vec<usize> = (0..whole.len()).step_by(step).collect();
    places.extend([9, 13, 40, whole.len() - 33, whole.len() - 1]);
    for place in places {
        let mut other = whole.clone();
        other[place] ^= 0x10;
        let error = read_bytes(dir.path(), &other, true);
        assert!(error.is_err(), "a change to byte {place} went unnoticed");
    }
    // With `check_sha` off, a wrong SHA-256 is accepted.
    let mut other = whole;
    *other.last_mut().unwrap() ^= 1;
    read_bytes(dir.path(), &other, false).unwrap();
}

#[test]
fn unknown_and_newer_formats_get_distinct_errors() {
    let dir = tempfile::tempdir().unwrap();
    for other in [&b""[..], b"QRATE", &[0; 600]] {
        let error = read_bytes(dir.path(), other, true).unwrap_err();
        assert!(matches!(error, BackupError::Unknown), "{error}");
    }
    let mut newer = backup(dir.path()).concat();
    newer[8] = 9;
    let error = read_bytes(dir.path(), &newer, true).unwrap_err();
    assert!(
        matches!(error, BackupError::NewerFormat { found: 9 }),
        "{error}"
    );
}
