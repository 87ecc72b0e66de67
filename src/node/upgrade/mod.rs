//! Raises the cluster's feature level (`mvcc/cluster/feature_level.rs`), and leaves a week to take an upgrade back.
//!
//! | file | contents |
//! |---|---|
//! | [`quorate_directory::upgrade_notes`] | the week's start and a hold, which members store and pass on |
//! | [`plan`] | which level to propose |
//! | [`status`] | what operators see |
//! | [`api`] | [`Upgrade`]: polls the members, proposes, and carries out `hold` and `finish` |

mod api;
mod plan;
mod status;

pub use api::{Upgrade, UpgradeError};
pub use status::{MemberBuild, UpgradeOverview, UpgradeStatus};
