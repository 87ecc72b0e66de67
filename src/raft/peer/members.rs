//! The peer calls for the member list, ID claims and membership changes.

use super::identity::CallingPeer;
use super::links::Client;
use crate::consensus::facade::Consensus;
use crate::consensus::leader_watch::LeaderHint;
use crate::consensus::membership::Member;
use crate::type_config::LostVote;
use bytes::Bytes;
use futures_util::future::BoxFuture;
use quorate_base::types::NodeId;
use quorate_proto::peer;
use quorate_proto::peer::claim_response::Outcome as Claimed;
use quorate_proto::peer::forward_response::Answer;
use quorate_store::state_machine::codec::decode_replies;
use quorate_store::state_machine::{BatchBuilder, Command, Outcome, Refusal, Reply};
use std::time::Duration;
use tokio::sync::oneshot;
use tokio::time::timeout;
use tonic::Request;
use tonic::metadata::MetadataValue;

/// A header on a `Hello` call that tells the receiver to ask its peers whether it is still a member.
pub(super) const CHECK_MEMBERSHIP: &str = "quorate-check-membership";
const NOTICE_TIMEOUT: Duration = Duration::from_secs(3);

/// Decides on membership changes. `node` implements it.
pub trait MembershipHandler: Send + Sync {
    fn change_members(
        &self,
        request: peer::ChangeMembersRequest,
    ) -> BoxFuture<'_, peer::ChangeMembersResponse>;

    fn admit(&self, request: peer::AdmitRequest) -> BoxFuture<'_, peer::AdmitResponse>;
}

/// Runs on the leader and binds the caller's ID to its data directory. Returns `AGAIN` if the outcome is unknown.
pub(super) async fn claim(consensus: &Consensus, caller: CallingPeer) -> peer::ClaimResponse {
    let outcome = consensus.bind(caller.node, caller.incarnation).await;
    peer::ClaimResponse {
        outcome: outcome.into(),
        attempt: consensus.links().pins().attempt().map(Into::into),
    }
}

impl Consensus {
    /// Binds an ID to the incarnation of a data directory, if this member is the leader or stands in for it.
    pub async fn bind(&self, node: NodeId, incarnation: u64) -> Claimed {
        let mut batch = BatchBuilder::new();
        batch.push(&Command::ClaimMember { node, incarnation });
        let limit = self.election_duration() * 4;
        // Claiming the same incarnation twice has no effect, so the caller can retry after an unknown outcome.
        let Ok(Some(replies)) = timeout(limit, Box::pin(self.commit(batch.finish(), limit))).await
        else {
            return Claimed::Again;
        };
        match replies.first().map(|reply| &reply.result) {
            Some(Ok(Outcome::Claimed)) => Claimed::Claimed,
            Some(Err(Refusal::MemberKnownElsewhere)) => Claimed::KnownElsewhere,
            Some(Err(Refusal::MemberRemoved)) => Claimed::Removed,
            _ => Claimed::Again,
        }
    }

    /// Records whether `node`'s coming removal is only for its silence. Returns false unless that is certainly committed.
    pub async fn mark_lapsed(&self, node: NodeId, has_lapsed: bool) -> bool {
        let mut batch = BatchBuilder::new();
        batch.push(&Command::MarkLapsed { node, has_lapsed });
        self.commit_here(batch.finish()).await.is_some()
    }

    async fn commit(&self, batch: Bytes, limit: Duration) -> Option<Vec<Reply>> {
        if let Some(mut leader) = self.hidden_leader() {
            let timeout_ms = u32::try_from(limit.as_millis()).unwrap_or(u32::MAX);
            let response = leader
                .forward(peer::ForwardRequest {
                    batch,
                    timeout_ms,
                    ..peer::ForwardRequest::default()
                })
                .await
                .ok()?;
            let Answer::Replies(replies) = response.into_inner().answer? else {
                return None;
            };
            return decode_replies(replies).ok();
        }
        self.commit_here(batch).await
    }

    async fn commit_here(&self, batch: Bytes) -> Option<Vec<Reply>> {
        let (done, outcome) = oneshot::channel();
        // The receiver is gone if the deadline has passed.
        self.propose(batch, move |result| drop(done.send(result)))
            .await;
        Some(outcome.await.ok()?.ok()?.replies)
    }

    /// A client for the leader, if this member reaches it over reversed connections. A joining member probably can't
    /// dial that leader either, and isn't offered reversed connections yet. So this member passes requests on to the
    /// leader.
    fn hidden_leader(&self) -> Option<Client> {
        let LeaderHint::Other(leader, member) = self.leader_watch().hint() else {
            return None;
        };
        self.links().reversal().connected_to(leader)?;
        Some(self.links().to(leader, &member).ok()?.control)
    }
}

/// Prompts a removed member to check its membership. It gets no more entries, so the log won't inform it.
pub(crate) async fn notify_removed(mut client: Client) {
    let mut request = Request::new(peer::HelloRequest::default());
    let metadata = request.metadata_mut();
    metadata.insert(CHECK_MEMBERSHIP, MetadataValue::from(1_u64));
    // A member that misses this finds out with its next probe.
    timeout(NOTICE_TIMEOUT, client.hello(request)).await.ok();
}

/// The cluster's members. `confirmed` is set if the list is the leader's, which means that it is current.
pub(super) async fn member_list(
    cluster: u64,
    consensus: &Consensus,
    is_for_member: bool,
) -> peer::RosterResponse {
    if !is_for_member
        && let Some(mut leader) = consensus.hidden_leader()
        && let Ok(Ok(roster)) = timeout(
            consensus.election_duration(),
            leader.roster(crate::roster_request()),
        )
        .await
    {
        return roster.into_inner();
    }
    let confirmed = consensus.read_index().await.is_ok();
    peer::RosterResponse {
        cluster_id: cluster,
        leader: consensus.status().leader.unwrap_or(0),
        confirmed,
        knows_join: true,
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
            is_replica: member.is_replica,
            lost_vote: member.lost_vote.map(|it| peer::LostVote {
                to: it.to,
                at_ms: it.at_ms,
                is_automatic: it.is_automatic,
            }),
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
            is_replica: member.is_replica,
            lost_vote: member.lost_vote.map(|it| LostVote {
                to: it.to,
                at_ms: it.at_ms,
                is_automatic: it.is_automatic,
            }),
        }
    }
}
