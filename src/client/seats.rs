//! Counts the places that use each of a session's keys, so that the last one to give up can delete the key.
//!
//! Only the session uses its lease. So unlike a member, it knows whether another call needs a key, even after a write
//! whose outcome is unknown.

use super::backoff::{Backoff, LONGEST};
use super::error::ClientError;
use super::queue_key::QueueKey;
use super::reason::Reason;
use super::retry::Client;
use bytes::Bytes;
use parking_lot::Mutex;
use quorate_base::lock_claim::{Claim, Company, Leaver, leave};
use quorate_base::types::{LeaseId, Revision};
use quorate_proto::etcdserverpb::LeaseTimeToLiveRequest;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use tokio::sync::watch;

/// The pause after a rejection that there is no caller to report to, such as an alarm's. The client's own pause doesn't
/// grow while other calls succeed.
pub(super) async fn pause_after_rejection(client: &Client) {
    let pause = Backoff::between(LONGEST, LONGEST).next(client.randomness());
    tokio::time::sleep(pause).await;
}

#[derive(Clone)]
pub(super) struct Seats {
    client: Client,
    lease: LeaseId,
    users: Arc<Mutex<BTreeMap<Bytes, Users>>>,
    /// Closes when the session is dropped.
    session: watch::Receiver<()>,
    /// Turns true if a key has no user, and only the end of the lease can remove it.
    is_stuck: watch::Sender<bool>,
}

/// Who uses one key.
#[derive(Default, PartialEq)]
struct Users {
    /// The places that have neither left nor been dropped.
    places: usize,
    /// The key's create revision, if a place has joined and none has left since. A dropped place stays in the queue.
    joined: Option<Revision>,
    /// The key's create revision, if a place has won and hasn't released the lock.
    won: Option<Revision>,
    has_cleaner: bool,
}

impl Seats {
    pub(super) fn new(client: &Client, lease: LeaseId, session: watch::Receiver<()>) -> Self {
        Self {
            client: client.clone(),
            lease,
            users: Arc::default(),
            session,
            is_stuck: watch::Sender::new(false),
        }
    }

    /// Returns once renewing the lease would keep a key in its queue that no place uses.
    pub(super) async fn stuck(&self) {
        self.is_stuck.subscribe().wait_for(|it| *it).await.ok();
    }

    /// A place must do this before its first write.
    pub(super) fn take(&self, name: &[u8]) -> Seat {
        let shared = SharedKey {
            key: QueueKey::new(&self.client, name, self.lease),
            seats: self.clone(),
        };
        shared.with_users(|it| it.places += 1);
        Seat {
            shared,
            is_vacated: AtomicBool::new(false),
            needs_cleaner: AtomicBool::new(false),
        }
    }
}

/// One place's use of a key.
pub(super) struct Seat {
    shared: SharedKey,
    is_vacated: AtomicBool,
    needs_cleaner: AtomicBool,
}

impl Seat {
    pub(super) fn key(&self) -> &QueueKey {
        &self.shared.key
    }

    pub(super) fn joined(&self, create_revision: Revision) {
        self.shared
            .with_users(|it| it.joined = Some(create_revision));
    }

    pub(super) fn won(&self, create_revision: Revision) {
        self.shared.with_users(|it| it.won = Some(create_revision));
    }

    /// Whether to start a task that removes the key, if this seat is dropped now.
    pub(super) fn may_leave_key_behind(&self, may: bool) {
        self.needs_cleaner.store(may, Relaxed);
    }

    /// Makes the key leave the queue when this seat is dropped, unless a place has won with it by then.
    pub(super) fn abandon(&self) {
        self.may_leave_key_behind(true);
        self.shared.with_users(|it| it.joined = None);
    }

    pub(super) fn is_vacated(&self) -> bool {
        self.is_vacated.load(Relaxed)
    }

