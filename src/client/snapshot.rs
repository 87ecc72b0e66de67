//! Opens a backup stream.

use super::backoff::Backoff;
use super::calls::maintenance;
use super::error::{ClientError, is_from_member};
use super::link::unless;
use super::reason::Reason;
use super::retry::{Client, READ_TRIES_MAX};
use quorate_base::types::OWN_FORMAT;
use quorate_proto::etcdserverpb::{SnapshotRequest, SnapshotResponse};
use tokio::time::{Instant, sleep};
use tonic::metadata::MetadataValue;
use tonic::{Code, Streaming};

/// The metadata key with which a client accepts a backup from a member that has had no quorum since it started.
pub const STALE_BACKUP: &str = "quorate-stale-backup";

impl Client {
    /// Streams a backup in Quorate's own format, without a deadline.
    pub async fn snapshot(&self) -> Result<Streaming<SnapshotResponse>, ClientError> {
        self.backup(true, false).await
    }

    /// Streams a backup in etcd's format, unless some members are too old to support it.
    pub async fn etcd_snapshot(&self) -> Result<Streaming<SnapshotResponse>, ClientError> {
        self.backup(false, false).await
    }

    #[doc(hidden)]
    pub async fn backup(
        &self,
        is_own: bool,
        accepts_stale: bool,
    ) -> Result<Streaming<SnapshotResponse>, ClientError> {
        let (mut refusals, mut backoff, began) = (0, Backoff::default(), Instant::now());
        loop {
            let identity = self.wait_for_identity().await?;
            let (connection, link) = self.reach(began).await?;
            let mut request = identity.signed(SnapshotRequest {});
            for (key, is_set) in [(OWN_FORMAT, is_own), (STALE_BACKUP, accepts_stale)] {
                if is_set {
                    let metadata = request.metadata_mut();
                    metadata.insert(key, MetadataValue::from_static("1"));
                }
            }
            let mut maintenance = maintenance(link.channel.clone())
                .max_decoding_message_size(self.response_bytes_max);
            match unless(link.fails_call(), maintenance.snapshot(request)).await {
                Ok(response) => return Ok(response.into_inner()),
                Err(status) if !is_from_member(&status) => {
                    self.observe(&connection, &link, &status);
                }
                Err(status) => {
                    self.observe(&connection, &link, &status);
                    refusals += 1;
                    let may_pass = status.code() == Code::Unavailable
                        || self.has_another(&identity, Reason::parse(status.message()));
                    if refusals == READ_TRIES_MAX || !may_pass {
                        return Err(connection.refusal(status));
                    }
                }
            }
            sleep(backoff.next(self.randomness())).await;
        }
    }
}
