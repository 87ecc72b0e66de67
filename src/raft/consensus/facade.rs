//! [`Consensus`]: what the floors above see of Raft, without openraft's types.
//!
//! It must be started on the runtime that it is to run on. Its methods may be called from any
//! runtime.

use super::leader_watch::LeaderWatch;
use super::log_store::LogStore;
use super::membership;
use super::openraft_config;
use super::quorum_round::AskingOrder;
use super::room::SharedRoom;
use super::status::{Role, Status};
use crate::raft::apply::applier::{Applier, SharedStore};
use crate::raft::apply::key_counter::KeyCounter;
use crate::raft::log::SegmentedLog;
use crate::raft::peer::identity::Pins;
use crate::raft::peer::links::Links;
use crate::raft::peer::liveness::PeerLiveness;
use crate::raft::peer::network::NetworkTimes;
use crate::raft::peer::network_factory::{PeerNetworks, StreamResets};
use crate::raft::snapshot::refresh::Refresher;
use crate::raft::type_config::{
    Batch, MemberNode, OnComplete, TypeConfig, Vote, log_id_of, position_of, vote_of,
};
use crate::state_machine::Reply;
use crate::telemetry::metrics::Counter;
use crate::types::{NodeId, Position};
use bytes::Bytes;
use openraft::async_runtime::watch::WatchReceiver;
use openraft::errors::{ClientWriteError, Fatal, InitializeError, RaftError};
use openraft::raft::{AppendEntriesRequest, ClientWriteResult};
use openraft::{Instant as _, Raft, ServerState};
use std::collections::BTreeMap;
use std::io;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;
use tokio::runtime::Handle;
use tokio::sync::{Notify, watch};
use tokio::time::Instant;

/// The timers of consensus. The election timeout is the longest; the shortest is half of it.
#[derive(Clone, Copy, Debug)]
pub struct Timers {
    pub heartbeat: Duration,
    pub election: Duration,
}

/// Why a batch was not applied.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ProposeFailure {
    /// Certainly not in the log.
    NotLeader,
    /// It was in this member's log, which another leader's log has replaced: it may or may not be
    /// applied.
    Unknown,
}

/// A batch that was applied.
#[derive(Clone, Debug, PartialEq)]
pub struct AppliedBatch {
    /// The position of its log entry.
    pub at: Position,
    /// One per command.
    pub replies: Vec<Reply>,
}

pub type Proposed = Result<AppliedBatch, ProposeFailure>;

/// What a member's consensus is made of. The caller has opened all of it.
pub struct Parts {
    pub log: SegmentedLog,
    pub applier: Applier,
    /// A position that is known to be committed. The log is replayed up to it without waiting for a leader.
    pub committed: Option<Position>,
    pub pins: Pins,
    pub links: Links,
    pub timers: Timers,
    /// How many entries housekeeping waits between two snapshots.
    pub snapshot_entries: u64,
}

#[derive(Clone)]
pub struct Consensus {
    pub(super) inner: Arc<Inner>,
}

/// Does not keep the [`Consensus`] alive.
pub struct WeakConsensus {
    inner: Weak<Inner>,
}

impl WeakConsensus {
    pub(super) fn upgrade(&self) -> Option<Consensus> {
        self.inner.upgrade().map(|inner| Consensus { inner })
    }
}

pub(super) struct Inner {
    pub(super) raft: Raft<TypeConfig, Applier>,
    pub(super) log: SegmentedLog,
    store: SharedStore,
    applied: watch::Receiver<u64>,
    installs: Arc<AtomicU64>,
    store_is_slow: Arc<AtomicBool>,
    key_counter: KeyCounter,
    slow_applies: Arc<Counter>,
    stream_resets: StreamResets,
    pub(super) links: Links,
    pub(super) asking_order: AskingOrder,
    pub(super) room: SharedRoom,
    pub(super) runtime: Handle,
    pub(super) timers: Timers,
    membership_doubts: Notify,
    started: Instant,
    /// When a leader was last heard, in milliseconds after `started`.
    heard_ms: AtomicU64,
}

