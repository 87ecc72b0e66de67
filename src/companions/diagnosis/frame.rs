//! What the cluster looks like at one moment. The diagnosis reads this, and the web page gets it as JSON.

use super::archive::ArchiveState;
use super::verdict::Verdict;
use quorate_base::types::NodeId;
use quorate_node::UpgradeStatus;
use quorate_proto::peer::{Condition, DroppedHistory, RepairReport};
use serde::{Serialize, Serializer};

/// The cluster's state at one moment. Times are Unix milliseconds.
#[derive(Clone, Debug, Default, Serialize)]
pub struct Frame {
    pub t: u64,
    /// The leader of the highest term for which any member reports a leader. Serialized as an empty string if there is
    /// no leader.
    #[serde(serialize_with = "hex_or_nothing")]
    pub leader: NodeId,
    /// When the leader was first seen leading, or 0 if that is unknown.
    pub since: u64,
    /// Since when no leader has had a majority, or 0 if one has a majority now.
    pub leaderless: u64,
    /// The leader's term. Without a leader, the highest term of any responding member.
    pub term: u64,
    /// The index of the last entry in the leader's log.
    pub head: u64,
    pub commit: u64,
    pub revision: i64,
    /// When a member read `revision`, which can be before `t`. It is 0 if no member has reported one.
    pub measured: u64,
    pub compacted: i64,
    pub of: Vec<MemberState>,
    /// Reads per second, summed over the members that report them.
    pub reads: u64,
    /// Requests per second that failed through no fault of their clients.
    pub failed: u64,
    /// The latencies of successful writes, in milliseconds. `None` if there were none.
    pub p50: Option<f64>,
    pub p99: Option<f64>,
    pub keys: u64,
    /// The bytes that count toward the quota. A `quota` of 0 means that there is none.
    pub size: u64,
    pub quota: u64,
    /// The part of `size` that old revisions take, if the members report it.
    #[serde(skip)]
    pub history: Option<u64>,
    #[serde(skip)]
    pub dropped_history: Option<DroppedHistory>,
    /// How many prefixes have nearly used up their quotas, and the fullest one's usage in percent.
    #[serde(skip)]
    pub full_prefixes: Option<(usize, u128)>,
    pub watchers: u64,
    /// Known only to the leader.
    pub leases: Option<u64>,
    pub alarms: Vec<Alarm>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub archive: Option<ArchiveState>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub upgrade: Option<UpgradeStatus>,
    /// The blocked links, as `ID>ID`. Only `quorate dev` knows them, because it creates the partitions.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub cuts: Option<Vec<String>>,
    /// Whether a fault in `quorate dev` began or ended so recently that the members may still be reacting to it.
    #[serde(skip)]
    pub is_recovering: bool,
    /// The number of acknowledged writes, for a test load that reads them back.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub acknowledged: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub lost: Option<u64>,
    /// How many of the acknowledged writes a client has deleted or overwritten since.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub changed: Option<u64>,
    /// The report of the current or last storm in `quorate dev`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub storm: Option<serde_json::Value>,
    /// Identifies the cluster, so that the page notices when another cluster takes over this address, even with the
    /// same cluster ID. `None` while it is unknown.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub origin: Option<String>,
    /// The diagnosis of the other fields.
    pub verdict: Verdict,
    /// Whether the leader has a majority.
    pub serves: bool,
    pub margin: Margin,
    /// How many voters can fail one after another, because replicas take their votes. At least `margin.spare`.
    pub in_turn: usize,
    /// The outage that has just ended. Only `quorate dev` sees all members often enough to time one.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub outage: Option<Outage>,
}

#[derive(Clone, Debug, Serialize)]
pub struct Outage {
    /// When it ended.
    pub to: u64,
    pub text: String,
}

/// How far the cluster is from losing its quorum, in voters.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize)]
pub struct Margin {
    pub voters: usize,
    pub healthy: usize,
    pub needed: usize,
    /// How many more can fail, whichever they are. `None` if the healthy ones can't form a quorum.
    pub spare: Option<usize>,
}

