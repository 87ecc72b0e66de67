//! [`Node`]: a running member, as the API above sees it.
//!
//! Here is what it is made of and what it knows of itself. Each room of this floor adds what it
//! offers in its own `api.rs`.

use super::availability::{self, Availability};
use super::background::Compactor;
use super::error::NodeError;
use super::inspection::Teller;
use super::leases::{self, Leases};
use super::lifecycle::Running;
use super::membership::Reconfigurer;
use super::meters::NodeMeters;
use super::propose::{Proposer, alarm_text};
use super::read::{BACKUPS_MAX, Barrier};
use super::rights::{Doorkeeper, age_tokens};
use super::times::Notes;
use super::watch;
use crate::config::Config;
use crate::env::{Clock, Env, Randomness, Worker};
use crate::mvcc::{FeatureLevel, Sizes, Store};
use crate::raft::{
    self, Consensus, FORWARDS_MAX, LeaderHint, Links, PeerMeters, RelayChannel, Snapshots,
};
use crate::types::{ClusterId, NodeId, Revision};
use crate::watch::Hub;
use std::io;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{Mutex, Semaphore, mpsc};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout};

/// How long a new cluster may take to agree on its feature level.
const LEVEL_PATIENCE: Duration = Duration::from_secs(3);

/// Election timeouts without a leader that a stream survives (etcd's `maxNoLeaderCnt`).
const LEADERLESS_PERIODS_MAX: u32 = 3;
/// etcd's election timeout. Go's clients end a watch for good when they are told that there is no leader, so they are told
/// no sooner, though elections are quicker here: a machine or two may be restarting.
const LEADERLESS_PERIOD_MIN: Duration = Duration::from_secs(1);

/// A running member. Cheap to clone.
#[derive(Clone)]
pub struct Node {
    pub(super) inner: Arc<Inner>,
}

pub(super) struct Inner {
    pub(super) identity: Identity,
    pub(super) consensus: Consensus,
    pub(super) proposer: Proposer,
    pub(super) barrier: Barrier,
    pub(super) leases: Leases,
    pub(super) readers: Worker,
    pub(super) recovered: tokio::sync::watch::Receiver<bool>,
    pub(super) availability: tokio::sync::watch::Receiver<Availability>,
    pub(super) relayed: tokio::sync::watch::Sender<availability::Relayed>,
    pub(super) hub: Arc<Hub>,
    pub(super) randomness: Arc<dyn Randomness>,
    pub(super) meters: Arc<NodeMeters>,
    pub(super) peer_meters: PeerMeters,
    pub(super) quota_bytes: Option<u64>,
    pub(super) compactor: Compactor,
    /// To peers, beside batches and read rounds.
    pub(super) links: Links,
    /// Held while an alarm is raised.
    pub(super) raising: Mutex<()>,
    /// They end with the last clone.
    _tasks: JoinSet<()>,
    pub(super) reconfigurer: Reconfigurer,
    pub(super) doorkeeper: Arc<Doorkeeper>,
    pub(super) clock: Arc<dyn Clock>,
    /// In milliseconds since 1970.
    pub(super) started_ms: u64,
    pub(super) hasher: Worker,
    pub(super) snapshots: Snapshots,
    pub(super) backups: Arc<Semaphore>,
    /// When which revision was the newest.
    pub(super) times: parking_lot::Mutex<Notes>,
    /// True: streams that have no end of their own are ended.
    streams_over: tokio::sync::watch::Sender<bool>,
}

/// Which member this is, of which cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Identity {
    pub cluster_id: ClusterId,
    pub member_id: NodeId,
    pub name: String,
}

/// What this member knows of itself, without asking another.
#[derive(Clone, Debug, PartialEq, Eq, Default)]
pub struct NodeStatus {
    /// 0 when there is none this member may name.
    pub leader: NodeId,
    pub term: u64,
    pub committed_index: u64,
    pub applied_index: u64,
    pub is_learner: bool,
    /// Bytes of this member's files and memory for the state.
    pub bytes_on_disk: u64,
    /// Bytes that count towards the quota: the same on every member.
    pub bytes_in_use: u64,
    pub errors: Vec<String>,
}

