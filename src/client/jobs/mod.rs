//! A queue of jobs.
//!
//! | file | |
//! |---|---|
//! | [`state`] | the queue's keys, and which job is next |
//! | [`job`] | a claimed job, and the ways in which a claim ends |
//! | [`claiming`] | claiming a job, and waiting for one |
//! | [`queue`] | what applications call |

mod claiming;
mod job;
mod queue;
mod state;

pub use job::Job;
pub use queue::{FailedJob, Queue};
pub use state::Backlog;
