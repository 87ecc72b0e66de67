//! The follower's responses to heartbeats and to the leadership checks for reads.
//!
//! openraft responds only once the leader's vote is durable, so after an election a slow disk would look like a dead
//! member. But a heartbeat acknowledges no entries. It only asks whether this member has voted in a later term, and
//! such a vote is in the log before any other member sees it.
//!
//! A heartbeat that would tell openraft nothing new doesn't reach it.

use crate::consensus::election::heartbeats::OPENRAFT_INTERVAL;
use crate::consensus::facade::Consensus;
use crate::peer::service::stopped;
use crate::type_config::TypeConfig;
use openraft::Instant as _;
use openraft::async_runtime::watch::WatchReceiver;
use openraft::raft::{AppendEntriesRequest, AppendResult};
use quorate_base::canary::{Canary, planted};
use std::pin::pin;
use std::time::Duration;
use tokio::time::{Instant, timeout};
use tonic::Status;

/// How long a heartbeat waits for openraft's response, which also checks that the logs match.
const OPENRAFT_WAIT: Duration = Duration::from_millis(10);
/// Once a log write has hung for this long, openraft gets no more heartbeats. It would queue them all until the write
/// completes.
const HUNG_AFTER: Duration = Duration::from_secs(10);

type Request = AppendEntriesRequest<TypeConfig>;
type HeartbeatResult = Result<AppendResult<TypeConfig>, Status>;

#[derive(Clone, Copy, PartialEq, Eq)]
pub(in crate::peer) enum Purpose {
    Heartbeat,
    /// The leader is confirming a read (`consensus/quorum_round`). This doesn't delay an election.
    Read,
    /// The leader has lost its majority and is trying to reach the voters again. The follower responds, but doesn't
    /// count this as hearing from a leader.
    Search,
}

/// How a heartbeat has arrived.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Route {
    /// On the control connection.
    Call,
    /// On a [line](crate::peer::calls::line), whose last answered heartbeat arrived at this time.
    Line(Option<Instant>),
    /// On a line, and the leader wants no response. Its round trip means nothing.
    Unanswered,
}

pub(in crate::peer) async fn answer(
    consensus: &Consensus,
    request: Request,
    purpose: Purpose,
) -> HeartbeatResult {
    let (leader, own) = (request.vote, consensus.last_vote());
    let is_outdated = own.is_some_and(|own| own.leader_id.term > leader.leader_id.term);
    if is_outdated || !request.entries.is_empty() {
        return append(consensus, request).await;
    }
    match purpose {
        Purpose::Heartbeat => consensus.election().renew(&leader),
        Purpose::Read => consensus.election().record_call(&leader),
        Purpose::Search => return Ok(Ok(None)),
    }
    let is_hung = || consensus.log().oldest_pending() > Some(HUNG_AFTER);
    let needs_no_more = || purpose == Purpose::Read || is_known(consensus, &request);
    if (own == Some(leader) && needs_no_more()) || is_hung() {
        return Ok(Ok(None));
    }
    // openraft still needs the leader's vote and its commit index.
    let mut appended = pin!(append(consensus, request));
    match timeout(OPENRAFT_WAIT, &mut appended).await {
        // The leader knows the position already, and a response without it can be shortened to a repeat.
        Ok(answer) => Ok(answer?.map(|_| None)),
        // Planted bug: the heartbeat waits for the disk.
        Err(_) if planted(Canary::SlowIsDead) => appended.await,
        Err(_) => Ok(Ok(None)),
    }
}

/// Whether openraft has recently heard from this leader, and has committed everything that the heartbeat names.
fn is_known(consensus: &Consensus, request: &Request) -> bool {
    let metrics = consensus.raft().metrics();
    let metrics = metrics.borrow_watched();
    let contact = metrics.last_leader_contact;
    metrics.vote == request.vote
        && contact.is_some_and(|at| at.into_inner().elapsed() < OPENRAFT_INTERVAL)
        && request.leader_commit <= metrics.cluster_committed
        && request.leader_commit.max(request.prev_log_id) <= metrics.local_committed
}

async fn append(consensus: &Consensus, request: Request) -> HeartbeatResult {
    consensus
        .raft()
        .append_entries(request)
        .await
        .map_err(stopped)
}