/// The smallest file that etcd keeps its database in.
const DATABASE_BYTES_MIN: u64 = 20_480;

impl NodeStatus {
    /// What etcd calls the size of its database: the bytes that count towards the quota. Never 0, as
    /// etcdctl divides by it.
    pub fn database_bytes(&self) -> u64 {
        self.bytes_in_use.max(DATABASE_BYTES_MIN)
    }
}

impl Node {
    /// Starts the tasks of the API's side on the current runtime.
    pub fn start(running: &Running, config: &Config, env: &Env) -> io::Result<Self> {
        let consensus = running.consensus.clone();
        let links = running.links.separate();
        let (forward, forwarded) = mpsc::channel(FORWARDS_MAX);
        running.peers.set_forward_calls(forward);
        let (proposer, batcher) = Proposer::new(consensus.clone(), links.clone(), forwarded);
        let meters = Arc::<NodeMeters>::default();
        let round_links = running.links.separate();
        let (barrier, rounds) = Barrier::new(consensus.clone(), round_links, meters.clone());
        let readers = env.threads.worker("readers")?;
        let mut tasks = JoinSet::new();
        let needs = leases::Dependencies {
            proposer: &proposer,
            barrier: &barrier,
            links,
            readers: &readers,
            meters: meters.clone(),
        };
        let leases = leases::start(running, needs, &mut tasks);
        let leader_changes = meters.leader_changes.clone();
        let (recovered, watch_recovered) = tokio::sync::watch::channel(false);
        let recovering = consensus.clone();
        tasks.spawn(consensus.leader_watch().count_changes(leader_changes));
        tasks.spawn(batcher.run());
        tasks.spawn(rounds.run());
        tasks.spawn(watch::distribute(running.hub.clone()));
        let doorkeeper = Arc::new(Doorkeeper::new(config, env)?);
        tasks.spawn(age_tokens(
            doorkeeper.clone(),
            consensus.clone(),
            proposer.clone(),
            readers.clone(),
        ));
        tasks.spawn(async move {
            recovered.send_replace(recovering.recovered().await);
        });
        let (state, availability) = tokio::sync::watch::channel(Availability::Starting);
        tasks.spawn(availability::follow(
            consensus.clone(),
            running.identity.member_id,
            barrier.clone(),
            state,
        ));
        let relayed = tokio::sync::watch::Sender::default();
        tasks.spawn(availability::cover_relayed(
            consensus.clone(),
            barrier.clone(),
            relayed.clone(),
        ));
        let inner = Inner {
            relayed,
            availability,
            identity: running.identity.clone(),
            consensus,
            proposer,
            barrier,
            leases,
            readers,
            hasher: env.threads.worker("hasher")?,
            snapshots: running.snapshots.clone(),
            backups: Arc::new(Semaphore::new(BACKUPS_MAX)),
            recovered: watch_recovered,
            hub: running.hub.clone(),
            randomness: env.randomness.clone(),
            meters,
            peer_meters: running.links.meters().clone(),
            quota_bytes: config.quota_bytes,
            compactor: running.compactor.clone(),
            links: running.links.separate(),
            raising: Mutex::default(),
            _tasks: tasks,
            reconfigurer: running.reconfigurer.clone(),
            doorkeeper,
            clock: env.clock.clone(),
            started_ms: env.clock.unix_ms(),
            times: parking_lot::Mutex::default(),
            streams_over: tokio::sync::watch::Sender::new(false),
        };
        let inner = Arc::new(inner);
        let teller = Teller(Arc::downgrade(&inner));
        running.peers.set_figures(Arc::new(teller));
        Ok(Self { inner })
    }

    pub fn identity(&self) -> &Identity {
        &self.inner.identity
    }

    pub(super) fn store(&self) -> Arc<Store> {
        self.inner.consensus.store().load_full()
    }

