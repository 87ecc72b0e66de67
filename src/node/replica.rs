//! This member's copy of the log and the state, and the queries that need no other member.

use super::accounts::Accounts;
use super::error::NodeError;
use super::meters::NodeMeters;
use super::pacing::Pacing;
use parking_lot::Mutex;
use quorate_archive::origin::hash_peer_url;
use quorate_base::env::{Clock, Randomness};
use quorate_base::memory::Memory;
use quorate_base::types::{ClusterId, NodeId, Revision};
use quorate_raft::log::SegmentedLog;
use quorate_raft::{
    self as raft, Consensus, LeaderWatch, Member, MemberNode, RepairStatus, Ticker,
};
use quorate_store::auth::AuthStore;
use quorate_store::history::History;
use quorate_store::mvcc::{
    Alarm, Alarms, DowngradeTarget, Lineage, Quotas, Restoration, Sizes, Store, StoreMeters,
    feature_level,
};
use quorate_store::state_machine::Command;
use std::sync::{Arc, Weak};
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::{Instant, timeout_at};

/// The size of etcd's smallest database file.
const DATABASE_BYTES_MIN: u64 = 20_480;

/// Results reflect the log only as far as this member has applied it, so they can be stale.
pub struct Replica {
    pub identity: MemberIdentity,
    pub meters: Arc<NodeMeters>,
    /// This member refuses writes that would take the state beyond this size.
    pub quota_bytes: Option<u64>,
    pub memory: Arc<Memory>,
    pub accounts: Accounts,
    pub(super) consensus: Consensus,
    pub(super) repairs: RepairStatus,
    pub(super) pacing: Arc<Pacing>,
    pub(super) clock: Arc<dyn Clock>,
    pub(super) randomness: Arc<dyn Randomness>,
    /// Caches the result of `restoration` for the current store, so that health reports never wait for the disk.
    pub(super) restoration: Mutex<(Weak<Store>, Option<Restoration>)>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MemberIdentity {
    pub cluster_id: ClusterId,
    pub member_id: NodeId,
    pub name: String,
}

#[derive(Clone, Debug, PartialEq, Eq, Default)]
pub struct NodeStatus {
    /// 0 if there is no known leader.
    pub leader: NodeId,
    pub term: u64,
    pub committed_index: u64,
    pub applied_index: u64,
    /// Also true for a replica, as in the member list.
    pub is_learner: bool,
    /// The size of this member's state, in files and in memory.
    pub bytes_on_disk: u64,
    /// Bytes that count towards the quota: the same on every member.
    pub bytes_in_use: u64,
    pub errors: Vec<String>,
}

impl NodeStatus {
    /// What etcd calls the database size. Never 0, as in etcd.
    pub fn database_bytes(&self) -> u64 {
        self.bytes_in_use.max(DATABASE_BYTES_MIN)
    }
}

/// Queries about Raft's state.
impl Replica {
    pub fn raft_status(&self) -> raft::Status {
        self.consensus.status()
    }

    pub fn log(&self) -> &SegmentedLog {
        self.consensus.log()
    }

    pub fn term(&self) -> u64 {
        self.consensus.term()
    }

    pub fn ticker(&self) -> Ticker {
        self.consensus.ticker()
    }

    pub fn leader_watch(&self) -> LeaderWatch {
        self.consensus.leader_watch()
    }

    /// Whether this member has heard from a leader recently.
    pub fn has_leader(&self) -> bool {
        self.consensus.status().leader.is_some()
    }

    pub fn is_leader(&self) -> bool {
        self.consensus.status().leader == Some(self.identity.member_id)
    }

    /// How many bytes a slow entry, such as a range delete, has processed so far. It is 0 between entries.
    pub fn applying_bytes(&self) -> u64 {
        self.store().in_hand()
    }

    /// Whether damage keeps this member from applying its next entry.
    pub fn is_stuck(&self) -> bool {
        self.consensus.is_stuck()
    }

    /// Whether this is the cluster's only member, and damage keeps it from applying entries.
    pub fn is_stuck_alone(&self) -> bool {
        self.is_stuck() && self.members().len() == 1
    }

    /// Whether this member's state is known to be wrong. The member serves no requests from such a state.
    pub fn has_diverged(&self) -> bool {
        self.repairs.has_diverged()
    }

    pub fn is_learner(&self) -> bool {
        self.consensus.is_learner()
    }

    /// Whether this member accepts no entries because its disk is full.
    pub(super) fn is_on_standby(&self) -> bool {
        self.consensus.refuses_entries()
    }

    /// All members, sorted by id.
    pub fn members(&self) -> Vec<Member> {
        self.consensus.members()
    }

    /// All members' hashed peer URLs.
    pub(super) fn peer_hashes(&self) -> Vec<u64> {
        let urls = self.members().into_iter().flat_map(|it| it.peer_urls);
        urls.map(|url| hash_peer_url(&url)).collect()
    }

    /// The other members, and how to call them.
    pub(super) fn others(&self) -> Vec<(NodeId, MemberNode)> {
        let mut members = self.members();
        members.retain(|member| member.id != self.identity.member_id);
        let others = members.into_iter().map(|member| {
            let node = MemberNode {
                name: member.name,
                peer_urls: member.peer_urls,
                votes: !member.is_learner,
                ..MemberNode::default()
            };
            (member.id, node)
        });
        others.collect()
    }

    /// The liveness check for a watchdog. It never returns if this thread or Raft's task hangs, and is false if the
    /// log's writer has been stuck for `limit`. A member that only lacks a leader passes.
    pub async fn is_alive(&self, limit: Duration) -> bool {
        let pending = self.log().oldest_pending();
        pending.is_none_or(|age| age < limit) && self.consensus.ping_core().await
    }

