//! Stores users, roles and tokens in `meta`. [`crate::auth`] defines what they mean.
//!
//! There are few users and roles, so they are kept in memory and published with each batch. Tokens can be numerous,
//! and stay on disk.
//!
//! * [`rows`]: users, roles and the global auth state.
//! * [`tokens`]: each token's user and lifetime.

pub mod rows;
pub mod tokens;
