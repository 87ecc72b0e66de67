//! No client waits for a member that cannot serve it (invariant 13).
//!
//! This module decides which requests a member can serve, and rejects the others. The client ports and the relay to the
//! leader follow its decision. [`symptoms`] measures lag and leader contact, and [`monitor`] switches between the
//! availability states.

mod monitor;
mod symptoms;

use super::NodeError;
use super::barrier::Barrier;
use super::replica::Replica;
use quorate_base::canary::{Canary, planted};
use quorate_raft::{DiskSpace, Links, Stopwatch};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::{sleep, timeout};

/// Delays each rejection, so that a task that retries in a loop doesn't spin. The API adds a further delay that suits
/// each client.
const REFUSAL_DELAY: Duration = Duration::from_millis(1);
/// Election timeouts without a leader that a stream survives (etcd's `maxNoLeaderCnt`).
const LEADERLESS_PERIODS_MAX: u32 = 3;
/// etcd's election timeout. The Go client ends a watch permanently when it learns that there is no leader, although a
/// machine or two may just be restarting. So we wait as long as etcd would before reporting a missing leader, even
/// though our elections are faster.
const LEADERLESS_PERIOD_MIN: Duration = Duration::from_secs(1);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Availability {
    /// Has not caught up with a quorum since the process started. Serves nothing.
    Starting,
    /// Like `Starting`, but the member has found no leader. Operators can still read its data.
    Stranded,
    Serving,
    /// The member lags, has a full disk, or is still catching up after either. It relays client requests to the leader.
    Relaying,
    /// The member lost its leader or can't connect to it, and has not caught up since. It serves only requests that
    /// need no quorum.
    CutOff,
}

use Availability::{CutOff, Relaying, Serving, Starting, Stranded};

impl Availability {
    /// Whether the member has been part of a quorum since the process started.
    pub fn has_started(self) -> bool {
        !matches!(self, Starting | Stranded)
    }
}

/// The connections over which this member's clients reach the leader.
pub(super) struct LeaderLinks {
    pub(super) batches: Links,
    pub(super) rounds: Links,
}

/// Counts the responses that this member relayed from the leader. They can reflect a newer revision than its own state.
#[derive(Clone, Copy, Default)]
struct Relayed {
    answers: u64,
    /// How many of those responses the local state has caught up with.
    covered: u64,
}

pub struct AvailabilityWatch {
    pub(super) replica: Arc<Replica>,
    pub(super) barrier: Barrier,
    state: watch::Sender<Availability>,
    relayed: watch::Sender<Relayed>,
    /// Whether the member has been `Relaying` or on standby since it was last `Serving`.
    has_relayed: AtomicBool,
    /// Whether the member last started relaying because it lagged, rather than because its disk was full.
    has_lagged: AtomicBool,
    /// Why this member's streams get no more events while those of other members still do.
    stuck: watch::Sender<Option<NodeError>>,
    /// Whether the member receives a leader's heartbeats, but can't connect to that leader.
    is_disconnected: AtomicBool,
    /// Whether the member lags because the link from the leader delivers no entries. Relayed calls would get lost on
    /// the same link.
    is_starved: AtomicBool,
    /// Whether an entry in this member's log has been uncommitted for longer than the request timeout.
    is_commit_overdue: AtomicBool,
    to_leader: LeaderLinks,
    recovered: watch::Receiver<bool>,
}

