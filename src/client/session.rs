//! The lease that a contender for a lock or a leadership keeps alive.

use super::error::ClientError;
use super::lease::KeepAlive;
use super::reason::Reason;
use super::retry::Client;
use super::seats::Seats;
use quorate_base::types::LeaseId;
use quorate_proto::etcdserverpb::{LeaseGrantRequest, LeaseRevokeRequest};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::Instant;

/// A lease that is kept alive while [`Session::expired`] is awaited. It borrows nothing, so its lifetime can be `'static`.
/// Most programs want a [`Lease`](super::Lease) or a [`Lock`](super::Lock), which renew themselves.
pub struct Session<'c> {
    pub(super) client: Client,
    pub(super) lease: LeaseId,
    pub(super) keep_alive: KeepAlive<'c>,
    pub(super) seats: Seats,
    /// Dropping this stops the tasks that clean up after the session's places.
    _alive: watch::Sender<()>,
}

/// A TTL in whole seconds, rounded up.
pub(super) fn seconds(ttl: Duration) -> i64 {
    i64::try_from(ttl.as_millis().div_ceil(1000).max(1)).unwrap_or(i64::MAX)
}

impl Session<'_> {
    pub async fn begin(client: &Client, ttl_seconds: i64) -> Result<Self, ClientError> {
        let request = LeaseGrantRequest {
            ttl: ttl_seconds,
            id: 0,
        };
        // Note the time before sending, because the TTL may start counting from then. If hedging grants a second lease,
        // that lease has no keys and simply expires.
        let grant = || async {
            let asked = Instant::now();
            client.lease_grant(request).await.map(|it| (it, asked))
        };
        let (granted, asked) = client.hedged(grant).await?;
        let (alive, ended) = watch::channel(());
        Ok(Self {
            seats: Seats::new(client, granted.id, ended),
            _alive: alive,
            client: client.clone(),
            lease: granted.id,
            keep_alive: KeepAlive::of_new_lease(client, granted.id, granted.ttl, asked),
        })
    }

    /// Keys that are attached to this lease are deleted when the session ends.
    pub fn lease(&self) -> LeaseId {
        self.lease
    }

    /// Keeps the lease alive, and returns when that is no longer possible. Cancel safe.
    ///
    /// It also stops if the user has lost the permission to remove the key of a [`Place`](super::Place) that has given up.
    /// That key would otherwise get its lock, and keep it for as long as the session lasts.
    pub async fn expired(&mut self) {
        let renew = async { while self.keep_alive.next().await.is_some() {} };
        tokio::select! {
            biased;
            () = self.seats.stuck() => {}
            () = renew => {}
        }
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
