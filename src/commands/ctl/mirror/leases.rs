//! Gives each lease of the source a twin in the destination, and renews the twin while the source has the lease.
//!
//! If the mirror stops, the twins expire, so a copy of a lock or a registration doesn't stay forever. They can also expire
//! during an outage. Such a lease is *lost*, and its keys are copied again.

use crate::outcome::Failure;
use futures_util::stream::{self, StreamExt, TryStreamExt};
use parking_lot::Mutex;
use quorate_base::types::LeaseId;
use quorate_client::{Client, ClientError, Reason};
use quorate_proto::etcdserverpb::{LeaseGrantRequest, LeaseTimeToLiveRequest};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;
use tokio::sync::Notify;
use tokio::time::{Instant, sleep};

/// The maximum number of concurrent renewals.
const CONCURRENCY: usize = 32;
const RENEWAL_CHECK_INTERVAL: Duration = Duration::from_millis(200);
/// The TTL for a lease that ended in the source before its TTL could be read. Its keys will be deleted soon.
const FALLBACK_TTL_SECONDS: i64 = 60;
/// Even a lease of years is renewed this often, which keeps the time of its next renewal within the clock's range.
const RENEWAL_PAUSE_MAX: Duration = Duration::from_secs(24 * 60 * 60);

pub(super) struct Leases {
    source: Client,
    destination: Client,
    /// The ID of each lease's twin, and when it is due for renewal.
    twins: Mutex<BTreeMap<LeaseId, (LeaseId, Instant)>>,
    lost: Mutex<BTreeSet<LeaseId>>,
    has_lost: Notify,
}

impl Leases {
    pub(super) fn new(source: Client, destination: Client) -> Self {
        Self {
            source,
            destination,
            twins: Mutex::default(),
            lost: Mutex::default(),
            has_lost: Notify::new(),
        }
    }

    /// Returns the lease's twin, and grants it if necessary.
    pub(super) async fn twin(&self, id: LeaseId) -> Result<LeaseId, ClientError> {
        if let Some((twin, _)) = self.twins.lock().get(&id) {
            return Ok(*twin);
        }
        let ttl = self.granted_ttl(id).await?.unwrap_or(FALLBACK_TTL_SECONDS);
        let request = LeaseGrantRequest { ttl, id: 0 };
        let twin = self.destination.lease_grant(request).await?.id;
        self.twins.lock().insert(id, (twin, next_renewal(ttl)));
        Ok(twin)
    }

    /// Notes that the lease's twin has expired, or may have.
    pub(super) fn lose(&self, id: LeaseId) {
        self.twins.lock().remove(&id);
        self.lost.lock().insert(id);
        self.has_lost.notify_one();
    }

    /// Waits until leases are lost, and returns them. Cancel safe.
    pub(super) async fn take_lost(&self) -> BTreeSet<LeaseId> {
        self.has_lost.notified().await;
        std::mem::take(&mut self.lost.lock())
    }

    /// Runs until an error occurs.
    pub(super) async fn keep_alive(&self) -> Failure {
        loop {
            sleep(RENEWAL_CHECK_INTERVAL).await;
            let now = Instant::now();
            let due = {
                let twins = self.twins.lock();
                let due = twins.iter().filter(|(_, (_, at))| *at <= now);
                Vec::from_iter(due.map(|(id, (twin, _))| (*id, *twin)))
            };
            let renewals = stream::iter(due).map(|(id, twin)| self.renew(id, twin));
            let renewed = renewals.buffer_unordered(CONCURRENCY).try_collect::<()>();
            if let Err(error) = renewed.await {
                return error.into();
            }
        }
    }

    async fn renew(&self, id: LeaseId, twin: LeaseId) -> Result<(), ClientError> {
        let Some(ttl) = self.granted_ttl(id).await? else {
            // The watch delivers the deletion of its keys, and the twin expires by itself.
            self.twins.lock().remove(&id);
            return Ok(());
        };
        match self.destination.lease_keep_alive_once(twin).await {
            Ok(_) => {
                if let Some(entry) = self.twins.lock().get_mut(&id).filter(|it| it.0 == twin) {
                    entry.1 = next_renewal(ttl);
                }
            }
            Err(error) if error.reason() == Reason::LeaseNotFound => self.lose(id),
            Err(error) => return Err(error),
        }
        Ok(())
    }

    /// Returns `None` if the source no longer has the lease.
    async fn granted_ttl(&self, id: LeaseId) -> Result<Option<i64>, ClientError> {
        let request = LeaseTimeToLiveRequest { id, keys: false };
        let answer = self.source.lease_time_to_live(request).await?;
        Ok(Some(answer.granted_ttl).filter(|it| *it > 0))
    }
}

fn next_renewal(ttl: i64) -> Instant {
    Instant::now() + RENEWAL_PAUSE_MAX.min(Duration::from_secs(ttl.unsigned_abs()) / 3)
}
