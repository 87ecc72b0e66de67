//! The cluster's members, and membership changes in Raft. `node` decides which changes are allowed.
//!
//! A change is one log entry (Raft's single-server change). openraft accepts it only if it adds or removes at most one
//! voter, the previous change is committed, and the leader has committed an entry of its own term. So there is never a
//! joint configuration to leave, and a change succeeds if and only if its entry is committed.
//!
//! In Raft, a new voter is a learner until it has caught up, but clients see it as a voter immediately
//! ([`MemberNode::votes`]). So a member that never starts cannot cost the cluster its quorum.
//!
//! A swap takes two entries. The first makes the old voter a replica, and the chosen replica a new voter as above. The
//! second is that voter's promotion. One entry for both would be unsafe, because a majority of the old voters and a
//! majority of the new ones could then be disjoint.

use super::facade::{Consensus, WeakConsensus};
use crate::peer::identity::MemberRegistry;
use crate::peer::members::notify_removed;
use crate::type_config::{LostVote, MemberNode, Membership, TypeConfig, log_id_of, position_of};
use crate::wire::{encode_membership, stored_membership};
use bytes::Bytes;
use openraft::async_runtime::watch::WatchReceiver;
use openraft::errors::{ChangeMembershipError, ClientWriteError, RaftError};
use openraft::raft::{ClientWriteResponse, Precondition};
use openraft::{ChangeMembers, EntryPayload};
use quorate_base::env::tasks::spawn_on;
use quorate_base::types::{HexId, NodeId, Position};
use quorate_store::history::{Account, History};
use quorate_store::state_machine::StateMachine;
use std::collections::{BTreeMap, BTreeSet};
use std::io;

/// A member of the cluster as clients see it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Member {
    pub id: NodeId,
    /// Empty until the member has started and published its name.
    pub name: String,
    pub peer_urls: Vec<String>,
    pub client_urls: Vec<String>,
    /// Whether the member has no vote. etcd's API shows a replica as a learner too.
    pub is_learner: bool,
    pub is_replica: bool,
    pub lost_vote: Option<LostVote>,
}

impl Member {
    /// The name to use in messages: the member's name, or its ID if it has never started.
    pub fn label(&self) -> String {
        match self.name.as_str() {
            "" => HexId(self.id).to_string(),
            name => name.to_owned(),
        }
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum MembershipChange {
    /// Adds a member, which doesn't vote yet.
    Add(NodeId, MemberNode),
    /// Turns a learner or a replica into a voter.
    Promote(NodeId),
    /// Turns a voter into a replica.
    Demote(NodeId),
    /// The first entry of a swap, in which this voter loses its vote.
    Swap(NodeId, LostVote),
    Remove(NodeId),
    /// Removes the first member, and adds the second in its role. If that has a vote, the second must catch up first.
    Replace(NodeId, NodeId, MemberNode),
    /// Changes a member's peer URLs.
    Update(NodeId, MemberNode),
}

/// Why a change was not made.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ChangeFailure {
    /// The change is definitely not in the log: this member isn't the leader, or another change came first.
    Rejected,
    /// The change may or may not take effect.
    Unknown,
}

/// The effective membership, and the position of its log entry.
#[derive(Clone, Debug)]
pub struct EffectiveMembership {
    pub at: Option<Position>,
    pub membership: Membership,
}

/// The first entry of every log, as the state stores it: its position and the initial members.
pub fn bootstrap_entry(members: &BTreeMap<NodeId, MemberNode>) -> io::Result<(Position, Bytes)> {
    let voters = members.keys().copied().collect();
    let membership = Membership::new(vec![voters], members.clone()).map_err(io::Error::other)?;
    let first = Position { term: 0, index: 0 };
    Ok((first, encode_membership(&membership)))
}

/// The members that a state machine has stored.
pub fn members_of(machine: &StateMachine) -> io::Result<Vec<(NodeId, MemberNode)>> {
    let stored = stored_membership(machine.membership().as_ref())?;
    let members = stored.membership().nodes();
    Ok(members.map(|(id, node)| (*id, node.clone())).collect())
}

/// The voters that a state machine has stored. In a joint configuration, these are the voters of both halves.
pub fn voters_of(machine: &StateMachine) -> io::Result<BTreeSet<NodeId>> {
    let stored = stored_membership(machine.membership().as_ref())?;
    Ok(stored.membership().voter_ids().collect())
}

impl Consensus {
    /// The last membership in the log, and its position.
    pub(crate) fn newest_membership(&self) -> Option<(Position, Membership)> {
        let stored = self
            .raft()
            .metrics()
            .borrow_watched()
            .membership_config
            .clone();
        Some((
            position_of(stored.log_id().as_ref()?),
            stored.membership().clone(),
        ))
    }

    /// This member's effective membership. It might not be committed yet.
    pub fn effective_membership(&self) -> EffectiveMembership {
        let metrics = self.raft().metrics();
        let metrics = metrics.borrow_watched();
        let stored = &metrics.membership_config;
        EffectiveMembership {
            at: stored.log_id().as_ref().map(position_of),
            membership: stored.membership().clone(),
        }
    }

