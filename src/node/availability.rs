//! No client waits for a member that cannot serve it (invariant 13).
//!
//! This module decides what a member can do for its clients, and refuses what it cannot. The client ports and the relay to
//! the leader follow its decision.

use super::NodeError;
use super::barrier::Barrier;
use super::replica::Replica;
use crate::config::request_timeout;
use crate::raft::Room;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout};

/// Election timeouts without a leader before calls are refused, after the two that it takes to miss one. So calls wait
/// through an ordinary election.
const ELECTIONS_MAX: u32 = 2;
/// Keeps a task that asks in a loop from spinning. The API adds a delay that suits each client.
const REFUSAL_DELAY: Duration = Duration::from_millis(1);
/// Election timeouts without a leader that a stream survives (etcd's `maxNoLeaderCnt`).
const LEADERLESS_PERIODS_MAX: u32 = 3;
/// etcd's election timeout. Go's client ends a watch for good when it hears that there is no leader, so we tell it no sooner
/// than etcd would, although our elections are faster: a machine or two may just be restarting.
const LEADERLESS_PERIOD_MIN: Duration = Duration::from_secs(1);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Availability {
    /// Has not caught up with a quorum since the process started. Serves nothing.
    Starting,
    /// The same, and finds no leader. Operators can read what it has.
    Stranded,
    Serving,
    /// Its disk is full, or was, and it has not caught up since. The leader answers its clients.
    Relaying,
    /// Lost its leader, and has not caught up since. Serves only what needs no quorum.
    CutOff,
}

use Availability::{CutOff, Relaying, Serving, Starting, Stranded};

impl Availability {
    /// Whether the member has been part of a quorum since the process started.
    pub fn has_started(self) -> bool {
        !matches!(self, Starting | Stranded)
    }

    fn refusal(self) -> NodeError {
        match self {
            Relaying => NodeError::DiskFull,
            Starting | Stranded | Serving | CutOff => NodeError::NoQuorum,
        }
    }
}

/// Counts the answers that the leader gave in this member's name. They can be newer than its own state.
#[derive(Clone, Copy, Default)]
struct Relayed {
    answers: u64,
    /// How many of them the state has caught up with.
    covered: u64,
}

pub struct AvailabilityWatch {
    pub(super) replica: Arc<Replica>,
    pub(super) barrier: Barrier,
    state: watch::Sender<Availability>,
    relayed: watch::Sender<Relayed>,
    /// It has been `Relaying` since it last served.
    has_relayed: AtomicBool,
    recovered: watch::Receiver<bool>,
}

/// The tasks that keep it up to date. They run until they are dropped.
impl AvailabilityWatch {
    /// Also returns the task that waits for recovery.
    pub(super) fn new(
        replica: Arc<Replica>,
        barrier: Barrier,
    ) -> (Arc<Self>, impl Future<Output = ()>) {
        let (report, recovered) = watch::channel(false);
        let consensus = replica.consensus.clone();
        let recovery = async move {
            report.send_replace(consensus.recovered().await);
        };
        let availability = Self {
            replica,
            barrier,
            state: watch::Sender::new(Starting),
            relayed: watch::Sender::default(),
            has_relayed: AtomicBool::new(false),
            recovered,
        };
        (Arc::new(availability), recovery)
    }

    pub(super) async fn follow(self: Arc<Self>) {
        let mut led_at = Instant::now();
        loop {
            let now = *self.state.borrow();
            let next = tokio::select! {
                next = self.setback(now, &mut led_at) => next,
                () = self.caught_up(), if now != Serving => Serving,
            };
            if now.has_started() {
                tracing::info!(from = ?now, to = ?next, "availability changed");
            }
            if next != CutOff {
                self.has_relayed.store(next == Relaying, Ordering::Relaxed);
            }
            self.state.send_replace(next);
        }
    }

    /// Returns the next state that follows from the leader and the disk alone.
    async fn setback(&self, now: Availability, led_at: &mut Instant) -> Availability {
        let (election, me) = (self.election(), self.replica.identity.member_id);
        loop {
            let status = self.replica.raft_status();
            let next = if now == Starting && status.membership.get_node(&me).is_none() {
                // A new member has nothing to read, and takes itself for a learner.
                *led_at = Instant::now();
                now
            } else if status.leader.is_some() {
                *led_at = Instant::now();
                match now {
                    _ if self.replica.is_on_standby() => Relaying,
                    Stranded => Starting,
                    _ => now,
                }
            } else if led_at.elapsed() < election * ELECTIONS_MAX {
                now
            } else if now.has_started() {
                CutOff
            } else {
                Stranded
            };
            if next != now {
                return next;
            }
            sleep(election / 3).await;
        }
    }

    /// Returns once a linearizable read has succeeded, which proves that the member can serve.
    async fn caught_up(&self) {
        let (election, replica) = (self.election(), &self.replica);
        let mut leaders = replica.leader_watch();
        loop {
            let deadline = Instant::now() + request_timeout(election);
            if !replica.is_on_standby()
                && replica.has_leader()
                && self.barrier.wait(deadline).await.is_ok()
                && !replica.is_on_standby()
            {
                return;
            }
            leaders.changed(election / 10).await;
        }
    }

