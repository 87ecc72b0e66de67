//! A client that could try another member never waits for a member that cannot serve (invariant 13).
//!
//! This module decides which requests a member can serve, and rejects the others. The client ports and the relay to the
//! leader follow its decision. [`monitor`] observes the member, and the pure rules in [`symptoms`] and [`health`] turn
//! that into a [`verdict`]. [`detours`] finds the peers that could take its calls.

mod detours;
mod health;
mod monitor;
mod symptoms;
mod verdict;

pub use verdict::Availability;
pub(crate) use verdict::{BLOCKED_MAX, Obstacle};

use super::NodeError;
use super::barrier::Barrier;
use super::replica::Replica;
use detours::Detours;
use health::Health;
use parking_lot::Mutex;
use quorate_base::canary::{Canary, planted};
use quorate_base::mark::reached;
use quorate_base::types::NodeId;
use quorate_raft::{DiskSpace, Links, Stopwatch};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout, timeout_at};
use verdict::Availability::{CutOff, Relaying, Serving, Starting, Stranded};
use verdict::{Verdict, WriteFault};

/// Delays each rejection, so that a task that retries in a loop doesn't spin. The API adds a further delay that suits
/// each client.
const REFUSAL_DELAY: Duration = Duration::from_millis(1);
/// The longest wait for this member to catch up. Slow links stretch the election timeout, but not a client's deadline,
/// and the client needs time left to try another member.
const CATCH_UP_WAIT_MAX: Duration = Duration::from_secs(1);
/// Election timeouts without a leader that a stream survives (etcd's `maxNoLeaderCnt`).
const LEADERLESS_PERIODS_MAX: u32 = 3;
/// etcd's election timeout. The Go client ends a watch permanently when it learns that there is no leader, although a
/// machine or two may just be restarting. So we wait as long as etcd would before reporting a missing leader, even
/// though our elections are faster.
const LEADERLESS_PERIOD_MIN: Duration = Duration::from_secs(1);
/// How much longer streams survive without a leader while a peer has one. Finding a detour through that peer can take
/// etcd's three election timeouts plus one probe.
const DETOUR_GRACE: Duration = Duration::from_secs(2);

/// Counts the responses that this member relayed from the leader. They can reflect a newer revision than its own state.
#[derive(Clone, Copy, Default)]
pub(crate) struct Relayed {
    answers: u64,
    /// How many of those responses the local state has caught up with.
    covered: u64,
}

pub struct AvailabilityWatch {
    pub(super) replica: Arc<Replica>,
    pub(super) barrier: Barrier,
    verdict: watch::Sender<Verdict>,
    relayed: watch::Sender<Relayed>,
    links: Links,
    detours: Detours,
    health: Mutex<Health>,
    /// Whether the last check found neither a leader nor a detour.
    lacks_leader: watch::Sender<bool>,
    reconnected: Mutex<Option<Instant>>,
    recovered: watch::Receiver<bool>,
}

impl AvailabilityWatch {
    /// Also returns the task that waits for recovery.
    pub(super) fn new(
        replica: Arc<Replica>,
        barrier: Barrier,
        links: Links,
        relayed: watch::Sender<Relayed>,
    ) -> (Arc<Self>, impl Future<Output = ()>) {
        let (report, recovered) = watch::channel(false);
        let consensus = replica.consensus.clone();
        let recovery = async move {
            report.send_replace(consensus.recovered().await);
        };
        let detours = Detours::new(replica.consensus.clone(), links.clone());
        let availability = Self {
            replica,
            barrier,
            verdict: watch::Sender::default(),
            relayed,
            links,
            detours,
            health: Mutex::default(),
            lacks_leader: watch::Sender::default(),
            reconnected: Mutex::default(),
            recovered,
        };
        (Arc::new(availability), recovery)
    }

    fn election(&self) -> Duration {
        self.replica.consensus.election_timeout()
    }

