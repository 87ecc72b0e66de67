//! The follower's side: hands a leader's stream of entries, and its single requests, to openraft
//! and answers them. The stream is read no faster than its entries are applied.

use crate::proto::peer;
use crate::raft::consensus::facade::Consensus;
use crate::raft::consensus::room::Room;
use crate::raft::peer::service::stopped;
use crate::raft::type_config::TypeConfig;
use crate::raft::wire;
use futures_util::stream::BoxStream;
use futures_util::{Stream, StreamExt, stream};
use openraft::raft::{
    AppendEntriesRequest, AppendEntriesResponse, StreamAppendError, StreamAppendResult,
};
use std::sync::{Arc, OnceLock};
use tokio::sync::watch;
use tonic::{Status, Streaming};

/// This member stops reading entries from its leader while so many are not applied yet. Heartbeats
/// and votes go on; without this limit a slow state machine would block openraft's core.
const APPLY_LAG_MAX: u64 = 2048;

/// Hands a stream of requests to openraft, each decoded by `read`, and returns the answers in
/// order. A request that cannot be decoded ends the stream with the reason.
pub(in crate::raft::peer) fn append_stream(
    consensus: &Consensus,
    requests: Streaming<peer::AppendRequest>,
    read: impl Fn(peer::AppendRequest) -> Result<AppendEntriesRequest<TypeConfig>, Status>
    + Send
    + 'static,
) -> BoxStream<'static, Result<peer::AppendResponse, Status>> {
    let error = Arc::new(OnceLock::new());
    let entries = Entries {
        limit: ApplyLagLimit::new(consensus.applied()),
        consensus: consensus.clone(),
        read,
        requests,
        error: error.clone(),
    };
    let entries = Box::pin(stream::unfold(entries, Entries::next).fuse());
    answers(consensus.raft().stream_append(entries), error)
}

/// Answers a leader's question whether this member still follows it (`consensus/quorum_round`). A
/// yes does not wake up openraft.
pub(in crate::raft::peer) async fn confirm_leader(
    consensus: &Consensus,
    question: AppendEntriesRequest<TypeConfig>,
) -> Result<StreamAppendResult<TypeConfig>, Status> {
    if consensus.last_vote().as_ref() == Some(&question.vote) {
        consensus.heard_leader();
        return Ok(Ok(None));
    }
    append(consensus, question).await
}

/// Hands openraft a single request, and answers it like one of a stream.
pub(in crate::raft::peer) async fn append(
    consensus: &Consensus,
    request: AppendEntriesRequest<TypeConfig>,
) -> Result<StreamAppendResult<TypeConfig>, Status> {
    let previous = request.prev_log_id;
    let last = request.entries.last().map(|entry| entry.log_id);
    let last = last.or(previous);
    let answer = consensus.raft().append_entries(request).await;
    let answer = match answer.map_err(stopped)? {
        AppendEntriesResponse::Success => Ok(last),
        AppendEntriesResponse::PartialSuccess(matched) => Ok(matched),
        AppendEntriesResponse::HigherVote(vote) => {
            return Ok(Err(StreamAppendError::HigherVote(vote)));
        }
        AppendEntriesResponse::Conflict => {
            let previous = previous.ok_or_else(|| {
                Status::internal("conflict reported for a request without a previous entry")
            })?;
            Err(StreamAppendError::Conflict(previous))
        }
    };
    consensus.heard_leader();
    Ok(answer)
}

/// The requests of a stream, decoded, as openraft wants them.
struct Entries<R> {
    limit: ApplyLagLimit,
    consensus: Consensus,
    read: R,
    requests: Streaming<peer::AppendRequest>,
    /// Why the stream ended; the leader gets it as the last answer.
    error: Arc<OnceLock<Status>>,
}

