//! Sends a snapshot to another member: offer it, send the files that are missing there, install.
//!
//! The receiver ([`super::receive`]) keeps half-received files, so an interrupted transfer resumes
//! where it stopped. The offer has the checksums that the files had when they were written: if
//! other bytes arrive, the receiver refuses them, and the sender looks for damage in its own files.

use super::channel::{self, Piece, pieces};
use super::dir::SnapshotDir;
use super::label::Label;
use super::manifest::SNAPSHOT_FORMAT_VERSION;
use super::rate_limit::RateLimit;
use super::snapshots::Snapshot;
use crate::env::{DiskFile, Stream};
use crate::proto::peer;
use crate::raft::peer::links::PeerLinks;
use crate::raft::type_config::Vote;
use crate::raft::wire;
use std::io::{
    self,
    ErrorKind::{BrokenPipe, ConnectionReset},
};
use std::sync::Arc;
use std::time::Duration;
use tokio::io::AsyncWriteExt;
use tokio::time::{Instant, sleep_until, timeout};
use tonic::{Code, Status};

/// Four times the rate of a backup: until the snapshot arrives the cluster has one member less.
const BYTES_PER_SECOND: u64 = 1 << 30;
/// Bytes sent at a time. Each next piece waits for a turn of Raft's thread, which may take long.
const PIECE_BYTES: u64 = 4 << 20;
/// For calls during which the receiver reads its disk: the offer (it checks what an earlier
/// transfer left) and, after the last byte, the install.
const READING_TIMEOUT: Duration = Duration::from_secs(120);

/// Sends a snapshot. Returns the receiver's vote, which may be a higher one.
pub(in crate::raft) async fn send(
    links: PeerLinks,
    vote: Vote,
    snapshot: Snapshot,
    stall: Duration,
) -> Result<Vote, Status> {
    let mut client = links.control;
    let label = Label::of(&snapshot.meta);
    let dir = snapshot.snapshot;
    // The receiver will need the entries that follow: housekeeping keeps them in the log.
    let _transfer = dir
        .transfers()
        .begin(label.last.map_or(0, |last| last.index));
    let offer = offer(&dir, &label, vote).await?;
    let answer = within(READING_TIMEOUT, client.offer_snapshot(offer))
        .await?
        .into_inner();
    if let Some(higher) = answer.vote {
        return wire::vote_from_proto(Some(higher)).map_err(internal);
    }
    let ticket = answer.ticket;
    let connection = channel::open(&links.dialler, ticket).await;
    let connection = connection.map_err(internal)?;
    let files = send_files(&dir, &answer.held_bytes, connection, stall);
    let call = client.install_snapshot(peer::SnapshotInstall {
        ticket,
        vote: Some(wire::vote_to_proto(&vote)),
    });
    tokio::pin!(call);
    let receipt = tokio::select! {
        // Before the last byte only a refusal can come.
        receipt = &mut call => receipt,
        sent = files => match sent {
            Ok(()) => within(READING_TIMEOUT, call).await,
            // The receiver hung up; its answer to the call says why.
            Err(error) if matches!(error.kind(), BrokenPipe | ConnectionReset) => {
                within(stall, call).await.and(Err(internal(error)))
            }
            Err(error) => Err(internal(error)),
        }
    };
    if let Err(status) = &receipt
        && status.code() == Code::DataLoss
    {
        let sent = dir.clone();
        let looked = dir.worker().run(move || sent.look_for_damage()).await;
        looked.and_then(|looked| looked).map_err(internal)?;
    }
    wire::vote_from_proto(receipt?.into_inner().vote).map_err(internal)
}

pub(super) async fn offer(
    dir: &SnapshotDir,
    label: &Label,
    vote: Vote,
) -> Result<peer::SnapshotOffer, Status> {
    let whole = dir.clone();
    let sums = dir
        .worker()
        .run(move || whole.checksums().map(<[u32]>::to_vec))
        .await;
    let sums = sums.and_then(|sums| sums).map_err(internal)?;
    let files = dir
        .files()
        .iter()
        .zip(sums)
        .map(|(file, crc32c)| peer::SnapshotFile {
            name: file.name.clone(),
            bytes: file.bytes,
            crc32c,
        });
    let (membership_position, membership) = label.membership.clone().unzip();
    Ok(peer::SnapshotOffer {
        format_version: SNAPSHOT_FORMAT_VERSION,
        snapshot_id: dir.id().to_owned(),
        last: label.last.map(wire::position_to_proto),
        membership: membership.unwrap_or_default(),
        membership_position: membership_position.map(wire::position_to_proto),
        files: files.collect(),
        vote: Some(wire::vote_to_proto(&vote)),
    })
}

/// Sends everything that the receiver does not have yet.
///
/// # Errors
/// A file cannot be read, or the receiver hung up, or accepts nothing for as long as `stall`.
pub(super) async fn send_files(
    dir: &SnapshotDir,
    held: &[u64],
    mut to: Stream,
    stall: Duration,
) -> io::Result<()> {
    let mut limit = RateLimit::new(BYTES_PER_SECOND, Instant::now());
    // A file stays open from one piece to the next, so that the kernel sees a sequential read and
    // reads ahead.
    let mut open: Option<(usize, Arc<dyn DiskFile>)> = None;
    for Piece { file, range } in pieces(dir.files(), held, PIECE_BYTES) {
        let same = open.take_if(|(number, _)| *number == file);
        let (_, from) = match same {
            Some(same) => open.insert(same),
            None => {
                let whole = dir.clone();
                let opened = dir.worker().run(move || whole.open_listed(file)).await??;
                open.insert((file, opened.into()))
            }
        };
        let bytes = range.end - range.start;
        to = to.send_file(from, range, (dir.worker(), stall)).await?;
        sleep_until(limit.sent(bytes, Instant::now())).await;
    }
    to.shutdown().await
}

async fn within<T>(
    limit: Duration,
    call: impl Future<Output = Result<T, Status>>,
) -> Result<T, Status> {
    timeout(limit, call)
        .await
        .map_err(|_| Status::deadline_exceeded("peer request timed out"))?
}

fn internal(error: impl std::fmt::Display) -> Status {
    Status::internal(format!("snapshot: {error}"))
}
