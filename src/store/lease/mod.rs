//! Lease expiry, as tracked by the leader.
//!
//! The set of leases is replicated (`mvcc::leases`). Their expiry times are not, because renewals are too frequent
//! for the log. Only the leader tracks them, in an in-memory [`LeaseClock`]. A new leader starts a new clock, which
//! gives each lease its full TTL, or the time remaining at its last checkpoint. So a lease can outlive its TTL, but
//! never expires early.
//!
//! This module reads no clock. Callers pass the time in.
//!
//! * [`clock`]: the queues of expiries and checkpoints.
//! * [`time`]: the clock that TTLs are measured on, which stops while leases cannot be renewed.

pub mod clock;
pub mod time;

pub use clock::{Ended, LeaseClock, Left, Renewal};
pub use time::LeaseTime;
