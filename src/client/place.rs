//! Locks and elections, built from a [`Session`] and a queue of keys.
//!
//! Both use etcd's recipe. Each contender puts the key `<name>/<lease in hexadecimal>`, attached to its lease. The
//! contender with the oldest key under the name holds the lock, and each of the others waits for its predecessor. A
//! contender that dies loses its lease, and with it its key. In this queue, lease 1f holds the lock and two contenders
//! wait:
//!
//! ```text
//! jobs/1f  created at 7
//! jobs/3a  created at 9     watches jobs/1f
//! jobs/22  created at 12    watches jobs/3a
//! ```
//!
//! A former holder may not know yet that it has lost its lease. To guard against that, use a fencing token: the create
//! revision of the holder's key, or the revision at which it learned that it holds the lock. Either is greater than
//! that of every earlier holder, so a resource is safe if it rejects tokens lower than the highest it has seen.
//!
//! A session can join a queue twice, for example to retry. [`quorate_base::lock_claim`] has the rules for that.

use super::error::ClientError;
use super::reason::Reason;
use super::seats::{Seat, Seats, pause_after_rejection};
use super::session::Session;
use bytes::Bytes;
use futures_util::future::OptionFuture;
use quorate_base::lock_claim::{Claim, Obstacle, SESSION_EXPIRED, Step, View};
use quorate_base::types::Revision;
use quorate_proto::etcdserverpb::watch_create_request::FilterType;
use std::marker::PhantomData;
use tokio::sync::watch;
use tokio::time::sleep;

/// A contender's key in the queue of a lock or an election. It borrows nothing, so its lifetime can be `'static`.
pub struct Place<'c> {
    lifetime: PhantomData<&'c ()>,
    pub key: Bytes,
    pub create_revision: Revision,
    /// The store's revision at which this key was found to be first in the queue.
    pub held_since: Revision,
    seat: Seat,
    claim: Claim,
    /// The latest state that this place has seen.
    view: View,
    obstacle: watch::Sender<Option<Obstacle>>,
    has_won: bool,
}

/// The keys without a lease that a [`Place`] finds ahead of it.
pub struct Obstacles(watch::Receiver<Option<Obstacle>>);

impl Obstacles {
    /// Waits for the next such key. Returns `None` once the place is dropped. Cancel safe.
    pub async fn next(&mut self) -> Option<Obstacle> {
        loop {
            self.0.changed().await.ok()?;
            if let Some(obstacle) = &*self.0.borrow_and_update() {
                return Some(obstacle.clone());
            }
        }
    }
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum OnObstacle {
    Wait,
    /// Give up after the obstacle's [patience](Obstacle::patience).
    Fail,
}

impl Place<'_> {
    /// Puts the session's key into the queue `name`. If it is already there, it gets this value, and keeps its place and
    /// its create revision.
    ///
    /// If this fails or is canceled, its write can still take effect. A background task then removes the key, for as
    /// long as the session lasts.
    pub async fn join(
        session: &Session<'_>,
        name: &[u8],
        value: Bytes,
    ) -> Result<Self, ClientError> {
        Self::enter(&session.seats, name, value).await
    }

    pub(super) async fn enter(
        seats: &Seats,
        name: &[u8],
        value: Bytes,
    ) -> Result<Self, ClientError> {
        let seat = seats.take(name);
        let mut place = Self {
            lifetime: PhantomData,
            key: seat.key().key.clone(),
            create_revision: 0,
            held_since: 0,
            claim: Claim::new(seat.key().lease),
            seat,
            view: View::default(),
            obstacle: watch::Sender::default(),
            has_won: false,
        };
        loop {
            place.seat.may_leave_key_behind(true);
            let written = place.write(Some(value.clone())).await;
            place
                .seat
                .may_leave_key_behind(written.as_ref().is_err_and(|it| !is_refusal(it)));
            written?;
            if let Some(create_revision) = place.claim.create_revision() {
                (place.create_revision, place.held_since) = (create_revision, place.view.revision);
                place.seat.joined(create_revision);
                return Ok(place);
            }
        }
    }

    /// Whether another contender was ahead when this place last looked.
    pub fn must_wait(&self) -> bool {
        self.view.ahead.is_some()
    }

    /// Reports each key without a lease that is ahead of this place, starting with the present one. Such a key never
    /// expires, so [`Self::wait_turn`] waits until a client deletes it.
    pub fn obstacles(&self) -> Obstacles {
        let mut obstacles = self.obstacle.subscribe();
        obstacles.mark_changed();
        Obstacles(obstacles)
    }

    /// Waits until there is no older key under the prefix. Fails over if the member becomes unreachable or has no
    /// leader. Fails as soon as this contender's own key is gone. Cancel safe.
    ///
    /// After an error, dropping the place takes it out of the queue. Otherwise only [`Self::leave`] does that.
    pub async fn wait_turn(&mut self) -> Result<(), ClientError> {
        self.wait(OnObstacle::Wait).await.map(drop)
    }

