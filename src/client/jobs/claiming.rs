//! Claims a job, or waits for one. This runs in its own task, so that a caller that stops waiting never leaves a claim behind.

use super::job::{Claim, Job, Shared, Stage};
use super::state::{Delivery, HEAD, IDLE, Next, STATE, State};
use crate::backoff::Backoff;
use crate::error::{ClientError, WriteError};
use crate::fields::span;
use crate::json::{decode, encode};
use crate::lock::Lock;
use crate::reason::ErrorKind;
use crate::renewal::Lease;
use crate::transact::Fence;
use crate::transaction::{Check, Is, Op, Transaction};
use quorate_proto::etcdserverpb::{RangeRequest, ResponseHeader};
use serde::de::DeserializeOwned;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::oneshot;
use tokio::time::sleep;

/// An idle worker that dies keeps the other idle workers asleep for at most this long.
const IDLE_TTL_MAX: Duration = Duration::from_secs(5);
const ABANDONED: &str = "its last worker died, lost its claim or dropped the job";

type Reply<T> = oneshot::Sender<Result<Option<Job<T>>, ClientError>>;

enum Found<T> {
    Job(Box<Job<T>>),
    /// The header of the read that found nothing.
    Nothing(ResponseHeader),
}

enum Taken<T> {
    Job(Box<Job<T>>),
    /// The job was set aside, or there is another reason to look again at once.
    Skipped,
    Conflict,
}

impl Shared {
    pub(super) async fn state(&self) -> Result<(State, ResponseHeader), ClientError> {
        let (client, (key, range_end)) = (&self.client, span(self.keys.of(STATE)));
        let request = RangeRequest {
            key,
            range_end,
            ..RangeRequest::default()
        };
        let read = Box::pin(client.hedged(|| client.read(request.clone()))).await?;
        let state = State::parse(&client.prefix, &self.keys, &read.kvs)?;
        Ok((state, read.header.unwrap_or_default()))
    }

