//! [`DiskBudget`] owns a member's disk space. Nothing else touches the ballast file, or pauses the compactions of an open store.
//!
//! | file | contents |
//! |---|---|
//! | [`disk_reserve`] | the pure rules for how much space must stay free |
//! | [`ballast`] | a file that holds space back for a start or a compaction |
//! | [`budget`] | acts on those rules |
//! | [`delete_space`] | deletes share the last free space of a full disk |
//!
//! Work that needs space only once, such as copying a state, asks [`quorate_base::disk_space`].

mod ballast;
mod budget;
pub(crate) mod delete_space;
pub(crate) mod disk_reserve;

pub(crate) use budget::DiskBudget;
