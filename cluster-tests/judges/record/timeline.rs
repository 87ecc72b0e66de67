//! What happened to the cluster: faults, link changes, process states and status samples.

use crate::schedule::fault::Fault;
use quorate_fault_injection::links::link_state::LinkState;
use serde::{Deserialize, Serialize};

/// A step of the schedule, as it was carried out.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub struct Window {
    /// The index in the schedule.
    pub step: usize,
    /// The name of the nemesis that the step belongs to, such as `isolate-leader`.
    pub nemesis: String,
    pub fault: Fault,
    /// A description that names the affected nodes.
    pub text: String,
    pub began: u64,
    pub ended: u64,
    /// The leader when the fault began.
    pub leader: Option<usize>,
    /// The affected members. For a partition, these are the smaller side.
    pub struck: Vec<usize>,
    /// Why the step was skipped: the cluster doesn't support the fault, or there was no leader to target.
    #[serde(skip_serializing_if = "Option::is_none", default)]
    pub skipped: Option<String>,
}

/// All impaired links, from `at` until the next change.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct LinkChange {
    pub at: u64,
    /// The impaired link directions, as (from, to, state).
    pub ways: Vec<(usize, usize, LinkState)>,
}

/// A change in the state of a member's process.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LifeChange {
    pub at: u64,
    pub node: usize,
    pub life: Life,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Life {
    Up,
    /// Throttled to this percentage of a CPU.
    Slowed(u32),
    Paused,
    Down,
    /// Killed, and its unsynced data is lost.
    PowerCut,
    /// Permanently removed from the cluster, or destroyed.
    Gone,
}

/// The status that a member reported. Members that don't respond aren't sampled.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "kebab-case")]
pub struct Sample {
    pub at: u64,
    pub node: usize,
    pub member: u64,
    /// `leader`, `follower`, `candidate`, `learner`.
    pub role: String,
    pub term: u64,
    /// Set if `term` is the term of the last applied entry. The member's current term can then be higher.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub term_lags: bool,
    /// The member ID of the leader that it reports, or 0 for none.
    pub leader: u64,
    pub last_log: u64,
    /// The last entry that its newest snapshot covers. 0 if it has none or doesn't report it.
    pub snapshot: u64,
    pub committed: u64,
    pub applied: u64,
    pub purged: u64,
    pub revision: i64,
    pub snapshots_installed: u64,
    #[serde(default)]
    pub repairs: u64,
    /// Whether it has found damage in its files, and hasn't repaired it yet.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub knows_damage: bool,
    /// Whether it has met a member with another history.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub knows_fork: bool,
    /// Whether it passes its clients' calls on to the leader.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub relays: bool,
    /// Whether it has lost its leader and hasn't caught up since. It must relay calls that need a quorum through a
    /// peer.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub is_cut_off: bool,
    /// The member IDs of the voters, according to its log. Empty if it doesn't report them.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub voters: Vec<u64>,
    /// The number of members that aren't replicas. Unless an operator has added a learner, each of them votes or is
    /// about to.
    pub votes: usize,
    /// How many times the process has been started.
    pub boot: u32,
}

/// Something that happened inside a simulated member, or that the member reported (`src/base/witness.rs`).
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Note {
    pub at: u64,
    pub node: usize,
    pub fact: Fact,
}

/// The event in a `Note`. The fields `leader` and `member` are member IDs.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Fact {
    Elected {
        leader: u64,
        term: u64,
    },
    Truncated {
        entries: u64,
    },
    ReportedLeader {
        leader: u64,
        term: u64,
    },
    ReportedDiscard {
        member: u64,
        entries: u64,
    },
    /// The member applied the membership at this index, in which `member` votes.
    Voter {
        index: u64,
        member: u64,
    },
    /// The leader was about to write the entry that takes a failed voter's vote.
    Demoting {
        member: u64,
    },
    /// The member began to rely on `what` being on its disk. `is_kept` says whether it would have survived a power cut
    /// at this moment.
    Rehearsed {
        what: Promised,
        is_kept: bool,
    },
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Promised {
    /// The log, up to this index.
    Entry(u64),
    /// The vote in this term.
    Vote(u64),
    State,
}
