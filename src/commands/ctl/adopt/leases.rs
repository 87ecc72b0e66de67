//! Keeps each lease alive in the new cluster for as long as the old cluster has it.
//!
//! No client renews leases in the new cluster yet, and an expiry there would delete keys that are still live in the old
//! cluster. So `adopt` renews them during all its other work ([`Leases::keep`]). It starts immediately, because a
//! cluster restored from a snapshot has leases before following begins. When a lease ends in the old cluster, the watch
//! delivers the deletion of its keys, and the lease is revoked after that.

use super::side::Side;
use crate::outcome::Failure;
use crate::session::retry::{ignore, retry};
use bytes::Bytes;
use futures_util::stream::{self, StreamExt, TryStreamExt};
use parking_lot::Mutex;
use quorate_base::types::LeaseId;
use quorate_client::{Client, ClientError, Reason};
use quorate_proto::adoption::Lease;
use quorate_proto::etcdserverpb::{
    LeaseGrantRequest, LeaseRevokeRequest, LeaseTimeToLiveRequest, LeaseTimeToLiveResponse,
    RangeRequest,
};
use std::collections::{BTreeMap, BTreeSet};
use std::future::Future;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;
use tokio::time::{Instant, sleep, timeout};

/// The first lease ID that is reserved for the lock. Clients get random IDs, so theirs won't fall into this small range.
pub(super) const RESERVED: LeaseId = 0x5175_6f72_6100_0000;
pub(super) const RESERVED_BITS: u32 = 24;
/// The maximum number of concurrent lease requests.
const CONCURRENCY: usize = 32;
/// How often to check for due renewals. The shortest lease lasts one second.
const RENEWAL_CHECK_INTERVAL: Duration = Duration::from_millis(100);
/// If a member takes longer to renew a lease, the next member is tried.
const RENEWAL_TIMEOUT: Duration = Duration::from_millis(500);
/// The TTL for a lease that ended in the old cluster before its TTL could be read. Its keys will be deleted soon.
const FALLBACK_TTL_SECONDS: i64 = 60;

pub(super) struct Leases<'c> {
    old: &'c Side,
    new: &'c Side,
    /// The new cluster's leases, and when each is due for renewal.
    held: Mutex<BTreeMap<LeaseId, Instant>>,
}

impl<'c> Leases<'c> {
    /// Renews and starts tracking every lease that the new cluster has.
    pub(super) async fn begin(old: &'c Side, new: &'c Side) -> Result<Self, Failure> {
        let leases = Self {
            old,
            new,
            held: Mutex::default(),
        };
        leases.hold_existing().await?;
        Ok(leases)
    }

    /// Starts renewing every lease that the new cluster has.
    pub(super) async fn hold_existing(&self) -> Result<(), Failure> {
        self.renew(of_clients(self.new).await?).await
    }

    /// Runs `work`, and renews the leases until it finishes.
    pub(super) async fn keep<T>(
        &self,
        work: impl Future<Output = Result<T, Failure>>,
    ) -> Result<T, Failure> {
        tokio::select! {
            done = work => done,
            failure = self.renew_due() => Err(failure),
        }
    }

    async fn renew_due(&self) -> Failure {
        loop {
            let now = Instant::now();
            let due = {
                let held = self.held.lock();
                let due = held.iter().filter(|(_, at)| **at <= now);
                due.map(|(id, _)| *id).collect()
            };
            if let Err(failure) = self.renew(due).await {
                return failure;
            }
            sleep(RENEWAL_CHECK_INTERVAL).await;
        }
    }

    /// Renews every lease, so that each has its full TTL when clients switch over.
    pub(super) async fn renew_all(&self) -> Result<(), Failure> {
        self.compare().await?;
        let all = self.held.lock().keys().copied().collect();
        self.renew(all).await
    }

    async fn renew(&self, ids: BTreeSet<LeaseId>) -> Result<(), Failure> {
        let new = &self.new.client;
        let renewals = stream::iter(ids).map(|id| async move { (id, renew(new, id).await) });
        let mut renewals = renewals.buffer_unordered(CONCURRENCY);
        while let Some((id, renewed)) = renewals.next().await {
            match renewed {
                Ok(ttl) => self.hold(id, ttl),
                // The lease has expired in the new cluster. If it is still alive in the old one, the expiry may have
                // deleted keys wrongly. Applying the next change, or comparing the hashes, detects that.
                Err(error) if error.reason() == Reason::LeaseNotFound => self.forget(id),
                Err(error) => return Err(error.into()),
            }
        }
        Ok(())
    }

    /// Schedules the lease's next renewal.
    fn hold(&self, id: LeaseId, ttl: i64) {
        let ttl = Duration::from_secs(ttl.unsigned_abs().max(1));
        self.held.lock().insert(id, Instant::now() + ttl / 3);
    }

    fn forget(&self, id: LeaseId) {
        self.held.lock().remove(&id);
    }

