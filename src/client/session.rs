//! The lease that a contender for a lock or a leadership keeps alive.

use super::error::ClientError;
use super::lease::KeepAlive;
use super::reason::Reason;
use super::retry::Client;
use quorate_base::types::LeaseId;
use quorate_proto::etcdserverpb::{LeaseGrantRequest, LeaseRevokeRequest};
use std::sync::atomic::{AtomicUsize, Ordering};

/// A lease that is kept alive while [`Session::expired`] is awaited.
pub struct Session<'c> {
    pub(super) client: &'c Client,
    pub(super) lease: LeaseId,
    keep_alive: KeepAlive<'c>,
}

impl<'c> Session<'c> {
    pub async fn begin(client: &'c Client, ttl_seconds: i64) -> Result<Self, ClientError> {
        let request = LeaseGrantRequest {
            ttl: ttl_seconds,
            id: 0,
        };
        let granted = client.lease_grant(request).await?;
        Ok(Self {
            client,
            lease: granted.id,
            keep_alive: KeepAlive::of_new_lease(client, granted.id, granted.ttl),
        })
    }

    /// Keeps the lease alive, and returns when that is no longer possible. Cancel safe.
    pub async fn expired(&mut self) {
        while self.keep_alive.next().await.is_some() {}
    }

    /// Revokes the lease, which deletes all keys attached to it.
    pub async fn end(self) -> Result<(), ClientError> {
        let request = LeaseRevokeRequest { id: self.lease };
        let attempts = AtomicUsize::new(0);
        let revoke = || {
            attempts.fetch_add(1, Ordering::Relaxed);
            self.client.lease_revoke(request)
        };
        match self.client.hedged(revoke).await {
            // An earlier attempt has revoked it.
            Err(error)
                if error.reason() == Reason::LeaseNotFound
                    && attempts.load(Ordering::Relaxed) > 1 =>
            {
                Ok(())
            }
            revoked => revoked.map(drop),
        }
    }
}
