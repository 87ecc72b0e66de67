//! What the state says of the cluster itself.
//!
//! * [`members`]: names, client URLs, data directories, and who was removed for ever.
//! * [`archived`]: how far the log is archived.
//! * [`alarms`]: members without space, and members with damaged data. [`downgrade`]: a note that one is under way.
//! * [`feature_level`]: which features all members know.
//! * `reset_cluster`: the state of a backup becomes that of a new cluster.

pub mod alarms;
pub mod archived;
pub mod downgrade;
pub mod feature_level;
pub mod members;
mod reset_cluster;

pub use reset_cluster::reset_cluster;
