//! Sends a snapshot to another member: offers it, sends the files that the receiver lacks, and has it installed.
//!
//! The receiver ([`super::receive`]) keeps partly received files, so an interrupted transfer resumes where it stopped.
//! The offer includes the checksums that the files had when they were written. If the received bytes don't match, the
//! receiver rejects them, and the sender checks its own files for corruption.

use super::channel::{self, Piece, pieces};
use super::dir::SnapshotDir;
use super::label::Label;
use super::manifest::SNAPSHOT_FORMAT_VERSION;
use super::rate_limit::RateLimit;
use super::rejection::vote_to_adopt;
use super::snapshots::Snapshot;
use crate::peer::links::PeerLinks;
use crate::type_config::Vote;
use crate::wire;
use quorate_base::env::tasks::TaskSet;
use quorate_base::env::{DiskFile, Stream};
use quorate_base::mark::reached;
use quorate_proto::peer;
use std::io::{
    self,
    ErrorKind::{BrokenPipe, ConnectionReset},
};
use std::sync::Arc;
use std::time::Duration;
use tokio::io::AsyncWriteExt;
use tokio::time::{Instant, sleep_until, timeout};
use tonic::{Code, Status};

/// The rate limit for sending a snapshot. It is four times that of a backup, because the cluster is one member short
/// until the snapshot arrives.
const BYTES_PER_SECOND: u64 = 1 << 30;
/// Bytes sent at a time. Pieces are large because each one has to wait to be scheduled on Raft's thread, which can be
/// slow.
const PIECE_BYTES: u64 = 4 << 20;
/// The timeout for calls during which the receiver reads its disk: the offer, which checks what an earlier transfer
/// left behind, and the install after the last byte has been sent.
const READING_TIMEOUT: Duration = Duration::from_secs(120);

/// Sends a snapshot. Returns the receiver's vote, which may be higher than the sender's.
pub(crate) async fn send(
    links: PeerLinks,
    vote: Vote,
    snapshot: Snapshot,
    stall: Duration,
) -> Result<Vote, Status> {
    let mut client = links.control.clone();
    let label = Label::of(&snapshot.meta);
    let dir = snapshot.snapshot;
    // The receiver will need the entries after the snapshot. Registering the transfer makes housekeeping keep them in
    // the log.
    let _transfer = dir
        .transfers()
        .begin(label.last.map_or(0, |last| last.index));
    let offer = offer(&dir, &label, vote).await?;
    let answer = within(READING_TIMEOUT, client.offer_snapshot(offer))
        .await?
        .into_inner();
    if let Some(higher) = answer.vote {
        let higher = wire::vote_from_proto(Some(higher)).map_err(internal)?;
        return vote_to_adopt(&vote, &higher)
            .ok_or_else(|| Status::unavailable("the member is saving a vote"));
    }
    let ticket = answer.ticket;
    let mut tasks = TaskSet::new();
    let connection = Box::pin(channel::open(&links, &answer, &mut tasks)).await;
    let connection = connection.map_err(internal)?;
    reached("snapshot-sending");
    let _sending = dir.transfers().sends_files();
    let files = send_files(&dir, &answer.held_bytes, connection, stall);
    let call = client.install_snapshot(peer::SnapshotInstall {
        ticket,
        vote: Some(wire::vote_to_proto(&vote)),
    });
    tokio::pin!(call);
    let receipt = tokio::select! {
        // If the response arrives before the last byte is sent, it can only be a rejection.
        receipt = &mut call => receipt,
        sent = files => match sent {
            Ok(()) => within(READING_TIMEOUT, call).await,
            // The receiver closed the connection. Its response to the call gives the reason.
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
/// Fails with `TimedOut` if the receiver accepts nothing for as long as `stall`.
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
