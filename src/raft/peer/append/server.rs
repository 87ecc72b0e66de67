//! The follower's side: passes a leader's stream of entries to openraft and returns the responses. The stream is read
//! no faster than its entries are applied.

use crate::consensus::facade::Consensus;
use crate::consensus::log_store::READ_BYTES_MAX;
use crate::peer::service::stopped;
use crate::type_config::{Entry, LogId, TypeConfig, position_of};
use crate::wire;
use futures_util::stream::BoxStream;
use futures_util::{FutureExt, Stream, StreamExt, future, stream};
use openraft::EntryPayload;
use openraft::raft::{AppendEntriesRequest, AppendResult};
use quorate_proto::peer;
use std::sync::{Arc, OnceLock};
use std::time::Duration;
use tokio::sync::watch;
use tonic::{Status, Streaming};

/// This member stops reading entries from its leader while this many are unapplied. Heartbeats and votes continue.
/// Without this limit, a slow state machine would block openraft's core.
const APPLY_LAG_MAX: u64 = 2048;

/// Requests are merged while log writes take longer than this. openraft takes only 64 requests per write, so a slow
/// disk would otherwise fall further and further behind.
///
/// The measured delay includes recently finished writes. One sync can finish all 64 requests, which leaves no pending
/// write to show that the disk is slow.
const MERGE_AFTER: Duration = Duration::from_millis(10);
/// A merged request grows no further once it has this many entries, or [`READ_BYTES_MAX`].
const MERGED_ENTRIES_MAX: usize = 1024;

type Request = AppendEntriesRequest<TypeConfig>;
/// The next request of a stream, or its end.
type Received = Result<Option<Request>, Status>;

/// Decodes each request with `read`, passes it to openraft, and returns the responses in order. A request that cannot
/// be decoded ends the stream with an error.
pub(in crate::peer) fn append_stream(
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
        read_ahead: None,
        passed: None,
        error: error.clone(),
    };
    let entries = Box::pin(stream::unfold(entries, Entries::next).fuse());
    answers(consensus.raft().stream_append(entries), error)
}

/// The decoded requests of a stream, in the form that openraft takes.
struct Entries<R> {
    limit: ApplyLagLimit,
    consensus: Consensus,
    read: R,
    requests: Streaming<peer::AppendRequest>,
    /// A request that was read but couldn't be merged, or the end of the stream.
    read_ahead: Option<Received>,
    /// The last entry that was passed to openraft to be stored. It may not be in the log yet.
    passed: Option<LogId>,
    /// The error that ended the stream. The leader gets it as the last response.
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

    async fn receive(&mut self) -> Received {
        let request = self.requests.message().await?;
        request.map(&self.read).transpose()
    }

    /// Merges into `request` any requests that have already arrived and whose entries directly follow it.
    fn merge_into(&mut self, request: &mut Request) {
        let mut bytes = payload_bytes(&request.entries);
        while bytes < READ_BYTES_MAX
            && request.entries.len() < MERGED_ENTRIES_MAX
            && let Some(received) = self.receive().now_or_never()
        {
            match received {
                Ok(Some(next)) if continues(request, &next) => {
                    bytes += payload_bytes(&next.entries);
                    request.leader_commit = request.leader_commit.max(next.leader_commit);
                    request.entries.extend(next.entries);
                }
                other => {
                    self.read_ahead = Some(other);
                    return;
                }
            }
        }
    }

    async fn next_request(&mut self) -> Received {
        let received = match self.read_ahead.take() {
            Some(received) => received,
            None => self.receive().await,
        };
        let Some(mut request) = received? else {
            return Ok(None);
        };
        if self.consensus.log().write_delay() > MERGE_AFTER {
            self.merge_into(&mut request);
        }
        let last = request.entries.last().map(|entry| entry.log_id.index);
        let committed = request.leader_commit.as_ref().map(|at| at.index);
        let holds =
            |id: &LogId| self.passed == Some(*id) || self.consensus.log().holds(position_of(id));
        let new = new_entries(&request, holds);
        self.passed = new.last().map(|entry| entry.log_id).or(self.passed);
        let bytes = payload_bytes(new) as u64;
        // A new leader doesn't know what is committed until it has committed an entry of its own. Until then, assume
        // that a backlog follows.
        let commit_term = request.leader_commit.as_ref().map(|at| at.leader_id.term);
        let leaves_backlog = last < committed || commit_term != Some(request.vote.leader_id.term);
        if last.is_some() && !self.consensus.admits_entries(bytes, leaves_backlog) {
            return Err(Status::resource_exhausted(
                "no space left on this member's disk",
            ));
        }
        self.limit.wait(last, committed).await?;
        self.consensus.election().renew(&request.vote);
        Ok(Some(request))
    }
}

