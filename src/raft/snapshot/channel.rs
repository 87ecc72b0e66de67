//! The connection that carries a snapshot's files: their bytes and nothing else.
//!
//! The sender and receiver agree on the files beforehand, in gRPC calls: the sender offers them, and the receiver
//! responds with a ticket and how much of each file it already has. So this connection needs no framing, which in
//! HTTP/2 would cost two more copies on each side, and heartbeats don't have to share a connection with the files. etcd
//! also sends its snapshots over a separate connection.

use super::file::SnapshotFile;
use crate::peer::dialler::Dialler;
use crate::peer::reversal;
use quorate_base::env::Stream;
use std::ops::Range;
use std::{io, iter};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::sync::oneshot;

/// The first bytes on a snapshot file connection. A gRPC connection begins with HTTP/2's `PRI * HT` instead.
const GREETING: [u8; 8] = *b"\0FILES 1";

/// A new connection from a peer.
pub enum PeerConnection {
    Calls(Stream),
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

/// Connects to the receiver that issued the ticket.
pub(super) async fn open(peer: &Dialler, ticket: u64) -> io::Result<Stream> {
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
