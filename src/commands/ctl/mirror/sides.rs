//! The two clusters of a mirror, and the prefix in each.

use crate::outcome::Failure;
use crate::session::retry::ignore;
use bytes::Bytes;
use quorate_base::env::Env;
use quorate_base::types::{Revision, prefix_end};
use quorate_client::{Client, ClientError, Reason};
use quorate_proto::etcdserverpb::{
    LeaseGrantRequest, LeaseRevokeRequest, LeaseTimeToLiveRequest, RangeRequest,
};
use quorate_proto::mvccpb::KeyValue;

const PROBE_TTL_SECONDS: i64 = 60;

pub(super) struct Sides {
    pub(super) source: Client,
    pub(super) destination: Client,
    pub(super) prefix: Bytes,
    pub(super) new_prefix: Bytes,
}

impl Sides {
    /// The name of a source's key in the destination.
    pub(super) fn renamed(&self, key: &[u8]) -> Bytes {
        let rest = key.get(self.prefix.len()..).unwrap_or_default();
        [&self.new_prefix[..], rest].concat().into()
    }

    /// Fails if the mirror would copy its own writes forever, or if it `prunes` and would delete the source's keys.
    pub(super) async fn check_apart(&self, prunes: bool, env: &Env) -> Result<(), Failure> {
        let (inner, harm) = if self.new_prefix.starts_with(&self.prefix) {
            (
                &self.new_prefix,
                "the mirror would copy its own writes forever",
            )
        } else if prunes && self.prefix.starts_with(&self.new_prefix) {
            (&self.prefix, "--prune would delete the source's own keys")
        } else {
            return Ok(());
        };
        if self.looks_different(inner).await? || !self.shares_leases(env).await? {
            return Ok(());
        }
        Err(Failure::error(format!(
            "{harm}, because the destination is the same cluster: choose another cluster, or a --dest-prefix that \
             doesn't overlap with --prefix"
        )))
    }

    /// Whether the sides have different cluster IDs, or different first keys under the prefix. Two proxies can show
    /// separate parts of one cluster.
    async fn looks_different(&self, prefix: &Bytes) -> Result<bool, ClientError> {
        let first = async |client: &Client, revision| {
            let request = RangeRequest {
                limit: 1,
                keys_only: true,
                ..under(prefix, revision)
            };
            client.range(request).await
        };
        let here = first(&self.source, 0).await?;
        let header = here.header.unwrap_or_default();
        let there = match first(&self.destination, header.revision).await {
            Ok(there) => there,
            Err(error) => match error.reason() {
                Reason::FutureRevision => return Ok(true),
                Reason::Compacted | Reason::PermissionDenied => return Ok(false),
                _ => return Err(error),
            },
        };
        // A proxy can leave out the cluster's ID.
        let ids = [header, there.header.unwrap_or_default()].map(|it| it.cluster_id);
        let key = |pair: &KeyValue| (pair.key.clone(), pair.mod_revision);
        Ok((ids[0] != ids[1] && !ids.contains(&0))
            || here.kvs.first().map(key) != there.kvs.first().map(key))
    }

    /// Whether a new lease in the destination appears in the source. Unlike a key, a lease creates no revision. IDs prove
    /// nothing, because all clusters with default flags have the same one.
    async fn shares_leases(&self, env: &Env) -> Result<bool, ClientError> {
        let id = (env.randomness.next_u64() >> 1).cast_signed().max(1);
        let ttl = PROBE_TTL_SECONDS;
        let granted = self.destination.lease_grant(LeaseGrantRequest { ttl, id });
        ignore(granted.await, Reason::LeaseExists)?;
        let request = LeaseTimeToLiveRequest { id, keys: false };
        let found = self.source.lease_time_to_live(request).await?;
        let revoked = self.destination.lease_revoke(LeaseRevokeRequest { id });
        ignore(revoked.await, Reason::LeaseNotFound)?;
        Ok(found.granted_ttl > 0)
    }
}

/// A request for the keys with this prefix. An empty prefix stands for all keys.
pub(super) fn under(prefix: &Bytes, revision: Revision) -> RangeRequest {
    let all = Bytes::from_static(&[0]);
    let (key, range_end) = match prefix.is_empty() {
        true => (all.clone(), all),
        false => (prefix.clone(), prefix_end(prefix)),
    };
    RangeRequest {
        key,
        range_end,
        revision,
        ..RangeRequest::default()
    }
}
