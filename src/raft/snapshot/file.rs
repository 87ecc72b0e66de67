//! The files of a snapshot.

use quorate_base::env::Disk;
use serde::{Deserialize, Serialize};
use std::io;
use std::path::Path;

/// The directory of the checkpoint, inside the snapshot's directory.
pub(super) const DATA: &str = "data";

/// One file of a snapshot.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SnapshotFile {
    pub name: String,
    pub bytes: u64,
}

impl SnapshotFile {
    /// Lists the files of a checkpoint.
    pub(super) fn list(disk: &dyn Disk, data: &Path) -> io::Result<Vec<Self>> {
        let mut files = Vec::new();
        for name in disk.list(data)? {
            let bytes = disk.open(&data.join(&name))?.len()?;
            files.push(Self { name, bytes });
        }
        Ok(files)
    }
}
