//! How a member learns that it must stop, because it was removed or is a copy of a running member.
//!
//! A removed member receives no more entries, so it has to ask the others. It asks when a peer prompts it, and whenever
//! it has no leader. After a start it also asks each member until that one has answered, even if there is a leader: two
//! members that `--force-new-cluster` left behind could come back and elect one.

use crate::proto::peer;
use crate::raft::{Consensus, Links, tells_duplicate, tells_removal};
use crate::types::NodeId;
use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use std::collections::BTreeSet;
use std::time::Duration;
use tokio::time::{Instant, timeout};

/// Between two questions to a member that has not answered since the start.
const ASK_AGAIN: Duration = Duration::from_secs(2);

pub(super) enum Dismissal {
    Removed,
    /// With the peer's explanation.
    Duplicate(String),
}

/// Returns once this process no longer belongs to the cluster.
pub(super) async fn told(consensus: &Consensus, links: &Links) -> Dismissal {
    let me = links.me().node;
    let mut answered = BTreeSet::new();
    let mut asked: Option<Instant> = None;
    let mut is_prompted = false;
    loop {
        if consensus.store().load().members().is_removed(me) {
            return Dismissal::Removed;
        }
        // No leader to name: none was heard for two election timeouts.
        let asks_all = is_prompted || consensus.status().leader.is_none();
        if asks_all || asked.is_none_or(|asked| asked.elapsed() >= ASK_AGAIN) {
            asked = Some(Instant::now());
            let is_asked = |node: &NodeId| asks_all || !answered.contains(node);
            match ask(consensus, links, is_asked).await {
                Ok(heard) => answered.extend(heard),
                Err(dismissal) => return dismissal,
            }
        }
        let prompt = consensus.membership_doubts().notified();
        is_prompted = timeout(consensus.timers().election, prompt).await.is_ok();
    }
}

/// The members that answered, unless one of them dismisses this process. One is enough: an applied removal is committed,
/// and an ID never comes back.
async fn ask(
    consensus: &Consensus,
    links: &Links,
    is_asked: impl Fn(&NodeId) -> bool,
) -> Result<Vec<NodeId>, Dismissal> {
    let me = links.me().node;
    let membership = consensus.in_force().membership;
    let time_limit = consensus.timers().election;
    let mut calls: FuturesUnordered<_> = membership
        .nodes()
        .filter(|(node, _)| **node != me && is_asked(node))
        .filter_map(|(node, member)| Some((*node, links.to(*node, member).ok()?)))
        .map(async |(node, links)| {
            let mut client = links.control;
            let answer = timeout(time_limit, client.hello(peer::HelloRequest {})).await;
            (node, answer)
        })
        .collect();
    let mut heard = Vec::new();
    while let Some((node, answer)) = calls.next().await {
        match answer {
            Ok(Err(status)) if tells_removal(&status) => return Err(Dismissal::Removed),
            Ok(Err(status)) if tells_duplicate(&status) => {
                return Err(Dismissal::Duplicate(status.message().to_owned()));
            }
            Ok(Ok(_)) => heard.push(node),
            Ok(Err(_)) | Err(_) => {}
        }
    }
    Ok(heard)
}
