//! The format version of the state directory. It is stored in a small file outside the database, because opening
//! RocksDB writes to the directory, and a directory in a newer format must be left untouched.

use super::Error;
use quorate_base::env::disk::{Disk, write_file_durably};
use quorate_base::env::disk_real::RealDisk;
use std::path::Path;

/// The version of the state's row and key layout. Higher versions are rejected. Version 1 had a `history` row for every
/// superseded version of a key, and this build can still read it. See [`is_flipped_version`] before raising it.
pub const FORMAT_VERSION: u64 = 2;

pub(super) const FILE: &str = "FORMAT";

/// Whether one flipped bit turns the digit `current` into `found`. A version that is stored as text has no checksum, so
/// releases skip the numbers that damage could produce: after 2 come 4 and 7.
pub fn is_flipped_version(found: u64, current: u64) -> bool {
    found < 10 && (found ^ current).is_power_of_two()
}

/// Checks the directory's version. If the version is missing or older, writes the current one, because new rows will
/// use the current format. An error leaves the directory unchanged.
pub(super) fn check_or_create(dir: &Path) -> Result<(), Error> {
    match check(dir)? {
        Some(FORMAT_VERSION) => return Ok(()),
        Some(_older) => return create(dir),
        None => {}
    }
    RealDisk.create_dir_all(dir).map_err(io(dir, "create"))?;
    // Sync the parent, or a power failure could lose the new directory and everything in it.
    if let Some(parent) = dir.parent() {
        let parent = match parent.as_os_str() {
            empty if empty.is_empty() => Path::new("."),
            _ => parent,
        };
        RealDisk
            .sync_dir(parent)
            .map_err(io(parent, "sync the new directory"))?;
    }
    create(dir)
}

/// Writes the current version to a directory.
pub(super) fn create(dir: &Path) -> Result<(), Error> {
    let text = format!("{FORMAT_VERSION}\n");
    write_file_durably(&RealDisk, &dir.join(FILE), text.as_bytes()).map_err(io(dir, "write FORMAT"))
}

/// Returns the directory's version, if it has one. Fails if this build can't read that version.
pub(super) fn check(dir: &Path) -> Result<Option<u64>, Error> {
    let bytes = quorate_base::env::disk::read_file(&RealDisk, &dir.join(FILE))
        .map_err(io(dir, "read FORMAT"))?;
    let Some(bytes) = bytes else { return Ok(None) };
    let found = std::str::from_utf8(&bytes)
        .ok()
        .and_then(|text| text.trim().parse().ok())
        .filter(|found| !is_flipped_version(*found, FORMAT_VERSION));
    match found {
        None => Err(Error::UnreadableFormat {
            path: dir.to_owned(),
        }),
        Some(found) if found > FORMAT_VERSION => Err(Error::NewerFormat {
            path: dir.to_owned(),
            found,
            supported: FORMAT_VERSION,
        }),
        Some(found) => Ok(Some(found)),
    }
}

pub(super) fn io(dir: &Path, action: &'static str) -> impl FnOnce(std::io::Error) -> Error {
    let path = dir.to_owned();
    move |source| Error::Io {
        action,
        path,
        source,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::storage::{Engine, EngineOptions, StateFile};
    use std::io::ErrorKind::InvalidData;

    #[test]
    fn directory_in_a_newer_format_is_rejected_without_being_modified() {
        let dir = tempfile::tempdir().unwrap();
        let file = RealDisk.create(&dir.path().join(FILE)).unwrap();
        file.write_all_at(b"7\n", 0).unwrap();
        let error = check_or_create(dir.path()).unwrap_err();
        assert!(matches!(
            error,
            Error::NewerFormat {
                found: 7,
                supported: FORMAT_VERSION,
                ..
            }
        ));
        assert_eq!(RealDisk.list(dir.path()).unwrap(), [FILE]);
    }

    #[test]
    fn opening_for_writing_upgrades_an_older_format_version() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join(FILE);
        write_file_durably(&RealDisk, &path, b"1\n").unwrap();
        assert_eq!(check(dir.path()).unwrap(), Some(1));
        check_or_create(dir.path()).unwrap();
        assert_eq!(check(dir.path()).unwrap(), Some(FORMAT_VERSION));
    }

    #[test]
    fn flipped_bit_is_harmless_or_found_as_damage_and_never_looks_like_another_version() {
        let dir = tempfile::tempdir().unwrap();
        drop(Engine::open(dir.path(), &EngineOptions::default()).unwrap());
        for bit in 0..16 {
            let mut bytes = format!("{FORMAT_VERSION}\n").into_bytes();
            bytes[bit / 8] ^= 1 << (bit % 8);
            write_file_durably(&RealDisk, &dir.path().join(FILE), &bytes).unwrap();
            let listed = StateFile::list(dir.path()).err().map(|it| it.kind());
            match (check(dir.path()), listed) {
                (Ok(Some(FORMAT_VERSION)), None)
                | (Err(Error::UnreadableFormat { .. }), Some(InvalidData)) => {}
                other => panic!("bit {bit}: {other:?}"),
            }
        }
    }

    #[test]
    fn unparsable_format_file_is_rejected() {
        let dir = tempfile::tempdir().unwrap();
        let file = RealDisk.create(&dir.path().join(FILE)).unwrap();
        file.write_all_at(b"\xff", 0).unwrap();
        assert!(matches!(
            check(dir.path()),
            Err(Error::UnreadableFormat { .. })
        ));
    }
}
