//! A lock that renews itself. A background task owns the [`Session`] and the [`Place`], so it can end the lease when
//! the caller drops the lock or stops waiting for it.

use super::error::{ClientError, WriteError};
use super::fields::copy;
use super::place::{OnObstacle, Place};
use super::queue_key::QueueKey;
use super::reason::ErrorKind;
use super::renewal::Lease;
use super::retry::Client;
use super::seats::Seats;
use super::session::{Session, seconds};
use super::transact::{Fence, Tx};
use super::transaction::Transaction;
use super::turns::Turn;
use bytes::Bytes;
use quorate_base::lock_claim::Obstacle;
use quorate_base::types::{LeaseId, Revision};
use std::time::Duration;
use tokio::sync::oneshot;
use tonic::Status;

/// A lock that is held. If you drop it, it is released in the background, as long as the runtime lives.
#[must_use = "the lock is released when it is dropped"]
pub struct Lock {
    lease: Lease,
    fence: Fence,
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

    /// Like [`Self::lock`], but returns `None` if another client holds the lock or waits for it, and fails during an outage.
    /// Cancel safe.
    pub async fn try_lock(
        &self,
        name: impl AsRef<[u8]>,
        ttl: Duration,
    ) -> Result<Option<Lock>, ClientError> {
        let name = copy(name);
        // Look before joining, so that polling a held lock writes nothing.
        let queue = Box::pin(QueueKey::new(self, &name, 0).look(0)).await?;
        match (queue.obstacle, queue.ahead) {
            (Some(obstacle), _) => return Err(blocked(&obstacle)),
            (None, Some(_)) => return Ok(None),
            (None, None) => {}
        }
        let (client, (won, outcome)) = (self.clone(), oneshot::channel());
        tokio::spawn(Box::pin(async move {
            let session = match Session::begin(&client, seconds(ttl)).await {
                Ok(session) => session,
                Err(error) => return drop(won.send(Err(error))),
            };
            match Place::enter(&session.seats, &name, Bytes::new()).await {
                Ok(place) if !place.must_wait() => {
                    hold(session, place, |lock| drop(won.send(Ok(Some(lock))))).await;
                }
                // Leave the queue first, so that the caller's next try doesn't find this key in its way.
                entered => {
                    let entered = entered.map(|_| None);
                    drop(session.end().await);
                    drop(won.send(entered));
                }
            }
        }));
        outcome.await.map_err(|_| ClientError::stopped())?
    }

    pub(super) async fn win(
        &self,
        name: Bytes,
        value: Bytes,
        ttl: Duration,
    ) -> Result<Lock, ClientError> {
        let contender = Contender {
            client: self.clone(),
            name,
            value,
            ttl_seconds: seconds(ttl),
        };
        let (won, outcome) = oneshot::channel();
        tokio::spawn(Box::pin(contender.run(won)));
        outcome.await.map_err(|_| ClientError::stopped())?
    }
}

impl Lock {
    /// The fencing token, which is greater than that of every earlier holder. Let other systems reject lower ones.
    pub fn token(&self) -> Revision {
        self.fence.token
    }

    /// The holder's key in the lock's queue.
    pub fn key(&self) -> &Bytes {
        &self.fence.key
    }

    /// Keys that are attached to this lease are deleted when the lock ends.
    pub fn lease(&self) -> LeaseId {
        self.lease.id()
    }

    /// A transaction that succeeds only while the lock is held. That is safe even if this program was paused, and hasn't noticed a loss.
    pub fn transaction(&self) -> Transaction<'_> {
        self.lease.client.transaction().when(self.fence.check())
    }

    /// Like [`Client::transact`], but it commits only while the lock is held. Otherwise it fails with [`ErrorKind::Lost`].
    pub async fn transact<T>(
        &self,
        work: impl AsyncFnOnce(Tx) -> Result<T, ClientError> + Clone,
    ) -> Result<T, WriteError> {
        let (client, fence) = (&self.lease.client, Some(&self.fence));
        client.run_attempts(fence, Turn::default(), work).await
    }

    /// Returns when the lock's key is gone, or its lease could have expired. So unless somebody deletes the key or revokes the lease,
    /// it returns before another program can get the lock. Cancel safe.
    pub async fn lost(&self) {
        self.lease.lost().await;
    }

    /// Whether the lock's key is known to be gone, or its lease could have expired. [`Self::lost`] waits for the same condition.
    pub fn is_lost(&self) -> bool {
        self.lease.is_lost()
    }

    /// Releases the lock, and waits for the confirmation. After an error, the lock is free once its lease has expired.
    pub async fn release(self) -> Result<(), ClientError> {
        self.lease.revoke().await
    }
}

/// Hands the lock to the caller, and renews it until it is released. If the caller has just stopped waiting, `deliver` drops
/// the lock, which releases it.
async fn hold(session: Session<'static>, place: Place<'static>, deliver: impl FnOnce(Lock)) {
    let fence = Fence {
        key: place.key.clone(),
        token: place.create_revision,
    };
    let (lease, renewal) = Lease::of(session, Box::pin(place.lost()));
    deliver(Lock { lease, fence });
    Box::pin(renewal).await;
}

fn blocked(obstacle: &Obstacle) -> ClientError {
    Status::failed_precondition(obstacle.to_string()).into()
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
                Some(Ok(place)) => {
                    return hold(session, place, |lock| drop(won.send(Ok(lock)))).await;
                }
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
                Err(error) if error.kind() == ErrorKind::Lost => return None,
                Err(error) if error.is_passing() => self.client.pause().await,
                Err(error) => return Some(Err(error)),
                Ok(Err(obstacle)) => return Some(Err(blocked(&obstacle))),
                Ok(Ok(place)) => return Some(Ok(place)),
            }
        }
    }
}
