//! Damages the files of a member that is down.

use rand::RngExt;
use rand::seq::IndexedRandom;
use serde::{Deserialize, Serialize};
use std::fmt;
use std::fs::{self, OpenOptions};
use std::io;
use std::ops::Range;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

const BLOCK_BYTES: u64 = 4096;

/// A part of a member's data directory.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Part {
    Log,
    State,
    /// All snapshot files. Their tables are hard links to the state's.
    Snapshot,
    /// The identity, the peers, the vote and the like.
    SmallFiles,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Damage {
    Flip,
    ZeroBlock,
    Truncate,
    Delete,
}

impl Part {
    pub const ALL: [Self; 4] = [Self::Log, Self::State, Self::Snapshot, Self::SmallFiles];

    /// Whether it includes the file at this path below `member`.
    pub fn includes(self, path: &Path) -> bool {
        let path = path.to_string_lossy();
        let has = |texts: &[&str]| texts.iter().any(|it| path.contains(it));
        match self {
            Self::Log => path.starts_with("log/") && has(&[".seg", ".log"]),
            Self::State => path.starts_with("state-") && has(&[".sst", "MANIFEST", "CURRENT"]),
            Self::Snapshot => path.starts_with("snapshot/"),
            Self::SmallFiles => {
                !has(&["/"]) && has(&[".json", "state.current", "vote", "seal", "committed"])
            }
        }
    }

    /// Its files that aren't empty, sorted.
    pub fn files(self, member_dir: &Path) -> io::Result<Vec<PathBuf>> {
        let (mut found, mut dirs) = (Vec::new(), vec![member_dir.to_owned()]);
        while let Some(dir) = dirs.pop() {
            // A running member's temporary files can vanish at any moment.
            let entries = match fs::read_dir(&dir) {
                Err(error) if error.kind() == io::ErrorKind::NotFound && dir != member_dir => {
                    continue;
                }
                entries => entries?,
            };
            for entry in entries {
                let path = entry?.path();
                let metadata = match fs::symlink_metadata(&path) {
                    Err(error) if error.kind() == io::ErrorKind::NotFound => continue,
                    metadata => metadata?,
                };
                if metadata.is_dir() {
                    dirs.push(path);
                } else if metadata.len() > 0
                    && path
                        .strip_prefix(member_dir)
                        .is_ok_and(|it| self.includes(it))
                {
                    found.push(path);
                }
            }
        }
        found.sort();
        Ok(found)
    }
}

impl Damage {
    pub const ALL: [Self; 4] = [Self::Flip, Self::ZeroBlock, Self::Truncate, Self::Delete];

    /// Damages a random file of `part`, and says how. Returns `None` if there is no such file.
    pub fn strike(
        self,
        member_dir: &Path,
        part: Part,
        random: &mut impl RngExt,
    ) -> io::Result<Option<String>> {
        let Some(path) = part.files(member_dir)?.choose(random).cloned() else {
            return Ok(None);
        };
        let (at, bit) = spot(&fs::read(&path)?, random);
        self.apply(&path, at, bit)?;
        Ok(Some(self.describe(
            path.strip_prefix(member_dir).unwrap_or(&path),
            at,
            bit,
        )))
    }

    pub fn apply(self, path: &Path, at: u64, bit: u32) -> io::Result<()> {
        let file = OpenOptions::new().read(true).write(true).open(path)?;
        match self {
            Self::Flip => {
                let mut byte = [0];
                file.read_exact_at(&mut byte, at)?;
                file.write_all_at(&[byte[0] ^ 1 << bit], at)
            }
            Self::ZeroBlock => {
                let block = block(at, file.metadata()?.len());
                file.write_all_at(&vec![0; block.clone().count()], block.start)
            }
            Self::Truncate => file.set_len(at),
            Self::Delete => fs::remove_file(path),
        }
    }

    pub fn describe(self, name: &Path, at: u64, bit: u32) -> String {
        let name = format!("member/{}", name.display());
        match self {
            Self::Flip => format!("bit {bit} of byte {at} of {name} flipped"),
            Self::ZeroBlock => format!("the block with byte {at} of {name} zeroed"),
            Self::Truncate => format!("{name} cut off at byte {at}"),
            Self::Delete => format!("{name} deleted"),
        }
    }
}

/// Flips a bit of a log record, which the next start is certain to notice. Only Quorate has such a log.
pub fn flip_record(member_dir: &Path, random: &mut impl RngExt) -> io::Result<()> {
    // Use the start of the oldest segment. That segment always has records, but if it was recycled, its later part can
    // hold stale ones.
    let oldest = Part::Log
        .files(member_dir)?
        .into_iter()
        .next()
        .ok_or(io::ErrorKind::NotFound)?;
    let bytes = (0..).zip(fs::read(&oldest)?).take(1 << 16);
    let used = Vec::from_iter(bytes.filter(|(at, byte)| *at >= BLOCK_BYTES && *byte != 0));
    let (at, _) = used.choose(random).ok_or(io::ErrorKind::NotFound)?;
    Damage::Flip.apply(&oldest, *at, 0)
}

/// A random byte and bit. Trailing zeros don't count, because most of a segment is preallocated.
pub fn spot(bytes: &[u8], random: &mut impl RngExt) -> (u64, u32) {
    let last = bytes.iter().rposition(|byte| *byte != 0).unwrap_or(0);
    (
        random.random_range(0..=last as u64),
        random.random_range(0..8),
    )
}

/// The disk block that holds byte `at` of a file of this length.
pub fn block(at: u64, length: u64) -> Range<u64> {
    let start = at - at % BLOCK_BYTES;
    start..length.min(start + BLOCK_BYTES)
}

impl fmt::Display for Part {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str(match self {
            Self::Log => "its log",
            Self::State => "its state",
            Self::Snapshot => "its snapshot",
            Self::SmallFiles => "its small files",
        })
    }
}

impl fmt::Display for Damage {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str(match self {
            Self::Flip => "a bit flips in",
            Self::ZeroBlock => "a block is zeroed in",
            Self::Truncate => "the end is cut off",
            Self::Delete => "a file is deleted from",
        })
    }
}
