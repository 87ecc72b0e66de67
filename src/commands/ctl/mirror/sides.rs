//! The two clusters of a mirror, and the prefix in each.

use bytes::Bytes;
use quorate_base::types::{Revision, prefix_end};
use quorate_client::Client;
use quorate_proto::etcdserverpb::RangeRequest;

pub(super) struct Sides {
    pub(super) source: Client,
    pub(super) destination: Client,
    pub(super) prefix: Bytes,
    pub(super) new_prefix: Bytes,
}

impl Sides {
    /// The name of a source's key in the destination.
    pub(super) fn renamed(&self, key: &[u8]) -> Bytes {
        let rest = key.get(self.prefix.len()..).unwrap_or_default();
        [&self.new_prefix[..], rest].concat().into()
    }
}

/// A request for the keys with this prefix. An empty prefix stands for all keys.
pub(super) fn under(prefix: &Bytes, revision: Revision) -> RangeRequest {
    let all = Bytes::from_static(&[0]);
    let (key, range_end) = match prefix.is_empty() {
        true => (all.clone(), all),
        false => (prefix.clone(), prefix_end(prefix)),
    };
    RangeRequest {
        key,
        range_end,
        revision,
        ..RangeRequest::default()
    }
}
