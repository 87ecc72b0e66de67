//! [`Consensus`]: the interface to Raft for the crates above, without openraft's types.
//!
//! It runs on the runtime that starts it. Its methods can be called from any runtime.

use super::disk_space::SharedDiskSpace;
use super::election::ElectionTask;
use super::election::state::ElectionState;
use super::leader_watch::{LeaderWatch, announce_changes};
use super::log_store::LogStore;
use super::openraft_config;
use super::quorum_round::AskingOrder;
use super::status::Status;
use super::stop_reason;
use crate::apply::applier::Applier;
use crate::apply::audience::{Audience, Audiences, Awaiting};
use crate::apply::handles::SharedStore;
use crate::apply::key_counter::KeyCounter;
use crate::apply::phase::ApplyPhase;
use crate::apply::proposals::{Proposals, Receipt};
use crate::failure::{FirstFailure, Stopped};
use crate::log::SegmentedLog;
use crate::peer::append::read_ahead::ReadAhead;
use crate::peer::identity::Pins;
use crate::peer::links::Links;
use crate::peer::meters::PeerTable;
use crate::peer::network_factory::PeerNetworks;
use crate::snapshot::refresh::{REPLAY_BYTES_MAX, Refresher};
use crate::snapshot::snapshots::Snapshots;
use crate::ticker::Ticker;
use crate::type_config::{
    Batch, MemberNode, OnComplete, TypeConfig, Vote, log_id_of, position_of, vote_of,
};
use bytes::Bytes;
use openraft::async_runtime::watch::WatchReceiver;
use openraft::errors::{ClientWriteError, InitializeError, RaftError};
use openraft::raft::{AppendEntriesRequest, ClientWriteResult};
use openraft::{Raft, ServerState};
use quorate_base::env::tasks::spawn;
use quorate_base::env::{Randomness, Worker};
use quorate_base::telemetry::metrics::Counter;
use quorate_base::types::{NodeId, Position};
use quorate_store::state_machine::Reply;
use quorate_store::watch::Hub;
use std::collections::BTreeMap;
use std::io;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;
use tokio::runtime::Handle;
use tokio::sync::{Notify, watch};

/// The timer settings from the flags. Most callers need [`Consensus::election_timeout`] instead, which is extended for
/// slow links.
#[derive(Clone, Copy, Debug)]
pub struct Timers {
    pub heartbeat: Duration,
    pub election: Duration,
}

/// Why a batch was not applied.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ProposeFailure {
    /// The batch is definitely not in the log.
    NotLeader,
    /// The batch was in this member's log, but another leader's entries replaced it. It may or may not be applied.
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

/// The components of a member's consensus. The caller has already opened them.
pub struct Parts {
    pub log: SegmentedLog,
    /// Reads old entries for followers that are far behind.
    pub log_reader: Worker,
    pub applier: Applier,
    /// A position that is known to be committed. The log is replayed up to it without waiting for a leader.
    pub committed: Option<Position>,
    pub pins: Pins,
    pub links: Links,
    pub timers: Timers,
    pub leader_priority: i32,
    pub randomness: Arc<dyn Randomness>,
    /// The number of entries between two snapshots that housekeeping takes.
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
    snapshots: Snapshots,
    applied: watch::Receiver<u64>,
    proposals: Arc<Proposals>,
    audiences: Arc<Audiences>,
    pub(super) hub: Arc<Hub>,
    installs: Arc<AtomicU64>,
    store_is_slow: Arc<AtomicBool>,
    key_counter: KeyCounter,
    slow_applies: Arc<Counter>,
    phase: ApplyPhase,
    failure: FirstFailure,
    pub(super) links: Links,
    pub(super) asking_order: AskingOrder,
    pub(super) disk_space: SharedDiskSpace,
    pub(super) runtime: Handle,
    pub(super) timers: Timers,
    pub(super) leader_priority: i32,
    membership_doubts: Notify,
    election: Arc<ElectionState>,
    /// See [`announce_changes`].
    changes: watch::Receiver<()>,
    /// The term at the start.
    pub(super) stored_term: u64,
}

