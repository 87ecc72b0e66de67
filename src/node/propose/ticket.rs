//! Lets a member answer a write that it has only relayed, from its own log.
//!
//! The member sends a ticket number with the write, and the peer that proposes the write stores that number in the log
//! entry. So the member learns the outcome when it applies the entry, even without the peer's response.

use super::Writes;
use crate::availability::Availability;
use quorate_base::mark::reached;
use quorate_base::types::Revision;
use quorate_raft::{Fate, Receipt};
use quorate_store::state_machine::Outcome;
use std::future::pending;
use tokio::time::{Instant, timeout_at};

pub struct Ticket(Receipt);

impl Ticket {
    pub fn number(&self) -> u64 {
        self.0.stamp().process
    }

    /// Returns once this member has applied the write successfully, and otherwise never.
    ///
    /// A refusal in the log isn't final, because the peer may identify the caller and then propose the write again.
    pub async fn applied(self) -> (Revision, Outcome) {
        if let Fate::Applied(_, mut replies) = self.0.fate().await
            && let Some(reply) = replies.pop()
            && let Ok(outcome) = reply.result
        {
            reached("relayed-write-answered-from-own-log");
            return (reply.revision, outcome);
        }
        pending().await
    }
}

impl Writes {
    pub fn ticket(&self) -> Ticket {
        let replica = &self.reads.replica;
        Ticket(replica.consensus.follow(replica.randomness.next_u64()))
    }

    /// Waits until this member has applied all that is committed now. Returns at once if it is on standby, is stuck or
    /// has diverged.
    pub async fn catch_up(&self, deadline: Instant) {
        let (reads, replica) = (&self.reads, &self.reads.replica);
        if replica.is_on_standby() || replica.is_stuck() || replica.has_diverged() {
            return;
        }
        let serves = reads.availability.becomes(|it| it == Availability::Serving);
        if timeout_at(deadline, serves).await.is_ok() {
            // The caller's outcome is unknown either way.
            reads.barrier(deadline).await.ok();
        }
    }
}
