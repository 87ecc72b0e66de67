//! How a member learns that it must stop, because it was removed or is a copy of a running member.
//!
//! A removed member receives no more entries, so it has to ask the other members whether it was removed. It asks when a
//! peer prompts it, and whenever it has no leader. After a start it also asks every member until each has answered
//! once, even if there is a leader. That is because two members that `--force-new-cluster` removed could come back and
//! elect a leader between them.

use crate::schedule::PULSE;
use futures_util::StreamExt;
use quorate_base::types::NodeId;
use quorate_proto::peer;
use quorate_raft::{Consensus, LAPSED, Links, Rejection, Seen, survey};
use std::collections::BTreeSet;
use std::time::Duration;
use tokio::time::{Instant, timeout_at};

/// Pause before asking a member again that has not responded since the start.
const ASK_AGAIN: Duration = Duration::from_secs(2);
/// The minimum timeout for asking the other members, after a peer has cast doubt on this one's membership.
///
/// A peer confirms that this member is a duplicate only after it has called the other process with the same ID. That
/// can take much longer than an election timeout.
const CONFIRMATION_TIMEOUT: Duration = Duration::from_secs(2);

pub(super) enum Dismissal {
    Removed,
    /// It was removed only for its silence.
    Lapsed,
    /// Holds the peer's explanation.
    Duplicate(String),
}

/// Returns once this process no longer belongs to the cluster.
pub(super) async fn wait_for_dismissal(consensus: &Consensus, links: &Links) -> Dismissal {
    let me = links.me().node;
    let mut answered = BTreeSet::new();
    let mut asked: Option<Instant> = None;
    let mut is_prompted = false;
    loop {
        match consensus.store().load().members() {
            roster if !roster.is_removed(me) => {}
            roster if roster.has_lapsed(me) => return Dismissal::Lapsed,
            _ => return Dismissal::Removed,
        }
        // The leader is `None` after two election timeouts without contact.
        let asks_all = is_prompted || consensus.status().leader.is_none();
        if asks_all || asked.is_none_or(|asked| asked.elapsed() >= ASK_AGAIN) {
            asked = Some(Instant::now());
            let is_asked = |node: &NodeId| asks_all || !answered.contains(node);
            let time_limit = match is_prompted {
                true => consensus.election_timeout().max(CONFIRMATION_TIMEOUT),
                false => consensus.election_timeout(),
            };
            match ask(consensus, links, time_limit, is_asked).await {
                Ok(responded) => answered.extend(responded),
                Err(dismissal) => return dismissal,
            }
        }
        let prompt = consensus.membership_doubts().notified();
        let until = match asks_all {
            true => Instant::now() + consensus.timers().election,
            false => consensus.ticker().next(2 * PULSE),
        };
        is_prompted = timeout_at(until, prompt).await.is_ok();
    }
}

/// Asks the other members whether this one was removed or is a duplicate. Returns the members that responded, or an
/// error if any of them says so. One report is enough, because an applied removal is committed and an ID is never
/// reused.
async fn ask(
    consensus: &Consensus,
    links: &Links,
    time_limit: Duration,
    is_asked: impl Fn(&NodeId) -> bool,
) -> Result<Vec<NodeId>, Dismissal> {
    let me = links.me().node;
    let membership = consensus.effective_membership().membership;
    let calls = membership
        .nodes()
        .filter(|(node, _)| **node != me && is_asked(node))
        .filter_map(|(node, member)| Some((*node, links.to(*node, member).ok()?.control)))
        .map(|(node, mut client)| {
            (node, async move {
                client.hello(peer::HelloRequest::default()).await
            })
        });
    let (mut answers, mut responded) = (survey(time_limit, Vec::from_iter(calls)), Vec::new());
    while let Some((node, seen)) = answers.next().await {
        match seen {
            Seen::Rejected(Rejection::Removed, why) if why == LAPSED => {
                return Err(Dismissal::Lapsed);
            }
            Seen::Rejected(Rejection::Removed, _) => {
                warn_of_own_history(links, node).await;
                return Err(Dismissal::Removed);
            }
            Seen::Rejected(Rejection::Duplicate, why) => return Err(Dismissal::Duplicate(why)),
            Seen::Answered(_) => responded.push(node),
            Seen::Rejected(..) | Seen::Failed(_) | Seen::Late(_) => {}
        }
    }
    Ok(responded)
}

/// Logs an error if this member has entries that the cluster lacks. After `--force-new-cluster`, a removed member can
/// have the only copy of acknowledged writes.
async fn warn_of_own_history(links: &Links, remover: NodeId) {
    if links.compare_with(remover).await
        && let Some(conflict) = links.conflict()
    {
        tracing::error!(
            difference = conflict.fork.explain("this member", "the running cluster"),
            "this member has committed entries that its cluster lacks; before you delete its data directory, save them with \
             `quorate snapshot rescue FILE DATA-DIR`"
        );
    }
}
