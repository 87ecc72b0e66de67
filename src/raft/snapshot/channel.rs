//! The connection that carries a snapshot's files: their bytes and nothing else.
//!
//! The sender and receiver agree on the files beforehand, in gRPC calls: the sender offers them, and the receiver
//! responds with a ticket and how much of each file it already has. So this connection needs no framing, which in
//! HTTP/2 would cost two more copies on each side, and heartbeats don't have to share a connection with the files. etcd
//! also sends its snapshots over a separate connection.
//!
//! Open connections can outlast the ability to open new ones, for example if a certificate has expired or the name server
//! is down. The same bytes then travel in a call, because the quorum may depend on the receiver.

use super::file::SnapshotFile;
use crate::peer::calls::line;
use crate::peer::dialler::Dialler;
use crate::peer::links::{Client, Lane, PeerLinks};
use crate::peer::reversal;
use bytes::BytesMut;
use quorate_base::env::Stream;
use quorate_base::env::tasks::TaskSet;
use quorate_proto::peer::{SnapshotAnswer, SnapshotBytes};
use std::ops::Range;
use std::time::Duration;
use std::{io, iter};
use tokio::io::{AsyncReadExt, AsyncWriteExt, DuplexStream, duplex};
use tokio::sync::{mpsc, oneshot};
use tokio::time::timeout;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Status, Streaming};

/// The first bytes on a snapshot file connection. A gRPC connection begins with HTTP/2's `PRI * HT` instead.
const GREETING: [u8; 8] = *b"\0FILES 1";
/// How long a sender waits for a connection if it can use a call instead.
const DIAL_TIMEOUT: Duration = Duration::from_secs(2);
/// The most bytes in one message of that call.
const MESSAGE_BYTES: usize = 256 << 10;

/// A new connection from a peer.
pub enum PeerConnection {
    Calls(Stream),
    /// A leader's [line](mod@line).
    Heartbeats(Stream),
    /// Anything else, presumably HTTP/1.
    Http1(Stream),
    /// The files of the offer with this ticket.
    SnapshotFiles(u64, Stream),
    /// A connection that this member has ordered with this ticket.
    Reversed(u64, Stream),
}

impl PeerConnection {
    pub const SNAPSHOT_GREETING: [u8; 8] = GREETING;

    /// Finds out from the first bytes what a connection is for.
    pub async fn identify(mut stream: Stream) -> io::Result<Self> {
        let mut first = GREETING;
        stream.read_exact(&mut first).await?;
        if first == *b"PRI * HT" {
            return Ok(Self::Calls(stream.unread(first.to_vec())));
        }
        if first == line::GREETING {
            return Ok(Self::Heartbeats(stream));
        }
        if first == reversal::GREETING {
            return Ok(Self::Reversed(stream.read_u64_le().await?, stream));
        }
        if first != GREETING {
            return Ok(Self::Http1(stream.unread(first.to_vec())));
        }
        let ticket = stream.read_u64_le().await?;
        Ok(Self::SnapshotFiles(ticket, stream))
    }
}

/// Returns a stream to the receiver that gave this answer. It works as long as `tasks` is kept.
pub(super) async fn open(
    links: &PeerLinks,
    answer: &SnapshotAnswer,
    tasks: &mut TaskSet<()>,
) -> io::Result<Stream> {
    let dialled = dial(&links.dialler, answer.ticket);
    if !answer.takes_files_in_call || !links.works(Lane::Entries) {
        return dialled.await;
    }
    if let Ok(Ok(stream)) = timeout(DIAL_TIMEOUT, dialled).await {
        return Ok(stream);
    }
    let (near, far) = duplex(MESSAGE_BYTES);
    // No entries are sent to a member that needs a snapshot, so their connection is free.
    tasks.spawn(carry(links.entries.clone(), answer.ticket, far));
    Ok(Stream::new(near, "a call".to_owned()))
}

/// Sends what arrives in `pipe`. If this call fails, so does the install, which reports that.
async fn carry(mut client: Client, ticket: u64, mut pipe: DuplexStream) {
    let (sender, messages) = mpsc::channel(1);
    let feed = async move {
        let mut bytes = BytesMut::new();
        loop {
            let message = SnapshotBytes {
                ticket,
                bytes: bytes.freeze(),
            };
            bytes = BytesMut::with_capacity(MESSAGE_BYTES);
            let is_sent = sender.send(message).await.is_ok();
            if !is_sent || !pipe.read_buf(&mut bytes).await.is_ok_and(|it| it > 0) {
                return;
            }
        }
    };
    let (_, ()) = tokio::join!(client.carry_snapshot(ReceiverStream::new(messages)), feed);
}

/// The receiver's end of that call. `connected` gets the ticket and the stream, as from a new connection.
pub(crate) async fn from_call(
    mut messages: Streaming<SnapshotBytes>,
    connected: impl FnOnce(u64, Stream),
) -> Result<(), Status> {
    let Some(first) = messages.message().await? else {
        return Ok(());
    };
    let (mut near, far) = duplex(MESSAGE_BYTES);
    connected(first.ticket, Stream::new(far, "a call".to_owned()));
    while let Some(message) = messages.message().await? {
        near.write_all(&message.bytes).await?;
    }
    Ok(())
}

async fn dial(peer: &Dialler, ticket: u64) -> io::Result<Stream> {
    let mut stream = peer.dial().await?;
    let greeting = [GREETING, ticket.to_le_bytes()].concat();
    stream.write_all(&greeting).await?;
    Ok(stream)
}

/// A transfer that waits for its connection.
pub(super) struct ExpectedConnection {
    pub(super) ticket: u64,
    pub(super) waiting: oneshot::Sender<Stream>,
}

/// A part of a file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Piece {
    /// The file's index in the snapshot offer.
    pub(super) file: usize,
    pub(super) range: Range<u64>,
}

impl Piece {
    pub(super) fn bytes(&self) -> u64 {
        self.range.end - self.range.start
    }
}

/// Splits the data to send into pieces. For each file, in the order of the offer, that is everything after its first
/// `held` bytes. Pieces end at multiples of `bytes_max`, which the sender and receiver choose independently.
pub(super) fn pieces(
    files: &[SnapshotFile],
    held: &[u64],
    bytes_max: u64,
) -> impl Iterator<Item = Piece> {
    let held = held.iter().copied().chain(iter::repeat(0));
    let files = files.iter().map(|file| file.bytes).zip(held).enumerate();
    files.flat_map(move |(file, (bytes, mut held))| {
        iter::from_fn(move || {
            let from = held;
            let whole = bytes_max - from % bytes_max;
            held = from.saturating_add(whole).min(bytes);
            let range = from..held;
            (!range.is_empty()).then_some(Piece { file, range })
        })
    })
}