    fn has_leader(&self) -> bool {
        let consensus = &self.replica.consensus;
        let fault = self.verdict.borrow().fault;
        let is_usable = match fault {
            Some(WriteFault::Disconnected) => false,
            // The member may have caught up since the last health check found it starved.
            Some(WriteFault::Starved) => {
                *consensus.applied().borrow() >= consensus.leader_applied()
            }
            Some(WriteFault::CommitOverdue) | None => true,
        };
        is_usable && self.replica.has_leader() && !self.replica.has_diverged()
    }

    fn verdict(&self) -> Verdict {
        let published = *self.verdict.borrow();
        published.with_standby(self.replica.is_on_standby())
    }

    async fn wait_for(&self, wanted: impl Fn(&Verdict) -> bool) -> Verdict {
        let mut verdicts = self.verdict.subscribe();
        let reached = verdicts.wait_for(wanted).await;
        *reached.expect("the sender is a field of self")
    }

    fn refusal(&self, state: Availability) -> NodeError {
        match state {
            Relaying => self.relay_cause(),
            // No other member can take the call, and waiting won't help.
            _ if self.replica.is_stuck_alone() => NodeError::Corrupt,
            Starting | Stranded | Serving | CutOff => NodeError::NoQuorum,
        }
    }

    /// The error for a request that is safe to repeat, and has waited too long.
    pub(crate) fn overdue(&self) -> NodeError {
        let has_majority = !self.is_in_minority(self.replica.raft_status().voters.iter());
        match self.now() == Serving && self.has_leader() && has_majority {
            true => NodeError::Busy,
            false => NodeError::NoQuorum,
        }
    }

    pub fn now(&self) -> Availability {
        self.verdict().state
    }

    /// When this member last stopped being cut off.
    pub(crate) fn reconnected(&self) -> Option<Instant> {
        *self.reconnected.lock()
    }

    /// The peer that takes this member's calls while the leader is out of reach.
    pub fn detour(&self) -> Option<NodeId> {
        self.verdict.borrow().detour
    }

    /// Whether large calls are known to reach `leader`. Entries normally show that, but a member on standby gets none.
    pub(crate) fn has_tested_link_to(&self, leader: NodeId) -> bool {
        !self.replica.is_on_standby() || self.detours.is_open(leader)
    }

    /// Returns once this member no longer sends calls to `peer`, and that peer has stopped responding.
    ///
    /// Calls that were relayed to it should end then. If its process is paused, they would otherwise wait until it
    /// resumes.
    pub async fn abandons(&self, peer: NodeId) {
        let meter = self.links.peers().of(peer);
        loop {
            sleep(self.replica.consensus.timers().election / 2).await;
            let leader = self.replica.raft_status().leader;
            let route = self.detour().or(leader.filter(|_| !self.is_starved()));
            if route != Some(peer) && !(meter.is_active() && meter.is_reachable()) {
                return reached("relayed-call-abandoned");
            }
        }
    }

    /// Returns shortly after consensus has stopped. Relayed calls must end then, because they delay the member's
    /// restart, and the quorum may need this member.
    pub async fn must_restart(&self) {
        self.replica.consensus.stopped().await;
        sleep(self.election()).await;
    }

    /// Returns once a call could succeed, either on this member or through another one.
    pub async fn finds_a_way(&self) {
        let mut relayed = self.relayed.subscribe();
        tokio::select! {
            biased;
            _ = self.wait_for(|it| matches!(it.state, Serving | Relaying) || it.detour.is_some()) => {}
            // A call was just relayed successfully. That can happen without a detour, because a member that is cut off
            // still tries to relay to the leader while `is_frozen` holds.
            _ = relayed.changed() => {}
        }
    }

    /// Why this member relays, if it does.
    pub fn relay_cause(&self) -> NodeError {
        self.verdict().relay_cause()
    }

    /// Fails if the local state may be older than responses relayed from the leader. Call this before reading the state
    /// without a barrier.
    pub fn check_not_relaying(&self) -> Result<(), NodeError> {
        if self.replica.has_diverged() || (self.now() == CutOff && self.lags_relayed_responses()) {
            return Err(NodeError::NoQuorum);
        }
        match self.now() == Relaying || self.replica.is_on_standby() {
            true => Err(self.relay_cause()),
            false => Ok(()),
        }
    }

