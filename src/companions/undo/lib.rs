//! Undo: writes earlier values back as new revisions. `quorate revert` and the web page both use this code, and so
//! does `quorate import`, whose values come from a file.
//!
//! An undo has three stages, and each reads the differences between two revisions in key order. Memory use therefore
//! doesn't grow with the number of keys, except for bounded lists of deleted keys that had a lease or belong to other deletions.
//! To continue an undo or take it back, it also needs a hash of each key that has changed since.
//!
//! | file | what |
//! |---|---|
//! | [`cluster`] | the calls that an undo needs |
//! | [`plan`] | what an undo does to each key, and the preview |
//! | [`deletion`] | limits an undo to the keys of one deletion |
//! | [`attempts`] | continues an undo, or takes it back |
//! | [`locks`] | the keys that it leaves alone because they may be locks |
//! | [`sweeps`] | the deleted keys that get their lease back |
//! | [`obstacles`] | the permissions and quotas that would stop it halfway |
//! | [`write`](mod@write) | the transactions |
//! | [`check`] | compares the result with the target |
#![cfg_attr(test, allow(clippy::unwrap_used, reason = "a test may panic"))]

mod attempts;
mod check;
mod cluster;
mod deletion;
mod locks;
mod obstacles;
mod plan;
mod sweeps;
#[cfg(test)]
mod tests;
mod write;

pub use attempts::Revisions;
pub use check::{Checked, Earlier};
pub use cluster::{Cluster, key_of};
pub use obstacles::Obstacles;
pub use plan::{Deletion, Job, KeyHashes, Kind, Plan, Preview, Row, Tally};
pub use write::Written;
