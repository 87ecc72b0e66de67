//! Counts a large unary response against the member's memory until it is sent.

use crate::api::grpc::eviction::CHUNK_BYTES;
use crate::api::grpc::framing::{self, ReplyBody};
use bytes::Bytes;
use http::Response;
use parking_lot::Mutex;
use prost::Message;
use prost::encoding::{WireType, encode_key, encode_varint};
use quorate_base::memory::{Memory, Pool, Reservation, SMALL_BYTES};
use quorate_proto::etcdserverpb::{RangeResponse, ResponseOp, TxnResponse, response_op};
use quorate_proto::mvccpb::KeyValue;
use std::any::Any;
use std::sync::Arc;

/// The field number of `RangeResponse.kvs`.
const PAIRS_FIELD: u32 = 2;
/// The field numbers of `TxnResponse.responses`, `ResponseOp.response_range` and `ResponseOp.response_txn`.
const RESPONSES_FIELD: u32 = 3;
const RANGE_FIELD: u32 = 1;
const NESTED_FIELD: u32 = 4;

type Pieces = Box<dyn Iterator<Item = Bytes> + Send>;

/// A request extension for calls from the JSON gateway, which has already reserved memory for the request. It also needs
/// the response's reservation for longer, and gets it as an extension of type `Arc<Reservation>`.
#[derive(Clone, Copy)]
pub struct FromGateway;

/// A response extension with the key-value pairs of a large `Range` response. They are taken out of the gRPC message,
/// so that the gateway can encode them itself.
#[derive(Clone)]
pub struct ListedPairs(pub Vec<KeyValue>);

#[derive(Default)]
pub(in crate::api) struct ResponseMemory {
    pub(super) is_for_gateway: bool,
    reservation: Mutex<Option<Reservation>>,
}

impl ResponseMemory {
    /// Keeps the reservation that was made for this call's response.
    pub(in crate::api) fn keep(&self, reservation: Reservation) {
        if reservation.bytes() > 0 {
            *self.reservation.lock() = Some(reservation);
        }
    }

    pub(super) fn take(&self) -> Option<Reservation> {
        self.reservation.lock().take()
    }

    pub(super) fn release(&self) {
        self.take();
    }

    pub(super) fn reply<M: Message + 'static>(
        &self,
        mut message: M,
        memory: &Arc<Memory>,
        client: Option<&Arc<str>>,
    ) -> Response<ReplyBody> {
        let mut reservation = self.reservation.lock().take();
        if self.is_for_gateway
            && let Some(range) = (&mut message as &mut dyn Any).downcast_mut::<RangeResponse>()
            && let Some(reservation) = reservation.take_if(|_| !range.kvs.is_empty())
        {
            let pairs = ListedPairs(std::mem::take(&mut range.kvs));
            let mut response = framing::reply(range);
            response.extensions_mut().insert(pairs);
            response.extensions_mut().insert(Arc::new(reservation));
            return response;
        }
        let any: &mut dyn Any = &mut message;
        let mut unencoded_bytes = 0;
        let mut response = if reservation.is_none() {
            framing::reply(&message)
        } else if let Some(range) = any.downcast_mut::<RangeResponse>() {
            framing::reply_in_pieces(range.encoded_len(), pieces(std::mem::take(range)))
        } else if let Some(txn) = any.downcast_mut::<TxnResponse>()
            && !self.is_for_gateway
        {
            unencoded_bytes = listed_pairs(txn) * size_of::<KeyValue>();
            framing::reply_in_pieces(txn.encoded_len(), merged(txn_pieces(std::mem::take(txn))))
        } else {
            framing::reply(&message)
        };
        let Some(bytes) = response.body().message_bytes() else {
            return response;
        };
        if bytes <= SMALL_BYTES {
            return response;
        }
        let mut reservation = reservation.unwrap_or_else(|| memory.reserve(Pool::Responses));
        // A write's reservation was only an estimate, so correct it. The write has already run and can't wait for more
        // memory, but a larger reservation makes other calls wait.
        let is_estimate = !self.is_for_gateway && !(&message as &dyn Any).is::<RangeResponse>();
        if is_estimate || bytes > reservation.bytes() {
            reservation.resize(bytes + unencoded_bytes);
        }
        if self.is_for_gateway {
            response.extensions_mut().insert(Arc::new(reservation));
            return response;
        }
        response.map(|body| body.evictable(Arc::new(reservation), client.cloned()))
    }
}