impl Consensus {
    /// Builds and runs Raft on the current runtime. Returns once Raft reports the stored term, log and members.
    pub async fn start(parts: Parts) -> io::Result<Self> {
        let (log, applier, links, timers) = (parts.log, parts.applier, parts.links, parts.timers);
        let (pins, committed, randomness) = (parts.pins, parts.committed, parts.randomness);
        let config = openraft_config::of(timers).validate();
        let config = config.map_err(io::Error::other)?;
        let (store, applied, installs) = (applier.store(), applier.applied(), applier.installs());
        let (store_is_slow, key_counter) = (applier.store_is_slow(), applier.key_counter());
        let (slow_applies, proposals) = (applier.slow_applies(), applier.proposals());
        let (audiences, phase, failure) = (applier.audiences(), applier.phase(), applier.failure());
        let (hub, snapshots) = (applier.hub(), applier.snapshots());
        let vote = log.state().vote;
        let stored_term = vote.map_or(0, |vote| vote.term);
        let was_leader = vote.is_some_and(|it| it.committed && it.node == pins.me().node);
        let election = ElectionState::at_start(stored_term, timers.election, was_leader);
        let refresher = Refresher::new(
            snapshots.clone(),
            &store,
            log.clone(),
            parts.snapshot_entries,
        );
        let networks = PeerNetworks {
            links: links.clone(),
            election: election.clone(),
            applied: applied.clone(),
            refresher,
            read_ahead: ReadAhead {
                log: log.clone(),
                worker: parts.log_reader,
            },
        };
        let log_store = LogStore::new(log.clone(), committed, election.clone(), failure.clone());
        let (me, config) = (pins.me().node, Arc::new(config));
        let raft = Raft::new(me, config, networks, log_store, applier);
        let raft = raft.await.map_err(|error| match error {
            RaftError::Fatal(fatal) => io::Error::other(stop_reason::of(&fatal, failure.get())),
            RaftError::APIError(error) => io::Error::other(error),
        })?;
        phase.end_replay();
        let changes = follow_changes(&raft, election.clone(), links.clone());
        let inner = Inner {
            raft,
            log,
            store,
            snapshots,
            applied,
            proposals,
            audiences,
            hub,
            installs,
            store_is_slow,
            key_counter,
            slow_applies,
            phase,
            failure,
            links,
            asking_order: AskingOrder::default(),
            disk_space: SharedDiskSpace::default(),
            runtime: Handle::current(),
            timers,
            leader_priority: parts.leader_priority,
            membership_doubts: Notify::new(),
            election,
            changes,
            stored_term,
        };
        let consensus = Self {
            inner: Arc::new(inner),
        };
        // Until its task has run, openraft's metrics describe a learner in term 0 with an empty log.
        if !consensus.ping_core().await {
            return Err(io::Error::other(consensus.stopped().await));
        }
        debug_assert!(consensus.term() >= stored_term, "Raft reports an old term");
        consensus.ask_about_torn_write();
        spawn(ElectionTask::run(consensus.downgrade(), randomness));
        Ok(consensus)
    }

    pub fn downgrade(&self) -> WeakConsensus {
        WeakConsensus {
            inner: Arc::downgrade(&self.inner),
        }
    }

    pub(crate) fn raft(&self) -> &Raft<TypeConfig, Applier> {
        &self.inner.raft
    }

    pub(crate) fn links(&self) -> &Links {
        &self.inner.links
    }

    pub(crate) fn election(&self) -> &Arc<ElectionState> {
        &self.inner.election
    }

    /// What this member knows about each peer.
    pub fn peers(&self) -> &PeerTable {
        self.inner.links.peers()
    }

    /// Notified when a peer's message indicates that this process may no longer be a member of the cluster.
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

    /// Whether the caller runs on Raft's loop, where a wait for the disk would stop heartbeats.
    pub fn shares_callers_thread(&self) -> bool {
        self.inner.runtime.id() == Handle::current().id()
    }

    pub fn ticker(&self) -> Ticker {
        self.inner.links.ticker()
    }

    /// Notifies the applier that the store is stalling, or has recovered.
    pub fn set_store_is_slow(&self, slow: bool) {
        self.inner.store_is_slow.store(slow, Ordering::Relaxed);
    }

    /// Starts counting the live keys of the current state, unless that was already done. This uses a processor and the
    /// disk for seconds per gigabyte.
    pub fn count_keys(&self) {
        self.inner.key_counter.start();
    }

    /// Whether damage keeps this member from applying its next entry. It still votes, but proposes nothing.
    pub fn is_stuck(&self) -> bool {
        self.inner.phase.is_stuck()
    }

    /// Watches the index of the last applied entry.
    pub fn applied(&self) -> watch::Receiver<u64> {
        self.inner.applied.clone()
    }

    /// The number of apply steps that took longer than 100 ms.
    pub fn slow_applies(&self) -> u64 {
        self.inner.slow_applies.value()
    }

    pub fn snapshots_installed(&self) -> u64 {
        self.inner.installs.load(Ordering::Relaxed)
    }

