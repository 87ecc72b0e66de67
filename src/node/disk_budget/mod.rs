//! [`DiskBudget`] manages a member's disk space. It sizes the ballast file, and pauses the compactions of an open
//! store. The engine takes the space for its own writes from the [ballast](quorate_store::storage::Ballast).
//!
//! | file | contents |
//! |---|---|
//! | [`disk_reserve`] | the pure rules for how much space must stay free |
//! | [`budget`] | resizes the ballast and pauses compactions, according to the rules |
//! | [`delete_space`] | deletes share the last free space of a full disk |
//!
//! One-off work, such as copying a state, checks for free space with [`quorate_base::disk_space`] instead.

mod budget;
pub(crate) mod delete_space;
pub(crate) mod disk_reserve;

pub(crate) use budget::DiskBudget;