    /// Returns `None` only if `waits` is false.
    pub(super) async fn claim<T: DeserializeOwned + Send + 'static>(
        &self,
        ttl: Duration,
        waits: bool,
    ) -> Result<Option<Job<T>>, ClientError> {
        let (reply, claimed) = oneshot::channel();
        tokio::spawn(Box::pin(self.clone().serve::<T>(ttl, waits, reply)));
        let job = claimed.await.map_err(|_| ClientError::stopped())??;
        Ok(job.inspect(|job| *job.claim.stage.lock() = Stage::Delivered))
    }

    async fn serve<T: DeserializeOwned>(self, ttl: Duration, waits: bool, mut reply: Reply<T>) {
        let mut first = None;
        let result = loop {
            let woken = match Box::pin(self.find(ttl, &reply)).await {
                Ok(Found::Job(job)) => break Ok(Some(*job)),
                Ok(Found::Nothing(_)) if !waits => break Ok(None),
                Ok(Found::Nothing(header)) => tokio::select! {
                    biased;
                    () = reply.closed() => return,
                    woken = Box::pin(self.wait(&mut first, ttl, &header)) => woken,
                },
                Err(error) => Err(error),
            };
            match woken {
                Ok(()) => {}
                Err(error) if waits && error.is_temporary() && !reply.is_closed() => {
                    self.client.pause().await;
                }
                Err(error) => break Err(error),
            }
        };
        // If the caller has stopped waiting, this drops the job, which gives it back.
        drop(reply.send(result));
    }

    /// Returns when there may be a job. Idle workers queue for a lock, and only its holder watches the state. So a job wakes
    /// two workers: the holder, and its successor. The lock guards nothing.
    async fn wait(
        &self,
        first: &mut Option<Lock>,
        ttl: Duration,
        read: &ResponseHeader,
    ) -> Result<(), ClientError> {
        let Some(lock) = first else {
            let lock = self.client.lock(self.keys.of(IDLE), ttl.min(IDLE_TTL_MAX));
            *first = Some(lock.await?);
            return Ok(());
        };
        tokio::select! {
            biased;
            () = lock.lost() => {}
            changed = self.client.await_change(span(self.keys.of(STATE)), read) => return changed,
        }
        *first = None;
        Ok(())
    }

    async fn find<T: DeserializeOwned>(
        &self,
        ttl: Duration,
        reply: &Reply<T>,
    ) -> Result<Found<T>, ClientError> {
        let turn = self.client.turn(&self.keys.of(HEAD)).await;
        let mut backoff = Backoff::of_conflicts();
        loop {
            let (state, header) = self.state().await?;
            turn.moved();
            let Some(next) = state.next(&self.keys).filter(|_| !reply.is_closed()) else {
                return Ok(Found::Nothing(header));
            };
            match Box::pin(self.take(next, ttl)).await? {
                Taken::Job(job) => return Ok(Found::Job(job)),
                Taken::Skipped => {}
                Taken::Conflict => sleep(backoff.next(self.client.randomness())).await,
            }
        }
    }

    /// Claims a job, or gets it out of the way if it can't be delivered.
    async fn take<T: DeserializeOwned>(
        &self,
        next: Next,
        ttl: Duration,
    ) -> Result<Taken<T>, ClientError> {
        let (client, delivery) = (&self.client, next.delivery);
        let key = self.keys.job(delivery.id);
        let pair = client.get(&key).await?;
        let revision = pair.as_ref().map_or(0, |it| it.mod_revision);
        let take = client.transaction().when(next.check);
        let take = take.when(Check::mod_revision(&key, Is::Equal, revision));
        let take = next.advance.into_iter().fold(take, Transaction::then);
        let why = match pair.map(|it| decode::<T>(&client.prefix, &key, &it.value)) {
            Some(_) if delivery.attempts >= self.attempts_max => Some(ABANDONED.to_owned()),
            Some(Ok(value)) => return self.deliver(take, next.slot, delivery, ttl, value).await,
            Some(Err(invalid)) => Some(invalid.to_string()),
            // An operator has deleted the job.
            None => None,
        };
        let mut skip = take.then(Op::delete(self.keys.slot(next.slot)));
        if let Some(why) = why {
            let failure = self.failure(delivery, &why)?;
            skip = skip.then(Op::put(self.keys.failed(delivery.id), failure));
        }
        let skipped = skip.commit_once().await.map_err(WriteError::into_cause)?;
        Ok(match skipped.succeeded {
            true => Taken::Skipped,
            false => Taken::Conflict,
        })
    }

    async fn deliver<T>(
        &self,
        take: Transaction<'_>,
        slot: usize,
        before: Delivery,
        ttl: Duration,
        value: T,
    ) -> Result<Taken<T>, ClientError> {
        let delivery = Delivery {
            attempts: before.attempts + 1,
            ..before
        };
        let (slot_key, key) = (self.keys.slot(slot), self.keys.claim(slot));
        let record = encode(&self.client.prefix, &slot_key, &delivery)?;
        let lease = match self.spare_lease(ttl) {
            Some(lease) => lease,
            None => Arc::new(self.client.lease(ttl).await?),
        };
        let take = take.then(Op::put(slot_key, record));
        let take = take.then(Op::put_with_lease(&key, "", lease.id()));
        let token = match take.commit_once().await {
            Ok(done) if done.succeeded => done.revision,
            Ok(_) => {
                self.spare.lock().push((ttl, lease));
                return Ok(Taken::Conflict);
            }
            Err(error) if error.kind() == ErrorKind::Lost => return Ok(Taken::Skipped),
            Err(error) => return Err(error.into_cause()),
        };
        let claim = Claim {
            queue: self.clone(),
            slot,
            delivery,
            fence: Fence { key, token },
            ttl,
            lease,
            stage: Stage::Claimed.into(),
        };
        Ok(match claim.lease.is_lost() {
            true => Taken::Skipped,
            false => Taken::Job(Box::new(Job { value, claim })),
        })
    }

    /// Drops the spare leases that it passes over, so that they can't pile up if the TTL varies.
    fn spare_lease(&self, ttl: Duration) -> Option<Arc<Lease>> {
        let mut spare = self.spare.lock();
        let mut leases = std::iter::from_fn(|| spare.pop());
        let found = leases.find(|(its_ttl, lease)| *its_ttl == ttl && !lease.is_lost());
        found.map(|(_, lease)| lease)
    }
}
