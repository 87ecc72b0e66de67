//! The connection that carries a snapshot's files: their bytes and nothing else.
//!
//! Sender and receiver agree on the files in calls before: the sender offers them, the receiver
//! answers with a ticket and how much of each file it already has. So the connection needs no
//! frames, which HTTP/2 would copy twice more on each side, and shares no bandwidth with
//! heartbeats. etcd sends its snapshots over a connection of their own too.

use super::dir::SnapshotFile;
use crate::env::Stream;
use crate::raft::peer::links::Dialler;
use std::ops::Range;
use std::{io, iter};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::sync::oneshot;

/// Its first bytes. A connection for calls begins with HTTP/2's `PRI * HT`.
const GREETING: [u8; 8] = *b"\0FILES 1";

/// A new connection from a peer.
pub enum PeerConnection {
    Calls(Stream),
    /// Anything else, presumably HTTP/1.
    Http1(Stream),
    /// The files of the offer with this ticket.
    SnapshotFiles(u64, Stream),
}

impl PeerConnection {
    /// Finds out from the first bytes what a connection is for.
    ///
    /// # Errors
    /// The peer closed the connection before it sent them.
    pub async fn identify(mut stream: Stream) -> io::Result<Self> {
        let mut first = GREETING;
        stream.read_exact(&mut first).await?;
        if first == *b"PRI * HT" {
            return Ok(Self::Calls(stream.unread(first.to_vec())));
        }
        if first != GREETING {
            return Ok(Self::Http1(stream.unread(first.to_vec())));
        }
        let ticket = stream.read_u64_le().await?;
        Ok(Self::SnapshotFiles(ticket, stream))
    }
}

/// Connects to the receiver that gave the ticket.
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
    /// Its number in the offer.
    pub(super) file: usize,
    pub(super) range: Range<u64>,
}

/// All that is sent: of each file, in the order of the offer, everything after the first `held`
/// bytes. Pieces end at multiples of `bytes_max`, which sender and receiver choose for themselves.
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
