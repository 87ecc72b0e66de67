//! Maintenance tasks on Raft's runtime.
//!
//! | file | contents |
//! |---|---|
//! | [`housekeeping`] | ten times a second: snapshots, log purging and the check for a stalled leader |
//! | [`log_purge`] | how much of the log is kept, and for which followers |
//! | [`stalled_leader`] | a leader whose disk hangs gives up leadership |
//! | [`preferred_leader`] | a leader hands over to a member with a higher priority |
//! | [`compactor`] | frees the space of compacted revisions |

mod compactor;
mod housekeeping;
mod log_purge;
mod preferred_leader;
mod stalled_leader;

pub use compactor::Compactor;
pub(super) use housekeeping::Housekeeping;
pub(super) use log_purge::LogLimits;
