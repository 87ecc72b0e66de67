//! [`Leases`]: grants, renews, revokes and lists leases.

use super::expiry::Expiry;
use super::keeper::{Keeper, Question};
use super::questions::{LeaseQuestions, PeerQuestions, ask_leader};
use super::renewal_wait::{RenewalWait, RestoredLink, Situation};
use super::shared::Shared;
use crate::NodeError;
use crate::propose::Writes;
use crate::read::{LIST_COST, ReadLimits, Reads};
use crate::replica::Replica;
use bytes::Bytes;
use parking_lot::Mutex;
use quorate_base::config::request_timeout;
use quorate_base::env::tasks::TaskSet;
use quorate_base::memory::Reservation;
use quorate_base::types::{Lease, LeaseId, Position, Revision};
use quorate_raft::{LeaderHint, LeaseCall, Links};
use quorate_store::lease::Left;
use quorate_store::mvcc::{ReadView, RequestError};
use quorate_store::state_machine::{Caller, Command, Refusal, Reply, verdict};
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::mpsc;
use tokio::time::{Instant, timeout_at};

/// Quorate's default election timeout. It is shorter than etcd's, but the minimum TTL stays at etcd's default with it.
const DEFAULT_ELECTION: Duration = Duration::from_millis(300);
const ETCD_TTL_MIN: i64 = 2;

/// The result of a time-to-live query.
pub struct TimeToLive {
    /// The store's revision, from the same view as the keys.
    pub revision: Revision,
    /// The remaining and the granted TTL in whole seconds. `None` if the lease does not exist or has expired.
    pub left: Option<(i64, i64)>,
    /// The attached keys in order, if they were requested.
    pub keys: Vec<Bytes>,
    /// The memory reserved for `keys`. Keep it until they are sent.
    pub memory: Option<Reservation>,
}

pub struct Leases {
    replica: Arc<Replica>,
    pub(super) reads: Arc<Reads>,
    writes: Arc<Writes>,
    keeper: Arc<Keeper>,
    questions: LeaseQuestions,
    renewal_wait: Mutex<RenewalWait>,
}

impl Leases {
    /// Starts the lease tasks on the current runtime. Also returns the queue for the calls of other members.
    pub(crate) fn start(
        writes: Arc<Writes>,
        links: Links,
        tasks: &mut TaskSet<()>,
    ) -> (Self, mpsc::Sender<LeaseCall>) {
        let (reads, replica) = (writes.reads.clone(), writes.reads.replica.clone());
        let keeper = Arc::new(Keeper::new(replica.meters.clone()));
        let shared = Arc::new(Shared {
            keeper: keeper.clone(),
            consensus: replica.consensus.clone(),
            proposer: writes.proposer.clone(),
            barrier: reads.availability.barrier.clone(),
            reader: reads.own_reader.clone(),
            time_limit: request_timeout(replica.consensus.timers().election),
        });
        let (questions, rounds) = ask_leader(shared.clone(), links);
        tasks.spawn(rounds.run());
        let (answering, calls) = PeerQuestions::new(shared.clone());
        tasks.spawn(answering.run());
        tasks.spawn(Expiry { shared }.run());
        let leases = Self {
            replica,
            reads,
            writes,
            keeper,
            questions,
            renewal_wait: Mutex::default(),
        };
        (leases, calls)
    }

    /// The number of leases on the leader, and 0 on other members.
    pub(crate) fn kept(&self) -> usize {
        self.keeper.kept()
    }

    /// The number of queued lease queries for the leader, and the queue's limit.
    pub(crate) fn waiting(&self) -> (usize, usize) {
        self.questions.waiting()
    }

    /// Grants a lease. An id of 0 is replaced by a random positive one, and a TTL below the minimum is raised. Returns
    /// the id and the TTL that were used. As with `Writes::propose`, some errors leave the outcome unknown.
    pub async fn grant(
        &self,
        remote: &str,
        caller: &Caller,
        id: LeaseId,
        ttl: i64,
        deadline: Instant,
    ) -> Result<(LeaseId, i64, Reply), NodeError> {
        let id = if id == 0 { self.random_lease() } else { id };
        let ttl = ttl.max(self.ttl_min());
        let command = Command::LeaseGrant { id, ttl };
        Ok((
            id,
            ttl,
            self.writes
                .propose_from(remote.into(), caller, command, deadline)
                .await?,
        ))
    }