/// Encodes a few pairs at a time, so that a list is never in memory twice.
fn pieces(mut range: RangeResponse) -> impl Iterator<Item = Bytes> {
    let head = RangeResponse {
        header: range.header.take(),
        ..RangeResponse::default()
    };
    let mut pairs = std::mem::take(&mut range.kvs).into_iter();
    let middle = std::iter::from_fn(move || {
        let mut piece = Vec::with_capacity(CHUNK_BYTES);
        while piece.len() < CHUNK_BYTES / 4 * 3
            && let Some(pair) = pairs.next()
        {
            prost::encoding::message::encode(PAIRS_FIELD, &pair, &mut piece);
        }
        (!piece.is_empty()).then_some(piece)
    });
    let all = [head.encode_to_vec()].into_iter().chain(middle);
    all.chain([range.encode_to_vec()]).map(Bytes::from)
}

/// The number of pairs in all of a transaction's ranges.
fn listed_pairs(txn: &TxnResponse) -> usize {
    let pairs = |it: &ResponseOp| match &it.response {
        Some(response_op::Response::ResponseRange(range)) => range.kvs.len(),
        Some(response_op::Response::ResponseTxn(nested)) => listed_pairs(nested),
        _ => 0,
    };
    txn.responses.iter().map(pairs).sum()
}

/// Like [`pieces`]. Encoding a long list at once would hold up the thread that serves all other calls.
fn txn_pieces(mut txn: TxnResponse) -> Pieces {
    let responses = std::mem::take(&mut txn.responses).into_iter();
    let responses = responses.flat_map(|operation| {
        let mut head = Vec::new();
        let mut open = |field: u32, bytes: usize| {
            encode_key(field, WireType::LengthDelimited, &mut head);
            encode_varint(bytes as u64, &mut head);
        };
        open(RESPONSES_FIELD, operation.encoded_len());
        let rest: Pieces = match operation.response {
            Some(response_op::Response::ResponseRange(range)) => {
                open(RANGE_FIELD, range.encoded_len());
                Box::new(pieces(range))
            }
            Some(response_op::Response::ResponseTxn(nested)) => {
                open(NESTED_FIELD, nested.encoded_len());
                txn_pieces(nested)
            }
            response => {
                head.extend(ResponseOp { response }.encode_to_vec());
                Box::new(std::iter::empty())
            }
        };
        std::iter::once(Bytes::from(head)).chain(rest)
    });
    Box::new(std::iter::once(Bytes::from(txn.encode_to_vec())).chain(responses))
}

/// Joins small pieces. Each piece becomes a frame, and clients close a connection that sends many empty or tiny frames.
fn merged(pieces: impl Iterator<Item = Bytes>) -> impl Iterator<Item = Bytes> {
    let is_small = |bytes: usize| bytes < CHUNK_BYTES / 2;
    let mut pieces = pieces.filter(|it| !it.is_empty()).peekable();
    std::iter::from_fn(move || {
        let mut joined = Vec::new();
        while let Some(piece) = pieces.next_if(|it| is_small(it.len()) && is_small(joined.len())) {
            joined.extend_from_slice(&piece);
        }
        match joined.is_empty() {
            true => pieces.next(),
            false => Some(joined.into()),
        }
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_proto::etcdserverpb::{PutResponse, ResponseHeader};

    #[test]
    fn many_empty_ranges_make_one_piece() {
        let response = Some(response_op::Response::ResponseRange(
            RangeResponse::default(),
        ));
        let txn = TxnResponse {
            responses: vec![ResponseOp { response }; 128],
            ..TxnResponse::default()
        };
        let whole = Bytes::from(txn.encode_to_vec());
        assert_eq!(Vec::from_iter(merged(txn_pieces(txn))), [whole]);
    }

    #[test]
    fn pieces_add_up_to_the_usual_encoding() {
        let pair = |bytes: usize| KeyValue {
            value: vec![7; bytes * bytes].into(),
            ..KeyValue::default()
        };
        for pairs in [0, 1, 300] {
            let range = RangeResponse {
                header: Some(ResponseHeader::default()),
                kvs: (0..pairs).map(pair).collect(),
                more: true,
                count: 400,
            };
            let list = Some(response_op::Response::ResponseRange(range.clone()));
            let nested = Some(response_op::Response::ResponseTxn(TxnResponse {
                responses: vec![ResponseOp {
                    response: list.clone(),
                }],
                ..TxnResponse::default()
            }));
            let put = Some(response_op::Response::ResponsePut(PutResponse::default()));
            let txn = TxnResponse {
                header: Some(ResponseHeader::default()),
                succeeded: true,
                responses: [list.clone(), put, nested, None, list]
                    .map(|response| ResponseOp { response })
                    .into(),
            };
            assert_eq!(listed_pairs(&txn), 3 * pairs);
            let (whole, parts) = (txn.encode_to_vec(), Vec::from_iter(merged(txn_pieces(txn))));
            assert!(whole == parts.concat());
            assert!(parts.iter().all(|it| it.len() < 200_000));
            let whole = range.encode_to_vec();
            assert!(
                pieces(range).collect::<Vec<_>>().concat() == whole,
                "{pairs}"
            );
        }
    }
}
