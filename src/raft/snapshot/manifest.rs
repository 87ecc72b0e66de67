//! `manifest.json`, which marks a directory as a snapshot. It holds the format version, the label
//! and the list of files.

use super::file::{DATA, SnapshotFile};
use super::label::Label;
use quorate_base::env::Disk;
use quorate_base::env::disk::{read_unless_damaged, write_file_durably};
use quorate_base::types::Position;
use quorate_store::mvcc::Membership;
use quorate_store::storage::is_flipped_version;
use serde::{Deserialize, Serialize};
use std::io;
use std::path::{Path, PathBuf};

/// Raised when the meaning of a snapshot's files changes. Version 1 held a state in format 1 (`storage::format`), which
/// this build can still read.
///
/// Some numbers must be skipped when raising it: see [`is_flipped_version`].
pub(super) const SNAPSHOT_FORMAT_VERSION: u32 = 2;
pub(super) const OLDEST_SNAPSHOT_FORMAT: u32 = 1;

const NAME: &str = "manifest.json";

#[derive(Serialize, Deserialize)]
pub(super) struct Manifest {
    format_version: u32,
    pub(super) id: String,
    /// (term, index)
    last: Option<(u64, u64)>,
    membership: Option<(u64, u64, Vec<u8>)>,
    pub(super) files: Vec<SnapshotFile>,
}

impl Manifest {
    pub(super) fn new(id: String, label: &Label, files: Vec<SnapshotFile>) -> Self {
        let membership = label.membership.as_ref();
        Self {
            format_version: SNAPSHOT_FORMAT_VERSION,
            id,
            last: label.last.map(|last| (last.term, last.index)),
            membership: membership.map(|(at, bytes)| (at.term, at.index, bytes.to_vec())),
            files,
        }
    }

    pub(super) fn label(&self) -> Label {
        let membership = self.membership.as_ref();
        Label {
            last: self.last.map(|(term, index)| Position { term, index }),
            membership: membership.map(|(term, index, bytes)| {
                let (term, index) = (*term, *index);
                (Position { term, index }, bytes.clone().into())
            }),
        }
    }

    pub(super) fn write(&self, disk: &dyn Disk, dir: &Path) -> io::Result<()> {
        let bytes = serde_json::to_vec_pretty(self).map_err(io::Error::other)?;
        write_file_durably(disk, &dir.join(NAME), &bytes)
    }

    /// Returns `None` if the manifest is missing or corrupt, which makes the snapshot unusable.
    ///
    /// A manifest written by a newer build is an error.
    pub(super) fn read(disk: &dyn Disk, dir: &Path) -> io::Result<Option<Self>> {
        let path = dir.join(NAME);
        let Some(bytes) = read_unless_damaged(disk, &path)? else {
            return Ok(None);
        };
        refuse_newer(&bytes, &path)?;
        match serde_json::from_slice(&bytes) {
            Ok(manifest) => Ok(Some(manifest)),
            Err(error) => {
                tracing::warn!(path = %path.display(), %error, "ignoring damaged snapshot");
                Ok(None)
            }
        }
    }
}

/// Fails if a snapshot was written by a newer build. Modifies nothing. A corrupt manifest isn't an
/// error, because the snapshot can be rebuilt from the state.
pub(crate) fn check_formats(disk: &dyn Disk, snapshots: &Path) -> io::Result<()> {
    if !disk.exists(snapshots)? {
        return Ok(());
    }
    for name in disk.list(snapshots)? {
        if !is_snapshot_dir(disk, snapshots, &name) {
            continue;
        }
        let path = snapshots.join(name).join(NAME);
        if let Some(bytes) = read_unless_damaged(disk, &path)? {
            refuse_newer(&bytes, &path)?;
        }
    }
    Ok(())
}

/// The data directory of each snapshot, and its membership if the manifest is readable. Modifies nothing.
pub(crate) fn snapshots_in(
    disk: &dyn Disk,
    snapshots: &Path,
) -> io::Result<Vec<(PathBuf, Option<Membership>)>> {
    let names = if disk.exists(snapshots)? {
        disk.list(snapshots)?
    } else {
        Vec::new()
    };
    let dirs = names
        .iter()
        .filter(|it| is_snapshot_dir(disk, snapshots, it));
    let found = dirs.map(|name| snapshots.join(name)).map(|dir| {
        let manifest = Manifest::read(disk, &dir).ok().flatten();
        (
            dir.join(DATA),
            manifest.and_then(|it| it.label().membership),
        )
    });
    Ok(found.collect())
}

/// The position of the snapshot whose state is in `data`, unless its manifest is damaged.
pub(crate) fn position_of(disk: &dyn Disk, data: &Path) -> Option<Position> {
    Manifest::read(disk, data.parent()?).ok()??.label().last
}

/// Tells a snapshot from what operators, file managers and the file system itself leave in `snapshots`.
pub(super) fn is_snapshot_dir(disk: &dyn Disk, snapshots: &Path, name: &str) -> bool {
    let is_number = |part| u64::from_str_radix(part, 16).is_ok();
    name.split('-').map(is_number).eq([true; 3]) && disk.list(&snapshots.join(name)).is_ok()
}

fn refuse_newer(bytes: &[u8], path: &Path) -> io::Result<()> {
    #[derive(Deserialize)]
    struct VersionOnly {
        format_version: u32,
    }
    match serde_json::from_slice::<VersionOnly>(bytes) {
        // A version that is one bit away from ours is damage, not a newer format. It is safe to accept, because every
        // start compares the rest of the manifest with the files.
        Ok(it) if is_flipped_version(it.format_version.into(), SNAPSHOT_FORMAT_VERSION.into()) => {
            Ok(())
        }
        Ok(version) if version.format_version > SNAPSHOT_FORMAT_VERSION => {
            Err(io::Error::other(format!(
                "{} has format {}, newer than this version supports (up to {SNAPSHOT_FORMAT_VERSION})",
                path.display(),
                version.format_version
            )))
        }
        Ok(_) | Err(_) => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn flipped_bit_does_not_look_like_a_newer_version() {
        let text = |version| format!("{{\"format_version\": {version},\n\"id\": 1}}").into_bytes();
        assert!(refuse_newer(&text(4), Path::new(NAME)).is_err());
        let intact = text(SNAPSHOT_FORMAT_VERSION);
        for bit in 0..intact.len() * 8 {
            let mut bytes = intact.clone();
            bytes[bit / 8] ^= 1 << (bit % 8);
            refuse_newer(&bytes, Path::new(NAME)).unwrap();
        }
    }
}
