//! A client of the etcd API.
//!
//! [`Client`] tries its endpoints in turn. It retries a read after `Unavailable`, but a write only if the write was
//! never sent or certainly had no effect. Any other outcome of a write, including a timeout, goes to the caller.
//!
//! | file | what |
//! |---|---|
//! | [`endpoint`] [`connection`] | parsing endpoints; dialing them through the environment's network |
//! | [`retry`] [`calls`] | the client and its retry rules; the table of unary calls |
//! | [`error`] [`reason`] | why a call failed |
//! | [`credentials`] [`login`] | who is calling; how the client gets and replaces a token |
//! | [`watch`] [`lease`] [`snapshot`] | the streams |
//! | [`session`] [`place`] | locks and elections, built on keys alone so that they work with any etcd |
//!
//! [`Watch`] and [`KeepAlive`] fail over to the next member when they lose their connection. They have no task of their
//! own, so they only make progress while they are awaited.
#![cfg_attr(test, allow(clippy::unwrap_used, reason = "a test may panic"))]

mod calls;
mod connection;
mod credentials;
mod endpoint;
mod error;
mod lease;
mod login;
mod place;
mod reason;
mod retry;
mod session;
mod snapshot;
mod watch;

pub use quorate_base::{env, tls, types};
pub use quorate_proto as proto;

#[doc(hidden)]
pub use connection::USER_AGENT;
pub use credentials::Credentials;
pub use endpoint::{address, with_scheme};
pub use error::ClientError;
pub use lease::KeepAlive;
pub use place::{Place, by_age};
pub use quorate_base::types::NOT_SERVING;
pub use quorate_base::types::prefix_end;
#[doc(hidden)]
pub use reason::{BEHIND, Reason};
pub use retry::Client;
pub use session::Session;
#[doc(hidden)]
pub use snapshot::STALE_BACKUP;
pub use watch::Watch;

#[cfg(test)]
mod tests;