    /// Catches up after each relayed answer.
    pub(super) async fn cover_relayed(self: Arc<Self>) {
        let mut changes = self.relayed.subscribe();
        let is_behind = |now: &Relayed| now.answers > now.covered;
        while changes.wait_for(is_behind).await.is_ok() {
            let answers = changes.borrow().answers;
            self.caught_up().await;
            self.relayed.send_modify(|now| now.covered = answers);
        }
    }

    fn election(&self) -> Duration {
        self.replica.consensus.timers().election
    }
}

impl AvailabilityWatch {
    pub fn now(&self) -> Availability {
        match *self.state.borrow() {
            // The log stops accepting entries before `follow` notices.
            Serving if self.replica.is_on_standby() => Relaying,
            state => state,
        }
    }

    /// Waits for a state that is `wanted`.
    pub async fn becomes(&self, wanted: impl Fn(Availability) -> bool) -> Availability {
        let mut states = self.state.subscribe();
        let reached = states.wait_for(|state| wanted(*state)).await;
        *reached.expect("the sender is a field of self")
    }

    /// Returns at once if the member serves, and otherwise when its state changes.
    pub async fn changes(&self) {
        let before = *self.state.borrow();
        if self.now() != Serving {
            self.becomes(|state| state != before).await;
        }
    }

    /// Whether this member's users and permissions must not be trusted, because a full disk made it miss log entries.
    /// That includes whether authentication is on at all, as long as there is a leader to ask.
    pub fn is_frozen(&self) -> bool {
        let was_on_standby = match self.now() {
            Serving => return false,
            Relaying => return true,
            CutOff => self.has_relayed.load(Ordering::Relaxed) || self.replica.is_on_standby(),
            // Before the restart, the disk was probably full too.
            Starting | Stranded => self.replica.consensus.room() != Room::Enough,
        };
        was_on_standby && self.replica.is_guarded()
    }

    /// The check before anything that needs a quorum. After an error nothing was done, so another member can be asked.
    pub async fn can_serve(&self) -> Result<(), NodeError> {
        match self.now() {
            Serving => Ok(()),
            Relaying => Err(NodeError::DiskFull),
            Starting | Stranded | CutOff => Box::pin(self.serves_shortly()).await,
        }
    }

    async fn serves_shortly(&self) -> Result<(), NodeError> {
        // With a new leader, catching up usually takes one round trip.
        let delay = match self.replica.has_leader() {
            true => self.election(),
            false => REFUSAL_DELAY,
        };
        let served = timeout(delay, self.becomes(|state| state == Serving)).await;
        served.map(drop).map_err(|_| self.now().refusal())
    }

    /// Asks a question that is safe to repeat, and gives up on it as soon as this member cannot serve.
    pub(super) async fn while_serving<T, Answer>(
        &self,
        ask: impl FnOnce() -> Answer,
    ) -> Result<T, NodeError>
    where
        Answer: Future<Output = Result<T, NodeError>>,
    {
        self.can_serve().await?;
        tokio::select! {
            biased;
            answer = ask() => answer,
            state = self.becomes(|state| state != Serving) => Err(state.refusal()),
        }
    }

    /// Returns once everything is applied that was committed when this member last stopped.
    ///
    /// # Errors
    /// It stopped again before that.
    pub async fn recovered(&self) -> Result<(), NodeError> {
        if *self.recovered.borrow() {
            return Ok(());
        }
        let mut recovered = self.recovered.clone();
        let reached = recovered.wait_for(|recovered| *recovered).await;
        reached.map(drop).map_err(|_| NodeError::Stopped)
    }

    /// Waits until the local state can be read: the log is applied, or no leader is there to confirm its last entries.
    pub(super) async fn readable(&self) -> Result<(), NodeError> {
        tokio::select! {
            biased;
            recovered = self.recovered() => recovered,
            _ = self.becomes(|state| !matches!(state, Starting | Serving)) => Ok(()),
        }
    }

    /// Returns once this member has had no leader for as long as etcd waits before it ends the streams that require one.
    pub async fn leaderless(&self) {
        let limit = self.election().max(LEADERLESS_PERIOD_MIN) * LEADERLESS_PERIODS_MAX;
        let mut led = Instant::now();
        while led.elapsed() < limit {
            sleep(self.election()).await;
            if self.replica.has_leader() {
                led = Instant::now();
            }
        }
    }

    /// To be called before a relayed answer goes to the client.
    pub fn note_relayed(&self) {
        self.relayed.send_modify(|now| now.answers += 1);
    }

    /// Whether a local read could show a client something older than this member has already answered.
    pub(super) fn is_behind_its_answers(&self) -> bool {
        let relayed = self.relayed.borrow();
        relayed.answers > relayed.covered
    }
}
