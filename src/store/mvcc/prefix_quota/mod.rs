//! Quotas for key prefixes. They are part of the replicated state, so every member rejects the same writes.
//!
//! A prefix is charged for its live versions, and for its old versions and deletions until they are compacted. A put
//! therefore always adds exactly its own size, and can be checked without a read.
//!
//! * [`quota`]: one prefix's limit and usage.
//! * [`table`]: all quotas, by prefix; [`prefixes`]: its search.
//! * [`count`]: computes the usage from the stored versions and events.
//! * [`rows`]: stores the quotas.

pub mod count;
mod prefixes;
pub mod quota;
pub(in crate::mvcc) mod rows;
pub mod table;
