//! Counts the keys of a range without scanning it.
//!
//! * [`index`]: key counts per segment of the key space.
//! * [`key_census`]: builds the index in the background while the member serves requests.
//! * [`at_revision`]: counts at any revision.
//! * `next_page`: caches the remaining count of a paginated list.

pub mod at_revision;
pub mod index;
pub mod key_census;
pub(super) mod next_page;
