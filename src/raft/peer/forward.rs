//! The peer call for proposals, with which followers forward their clients' batches to the leader.

use super::reply_rule::ReplyRule;
use crate::consensus::facade::{AppliedBatch, Consensus, ProposeFailure};
use crate::consensus::leader_watch::LeaderHint;
use crate::wire;
use bytes::Bytes;
use quorate_proto::peer;
use quorate_proto::peer::forward_response::Answer;
use quorate_proto::peer::refused::Reason;
use quorate_store::state_machine::codec::{decode_stamped, encode_replies};
use std::time::Duration;
use tokio::sync::{Semaphore, mpsc, oneshot};
use tokio::time::{Instant, timeout};
use tonic::Status;

/// The maximum number of forwarded batches in flight. Further batches are rejected immediately.
pub const FORWARDS_MAX: usize = 256;

/// A batch from another member, for this member's proposer. It is proposed only if this member is the leader, and is
/// never forwarded again.
pub struct ForwardCall {
    /// Already checked to be decodable.
    pub batch: Bytes,
    pub commands: usize,
    pub reply_rule: ReplyRule,
    pub busy_cost: usize,
    pub has_delayed_client: bool,
    pub deadline: Instant,
    pub answer: oneshot::Sender<Forwarded>,
}

/// The replies for this batch only, even if its log entry holds other batches too. The number, if any, limits the
/// `busy_cost` of the sender's next batches.
pub type Forwarded = Result<(AppliedBatch, Option<usize>), ProposeFailure>;

/// Passes a batch to the proposer, without retries. The response says if the outcome is unknown.
pub(super) async fn forward(
    consensus: &Consensus,
    calls: &mpsc::Sender<ForwardCall>,
    permits: &Semaphore,
    request: peer::ForwardRequest,
) -> Result<peer::ForwardResponse, Status> {
    if consensus.leader_watch().hint() != LeaderHint::Me {
        return Ok(refused(Reason::NotLeader));
    }
    // Decoded once here, because an entry that cannot be decoded would stop every member.
    let (commands, is_stamped) = decode_stamped(&request.batch)
        .map(|(commands, stamps)| (commands.len(), !stamps.is_empty()))
        .map_err(|error| Status::invalid_argument(format!("forwarded batch: {error}")))?;
    let reply_rule = ReplyRule::of(is_stamped);
    let Ok(_permit) = permits.try_acquire() else {
        return Ok(refused(Reason::TooManyRequests));
    };
    let wait_max = Duration::from_millis(request.timeout_ms.into());
    let (answer, outcome) = oneshot::channel();
    let call = ForwardCall {
        batch: request.batch,
        commands,
        reply_rule,
        busy_cost: request.busy_cost as usize,
        has_delayed_client: request.has_delayed_client,
        deadline: Instant::now() + wait_max,
        answer,
    };
    if calls.try_send(call).is_err() {
        return Ok(refused(Reason::TooManyRequests));
    }
    Ok(match timeout(wait_max, outcome).await {
        Ok(Ok(Ok((done, limit)))) => peer::ForwardResponse {
            answer: Some(Answer::Replies(encode_replies(&done.replies))),
            at: Some(wire::position_to_proto(done.at)),
            batch_limit: limit.and_then(|it| it.try_into().ok()).unwrap_or(0),
        },
        Ok(Ok(Err(ProposeFailure::NotLeader))) => refused(Reason::NotLeader),
        Ok(Ok(Err(ProposeFailure::Unknown)) | Err(_)) | Err(_) => {
            unknown("the outcome of the entry is unknown")
        }
    })
}

fn unknown(reason: &str) -> peer::ForwardResponse {
    let reason = reason.to_owned();
    without_position(Answer::Unknown(peer::Unknown { reason }))
}

fn refused(reason: Reason) -> peer::ForwardResponse {
    without_position(Answer::Refused(peer::Refused {
        reason: reason.into(),
    }))
}

fn without_position(answer: Answer) -> peer::ForwardResponse {
    peer::ForwardResponse {
        answer: Some(answer),
        at: None,
        batch_limit: 0,
    }
}
