//! Lease timers, renewals and expiry.
//!
//! The set of leases is part of the replicated state. Only the leader knows when they expire:
//!
//! ```text
//! api ──> questions ──one message──> the leader's keeper   (on this member, or over the peer port)
//!                                       │ renews, reports remaining TTLs
//!                            expiry ────┘ revokes expired leases, checkpoints remaining TTLs
//!                               │
//!                               └──commands with the leader's term──> propose
//! ```
//!
//! **A leader change never shortens a lease.** The leader first records a renewal. It acknowledges the renewal only
//! after a quorum has confirmed its term, in a round that began after the record. Any later leader is therefore elected
//! after the renewal was recorded, and gives every lease its full TTL from the start of its own term. The exception is
//! a lease with a checkpoint, whose timer starts at the checkpointed TTL. So a renewal clears the lease's checkpoint
//! through the log before it is acknowledged.
//!
//! **A deposed leader cannot revoke a lease.** A leader that was paused or cut off can see a lease as expired although
//! the current leader has renewed it. Its revokes carry its term, and the state machine rejects them in any other term.
//! It cannot acknowledge renewals either, because no quorum confirms it.
//!
//! **An outage does not use up a lease.** A leader that loses its quorum can keep its term. So its
//! clock runs only while a quorum keeps confirming it ([`quorate_store::lease::time`]), and it revokes a lease
//! only after a round that began once the lease had expired. After a short outage the clock resumes.
//! After a long one it restarts, as for a new term.
//!
//! **A mass expiry does not stall writes.** Revokes go ahead of the clients' commands, but at
//! most [`expiry::REVOKES_MAX`] at a time.
//!
//! | file | contents |
//! |---|---|
//! | [`api`] | [`Leases`], and how its tasks start |
//! | [`overview`] | all leases at once, for the UI |
//! | [`questions`] | questions to the leader, from here and from other members |
//! | [`renewal_wait`] | when a renewal gives up on the leader |
//! | [`keeper`] | the leader's lease timers |
//! | [`early`] | renewals before a new leader has started those timers |
//! | [`expiry`] | the leader's task: starts the clock, revokes, checkpoints |
//! | [`shared`] | what the tasks share |

mod api;
mod early;
mod expiry;
mod keeper;
mod overview;
mod questions;
mod renewal_wait;
mod shared;

pub use api::{Leases, TimeToLive};
pub use overview::{LeaseOverview, LeaseSummary};