    /// The number of apply steps and reads that took long enough for etcd to log a warning.
    pub fn slow_applies(&self) -> u64 {
        self.consensus.slow_applies() + self.meters.slow_reads.value()
    }
}

/// Queries about the applied state.
impl Replica {
    /// Not public: clients' data must be read through [`Reads`](super::read::Reads), which checks freshness and
    /// permissions.
    pub(super) fn store(&self) -> Arc<Store> {
        self.consensus.store().load_full()
    }

    /// When the archive's current timeline began, in milliseconds since 1970.
    pub fn archive_started_ms(&self) -> Option<u64> {
        self.store().archived().map(|it| it.line.started_ms)
    }

    /// The restore that this cluster began with. Read errors are left to the scrubber.
    pub(super) fn restoration(&self) -> Option<Restoration> {
        let (store, mut known) = (self.store(), self.restoration.lock());
        let current = Arc::downgrade(&store);
        if !known.0.ptr_eq(&current) {
            *known = (current, Restoration::of(&store).ok().flatten());
        }
        known.1
    }

    /// The restore that this cluster began with, if that was within the last day.
    pub fn recent_restoration(&self) -> Option<Restoration> {
        self.restoration().filter(|it| it.is_recent(self.unix_ms()))
    }

    /// Identifies this cluster's history since its first start or its restore. `None` until it has been recorded.
    pub fn history_root(&self) -> Option<u64> {
        self.lineage().root
    }

    pub fn lineage(&self) -> Arc<Lineage> {
        History::of(&self.consensus.store().load()).lineage
    }

    /// The latest revision, for the headers of responses that read nothing.
    pub fn revision(&self) -> Revision {
        self.consensus.store().load().revision()
    }

    /// -1 before the first compaction.
    pub fn compact_revision(&self) -> Revision {
        self.store().compact_revision()
    }

    /// The first revision of the retained history.
    pub fn oldest_revision(&self) -> Revision {
        self.store().oldest_revision()
    }

    /// The number of live keys.
    pub fn keys(&self) -> u64 {
        self.store().keys()
    }

    /// This member's history, up to the last applied entry.
    pub fn history(&self) -> History {
        self.consensus.history()
    }

    pub fn store_meters(&self) -> Arc<StoreMeters> {
        self.store().meters().clone()
    }

    /// The applied state's revisions, sizes and feature level.
    pub fn head(&self) -> quorate_store::mvcc::Head {
        self.store().head()
    }

    pub fn alarms(&self) -> Alarms {
        self.store().alarms()
    }

    /// Looks at the quotas of prefixes.
    pub fn with_quotas<T>(&self, look: impl FnOnce(&Quotas) -> T) -> T {
        self.consensus.store().load().with_quotas(look)
    }

    /// The size of the live keys and their values.
    pub fn live_bytes(&self) -> u64 {
        self.store().head().live_bytes
    }

    pub fn downgrade_target(&self) -> DowngradeTarget {
        self.store().downgrade_target()
    }

    /// Whether authentication is enabled.
    pub fn is_auth_enabled(&self) -> bool {
        self.consensus.store().load().is_auth_enabled()
    }

    pub fn auth(&self) -> Arc<AuthStore> {
        self.store().auth()
    }

    /// Signals every change of users, roles or the feature level.
    pub fn auth_changes(&self) -> watch::Receiver<()> {
        self.store().auth_changes()
    }

    /// Whether this member has applied the lowest feature level at which it can propose commands.
    fn has_floor(&self) -> bool {
        self.consensus.store().load().level() >= feature_level::FLOOR.min(raft::supported_level())
    }

    /// Returns once [`Self::has_floor`] holds, unless `command` is the one that raises the level.
    pub(super) async fn wait_for_floor(
        &self,
        command: &Command,
        deadline: Instant,
    ) -> Result<(), NodeError> {
        if self.has_floor() || matches!(command, Command::RaiseLevel { .. }) {
            return Ok(());
        }
        Ok(timeout_at(deadline, Box::pin(self.reaches_floor())).await?)
    }

    async fn reaches_floor(&self) {
        let mut applied = self.consensus.applied();
        if applied.wait_for(|_| self.has_floor()).await.is_err() {
            // Consensus has stopped, and the caller is about to be dropped.
            std::future::pending::<()>().await;
        }
    }

    /// Wall-clock time, in milliseconds since 1970.
    pub fn unix_ms(&self) -> u64 {
        self.clock.unix_ms()
    }

    pub fn status(&self) -> NodeStatus {
        let status = self.consensus.status();
        let store = self.store();
        let (sizes, unreadable) = match store.sizes() {
            Ok(sizes) => (sizes, None),
            Err(error) => (Sizes::default(), Some(error.to_string())),
        };
        let leader = status.leader.unwrap_or(0);
        let no_leader = (leader == 0).then(|| "etcdserver: no leader".to_owned());
        let alarms: Vec<_> = store.alarms().iter().map(alarm_text).collect();
        let full = self
            .is_on_standby()
            .then(|| NodeError::DiskFull.to_string());
        NodeStatus {
            leader,
            term: status.term,
            committed_index: status.committed.map_or(0, |at| at.index),
            applied_index: store.applied().map_or(0, |at| at.index),
            is_learner: self.is_learner() || self.consensus.is_replica(),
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
}

/// An alarm as etcd writes it into `Status.errors`: protobuf's text format, without zero fields.
fn alarm_text(alarm: Alarm) -> String {
    let member = match alarm.member {
        0 => String::new(),
        member => format!("memberID:{member} "),
    };
    format!("{member}alarm:{} ", alarm.kind.name())
}
