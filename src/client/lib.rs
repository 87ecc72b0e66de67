//! A client of the etcd API, for Quorate and etcd. `docs/rust-client.md` is its manual.
//!
//! [`Client`] tries its endpoints in turn, and avoids those that fail or go silent. It retries a read after `Unavailable`, but a write
//! only if the write was never sent or certainly had no effect. Any other outcome of a write, including a timeout, goes to the caller.
//!
//! | file | for applications |
//! |---|---|
//! | [`options`] | connecting |
//! | [`members`] | following the member list |
//! | [`keys`] [`transaction`] [`update`] | calls in one line; the builder; a read-modify-write |
//! | [`feed`] [`mirror`] | lists and changes as streams; a local copy of a prefix |
//! | [`json`] [`watched`] | values in JSON; a configuration |
//! | [`transact`] [`jobs`] | transactions as functions, and counters; a queue of jobs |
//! | [`renewal`] [`registration`] | a lease that renews itself; a key that comes back |
//! | [`lock`] [`election`] | locks and elections that renew themselves |
//!
//! | file | below them |
//! |---|---|
//! | [`endpoint`] [`connection`] [`channel`] [`link`] | parsing endpoints; dialing them through the environment's network; HTTP/2; silence |
//! | [`admission`] [`tap`] [`backoff`] | whether TLS has rejected a connection; what its stream reports; the pauses between attempts |
//! | [`retry`] [`calls`] [`kv`] [`outcome`] | the client and its retry rules; the table of unary calls; the most frequent ones; whether a write was applied |
//! | [`error`] [`reason`] [`fields`] | why a call failed; the fields of messages |
//! | [`prefix`] | how a view translates keys |
//! | [`once`] [`receipt`] [`turns`] | resolving an unknown outcome; the keys for that; taking turns on a key |
//! | [`credentials`] [`login`] | who is calling; how the client gets and replaces a token |
//! | [`watch`] [`lease`] [`snapshot`] | the streams |
//! | [`session`] [`place`] [`queue_key`] [`seats`] | the queue of a lock, built on keys alone so that it works with any etcd |
//! | [`position`] [`origin`] | where a watch resumes, and whether it still can |
//!
//! [`Watch`] and [`KeepAlive`] fail over to the next member when they lose their connection. They have no task of their
//! own, so they only make progress while they are awaited.
#![cfg_attr(test, allow(clippy::unwrap_used, reason = "a test may panic"))]

mod admission;
mod backoff;
mod calls;
mod channel;
mod connection;
mod credentials;
mod election;
mod endpoint;
mod error;
mod feed;
mod fields;
mod jobs;
mod json;
mod keys;
mod kv;
mod lease;
mod link;
mod lock;
mod login;
mod members;
mod mirror;
mod once;
mod options;
mod origin;
mod outcome;
mod place;
mod position;
mod prefix;
mod queue_key;
mod reason;
mod receipt;
mod registration;
mod renewal;
mod retry;
mod seats;
mod session;
mod snapshot;
mod tap;
mod transact;
mod transaction;
mod turns;
mod update;
mod watch;
mod watched;

pub use quorate_base::{env, tls, types};
pub use quorate_proto as proto;

#[doc(hidden)]
pub use backoff::Backoff;
#[doc(hidden)]
pub use channel::USER_AGENT;
pub use credentials::Credentials;
pub use election::Leader;
pub use endpoint::{address, with_scheme};
pub use error::{ClientError, WriteError};
pub use feed::{Change, Feed};
pub use jobs::{Backlog, FailedJob, Job, Queue};
pub use lease::KeepAlive;
pub use lock::Lock;
pub use mirror::{Mirror, Snapshot};
pub use options::{CALL_TIMEOUT, DIAL_TIMEOUT, Options};
#[doc(hidden)]
pub use origin::Origin;
pub use place::{Obstacles, Place};
pub use queue_key::by_age;
pub use quorate_base::lock_claim::Obstacle;
pub use quorate_base::types::NOT_SERVING;
pub use quorate_base::types::prefix_end;
pub use quorate_proto::mvccpb::KeyValue;
pub use reason::ErrorKind;
#[doc(hidden)]
pub use reason::{BEHIND, OVER_QUOTA, Reason};
pub use registration::Registration;
pub use renewal::Lease;
pub use retry::Client;
pub use session::Session;
#[doc(hidden)]
pub use snapshot::STALE_BACKUP;
#[doc(hidden)]
pub use tap::{Observer, Tap};
pub use transact::Tx;
pub use transaction::{Check, Committed, Is, Op, Transaction};
pub use watch::Watch;
pub use watched::Watched;

#[cfg(test)]
mod tests;