    /// Grants the leases that the new cluster lacks. Call this before putting keys that use them.
    pub(super) async fn grant_missing(
        &self,
        ids: impl IntoIterator<Item = LeaseId>,
    ) -> Result<(), Failure> {
        let missing: BTreeSet<LeaseId> = {
            let held = self.held.lock();
            let ids = ids.into_iter();
            ids.filter(|id| *id != 0 && !held.contains_key(id))
                .collect()
        };
        all(missing.into_iter().map(|id| self.grant(id))).await
    }

    async fn grant(&self, id: LeaseId) -> Result<(), Failure> {
        let there = time_to_live(&self.old.client, id, false).await?;
        let ttl = match there.granted_ttl {
            0 => FALLBACK_TTL_SECONDS,
            ttl => ttl,
        };
        self.grant_for(id, ttl).await
    }

    /// Grants the leases of a snapshot, without asking the old cluster.
    pub(super) async fn grant_all(&self, leases: &[Lease]) -> Result<(), Failure> {
        all(leases.iter().map(|it| self.grant_for(it.id, it.ttl))).await
    }

    /// Starts renewing the leases that an import has just granted.
    pub(super) fn hold_all(&self, leases: &[Lease]) {
        for lease in leases {
            self.hold(lease.id, lease.ttl);
        }
    }

    async fn grant_for(&self, id: LeaseId, ttl: i64) -> Result<(), Failure> {
        let new = &self.new.client;
        let granted = retry(|| new.lease_grant(LeaseGrantRequest { ttl, id })).await;
        ignore(granted, Reason::LeaseExists)?;
        self.hold(id, ttl);
        Ok(())
    }

    /// Grants and revokes leases to match the old cluster.
    pub(super) async fn compare(&self) -> Result<(), Failure> {
        let there = of_clients(self.old).await?;
        self.grant_missing(there.iter().copied()).await?;
        let mut over: Vec<LeaseId> = self.held.lock().keys().copied().collect();
        over.retain(|id| !there.contains(id));
        all(over.into_iter().map(|id| self.end(id))).await
    }

    /// Revokes a lease, but only after the watch has delivered the deletion of its keys. Otherwise the revocation would
    /// delete them in a revision of its own, and the clusters would diverge.
    async fn end(&self, id: LeaseId) -> Result<(), Failure> {
        let new = &self.new.client;
        if !time_to_live(new, id, true).await?.keys.is_empty() {
            return Ok(());
        }
        let revoked = retry(|| new.lease_revoke(LeaseRevokeRequest { id })).await;
        ignore(revoked, Reason::LeaseNotFound)?;
        self.forget(id);
        Ok(())
    }
}

/// Renews a lease, and returns its TTL.
pub(super) async fn renew(client: &Client, id: LeaseId) -> Result<i64, ClientError> {
    let renewed = retry(|| async move {
        let renewal = timeout(RENEWAL_TIMEOUT, client.lease_keep_alive_once(id));
        renewal.await.unwrap_or(Err(ClientError::TimedOut))
    });
    Ok(renewed.await?.ttl)
}

pub(super) fn is_reserved(lease: LeaseId) -> bool {
    lease >> RESERVED_BITS == RESERVED >> RESERVED_BITS
}

/// All leases except those of the lock.
async fn of_clients(side: &Side) -> Result<BTreeSet<LeaseId>, Failure> {
    let mut all = ids(side).await?;
    all.retain(|id| !is_reserved(*id));
    Ok(all)
}

/// Runs the requests concurrently, because a busy cluster has thousands of leases.
async fn all<Work>(work: impl Iterator<Item = Work>) -> Result<(), Failure>
where
    Work: Future<Output = Result<(), Failure>>,
{
    let work = stream::iter(work).buffer_unordered(CONCURRENCY);
    work.try_collect().await
}

/// Lists the leases, including all that were granted before this call. A member lists only what it has applied, so this
/// first sends the same member a linearizable read.
pub(super) async fn ids(side: &Side) -> Result<BTreeSet<LeaseId>, Failure> {
    let attempts = AtomicUsize::new(0);
    let all = retry(|| async {
        let attempt = attempts.fetch_add(1, Ordering::Relaxed);
        let member = &side.members[attempt % side.members.len()];
        let read = RangeRequest {
            key: Bytes::from_static(&[0]),
            count_only: true,
            ..RangeRequest::default()
        };
        member.range(read).await?;
        member.lease_leases().await
    });
    let all = all.await?;
    Ok(all.leases.iter().map(|lease| lease.id).collect())
}

pub(super) async fn time_to_live(
    client: &Client,
    id: LeaseId,
    keys: bool,
) -> Result<LeaseTimeToLiveResponse, Failure> {
    let request = LeaseTimeToLiveRequest { id, keys };
    Ok(retry(|| client.lease_time_to_live(request)).await?)
}