    /// Whether every member knows a feature level. A new cluster agrees on its own within a second: whoever asks at once
    /// waits for that.
    pub async fn reaches(&self, level: FeatureLevel) -> bool {
        let mut changes = self.rights_changes();
        let is_known = changes.wait_for(|()| self.store().level() >= level);
        matches!(timeout(LEVEL_PATIENCE, is_known).await, Ok(Ok(_)))
    }

    pub fn status(&self) -> NodeStatus {
        let status = self.inner.consensus.status();
        let store = self.store();
        let (sizes, unreadable) = match store.sizes() {
            Ok(sizes) => (sizes, None),
            Err(error) => (Sizes::default(), Some(error.to_string())),
        };
        let leader = status.leader.unwrap_or(0);
        let no_leader = (leader == 0).then(|| "etcdserver: no leader".to_owned());
        let alarms: Vec<_> = store.alarms().iter().map(alarm_text).collect();
        let full = self.stands_by().then(|| NodeError::DiskFull.to_string());
        NodeStatus {
            leader,
            term: status.term,
            committed_index: status.committed.map_or(0, |at| at.index),
            applied_index: store.applied().map_or(0, |at| at.index),
            is_learner: self.is_learner(),
            bytes_on_disk: sizes.on_disk,
            bytes_in_use: sizes.logical_in_use,
            errors: no_leader
                .into_iter()
                .chain(alarms)
                .chain(full)
                .chain(unreadable)
                .collect(),
        }
    }

    /// The state of Raft, for those who look for its own words.
    pub fn raft_status(&self) -> raft::Status {
        self.inner.consensus.status()
    }

    /// Has the files of the state rewritten without what is gone. Returns at once and blocks no request;
    /// while it goes on, asking again changes nothing.
    pub fn defragment(&self) {
        self.inner.compactor.defragment();
    }

    pub fn is_defragmenting(&self) -> bool {
        self.inner.compactor.is_defragmenting()
    }

    /// The store's latest revision here, for headers of answers that read nothing.
    pub fn revision(&self) -> Revision {
        self.inner.consensus.store().load().revision()
    }

    /// The time of day, for people.
    pub fn unix_ms(&self) -> u64 {
        self.inner.clock.unix_ms()
    }

    pub fn term(&self) -> u64 {
        self.inner.consensus.term()
    }

    /// Whether this member has heard from a leader recently.
    pub fn has_leader(&self) -> bool {
        self.inner.consensus.status().leader.is_some()
    }

    /// The connection on which the leader takes relayed calls. Waits for an election, or for this member's own handover.
    pub async fn relay_channel(&self) -> Option<RelayChannel> {
        let election = self.inner.consensus.timers().election;
        let mut leaders = self.inner.consensus.leader_watch();
        let channel = async {
            loop {
                if let LeaderHint::Other(leader, member) = leaders.hint() {
                    return Some(self.inner.links.to(leader, &member).ok()?.relay());
                }
                leaders.changed(election).await;
            }
        };
        timeout(election * 2, channel).await.ok()?
    }

    /// Returns once this member has known no leader for three of etcd's election timeouts: etcd then gives up
    /// the streams of clients that ask for a leader.
    pub async fn leaderless(&self) {
        let election = self.inner.consensus.timers().election;
        let limit = election.max(LEADERLESS_PERIOD_MIN) * LEADERLESS_PERIODS_MAX;
        let mut led = Instant::now();
        while led.elapsed() < limit {
            sleep(election).await;
            if self.has_leader() {
                led = Instant::now();
            }
        }
    }

    /// Ends the streams that would go on for ever, watches above all, because this member stops.
    pub fn end_streams(&self) {
        self.inner.streams_over.send_replace(true);
    }

    /// Returns once [`Self::end_streams`] was called.
    pub async fn streams_end(&self) {
        let mut over = self.inner.streams_over.subscribe();
        // The sender lives as long as this node.
        over.wait_for(|over| *over).await.ok();
    }

    pub fn is_leader(&self) -> bool {
        self.inner.consensus.status().leader == Some(self.inner.identity.member_id)
    }

    pub fn is_learner(&self) -> bool {
        self.inner.consensus.is_learner()
    }
}
