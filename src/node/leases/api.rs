//! What [`Node`] offers: leases.

use super::keeper::Question;
use super::questions::LeaseQuestions;
use super::shared::Shared;
use crate::lease::Left;
use crate::node::{Node, NodeError};
use crate::state_machine::{Caller, Command, Outcome, Refusal, Reply, verdict};
use crate::types::{LeaseId, Position, Revision};
use bytes::Bytes;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{Instant, timeout_at};

/// Shorter than etcd's, whose shortest lease is of so many seconds.
const DEFAULT_ELECTION: Duration = Duration::from_millis(300);
const ETCD_TTL_MIN: i64 = 2;

/// A node's share in leases.
pub(in crate::node) struct Leases {
    shared: Arc<Shared>,
    questions: LeaseQuestions,
}

impl Leases {
    pub(super) fn new(shared: Arc<Shared>, questions: LeaseQuestions) -> Self {
        Self { shared, questions }
    }

    /// How many there are, on the leader; elsewhere 0.
    pub(in crate::node) fn kept(&self) -> usize {
        self.shared.keeper.kept()
    }

    /// Questions to the leader that wait, and how many may.
    pub(in crate::node) fn waiting(&self) -> (usize, usize) {
        self.questions.waiting()
    }
}

/// What is known of a lease.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TimeToLive {
    /// The store's revision, of the same view as the keys.
    pub revision: Revision,
    /// Whole seconds left, and granted; `None`: there is no such lease, or its time is over.
    pub left: Option<(i64, i64)>,
    /// In order; empty unless asked for.
    pub keys: Vec<Bytes>,
}

impl Node {
    /// Grants a lease. An id of 0 is replaced by a random positive one, a time below
    /// [`Self::lease_ttl_min`] by that. Answers id and seconds with what the log said.
    ///
    /// # Errors
    /// See [`Self::propose`].
    pub async fn lease_grant(
        &self,
        caller: &Caller,
        id: LeaseId,
        ttl: i64,
        deadline: Instant,
    ) -> Result<(LeaseId, i64, Reply), NodeError> {
        let id = if id == 0 { self.random_lease() } else { id };
        let ttl = ttl.max(self.lease_ttl_min());
        let command = Command::LeaseGrant { id, ttl };
        Ok((id, ttl, self.propose(caller, command, deadline).await?))
    }

    fn random_lease(&self) -> LeaseId {
        loop {
            let drawn = self.inner.randomness.next_u64() & i64::MAX.cast_unsigned();
            if drawn != 0 {
                return drawn.cast_signed();
            }
        }
    }

    /// The shortest lease in seconds: three halves of an election timeout, rounded up, so that a
    /// change of leaders leaves time for a renewal. In etcd's arithmetic: whole ticks first. Who gave
    /// no timers gets what etcd's own give, which programs reckon with.
    pub fn lease_ttl_min(&self) -> i64 {
        let timers = self.inner.consensus.timers();
        if timers.election == DEFAULT_ELECTION {
            return ETCD_TTL_MIN;
        }
        let tick = timers.heartbeat.max(Duration::from_millis(1));
        let ticks = timers.election.as_millis() / tick.as_millis().max(1);
        let least = tick * u32::try_from(3 * ticks / 2).unwrap_or(u32::MAX);
        let seconds = least.as_millis().div_ceil(1000).max(1);
        i64::try_from(seconds).unwrap_or(i64::MAX)
    }

    /// Revokes a lease and deletes its keys; again and again, should they be too many for one
    /// command.
    pub async fn lease_revoke(
        &self,
        caller: &Caller,
        id: LeaseId,
        deadline: Instant,
    ) -> Result<Reply, NodeError> {
        loop {
            let command = Command::LeaseRevoke { id, fence: None };
            let reply = self.propose(caller, command, deadline).await?;
            if reply.result != Ok(Outcome::LeaseRevoked { whole: false }) {
                return Ok(reply);
            }
        }
    }

