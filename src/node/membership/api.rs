//! [`Membership`]: sends membership changes to the leader.

use super::member_id::new_member_id;
use super::peer_calls::{attempt_from_wire, change_to_wire};
use super::reconfigurer::{Attempt, Reconfigurer};
use super::rules::{Reconfiguration, Refused};
use crate::NodeError;
use crate::availability::{Availability, AvailabilityWatch};
use crate::replica::Replica;
use crate::rounds::next_leader;
use quorate_base::types::{NameTag, NodeId};
use quorate_proto::peer;
use quorate_raft::{Lane, LeaderHint, Links, MemberNode, RelayChannel};
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{Instant, sleep, timeout, timeout_at};

pub use quorate_raft::{LostVote, Member};

const SWAP_POLL_INTERVAL: Duration = Duration::from_millis(20);

/// Why the membership was not changed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ReconfigureError {
    #[error(transparent)]
    Refused(#[from] Refused),
    #[error(transparent)]
    Failed(#[from] NodeError),
}

pub struct Membership {
    pub(crate) replica: Arc<Replica>,
    pub(crate) availability: Arc<AvailabilityWatch>,
    pub(crate) links: Links,
    pub(crate) reconfigurer: Reconfigurer,
}

impl Membership {
    /// Waits until this member's id is bound to its data directory. Returns false if consensus stops first.
    pub async fn claimed(&self) -> bool {
        let me = self.replica.identity.member_id;
        let mut applied = self.replica.consensus.applied();
        let is_bound = || {
            let store = self.replica.consensus.store().load();
            store.members().claim(me).is_some()
        };
        applied.wait_for(|_| is_bound()).await.is_ok()
    }

    /// An id for a new member with these sorted peer URLs.
    pub fn new_member_id(&self, peer_urls: &[String], name: Option<NameTag>) -> NodeId {
        new_member_id(peer_urls, name, self.replica.clock.as_ref())
    }

    /// Whether this member has had contact with `member` in the last few seconds.
    pub fn is_connected(&self, member: NodeId) -> bool {
        let peers = self.replica.consensus.peers();
        peers.connected_for(member).is_some()
    }

    /// The peer that takes relayed calls, and the connection to it: the leader, or a detour. Waits if an election is in progress,
    /// or if this member is still handing over leadership, but only until it can serve the calls itself.
    pub async fn relay_channel(&self) -> Option<(NodeId, RelayChannel)> {
        if let Some(peer) = self.availability.detour() {
            let links = self.links.to(peer, &MemberNode::default()).ok()?;
            return links.works(Lane::Relay).then(|| (peer, links.relay()));
        }
        // Don't relay over a link that loses entries. It would lose calls too, and leave their outcome unknown.
        if self.availability.is_starved() {
            return None;
        }
        let election = self.replica.consensus.election_duration();
        let mut leaders = self.replica.consensus.leader_watch();
        let channel = async {
            loop {
                if let LeaderHint::Other(leader, member) = leaders.hint() {
                    let links = self.links.to(leader, &member).ok()?;
                    // Only use a working connection. A call that has to dial would queue behind other dials, and could
                    // miss the next leader.
                    links.works(Lane::Relay).then_some(())?;
                    if self.availability.has_tested_link_to(leader) {
                        return Some((leader, links.relay()));
                    }
                }
                leaders.changed(election / 10).await;
            }
        };
        // Stop waiting once this member serves again. If it wins the election itself, the wait would only end at the
        // timeout, which slow links stretch to several seconds.
        let serves = || self.availability.now() == Availability::Serving;
        let recovery = async {
            while !serves() {
                self.availability.changes().await;
            }
        };
        tokio::select! {
            biased;
            route = timeout(election * 2, channel) => route.ok()?,
            () = recovery, if !serves() => None,
        }
    }

    /// Changes the membership through the leader, and returns all members after the change.
    ///
    /// After a timeout the change may still take effect, so it is never retried.
    pub async fn reconfigure(
        &self,
        change: Reconfiguration,
        deadline: Instant,
    ) -> Result<Vec<Member>, ReconfigureError> {
        self.availability.can_serve().await?;
        // The leader checks this too, but a leader of the last release wouldn't understand the request.
        change.check_level(self.replica.store().level())?;
        let mut leaders = self.replica.consensus.leader_watch();
        let mut vetted = false;
        loop {
            let attempt = match leaders.hint() {
                LeaderHint::Unknown => Attempt::NotTaken,
                LeaderHint::Me => {
                    let here = &self.reconfigurer;
                    here.execute(change.clone(), vetted, deadline).await
                }
                LeaderHint::Other(leader, member) => {
                    let request = peer::ChangeMembersRequest {
                        change: Some(change_to_wire(change.clone())),
                        timeout_ms: milliseconds_until(deadline),
                        vetted,
                    };
                    self.ask_leader(leader, &member, request, deadline).await
                }
            };
            match attempt {
                Attempt::Changed(members, at) => {
                    let id = self.replica.identity.member_id;
                    if change == (Reconfiguration::Remove { id }) {
                        // A removed member receives no more entries.
                        return Ok(members);
                    }
                    // Wait until the change is applied here, so that the client sees it in this member's member list.
                    // The change has succeeded even if this wait times out.
                    let mut applied = self.replica.consensus.applied();
                    let is_halfway = || match change {
                        Reconfiguration::Swap { new, .. } => self
                            .replica
                            .raft_status()
                            .added_voters()
                            .any(|it| it == new),
                        _ => false,
                    };
                    let here = async {
                        applied.wait_for(|applied| *applied >= at.index).await.ok();
                        // Also wait for a swap's second entry, so that the client can start the next swap.
                        while is_halfway() {
                            sleep(SWAP_POLL_INTERVAL).await;
                        }
                    };
                    timeout_at(deadline, here).await.ok();
                    return Ok(members);
                }
                Attempt::Refused(refused) => return Err(refused.into()),
                Attempt::Unknown => return Err(NodeError::TimeoutLeaderFail.into()),
                Attempt::HandedOver => vetted = true,
                Attempt::NotTaken => {}
            }
            if Instant::now() >= deadline {
                return Err(NodeError::Timeout.into());
            }
            next_leader(&self.replica.consensus, &mut leaders).await?;
        }
    }

    async fn ask_leader(
        &self,
        leader: NodeId,
        member: &MemberNode,
        request: peer::ChangeMembersRequest,
        deadline: Instant,
    ) -> Attempt {
        let Ok(links) = self.links.to(leader, member) else {
            return Attempt::NotTaken;
        };
        let mut client = links.control;
        match timeout_at(deadline, client.change_members(request)).await {
            Ok(Ok(answer)) => attempt_from_wire(answer.into_inner().answer),
            Ok(Err(status)) if quorate_raft::was_never_sent(&status) => Attempt::NotTaken,
            // The peer rejected the call before reading the request.
            Ok(Err(status)) if status.code() == tonic::Code::FailedPrecondition => {
                Attempt::NotTaken
            }
            Ok(Err(status)) => {
                tracing::debug!(%status, "outcome of membership change is unknown");
                Attempt::Unknown
            }
            Err(_) => Attempt::Unknown,
        }
    }
}

fn milliseconds_until(deadline: Instant) -> u32 {
    let left = deadline.saturating_duration_since(Instant::now());
    u32::try_from(left.as_millis()).unwrap_or(u32::MAX)
}
