//! The commands that manage access control: `auth`, `user` and `role`.

pub(super) mod auth;
pub(super) mod role;
pub(super) mod user;
