//! The peer port's calls about members: the member list, claims of an id, and changes of the
//! membership.

use super::identity::{Caller, Pins};
use super::links::Client;
use crate::proto::peer;
use crate::proto::peer::claim_response::Outcome as Claimed;
use crate::raft::consensus::facade::Consensus;
use crate::raft::consensus::membership::Member;
use crate::state_machine::{BatchBuilder, Command, Outcome, Refusal};
use crate::types::NodeId;
use futures_util::future::BoxFuture;
use std::time::Duration;
use tokio::sync::oneshot;
use tokio::time::timeout;
use tonic::Request;
use tonic::metadata::MetadataValue;

/// On a `Hello`: the receiver should ask the others whether it is still a member.
pub(super) const CHECK_MEMBERSHIP: &str = "quorate-check-membership";
const NOTICE_TIMEOUT: Duration = Duration::from_secs(3);

/// Decides on changes of the membership; `node` implements it.
pub trait MembershipHandler: Send + Sync {
    fn change_members(
        &self,
        request: peer::ChangeMembersRequest,
    ) -> BoxFuture<'_, peer::ChangeMembersResponse>;

    /// `pins`: which data directories the ids of members belong to.
    fn admit(&self, request: peer::AdmitRequest, pins: Pins) -> BoxFuture<'_, peer::AdmitResponse>;
}

/// Binds the caller's id to its data directory, on the leader. Answers `AGAIN` while the outcome is
/// unknown.
pub(super) async fn claim(consensus: &Consensus, caller: Caller) -> peer::ClaimResponse {
    let outcome = consensus.bind(caller.node, caller.incarnation).await;
    peer::ClaimResponse {
        outcome: outcome.into(),
    }
}

impl Consensus {
    /// Binds an id to the incarnation of a data directory, if this member leads.
    pub async fn bind(&self, node: NodeId, incarnation: u64) -> Claimed {
        let mut batch = BatchBuilder::new();
        batch.push(&Command::ClaimMember { node, incarnation });
        let (done, outcome) = oneshot::channel();
        self.propose(batch.finish(), move |result| {
            // The receiver is gone if the deadline has passed.
            done.send(result).ok();
        })
        .await;
        // A second claim of the same incarnation changes nothing, so after an unknown outcome the
        // caller just tries again.
        let Ok(Ok(Ok(carried_out))) = timeout(self.timers().election * 4, outcome).await else {
            return Claimed::Again;
        };
        match carried_out.replies.first().map(|reply| &reply.result) {
            Some(Ok(Outcome::Claimed)) => Claimed::Claimed,
            Some(Err(Refusal::MemberKnownElsewhere)) => Claimed::KnownElsewhere,
            Some(Err(Refusal::MemberRemoved)) => Claimed::Removed,
            _ => Claimed::Again,
        }
    }
}

/// Prompts a member to find out that it was removed, because it receives no more entries.
pub(in crate::raft) async fn notify_removed(mut client: Client) {
    let mut request = Request::new(peer::HelloRequest {});
    let metadata = request.metadata_mut();
    metadata.insert(CHECK_MEMBERSHIP, MetadataValue::from(1_u64));
    // A member that misses this finds out with its next probe.
    timeout(NOTICE_TIMEOUT, client.hello(request)).await.ok();
}

/// The members of the cluster; `confirmed` if this member leads, so that the list is current.
pub(super) async fn member_list(cluster: u64, consensus: &Consensus) -> peer::RosterResponse {
    let confirmed = consensus.read_index().await.is_ok();
    peer::RosterResponse {
        cluster_id: cluster,
        leader: consensus.status().leader.unwrap_or(0),
        confirmed,
        members: consensus.members().into_iter().map(Into::into).collect(),
    }
}

impl From<Member> for peer::RosterMember {
    fn from(member: Member) -> Self {
        Self {
            id: member.id,
            name: member.name,
            peer_urls: member.peer_urls,
            client_urls: member.client_urls,
            is_learner: member.is_learner,
        }
    }
}

impl From<peer::RosterMember> for Member {
    fn from(member: peer::RosterMember) -> Self {
        Self {
            id: member.id,
            name: member.name,
            peer_urls: member.peer_urls,
            client_urls: member.client_urls,
            is_learner: member.is_learner,
        }
    }
}
