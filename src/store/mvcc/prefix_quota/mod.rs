//! Quotas for key prefixes. They are part of the replicated state, so every member rejects the same writes.
//!
//! A prefix is charged for its live versions, and for its old versions and deletions until they are compacted. A put
//! therefore always adds exactly its own size, and can be checked without a read.
//!
//! A deletion frees nothing until then, so undoing it would need room for the same data twice. Each quota therefore has
//! a reserve that only undos can use. An undo moves the versions that it restores, and the records of their deletion, out
//! of the usage and into the reserve.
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
