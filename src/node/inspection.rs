//! What a member says of itself to people who look on, and what it knows of the others.

use super::Node;
use super::handle::Inner;
use crate::config::QUORATE_VERSION;
use crate::proto::peer::{self, InspectRequest, InspectResponse};
use crate::raft::{Figures, LeaderWatch, MemberNode, Room};
use crate::types::NodeId;
use std::sync::Weak;
use std::time::Duration;
use tokio::task::JoinSet;
use tokio::time::{Instant, timeout};

/// One member, as it is seen at a moment.
#[derive(Clone, Debug)]
pub struct Seen {
    pub member: NodeId,
    /// How long it took to answer; none if it does not.
    pub answered: Option<Duration>,
    /// What it said, or what is known without asking: then it has no incarnation, and nothing is counted.
    pub said: Option<InspectResponse>,
}

/// Tells the peer port what only the API's side knows. Does not keep the node alive.
pub(super) struct Teller(pub(super) Weak<Inner>);

impl Figures for Teller {
    fn tell(&self, answer: &mut InspectResponse) {
        if let Some(inner) = self.0.upgrade() {
            Node { inner }.tell(answer);
        }
    }
}

impl Node {
    fn tell(&self, answer: &mut InspectResponse) {
        let meters = self.meters();
        answer.reads = self.store_meters().ranges.value();
        answer.turned_away = meters.turned_away.value();
        answer.write_latencies = meters.writes.counts();
        answer.quota_bytes = self.quota_bytes().unwrap_or(0);
        answer.watchers = self.watch_counts().watchers;
        answer.leases = self.inner.leases.kept() as u64;
        answer.free_bytes = meters.free_bytes.value();
        answer.disk_full = self.inner.consensus.room() != Room::Enough;
        QUORATE_VERSION.clone_into(&mut answer.version);
        answer.started_ms = self.inner.started_ms;
    }

    /// What this member says of itself.
    pub fn look_at_itself(&self) -> Seen {
        let identity = self.identity();
        let mut said = InspectResponse {
            cluster_id: identity.cluster_id,
            member_id: identity.member_id,
            name: identity.name.clone(),
            incarnation: self.inner.links.me().incarnation,
            ..InspectResponse::default()
        };
        self.inner.consensus.tell(&mut said);
        self.tell(&mut said);
        Seen {
            member: identity.member_id,
            answered: Some(Duration::ZERO),
            said: Some(said),
        }
    }

    /// What is known of the other members without asking them: they are called every second anyway.
    pub fn look_at_others(&self) -> Vec<Seen> {
        let status = self.inner.consensus.status();
        let leader = status.leader.unwrap_or(0);
        let liveness = self.inner.consensus.peer_liveness();
        let members = self.members().into_iter();
        let others = members.filter(|member| member.id != self.identity().member_id);
        let seen = others.map(|member| {
            let heard = self.inner.peer_meters.of(member.id).heard();
            let role = if member.id == leader {
                "leader"
            } else if member.is_learner {
                "learner"
            } else {
                "follower"
            };
            // A leader knows it more exactly.
            let matched = status.matched.get(&member.id).copied().flatten();
            let matched = matched.map(|at| peer::Position {
                term: at.term,
                index: at.index,
            });
            let last_log = heard.as_ref().and_then(|heard| heard.last_log);
            let ends = [last_log, matched].into_iter().flatten();
            let last_log = ends.max_by_key(|end| (end.term, end.index));
            Seen {
                member: member.id,
                answered: heard.as_ref().and_then(|heard| heard.round_trip),
                said: Some(InspectResponse {
                    member_id: member.id,
                    name: member.name,
                    role: role.to_owned(),
                    term: status.term,
                    last_log,
                    term_ends: last_log.into_iter().collect(),
                    disk_full: liveness.answers(member.id) && !liveness.has_room(member.id),
                    ..InspectResponse::default()
                }),
            }
        });
        seen.collect()
    }

    /// The same, asked for. Who does not answer within `patience` is seen as [`Self::look_at_others`] sees it.
    pub async fn ask_others(&self, patience: Duration) -> Vec<Seen> {
        let mut asked = JoinSet::new();
        for member in self.members() {
            if member.id == self.identity().member_id {
                continue;
            }
            let address = MemberNode {
                name: member.name,
                peer_urls: member.peer_urls,
                votes: !member.is_learner,
            };
            let Ok(links) = self.inner.links.to(member.id, &address) else {
                continue;
            };
            asked.spawn(async move {
                let begun = Instant::now();
                let mut client = links.control;
                let answer = timeout(patience, client.inspect(InspectRequest::default())).await;
                let said = answer.ok()?.ok()?.into_inner();
                Some(Seen {
                    member: member.id,
                    answered: Some(begun.elapsed()),
                    said: Some(said),
                })
            });
        }
        let mut all = self.look_at_others();
        while let Some(seen) = asked.join_next().await {
            if let Ok(Some(mut seen)) = seen
                && let Some(known) = all.iter_mut().find(|known| known.member == seen.member)
            {
                // Released versions report a full disk only in Hello.
                if let (Some(said), Some(heard)) = (&mut seen.said, &known.said)
                    && said.version.is_empty()
                {
                    said.disk_full = heard.disk_full;
                }
                *known = seen;
            }
        }
        all
    }

    /// Follows who leads.
    pub fn leader_watch(&self) -> LeaderWatch {
        self.inner.consensus.leader_watch()
    }
}