impl AvailabilityWatch {
    /// Also returns the task that waits for recovery.
    pub(super) fn new(
        replica: Arc<Replica>,
        barrier: Barrier,
        to_leader: LeaderLinks,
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
            has_lagged: AtomicBool::new(false),
            stuck: watch::Sender::new(None),
            is_disconnected: AtomicBool::new(false),
            is_starved: AtomicBool::new(false),
            is_commit_overdue: AtomicBool::new(false),
            to_leader,
            recovered,
        };
        (Arc::new(availability), recovery)
    }

    fn election(&self) -> Duration {
        self.replica.consensus.election_timeout()
    }

    fn has_leader(&self) -> bool {
        let consensus = &self.replica.consensus;
        // The entries may have arrived since the last check.
        let is_starved = self.is_starved.load(Ordering::Relaxed)
            && *consensus.applied().borrow() < consensus.leader_applied();
        self.replica.has_leader() && !self.is_disconnected.load(Ordering::Relaxed) && !is_starved
    }

    fn refusal(&self, state: Availability) -> NodeError {
        match state {
            Relaying => self.relay_cause(),
            Starting | Stranded | Serving | CutOff => NodeError::NoQuorum,
        }
    }

    pub fn now(&self) -> Availability {
        match *self.state.borrow() {
            // The log stops accepting entries before `follow` notices.
            Serving if self.replica.is_on_standby() => Relaying,
            state => state,
        }
    }

    /// Why this member relays, if it does.
    pub fn relay_cause(&self) -> NodeError {
        match self.has_lagged.load(Ordering::Relaxed) && !self.replica.is_on_standby() {
            true => NodeError::Behind,
            false => NodeError::DiskFull,
        }
    }

    /// Fails if the local state may be older than responses relayed from the leader. Call this before reading the state
    /// without a barrier.
    pub fn check_not_relaying(&self) -> Result<(), NodeError> {
        if self.now() == CutOff && self.lags_relayed_responses() {
            return Err(NodeError::NoQuorum);
        }
        match self.now() == Relaying || self.replica.is_on_standby() {
            true => Err(self.relay_cause()),
            false => Ok(()),
        }
    }

    /// Whether this member hears the leader, but receives no entries.
    pub fn is_starved(&self) -> bool {
        self.is_starved.load(Ordering::Relaxed)
    }

    /// Why writes through this member get no response although it has a leader. Reads can still succeed in that case.
    pub fn write_fault(&self) -> Option<&'static str> {
        if self.is_disconnected.load(Ordering::Relaxed) {
            return Some("this member cannot connect to the leader's peer port");
        }
        if self.is_starved.load(Ordering::Relaxed) {
            return Some("this member hears the leader, but receives no entries");
        }
        let is_overdue = self.is_commit_overdue.load(Ordering::Relaxed);
        is_overdue.then_some("writes are not committing; check the members' disks and links")
    }

    /// Returns once a stream would get no more events from this member, but would get them from another member or
    /// through the leader. For a client that doesn't resume its stream, this returns only if the disk is full. In the
    /// other cases the events may still arrive, and late events are better than an error.
    pub async fn stops_following(&self, is_resumed: bool) -> NodeError {
        let mut stuck = self.stuck.subscribe();
        let ends = |cause: NodeError| is_resumed || cause == NodeError::DiskFull;
        let cause = stuck.wait_for(|cause| cause.is_some_and(ends)).await;
        cause
            .ok()
            .and_then(|cause| *cause)
            .unwrap_or(NodeError::Stopped)
    }

    /// Returns once this member has stopped serving because it can't keep up with its leader.
    pub(super) async fn falls_behind(&self) {
        let is_starved = || self.is_starved.load(Ordering::Relaxed);
        self.becomes(|state| state == Relaying || (state == CutOff && is_starved()))
            .await;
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

    /// Whether this member's copy of the users and permissions may be stale, because it lags or a full disk made it
    /// miss log entries. While there is a leader to ask, the member doesn't even trust its own record of whether
    /// authentication is enabled.
    pub fn is_frozen(&self) -> bool {
        let was_on_standby = match self.now() {
            Serving => return false,
            // Planted bug, here and below: a member that lags trusts its own state.
            Relaying => return !planted(Canary::StaleAfterRelay),
            CutOff => {
                self.has_relayed.load(Ordering::Relaxed)
                    || self.is_starved.load(Ordering::Relaxed)
                    || self.replica.is_on_standby()
            }
            // If the disk is full now, it probably was before the restart too, so the member may have missed entries.
            Starting | Stranded => self.replica.consensus.disk_space() != DiskSpace::Enough,
        };
        was_on_standby && self.replica.is_auth_enabled()
    }

    /// Call this before anything that needs a quorum. After an error nothing was done, so the client can try another
    /// member.
    pub async fn can_serve(&self) -> Result<(), NodeError> {
        match self.now() {
            Serving => Ok(()),
            Relaying => Err(self.relay_cause()),
            Starting | Stranded | CutOff => Box::pin(self.serves_shortly()).await,
        }
    }

    async fn serves_shortly(&self) -> Result<(), NodeError> {
        // With a new leader, catching up usually takes one round trip.
        let delay = match self.has_leader() {
            true => self.election(),
            false => REFUSAL_DELAY,
        };
        let served = timeout(delay, self.becomes(|state| state == Serving)).await;
        served.map(drop).map_err(|_| self.refusal(self.now()))
    }

    /// Runs a query that is safe to repeat, and abandons it as soon as this member cannot serve.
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
            state = self.becomes(|state| state != Serving) => Err(self.refusal(state)),
        }
    }

    /// Waits until this member has applied everything that was committed when it last stopped.
    ///
    /// Fails with `NodeError::Stopped` if the member stops first.
    pub async fn recovered(&self) -> Result<(), NodeError> {
        if *self.recovered.borrow() {
            return Ok(());
        }
        let mut recovered = self.recovered.clone();
        let reached = recovered.wait_for(|recovered| *recovered).await;
        reached.map(drop).map_err(|_| NodeError::Stopped)
    }

    /// Waits until the local state can be read: either the log is applied, or there is no leader to confirm that its
    /// last entries are committed.
    pub(super) async fn readable(&self) -> Result<(), NodeError> {
        tokio::select! {
            biased;
            recovered = self.recovered() => recovered,
            _ = self.becomes(|state| !matches!(state, Starting | Serving)) => Ok(()),
        }
    }

    /// Returns once this member has had no leader for as long as etcd waits before it closes streams that require a
    /// leader.
    pub async fn leaderless(&self) {
        let consensus = &self.replica.consensus;
        let interval = consensus.timers().election;
        let limit =
            || consensus.election_duration().max(LEADERLESS_PERIOD_MIN) * LEADERLESS_PERIODS_MAX;
        let (mut stopwatch, mut waited) = (Stopwatch::start(interval), Duration::ZERO);
        while waited < limit() {
            sleep(interval).await;
            waited += stopwatch.lap();
            if self.replica.has_leader() {
                waited = Duration::ZERO;
            }
        }
    }

    /// Must be called before a relayed response goes to the client.
    pub fn note_relayed(&self) {
        self.relayed.send_modify(|now| now.answers += 1);
    }

    /// Whether a local read could return older data than a response that this member has already relayed.
    pub(super) fn lags_relayed_responses(&self) -> bool {
        let relayed = self.relayed.borrow();
        relayed.answers > relayed.covered && !planted(Canary::StaleAfterRelay)
    }
}
