//! Recovery drops a last write that looks torn, but that write may have been acknowledged and damaged afterward. The
//! member must not help to elect a leader that lacks those entries. So after a power failure, it votes as if its log
//! were as long as the longest log of any peer that answers.
//!
//! Silent peers aren't waited for, because an ordinary power failure would then block a majority that etcd would start.

use crate::consensus::facade::{Consensus, WeakConsensus};
use crate::peer::links::Links;
use crate::repair::fetch::newest_holding;
use crate::repair::plan;
use crate::wire::position_from_proto;
use futures_util::future::join_all;
use quorate_base::env::tasks::spawn;
use quorate_base::mark::reached;
use quorate_base::types::{NodeId, Position};
use quorate_proto::peer;
use std::time::Duration;
use tokio::time::{Instant, sleep, timeout};

/// How long to wait for a peer with a longer log to win. The wait is limited, because its disk may be full or hung.
const PATIENCE: Duration = Duration::from_secs(5);
/// The position that a candidate's log must reach until the peers have been asked for theirs. No log is this long, so
/// this member supports no candidate meanwhile.
const UNKNOWN: Option<Position> = Some(Position {
    term: u64::MAX,
    index: u64::MAX,
});

impl Consensus {
    /// Call this before the member campaigns or answers candidates.
    pub(in crate::consensus) fn ask_about_torn_write(&self) {
        if self.log().is_end_in_doubt() {
            *self.election().log_floor.lock() = UNKNOWN;
            spawn(follow_peers(self.downgrade()));
        }
    }

    /// Whether a candidate whose log ends at `last` may lack entries that this member has lost.
    pub(super) fn is_below_floor(&self, last: Option<Position>) -> bool {
        plan::is_below_floor(last, *self.election().log_floor.lock())
    }
}

async fn follow_peers(weak: WeakConsensus) -> Option<()> {
    let (links, term) = weak.upgrade().map(|it| (it.links().clone(), it.term()))?;
    let (mut blocked_since, mut seen) = (None, (None, Instant::now()));
    let mut goal = None;
    loop {
        let (limit, voters) = weak.upgrade().map(|it| {
            (
                it.election_timeout(),
                Vec::from_iter(it.effective_membership().membership.voter_ids()),
            )
        })?;
        let answer = longest_log(&links, &voters, limit).await;
        // One missed answer doesn't mean that the peer is gone.
        if answer >= seen.0 || seen.1.elapsed() > 2 * limit {
            seen = (answer, Instant::now());
        }
        let longest = seen.0;
        let consensus = weak.upgrade()?;
        let log = consensus.log().state();
        let own = log.last.or(log.purged);
        blocked_since = (longest > own).then(|| blocked_since.unwrap_or_else(Instant::now));
        // The log's end is no longer in doubt once this member has an entry of a later term, or has caught up with a
        // live leader of the term in which it started. Just hearing from a leader isn't enough, because that leader may
        // have been elected after the power failure.
        let is_settled = own.is_some_and(|it| it.term > term)
            || (consensus.term() == term
                && consensus.has_live_leader()
                && own >= *goal.get_or_insert(longest));
        if is_settled || blocked_since.is_some_and(|it| it.elapsed() > PATIENCE.max(4 * limit)) {
            *consensus.election().log_floor.lock() = None;
            return None;
        }
        if longest > own {
            reached("vote-waits-for-longer-log");
        }
        *consensus.election().log_floor.lock() = longest;
        drop(consensus);
        sleep(limit / 6).await;
    }
}

async fn longest_log(links: &Links, voters: &[NodeId], limit: Duration) -> Option<Position> {
    let peers = links
        .to_all()
        .into_iter()
        .filter(|it| voters.contains(&it.0));
    let ends = peers.map(|(_, mut peer)| async move {
        let hello = timeout(limit, peer.control.hello(peer::HelloRequest::default())).await;
        let Ok(hello) = hello.ok()?.map(tonic::Response::into_inner) else {
            // A peer under repair answers only this call.
            return timeout(limit, newest_holding(peer.control)).await.ok()?;
        };
        hello.last_log.map(position_from_proto)
    });
    join_all(ends).await.into_iter().flatten().max()
}