    /// A new lease's ID, and the command that grants it with the minimum TTL.
    pub fn shortest_grant(&self) -> (LeaseId, Command) {
        let (id, ttl) = (self.random_lease(), self.ttl_min());
        (id, Command::LeaseGrant { id, ttl })
    }

    fn random_lease(&self) -> LeaseId {
        loop {
            let drawn = self.replica.randomness.next_u64() & i64::MAX.cast_unsigned();
            if drawn != 0 {
                return drawn.cast_signed();
            }
        }
    }

    /// The minimum TTL in seconds: one and a half election timeouts, rounded up, so that a leader change leaves time
    /// for a renewal. As in etcd, the time is first rounded down to whole heartbeat ticks. With our default timers the
    /// result is etcd's default minimum, which programs rely on.
    pub fn ttl_min(&self) -> i64 {
        let timers = self.replica.consensus.timers();
        if timers.election == DEFAULT_ELECTION {
            return ETCD_TTL_MIN;
        }
        let tick = timers.heartbeat.max(Duration::from_millis(1));
        let ticks = timers.election.as_millis() / tick.as_millis().max(1);
        let least = tick * u32::try_from(3 * ticks / 2).unwrap_or(u32::MAX);
        let seconds = least.as_millis().div_ceil(1000).max(1);
        i64::try_from(seconds).unwrap_or(i64::MAX)
    }

    /// Revokes a lease and deletes its keys.
    pub async fn revoke(
        &self,
        remote: &str,
        caller: &Caller,
        id: LeaseId,
        deadline: Instant,
    ) -> Result<Reply, NodeError> {
        let command = Command::LeaseRevoke { id, fence: None };
        self.writes
            .propose_from(remote.into(), caller, command, deadline)
            .await
    }

    pub(super) async fn ask_keeper(
        &self,
        question: Question,
        deadline: Instant,
    ) -> Result<(Option<Left>, Position), NodeError> {
        let ask = || self.questions.ask(question, deadline);
        let asked = self.reads.availability.while_serving(ask).await;
        asked.inspect_err(|error| self.replica.meters.count_rejected(*error))
    }

    /// Resets a lease to its full TTL and returns that, or `None` if there is no such lease. If the lease has expired,
    /// this waits until it is revoked.
    ///
    /// The caller needs write access to each of its keys, because a renewal keeps them alive.
    pub async fn renew(
        &self,
        caller: &Caller,
        id: LeaseId,
        deadline: Instant,
    ) -> Result<Option<i64>, NodeError> {
        if self.replica.is_auth_enabled() {
            self.may_renew(caller, id, deadline).await?;
        }
        // Only the leader keeps leases, so `kept()` shows whether this member leads. That is much cheaper than asking
        // for Raft's status.
        let seen = self.situation(self.keeper.kept() > 0);
        let mut longest = self.renewal_wait.lock().limit(seen, Instant::now());
        let mut limit = longest;
        let mut answer = pin!(self.ask_keeper(Question::Renew(id), deadline));
        let (left, _) = loop {
            if let Ok(answer) = timeout_at(limit.next_review(Instant::now()), &mut answer).await {
                break answer?;
            }
            // Use the leader hint here, because `kept()` is still 0 on a new leader before its first commit.
            let seen = self.situation(self.replica.leader_watch().hint() == LeaderHint::Me);
            let now = Instant::now();
            if self
                .restored_link()
                .is_some_and(|it| limit.meets_relapse(it))
            {
                return Err(NodeError::NoQuorum);
            }
            limit = longest.shortened(seen, now);
            if now < limit.at {
                continue;
            }
            let Some(extended) = limit.extended(seen, now) else {
                self.renewal_wait.lock().ran_out(limit);
                return Err(self.reads.availability.overdue());
            };
            (longest, limit) = (extended, extended);
        };
        self.renewal_wait.lock().was_answered();
        Ok(left.map(|left| left.ttl))
    }

