//! A claimed job, and the ways in which a claim ends.

use super::state::{Delivery, Failure, Keys};
use crate::error::{ClientError, WriteError};
use crate::json::encode;
use crate::renewal::Lease;
use crate::retry::Client;
use crate::transact::{Fence, Tx};
use crate::transaction::Op;
use crate::turns::Turn;
use parking_lot::Mutex;
use quorate_base::types::Revision;
use std::fmt::Display;
use std::ops::Deref;
use std::sync::Arc;
use std::time::Duration;

/// The stored error of a job that was set aside has at most this many characters.
const ERROR_CHARS_MAX: usize = 1000;

type SpareLease = (Duration, Arc<Lease>);

/// What a queue's handles and its jobs share.
#[derive(Clone)]
pub(super) struct Shared {
    pub(super) client: Client,
    pub(super) keys: Keys,
    pub(super) attempts_max: u32,
    /// The leases of claims that have ended, with their TTLs. Reusing one saves a grant and a revoke.
    pub(super) spare: Arc<Mutex<Vec<SpareLease>>>,
}

impl Shared {
    /// The value that records why a job was set aside.
    pub(super) fn failure(
        &self,
        Delivery { id, attempts }: Delivery,
        why: &str,
    ) -> Result<Vec<u8>, ClientError> {
        let error = why.chars().take(ERROR_CHARS_MAX).collect();
        let failure = Failure {
            id,
            attempts,
            error,
        };
        encode(&self.client.prefix, &self.keys.failed(id), &failure)
    }
}

#[derive(Clone, Copy)]
pub(super) enum Stage {
    /// The caller hasn't received the job yet.
    Claimed,
    Delivered,
    /// The claim's key is gone.
    Ended,
}

pub(super) struct Claim {
    pub(super) queue: Shared,
    pub(super) slot: usize,
    /// Includes this delivery.
    pub(super) delivery: Delivery,
    pub(super) fence: Fence,
    pub(super) ttl: Duration,
    pub(super) lease: Arc<Lease>,
    pub(super) stage: Mutex<Stage>,
}

/// A claimed job, which dereferences to its value. The claim renews itself. If you drop the job without finishing it,
/// that attempt has failed.
#[must_use = "a job is delivered again unless it is finished"]
pub struct Job<T> {
    pub(super) value: T,
    pub(super) claim: Claim,
}

impl<T> Job<T> {
    /// The ID that [`Queue::push`](super::Queue::push) returned.
    pub fn id(&self) -> i64 {
        self.claim.delivery.id
    }

    /// 1 for the job's first delivery.
    pub fn attempt(&self) -> u32 {
        self.claim.delivery.attempts
    }

    /// The fencing token, which is greater than that of every earlier claim. Let other systems reject lower ones.
    pub fn token(&self) -> Revision {
        self.claim.fence.token
    }

    /// Returns as soon as the claim could have expired, so that another worker can get the job. Cancel safe.
    pub async fn lost(&self) {
        self.claim.lease.lost().await;
    }

    /// Removes the job from its queue. If the claim has ended, this fails with [`ErrorKind::Lost`](crate::ErrorKind::Lost).
    pub async fn finish(&self) -> Result<(), WriteError> {
        self.finish_with(async |_| Ok(())).await
    }

    /// Like [`Self::finish`], in one [transaction](Client::transact) with the writes of `work`. Those writes therefore
    /// happen once for each job, however often it is delivered. It waits through an outage for as long as the claim lasts.
    pub async fn finish_with<R>(
        &self,
        work: impl AsyncFnOnce(Tx) -> Result<R, ClientError> + Clone,
    ) -> Result<R, WriteError> {
        let keys = &self.claim.queue.keys;
        let (job, slot) = (keys.job(self.id()), keys.slot(self.claim.slot));
        let finish = async move |t: Tx| {
            t.delete(job);
            t.delete(slot);
            work(t).await
        };
        self.claim.end(finish).await
    }

    /// Ends the claim, so that the job is delivered again at once. After its last attempt, the job is set aside instead,
    /// with `why` as its error. To delay the next attempt, wait before you call this.
    pub async fn fail(self, why: impl Display) -> Result<(), WriteError> {
        let (queue, delivery) = (&self.claim.queue, self.claim.delivery);
        let failure = queue.failure(delivery, &why.to_string());
        let failure = failure.map_err(WriteError::NotApplied)?;
        let (failed, slot) = (
            queue.keys.failed(delivery.id),
            queue.keys.slot(self.claim.slot),
        );
        let is_last = delivery.attempts >= queue.attempts_max;
        let fail = async move |t: Tx| {
            if is_last {
                t.set(failed, failure);
                t.delete(slot);
            }
            Ok(())
        };
        self.claim.end(fail).await
    }
}

impl<T> Deref for Job<T> {
    type Target = T;

    fn deref(&self) -> &T {
        &self.value
    }
}

impl Claim {
    /// Deletes the claim's key, in one transaction with the writes of `work`.
    async fn end<R>(
        &self,
        work: impl AsyncFnOnce(Tx) -> Result<R, ClientError> + Clone,
    ) -> Result<R, WriteError> {
        let (client, key) = (&self.queue.client, self.fence.key.clone());
        let end = async move |t: Tx| {
            t.delete(key);
            work(t).await
        };
        loop {
            let attempts = client.run_attempts(Some(&self.fence), Turn::default(), end.clone());
            match attempts.await {
                Ok(value) => {
                    *self.stage.lock() = Stage::Ended;
                    return Ok(value);
                }
                Err(WriteError::NotApplied(why)) if why.is_temporary() && !self.lease.is_lost() => {
                }
                Err(error) => return Err(error),
            }
            client.pause().await;
        }
    }

    /// Ends a claim that no caller has seen, without counting it as an attempt.
    fn give_back(&self) -> impl Future<Output = ()> + use<> {
        let (client, lease) = (self.queue.client.clone(), self.lease.clone());
        let (check, claim) = (self.fence.check(), Op::delete(&self.fence.key));
        let slot = self.queue.keys.slot(self.slot);
        let delivery = Delivery {
            attempts: self.delivery.attempts - 1,
            ..self.delivery
        };
        async move {
            if let Ok(delivery) = encode(&client.prefix, &slot, &delivery) {
                let undo = client.transaction().when(check).then(claim);
                drop(undo.then(Op::put(slot, delivery)).commit().await);
            }
            // If that has failed, revoking the lease still frees the job.
            drop(lease);
        }
    }
}

impl Drop for Claim {
    fn drop(&mut self) {
        let stage = *self.stage.get_mut();
        match (stage, tokio::runtime::Handle::try_current()) {
            (Stage::Claimed, Ok(runtime)) => drop(runtime.spawn(Box::pin(self.give_back()))),
            (Stage::Ended, _) => self.queue.spare.lock().push((self.ttl, self.lease.clone())),
            // Dropping the lease revokes it, which deletes the claim's key.
            (Stage::Claimed | Stage::Delivered, _) => {}
        }
    }
}
