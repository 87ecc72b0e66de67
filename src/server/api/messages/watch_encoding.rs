//! Encodes watch responses. Each event is encoded once for all watchers, and a list of events that watchers share is
//! assembled once. Each watcher's own header and ID are prepended.

use crate::api::grpc::prefix::PREFIX_BYTES;
use crate::api::messages::convert;
use bytes::{BufMut, Bytes, BytesMut};
use prost::Message;
use prost::encoding::{WireType, encode_key, encode_varint, encoded_len_varint, key_len};
use quorate_proto::etcdserverpb::WatchResponse;
use quorate_proto::mvccpb::{self, event::EventType};
use quorate_store::mvcc::Change;
use quorate_store::watch::{Event, Events};
use std::sync::Arc;

/// The field number of `WatchResponse.events`.
const EVENTS_FIELD: u32 = 11;
/// Events up to this size are copied into one buffer. Larger ones are sent without copying.
const GATHERED_BYTES_MAX: usize = 4 << 10;
/// A message up to this size is sent in one piece, because a second frame would cost more than the copy.
const ONE_PIECE_BYTES_MAX: usize = 2 << 10;

/// The message is too large to frame: 2 GiB or more.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(in crate::api) struct TooLong;

/// One event as a field of a `WatchResponse`.
pub(in crate::api) fn event(event: &Event, with_previous: bool) -> Bytes {
    event.encoded(with_previous, |event| {
        let message = message(event, with_previous);
        let length = message.encoded_len();
        let prefix = key_len(EVENTS_FIELD) + encoded_len_varint(length as u64);
        let mut buffer = BytesMut::with_capacity(prefix + length);
        encode_key(EVENTS_FIELD, WireType::LengthDelimited, &mut buffer);
        encode_varint(length as u64, &mut buffer);
        message.encode_raw(&mut buffer);
        buffer.freeze()
    })
}

fn message(event: &Event, with_previous: bool) -> mvccpb::Event {
    let previous = event.previous().filter(|_| with_previous).cloned();
    let (kind, kv) = match &event.change {
        Change::Put {
            create,
            version,
            lease,
            value,
        } => (
            EventType::Put,
            mvccpb::KeyValue {
                key: event.key.clone(),
                create_revision: *create,
                mod_revision: event.revision,
                version: *version,
                value: value.clone(),
                lease: *lease,
            },
        ),
        Change::Delete => (
            EventType::Delete,
            mvccpb::KeyValue {
                key: event.key.clone(),
                mod_revision: event.revision,
                ..mvccpb::KeyValue::default()
            },
        ),
    };
    mvccpb::Event {
        r#type: kind.into(),
        kv: Some(kv),
        prev_kv: previous.map(convert::key_value),
    }
}

/// Encodes a list of events, and joins the small ones into larger pieces.
pub(in crate::api) fn events(events: &Events, with_previous: bool) -> Arc<[Bytes]> {
    events.encoded(with_previous, |events| {
        let encoded = events.list().iter();
        pieces(encoded.map(|it| event(it, with_previous))).into()
    })
}

fn pieces(encoded: impl ExactSizeIterator<Item = Bytes>) -> Vec<Bytes> {
    if encoded.len() == 1 {
        return encoded.collect();
    }
    let mut pieces = Vec::new();
    let mut gathered = BytesMut::new();
    for event in encoded {
        if event.len() <= GATHERED_BYTES_MAX {
            gathered.extend_from_slice(&event);
            continue;
        }
        if !gathered.is_empty() {
            pieces.push(gathered.split().freeze());
        }
        pieces.push(event);
    }
    if !gathered.is_empty() {
        pieces.push(gathered.freeze());
    }
    pieces
}

/// The encoded size of the events, with the previous pairs that are loaded.
pub(in crate::api) fn length(events: &Events) -> usize {
    let length =
        |it: &Arc<Event>| prost::encoding::message::encoded_len(EVENTS_FIELD, &message(it, true));
    events.list().iter().map(length).sum()
}

