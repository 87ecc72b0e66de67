//! Counts a large unary response against the member's memory until it is sent.

use crate::api::grpc::eviction::CHUNK_BYTES;
use crate::api::grpc::framing::{self, ReplyBody};
use bytes::Bytes;
use http::Response;
use parking_lot::Mutex;
use prost::Message;
use quorate_base::memory::{Memory, Pool, Reservation, SMALL_BYTES};
use quorate_proto::etcdserverpb::RangeResponse;
use quorate_proto::mvccpb::KeyValue;
use std::any::Any;
use std::sync::Arc;

/// The field number of `RangeResponse.kvs`.
const PAIRS_FIELD: u32 = 2;

/// A request extension for calls from the JSON gateway, which has already reserved memory for the request. It also needs
/// the response's reservation for longer, and gets it as an extension of type `Arc<Reservation>`.
#[derive(Clone, Copy)]
pub struct FromGateway;

/// A response extension with the pairs of a long list, which the gateway encodes itself. The message then has none.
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

    pub(super) fn release(&self) {
        self.reservation.lock().take();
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
        let mut response = match (&mut message as &mut dyn Any).downcast_mut::<RangeResponse>() {
            Some(range) if reservation.is_some() => {
                framing::reply_in_pieces(range.encoded_len(), pieces(std::mem::take(range)))
            }
            _ => framing::reply(&message),
        };
        let Some(bytes) = response.body().message_bytes() else {
            return response;
        };
        if bytes <= SMALL_BYTES {
            return response;
        }
        let mut reservation = reservation.unwrap_or_else(|| memory.reserve(Pool::Responses));
        // A write's reservation was only an estimate. It can't wait for more, but it can make others wait.
        let is_encoded = !self.is_for_gateway && !(&message as &dyn Any).is::<RangeResponse>();
        if is_encoded || bytes > reservation.bytes() {
            reservation.resize(bytes);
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

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_proto::etcdserverpb::ResponseHeader;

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
            let whole = range.encode_to_vec();
            assert!(
                pieces(range).collect::<Vec<_>>().concat() == whole,
                "{pairs}"
            );
        }
    }
}