impl Consensus {
    /// Builds and runs Raft on the current runtime. Returns once Raft reports the stored term, log and members.
    pub async fn start(parts: Parts) -> io::Result<Self> {
        let Parts {
            log,
            applier,
            committed,
            pins,
            links,
            timers,
            snapshot_entries,
        } = parts;
        let config = openraft_config::of(timers)
            .validate()
            .map_err(io::Error::other)?;
        let (store, applied, installs) = (applier.store(), applier.applied(), applier.installs());
        let (store_is_slow, key_counter) = (applier.store_is_slow(), applier.key_counter());
        let slow_applies = applier.slow_applies();
        let stream_resets = StreamResets::default();
        let times = NetworkTimes::from_election_timeout(timers.election);
        let refresher = Refresher::new(
            applier.snapshots(),
            store.clone(),
            log.clone(),
            snapshot_entries,
        );
        let networks = PeerNetworks::new(links.clone(), times, stream_resets.clone(), refresher);
        let node = pins.me().node;
        let stored_term = log.state().vote.map_or(0, |vote| vote.term);
        let raft = Raft::new(
            node,
            Arc::new(config),
            networks,
            LogStore::new(log.clone(), committed),
            applier,
        )
        .await
        .map_err(io::Error::other)?;
        let heard_ms = AtomicU64::new(0);
        let started = Instant::now();
        let inner = Inner {
            raft,
            log,
            store,
            applied,
            installs,
            store_is_slow,
            key_counter,
            slow_applies,
            stream_resets,
            links,
            asking_order: AskingOrder::default(),
            room: SharedRoom::default(),
            runtime: Handle::current(),
            timers,
            membership_doubts: Notify::new(),
            started,
            heard_ms,
        };
        let consensus = Self {
            inner: Arc::new(inner),
        };
        // Until its task has run, openraft's metrics describe a learner in term 0 with an empty log.
        if !consensus.has_a_turn().await {
            return Err(io::Error::other(consensus.stopped().await));
        }
        debug_assert!(consensus.term() >= stored_term, "Raft reports an old term");
        tokio::spawn(membership::follow_addresses(
            consensus.inner.raft.server_metrics(),
            consensus.inner.links.clone(),
        ));
        Ok(consensus)
    }

    pub fn downgrade(&self) -> WeakConsensus {
        WeakConsensus {
            inner: Arc::downgrade(&self.inner),
        }
    }

    pub(in crate::raft) fn raft(&self) -> &Raft<TypeConfig, Applier> {
        &self.inner.raft
    }

    pub(in crate::raft) fn links(&self) -> &Links {
        &self.inner.links
    }

    /// How long the other members have been answering.
    pub fn peer_liveness(&self) -> &PeerLiveness {
        self.inner.links.liveness()
    }

    /// Notified when a peer suggests that this process no longer belongs to the cluster.
    pub fn membership_doubts(&self) -> &Notify {
        &self.inner.membership_doubts
    }

    pub fn store(&self) -> &SharedStore {
        &self.inner.store
    }

    pub fn log(&self) -> &SegmentedLog {
        &self.inner.log
    }

    pub fn timers(&self) -> Timers {
        self.inner.timers
    }

    /// Tells apply that the store stalls, or no longer does.
    pub fn set_store_is_slow(&self, slow: bool) {
        self.inner.store_is_slow.store(slow, Ordering::Relaxed);
    }

    /// Begins to count the live keys of the current state, unless that was done. Takes a processor
    /// and the disk for seconds per gigabyte.
    pub fn count_keys(&self) {
        self.inner.key_counter.start();
    }

    /// Follows the index of the last applied entry.
    pub fn applied(&self) -> watch::Receiver<u64> {
        self.inner.applied.clone()
    }

    /// How many steps of apply took longer than 100 ms.
    pub fn slow_applies(&self) -> u64 {
        self.inner.slow_applies.value()
    }

    pub fn snapshots_installed(&self) -> u64 {
        self.inner.installs.load(Ordering::Relaxed)
    }

