//! No client waits for a member that cannot serve it (invariant 13).
//!
//! This module decides what a member can do for its clients, and refuses what it cannot. The client ports and the relay to
//! the leader follow its decision.

use super::read::Barrier;
use super::{Node, NodeError};
use crate::config::request_timeout;
use crate::raft::{Consensus, Room};
use crate::state_machine::Command;
use crate::types::NodeId;
use std::future::{Future, pending};
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout};

/// Election timeouts without a leader before calls are refused, after the two that it takes to miss one. So calls wait
/// through an ordinary election.
const ELECTIONS_MAX: u32 = 2;
/// Spaces the retries of a client that has no other member to go to. Go's client retries a hundred times, so it still rides
/// out five seconds without a leader.
const REFUSAL_DELAY: Duration = Duration::from_millis(50);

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

/// Keeps `state` up to date, until it is dropped.
pub(super) async fn follow(
    consensus: Consensus,
    me: NodeId,
    barrier: Barrier,
    state: watch::Sender<Availability>,
) {
    let mut led_at = Instant::now();
    loop {
        let now = *state.borrow();
        let next = tokio::select! {
            next = setback(&consensus, me, now, &mut led_at) => next,
            () = caught_up(&consensus, &barrier), if now != Serving => Serving,
        };
        if now.has_started() {
            tracing::info!(from = ?now, to = ?next, "availability changed");
        }
        state.send_replace(next);
    }
}

/// Returns the next state that follows from the leader and the disk alone.
async fn setback(
    consensus: &Consensus,
    me: NodeId,
    now: Availability,
    led_at: &mut Instant,
) -> Availability {
    let election = consensus.timers().election;
    loop {
        let status = consensus.status();
        let next = if now == Starting && status.membership.get_node(&me).is_none() {
            // A new member has nothing to read, and takes itself for a learner.
            *led_at = Instant::now();
            now
        } else if status.leader.is_some() {
            *led_at = Instant::now();
            match now {
                _ if consensus.room() == Room::StandsBy => Relaying,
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
async fn caught_up(consensus: &Consensus, barrier: &Barrier) {
    let election = consensus.timers().election;
    let mut leaders = consensus.leader_watch();
    let has_room = || consensus.room() != Room::StandsBy;
    loop {
        let deadline = Instant::now() + request_timeout(election);
        if has_room()
            && consensus.status().leader.is_some()
            && barrier.wait(deadline).await.is_ok()
            && has_room()
        {
            return;
        }
        leaders.changed(election / 10).await;
    }
}

/// Counts the answers that the leader gave in this member's name. They can be newer than its own state.
#[derive(Clone, Copy, Default)]
pub(super) struct Relayed {
    answers: u64,
    /// How many of them the state has caught up with.
    covered: u64,
}

/// Keeps `covered` up to date, until it is dropped.
pub(super) async fn cover_relayed(
    consensus: Consensus,
    barrier: Barrier,
    relayed: watch::Sender<Relayed>,
) {
    let mut changes = relayed.subscribe();
    while changes
        .wait_for(|now| now.answers > now.covered)
        .await
        .is_ok()
    {
        let answers = changes.borrow().answers;
        caught_up(&consensus, &barrier).await;
        relayed.send_modify(|now| now.covered = answers);
    }
}

impl Node {
    /// To be called before a relayed answer goes to the client.
    pub fn note_relayed(&self) {
        self.inner.relayed.send_modify(|now| now.answers += 1);
    }

    /// Whether a local read could show a client something older than this member has already answered.
    pub(super) fn is_behind_its_answers(&self) -> bool {
        let relayed = self.inner.relayed.borrow();
        relayed.answers > relayed.covered
    }

    pub fn availability(&self) -> Availability {
        match *self.inner.availability.borrow() {
            // The log takes no more entries from this very moment.
            Serving if self.stands_by() => Relaying,
            state => state,
        }
    }

    /// Waits for a state that is `wanted`.
    pub async fn becomes(&self, wanted: impl Fn(Availability) -> bool) -> Availability {
        let mut states = self.inner.availability.clone();
        let reached = states
            .wait_for(|state| wanted(*state))
            .await
            .map(|state| *state);
        match reached {
            Ok(state) => state,
            // The runtime is shutting down.
            Err(_) => pending().await,
        }
    }

    pub(super) fn stands_by(&self) -> bool {
        self.inner.consensus.room() == Room::StandsBy
    }

    /// The check before anything that needs a quorum. After an error nothing was done, so another member can be asked.
    pub(super) async fn can_serve(&self) -> Result<(), NodeError> {
        match self.availability() {
            Serving => Ok(()),
            Relaying => Err(NodeError::DiskFull),
            Starting | Stranded | CutOff => Box::pin(self.serves_shortly()).await,
        }
    }

    async fn serves_shortly(&self) -> Result<(), NodeError> {
        // With a new leader, catching up usually takes one round trip.
        let delay = match self.has_leader() {
            true => self.inner.consensus.timers().election,
            false => REFUSAL_DELAY,
        };
        let served = timeout(delay, self.becomes(|state| state == Serving)).await;
        served.map(drop).map_err(|_| self.availability().refusal())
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

    /// Whether the state has every change of users and permissions that is in the log. A crash can take the state back to before
    /// such a change, even to before authentication was enabled, and only a leader can confirm the rest of the log.
    pub async fn has_current_rights(&self) -> bool {
        let consensus = self.inner.consensus.clone();
        let search = move || consensus.has_unapplied(|it| matches!(it, Command::ChangeRights(_)));
        matches!(self.inner.readers.run(search).await, Ok(Ok(false)))
    }

    /// Waits until the local state can be read: the log is applied, or no leader is there to confirm its last entries.
    pub(super) async fn readable(&self) -> Result<(), NodeError> {
        tokio::select! {
            biased;
            recovered = self.recovered() => recovered,
            _ = self.becomes(|state| !matches!(state, Starting | Serving)) => Ok(()),
        }
    }
}
