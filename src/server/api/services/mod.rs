//! One file for each gRPC service. Larger calls have their own files.
//!
//! | file | what |
//! |---|---|
//! | [`kv`] [`watch`] [`lease`] [`auth`] [`cluster`] [`health`] | one service each |
//! | [`range_stream`] | the streaming call of `KV` |
//! | [`long_watch_response`] | a response of `Watch` that doesn't fit in memory |
//! | [`maintenance`] [`downgrade`] [`hashes`] [`snapshot`] | `etcdserverpb.Maintenance` |
//! | [`lock`] [`election`] [`lock_queue`] [`queued_key`] [`withdrawal`] | two services, the queue of keys that both use, and how a call joins and leaves it |
//! | [`adoption`] | `quorate.adoption.v1.Adoption`, a Quorate extension |
//! | [`insight`] [`doctor`] | `quorate.v1.Insight`, a Quorate extension |
//! | [`teams`] [`upgrade`] | `quorate.v1.Teams` and `quorate.v1.Upgrade`, Quorate extensions |

pub(super) mod adoption;
pub(super) mod auth;
pub(super) mod cluster;
pub(super) mod doctor;
pub(super) mod downgrade;
pub(super) mod election;
pub(super) mod hashes;
pub(super) mod health;
pub(super) mod insight;
pub(super) mod kv;
pub(super) mod lease;
pub(super) mod lock;
pub(super) mod lock_queue;
mod long_watch_response;
pub(super) mod maintenance;
mod queued_key;
pub(super) mod range_stream;
pub(super) mod snapshot;
pub(super) mod teams;
pub(super) mod upgrade;
pub(super) mod watch;
mod withdrawal;