    /// Starts a new cluster of these voters. Every founding member does so, for the first log entry
    /// is the same everywhere. Doing it again changes nothing.
    pub async fn found(&self, members: BTreeMap<NodeId, MemberNode>) -> io::Result<()> {
        match self.inner.raft.initialize(members).await {
            Ok(()) | Err(RaftError::APIError(InitializeError::NotAllowed(_))) => Ok(()),
            Err(error) => Err(io::Error::other(error)),
        }
    }

    /// Proposes a batch as one log entry. Raft's runtime calls `done`, which must therefore only
    /// pass its value on. If consensus stops, `done` is dropped without a call.
    pub async fn propose(&self, batch: Bytes, done: impl FnOnce(Proposed) + Send + 'static) {
        let responder = OnComplete(Box::new(move |result: ClientWriteResult<TypeConfig>| {
            done(match result {
                Ok(response) => Ok(AppliedBatch {
                    at: position_of(&response.log_id),
                    replies: response.data,
                }),
                Err(ClientWriteError::ForwardToLeader(_)) => Err(ProposeFailure::NotLeader),
                Err(_) => Err(ProposeFailure::Unknown),
            });
        }));
        if let Err(error) = self
            .inner
            .raft
            .client_write_ff(Batch(batch), Some(responder))
            .await
        {
            // `done` was dropped with the message, so its receiver sees a closed channel.
            tracing::debug!(%error, "consensus has stopped");
        }
    }

    /// Waits until an entry is applied here that `leader`, its leader, has reported as committed.
    /// Tells openraft so at once, with the message that the leader would send next; waiting for
    /// that one would take longer. Returns false if consensus has stopped.
    pub async fn applied_here(&self, leader: NodeId, at: Position) -> bool {
        let mut applied = self.applied();
        if *applied.borrow_and_update() >= at.index {
            return true;
        }
        let mut reached = std::pin::pin!(applied.wait_for(|applied| *applied >= at.index));
        let mut told = std::pin::pin!(self.inner.raft.append_entries(AppendEntriesRequest {
            // An entry's term is its leader's (one leader per term).
            vote: vote_of(at.term, leader, true),
            prev_log_id: None,
            entries: Vec::new(),
            leader_commit: Some(log_id_of(at)),
        }));
        tokio::select! {
            reached = &mut reached => return reached.is_ok(),
            // The answer would be for the leader; here it does not matter.
            _ = &mut told => {}
        }
        reached.await.is_ok()
    }

    /// Asks a voter to take over. Whether it does shows in [`Self::status`].
    pub async fn transfer_leadership(&self, to: NodeId) -> io::Result<()> {
        self.inner
            .raft
            .trigger()
            .transfer_leader(to)
            .await
            .map_err(io::Error::other)
    }

    /// Starts building a snapshot, if none is being built.
    pub async fn trigger_snapshot(&self) -> io::Result<()> {
        self.inner
            .raft
            .trigger()
            .snapshot()
            .await
            .map_err(io::Error::other)
    }

    /// Purges the log up to an index, but never past the current snapshot.
    pub async fn purge(&self, upto: u64) -> io::Result<()> {
        self.inner
            .raft
            .trigger()
            .purge_log(upto)
            .await
            .map_err(io::Error::other)
    }

    /// Ends the stream of entries to a peer, so that the log can be purged past what was in flight.
    /// The peer then gets a snapshot.
    pub fn reset_stream(&self, node: NodeId) {
        self.inner.stream_resets.reset(node);
    }

    /// Takes note of a call from the leader.
    pub(in crate::raft) fn heard_leader(&self) {
        let ms = u64::try_from(self.inner.started.elapsed().as_millis()).unwrap_or(u64::MAX);
        self.inner.heard_ms.store(ms, Ordering::Relaxed);
    }

    /// Compares this log with what it has acknowledged to a leader: everything up to entry
    /// `acknowledged`. If entries are missing, returns why this member must never vote again. A
    /// claim of an older leader does not count, for its entries may have been replaced since.
    pub(in crate::raft) fn has_lost(&self, leader: &Vote, acknowledged: u64) -> Option<String> {
        // Vote and log end are read together: a later leader's vote is saved before its entries
        // replace others.
        let log = self.inner.log.state();
        let is_older = log.vote.is_some_and(|own| own.term > leader.leader_id.term);
        let held = log.last.map_or(0, |last| last.index);
        // Entries that came with a snapshot need not be in the log.
        let held = held.max(*self.inner.applied.borrow());
        if is_older || held >= acknowledged {
            return None;
        }
        Some(format!(
            "the Raft log ends at entry {held}, but this member had acknowledged everything up to \
             entry {acknowledged}: the end of the log was damaged or lost, and may have included a \
             vote; remove this member from the cluster and add it again with an empty data directory"
        ))
    }

