//! Finds the log's segment files, whose names give their order. Other files are ignored, such as the preallocated next
//! segment and backups left by a repair.

use super::Error;
use quorate_base::env::Disk;
use std::path::{Path, PathBuf};

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Segment {
    pub path: PathBuf,
    /// The index of the segment's first entry, or 0 for the log's very first segment.
    pub begins: u64,
}

/// Returns the segments with the entries after index `after`, in order. etcd would start from the same segment.
pub(super) fn find(disk: &dyn Disk, dir: &Path, after: u64) -> Result<Vec<Segment>, Error> {
    let no_log = || Error::NoLog {
        dir: dir.display().to_string(),
    };
    let names = disk.list(dir).map_err(|source| Error::Io {
        file: dir.display().to_string(),
        source,
    })?;
    let mut found: Vec<(u64, Segment)> = names
        .iter()
        .filter_map(|name| {
            let (number, begins) = numbers(name, ".wal")?;
            let path = dir.join(name);
            Some((number, Segment { path, begins }))
        })
        .collect();
    found.sort_by_key(|(number, _)| *number);
    for pair in found.windows(2) {
        if let [(number, _), (next, segment)] = pair
            && number.checked_add(1) != Some(*next)
        {
            return Err(Error::Missing {
                next: segment.path.display().to_string(),
            });
        }
    }
    let first = found
        .iter()
        .rposition(|(_, segment)| segment.begins <= after);
    let oldest = found.first().ok_or_else(no_log)?;
    let first = first.ok_or(Error::Gap {
        begins: oldest.1.begins.saturating_sub(1),
        after,
    })?;
    Ok(found
        .into_iter()
        .skip(first)
        .map(|(_, segment)| segment)
        .collect())
}

/// Parses the two 16-digit hexadecimal numbers in a file name.
pub(super) fn numbers(name: &str, ending: &str) -> Option<(u64, u64)> {
    let (first, second) = name.strip_suffix(ending)?.split_once('-')?;
    let number = |digits: &str| {
        let is_number = digits.len() == 16 && digits.bytes().all(|byte| byte.is_ascii_hexdigit());
        is_number.then(|| u64::from_str_radix(digits, 16).ok())?
    };
    Some((number(first)?, number(second)?))
}