    pub(super) async fn wait(
        &mut self,
        rule: OnObstacle,
    ) -> Result<Result<(), Obstacle>, ClientError> {
        loop {
            match self.try_to_win(rule).await {
                Err(error) if error.is_passing() => self.seat.key().client.pause().await,
                Err(error) if !self.has_won && error.reason() != Reason::SessionExpired => {
                    self.seat.abandon();
                    return Err(error);
                }
                ended => return ended,
            }
        }
    }

    async fn try_to_win(&mut self, rule: OnObstacle) -> Result<Result<(), Obstacle>, ClientError> {
        let expired = || tonic::Status::unknown(SESSION_EXPIRED).into();
        if self.seat.is_vacated() {
            return Err(expired());
        }
        // The key may have expired since it was last seen.
        self.see(self.look().await?);
        loop {
            match self.claim.next(self.view.own) {
                Step::Write(_) => self.write(None).await?,
                Step::Wait => {
                    let outlasted = self.await_change(rule).await?;
                    self.see(self.look().await?);
                    if let Some(it) = outlasted.filter(|it| self.view.obstacle.as_ref() == Some(it))
                    {
                        return Ok(Err(it));
                    }
                }
                Step::Won if self.has_won => return Ok(Ok(())),
                Step::Won => {
                    (self.has_won, self.held_since) = (true, self.view.revision);
                    self.seat.won(self.create_revision);
                    return Ok(Ok(()));
                }
                Step::Lost => return Err(expired()),
            }
        }
    }

    /// Waits until this key changes or the one ahead is deleted. Returns the obstacle instead, if its patience runs out.
    async fn await_change(&self, rule: OnObstacle) -> Result<Option<Obstacle>, ClientError> {
        let (key, view) = (self.seat.key(), &self.view);
        let ahead = view.ahead.as_ref().map(|it| it.key.clone());
        let obstacle = view.obstacle.as_ref().filter(|_| rule == OnObstacle::Fail);
        let patience = obstacle.and_then(Obstacle::patience);
        tokio::select! {
            woken = key.changed(ahead.unwrap_or_default(), &[FilterType::Noput], view.revision) => woken.map(|()| None),
            woken = key.changed(self.key.clone(), &[], view.revision) => woken.map(|()| None),
            Some(()) = OptionFuture::from(patience.map(sleep)) => Ok(obstacle.cloned()),
        }
    }

    /// Returns when the key is gone, because it was deleted or its lease has ended. It can't tell while no member
    /// responds, so await [`Session::expired`] too. Cancel safe.
    pub async fn lost(&self) {
        loop {
            let woken = match self.look().await {
                Ok(view) if self.claim.next(view.own) == Step::Lost => return,
                Ok(view) => {
                    let filters = [FilterType::Noput];
                    self.seat
                        .key()
                        .changed(self.key.clone(), &filters, view.revision)
                        .await
                }
                Err(error) => Err(error),
            };
            match woken {
                Ok(()) => {}
                Err(error) if error.is_passing() => self.seat.key().client.pause().await,
                Err(_) => pause_after_rejection(&self.seat.key().client).await,
            }
        }
    }

    /// Releases the lock, if [`Self::wait_turn`] has succeeded. Otherwise leaves the queue. Both only delete, so they work
    /// under a full quota. If this fails or is canceled, a background task keeps trying once the place is dropped.
    ///
    /// All places that one session has in a queue share a key, which stays while another of them waits or holds the lock.
    pub async fn leave(&self) -> Result<(), ClientError> {
        self.seat
            .vacate(self.has_won.then_some(self.create_revision));
        self.seat.may_leave_key_behind(true);
        match self.has_won {
            true => self.release().await?,
            false => self.seat.withdraw().await?,
        }
        self.seat.may_leave_key_behind(false);
        Ok(())
    }

    /// Each delete checks the key's mod revision, so a delete that arrives late can't remove the key of a later join.
    async fn release(&self) -> Result<(), ClientError> {
        let mut own = self.view.own;
        while let Some(seen) = own.filter(|it| it.create_revision == self.create_revision) {
            own = self.seat.key().delete(seen.mod_revision).await?;
        }
        Ok(())
    }

    async fn look(&self) -> Result<View, ClientError> {
        self.seat.key().look(self.create_revision).await
    }

    fn see(&mut self, view: View) {
        self.obstacle
            .send_if_modified(|it| std::mem::replace(it, view.obstacle.clone()) != view.obstacle);
        self.view = view;
    }

    /// Puts the key, unless it has changed since it was last seen.
    async fn write(&mut self, value: Option<Bytes>) -> Result<(), ClientError> {
        let before = self.view.own;
        let (succeeded, view) = self.seat.key().put(before, value).await?;
        self.see(view);
        if let Some(after) = self.view.own.filter(|_| succeeded) {
            self.claim.wrote(before, after);
        }
        Ok(())
    }
}

/// Whether a join that ends with this error has certainly not put its key.
fn is_refusal(error: &ClientError) -> bool {
    matches!(
        error.reason(),
        Reason::OverQuota | Reason::PermissionDenied | Reason::LeaseNotFound
    )
}
