//! Floor 7: how a member starts. Read [`mod@decide`] first: it has the whole sequence.
//!
//! | file | what |
//! |---|---|
//! | [`mod@decide`] | restart, found or join, and with which data |
//! | [`context`] | what every step of a start works with |
//! | [`discovery`] [`stateful_set`] | the list of members, where no flag has it |
//! | [`join`] | finds a running cluster, and this member in it |
//! | [`restore`] [`from_archive`] [`from_etcd`] | data from a snapshot file, from the archive, or from etcd's data directory |
//! | [`staging`] | where that data is assembled, so that a kill never leaves half a member |
//! | [`mod@fetch`] | an HTTP request to Kubernetes or to another founder |
//! | [`first_user`] | a root password that applies before the first client |

mod context;
mod decide;
mod discovery;
mod fetch;
pub mod first_user;
pub mod from_archive;
pub mod from_etcd;
mod join;
pub mod restore;
mod staging;
pub mod stateful_set;

pub use context::Start;
pub use decide::decide;