/// The part of a framed message that precedes `event_bytes` of events.
pub(in crate::api) fn beginning(
    head: &WatchResponse,
    event_bytes: usize,
) -> Result<Bytes, TooLong> {
    let length = i32::try_from(head.encoded_len() + event_bytes).map_err(|_| TooLong)?;
    Ok([&[0], &length.to_be_bytes()[..], &head.encode_to_vec()]
        .concat()
        .into())
}

/// Frames a message, and returns the pieces to send in order. `head` is the response without its events.
pub(in crate::api) fn framed(
    head: &WatchResponse,
    events: &[Bytes],
) -> Result<Vec<Bytes>, TooLong> {
    let head_bytes = head.encoded_len();
    let length = head_bytes + events.iter().map(Bytes::len).sum::<usize>();
    let prefix = i32::try_from(length).map_err(|_| TooLong)?;
    let one_piece = length <= ONE_PIECE_BYTES_MAX;
    let first = if one_piece { length } else { head_bytes };
    let mut buffer = BytesMut::with_capacity(PREFIX_BYTES + first);
    buffer.put_u8(0);
    buffer.put_i32(prefix);
    head.encode_raw(&mut buffer);
    if one_piece {
        for event in events {
            buffer.put_slice(event);
        }
        return Ok(vec![buffer.freeze()]);
    }
    let mut framed = Vec::with_capacity(1 + events.len());
    framed.push(buffer.freeze());
    framed.extend_from_slice(events);
    Ok(framed)
}

