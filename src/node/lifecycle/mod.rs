//! A member's life on Raft's side: whose data directory, first start or a later one, run, close.
//!
//! | file | what |
//! |---|---|
//! | [`run`](mod@run) | the whole life, from the first look at the directory to its last flush |
//! | [`beginning`] | founds a cluster, joins one, or starts again |
//! | [`founding`] [`bootstrap`] | ids of the founding members; the first start of one |
//! | [`join`] | the first start of a member that joins |
//! | [`progress`] | how far a start has come, and for whom it waits |
//! | [`data_dir`] | whose directory it is, and that no other process uses it |
//! | [`commit_mark`] | how much of the log a member can replay without a leader |
//! | [`open_files`] | that the process may open as many files as the state has |
//! | [`initial_check`] | `--initial-corrupt-check` |
//! | [`force_new_cluster`] | `--force-new-cluster` |
//! | [`end`] | why a member stops, and what it does before it closes |
//! | [`peer_port`] | the connections of other members |
//! | [`removal`] | how a member learns that it was removed, or is a duplicate |
//! | [`lost_quorum`] | says what can be done when most members are gone |

mod beginning;
mod bootstrap;
mod commit_mark;
pub mod data_dir;
mod end;
mod force_new_cluster;
mod founding;
mod initial_check;
mod join;
mod lost_quorum;
mod open_files;
mod peer_port;
mod progress;
mod removal;
mod run;

pub use beginning::Beginning;
pub use founding::{Founding, FoundingFlags, InitialCluster};
pub use join::Joining;
pub use progress::Progress;
pub use run::{Running, run};