impl<R> Entries<R>
where
    R: Fn(peer::AppendRequest) -> Result<AppendEntriesRequest<TypeConfig>, Status>,
{
    async fn next(mut self) -> Option<(AppendEntriesRequest<TypeConfig>, Self)> {
        match self.next_request().await {
            Ok(Some(request)) => Some((request, self)),
            Ok(None) => None,
            Err(status) => {
                tracing::debug!(%status, "entry stream ended");
                self.error.set(status).ok();
                None
            }
        }
    }

    async fn next_request(&mut self) -> Result<Option<AppendEntriesRequest<TypeConfig>>, Status> {
        let Some(request) = self.requests.message().await? else {
            return Ok(None);
        };
        let request = (self.read)(request)?;
        let last = request.entries.last().map(|entry| entry.log_id.index);
        if last.is_some() && self.consensus.room() == Room::StandsBy {
            return Err(Status::resource_exhausted(
                "no space left on this member's disk",
            ));
        }
        let committed = request.leader_commit.as_ref().map(|at| at.index);
        self.limit.wait(last, committed).await?;
        self.consensus.heard_leader();
        Ok(Some(request))
    }
}

/// Holds back entries that are too far ahead of the state machine.
struct ApplyLagLimit {
    applied: watch::Receiver<u64>,
    /// The highest commit index of earlier messages.
    committed: u64,
}

impl ApplyLagLimit {
    fn new(applied: watch::Receiver<u64>) -> Self {
        Self {
            applied,
            committed: 0,
        }
    }

    /// Waits until a message with this last entry and commit index may be handed to openraft.
    async fn wait(&mut self, last: Option<u64>, committed: Option<u64>) -> Result<(), Status> {
        if let Some(last) = last {
            // Only entries that earlier messages committed can be applied by now. Waiting for more
            // would mean waiting for this very message.
            let target = last.saturating_sub(APPLY_LAG_MAX).min(self.committed);
            self.applied
                .wait_for(|applied| *applied >= target)
                .await
                .map_err(stopped)?;
        }
        self.committed = self.committed.max(committed.unwrap_or(0));
        Ok(())
    }
}

fn answers(
    results: impl Stream<Item = Result<StreamAppendResult<TypeConfig>, impl std::fmt::Display>>
    + Send
    + 'static,
    error: Arc<OnceLock<Status>>,
) -> BoxStream<'static, Result<peer::AppendResponse, Status>> {
    let results = results.map(|result| match result {
        Ok(answer) => Ok(wire::answer_to_proto(&answer)),
        Err(fatal) => Err(stopped(fatal)),
    });
    let last_answer = stream::once(async move { error.get().cloned() });
    Box::pin(results.chain(last_answer.filter_map(async |status| status.map(Err))))
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures_util::FutureExt;

    #[test]
    fn entries_far_ahead_of_the_state_machine_wait_for_it() {
        let (applied, following) = watch::channel(100);
        let mut limit = ApplyLagLimit::new(following);
        let mut may_pass = |last, committed| limit.wait(last, committed).now_or_never().is_some();
        assert!(may_pass(Some(100 + APPLY_LAG_MAX), Some(5_000)));
        assert!(!may_pass(Some(101 + APPLY_LAG_MAX), Some(5_000)));
        assert!(may_pass(None, Some(6_000)), "a notice carries nothing");
        applied.send_replace(101);
        assert!(may_pass(Some(101 + APPLY_LAG_MAX), Some(6_000)));
    }

    #[test]
    fn a_message_does_not_wait_for_what_it_commits_itself() {
        let (_applied, following) = watch::channel(100);
        let mut limit = ApplyLagLimit::new(following);
        // A follower that was away: it knows of no committed entry after 100 yet.
        let mut may_pass = |last, committed| limit.wait(last, committed).now_or_never().is_some();
        assert!(may_pass(None, Some(100)));
        assert!(may_pass(Some(90_000), Some(90_000)));
        assert!(!may_pass(Some(90_001), Some(90_000)));
    }
}