    fn situation(&self, is_leader: bool) -> Situation {
        let consensus = &self.replica.consensus;
        Situation {
            configured: consensus.timers().election,
            election: consensus.election_duration(),
            is_leader,
        }
    }

    fn restored_link(&self) -> Option<RestoredLink> {
        let since = self.reads.availability.reconnected()?;
        let consensus = &self.replica.consensus;
        let (leader, silence) = consensus.leader_silence()?;
        let distance = consensus.peers().last_distance(leader);
        let pace = consensus.timers().heartbeat.max(distance);
        Some(RestoredLink {
            since,
            silence,
            pace,
        })
    }

    async fn may_renew(
        &self,
        caller: &Caller,
        id: LeaseId,
        deadline: Instant,
    ) -> Result<(), NodeError> {
        let auth = self.replica.auth();
        let grant = auth.of(caller).map_err(Refusal::from)?;
        if grant.is_everything() {
            return Ok(());
        }
        self.reads
            .read(caller, deadline, move |view, caller| {
                verdict::may_write_lease(view.auth().of(caller)?, view, id)
            })
            .await
    }

    /// The remaining time of a lease, and its keys if `with_keys`. The caller needs read access to each key returned.
    pub async fn time_to_live(
        &self,
        caller: &Caller,
        id: LeaseId,
        with_keys: bool,
        limits: ReadLimits<'_>,
    ) -> Result<TimeToLive, NodeError> {
        let deadline = limits.deadline;
        let (left, at) = self.ask_keeper(Question::TimeLeft(id), deadline).await?;
        // Wait until this member has applied everything that the leader had applied when it answered.
        let mut applied = self.replica.consensus.applied();
        let reached = applied.wait_for(|applied| *applied >= at.index);
        if timeout_at(deadline, reached).await?.is_err() {
            return Err(NodeError::Stopped);
        }
        let left = left.map(|left| (left.seconds, left.ttl));
        if left.is_none() || !with_keys {
            return Ok(TimeToLive {
                revision: self.replica.revision(),
                left,
                keys: Vec::new(),
                memory: None,
            });
        }
        let caller = caller.clone();
        let read = self
            .reads
            .in_turn(limits, LIST_COST, move |store, allowance| {
                let (view, mut keys) = (store.view()?, Vec::new());
                verdict::may_read_lease(view.auth().of(&caller)?, &view, id)?;
                view.each_key_of_lease(id, &mut |key| {
                    if allowance.take(size_of::<Bytes>() + key.len()) {
                        keys.push(Bytes::copy_from_slice(key));
                    }
                    !allowance.has_given_up()
                })?;
                Ok((view.revision(), keys))
            });
        let ((revision, keys), memory) = Box::pin(read).await?;
        Ok(TimeToLive {
            revision,
            left,
            keys,
            memory: Some(memory),
        })
    }

    /// The leases in the local state. On the leader, they are sorted by expiry.
    pub async fn list(
        &self,
        caller: &Caller,
        deadline: Instant,
    ) -> Result<(Revision, Vec<LeaseId>), NodeError> {
        self.reads.availability.check_not_relaying()?;
        self.reads.current_enough(true, deadline).await?;
        let read = self.reads.read(caller, deadline, move |view, caller| {
            Ok((view.revision(), readable_leases(view, caller)?))
        });
        let (revision, mut leases) = read.await?;
        let ends = self.keeper.ends(&leases);
        // The sort is stable, so leases with an unknown expiry come last, in id order.
        leases.sort_by_key(|lease| ends.get(&lease.id).copied().unwrap_or(Duration::MAX));
        Ok((revision, leases.iter().map(|lease| lease.id).collect()))
    }
}

/// All leases. The caller needs read access to every key of every lease.
fn readable_leases(view: &ReadView<'_>, caller: &Caller) -> Result<Vec<Lease>, RequestError> {
    let leases = view.leases()?;
    let grant = view.auth().of(caller)?;
    for lease in &leases {
        verdict::may_read_lease(grant, view, lease.id)?;
    }
    Ok(leases)
}
