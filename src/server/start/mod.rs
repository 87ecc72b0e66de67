//! How a member starts. `serve.rs` has the phases, and [`decide`] is the first of them.
//!
//! | file | what |
//! |---|---|
//! | [`decide`] | the loop that asks, waits and stages until the member may vote |
//! | `consensus_task` | the task that opens the data directory and runs consensus |
//! | [`context`] | the context shared by all steps |
//! | [`discovery`] [`stateful_set`] | finds the members when no flag lists them |
//! | [`join`] | asks for a running cluster's members |
//! | `newcomer` | asks a running cluster to admit this machine |
//! | [`from_etcd`] | members that replace etcd agree on its newest data |
//! | [`auto_restore`] | members that have all lost their data restore the archive together |
//! | [`empty_start`] | checks that the archive is empty and writable |
//! | [`ask`] [`mod@fetch`] | asks other members what their directories hold; an HTTP request |
//! | [`lost_directory`] | a lone member waits for its data directory to return |
//! | `revocations` | a new data directory gets the revocations that the cluster keeps |
//! | `provisional` | a restored cluster moves on to the clock |
//! | [`first_user`] | a root password that applies before the first client |
//! | [`peer_url`] | a peer URL that differs from the registered one |

mod ask;
mod auto_restore;
mod consensus_task;
mod context;
mod decide;
mod discovery;
mod empty_start;
mod fetch;
pub mod first_user;
mod from_etcd;
mod join;
mod lost_directory;
pub(crate) mod newcomer;
pub mod peer_url;
pub(crate) mod provisional;
pub(crate) mod revocations;
pub mod stateful_set;

pub use ask::Asker;
pub(crate) use consensus_task::ConsensusTask;
pub use context::{Recovery, Start};
pub(crate) use decide::Starter;
pub use decide::has_member;
pub use lost_directory::DirectoryId;
