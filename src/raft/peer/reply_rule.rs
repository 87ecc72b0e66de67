//! How much of a forwarded batch's replies the leader builds, and what happens to the rest.
//!
//! Only the client's own member has reserved memory for a reply. If that member stamped its batch, it builds the replies
//! itself while it applies the entry.

use super::links::PEER_MESSAGE_BYTES_MAX;
use quorate_base::memory::{Budget, SMALL_BYTES};
use quorate_store::state_machine::ReplyLimit;

/// The small replies of one entry, together.
const SMALL_REPLIES_BYTES: usize = 1 << 20;
/// This leaves room in the response for everything but the pairs.
const MESSAGE_BYTES: usize = PEER_MESSAGE_BYTES_MAX - (1 << 20);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ReplyRule {
    /// The sender builds the replies too. The leader returns only the small ones, so that ordinary writes succeed even
    /// if the sender has fallen behind. It marks the large ones as omitted.
    SmallOnly,
    /// The sender builds no replies, so the leader returns all of them. If a reply exceeds the size limit, its client
    /// gets an error that says the write was applied.
    AllOrError,
}

impl ReplyRule {
    pub(super) fn of(is_stamped: bool) -> Self {
        match is_stamped {
            true => Self::SmallOnly,
            false => Self::AllOrError,
        }
    }

    pub fn limit(self, budget: Budget) -> ReplyLimit {
        // Use the same limit as for a write from this member's own clients. Halve it, because each key-value pair is in
        // memory twice: in the reply, and in its encoding.
        let fits = budget.write_max().map_or(usize::MAX, |it| it / 2);
        let (command_bytes, entry_bytes) = match self {
            Self::SmallOnly => (SMALL_BYTES, SMALL_REPLIES_BYTES),
            Self::AllOrError => (MESSAGE_BYTES, MESSAGE_BYTES.min(fits)),
        };
        ReplyLimit {
            command_bytes,
            entry_bytes,
            allows_long_scans: self == Self::AllOrError,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn leader_builds_large_replies_only_for_members_that_may_need_them() {
        let budget = Budget {
            limit: Some(256 << 20),
        };
        let mebibytes =
            |is_stamped, budget| ReplyRule::of(is_stamped).limit(budget).entry_bytes >> 20;
        assert_eq!(mebibytes(true, budget), 1);
        assert_eq!(mebibytes(true, Budget::default()), 1);
        assert_eq!(mebibytes(false, budget), 48);
        assert_eq!(mebibytes(false, Budget::default()), 63);
    }
}