    /// Whether this member hears the leader, but receives no entries.
    pub fn is_starved(&self) -> bool {
        self.verdict().is_starved()
    }

    /// Why writes through this member get no response although it has a leader. Reads can still succeed in that case.
    pub fn write_fault(&self) -> Option<&'static str> {
        self.verdict().fault.map(WriteFault::text)
    }

    /// Returns once a stream would get no more events from this member, but would get them from another member or
    /// through the leader. For a client that doesn't resume its stream, this returns only if the disk is full. In the
    /// other cases the events may still arrive, and late events are better than an error.
    pub async fn stops_following(&self, is_resumed: bool) -> NodeError {
        let ends = |cause: NodeError| is_resumed || cause == NodeError::DiskFull;
        let verdict = self.wait_for(|it| it.stuck.is_some_and(ends)).await;
        verdict.stuck.unwrap_or(NodeError::Stopped)
    }

    /// Returns once this member has stopped serving because it can't keep up with its leader.
    pub(super) async fn falls_behind(&self) {
        self.wait_for(|it| it.state == Relaying || (it.state == CutOff && it.fault.is_some()))
            .await;
    }

    /// Waits for a state that is `wanted`.
    pub async fn becomes(&self, wanted: impl Fn(Availability) -> bool) -> Availability {
        self.wait_for(|it| wanted(it.state)).await.state
    }

    /// Returns at once if the member serves, and otherwise when its state changes.
    pub async fn changes(&self) {
        let before = self.verdict.borrow().state;
        if self.now() != Serving {
            self.becomes(|state| state != before).await;
        }
    }

    /// Whether this member must not authorize callers from its own state. Its users and permissions may be stale if it
    /// lags, or if a full disk made it miss log entries. They may be wrong if its state has diverged from the
    /// majority's, or if its history conflicts with its peers'. While there is a leader to ask, a frozen member doesn't
    /// even trust its own record of whether authentication is enabled.
    pub fn is_frozen(&self) -> bool {
        let verdict = self.verdict();
        let was_on_standby = match verdict.state {
            _ if self.replica.has_diverged() => return true,
            Serving => return false,
            // This member's history conflicts with its peers', so its clients would see different data.
            _ if self.links.conflict().is_some() => return true,
            // Planted bug, here and below: a member that lags trusts its own state.
            Relaying => return !planted(Canary::StaleAfterRelay),
            CutOff => {
                verdict.has_relayed
                    || verdict.is_starved()
                    || verdict.detour.is_some()
                    || self.lags_relayed_responses()
            }
            // The local state can be older than the responses that this member has relayed, and may not even have the
            // users yet.
            Starting | Stranded if verdict.has_detoured => return true,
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
            true => self
                .election()
                .min(CATCH_UP_WAIT_MAX.max(self.replica.consensus.timers().election)),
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
    /// leader, or a little longer if a peer has one.
    pub async fn leaderless(&self) {
        let consensus = &self.replica.consensus;
        let interval = consensus.timers().election;
        let limit =
            || consensus.election_duration().max(LEADERLESS_PERIOD_MIN) * LEADERLESS_PERIODS_MAX;
        let grace = || match consensus.peers_with_leader(Duration::MAX).is_empty() {
            true => Duration::ZERO,
            false => DETOUR_GRACE,
        };
        let mut lacks_leader = self.lacks_leader.subscribe();
        while lacks_leader.wait_for(|it| *it).await.is_ok() {
            let (mut stopwatch, mut waited) = (Stopwatch::start(interval), Duration::ZERO);
            let tick = || consensus.ticker().next(interval);
            while timeout_at(tick(), lacks_leader.changed()).await.is_err() {
                waited += stopwatch.lap();
                if waited >= limit() + grace() && !self.replica.has_leader() {
                    return;
                }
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
