//! The leader's calls for querying and raising the feature level (`mvcc/cluster/feature_level.rs`).

use super::links::Links;
use crate::consensus::facade::Consensus;
use crate::type_config::MemberNode;
use futures_util::future::join_all;
use quorate_base::knob::Knob;
use quorate_base::types::NodeId;
use quorate_proto::peer;
use quorate_store::mvcc::{FeatureLevel, feature_level};
use quorate_store::state_machine::{BatchBuilder, Command};
use std::collections::BTreeMap;
use std::time::Duration;
use tokio::sync::oneshot;
use tokio::time::timeout;

/// The highest level that this member reports.
pub(super) fn supported() -> FeatureLevel {
    Knob::FeatureLevel.or(feature_level::KNOWN)
}

impl Consensus {
    /// The highest level that each voter and learner supports, or `None` for a member that doesn't respond. Returns
    /// `None` without asking while the membership is uncommitted, because the set of members is uncertain then.
    pub async fn levels_known(&self) -> Option<BTreeMap<NodeId, Option<FeatureLevel>>> {
        let effective_membership = self.effective_membership();
        if effective_membership.at > self.status().committed {
            return None;
        }
        let (links, wait_max) = (self.links(), self.election_timeout());
        let members = effective_membership.membership.nodes();
        let answers = members.map(|(node, member)| async move {
            let is_me = *node == links.me().node;
            let known = match is_me {
                true => Some(supported()),
                false => ask(links, *node, member, wait_max).await,
            };
            (*node, known)
        });
        let answers = join_all(answers).await;
        Some(answers.into_iter().collect())
    }

    /// Raises the cluster's level if this member is the leader. The state shows whether it succeeded.
    pub async fn raise_level(&self, level: FeatureLevel) {
        let mut batch = BatchBuilder::new();
        batch.push(&Command::RaiseLevel { level });
        let (done, outcome) = oneshot::channel();
        self.propose(batch.finish(), move |result| {
            // The receiver is gone if the deadline has passed.
            done.send(result).ok();
        })
        .await;
        // Raising to the same level twice has no effect, so the caller can retry after an unknown outcome.
        timeout(self.election_duration() * 4, outcome).await.ok();
    }
}

async fn ask(
    links: &Links,
    node: NodeId,
    member: &MemberNode,
    wait_max: Duration,
) -> Option<FeatureLevel> {
    let mut client = links.to(node, member).ok()?.control;
    let answer = timeout(wait_max, client.hello(peer::HelloRequest {})).await;
    if let Ok(Ok(answer)) = answer {
        return Some(answer.into_inner().level);
    }
    // An old disk that returns after a restore must not keep the others from the level that tells histories apart.
    Box::pin(links.is_described_fork(node))
        .await
        .then_some(feature_level::HISTORY)
}
