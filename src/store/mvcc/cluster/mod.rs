//! Replicated state about the cluster itself.
//!
//! * [`members`]: names, client URLs, data directories and removed IDs.
//! * [`archived`]: how far the log is archived. [`archive_names`]: timelines and points as text.
//! * [`restored_from`]: the place in an archive that the cluster was restored from.
//! * [`restoration`]: when it was restored, and to which moment.
//! * [`lineage`]: which leaders wrote the log.
//! * [`alarms`]: members that are out of space or corrupt.
//! * [`downgrade`]: the target of a downgrade in progress.
//! * [`feature_level`]: the features that all members support.
//! * `old_rules`: how entries from below the lowest supported level are applied.
//! * `reset_cluster`: turns a backup's state into that of a new cluster.

pub mod alarms;
pub mod archive_names;
pub mod archived;
pub mod downgrade;
pub mod feature_level;
pub mod lineage;
pub mod members;
pub(crate) mod old_rules;
mod reset_cluster;
pub mod restoration;
pub mod restored_from;

pub use reset_cluster::reset_cluster;
