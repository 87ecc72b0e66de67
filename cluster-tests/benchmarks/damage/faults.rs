//! The kinds of file that both stores have, and what happens to them.

use super::bad_sector::BadSector;
use anyhow::{Context as _, Result};
use lab_runs::cluster::program::Program;
use quorate_fault_injection::damage::{Damage, Part};
use rand::RngExt as _;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom as _;
use std::fs;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

pub(super) const PARTS: [(Part, &str); 3] = [
    (Part::Log, "log"),
    (Part::State, "state"),
    (Part::SmallFiles, "small files"),
];

#[derive(Clone, Copy)]
pub(super) enum Fault {
    Bytes(Damage),
    ReadError,
}

impl Fault {
    pub(super) fn all() -> impl Iterator<Item = Self> {
        Damage::ALL
            .map(Self::Bytes)
            .into_iter()
            .chain([Self::ReadError])
    }

    /// Applies the fault at a random used byte of `part`, and returns a description. Files are weighted by their used
    /// bytes, except that small files are all equally likely.
    pub(super) fn strike(
        self,
        program: Program,
        data_dir: &Path,
        part: Part,
        random: &mut StdRng,
    ) -> Result<(String, Option<BadSector>)> {
        let (dir, mut used) = (data_dir.join("member"), Vec::new());
        for path in files(program, &dir, part)? {
            used.extend(used_bytes(&fs::read(&path)?).map(|it| (path, it as u64)));
        }
        let chosen =
            used.choose_weighted(random, |it| if part == Part::SmallFiles { 1 } else { it.1 });
        let (path, bytes) = chosen.with_context(|| format!("{program} has nothing in {part}"))?;
        let (name, at, bit) = (
            path.strip_prefix(&dir)?,
            random.random_range(0..*bytes),
            random.random_range(0..8),
        );
        if let Self::Bytes(damage) = self {
            damage.apply(path, at, bit)?;
            return Ok((damage.describe(name, at, bit), None));
        }
        // A snapshot shares its tables with the state, so it has the same bad sector.
        let (mut names, inode) = (Part::Snapshot.files(&dir)?, path.metadata()?.ino());
        names.retain(|it| it.metadata().is_ok_and(|it| it.ino() == inode));
        names.push(path.clone());
        let sector = BadSector::at(&names, at, data_dir.with_extension("disk"))?;
        Ok((
            format!(
                "the block with byte {at} of member/{} unreadable",
                name.display()
            ),
            Some(sector),
        ))
    }
}

/// The length without trailing zeros, which don't count because both stores preallocate. `None` if all bytes are zero.
fn used_bytes(bytes: &[u8]) -> Option<usize> {
    const ZEROS: [u8; 4096] = [0; 4096];
    let blank = bytes
        .rchunks(ZEROS.len())
        .take_while(|it| **it == ZEROS)
        .count();
    bytes[..bytes.len() - blank * ZEROS.len()]
        .iter()
        .rposition(|it| *it != 0)
        .map(|it| it + 1)
}

fn files(program: Program, dir: &Path, part: Part) -> Result<Vec<PathBuf>> {
    let (below, suffix) = match (program, part) {
        (Program::Quorate, _) => return Ok(part.files(dir)?),
        (_, Part::Log) => ("wal", ".wal"),
        (_, Part::State) => ("snap", "/db"),
        (_, Part::SmallFiles | Part::Snapshot) => ("snap", ".snap"),
    };
    let mut paths = fs::read_dir(dir.join(below))?
        .map(|it| Ok(it?.path()))
        .collect::<Result<Vec<_>>>()?;
    paths.retain(|it| it.to_string_lossy().ends_with(suffix));
    paths.sort();
    Ok(paths)
}
