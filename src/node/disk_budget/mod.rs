//! A member's disk space.

pub(crate) mod ballast;
pub(crate) mod delete_space;
pub(crate) mod disk_reserve;