    /// Bootstraps a new cluster with these voters. Every initial member calls this, because the first log entry is the
    /// same on all of them. Returns once that entry is durable. A second call has no effect.
    pub async fn bootstrap(&self, members: BTreeMap<NodeId, MemberNode>) -> io::Result<()> {
        match self.inner.raft.initialize(members).await {
            Ok(()) | Err(RaftError::APIError(InitializeError::NotAllowed(_))) => Ok(()),
            Err(RaftError::Fatal(fatal)) => Err(stop_reason::io_error(&fatal)),
            Err(RaftError::APIError(error)) => Err(io::Error::other(error)),
        }
    }

    /// Registers which clients need key-value pairs in the replies to a batch. Call this before proposing the batch.
    pub fn await_replies(&self, batch: Bytes, audience: Audience) -> Awaiting {
        self.inner.audiences.add(batch, audience)
    }

    /// Proposes a batch as one log entry. `done` runs on Raft's runtime, so it must do nothing but forward the result.
    /// If consensus stops, `done` is dropped without being called. The replies include key-value pairs only if
    /// [`Self::await_replies`] was called first.
    pub async fn propose(&self, batch: Bytes, done: impl FnOnce(Proposed) + Send + 'static) {
        if self.leads_alone() || self.is_stuck() {
            return done(Err(ProposeFailure::NotLeader));
        }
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

    /// Issues a stamp for a batch that is about to go to the leader of `term`.
    pub fn receipt(&self, term: u64) -> Receipt {
        let process = self.links().pins().process();
        self.inner.proposals.begin(process, term)
    }

    /// Tracks the outcome of a write that this member relays to a peer. `ticket` is the number that is sent with the
    /// write, and that identifies it in the log.
    pub fn follow(&self, ticket: u64) -> Receipt {
        self.inner.proposals.follow(ticket)
    }

    /// Waits until this member has applied the entry `at`, which its `leader` has reported as committed. Instead of
    /// waiting for the leader's next commit notice, this passes an equivalent notice to openraft right away. Returns
    /// false if consensus has stopped.
    pub async fn applied_here(&self, leader: NodeId, at: Position) -> bool {
        let mut applied = self.applied();
        if *applied.borrow_and_update() >= at.index {
            return true;
        }
        let mut reached = std::pin::pin!(applied.wait_for(|applied| *applied >= at.index));
        // With one leader per term, the entry's term is the leader's term.
        let vote = vote_of(at.term, leader, true);
        if self.is_rival(&vote) {
            return reached.await.is_ok();
        }
        let mut notified = std::pin::pin!(self.inner.raft.append_entries(AppendEntriesRequest {
            vote,
            prev_log_id: None,
            entries: Vec::new(),
            leader_commit: Some(log_id_of(at)),
        }));
        tokio::select! {
            reached = &mut reached => return reached.is_ok(),
            // The response is meant for the leader, so it is ignored here.
            _ = &mut notified => {}
        }
        reached.await.is_ok()
    }

    /// Asks a voter to take over as leader. [`Self::status`] shows whether it did.
    pub async fn transfer_leadership(&self, to: NodeId) -> io::Result<()> {
        let leading = {
            let metrics = self.inner.raft.metrics();
            let metrics = metrics.borrow_watched();
            (metrics.state == ServerState::Leader).then_some(metrics.vote)
        };
        // openraft can't cancel a transfer, so give up the lease now. Otherwise this member would block an election if
        // `to` fails.
        if let Some(vote) = leading {
            self.election().release(&vote, to);
        }
        self.inner
            .raft
            .trigger()
            .transfer_leader(to)
            .await
            .map_err(|fatal| stop_reason::io_error(&fatal))
    }

    /// Starts building a snapshot, if none is being built.
    pub async fn trigger_snapshot(&self) -> io::Result<()> {
        self.inner
            .raft
            .trigger()
            .snapshot()
            .await
            .map_err(|fatal| stop_reason::io_error(&fatal))
    }

    /// Purges the log up to an index, but never past the current snapshot.
    pub async fn purge(&self, upto: u64) -> io::Result<()> {
        self.inner
            .raft
            .trigger()
            .purge_log(upto)
            .await
            .map_err(|fatal| stop_reason::io_error(&fatal))
    }

    /// Makes a new member start from a snapshot, unless the log is short. openraft sends one only in place of purged entries, so
    /// this purges the first entry. Nothing else needs that one, because every state has the initial members.
    pub async fn prepare_for_newcomer(&self) -> io::Result<()> {
        let log = self.log();
        let is_replayed = log.state().purged.is_none() && log.bytes_after(0) > REPLAY_BYTES_MAX;
        if !is_replayed || !self.inner.snapshots.has_room() {
            return Ok(());
        }
        self.trigger_snapshot().await?;
        let mut metrics = self.raft().metrics();
        while metrics.borrow_and_update().snapshot.is_none() {
            metrics.changed().await.map_err(io::Error::other)?;
        }
        self.purge(0).await
    }

    /// Ends the stream of entries to a peer, so that the log can be purged past the entries in flight. The peer then
    /// gets a snapshot.
    pub fn reset_stream(&self, node: NodeId) {
        // `notify_one` would be wrong here: if no stream is open, it would end the next one.
        self.peers().of(node).stream_reset.notify_waiters();
    }

    /// Checks that this member still has every entry up to `acknowledged`, the last one that it acknowledged to
    /// `leader`. If entries are missing, says which. A leader from an older term
    /// is ignored, because its entries may have been replaced since.
    pub(crate) fn has_lost(&self, leader: &Vote, acknowledged: u64) -> Option<String> {
        // Read the vote and the end of the log together: a newer leader's vote is saved before its entries replace any.
        let log = self.inner.log.state();
        let is_older = log.vote.is_some_and(|own| own.term > leader.leader_id.term);
        let held = log.last.map_or(0, |last| last.index);
        // Entries that arrived in a snapshot might not be in the log.
        let held = held.max(*self.inner.applied.borrow());
        if is_older || held >= acknowledged {
            return None;
        }
        Some(format!(
            "the Raft log ends at entry {held}, but this member had acknowledged everything up to \
             entry {acknowledged}"
        ))
    }

    pub fn leader_watch(&self) -> LeaderWatch {
        let (metrics, mut changes) = (self.inner.raft.server_metrics(), self.inner.changes.clone());
        changes.mark_unchanged();
        LeaderWatch::new(metrics, changes, self.election().clone())
    }

    pub fn term(&self) -> u64 {
        self.inner.raft.metrics().borrow_watched().current_term
    }

    /// Whether this member was elected in `term`, knows of no later term, and hasn't restarted since. The saved vote
    /// alone can't rule out a restart, which can lose entries that the leader has already sent.
    pub fn leads(&self, term: u64) -> bool {
        let metrics = self.inner.raft.metrics();
        let metrics = metrics.borrow_watched();
        let vote = metrics.vote;
        term > self.inner.stored_term
            && vote.committed
            && vote.leader_id.term == term
            && vote.leader_id.voted_for == metrics.id
    }

    /// Whether this member is a learner in etcd's sense, which rejects most calls. A replica, and a new voter that is still
    /// catching up (see [`MemberNode::votes`]), are learners only in Raft.
    pub fn is_learner(&self) -> bool {
        let metrics = self.inner.raft.metrics();
        let metrics = metrics.borrow_watched();
        let membership = metrics.membership_config.membership();
        let me = membership.get_node(&metrics.id);
        metrics.state == ServerState::Learner && !me.is_some_and(|me| me.votes || me.is_replica)
    }

    pub fn is_replica(&self) -> bool {
        let metrics = self.inner.raft.metrics();
        let metrics = metrics.borrow_watched();
        let me = metrics.membership_config.membership().get_node(&metrics.id);
        me.is_some_and(|me| me.is_replica)
    }

    /// Waits until this member's state is as recent as it was before the restart: every entry now in its log has been
    /// applied, or replaced by another leader's. Returns false if consensus has stopped.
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
        (status.leader, status.leader_term) = self.active_leader(&metrics);
        status
    }