    /// All members, sorted by ID, as etcd lists them: the replicated membership, plus the name and client URLs that
    /// each member published at startup.
    pub fn members(&self) -> Vec<Member> {
        self.members_in(&self.effective_membership().membership)
    }

    /// Like [`Self::members`], but with every change that this member has applied, and none that isn't committed. `None` if
    /// consensus has stopped.
    pub async fn committed_members(&self) -> Option<Vec<Member>> {
        let applied = *self.applied().borrow();
        let mut metrics = self.raft().metrics();
        loop {
            // openraft publishes its metrics later than the state machine.
            let committed = {
                let metrics = metrics.borrow_and_update();
                let published = metrics.last_applied.as_ref().map(position_of);
                (published.map_or(0, |at| at.index) >= applied)
                    .then(|| metrics.committed_membership_config.clone())
            };
            if let Some(committed) = committed {
                return Some(self.members_in(committed.membership()));
            }
            metrics.changed().await.ok()?;
        }
    }

    fn members_in(&self, membership: &Membership) -> Vec<Member> {
        let roster = self.store().load().members();
        let voters: BTreeSet<NodeId> = membership.voter_ids().collect();
        let member = |(id, node): (&NodeId, &MemberNode)| {
            let published = roster.attributes(*id);
            Member {
                id: *id,
                name: published.map_or_else(|| node.name.clone(), |attrs| attrs.name.clone()),
                peer_urls: node.peer_urls.clone(),
                client_urls: published.map_or_else(Vec::new, |attrs| attrs.client_urls.clone()),
                is_learner: !node.votes && !voters.contains(id),
                is_replica: node.is_replica,
                lost_vote: node.lost_vote,
            }
        };
        membership.nodes().map(member).collect()
    }

    /// A member's name, for log lines. Empty if the member is unknown or has never started.
    pub fn name_of(&self, node: NodeId) -> String {
        let member = self.members().into_iter().find(|member| member.id == node);
        member.map(|member| member.name).unwrap_or_default()
    }

    /// Changes the membership, provided that it still equals `seen`. Waits without a timeout until the change is
    /// committed and applied on this member. Returns the position of its entry.
    pub async fn change_membership(
        &self,
        seen: EffectiveMembership,
        change: MembershipChange,
    ) -> Result<Position, ChangeFailure> {
        if self.leads_alone() {
            return Err(ChangeFailure::Rejected);
        }
        let unchanged = [Precondition::LastMembershipLogId {
            last_membership_log_id: seen.at.map(log_id_of),
        }];
        // Look up the member before making the change, because `Links` forgets a member as soon as its removal is in
        // the log.
        let leaver = match &change {
            MembershipChange::Remove(node) | MembershipChange::Replace(node, ..) => {
                let member = seen.membership.get_node(node);
                member.and_then(|member| self.links().to(*node, member).ok())
            }
            _ => None,
        };
        let next = next(&seen.membership, change).ok_or(ChangeFailure::Rejected)?;
        let is_edited = |(id, node)| next.get_node(id).is_some_and(|it| it != node);
        let raft = self.raft();
        // `append_membership` rejects an edit of a member's record. The other call writes a single entry too, because at
        // most one voter changes.
        let changed = if seen.membership.nodes().any(is_edited) {
            let nodes = next.nodes().map(|(id, node)| (*id, node.clone()));
            let edits = ChangeMembers::Batch(vec![
                ChangeMembers::ReplaceAllNodes(nodes.collect()),
                ChangeMembers::ReplaceAllVoters(next.voter_ids().collect()),
            ]);
            raft.change_membership_if(edits, true, unchanged).await
        } else {
            raft.append_membership(next, EntryPayload::Blank, unchanged)
                .await
        };
        let at = outcome(changed)?;
        if let Some(leaver) = leaver {
            // Notify the removed member in the background, so that the client doesn't wait if that member is down.
            spawn_on(&self.inner.runtime, notify_removed(leaver.control));
        }
        Ok(at)
    }
}

/// Gives the identity pins access to the membership. The reference is weak because consensus owns the pins through its
/// connections, so a strong one would form a cycle.
impl MemberRegistry for WeakConsensus {
    fn is_member(&self, node: NodeId) -> bool {
        let Some(consensus) = self.upgrade() else {
            return false;
        };
        let metrics = consensus.raft().metrics();
        let metrics = metrics.borrow_watched();
        let membership = metrics.membership_config.membership();
        membership.get_node(&node).is_some()
    }

    fn is_removed(&self, node: NodeId) -> bool {
        let consensus = self.upgrade();
        consensus.is_some_and(|consensus| consensus.store().load().members().is_removed(node))
    }

    fn has_lapsed(&self, node: NodeId) -> bool {
        let consensus = self.upgrade();
        consensus.is_some_and(|consensus| consensus.store().load().members().has_lapsed(node))
    }