/// The state of the fault controls for a member. Only members that `quorate dev` has started have these controls.
#[derive(Clone, Copy, Debug, Serialize)]
pub struct Controls {
    /// Whether the user has cut off this member itself. It is false if the member is alone only because all of its
    /// peers were cut off.
    pub cut: bool,
}

/// One member's state in a frame.
#[derive(Clone, Debug, Default, Serialize)]
pub struct MemberState {
    #[serde(serialize_with = "hex")]
    pub id: NodeId,
    /// `leader`, `follower`, `candidate`, `learner`, `replica`, `starting` or `silent`. A leader that is partitioned
    /// can still report `leader`. `quorate dev` also knows `paused`, `killed` and `destroyed`.
    pub role: &'static str,
    pub term: u64,
    /// The index up to which its log matches the leader's.
    pub same: u64,
    /// The number of entries after `same`, which the leader doesn't have.
    pub own: u64,
    /// Its response time in milliseconds. `None` if it isn't responding.
    pub answers: Option<f64>,
    /// When it stopped responding, or 0 if it responds.
    pub silent: u64,
    /// The 99th percentile of its durable log writes, in milliseconds.
    pub disk: Option<f64>,
    /// Whether its disk has been slow for a while.
    pub slow: bool,
    /// Whether its disk is full.
    pub full: bool,
    /// When it stopped making progress while still responding, or 0 if it isn't stalled.
    pub stalled: u64,
    /// The margin that would be left if it were removed.
    pub without: Margin,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub controls: Option<Controls>,
    #[serde(skip)]
    pub evidence: Evidence,
    #[serde(flatten)]
    pub details: Option<Details>,
}

/// Whether the member responds to the observer, and takes part in consensus.
pub(crate) fn runs(state: &MemberState) -> bool {
    !["silent", "starting", "killed", "paused", "destroyed"].contains(&state.role)
}

/// The facts about a member that only the diagnosis needs.
#[derive(Clone, Debug, Default)]
pub struct Evidence {
    /// An added member has no vote until it has caught up, even if it isn't a learner.
    pub votes: bool,
    pub is_replica: bool,
    /// It was added, and has not applied anything yet. So it doesn't know the other members either.
    pub is_empty: bool,
    /// When it last began to respond.
    pub responds_since: u64,
    /// The time of its latest report, or 0 if it has never sent one.
    pub reported: u64,
    /// Whether it has recently come closer to the leader.
    pub gains: bool,
    /// How long its oldest unfinished log write has been waiting.
    pub log_pending_ms: u64,
    /// The sync time for which its disk counts as slow.
    pub slow_sync_ms: f64,
    pub revision: i64,
    /// The entries that it has discarded since the previous frame.
    pub discarded: u64,
    /// A lower bound on how far its clock is ahead of the observer's.
    pub clock_offset_ms: Option<i64>,
    /// `None` if it doesn't respond, or hasn't sent a full report.
    pub condition: Option<Condition>,
    pub repairs: RepairReport,
}

/// The details that a member reports only in response to an `Inspect` call.
#[derive(Clone, Debug, Serialize)]
pub struct Details {
    /// Free bytes on its disk.
    pub free: u64,
    /// Bytes that count towards the quota.
    pub size: u64,
    pub version: String,
    /// Empty if the member doesn't report it.
    pub commit: String,
    pub started: u64,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Alarm {
    #[serde(serialize_with = "hex")]
    pub id: NodeId,
    pub alarm: String,
}

/// Formats an ID with all 16 digits, because the page compares IDs as text.
pub fn id_text(id: NodeId) -> String {
    format!("{id:016x}")
}

#[allow(
    clippy::trivially_copy_pass_by_ref,
    reason = "serde hands over a reference"
)]
fn hex<S: Serializer>(id: &NodeId, serializer: S) -> Result<S::Ok, S::Error> {
    serializer.serialize_str(&id_text(*id))
}

#[allow(
    clippy::trivially_copy_pass_by_ref,
    reason = "serde hands over a reference"
)]
fn hex_or_nothing<S: Serializer>(id: &NodeId, serializer: S) -> Result<S::Ok, S::Error> {
    match *id {
        0 => serializer.serialize_str(""),
        id => serializer.serialize_str(&id_text(id)),
    }
}