    /// Follows which member leads.
    pub fn leader_watch(&self) -> LeaderWatch {
        LeaderWatch::new(self.inner.raft.server_metrics())
    }

    pub fn term(&self) -> u64 {
        self.inner.raft.metrics().borrow_watched().current_term
    }

    /// Whether this member was elected in `term` and knows of no later term.
    pub fn leads(&self, term: u64) -> bool {
        let metrics = self.inner.raft.metrics();
        let metrics = metrics.borrow_watched();
        let vote = metrics.vote;
        vote.committed && vote.leader_id.term == term && vote.leader_id.voted_for == metrics.id
    }

    /// Whether clients see this member as a learner. A voter that still catches up is none (see
    /// [`MemberNode::votes`]).
    pub fn is_learner(&self) -> bool {
        let metrics = self.inner.raft.metrics();
        let metrics = metrics.borrow_watched();
        let membership = metrics.membership_config.membership();
        let waits = membership.get_node(&metrics.id).is_some_and(|me| me.votes);
        metrics.state == ServerState::Learner && !waits
    }

    /// Waits until this member's state is as recent as before it started: until every entry that
    /// its log has now is applied, or was replaced by another leader's. Returns false if consensus
    /// has stopped.
    pub async fn recovered(&self) -> bool {
        let mut metrics = self.inner.raft.metrics();
        let mut target = u64::MAX;
        loop {
            {
                let now = metrics.borrow_and_update();
                target = target.min(now.last_log_index.unwrap_or(0));
                let applied = now.last_applied.as_ref().map_or(0, |at| at.index);
                if applied >= target {
                    return true;
                }
            }
            if metrics.changed().await.is_err() {
                return false;
            }
        }
    }

    /// The current role, leader, term and log positions.
    pub fn status(&self) -> Status {
        let metrics = self.inner.raft.metrics();
        let metrics = metrics.borrow_watched();
        let mut status = Status::from_metrics(&metrics);
        let silence = self.inner.timers.election * 2;
        let may_name = match status.role {
            // A leader without answers from a quorum for an election timeout may have been deposed.
            Role::Leader => {
                status.voters.len() == 1
                    || metrics.last_quorum_acked.is_some_and(|acked| {
                        acked.into_inner().elapsed() < self.inner.timers.election
                    })
            }
            _ => {
                let heard = Duration::from_millis(self.inner.heard_ms.load(Ordering::Relaxed));
                self.inner.started.elapsed().saturating_sub(heard) < silence
            }
        };
        if !may_name {
            status.leader = None;
        }
        status
    }

    /// Waits until consensus stops and returns the reason. Watches the metrics of leadership, which
    /// do not change with every entry as the others do; all of them end together.
    pub async fn stopped(&self) -> String {
        let mut alive = self.inner.raft.server_metrics();
        while alive.changed().await.is_ok() {}
        match &self.inner.raft.metrics().borrow_watched().running_state {
            Err(Fatal::StorageError(error)) => error.to_string(),
            Err(Fatal::Panicked) => "consensus panicked".to_owned(),
            Err(Fatal::Stopped) => "consensus stopped".to_owned(),
            Ok(()) => "consensus has exited".to_owned(),
        }
    }

    /// Returns when Raft's own task had a turn; false if it is gone.
    pub async fn has_a_turn(&self) -> bool {
        self.inner.raft.with_raft_state(|_| ()).await.is_ok()
    }

    /// Stops consensus and waits for its tasks.
    pub async fn shutdown(&self) {
        if let Err(error) = self.inner.raft.shutdown().await {
            tracing::warn!(%error, "consensus did not stop cleanly");
        }
    }
}
