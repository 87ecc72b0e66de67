//! Authentication: turns a client's credentials into a [`Caller`](quorate_store::state_machine::Caller).
//!
//! A client presents a token, or its connection has a certificate. Authorization happens elsewhere, against the
//! permissions that are stored with the data (`state_machine::verdict`).
//!
//! ```text
//! name, password ──> throttle ──> passwords ──> the log ──> token
//! token ──> cache ──> the state ──> the state, once this member has caught up ──> caller
//! ```
//!
//! **Tokens belong to the cluster.** They are rows of the state, so they work on every member and survive restarts and
//! leader changes. A member that doesn't know a token may just be behind, so it catches up once before it rejects the
//! token. If it can't catch up, it sends the client elsewhere. The token's contents cannot prolong that wait.
//!
//! **Hashing is slow on purpose.** It has its own threads, which clients share fairly, and runs after every other check.
//!
//! | file | contents |
//! |---|---|
//! | [`api`] | [`Authenticator`] |
//! | [`token_kind`] | simple, signed or no tokens |
//! | [`tokens`] | the token format; caches of recently issued and used tokens |
//! | [`token_expiry`] | reports the tokens in use, and expires the rest |
//! | [`local_tokens`] | tokens that a damaged sole member keeps in memory |
//! | [`signed`] | signed tokens (JWT) |
//! | [`passwords`] | hashing and verifying passwords |
//! | [`login_throttle`] | delays a connection after repeated wrong passwords |
//! | [`failure_log`] | logs failed logins |

mod api;
mod failure_log;
mod local_tokens;
mod login_throttle;
mod passwords;
mod signed;
mod token_expiry;
mod token_kind;
mod tokens;

pub use api::{Authenticator, Credentials};
pub use login_throttle::Login;
pub use token_kind::check_tokens;