fn continues(request: &Request, next: &Request) -> bool {
    let last = request.entries.last().map(|entry| entry.log_id);
    next.vote == request.vote && next.prev_log_id == last.or(request.prev_log_id)
}

/// The entries that a request adds to the log. A new leader searches for the end of a follower's log by sending real
/// entries, which the follower either has already or rejects.
fn new_entries(request: &Request, holds: impl Fn(&LogId) -> bool) -> &[Entry] {
    if !request.prev_log_id.as_ref().is_none_or(&holds) {
        return &[];
    }
    let held = request
        .entries
        .iter()
        .take_while(|entry| holds(&entry.log_id));
    &request.entries[held.count()..]
}

fn payload_bytes(entries: &[Entry]) -> usize {
    let sizes = entries.iter().map(|entry| match &entry.payload {
        EntryPayload::Normal(batch) => batch.0.len(),
        EntryPayload::Blank | EntryPayload::Membership(_) => 0,
    });
    sizes.sum()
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
            // Wait only for entries that earlier messages marked as committed. Later entries can't be applied until
            // this message is delivered, so waiting for them would deadlock.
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
    results: impl Stream<Item = Result<AppendResult<TypeConfig>, impl std::fmt::Display + Send>>
    + Send
    + 'static,
    error: Arc<OnceLock<Status>>,
) -> BoxStream<'static, Result<peer::AppendResponse, Status>> {
    // The response to a commit notice repeats the one before it, so the leader doesn't need it.
    let mut matched = None;
    let results = results.filter(move |result| {
        future::ready(match result {
            Ok(Ok(last)) => matched.replace(*last) != Some(*last),
            Ok(Err(_)) | Err(_) => true,
        })
    });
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
    use crate::type_config::vote_of;
    use futures_util::FutureExt;

    #[test]
    fn only_entries_that_extend_the_log_need_space() {
        let id = |index| LogId::new(1.into(), index);
        let blank = |index| Entry {
            log_id: id(index),
            payload: EntryPayload::Blank,
        };
        // The log ends at 10, and each request has four entries.
        for (previous, expected) in [(2, 0), (7, 1), (10, 4), (11, 0)] {
            let request = Request {
                vote: vote_of(2, 1, true),
                prev_log_id: Some(id(previous)),
                entries: (previous + 1..).take(4).map(blank).collect(),
                leader_commit: None,
            };
            assert_eq!(new_entries(&request, |id| id.index <= 10).len(), expected);
        }
    }

    #[tokio::test]
    async fn response_that_repeats_the_last_one_is_not_sent() {
        let id = |index| Some(LogId::new(1.into(), index));
        let results = [None, None, id(4), id(4), id(5)].map(|last| Ok::<_, String>(Ok(last)));
        let sent = answers(stream::iter(results), Arc::default());
        let sent = sent.map(|it| wire::answer_from_proto(&it.unwrap()).unwrap().unwrap());
        assert_eq!(sent.collect::<Vec<_>>().await, [None, id(4), id(5)]);
    }

    #[test]
    fn entries_far_ahead_of_the_state_machine_wait_for_it() {
        let (applied, following) = watch::channel(100);
        let mut limit = ApplyLagLimit::new(following);
        let mut may_pass = |last, committed| limit.wait(last, committed).now_or_never().is_some();
        assert!(may_pass(Some(100 + APPLY_LAG_MAX), Some(5_000)));
        assert!(!may_pass(Some(101 + APPLY_LAG_MAX), Some(5_000)));
        assert!(may_pass(None, Some(6_000)), "a notice has no entries");
        applied.send_replace(101);
        assert!(may_pass(Some(101 + APPLY_LAG_MAX), Some(6_000)));
    }

    #[test]
    fn message_does_not_wait_for_entries_that_it_commits() {
        let (_applied, following) = watch::channel(100);
        let mut limit = ApplyLagLimit::new(following);
        // A follower that was offline doesn't know of any committed entry after 100 yet.
        let mut may_pass = |last, committed| limit.wait(last, committed).now_or_never().is_some();
        assert!(may_pass(None, Some(100)));
        assert!(may_pass(Some(90_000), Some(90_000)));
        assert!(!may_pass(Some(90_001), Some(90_000)));
    }
}
