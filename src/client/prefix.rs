//! Translates between the keys of a [view](super::Client::prefix) and the keys in the cluster.

use bytes::{Buf, Bytes};
use quorate_base::types::prefix_end;
use quorate_proto::etcdserverpb::request_op::Request;
use quorate_proto::etcdserverpb::response_op::Response;
use quorate_proto::etcdserverpb::{
    DeleteRangeRequest, DeleteRangeResponse, LeaseTimeToLiveRequest, LeaseTimeToLiveResponse,
    PutRequest, PutResponse, RangeRequest, RangeResponse, TxnRequest, TxnResponse,
    WatchCreateRequest, WatchResponse,
};
use quorate_proto::mvccpb::KeyValue;

/// What a client puts in front of every key. It is empty unless the client is a view.
#[derive(Clone, Default)]
pub(super) struct Prefix(pub(super) Bytes);

/// A request that names keys.
pub(super) trait Enter {
    fn enter(&mut self, prefix: &Prefix);
}

/// A response that contains keys.
pub(super) trait Leave {
    fn leave(&mut self, prefix: &Prefix);
}

impl Prefix {
    /// The key in the cluster.
    pub(super) fn join(&self, key: impl AsRef<[u8]>) -> Bytes {
        [&self.0[..], key.as_ref()].concat().into()
    }

    /// The key in the cluster, for a message.
    pub(super) fn show(&self, key: impl AsRef<[u8]>) -> String {
        format!("\"{}\"", self.join(key).escape_ascii())
    }

    pub(super) fn enter<Q: Enter>(&self, mut request: Q) -> Q {
        if !self.0.is_empty() {
            request.enter(self);
        }
        request
    }

    pub(super) fn leave<A: Leave>(&self, mut response: A) -> A {
        if !self.0.is_empty() {
            response.leave(self);
        }
        response
    }

    /// An empty key stays empty, so that the cluster rejects it as it does without a view.
    fn add(&self, key: &mut Bytes, range_end: &mut Bytes) {
        if !key.is_empty() {
            *key = self.join(&key[..]);
        }
        match &range_end[..] {
            [] => {}
            [0] => *range_end = prefix_end(&self.0),
            end => *range_end = self.join(end),
        }
    }

    /// Returns whether the key is in the view.
    fn strip(&self, key: &mut Bytes) -> bool {
        let is_inside = key.starts_with(&self.0);
        key.advance(if is_inside { self.0.len() } else { 0 });
        is_inside
    }

    fn strip_all<'a>(&self, pairs: impl IntoIterator<Item = &'a mut KeyValue>) {
        for pair in pairs {
            self.strip(&mut pair.key);
        }
    }
}

impl Enter for RangeRequest {
    fn enter(&mut self, prefix: &Prefix) {
        prefix.add(&mut self.key, &mut self.range_end);
    }
}

impl Enter for PutRequest {
    fn enter(&mut self, prefix: &Prefix) {
        prefix.add(&mut self.key, &mut Bytes::new());
    }
}

impl Enter for DeleteRangeRequest {
    fn enter(&mut self, prefix: &Prefix) {
        prefix.add(&mut self.key, &mut self.range_end);
    }
}

impl Enter for TxnRequest {
    fn enter(&mut self, prefix: &Prefix) {
        for check in &mut self.compare {
            prefix.add(&mut check.key, &mut check.range_end);
        }
        for op in self.success.iter_mut().chain(&mut self.failure) {
            match &mut op.request {
                Some(Request::RequestRange(it)) => it.enter(prefix),
                Some(Request::RequestPut(it)) => it.enter(prefix),
                Some(Request::RequestDeleteRange(it)) => it.enter(prefix),
                Some(Request::RequestTxn(it)) => it.enter(prefix),
                None => {}
            }
        }
    }
}

impl Enter for WatchCreateRequest {
    fn enter(&mut self, prefix: &Prefix) {
        // A watch accepts an empty key, and treats it as the smallest key.
        if self.key.is_empty() {
            self.key = Bytes::from_static(&[0]);
        }
        prefix.add(&mut self.key, &mut self.range_end);
    }
}

impl Enter for LeaseTimeToLiveRequest {
    fn enter(&mut self, _: &Prefix) {}
}

impl Leave for RangeResponse {
    fn leave(&mut self, prefix: &Prefix) {
        prefix.strip_all(&mut self.kvs);
    }
}

impl Leave for PutResponse {
    fn leave(&mut self, prefix: &Prefix) {
        prefix.strip_all(&mut self.prev_kv);
    }
}

impl Leave for DeleteRangeResponse {
    fn leave(&mut self, prefix: &Prefix) {
        prefix.strip_all(&mut self.prev_kvs);
    }
}

impl Leave for TxnResponse {
    fn leave(&mut self, prefix: &Prefix) {
        for op in &mut self.responses {
            match &mut op.response {
                Some(Response::ResponseRange(it)) => it.leave(prefix),
                Some(Response::ResponsePut(it)) => it.leave(prefix),
                Some(Response::ResponseDeleteRange(it)) => it.leave(prefix),
                Some(Response::ResponseTxn(it)) => it.leave(prefix),
                None => {}
            }
        }
    }
}

impl Leave for WatchResponse {
    fn leave(&mut self, prefix: &Prefix) {
        for event in &mut self.events {
            prefix.strip_all(event.kv.iter_mut().chain(&mut event.prev_kv));
        }
    }
}

impl Leave for LeaseTimeToLiveResponse {
    fn leave(&mut self, prefix: &Prefix) {
        self.keys.retain_mut(|key| prefix.strip(key));
    }
}
