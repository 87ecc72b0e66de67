//! Converts between the caller's values and the fields of messages.

use bytes::Bytes;
use quorate_base::types::{Revision, prefix_end};
use quorate_proto::etcdserverpb::ResponseHeader;

pub(super) fn copy(bytes: impl AsRef<[u8]>) -> Bytes {
    Bytes::copy_from_slice(bytes.as_ref())
}

/// The `key` and the `range_end` that cover a prefix. The protocol has no empty key, so the empty prefix starts at
/// `\0`.
pub(super) fn span(prefix: impl AsRef<[u8]>) -> (Bytes, Bytes) {
    match prefix.as_ref() {
        [] => (copy([0]), copy([0])),
        prefix => (copy(prefix), prefix_end(prefix)),
    }
}

pub(super) fn revision_of(header: Option<ResponseHeader>) -> Revision {
    header.map_or(0, |header| header.revision)
}
