//! The binary encoding of commands and replies, used in the log and between members.
//!
//! The codec is handwritten, because the format must outlive releases and is on the path of every put. A batch is a
//! version byte followed by one length-prefixed record per command, so a batch can be extended by appending:
//!
//! ```text
//! 01 | 07 00 00 00 | 01 01 61 01 31 00 00   version 1, a put of a = 1
//! ```
//!
//! If an authenticated user issued a command, or a member issued it on the cluster's behalf, the caller follows the
//! command in its record ([`Wanted`]). Nothing is stored for an anonymous caller.
//!
//! Numbers are varints ([`crate::storage::varint`]). Decoded keys and values are slices of the batch, not copies.
//! Decoding always returns a value or an error, whatever the input.
//!
//! * [`batch`]: format versions, records and the builder.
//! * [`command`]: a single command.
//! * [`auth`]: callers, and changes to users and roles.
//! * [`stamp`]: the identity and term of a member's commands.
//! * [`reply`]: the results of commands.
//! * [`words`]: the fields that all of these are built from.

mod auth;
mod batch;
mod command;
mod reply;
mod stamp;
mod words;

#[cfg(test)]
mod tests;

pub use auth::Wanted;
pub use batch::{
    BatchBuilder, COMMAND_FORMAT_VERSION, LEVELED_FORMAT_VERSION, decode_batch, decode_stamped,
    is_known, retain_commands, stamps,
};
pub use reply::{decode_replies, encode_replies};
pub use stamp::{Stamp, Stamped, tickets};

/// Maximum nesting depth of transactions, not counting the outermost. The API enforces this same constant, because a
/// log entry that can't be decoded stops every member permanently. The value exceeds any usual limit on operations (the
/// default is 128, and each level uses at least one), and fits easily in the smallest stack that we run on.
pub const NESTING_MAX: usize = 200;

/// Maximum nesting depth, counting the outermost transaction.
const LEVELS_MAX: usize = NESTING_MAX + 1;

#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum CodecError {
    /// A newer version wrote these bytes. The member stops without changing anything.
    #[error(
        "format {0} is newer than this version supports (up to {LEVELED_FORMAT_VERSION}); \
         upgrade this member"
    )]
    NewerFormat(u8),
    #[error("malformed bytes")]
    Malformed,
    #[error("transactions are nested more than {NESTING_MAX} levels deep")]
    TooDeep,
}

impl From<crate::storage::varint::Malformed> for CodecError {
    fn from(_: crate::storage::varint::Malformed) -> Self {
        Self::Malformed
    }
}
