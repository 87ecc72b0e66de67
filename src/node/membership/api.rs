//! What [`Node`] offers: the list of members, and changes of it, which go to the leader.

use super::reconfigurer::{Attempt, attempt_from_wire, change_to_wire};
use super::rules::{Reconfiguration, Refused};
use crate::env::Clock;
use crate::node::lifecycle::first_eight;
use crate::node::rounds::next_leader;
use crate::node::{Node, NodeError};
use crate::proto::peer;
use crate::raft::{LeaderHint, MemberNode};
use crate::types::NodeId;
use sha1::{Digest, Sha1};
use tokio::time::{Instant, timeout_at};

pub use crate::raft::Member;

/// Why the membership was not changed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ReconfigureError {
    #[error(transparent)]
    Refused(#[from] Refused),
    #[error(transparent)]
    Failed(#[from] NodeError),
}

impl Node {
    /// All members, sorted by id, as this member knows them.
    pub fn members(&self) -> Vec<Member> {
        self.inner.consensus.members()
    }

    /// Waits until this member's id is bound to its data directory; false if consensus stops before.
    pub async fn claimed(&self) -> bool {
        let me = self.identity().member_id;
        let mut applied = self.inner.consensus.applied();
        let is_bound = || {
            let store = self.inner.consensus.store().load();
            store.members().claim(me).is_some()
        };
        applied.wait_for(|_| is_bound()).await.is_ok()
    }

    /// An id for a new member with these sorted peer URLs.
    pub fn new_member_id(&self, peer_urls: &[String]) -> NodeId {
        new_member_id(peer_urls, self.inner.clock.as_ref())
    }

    /// Whether another member has been heard in the last seconds.
    pub fn hears(&self, member: NodeId) -> bool {
        let liveness = self.inner.consensus.peer_liveness();
        liveness.connected_for(member).is_some()
    }

    /// Changes the membership, whichever member leads. Answers all members after the change.
    ///
    /// # Errors
    /// Against the rules, or not known to be done in time: then it may be done nevertheless, and is
    /// never asked for a second time.
    pub async fn reconfigure(
        &self,
        change: Reconfiguration,
        deadline: Instant,
    ) -> Result<Vec<Member>, ReconfigureError> {
        self.can_serve().await?;
        let mut leaders = self.inner.consensus.leader_watch();
        let mut vetted = false;
        loop {
            let attempt = match leaders.hint() {
                LeaderHint::Unknown => Attempt::NotTaken,
                LeaderHint::Me => {
                    let here = &self.inner.reconfigurer;
                    here.carry_out(change.clone(), vetted, deadline).await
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
                    if change
                        == (Reconfiguration::Remove {
                            id: self.identity().member_id,
                        })
                    {
                        // A removed member hears of nothing any more.
                        return Ok(members);
                    }
                    // A client sees its change in this member's own list. Past the deadline: done
                    // is done.
                    let mut applied = self.inner.consensus.applied();
                    let here = applied.wait_for(|applied| *applied >= at.index);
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
            next_leader(&self.inner.consensus, &mut leaders).await?;
        }
    }

    async fn ask_leader(
        &self,
        leader: NodeId,
        member: &MemberNode,
        request: peer::ChangeMembersRequest,
        deadline: Instant,
    ) -> Attempt {
        let Ok(links) = self.inner.links.to(leader, member) else {
            return Attempt::NotTaken;
        };
        let mut client = links.control;
        match timeout_at(deadline, client.change_members(request)).await {
            Ok(Ok(answer)) => attempt_from_wire(answer.into_inner().answer),
            Ok(Err(status)) if crate::raft::was_never_sent(&status) => Attempt::NotTaken,
            // The peer looked at the introduction only.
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

/// Made as etcd makes them: of the sorted peer URLs and the time.
pub(super) fn new_member_id(peer_urls: &[String], clock: &dyn Clock) -> NodeId {
    let mut hash = Sha1::new();
    for url in peer_urls {
        hash.update(url);
    }
    hash.update((clock.unix_ms() / 1000).to_string());
    first_eight(&hash.finalize())
}

fn milliseconds_until(deadline: Instant) -> u32 {
    let left = deadline.saturating_duration_since(Instant::now());
    u32::try_from(left.as_millis()).unwrap_or(u32::MAX)
}