    /// Waits until consensus stops and returns the reason.
    pub async fn stopped(&self) -> Stopped {
        let mut alive = self.inner.changes.clone();
        while alive.changed().await.is_ok() {}
        match &self.inner.raft.metrics().borrow_watched().running_state {
            Err(fatal) => stop_reason::of(fatal, self.inner.failure.get()),
            Ok(()) => Stopped {
                reason: "consensus has exited".to_owned(),
                failure: None,
            },
        }
    }

    /// Waits until Raft's core task has processed a message. Returns false if the task has exited.
    pub async fn ping_core(&self) -> bool {
        self.inner.raft.with_raft_state(|_| ()).await.is_ok()
    }

    /// Stops consensus and waits for its tasks.
    pub async fn shutdown(&self) {
        if let Err(error) = self.inner.raft.shutdown().await {
            tracing::warn!(%error, "consensus did not stop cleanly");
        }
        self.inner.phase.close().await;
    }
}

/// Spawns [`announce_changes`], which also passes the addresses of each new membership to the links.
fn follow_changes(
    raft: &Raft<TypeConfig, Applier>,
    election: Arc<ElectionState>,
    links: Links,
) -> watch::Receiver<()> {
    let (metrics, (sender, changes)) = (raft.server_metrics(), watch::channel(()));
    spawn(announce_changes(
        metrics,
        election,
        sender,
        move |membership| {
            links.update_members(membership);
        },
    ));
    changes
}
