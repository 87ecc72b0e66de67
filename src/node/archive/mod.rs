//! Writes the archive (`src/companions/archive/`).
//!
//! | file | contents |
//! |---|---|
//! | [`archiver`] | what the other files share |
//! | [`task`] | the archive's own thread, which sends while this member leads |
//! | [`checks`] | what every member reads from the bucket, and records in it |
//! | [`takeover`] | where a new leader continues |
//! | [`sender`] | what a leader uploads, and when |
//! | [`entries`] [`base`] | uploading log entries; uploading a backup |
//! | [`origin`] | recording where a new timeline comes from |
//! | [`requests`] | bases for the operator and for failed proofs |
//! | [`gaps`] | noticing uploaded entries that aren't in the bucket |
//! | [`encryption`] [`key_file`] | never falling back to plaintext; rotating keys |
//! | [`stop`] [`unannounced`] | the last uploads of a member that stops; recognizing a timeline that it started |

mod archiver;
mod base;
mod checks;
mod encryption;
mod entries;
mod gaps;
mod key_file;
mod origin;
mod requests;
mod sender;
mod stop;
mod takeover;
mod task;
mod unannounced;

pub use task::ArchiveTask;
