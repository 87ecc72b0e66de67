//! How a member starts. `serve.rs` has the phases, and [`mod@decide`] is the first of them.
//!
//! | file | what |
//! |---|---|
//! | [`mod@decide`] | restart, bootstrap or join, and with which data |
//! | [`context`] | the context shared by all steps |
//! | [`discovery`] [`stateful_set`] | finds the members when no flag lists them |
//! | [`join`] | finds a running cluster, and this member in it |
//! | `newcomer` | asks a running cluster to admit this machine |
//! | [`from_etcd`] | members that replace etcd agree on its newest data |
//! | `archive_repair` | rebuilds the archive's state for a damaged member |
//! | [`auto_restore`] | members that have all lost their data restore the archive together |
//! | [`empty_start`] | an empty cluster waits while its archive has data |
//! | [`mod@fetch`] [`peer_http`] | an HTTP request; HTTP between members that have no ID yet |
//! | [`lost_directory`] | a lone member waits for its data directory to return |
//! | `revocations` | a new data directory gets the revocations that the cluster keeps |
//! | `provisional` | members that have restored a file separately move on to the clock |
//! | [`first_user`] | a root password that applies before the first client |
//! | [`peer_url`] | a peer URL that differs from the registered one |

pub(crate) mod archive_repair;
mod auto_restore;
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
mod peer_http;
pub mod peer_url;
pub(crate) mod provisional;
pub(crate) mod revocations;
pub mod stateful_set;

pub use context::{Recovery, Start};
pub use decide::{decide, has_member, prepare_to_join};
pub use lost_directory::DirectoryId;