/// Splits a response's events into messages smaller than `limit` bytes, like etcd's `sendFragments`. A message with a
/// single event can be larger. `head` is the response without its events.
pub(in crate::api) fn fragments(
    head: &WatchResponse,
    events: &Events,
    with_previous: bool,
    limit: usize,
) -> Vec<Vec<Bytes>> {
    let sizes = events
        .list()
        .iter()
        .map(|it| event(it, with_previous).len());
    if head.encoded_len() + sizes.sum::<usize>() < limit {
        return vec![self::events(events, with_previous).to_vec()];
    }
    // Every message but the last has `fragment` set.
    let head_bytes = WatchResponse {
        fragment: true,
        ..head.clone()
    }
    .encoded_len();
    let mut messages = Vec::new();
    let (mut message, mut bytes) = (Vec::new(), head_bytes);
    for event in events.list() {
        let encoded = self::event(event, with_previous);
        if !message.is_empty() && bytes + encoded.len() >= limit {
            messages.push(std::mem::take(&mut message));
            bytes = head_bytes;
        }
        bytes += encoded.len();
        message.push(encoded);
    }
    messages.push(message);
    messages
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;
    use quorate_base::types::KeyValue;
    use quorate_store::mvcc::store::row;

    fn put(revision: i64, key: &str, value_bytes: usize) -> Arc<Event> {
        let change = Change::Put {
            create: 3,
            version: 2,
            lease: 7,
            value: Bytes::from(vec![b'v'; value_bytes]),
        };
        let event = row::Event {
            key: Bytes::copy_from_slice(key.as_bytes()),
            change,
            previous: 3,
            author: 0,
        };
        Arc::new(Event::copy(revision, &event))
    }

    fn delete(revision: i64, key: &str) -> Arc<Event> {
        let event = row::Event {
            key: Bytes::copy_from_slice(key.as_bytes()),
            change: Change::Delete,
            previous: 3,
            author: 0,
        };
        Arc::new(Event::copy(revision, &event))
    }

    fn head(id: i64) -> WatchResponse {
        WatchResponse {
            header: Some(quorate_proto::etcdserverpb::ResponseHeader {
                cluster_id: u64::MAX,
                member_id: 2,
                revision: 9,
                raft_term: 4,
            }),
            watch_id: id,
            ..WatchResponse::default()
        }
    }

    /// Decodes a framed message as a client would.
    fn read(framed: &[Bytes]) -> WatchResponse {
        let bytes = framed.concat();
        let length = u32::from_be_bytes(bytes[1..5].try_into().unwrap());
        assert_eq!((bytes[0], bytes.len()), (0, 5 + length as usize));
        WatchResponse::decode(&bytes[5..]).unwrap()
    }

    fn expected(events: &Events, with_previous: bool) -> Vec<mvccpb::Event> {
        let list = events.list().iter();
        list.map(|event| message(event, with_previous)).collect()
    }

    #[test]
    fn delete_event_has_only_key_and_revision() {
        let events = Events::new(vec![delete(5, "a")]).unwrap();
        let read = read(&framed(&head(0), &super::events(&events, false)).unwrap());
        let kv = mvccpb::KeyValue {
            key: "a".into(),
            mod_revision: 5,
            ..mvccpb::KeyValue::default()
        };
        assert_eq!(read.events[0].kv, Some(kv));
        assert_eq!(read.events[0].r#type(), EventType::Delete);
    }

    #[test]
    fn watchers_share_the_bytes_of_an_event() {
        let big = put(5, "a", 100_000);
        let alone = Events::new(vec![big.clone()]).unwrap();
        let together = Events::new(vec![put(4, "b", 1), big]).unwrap();
        let ones = events(&alone, false);
        let others = events(&together, false);
        assert_eq!(others[1].as_ptr(), ones[0].as_ptr());
        let again = events(&alone, false);
        assert_eq!(again[0].as_ptr(), ones[0].as_ptr());
        // Only the first piece differs between watchers.
        for id in [1, 2] {
            let sent = framed(&head(id), &ones).unwrap();
            assert_eq!(sent[1].as_ptr(), ones[0].as_ptr());
            assert_eq!(read(&sent).watch_id, id);
        }
    }

    #[test]
    fn prev_kv_is_sent_only_on_request() {
        let event = put(5, "a", 3);
        event.set_previous(Some(KeyValue {
            key: "a".into(),
            mod_revision: 3,
            ..KeyValue::default()
        }));
        let events = Events::new(vec![event]).unwrap();
        for with_previous in [false, true] {
            let sent = framed(&head(0), &super::events(&events, with_previous)).unwrap();
            assert_eq!(read(&sent).events[0].prev_kv.is_some(), with_previous);
        }
    }

    proptest! {
        #[test]
        fn encoding_matches_prost(sizes in proptest::collection::vec(0usize..9000, 1..12)) {
            let list = (4..).zip(&sizes).map(|(revision, size)| put(revision, "key", *size));
            let events = Events::new(list.collect()).unwrap();
            let sent = framed(&head(3), &super::events(&events, false)).unwrap();
            let whole = WatchResponse { events: expected(&events, false), ..head(3) };
            prop_assert_eq!(&sent.concat()[5..], &whole.encode_to_vec()[..]);
        }

        /// Every fragment has at least one event, and stays below the limit if it has several. No fragment could hold
        /// another event, and together they contain all events.
        #[test]
        fn fragments_are_filled_with_whole_events_up_to_the_size_limit(
            sizes in proptest::collection::vec(0usize..400, 1..20), limit in 100usize..900,
        ) {
            let list = (4..).zip(&sizes).map(|(revision, size)| put(revision, "key", *size));
            let events = Events::new(list.collect()).unwrap();
            let head = WatchResponse { fragment: true, ..head(3) };
            let parts = fragments(&head, &events, false, limit);
            let mut all = Vec::new();
            for (at, part) in parts.iter().enumerate() {
                let message = read(&framed(&head, part).unwrap());
                let bytes = message.encoded_len();
                prop_assert!(message.events.len() == 1 || bytes < limit);
                if let Some(next) = parts.get(at + 1) {
                    prop_assert!(bytes + next[0].len() >= limit);
                }
                all.extend(message.events);
            }
            prop_assert_eq!(all, expected(&events, false));
        }
    }
}