    pub(super) async fn ask_keeper(
        &self,
        question: Question,
        deadline: Instant,
    ) -> Result<(Option<Left>, Position), NodeError> {
        let asked = self
            .while_serving(|| self.inner.leases.questions.ask(question, deadline))
            .await;
        asked.inspect_err(|error| self.inner.meters.count_turned_away(*error))
    }

    /// Gives a lease its whole time again. The seconds that were granted, or `None` if there is no
    /// such lease. Waits for the end of one whose time is over.
    ///
    /// The caller needs the right to write each of its keys, as this member knows them: else it could keep them alive.
    pub async fn lease_renew(
        &self,
        caller: &Caller,
        id: LeaseId,
        deadline: Instant,
    ) -> Result<Option<i64>, NodeError> {
        if self.is_guarded() {
            self.may_renew(caller, id, deadline).await?;
        }
        let (left, _) = self.ask_keeper(Question::Renew(id), deadline).await?;
        Ok(left.map(|left| left.ttl))
    }

    async fn may_renew(
        &self,
        caller: &Caller,
        id: LeaseId,
        deadline: Instant,
    ) -> Result<(), NodeError> {
        let store = self.store();
        let rights = store.rights();
        let grant = rights.of(caller).map_err(Refusal::from)?;
        if grant.is_everything() {
            return Ok(());
        }
        let caller = caller.clone();
        let read = move || {
            let view = store.view()?;
            let grant = view.rights().of(&caller)?;
            verdict::may_write_lease(grant, &view, id)
        };
        self.read(read, deadline).await
    }

    /// How much is left of a lease, and its keys if `with_keys`: for them the caller needs the right to read each.
    pub async fn lease_time_to_live(
        &self,
        caller: &Caller,
        id: LeaseId,
        with_keys: bool,
        deadline: Instant,
    ) -> Result<TimeToLive, NodeError> {
        let (left, at) = self.ask_keeper(Question::Look(id), deadline).await?;
        // What the leader had applied when it answered is to be seen here.
        let mut applied = self.inner.consensus.applied();
        let reached = applied.wait_for(|applied| *applied >= at.index);
        match timeout_at(deadline, reached).await {
            Ok(Ok(_)) => {}
            Ok(Err(_)) => return Err(NodeError::Stopped),
            Err(_) => return Err(NodeError::Timeout),
        }
        let left = left.map(|left| (left.seconds, left.ttl));
        if left.is_none() || !with_keys {
            return Ok(TimeToLive {
                revision: self.revision(),
                left,
                keys: Vec::new(),
            });
        }
        let (store, caller) = (self.store(), caller.clone());
        let read = move || {
            let view = store.view()?;
            verdict::may_read_lease(view.rights().of(&caller)?, &view, id)?;
            Ok((view.revision(), view.keys_of_lease(id)?))
        };
        let (revision, keys) = self.read(read, deadline).await?;
        Ok(TimeToLive {
            revision,
            left,
            keys,
        })
    }

    /// The leases that this member knows of, without asking another; in the order of their ends
    /// where it keeps their time. The caller needs the right to read all keys of all of them.
    pub async fn leases(
        &self,
        caller: &Caller,
        deadline: Instant,
    ) -> Result<(Revision, Vec<LeaseId>), NodeError> {
        if self.stands_by() {
            return Err(NodeError::DiskFull);
        }
        self.current_enough(true, deadline).await?;
        let (store, caller) = (self.store(), caller.clone());
        let read = move || {
            let view = store.view()?;
            let leases = view.leases()?;
            let grant = view.rights().of(&caller)?;
            for lease in &leases {
                verdict::may_read_lease(grant, &view, lease.id)?;
            }
            Ok((view.revision(), leases))
        };
        let (revision, mut leases) = self.read(read, deadline).await?;
        let ends = self.inner.leases.shared.keeper.ends(&leases);
        // Stable: those whose end is not known stay in the order of their ids, behind the others.
        leases.sort_by_key(|lease| ends.get(&lease.id).copied().unwrap_or(Duration::MAX));
        Ok((revision, leases.iter().map(|lease| lease.id).collect()))
    }
}
