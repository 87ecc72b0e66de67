//! A lease that renews itself. A background task owns the [`Session`], so it can revoke the lease when the caller drops it.

use super::error::{ClientError, WriteError};
use super::reason::ErrorKind;
use super::retry::Client;
use super::session::{Session, seconds};
use quorate_base::types::{LeaseId, Revision};
use std::future::pending;
use std::pin::pin;
use std::time::Duration;
use tokio::sync::{oneshot, watch};
use tokio::time::Instant;

/// Asks a task to end what it holds, and takes the channel for its answer. Dropping it asks without waiting.
pub(super) type Ending = oneshot::Sender<oneshot::Sender<Result<(), ClientError>>>;

pub(super) async fn end(ending: Ending) -> Result<(), ClientError> {
    let (confirm, ended) = oneshot::channel();
    ending.send(confirm).map_err(|_| ClientError::stopped())?;
    ended.await.map_err(|_| ClientError::stopped())?
}

/// A lease whose keys exist for as long as you hold it. If you drop it, it is revoked in the background, as long as the
/// runtime lives.
#[must_use = "the lease is revoked when it is dropped"]
pub struct Lease {
    pub(super) client: Client,
    id: LeaseId,
    /// The earliest time at which the lease can expire. The channel closes once the lease is lost.
    safe_until: watch::Receiver<Instant>,
    ending: Ending,
}

impl Client {
    /// Grants a lease that renews itself. If this program dies, the lease expires after `ttl`, rounded up to whole seconds.
    /// Cancel safe.
    pub async fn lease(&self, ttl: Duration) -> Result<Lease, ClientError> {
        let session = Box::pin(Session::begin(self, seconds(ttl))).await?;
        let (lease, renewal) = Lease::of(session, pending());
        tokio::spawn(Box::pin(renewal));
        Ok(lease)
    }

    /// Puts a key that is deleted after `ttl`, rounded up to whole seconds, unless it is written again first. The key can
    /// outlive its TTL while the cluster elects a leader.
    pub async fn set_with_ttl(
        &self,
        key: impl AsRef<[u8]>,
        value: impl AsRef<[u8]>,
        ttl: Duration,
    ) -> Result<Revision, WriteError> {
        let session = Box::pin(Session::begin(self, seconds(ttl))).await;
        let session = session.map_err(WriteError::NotApplied)?;
        let written = self.set_leased(key, value, session.lease).await;
        if matches!(&written, Err(WriteError::NotApplied(why)) if !why.is_temporary()) {
            drop(Box::pin(session.end()).await);
        }
        written
    }
}

impl Lease {
    /// Returns the lease, and the task that renews and revokes it. The lease also counts as lost once `lost` returns.
    pub(super) fn of(
        mut session: Session<'static>,
        lost: impl Future<Output = ()>,
    ) -> (Self, impl Future<Output = ()>) {
        let (renewed, safe_until) = watch::channel(session.keep_alive.deadline);
        let (ending, mut ended) = oneshot::channel();
        let lease = Self {
            client: session.client.clone(),
            id: session.lease,
            safe_until,
            ending,
        };
        let task = async move {
            let renew = async {
                let mut lost = pin!(lost);
                while tokio::select! {
                    renewal = session.keep_alive.next() => renewal.is_some(),
                    () = &mut lost => false,
                } {
                    renewed.send_replace(session.keep_alive.deadline);
                }
                drop(renewed);
            };
            // Even if renewal fails, revoke the lease only when asked, because the holder may still be stopping its work.
            let confirm = tokio::select! {
                biased;
                confirm = &mut ended => confirm,
                () = renew => ended.await,
            };
            let revoked = match session.end().await {
                Err(error) if error.kind() == ErrorKind::Lost => Ok(()),
                revoked => revoked,
            };
            if let Ok(confirm) = confirm {
                drop(confirm.send(revoked));
            }
        };
        (lease, task)
    }

    /// For [`Op::put_with_lease`](super::Op::put_with_lease).
    pub fn id(&self) -> LeaseId {
        self.id
    }

    /// Puts a key that is deleted when the lease ends. If it has already ended, the error is [`ErrorKind::Lost`].
    pub async fn set(
        &self,
        key: impl AsRef<[u8]>,
        value: impl AsRef<[u8]>,
    ) -> Result<Revision, WriteError> {
        self.client.set_leased(key, value, self.id).await
    }

    /// Returns as soon as the lease could have expired, or a renewal shows that it was revoked. Cancel safe.
    pub async fn lost(&self) {
        let mut safe_until = self.safe_until.clone();
        while safe_until.changed().await.is_ok() {}
    }

    /// Whether the condition that [`Self::lost`] waits for holds.
    pub fn is_lost(&self) -> bool {
        self.safe_until.has_changed().is_err() || *self.safe_until.borrow() <= Instant::now()
    }

    /// Deletes the lease and its keys, and waits for the confirmation. After an error, the lease expires by itself.
    pub async fn revoke(self) -> Result<(), ClientError> {
        end(self.ending).await
    }
}
