//! A small JSON file with a checksum and a second copy, for facts that no peer can supply.
//!
//! The checksum is the object's first field. Older releases ignore it, and drop it when they rewrite the file. So a file
//! without one counts as intact if it parses, and the copy is used only if the file is not intact.

use super::disk::{Disk, read_file, read_unless_damaged, write_file_durably};
use crate::sha256::Sha256;
use serde::Serialize;
use serde::de::DeserializeOwned;
use std::io;
use std::path::{Path, PathBuf};

const HEAD: &str = "{\n  \"checksum\": \"";
const NEXT_STEP: &str = "replace this member, or restore a backup if it is the only one";

pub fn copy_of(path: &Path) -> PathBuf {
    path.with_extension("json.copy")
}

/// Durably replaces both copies. `value` must be a struct.
pub fn write(disk: &dyn Disk, path: &Path, value: &impl Serialize) -> io::Result<()> {
    let text = serde_json::to_string_pretty(value).map_err(io::Error::other)?;
    let text = with_checksum(text.trim_start_matches('{'));
    write_file_durably(disk, path, text.as_bytes())?;
    write_file_durably(disk, &copy_of(path), text.as_bytes())
}

/// Returns the contents of the main file or of its copy, whichever is intact.
///
/// If neither is, this fails if the main file has a checksum. If it has none, its contents are returned, so that the
/// caller can say what is wrong with them.
pub fn read<T: DeserializeOwned>(disk: &dyn Disk, path: &Path) -> io::Result<Option<Vec<u8>>> {
    for path in [path, &copy_of(path)] {
        if let Some(bytes) = read_intact::<T>(disk, path)? {
            return Ok(Some(bytes));
        }
    }
    match read_file(disk, path)? {
        Some(bytes) if bytes.starts_with(HEAD.as_bytes()) => Err(io::Error::new(
            io::ErrorKind::InvalidData,
            format!("neither the file nor its second copy is intact; {NEXT_STEP}"),
        )),
        left => Ok(left),
    }
}

/// Parses the bytes that [`read`] returned for `path`.
pub fn parse<T: DeserializeOwned>(bytes: &[u8], path: &Path) -> io::Result<T> {
    serde_json::from_slice(bytes).map_err(|error| {
        let (path, cause) = (path.display(), crate::json_error::describe(&error));
        io::Error::other(format!("{path} is damaged: {cause}; {NEXT_STEP}"))
    })
}

/// Makes both copies equal to `value` and gives them a checksum. Returns whether the file itself was damaged.
pub fn mend<T: Serialize + DeserializeOwned>(
    disk: &dyn Disk,
    path: &Path,
    value: &T,
) -> io::Result<bool> {
    let found = read_intact::<T>(disk, path)?;
    let has_checksum = found
        .as_ref()
        .is_some_and(|it| it.starts_with(HEAD.as_bytes()));
    if !has_checksum || found != read_intact::<T>(disk, &copy_of(path))? {
        write(disk, path, value)?;
    }
    Ok(found.is_none())
}

fn read_intact<T: DeserializeOwned>(disk: &dyn Disk, path: &Path) -> io::Result<Option<Vec<u8>>> {
    Ok(read_unless_damaged(disk, path)?.filter(|bytes| is_intact::<T>(bytes)))
}

fn is_intact<T: DeserializeOwned>(bytes: &[u8]) -> bool {
    let text = String::from_utf8_lossy(bytes);
    match text.strip_prefix(HEAD).and_then(|it| it.split_once(',')) {
        Some((_, fields)) => with_checksum(fields).as_bytes() == bytes,
        None => serde_json::from_slice::<T>(bytes).is_ok(),
    }
}

fn with_checksum(fields: &str) -> String {
    let [a, b, c, d, ..] = Sha256::digest(fields.as_bytes());
    format!("{HEAD}{:08x}\",{fields}", u32::from_be_bytes([a, b, c, d]))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::env::disk_memory::MemoryDisk;

    #[derive(Debug, PartialEq, Serialize, serde::Deserialize)]
    struct Fact {
        number: u64,
    }

    fn fact(disk: &MemoryDisk, path: &Path) -> Fact {
        serde_json::from_slice(&read::<Fact>(disk, path).unwrap().unwrap()).unwrap()
    }

    #[test]
    fn any_flipped_bit_in_either_copy_is_mended() {
        let (disk, path) = (MemoryDisk::default(), Path::new("/fact.json"));
        write(&disk, path, &Fact { number: 1234 }).unwrap();
        let whole = disk.bytes(path).unwrap();
        for damaged in [path, &copy_of(path)] {
            for bit in 0..whole.len() as u64 * 8 {
                disk.flip(damaged, bit / 8, 1 << (bit % 8)).unwrap();
                mend(&disk, path, &fact(&disk, path)).unwrap();
                assert_eq!(disk.bytes(damaged).unwrap(), whole, "bit {bit}");
            }
        }
    }

    #[test]
    fn file_that_an_older_release_rewrote_wins_over_the_copy() {
        let (disk, path) = (MemoryDisk::default(), Path::new("/fact.json"));
        write(&disk, path, &Fact { number: 1 }).unwrap();
        write_file_durably(&disk, path, br#"{"number": 2}"#).unwrap();
        assert!(!mend(&disk, path, &fact(&disk, path)).unwrap());
        disk.remove_file(path).unwrap();
        assert_eq!(fact(&disk, path), Fact { number: 2 });
    }
}
