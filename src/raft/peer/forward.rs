//! The peer port's call for proposals: followers forward the batches of their clients to the
//! leader.

use super::links::PEER_MESSAGE_BYTES_MAX;
use crate::proto::peer;
use crate::proto::peer::forward_response::Answer;
use crate::proto::peer::refused::Reason;
use crate::raft::consensus::facade::{AppliedBatch, Consensus, ProposeFailure};
use crate::raft::consensus::leader_watch::LeaderHint;
use crate::raft::wire;
use crate::state_machine::codec::{decode_batch, encode_replies_within};
use bytes::Bytes;
use std::time::Duration;
use tokio::sync::{Semaphore, mpsc, oneshot};
use tokio::time::{Instant, timeout};
use tonic::Status;

/// Forwarded batches in flight; more are refused at once.
pub const FORWARDS_MAX: usize = 256;

/// A batch from another member, for this member's proposer. Only a leader proposes it; it never
/// forwards it again.
pub struct ForwardCall {
    /// Checked: it can be decoded.
    pub batch: Bytes,
    pub commands: usize,
    pub deadline: Instant,
    pub answer: oneshot::Sender<Forwarded>,
}

/// The replies to this batch only, although its log entry may hold others too.
pub type Forwarded = Result<AppliedBatch, ProposeFailure>;

/// Hands a batch to the proposer, once. If its outcome stays unknown, the answer says so.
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
    let commands = decode_batch(request.batch.clone())
        .map_err(|error| Status::invalid_argument(format!("forwarded batch: {error}")))?
        .len();
    let Ok(_permit) = permits.try_acquire() else {
        return Ok(refused(Reason::TooManyRequests));
    };
    let patience = Duration::from_millis(request.timeout_ms.into());
    let (answer, outcome) = oneshot::channel();
    let call = ForwardCall {
        batch: request.batch,
        commands,
        deadline: Instant::now() + patience,
        answer,
    };
    if calls.try_send(call).is_err() {
        return Ok(refused(Reason::TooManyRequests));
    }
    Ok(match timeout(patience, outcome).await {
        Ok(Ok(Ok(done))) => {
            // Leaves room for the message around the replies.
            let bytes_max = PEER_MESSAGE_BYTES_MAX - 1024;
            let replies = encode_replies_within(done.replies, bytes_max);
            peer::ForwardResponse {
                answer: Some(Answer::Replies(replies)),
                at: Some(wire::position_to_proto(done.at)),
            }
        }
        Ok(Ok(Err(ProposeFailure::NotLeader))) => refused(Reason::NotLeader),
        Ok(Ok(Err(ProposeFailure::Unknown)) | Err(_)) | Err(_) => {
            let reason = "the outcome of the entry is unknown".to_owned();
            without_position(Answer::Unknown(peer::Unknown { reason }))
        }
    })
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
    }
}
