//! A snapshot of the old cluster in a temporary file. The file is unlinked once it is complete, so even a killed
//! process leaves no copy of the data. If the download is interrupted, the next run removes the file.

use crate::options::SnapshotFormat;
use crate::outcome::{Failure, complain};
use crate::partial_file::remove_abandoned;
use crate::session::Session;
use crate::snapshot::{self, Consistency, Wanted};
use bytes::Bytes;
use quorate_base::env::{DiskFile, Env};
use quorate_etcd_files::bbolt::{self, Rows};
use quorate_etcd_files::hash::hash_at;
use quorate_etcd_files::{EtcdError, open, sum};
use quorate_proto::adoption::{Hash, Row};
use std::io;
use std::sync::Arc;

const PREFIX: &str = "quorate-adopt-";

pub(super) struct Fetched(Arc<dyn DiskFile>);

impl Fetched {
    /// Downloads a snapshot of the old cluster. Prints the reason `why` first, because the download can take a long
    /// time.
    pub(super) async fn from(old: &Session, why: &str) -> Result<Self, Failure> {
        let (disk, dir) = (&*old.env.disk, std::env::temp_dir());
        remove_abandoned(disk, &dir, |name| name.starts_with(PREFIX));
        let path = dir.join(format!("{PREFIX}{}.db", std::process::id()));
        complain(&format!(
            "{why}: saving a snapshot of the old cluster to {}",
            path.display()
        ));
        // An older snapshot is fine, because `adopt` compares the clusters and copies the later changes.
        let wanted = Wanted {
            format: SnapshotFormat::Etcd,
            consistency: Consistency::AsInEtcd,
        };
        snapshot::fetch(old, &path, wanted).await?;
        let file = disk.open_to_read(&path);
        let file = disk.remove_file(&path).and(file);
        Ok(Self(file.map_err(|error| failed(&error))?.into()))
    }

    /// Verifies the file's checksum.
    pub(super) async fn verify(&self, env: &Env) -> Result<(), Failure> {
        self.scan(env, |file| sum(file, &open(file)?, true).map(drop))
            .await
    }

    /// Whether a cluster with this hash holds the beginning of the file's history. `None` if the file is older than that
    /// cluster.
    pub(super) async fn begins_with(&self, copy: Hash, env: &Env) -> Result<Option<bool>, Failure> {
        let compare =
            move |file: &dyn DiskFile| match hash_at(&open(file)?, copy.revision, copy.compacted) {
                Ok((hash, _)) => Ok(Some(hash.hash == copy.hash)),
                Err(EtcdError::History { .. }) => Ok(None),
                Err(error) => Err(error),
            };
        self.scan(env, compare).await
    }

    /// Reads the whole file. That is slow, so it runs on another thread. Otherwise it would block the renewals, and the
    /// leases and the lock would expire.
    async fn scan<T: Send + 'static>(
        &self,
        env: &Env,
        read: impl FnOnce(&dyn DiskFile) -> Result<T, EtcdError> + Send + 'static,
    ) -> Result<T, Failure> {
        let file = Arc::clone(&self.0);
        let worker = env.threads.worker("checksum");
        let worker = worker.map_err(|error| failed(&error))?;
        let done = worker.run(move || read(file.as_ref())).await;
        Ok(done.map_err(|error| failed(&error))??)
    }

    pub(super) fn file(&self) -> &dyn DiskFile {
        self.0.as_ref()
    }
}

fn failed(error: &io::Error) -> Failure {
    Failure::error(error.to_string())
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
