//! [`DiskBudget`] manages a member's disk space. No other code touches the ballast file, or pauses the compactions of
//! an open store.
//!
//! | file | contents |
//! |---|---|
//! | [`disk_reserve`] | the pure rules for how much space must stay free |
//! | [`ballast`] | a file that holds space back for a start or a compaction |
//! | [`budget`] | resizes the ballast and pauses compactions, according to the rules |
//! | [`delete_space`] | deletes share the last free space of a full disk |
//!
//! One-off work, such as copying a state, checks for free space with [`quorate_base::disk_space`] instead.

mod ballast;
mod budget;
pub(crate) mod delete_space;
pub(crate) mod disk_reserve;

pub(crate) use budget::DiskBudget;
