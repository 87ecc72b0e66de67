//! The types that openraft is configured with, and conversions to our own. [`super::wire`] encodes them.

use bytes::Bytes;
use openraft::impls::{BoxedErrorSource, ChangeMembers, InlineBatch, leader_id_std};
use openraft::raft::responder::Responder;
use openraft::vote::RaftLeaderId;
use openraft::{EntryPayload, OptionalSend, RaftTypeConfig};
use quorate_base::types::{NodeId, Position};
use quorate_store::state_machine::Reply;
use serde::{Deserialize, Serialize};
use std::fmt;

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct TypeConfig;

impl RaftTypeConfig for TypeConfig {
    type D = Batch;
    type R = Vec<Reply>;
    type NodeId = NodeId;
    type Node = MemberNode;
    type Term = u64;
    /// One leader per term (invariant 12): a term identifies its leader, so a log ID identifies one entry.
    type LeaderId = leader_id_std::LeaderId<u64, NodeId>;
    type Vote = openraft::Vote<Self::LeaderId>;
    type Membership = Membership;
    type MembershipEdit = ChangeMembers<NodeId, MemberNode>;
    type Payload = EntryPayload<Batch, Membership>;
    type Entry = openraft::Entry<<Self::LeaderId as RaftLeaderId>::Committed, Self::Payload>;
    type AsyncRuntime = crate::runtime::Runtime;
    type Responder<T>
        = OnComplete<T>
    where
        T: OptionalSend + 'static;
    type Batch<T>
        = InlineBatch<T>
    where
        T: OptionalSend + 'static;
    type ErrorSource = BoxedErrorSource;
}

/// The commands of one log entry, encoded (`state_machine/codec`). Cloning shares the bytes.
#[derive(Clone, PartialEq, Eq)]
pub struct Batch(pub Bytes);

impl fmt::Debug for Batch {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "Batch({} bytes)", self.0.len())
    }
}

impl fmt::Display for Batch {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "{} bytes", self.0.len())
    }
}

/// A member's record in the replicated membership.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct MemberNode {
    /// The name in `--initial-cluster`. The member can publish a different one when it starts.
    pub name: String,
    pub peer_urls: Vec<String>,
    /// Whether clients see this member as a voter. In Raft, an initial member is a voter from the start, but a member
    /// that is added later becomes one only after it has caught up.
    pub votes: bool,
    /// A replica is a learner in Raft, but serves clients like a follower.
    pub is_replica: bool,
    pub lost_vote: Option<LostVote>,
}

/// The last swap in which a member's vote went to a replica. The record stays if the member gets a vote again.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LostVote {
    pub to: NodeId,
    /// The leader's time, in milliseconds since 1970.
    pub at_ms: u64,
    /// False if an operator asked for the swap.
    pub is_automatic: bool,
}

/// A responder that calls a closure: on the apply thread after a success, and on Raft's thread after a rejection. The
/// closure must therefore do nothing but pass the value on.
pub struct OnComplete<T>(pub Box<dyn FnOnce(T) + Send>);

impl<T: OptionalSend + 'static> Responder<TypeConfig, T> for OnComplete<T> {
    fn on_complete(self, result: T) {
        (self.0)(result);
    }
}

pub(crate) type LogId = openraft::type_config::alias::LogIdOf<TypeConfig>;
pub(crate) type Vote = openraft::type_config::alias::VoteOf<TypeConfig>;
pub(crate) type Entry = openraft::type_config::alias::EntryOf<TypeConfig>;
pub(crate) type StoredMembership = openraft::type_config::alias::StoredMembershipOf<TypeConfig>;
pub type Membership = openraft::Membership<NodeId, MemberNode>;
pub(crate) type SnapshotMeta = openraft::type_config::alias::SnapshotMetaOf<TypeConfig>;

pub(crate) fn position_of(log_id: &LogId) -> Position {
    Position {
        term: log_id.leader_id.term,
        index: log_id.index,
    }
}

pub(crate) fn log_id_of(position: Position) -> LogId {
    LogId::new(position.term.into(), position.index)
}

pub(crate) fn vote_of(term: u64, node: NodeId, committed: bool) -> Vote {
    Vote {
        leader_id: leader_id_std::LeaderId {
            term,
            voted_for: node,
        },
        committed,
    }
}