    fn claim(&self, node: NodeId) -> Option<u64> {
        self.upgrade()?.store().load().members().claim(node)
    }

    fn history(&self) -> Option<History> {
        Some(self.upgrade()?.history())
    }

    fn account(&self) -> Option<Account> {
        Some(self.upgrade()?.account())
    }
}

/// The membership after a change; `None` if it would have no voters, or if the change names an unknown member.
pub(super) fn next(now: &Membership, change: MembershipChange) -> Option<Membership> {
    let before: BTreeSet<NodeId> = now.voter_ids().collect();
    let mut voters = before.clone();
    let mut nodes: BTreeMap<NodeId, MemberNode> =
        now.nodes().map(|(id, node)| (*id, node.clone())).collect();
    match change {
        MembershipChange::Add(node, member) | MembershipChange::Update(node, member) => {
            nodes.insert(node, member);
        }
        MembershipChange::Promote(node) => {
            let member = nodes.get_mut(&node)?;
            member.votes |= std::mem::take(&mut member.is_replica);
            voters.insert(node);
        }
        MembershipChange::Demote(node) => {
            let member = nodes.get_mut(&node)?;
            (member.votes, member.is_replica) = (false, true);
            voters.remove(&node);
        }
        MembershipChange::Swap(node, lost) => {
            let old = nodes.get_mut(&node)?;
            (old.votes, old.is_replica, old.lost_vote) = (false, true, Some(lost));
            voters.remove(&node);
            let new = nodes.get_mut(&lost.to)?;
            (new.votes, new.is_replica) = (true, false);
        }
        MembershipChange::Replace(node, successor, mut member) => {
            let old = nodes.remove(&node)?;
            (member.votes, member.is_replica) = (voters.remove(&node) || old.votes, old.is_replica);
            nodes.insert(successor, member);
        }
        MembershipChange::Remove(node) => {
            voters.remove(&node);
            nodes.remove(&node);
        }
    }
    debug_assert!(
        voters.symmetric_difference(&before).count() <= 1,
        "a membership change affects at most one voter"
    );
    Membership::new(vec![voters], nodes).ok()
}

type Written =
    Result<ClientWriteResponse<TypeConfig>, RaftError<TypeConfig, ClientWriteError<TypeConfig>>>;

fn outcome(written: Written) -> Result<Position, ChangeFailure> {
    let error = match written {
        Ok(done) => return Ok(position_of(&done.log_id)),
        Err(error) => error,
    };
    tracing::debug!(%error, "membership change failed");
    Err(match error {
        RaftError::APIError(ClientWriteError::ForwardToLeader(_))
        | RaftError::APIError(ClientWriteError::PreconditionFailed(_)) => ChangeFailure::Rejected,
        RaftError::APIError(ClientWriteError::ChangeMembershipError(refused)) => {
            if !matches!(
                refused,
                ChangeMembershipError::InProgress(_)
                    | ChangeMembershipError::UncommittedLeaderLog(_)
            ) {
                tracing::error!(%refused, "openraft rejected a membership change");
            }
            ChangeFailure::Rejected
        }
        RaftError::APIError(ClientWriteError::LogEntryDiscarded(_)) | RaftError::Fatal(_) => {
            ChangeFailure::Unknown
        }
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn membership(voters: &[NodeId], all: &[NodeId]) -> Membership {
        let nodes: BTreeMap<_, _> = all.iter().map(|id| (*id, MemberNode::default())).collect();
        Membership::new(vec![voters.iter().copied().collect()], nodes).unwrap()
    }

    fn ids(membership: &Membership) -> (Vec<NodeId>, Vec<NodeId>) {
        let voters = membership.voter_ids().collect();
        (voters, membership.nodes().map(|(id, _)| *id).collect())
    }

    #[test]
    fn a_change_affects_at_most_one_voter() {
        let three = membership(&[1, 2, 3], &[1, 2, 3]);
        let four = next(&three, MembershipChange::Add(4, MemberNode::default())).unwrap();
        assert_eq!(ids(&four), (vec![1, 2, 3], vec![1, 2, 3, 4]));
        let promoted = next(&four, MembershipChange::Promote(4)).unwrap();
        assert_eq!(ids(&promoted), (vec![1, 2, 3, 4], vec![1, 2, 3, 4]));
        let left = next(&promoted, MembershipChange::Remove(1)).unwrap();
        assert_eq!(ids(&left), (vec![2, 3, 4], vec![2, 3, 4]));
        let replaced = next(
            &promoted,
            MembershipChange::Replace(4, 5, MemberNode::default()),
        )
        .unwrap();
        assert_eq!(ids(&replaced), (vec![1, 2, 3], vec![1, 2, 3, 5]));
        assert!(replaced.get_node(&5).unwrap().votes);
        let learner_left = next(&four, MembershipChange::Remove(4)).unwrap();
        assert_eq!(ids(&learner_left), (vec![1, 2, 3], vec![1, 2, 3]));
    }
}
