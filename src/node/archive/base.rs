//! Uploads a base backup: the full backup that each chapter of the archive starts from.

use crate::Backup;
use bytes::Bytes;
use quorate_archive::{ArchiveLine, Bucket, Encryptor, Keys, Point, names};
use quorate_base::env::tasks::TaskSet;
use quorate_raft::RateLimit;
use tokio::time::{Instant, sleep_until};

/// S3 allows 10,000 parts per upload, so a base backup can be up to 160 GB. Some object stores require all parts but
/// the last to be the same size.
const PART_BYTES: usize = 16 << 20;
/// The upload is rate-limited, because it shares this member's uplink with Raft's heartbeats.
const BYTES_PER_SECOND: u64 = 32 << 20;

/// The base that is being uploaded in the background, if any. Dropping this cancels it.
#[derive(Default)]
pub(super) struct Upload {
    task: TaskSet<anyhow::Result<u64>>,
    is_urgent: bool,
}

impl Upload {
    pub(super) fn start(
        &mut self,
        is_urgent: bool,
        upload: impl Future<Output = anyhow::Result<u64>> + Send + 'static,
    ) {
        self.is_urgent = is_urgent;
        self.task.spawn(upload);
    }

    pub(super) fn is_running(&self) -> bool {
        !self.task.is_empty()
    }

    /// Whether a restore may depend on this base, so that a member that stops should wait for it.
    pub(super) fn is_urgent(&self) -> bool {
        self.is_urgent && self.is_running()
    }

    /// Waits for the upload to end, and returns the base's size. Returns `None` if no upload is running. Safe to
    /// cancel.
    pub(super) async fn ended(&mut self) -> Option<anyhow::Result<u64>> {
        let joined = self.task.join_next().await?;
        Some(joined.unwrap_or_else(|error| Err(error.into())))
    }
}

/// Returns the size of the uploaded base. It is encrypted unless `keys` is empty.
pub(super) async fn upload(
    bucket: &Bucket,
    (line, chapter): (ArchiveLine, Point),
    backup: Backup,
    keys: &Keys,
) -> anyhow::Result<u64> {
    let bytes = send(bucket, &names::base(line, chapter), backup, keys).await?;
    if let Err(error) = bucket.renew_origin(line, chapter).await {
        tracing::warn!(%error, "cannot upload the timeline's origin again");
    }
    Ok(bytes)
}

async fn send(bucket: &Bucket, path: &str, backup: Backup, keys: &Keys) -> anyhow::Result<u64> {
    let mut parts = Parts {
        backup,
        encryptor: keys.encryptor()?,
        rest: Bytes::new(),
    };
    let mut part = parts.next().await?;
    if part.len() < PART_BYTES {
        bucket.put_patiently(path, part.clone()).await?;
        return Ok(part.len() as u64);
    }
    let mut upload = bucket.upload(path).await?;
    let (mut pace, mut bytes) = (RateLimit::new(BYTES_PER_SECOND, Instant::now()), 0);
    let send = async {
        while !part.is_empty() {
            let due = pace.sent(part.len() as u64, Instant::now());
            bytes += part.len() as u64;
            upload.add(part).await?;
            sleep_until(due).await;
            part = parts.next().await?;
        }
        upload.complete().await?;
        Ok(bytes)
    };
    let sent = send.await;
    if sent.is_err() {
        upload.abort().await;
    }
    sent
}

struct Parts {
    backup: Backup,
    /// `None` without encryption, and after the end of the backup.
    encryptor: Option<Encryptor>,
    /// Bytes read from the backup that didn't fit into the previous upload part.
    rest: Bytes,
}

impl Parts {
    /// Returns the next upload part, or empty bytes at the end of the backup.
    async fn next(&mut self) -> std::io::Result<Bytes> {
        let mut part = Vec::new();
        while part.len() < PART_BYTES {
            if self.rest.is_empty() {
                let Some(piece) = self.next_piece().await? else {
                    break;
                };
                self.rest = piece;
            }
            let remaining = PART_BYTES - part.len();
            part.extend_from_slice(&self.rest.split_to(remaining.min(self.rest.len())));
        }
        Ok(part.into())
    }

    async fn next_piece(&mut self) -> std::io::Result<Option<Bytes>> {
        match (self.backup.next_piece().await?, &mut self.encryptor) {
            (Some(piece), Some(encryptor)) => encryptor.push(&piece.bytes).map(Some),
            (Some(piece), None) => Ok(Some(piece.bytes)),
            (None, encryptor) => encryptor.take().map(Encryptor::finish).transpose(),
        }
    }
}
