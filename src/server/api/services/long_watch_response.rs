//! Sends a watch response while its events are being read.

use crate::api::grpc::eviction::reserved;
use crate::api::grpc::stream::{Gone, Replies};
use crate::api::messages::watch_encoding::{self, TooLong};
use bytes::Bytes;
use quorate_node::{EventReader, NodeError};
use quorate_proto::etcdserverpb::WatchResponse;
use quorate_store::mvcc::Refusal;
use quorate_store::watch::Events;

/// The next piece is read once the client has at most this many unread bytes in its queue.
const AHEAD_BYTES: u32 = 64 << 10;

pub(super) enum Unsent {
    /// Nothing was sent, because the events are compacted.
    Compacted,
    /// Nothing was sent, because one message can't hold the events.
    TooLong,
    /// A part may have been sent, so the stream must end.
    Broken(NodeError),
    Gone,
}

/// Sends the events, in fragments if `fragment_bytes` is set. Without fragments, the events are read twice, because a
/// message begins with its length.
pub(super) async fn send(
    mut reader: EventReader<'_>,
    head: &WatchResponse,
    fragment_bytes: Option<usize>,
    replies: &Replies,
) -> Result<(), Unsent> {
    let unsent = |error, from| match (error, from) {
        (NodeError::Refused(Refusal::Compacted), 0) => Unsent::Compacted,
        _ => Unsent::Broken(error),
    };
    let mut parts = Vec::new();
    if fragment_bytes.is_none() {
        let length = reader
            .measure(watch_encoding::length)
            .await
            .map_err(|error| unsent(error, 0))?;
        parts.push(watch_encoding::beginning(head, length).map_err(|TooLong| Unsent::TooLong)?);
    }
    let mut next = Some(0);
    while let Some(from) = next {
        let piece;
        (piece, next) = reader
            .piece(from)
            .await
            .map_err(|error| unsent(error, from))?;
        match fragment_bytes {
            Some(limit) => {
                parts = fragments(head, &piece, limit, next.is_some())
                    .map_err(|TooLong| Unsent::Gone)?;
            }
            None => parts.extend_from_slice(&watch_encoding::events(&piece, true)),
        }
        let reservation = piece.reservation().cloned();
        drop(piece);
        let parts = Vec::from_iter(
            parts
                .drain(..)
                .map(move |it| reserved(it, reservation.clone())),
        );
        let sent = async {
            for part in parts {
                replies.send_framed(part).await?;
            }
            replies.read_down_to(AHEAD_BYTES).await
        };
        reader.wait(sent).await.map_err(|Gone| Unsent::Gone)?;
    }
    Ok(())
}

fn fragments(
    head: &WatchResponse,
    piece: &Events,
    limit: usize,
    has_more: bool,
) -> Result<Vec<Bytes>, TooLong> {
    let mut head = WatchResponse {
        fragment: true,
        ..head.clone()
    };
    let (messages, mut parts) = (
        watch_encoding::fragments(&head, piece, true, limit),
        Vec::new(),
    );
    for (number, message) in messages.iter().enumerate() {
        head.fragment = has_more || number + 1 < messages.len();
        parts.extend(watch_encoding::framed(&head, message)?);
    }
    Ok(parts)
}
