//! Leases at work: who keeps their time, renews them and ends them.
//!
//! Which leases exist is part of the replicated state. When they end only the leader knows:
//!
//! ```text
//! api ──> questions ──one message──> the leader's keeper   (on this member, or over the peer port)
//!                                       │ renews, tells what is left
//!                            expiry ────┘ revokes what has ended, checkpoints what is left
//!                               │
//!                               └──commands with the leader's term──> propose
//! ```
//!
//! **A change of leaders never shortens a lease.** The leader records a renewal; then a quorum
//! confirms, in a round that began after the record, that it still leads; only then is the renewal
//! acknowledged. So a later leader was elected after that, and gives every lease its whole time from
//! the beginning of its own term. Where it starts from a checkpoint instead, the renewal has taken
//! that checkpoint back through the log first.
//!
//! **A deposed leader cannot end a lease.** One that was paused or cut off finds leases expired that
//! the present leader has renewed. Its revokes carry its term and are refused in any other, and no
//! quorum confirms what it would acknowledge.
//!
//! **An outage does not use up a lease.** A leader that loses its quorum can keep its term. So its
//! clock runs only while a quorum keeps confirming it ([`crate::lease::time`]), and it revokes a lease
//! only after a round that began once the lease had expired. After a short outage the clock resumes.
//! After a long one it restarts, as for a new term.
//!
//! **A mass expiry does not stall writes.** Revokes are ordinary commands in the ordinary queue, at
//! most [`expiry::REVOKES_MAX`] at a time.
//!
//! | file | what |
//! |---|---|
//! | [`api`] | [`Leases`], and how its tasks start |
//! | [`overview`] | all leases at once, for the UI |
//! | [`questions`] | questions to the leader, from here and from other members |
//! | [`keeper`] | what the leader knows of the leases' time |
//! | [`expiry`] | the leader's task: starts the clock, revokes, checkpoints |
//! | [`shared`] | what the tasks share |

mod api;
mod expiry;
mod keeper;
mod overview;
mod questions;
mod shared;

pub use api::{Leases, TimeToLive};
pub use overview::{KeptLease, LeaseOverview};
