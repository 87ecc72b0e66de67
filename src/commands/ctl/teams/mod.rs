//! The commands for a cluster that several teams share.
//!
//! * [`top`]: who is using the cluster; [`prefixes`]: which folders are the largest.
//! * [`quota`]: the quotas of prefixes.
//! * [`output`]: what their output has in common.

mod output;
pub(super) mod prefixes;
pub(super) mod quota;
pub(super) mod top;
