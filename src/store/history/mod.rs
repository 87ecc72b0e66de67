//! Describes a history, and compares two. No I/O.
//!
//! Raft assumes that there is one history. Operators make second ones: they clone machines, roll disks back and restore twice.
//! Any code that could mix two histories calls [`compare()`] first.
//!
//! | file | contents |
//! |---|---|
//! | [`description`] | a [`History`], and its encoding |
//! | [`mod@compare`] | same, behind, ahead, forked or unknown |
//! | [`mod@ancestry`] | whether a backup's data is from a cluster's past |
//! | [`fork`] | what each side of a fork has that the other lacks |
//! | [`rules`] | the decisions that follow from a comparison |

mod ancestry;
mod compare;
mod description;
mod fork;
#[cfg(test)]
mod model;
pub mod rules;
#[cfg(test)]
mod tests;

pub use ancestry::{Ancestry, ancestry};
pub use compare::{Comparison, compare};
pub use description::{Account, History};
pub use fork::Fork;
