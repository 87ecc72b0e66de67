//! A lock that renews itself. A background task owns the [`Session`] and the [`Place`], so it can end the lease when
//! the caller drops the lock or stops waiting for it.

use super::error::ClientError;
use super::fields::copy;
use super::place::{OnObstacle, Place};
use super::reason::Reason;
use super::retry::Client;
use super::seats::Seats;
use super::session::Session;
use super::transaction::{Check, Is, Transaction};
use bytes::Bytes;
use quorate_base::types::{LeaseId, Revision};
use std::pin::pin;
use std::time::Duration;
use tokio::sync::{oneshot, watch};
use tokio::time::Instant;
use tonic::Status;

type Released = Result<(), ClientError>;

/// A lock that is held. If you drop it, it is released in the background, as long as the runtime lives.
#[must_use = "the lock is released when it is dropped"]
pub struct Lock {
    client: Client,
    key: Bytes,
    token: Revision,
    lease: LeaseId,
    /// The earliest time at which the lease can expire. The channel closes once the lock is lost.
    safe_until: watch::Receiver<Instant>,
    release: oneshot::Sender<oneshot::Sender<Released>>,
}

impl Client {
    /// Waits for the lock `name`, even through outages. If this program dies, the lock is free after `ttl`, rounded up
    /// to whole seconds. Cancel safe.
    ///
    /// `quorate lock` and the mutex of etcd's Go client compete for the same lock if they use the same name. Every key
    /// under `name/` counts as a contender, so this fails if other data is in the way, and names that key.
    pub async fn lock(&self, name: impl AsRef<[u8]>, ttl: Duration) -> Result<Lock, ClientError> {
        self.win(copy(name), Bytes::new(), ttl).await
    }

    pub(super) async fn win(
        &self,
        name: Bytes,
        value: Bytes,
        ttl: Duration,
    ) -> Result<Lock, ClientError> {
        let seconds = ttl.as_millis().div_ceil(1000).max(1);
        let contender = Contender {
            client: self.clone(),
            name,
            value,
            ttl_seconds: i64::try_from(seconds).unwrap_or(i64::MAX),
        };
        let (won, outcome) = oneshot::channel();
        tokio::spawn(Box::pin(contender.run(won)));
        outcome.await.map_err(|_| stopped())?
    }
}

impl Lock {
    /// The fencing token, which is greater than that of every earlier holder. Let other systems reject lower ones.
    pub fn token(&self) -> Revision {
        self.token
    }

    /// The holder's key in the lock's queue.
    pub fn key(&self) -> &Bytes {
        &self.key
    }

    /// Keys that are attached to this lease are deleted when the lock ends.
    pub fn lease(&self) -> LeaseId {
        self.lease
    }

    /// A transaction that succeeds only while the lock is held. That is safe even if this program was paused, and hasn't noticed a loss.
    pub fn transaction(&self) -> Transaction<'_> {
        let is_held = Check::create_revision(&self.key, Is::Equal, self.token);
        self.client.transaction().when(is_held)
    }

    /// Returns when the lock's key is gone, or its lease could have expired. So unless somebody deletes the key or revokes the lease,
    /// it returns before another program can get the lock. Cancel safe.
    pub async fn lost(&self) {
        let mut safe_until = self.safe_until.clone();
        while safe_until.changed().await.is_ok() {}
    }

    /// Whether the lock's key is known to be gone, or its lease could have expired. [`Self::lost`] waits for the same condition.
    pub fn is_lost(&self) -> bool {
        self.safe_until.has_changed().is_err() || *self.safe_until.borrow() <= Instant::now()
    }

    /// Releases the lock, and waits for the confirmation. After an error, the lock is free once its lease has expired.
    pub async fn release(self) -> Result<(), ClientError> {
        let (confirm, released) = oneshot::channel();
        self.release.send(confirm).map_err(|_| stopped())?;
        released.await.map_err(|_| stopped())?
    }
}

fn stopped() -> ClientError {
    Status::cancelled("the lock's task has stopped, because its runtime was shut down").into()
}

struct Contender {
    client: Client,
    name: Bytes,
    value: Bytes,
    ttl_seconds: i64,
}

impl Contender {
    /// A contender that loses its lease while it waits goes to the end of the queue.
    async fn run(self, mut won: oneshot::Sender<Result<Lock, ClientError>>) {
        while !won.is_closed() {
            let mut session = match Session::begin(&self.client, self.ttl_seconds).await {
                Ok(session) => session,
                Err(error) if error.is_passing() => {
                    self.client.pause().await;
                    continue;
                }
                Err(error) => return drop(won.send(Err(error))),
            };
            let seats = session.seats.clone();
            let queued = tokio::select! {
                biased;
                () = won.closed() => None,
                () = session.expired() => session.keep_alive.refusal().cloned().map(Err),
                place = self.queue(&seats) => place,
            };
            match queued {
                Some(Ok(place)) => return self.hold(session, place, won).await,
                Some(Err(error)) => {
                    drop(won.send(Err(error)));
                    return drop(session.end().await);
                }
                // If the revoke fails, the lease expires by itself.
                None => drop(session.end().await),
            }
        }
    }

    /// Joins the queue and waits to be first in it. Returns `None` if the lease or the key is gone.
    async fn queue(&self, seats: &Seats) -> Option<Result<Place<'static>, ClientError>> {
        loop {
            let queued = async {
                let joined = Place::enter(seats, &self.name, self.value.clone());
                let mut place = joined.await?;
                place
                    .wait(OnObstacle::Fail)
                    .await
                    .map(|it| it.map(|()| place))
            };
            match queued.await {
                Err(error) if is_gone(&error) => return None,
                Err(error) if error.is_passing() => self.client.pause().await,
                Err(error) => return Some(Err(error)),
                Ok(Err(obstacle)) => {
                    return Some(Err(Status::failed_precondition(obstacle.to_string()).into()));
                }
                Ok(Ok(place)) => return Some(Ok(place)),
            }
        }
    }

    async fn hold(
        &self,
        mut session: Session<'static>,
        place: Place<'static>,
        won: oneshot::Sender<Result<Lock, ClientError>>,
    ) {
        let (renewed, safe_until) = watch::channel(session.keep_alive.deadline);
        let (release, mut released) = oneshot::channel();
        // If the caller has just stopped waiting, the send fails and drops the lock, which releases it.
        drop(won.send(Ok(Lock {
            client: self.client.clone(),
            key: place.key.clone(),
            token: place.create_revision,
            lease: session.lease,
            safe_until,
            release,
        })));
        let renew = async {
            let mut deleted = pin!(place.lost());
            while tokio::select! {
                renewal = session.keep_alive.next() => renewal.is_some(),
                () = &mut deleted => false,
            } {
                renewed.send_replace(session.keep_alive.deadline);
            }
            drop(renewed);
        };
        // Even if renewal fails, revoke the lease only after the release, because the holder may still be stopping its
        // work.
        let confirm = tokio::select! {
            biased;
            confirm = &mut released => confirm,
            () = renew => released.await,
        };
        let ended = match session.end().await {
            Err(error) if is_gone(&error) => Ok(()),
            ended => ended,
        };
        if let Ok(confirm) = confirm {
            drop(confirm.send(ended));
        }
    }
}

fn is_gone(error: &ClientError) -> bool {
    matches!(
        error.reason(),
        Reason::SessionExpired | Reason::LeaseNotFound
    )
}
