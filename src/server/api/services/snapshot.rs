//! `Maintenance.Snapshot`: streams a backup of this member's state as of the start of the call, as fast as the client
//! reads. Learners serve it too.

use crate::api::calls::Call;
use crate::api::grpc::stream::Replies;
use crate::api::messages::{header, status as refusals};
use quorate_base::config::ETCD_STORAGE_VERSION;
use quorate_node::{BackupFailure, BackupFormat as Format};
use quorate_proto::etcdserverpb::{SnapshotRequest, SnapshotResponse};
use std::time::Duration;
use tokio::time::timeout;
use tonic::Status;

/// The call is aborted if the client stalls for this long, because an open backup ties up disk space.
const STALLED_MAX: Duration = Duration::from_secs(300);

pub(in crate::api) async fn snapshot(
    call: Call,
    _request: SnapshotRequest,
    replies: Replies,
) -> Result<(), Status> {
    let format = match call.wants_own_format {
        true => Format::Own,
        false => Format::Etcd,
    };
    let failed = |failure| match failure {
        BackupFailure::Refused(error) => refusals::failed(error, call.deadline),
        BackupFailure::Disk(_) => Status::internal(format!("quorate: {failure}")),
    };
    call.check_backup_is_current().await?;
    // The first check avoids starting a useless backup. The second catches an import that began in between.
    call.check_not_filling()?;
    let begun = call
        .node()
        .backups
        .begin(format, call.node().remarks())
        .await;
    let mut backup = begun.map_err(failed)?;
    call.check_not_filling()?;
    // In etcd's API, the first header gives the backup's point in time. Later messages have none, as in etcd 3.7.
    let mut first_header = Some(header::at(call.node(), backup.revision()));
    loop {
        let piece = backup.next_piece().await;
        let piece = piece.map_err(|error| failed(BackupFailure::Disk(error)))?;
        let Some(piece) = piece else { return Ok(()) };
        let response = SnapshotResponse {
            header: first_header.take(),
            remaining_bytes: piece.remaining,
            blob: piece.bytes,
            version: ETCD_STORAGE_VERSION.to_owned(),
        };
        match timeout(STALLED_MAX, replies.send(&response)).await {
            Ok(Ok(())) => {}
            // The client has disconnected. Returning drops the backup.
            Ok(Err(_)) => return Ok(()),
            Err(_) => {
                return Err(Status::aborted(
                    "quorate: the client stopped reading the backup",
                ));
            }
        }
    }
}
