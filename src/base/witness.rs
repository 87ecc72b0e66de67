//! Lets the simulation compare what members report with what really happened.
//!
//! Like [coverage marks](crate::mark), this needs the cargo feature `canaries`, so releases have none of it.

use crate::types::{NodeId, Position};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fact {
    /// A majority has granted `leader` its vote for `term`.
    Elected { leader: NodeId, term: u64 },
    /// This member has cut entries off the end of its log.
    Truncated { entries: u64 },
    /// This member's log or page names the leader of a term.
    ReportedLeader { leader: NodeId, term: u64 },
    /// This member's page says that `member` discarded entries.
    ReportedDiscard { member: NodeId, entries: u64 },
    /// This member applies the membership at this index, in which `member` votes.
    Voter { index: u64, member: NodeId },
    /// This leader is about to write the entry that takes a failed voter's vote.
    Demoting { member: NodeId },
    /// From now on, this member relies on something being durable.
    Promised(Promise),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Promise {
    /// The log, up to this entry.
    Entry(Position),
    Vote {
        term: u64,
    },
    /// The state that has just replaced another.
    State,
}

/// Does nothing in this build, so the compiler removes the call.
#[cfg(not(feature = "canaries"))]
#[inline]
pub const fn note(_: Fact) {}

#[cfg(feature = "canaries")]
pub use observed::{note, observe};

#[cfg(feature = "canaries")]
mod observed {
    use super::Fact;
    use std::sync::OnceLock;

    static OBSERVER: OnceLock<fn(Fact)> = OnceLock::new();

    /// Sets the function that is called for each fact. Later calls have no effect.
    pub fn observe(observer: fn(Fact)) {
        OBSERVER.get_or_init(|| observer);
    }

    pub fn note(fact: Fact) {
        if let Some(observer) = OBSERVER.get() {
            observer(fact);
        }
    }
}
