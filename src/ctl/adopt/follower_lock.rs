//! A lock that lets only one `adopt` replicate at a time. The one that started last gets it.
//!
//! A duplicate transaction is harmless as long as its sender waits for it ([`follower`](super::follower)). Two `adopt`
//! processes don't wait for each other's transactions, so one could recreate a key that the other has since deleted.
//! The lock is a lease in the new cluster, because granting a lease doesn't change the revision. A new process asks for
//! the lock by granting a second lease. It then waits until the holder has received all its responses or is gone.

use crate::outcome::{Failure, complain};
use crate::session::retry::{PAUSE, ignore, retry};
use quorate_base::types::LeaseId;
use quorate_client::{Client, Reason};
use quorate_proto::etcdserverpb::{LeaseGrantRequest, LeaseRevokeRequest, LeaseTimeToLiveRequest};
use std::time::Duration;
use tokio::time::{sleep, timeout};

/// The ID of the lease that exists while an `adopt` holds the lock. Clients get random lease IDs, so this ID and the
/// next won't collide with theirs.
pub(super) const HELD: LeaseId = 0x5175_6f72_6174_6501;
/// The ID of the lease that exists while another `adopt` is waiting for the lock.
const WANTED: LeaseId = 0x5175_6f72_6174_6502;
/// The TTL of the lock's lease. It is longer than a request's timeout, so a killed holder has no request in flight when
/// the lease expires.
pub(super) const SECONDS: i64 = 10;
const RELEASE_TIMEOUT: Duration = Duration::from_secs(1);

pub(super) fn is_ours(lease: LeaseId) -> bool {
    [HELD, WANTED].contains(&lease)
}

/// Waits until the lock is free, and takes it.
pub(super) async fn acquire(new: &Client) -> Result<(), Failure> {
    let mut reported = false;
    while !grant(new, HELD).await? {
        if !reported {
            complain("another `adopt` is running: waiting for it to stop");
            reported = true;
        }
        grant(new, WANTED).await?;
        sleep(PAUSE).await;
    }
    revoke(new, WANTED).await
}

/// Releases the lock. Errors are ignored, because the lock's lease will expire anyway.
pub(super) async fn release(new: &Client) {
    timeout(RELEASE_TIMEOUT, revoke(new, HELD)).await.ok();
}

pub(super) async fn is_held(cluster: &Client) -> Result<bool, Failure> {
    exists(cluster, HELD).await
}

pub(super) async fn is_wanted(new: &Client) -> Result<bool, Failure> {
    exists(new, WANTED).await
}

/// Returns `false` if the lease exists already.
async fn grant(new: &Client, id: LeaseId) -> Result<bool, Failure> {
    let request = LeaseGrantRequest { ttl: SECONDS, id };
    match retry(|| new.lease_grant(request)).await {
        Ok(_) => Ok(true),
        Err(error) if error.reason() == Reason::LeaseExists => Ok(false),
        Err(error) => Err(error.into()),
    }
}

async fn revoke(new: &Client, id: LeaseId) -> Result<(), Failure> {
    let revoked = retry(|| new.lease_revoke(LeaseRevokeRequest { id })).await;
    Ok(ignore(revoked, Reason::LeaseNotFound)?)
}

async fn exists(cluster: &Client, id: LeaseId) -> Result<bool, Failure> {
    let request = LeaseTimeToLiveRequest { id, keys: false };
    match retry(|| cluster.lease_time_to_live(request)).await {
        Ok(answer) => Ok(answer.ttl > 0),
        Err(error) if error.reason() == Reason::LeaseNotFound => Ok(false),
        Err(error) => Err(error.into()),
    }
}