    /// Stops using the key. `won` is its create revision, if this place holds the lock.
    pub(super) fn vacate(&self, won: Option<Revision>) {
        if !self.is_vacated.swap(true, Relaxed) {
            self.shared.with_users(|it| {
                (it.places, it.joined) = (it.places - 1, None);
                it.won.take_if(|it| Some(*it) == won);
            });
        }
    }

    /// Deletes the key, unless another place uses it.
    pub(super) async fn withdraw(&self) -> Result<(), ClientError> {
        self.shared.withdraw().await
    }
}

impl Drop for Seat {
    fn drop(&mut self) {
        let (is_seated, needs_cleaner) = (!self.is_vacated(), self.needs_cleaner.load(Relaxed));
        let runtime = tokio::runtime::Handle::try_current().ok();
        let runtime = self.shared.with_users(|it| {
            it.places -= usize::from(is_seated);
            runtime.filter(|_| needs_cleaner && !std::mem::replace(&mut it.has_cleaner, true))
        });
        if let Some(runtime) = runtime {
            runtime.spawn(Box::pin(self.shared.clone().keep_clean()));
        }
    }
}

#[derive(Clone)]
struct SharedKey {
    key: QueueKey,
    seats: Seats,
}

impl SharedKey {
    fn with_users<T>(&self, change: impl FnOnce(&mut Users) -> T) -> T {
        let mut all = self.seats.users.lock();
        let users = all.entry(self.key.key.clone()).or_default();
        let result = change(users);
        if *users == Users::default() {
            all.remove(&self.key.key);
        }
        result
    }

    async fn withdraw(&self) -> Result<(), ClientError> {
        leave(Claim::new(self.key.lease), self).await
    }

    /// Deletes the key whenever it exists without a user. A delayed join can create it at any time, so this continues
    /// until the session ends. Nothing renews the lease after that.
    async fn keep_clean(self) {
        let clean = async || {
            let revision = self.key.look(0).await?.revision;
            self.withdraw().await?;
            self.key.changed(self.key.key.clone(), &[], revision).await
        };
        let repeat = async {
            loop {
                match clean().await {
                    Ok(()) => {}
                    Err(error) if error.is_passing() => self.key.client.pause().await,
                    Err(error) if is_denial(&error) && self.may_be_left_over().await => {
                        self.seats.is_stuck.send_replace(true);
                        return;
                    }
                    Err(_) => pause_after_rejection(&self.key.client).await,
                }
            }
        };
        let mut session = self.seats.session.clone();
        tokio::select! {
            biased;
            _ = session.changed() => {}
            () = repeat => {}
        }
    }

    /// Whether the key may exist without a user. This asks for the lease's keys, which needs no permission for a key that
    /// doesn't exist.
    async fn may_be_left_over(&self) -> bool {
        let request = LeaseTimeToLiveRequest {
            id: self.key.lease,
            keys: true,
        };
        let may_exist = match self.key.client.lease_time_to_live(request).await {
            Ok(lease) => lease.keys.contains(&self.key.key),
            Err(error) => is_denial(&error),
        };
        may_exist && self.with_users(|it| (it.places, it.joined, it.won) == (0, None, None))
    }
}

fn is_denial(error: &ClientError) -> bool {
    matches!(
        error.reason(),
        Reason::PermissionDenied | Reason::WrongPassword
    )
}

impl Leaver for SharedKey {
    type Error = ClientError;

    async fn company(&self) -> Result<Company, ClientError> {
        let own = self.key.look(0).await?.own;
        let place = own.map(|it| it.create_revision);
        // Count after the read. A place that takes its seat later has to rewrite the key, which defeats the delete.
        let is_used = self.with_users(|it| {
            it.places > 0 || (place.is_some() && [it.joined, it.won].contains(&place))
        });
        Ok(match is_used {
            true => Company::Present,
            false => Company::Absent(own),
        })
    }

    async fn delete(&self, at: Revision) -> Result<bool, ClientError> {
        Ok(self.key.delete(at).await?.is_none())
    }
}
