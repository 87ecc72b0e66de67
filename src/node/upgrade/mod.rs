//! Raises the cluster's feature level (`mvcc/cluster/feature_level.rs`), and leaves a week to take an upgrade back.
//!
//! | file | contents |
//! |---|---|
//! | [`notes`] | the week's start and a hold, which members store and pass on |
//! | [`plan`] | which level to propose |
//! | [`status`] | what operators see |
//! | [`api`] | [`Upgrade`]: polls the members, proposes, and carries out `hold` and `finish` |

mod api;
mod notes;
mod plan;
mod status;

pub use api::{Upgrade, UpgradeError};
pub(crate) use notes::UpgradeNotes;
pub use notes::{store_hold, stored_hold};
pub use status::{MemberBuild, UpgradeOverview, UpgradeStatus};
