//! Writes the archive (`src/archive/`).
//!
//! | file | what |
//! |---|---|
//! | [`archiver`] | what the other files share |
//! | [`task`] | the archive's own thread: checks the bucket, and sends while this member leads |
//! | [`takeover`] | where a new leader continues |
//! | [`sender`] [`base`] | sending entries; uploading a backup |

mod archiver;
mod base;
mod sender;
mod takeover;
mod task;

pub(super) use task::ArchiveTask;
