//! Floor 6: a client of the etcd API.
//!
//! [`Client`] goes round its endpoints and knows what may be said twice: a read may, on
//! `Unavailable`; a write may only if it was never sent. Whatever a write was answered, or if it was
//! not, is the caller's to know. [`credentials`] says who calls, and calls again when a token has ended.
//! [`connection`] opens channels through the environment's network; [`kv`], [`lease`], [`cluster`],
//! [`auth`], [`maintenance`], [`insight`] and [`adoption`] are the calls.
//!
//! [`Watch`] and [`KeepAlive`] are streams that move to the next member when theirs is lost. They
//! make progress only while they are awaited: there is no task behind them. [`session`] makes locks and
//! elections of them, with nothing but keys, so they work with any etcd.

mod adoption;
mod auth;
mod cluster;
mod connection;
mod credentials;
mod endpoint;
mod insight;
mod kv;
mod lease;
mod maintenance;
mod retry;
mod session;
mod watch;

pub use crate::types::NOT_SERVING;
pub use crate::types::prefix_end;
pub use credentials::Credentials;
pub use endpoint::{address, with_scheme};
pub use lease::KeepAlive;
pub use retry::{Client, ClientError};
pub use session::{Place, Session, by_age};
pub use watch::Watch;

#[cfg(test)]
mod tests;
