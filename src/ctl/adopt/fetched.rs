//! A snapshot of the old cluster in a temporary file, which is removed on drop.

use crate::options::SnapshotFormat;
use crate::outcome::{Failure, complain};
use crate::session::Session;
use crate::snapshot;
use bytes::Bytes;
use quorate_base::env::{Disk, DiskFile};
use quorate_proto::adoption::Row;
use quorate_store::backup::etcd::EtcdError;
use quorate_store::bbolt::{self, Rows};
use std::path::PathBuf;
use std::sync::Arc;

pub(super) struct Fetched {
    path: PathBuf,
    disk: Arc<dyn Disk>,
}

impl Fetched {
    /// Downloads a snapshot of the old cluster. Prints the reason `why` first, because the download can take a long
    /// time.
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
        // Ignore errors, because the file doesn't exist if the download failed.
        self.disk.remove_file(&self.path).unwrap_or_default();
    }
}

/// Converts the cursor's current row to the format of the `Fill` call.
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
