//! A snapshot of the old cluster in a file, for as long as it is needed.

use crate::backup::etcd::EtcdError;
use crate::bbolt::{self, Rows};
use crate::ctl::options::SnapshotFormat;
use crate::ctl::outcome::{Failure, complain};
use crate::ctl::session::Session;
use crate::ctl::snapshot;
use crate::env::{Disk, DiskFile};
use crate::proto::adoption::Row;
use bytes::Bytes;
use std::path::PathBuf;
use std::sync::Arc;

pub(super) struct Fetched {
    path: PathBuf,
    disk: Arc<dyn Disk>,
}

impl Fetched {
    /// Says why it is needed, for it may take long.
    pub(super) async fn from(old: &Session, why: &str) -> Result<Self, Failure> {
        let name = format!("quorate-adopt-{}.db", std::process::id());
        let fetched = Self {
            path: std::env::temp_dir().join(name),
            disk: Arc::clone(&old.env.disk),
        };
        let path = fetched.path.display();
        complain(&format!(
            "{why}: saving a snapshot of the old cluster to {path}"
        ));
        snapshot::fetch(old, &fetched.path, SnapshotFormat::Etcd).await?;
        Ok(fetched)
    }

    pub(super) fn open(&self) -> Result<Box<dyn DiskFile>, Failure> {
        let file = self.disk.open_to_read(&self.path);
        file.map_err(|error| Failure::error(error.to_string()))
    }
}

impl Drop for Fetched {
    fn drop(&mut self) {
        for path in [&self.path, &snapshot::part(&self.path)] {
            // One of them is not there.
            self.disk.remove_file(path).unwrap_or_default();
        }
    }
}

/// The current row, as the `Fill` call takes it.
pub(super) fn row(rows: &Rows<'_>) -> Row {
    Row {
        key: Bytes::copy_from_slice(rows.key()),
        value: Bytes::copy_from_slice(rows.value()),
    }
}

impl From<EtcdError> for Failure {
    fn from(error: EtcdError) -> Self {
        Self::error(format!("cannot read the old cluster's snapshot: {error}"))
    }
}

impl From<bbolt::Error> for Failure {
    fn from(error: bbolt::Error) -> Self {
        EtcdError::from(error).into()
    }
}
