//! A lock that lets only one `adopt` replicate at a time. The one that started last gets it.
//!
//! A duplicate transaction is harmless as long as its sender waits for its response ([`follower`](super::follower)).
//! Two `adopt` processes don't wait for each other's transactions, so a late put from one could recreate a key that the
//! other has since deleted.
//!
//! The lock consists of leases in the new cluster, because granting a lease doesn't change the revision. A process
//! grants a lease with a random ID from a reserved range, and holds the lock if it then finds no other lease in that
//! range. No ID is used twice, so a late renewal or release cannot affect the next holder. A waiting process asks for
//! the lock by granting [`WANTED`].

use super::leases::{self, RESERVED, RESERVED_BITS, is_reserved, time_to_live};
use super::side::Side;
use crate::outcome::Failure;
use crate::session::retry::{ignore, retry};
use quorate_base::env::Env;
use quorate_base::types::LeaseId;
use quorate_client::{Client, ClientError, Reason};
use quorate_proto::etcdserverpb::{LeaseGrantRequest, LeaseRevokeRequest};
use std::cell::Cell;
use std::future::poll_fn;
use std::pin::pin;
use std::task::Poll;
use std::time::Duration;
use tokio::time::{Instant, sleep_until, timeout};
use tonic::Code;

/// The ID of the lease that exists while another `adopt` is waiting for the lock.
const WANTED: LeaseId = 0x5175_6f72_6174_6502;
/// The TTL of the lock's leases.
const SECONDS: i64 = 10;
const RENEWAL_INTERVAL: Duration = Duration::from_secs(1);
/// How long the holder keeps working after its last renewal. The rest of the TTL is longer than a request's timeout, so
/// the holder has no request in flight when the lease expires.
const TRUSTED_FOR: Duration = Duration::from_secs(4);
const RELEASE_TIMEOUT: Duration = Duration::from_secs(1);

pub(super) struct Lock<'c> {
    new: &'c Client,
    env: &'c Env,
    id: LeaseId,
    /// When the last successful renewal was sent, by the monotonic clock and by the wall clock. Both are needed,
    /// because the monotonic clock stops while a laptop sleeps.
    renewed: Cell<(Instant, u64)>,
}

impl<'c> Lock<'c> {
    /// Returns `None` if another process holds the lock, or tries to take it at the same time.
    pub(super) async fn try_acquire(new: &'c Side, env: &'c Env) -> Result<Option<Self>, Failure> {
        let random = env.randomness.next_u64() >> (u64::BITS - RESERVED_BITS);
        let lock = Self {
            new: &new.client,
            env,
            // An odd ID can't collide with `WANTED`, which is even.
            id: RESERVED | random.cast_signed() | 1,
            renewed: Cell::new(now(env)),
        };
        grant(lock.new, lock.id).await?;
        for other in holders(new).await?.filter(|id| *id != lock.id) {
            if is_live(lock.new, other).await? {
                revoke(lock.new, lock.id).await?;
                return Ok(None);
            }
            // Revoke the expired lease ourselves. The cluster revokes no leases while an alarm is active, and a new
            // leader would restart the lease's TTL.
            revoke(lock.new, other).await?;
        }
        revoke(lock.new, WANTED).await?;
        Ok(Some(lock))
    }

    /// A number that no other `adopt` has.
    pub(super) fn owner(&self) -> u64 {
        self.id.cast_unsigned()
    }

    /// Runs `work` and renews the lock. If no renewal has succeeded for `TRUSTED_FOR`, `work` is suspended until one
    /// does.
    pub(super) async fn while_held<T>(
        &self,
        work: impl Future<Output = Result<T, Failure>>,
    ) -> Result<T, Failure> {
        let mut work = pin!(work);
        // Returning `Pending` without a waker is safe here, because the `select!` below polls `work` again after every
        // step of the renewal.
        let work = poll_fn(|context| match self.is_trusted() {
            true => work.as_mut().poll(context),
            false => Poll::Pending,
        });
        tokio::select! {
            biased;
            failure = self.keep_renewing() => Err(failure),
            done = work => done,
        }
    }

    fn is_trusted(&self) -> bool {
        let (instant, unix_ms) = self.renewed.get();
        let by_date = Duration::from_millis(self.env.clock.unix_ms().saturating_sub(unix_ms));
        instant.elapsed().max(by_date) < TRUSTED_FOR
    }

    async fn keep_renewing(&self) -> Failure {
        loop {
            sleep_until(self.renewed.get().0 + RENEWAL_INTERVAL).await;
            let sent = now(self.env);
            match leases::renew(self.new, self.id).await {
                Ok(_) => self.renewed.set(sent),
                Err(error) if error.reason() == Reason::LeaseNotFound => {
                    return Failure::interrupted(
                        "this `adopt` was paused or cut off for too long, and lost its lock. \
                         Unless another `adopt` has taken over, run the same command to resume",
                    );
                }
                Err(error) => return error.into(),
            }
        }
    }

    /// Errors are ignored, because the lease will expire anyway.
    pub(super) async fn release(self) {
        let revoked = revoke(self.new, self.id);
        timeout(RELEASE_TIMEOUT, revoked).await.ok();
    }
}

fn now(env: &Env) -> (Instant, u64) {
    (Instant::now(), env.clock.unix_ms())
}

/// Whether an `adopt` is replicating into this cluster.
pub(super) async fn is_held(cluster: &Side) -> Result<bool, Failure> {
    for id in holders(cluster).await? {
        if is_live(&cluster.client, id).await? {
            return Ok(true);
        }
    }
    Ok(false)
}

/// Asks the holder to stop. That has no effect while the holder is filling the cluster, because the import's alarm
/// makes the cluster reject new leases.
pub(super) async fn ask_for(new: &Client) -> Result<(), Failure> {
    match grant(new, WANTED).await {
        Err(ClientError::Status(status)) if status.code() == Code::DataLoss => Ok(()),
        granted => Ok(granted?),
    }
}

pub(super) async fn is_wanted(new: &Client) -> Result<bool, Failure> {
    is_live(new, WANTED).await
}

async fn holders(cluster: &Side) -> Result<impl Iterator<Item = LeaseId>, Failure> {
    let all = leases::ids(cluster).await?.into_iter();
    Ok(all.filter(|id| is_reserved(*id) && *id != WANTED))
}

async fn grant(new: &Client, id: LeaseId) -> Result<(), ClientError> {
    let request = LeaseGrantRequest { ttl: SECONDS, id };
    let granted = retry(|| new.lease_grant(request)).await;
    ignore(granted, Reason::LeaseExists)
}

async fn revoke(new: &Client, id: LeaseId) -> Result<(), Failure> {
    let revoked = retry(|| new.lease_revoke(LeaseRevokeRequest { id })).await;
    Ok(ignore(revoked, Reason::LeaseNotFound)?)
}

async fn is_live(cluster: &Client, id: LeaseId) -> Result<bool, Failure> {
    Ok(time_to_live(cluster, id, false).await?.ttl > 0)
}
