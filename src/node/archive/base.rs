//! Uploads a backup as the base of a chapter.

use crate::archive::Bucket;
use crate::node::Backup;
use crate::raft::RateLimit;
use bytes::Bytes;
use tokio::time::{Instant, sleep_until};

/// S3 takes 10,000 parts, so a base can have 160 GB. Some stores require all parts but the last to be the same size.
const PART_BYTES: usize = 16 << 20;
/// Heartbeats share the uplink.
const BYTES_PER_SECOND: u64 = 32 << 20;

/// Returns its size.
pub(super) async fn upload(bucket: &Bucket, path: &str, backup: Backup) -> anyhow::Result<u64> {
    let mut parts = Parts {
        backup,
        rest: Bytes::new(),
    };
    let mut part = parts.next().await?;
    if part.len() < PART_BYTES {
        bucket.put(path, part.clone()).await?;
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
    /// The end of a piece that didn't fit into the last part.
    rest: Bytes,
}

impl Parts {
    /// Empty at the end.
    async fn next(&mut self) -> std::io::Result<Bytes> {
        let mut part = Vec::new();
        while part.len() < PART_BYTES {
            if self.rest.is_empty() {
                let Some(piece) = self.backup.next_piece().await? else {
                    break;
                };
                self.rest = piece.bytes;
            }
            let room = PART_BYTES - part.len();
            part.extend_from_slice(&self.rest.split_to(room.min(self.rest.len())));
        }
        Ok(part.into())
    }
}
