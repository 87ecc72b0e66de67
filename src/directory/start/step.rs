//! What a starting member does next.

use super::answer::Status;
use super::plan::{Peer, Plan, Tip};
use crate::{InitialCluster, NewCluster};
use quorate_base::types::{ClusterId, NodeId, Revision};
use quorate_proto::peer::RosterResponse;
use quorate_raft::{MemberNode, RestoreAttempt};
use std::collections::BTreeMap;
use std::time::Duration;

#[derive(Debug)]
pub enum Step {
    /// Learn one more fact, and decide again in the same round.
    Ask(Question),
    /// Show a reason, pause, and begin a new round.
    Wait(Wait),
    /// Change the directory or what this member tells the others, and begin a new round.
    Stage(Stage),
    /// Take an ID, and open the data directory. A member that has never voted then becomes a candidate.
    Open(StartMode),
    /// Let the candidate start Raft.
    Vote,
    /// Close the data directory, because another pod has rejected the candidate for this reason.
    Yield(String),
    Fail(String),
}

#[derive(Clone, Debug)]
pub enum StartMode {
    Restart(ClusterId, NodeId),
    Found(NewCluster, Needed),
    Join(Joining),
}

/// Who must confirm a first start.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Needed {
    Leader,
    /// A majority that includes this member, after a restore by hand.
    Majority,
    /// A majority without this member.
    Most,
    All,
}

/// A row either has a result for the rows below it, or decides the step.
pub(super) type Row<T> = Result<T, Step>;

/// Each question fills the field of [`Facts`](super::Facts) that it names.
#[derive(Debug)]
pub enum Question {
    /// `pass.discovered`
    Discovery,
    /// `pass.set`. An empty directory has an incarnation here, and also asks the other pods for admission.
    Set(Option<u64>),
    /// `pass.entry`, for the empty directory with this incarnation.
    Entry(u64),
    /// `pass.misplaced`
    Misplaced,
    /// `answers`. Once one of the `decisive` members is running, the others needn't answer.
    Peers {
        peers: Vec<Peer>,
        decisive: Vec<Peer>,
    },
    /// `round.roster`
    Roster(InitialCluster),
    /// `restore.record.notices`
    Notices,
    /// `round.has_timelines`
    Timelines,
    /// `round.tip`
    Tip,
    /// `round.archive`, and the `answers` of these members. It takes a moment unless the archive has news.
    Archive(Vec<Peer>),
    /// `etcd`, for a takeover that founds this cluster.
    Etcd(NewCluster),
    /// `candidacy.replies`. It takes a moment unless a member has just replied.
    Confirmations,
    /// `candidacy.replies` again, after trying to join a restore as a latecomer.
    LateClaim,
}

#[derive(Debug)]
pub enum Stage {
    /// Forget what this pass has learned, and that the archive was empty.
    StartOver,
    /// Delete an unfinished restore.
    DiscardUnfinished,
    /// Delete a restored snapshot, and start over.
    DiscardSnapshot,
    /// Restore the snapshot file, above the archive's highest revision.
    Snapshot(NewCluster, Revision),
    /// Tell the others that this member is empty. It keeps any plan that it has staged.
    Offer(Box<Status>),
    /// Rebuild the archive's state in the staging directory.
    Rebuild(Tip),
    /// Ask any cluster that still writes to the archive for a new base.
    Probe,
    /// Make a plan for these members, and stage it.
    Pick(Vec<Peer>),
    Adopt(Box<Plan>),
    DropPlan(&'static str),
    /// Leave the archive alone for a while, because of this problem.
    BackOff(String),
    InstallRestore,
    /// Convert this member's etcd data.
    Convert,
    /// Copy the converted data that has this origin.
    Copy(Peer, u64),
    InstallEtcd,
    Candidate(Move),
}

/// How a candidate takes part in a restore by hand.
#[derive(Debug)]
pub enum Move {
    /// Ask again, with [`Needed::Most`].
    AskMost,
    /// Propose an attempt in this round, with these members' incarnations.
    Propose(u64, BTreeMap<NodeId, u64>),
    Support(RestoreAttempt),
    Join(RestoreAttempt),
}

#[derive(Debug, Default)]
pub struct Wait {
    /// Empty if there is nothing new to say.
    pub reason: String,
    pub advice: String,
    /// The advice is left out of the log, where it would look like a call to action.
    pub is_early: bool,
    /// Another member is doing its part, which counts as progress. If it gets stuck, its own log says so.
    pub is_expected: bool,
    pub pause: Duration,
    /// Whether to forget what this pass has learned.
    pub ends_pass: bool,
}

/// A joining member, and the cluster that it found.
#[derive(Clone, Debug)]
pub struct Joining {
    pub cluster: ClusterId,
    pub node: NodeId,
    /// The members, as reported by the leader.
    pub members: BTreeMap<NodeId, MemberNode>,
}

impl StartMode {
    pub fn identity(&self) -> (ClusterId, NodeId) {
        match self {
            Self::Restart(cluster, node) => (*cluster, *node),
            Self::Found(new, _) => (new.cluster, new.node),
            Self::Join(joining) => (joining.cluster, joining.node),
        }
    }

    /// The members that are known before the membership can be read from the log.
    pub fn members(&self) -> BTreeMap<NodeId, MemberNode> {
        match self {
            Self::Restart(..) => BTreeMap::new(),
            Self::Found(new, _) => new.members.clone(),
            Self::Join(joining) => joining.members.clone(),
        }
    }

    /// Who must confirm this member before its first vote.
    pub fn needed(&self) -> Option<Needed> {
        match self {
            Self::Restart(..) => None,
            Self::Found(_, needed) => Some(*needed),
            Self::Join(_) => Some(Needed::Leader),
        }
    }
}

impl Joining {
    pub fn of(roster: RosterResponse, node: NodeId) -> Self {
        let members = roster.members.into_iter().map(|it| {
            let member = MemberNode {
                peer_urls: it.peer_urls,
                ..MemberNode::default()
            };
            (it.id, member)
        });
        Self {
            cluster: roster.cluster_id,
            node,
            members: members.collect(),
        }
    }
}

impl Step {
    pub(super) fn wait(reason: impl Into<String>, pause: Duration) -> Self {
        Self::Wait(Wait {
            reason: reason.into(),
            pause,
            ..Wait::default()
        })
    }

    /// Like [`Self::wait`], but everything is asked again afterward.
    pub(super) fn retry(reason: impl Into<String>, pause: Duration) -> Self {
        Self::Wait(Wait {
            reason: reason.into(),
            pause,
            ends_pass: true,
            ..Wait::default()
        })
    }
}

impl From<anyhow::Error> for Step {
    fn from(error: anyhow::Error) -> Self {
        Self::Fail(format!("{error:#}"))
    }
}
