//! Keeps a run under one key prefix, on a cluster that has other users.
//!
//! The prefix is added to requests and removed from responses, so workloads and judges see a store of their own. As with
//! `cluster-tests/runs/dial.rs`, the setting is process-wide, so it works for one cluster at a time.

use bytes::Bytes;
use parking_lot::RwLock;
use serde::{Deserialize, Serialize};

static CURRENT: RwLock<Option<Namespace>> = RwLock::new(None);

/// While a namespace is set, only these calls are sent. Any other call is blocked, even if a workload or a fault asks
/// for it.
const ALLOWED_CALLS: &[&str] = &[
    "Range",
    "Put",
    "DeleteRange",
    "Txn",
    "Watch",
    "LeaseGrant",
    "LeaseKeepAlive",
    "LeaseRevoke",
    "Authenticate",
    "Status",
    "MemberList",
    "MoveLeader",
];

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub struct Namespace {
    /// Ends with a slash.
    pub prefix: String,
    /// The prefix had no keys before this revision. Earlier revisions may be compacted.
    pub first_revision: i64,
}

/// Sets the namespace. `None` gives access to the whole cluster again.
pub fn set(namespace: Option<Namespace>) {
    *CURRENT.write() = namespace;
}

pub fn current() -> Option<Namespace> {
    CURRENT.read().clone()
}

pub fn allows(method: &str) -> bool {
    CURRENT.read().is_none() || ALLOWED_CALLS.contains(&method)
}

/// A key as the cluster knows it.
pub fn key(key: impl Into<Bytes>) -> Bytes {
    let key = key.into();
    match &*CURRENT.read() {
        Some(namespace) => [namespace.prefix.as_bytes(), &key].concat().into(),
        None => key,
    }
}

/// The end of a range as the cluster knows it. A range without an upper bound ends where the prefix ends.
pub fn range_end(end: impl Into<Bytes>) -> Bytes {
    let end = end.into();
    match (&end[..], current()) {
        ([], _) | (_, None) => end,
        // '0' follows '/'.
        ([0], Some(Namespace { mut prefix, .. })) => {
            prefix.pop();
            (prefix + "0").into()
        }
        (_, Some(_)) => key(end),
    }
}

/// A key as the workloads know it.
pub fn strip(key: &[u8]) -> &[u8] {
    let current = CURRENT.read();
    let inner = current
        .as_ref()
        .and_then(|it| key.strip_prefix(it.prefix.as_bytes()));
    inner.unwrap_or(key)
}

/// Moves a watch's start revision up to the namespace's first. 0 still means "from now on".
pub fn start_revision(wanted: i64) -> i64 {
    match &*CURRENT.read() {
        Some(namespace) if wanted > 0 => wanted.max(namespace.first_revision),
        _ => wanted,
    }
}
