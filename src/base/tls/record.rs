//! Every revocation that a port has seen, so that an older list can't undo one.
//!
//! The file has a header, a line with the CA's key and the serial number for each entry, and a checksum. All three
//! numbers are in hex.

use super::revocation::{Entries, hex};
use crate::env::disk::{self, Disk};
use anyhow::Context;
use parking_lot::Mutex;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use xxhash_rust::xxh3::xxh3_64;

pub(super) const HEADER: &str = "quorate revocations 1\n";

/// By default, it has no file, and lasts only as long as the process.
#[derive(Default)]
pub struct RevocationRecord {
    file: Option<(PathBuf, Arc<dyn Disk>)>,
    read_error: Option<String>,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    entries: Entries,
    /// How many entries the file has. Entries are never removed, so the number tells whether it is current.
    saved: usize,
    write_error: Option<String>,
}

fn count(entries: &Entries) -> usize {
    entries.values().map(|it| it.len()).sum()
}

impl RevocationRecord {
    /// An unreadable file becomes an [`error`](Self::error), because it must not keep a member from starting.
    pub fn open(path: PathBuf, disk: Arc<dyn Disk>) -> Self {
        let read = || match disk::read_file(disk.as_ref(), &path)? {
            Some(bytes) => parse(&bytes).context("the file is damaged"),
            None => Ok(Entries::new()),
        };
        let (entries, read_error) = match read() {
            Ok(entries) => (entries, None),
            Err(error) => (
                Entries::new(),
                Some(format!("cannot read {}: {error:#}", path.display())),
            ),
        };
        Self {
            file: Some((path, disk)),
            read_error,
            state: Mutex::new(State {
                entries,
                ..State::default()
            }),
        }
    }

    pub fn path(&self) -> Option<&Path> {
        self.file.as_ref().map(|it| it.0.as_path())
    }

    /// Why revocations may have been lost at the start, or would be at the next one.
    pub fn error(&self) -> Option<String> {
        let write_error = self.state.lock().write_error.clone();
        write_error.or_else(|| self.read_error.clone())
    }

    /// Adds these entries, and returns all that have ever been added.
    pub(super) fn add(&self, new: &Entries) -> Entries {
        let entries = &mut self.state.lock().entries;
        for (authority, serials) in new {
            let known = entries.entry(*authority).or_default();
            known.extend(serials.iter().cloned());
        }
        entries.clone()
    }

    /// The entries in the file's format, for [`LiveTrust::learn`](super::LiveTrust::learn).
    pub fn text(&self) -> String {
        text(&self.state.lock().entries)
    }

    /// The number of entries. It only ever rises.
    pub fn count(&self) -> usize {
        count(&self.state.lock().entries)
    }

    /// Adds the entries of another record, and returns whether any was new. `None` if its text is damaged.
    pub(super) fn merge(&self, text: &[u8]) -> Option<bool> {
        let before = self.count();
        Some(count(&self.add(&parse(text)?)) > before)
    }

    /// Makes the next [`save`](Self::save) write the file, because its directory may have been replaced.
    pub fn mark_unsaved(&self) {
        self.state.lock().saved = 0;
    }

    pub fn is_saved(&self) -> bool {
        let state = self.state.lock();
        self.file.is_none() || state.saved == count(&state.entries)
    }

    /// Writes the file if there are new entries. Call it only while the member holds its data directory. Blocks.
    pub fn save(&self) {
        let Some((path, disk)) = self.file.as_ref().filter(|_| !self.is_saved()) else {
            return;
        };
        let entries = self.state.lock().entries.clone();
        let written = disk::write_file_durably(disk.as_ref(), path, text(&entries).as_bytes());
        let mut state = self.state.lock();
        match written {
            Ok(()) => (state.saved, state.write_error) = (count(&entries), None),
            Err(error) => {
                state.write_error = Some(format!("cannot write {}: {error}", path.display()));
            }
        }
    }
}

fn checksum_line(body: &str) -> String {
    format!("checksum {:016x}\n", xxh3_64(body.as_bytes()))
}

pub(super) fn text(entries: &Entries) -> String {
    let mut body = HEADER.to_owned();
    for (authority, serials) in entries {
        let authority = hex(authority);
        body.extend(
            serials
                .iter()
                .map(|it| format!("{authority} {}\n", hex(it))),
        );
    }
    let checksum = checksum_line(&body);
    body + &checksum
}

pub(super) fn parse(bytes: &[u8]) -> Option<Entries> {
    let text = str::from_utf8(bytes).ok()?;
    let (body, checksum) = text.split_at(text.rfind("checksum ")?);
    (checksum == checksum_line(body)).then_some(())?;
    let mut entries = Entries::new();
    for line in body.strip_prefix(HEADER)?.lines() {
        let (authority, serial) = line.split_once(' ')?;
        let serials = entries.entry(from_hex(authority)?.try_into().ok()?);
        serials.or_default().insert(from_hex(serial)?);
    }
    Some(entries)
}

fn from_hex(text: &str) -> Option<Vec<u8>> {
    let byte = |at: usize| u8::from_str_radix(text.get(at..at + 2)?, 16).ok();
    (0..text.len()).step_by(2).map(byte).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::env::Env;

    const SAMPLE: &str = include_str!("../../../tests/data/revocations-1/revoked-client");

    fn sample() -> Entries {
        Entries::from([
            ([b'K'; 20], [vec![0, 0xc9], vec![7]].into()),
            ([b'L'; 20], [vec![1]].into()),
        ])
    }

    #[test]
    fn first_format_opens_and_any_damage_is_noticed() {
        assert_eq!(text(&sample()), SAMPLE);
        assert_eq!(parse(SAMPLE.as_bytes()), Some(sample()));
        for at in 0..SAMPLE.len() {
            let mut bytes = SAMPLE.as_bytes().to_vec();
            assert_eq!(parse(&bytes[..at]), None);
            bytes[at] ^= 1;
            assert_eq!(parse(&bytes), None);
        }
    }

    #[test]
    fn failed_write_is_reported_until_one_succeeds() {
        let (dir, disk) = (tempfile::tempdir().unwrap(), Env::real().disk);
        let path = dir.path().join("member/revoked-client");
        let open = || RevocationRecord::open(path.clone(), disk.clone());
        let record = open();
        record.add(&sample());
        record.save();
        assert!(record.error().is_some() && !record.is_saved());
        disk.create_dir_all(&dir.path().join("member")).unwrap();
        record.save();
        assert!(record.error().is_none() && record.is_saved());
        assert_eq!(open().add(&Entries::new()), sample());
        disk::write_file_durably(disk.as_ref(), &path, b"").unwrap();
        assert!(open().error().is_some());
    }
}
