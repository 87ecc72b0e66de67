//! A member's lifecycle: opening the data directory, starting, running and closing.
//!
//! | file | contents |
//! |---|---|
//! | [`run`](mod@run) | all steps, from opening the directory to the last flush |
//! | [`startup`] | what the loop of a start has decided and prepared |
//! | [`candidate`] | the calls that a member makes before its first vote |
//! | [`join`] | claims a member's ID in the cluster's log |
//! | [`progress`] | the stage of startup, and what it is waiting for |
//! | [`new_address`] | whether a member has moved, or is a clone |
//! | [`chores`] | what the table of checks needs for the data directory |
//! | [`dir_watch`] [`evacuation`] | notices lost files; saves what the member still has |
//! | [`scrub`] [`damage`] [`repair`] | looks for damage; recognizes and records it; a start that repairs it |
//! | [`archive_repair`] | rebuilds the archive's state for a member that no peer can repair |
//! | [`repair_time`] [`recovery`] | when a running member stops for a repair; what follows a failure |
//! | [`divergence`] | confirms that this member differs from the majority, or that its copied state is right |
//! | [`state`] | opens the state and its snapshots |
//! | [`file_system`] | tries the features of the file system |
//! | [`open_files`] | checks the limit on open files |
//! | [`initial_check`] | `--initial-corrupt-check` |
//! | [`force_new_cluster`] | `--force-new-cluster` |
//! | [`newer_data`] | waits if a restored cluster or the archive has newer data |
//! | [`end`] | why a member stops, and what it does before it closes |
//! | [`peers`] [`peer_port`] | the connections to and from other members |
//! | [`removal`] | how a member learns that it was removed, or is a duplicate |
//! | [`lost_quorum`] | logs the recovery options when the majority is gone |

mod archive_repair;
mod candidate;
mod chores;
mod damage;
mod dir_watch;
mod divergence;
mod end;
mod evacuation;
mod file_system;
mod force_new_cluster;
mod initial_check;
mod join;
mod lost_quorum;
mod new_address;
mod newer_data;
mod open_files;
mod peer_port;
mod peers;
mod progress;
mod recovery;
mod removal;
mod repair;
mod repair_time;
mod run;
mod scrub;
mod startup;
mod state;

pub use candidate::Candidate;
pub(crate) use chores::Chores;
pub use damage::disk_advice;
pub(crate) use divergence::{CopyCheck, Divergence};
pub use end::Ended;
pub(crate) use lost_quorum::LostQuorum;
pub(crate) use newer_data::ArchiveCheck;
pub use peer_port::{Pages, PeerPort};
pub use progress::Progress;
pub use run::{Running, Wiring, run};
pub(crate) use scrub::RepairCheck;
pub use startup::{PodCheck, Startup};
