//! The bytes that precede each gRPC message.

/// The size of a message's prefix: the compression flag and the length.
pub(in crate::api) const PREFIX_BYTES: usize = 5;
