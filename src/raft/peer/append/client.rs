//! The leader's side: sends entries on one long-lived stream per follower, and heartbeats one by
//! one.
//!
//! The stream has no deadline but a watchdog: if a request is not answered for
//! [`NetworkTimes::stall`], the stream ends and the follower counts as unreachable. That releases
//! the entries in flight for purging, and replaces a half-open connection. The HTTP/2 connection
//! may hold on to the request body until a stalled follower reads again, so openraft's requests are
//! taken back from it ([`revocable_stream`]).
//!
//! [`NetworkTimes::stall`]: crate::raft::peer::network::NetworkTimes::stall

use super::acknowledged::Acknowledged;
use super::commit_notices::NoticeFilter;
use super::revocable_stream::{self, Revoker};
use crate::proto::peer;
use crate::raft::peer::links::PeerLinks;
use crate::raft::peer::meters::PeerMeter;
use crate::raft::peer::network::{NetworkTimes, PeerNetwork, RpcResult, unreachable};
use crate::raft::type_config::{TypeConfig, Vote};
use crate::raft::wire;
use crate::types::NodeId;
use futures_util::{Stream, StreamExt, stream};
use openraft::OptionalSend;
use openraft::base::{BoxFuture, BoxStream};
use openraft::network::{NetStreamAppend, RPCOption};
use openraft::raft::{AppendEntriesRequest, StreamAppendError, StreamAppendResult};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;
use tokio::sync::Notify;
use tokio::time::timeout;

type Answer = RpcResult<StreamAppendResult<TypeConfig>>;

impl NetStreamAppend<TypeConfig> for PeerNetwork {
    fn stream_append<'s, S>(
        &'s mut self,
        input: S,
        _option: RPCOption,
    ) -> BoxFuture<'s, RpcResult<BoxStream<'s, Answer>>>
    where
        S: Stream<Item = AppendEntriesRequest<TypeConfig>> + OptionalSend + Unpin + 'static,
    {
        Box::pin(async move {
            if self.heartbeat {
                self.send_heartbeats(input)
            } else {
                self.send_entries(input).await
            }
        })
    }
}

impl PeerNetwork {
    /// Each heartbeat is a call of its own on the control connection, with a deadline.
    fn send_heartbeats<'s, S>(&self, input: S) -> RpcResult<BoxStream<'s, Answer>>
    where
        S: Stream<Item = AppendEntriesRequest<TypeConfig>> + OptionalSend + Unpin + 'static,
    {
        let links = self.links()?;
        let deadline = self.times.control;
        let (node, liveness) = (self.node, self.links.liveness().clone());
        let (meter, acknowledged) = (self.meter.clone(), self.acknowledged.clone());
        let answers = input.then(move |request| {
            let sent = send_heartbeat(links.clone(), acknowledged.clone(), deadline, request);
            let (meter, liveness) = (meter.clone(), liveness.clone());
            async move {
                let answer = sent.await;
                if answer.is_ok() {
                    liveness.answered(node);
                } else {
                    meter.heartbeat_failures.increment();
                    meter.send_failures.increment();
                }
                answer
            }
        });
        Ok(Box::pin(answers))
    }

    async fn send_entries<'s, S>(&self, mut input: S) -> RpcResult<BoxStream<'s, Answer>>
    where
        S: Stream<Item = AppendEntriesRequest<TypeConfig>> + OptionalSend + Unpin + 'static,
    {
        let mut client = self.links()?.entries;
        // Waits for the first request before it connects: openraft spends its backoff after a
        // failure in its stream of requests, and would otherwise retry a dead follower in a tight
        // loop.
        let Some(first) = input.next().await else {
            return Ok(Box::pin(stream::empty()));
        };
        if self.links.liveness().stands_by(self.node) {
            return Err(unreachable(format!(
                "member {:x} is out of disk space",
                self.node
            )));
        }
        let sent = Arc::new(AtomicU64::new(0));
        let counter = sent.clone();
        let (vote, acknowledged) = (first.vote, self.acknowledged.clone());
        let all = stream::iter([first]).chain(input);
        // HTTP/2 polls for more requests nine times per entry, mostly in vain, and each time
        // openraft looks at four channels. `select_all` polls only a stream that has woken it
        // since.
        let (revoker, all) = revocable_stream::revocable(stream::select_all([all]));
        let requests = NoticeFilter::new(all).map(move |request| {
            counter.fetch_add(1, Ordering::Relaxed);
            wire::append_to_proto(&request, acknowledged.last(&request.vote))
        });
        let answers = timeout(self.times.stall, client.append(requests)).await;
        let answers = answers
            .map_err(unreachable)?
            .map_err(unreachable)?
            .into_inner();
        let session = Session {
            _revoker: revoker,
            answers,
            sent,
            answered: 0,
            times: self.times,
            reset: self.reset.clone(),
            meter: self.meter.clone(),
            node: self.node,
            vote,
            acknowledged: self.acknowledged.clone(),
        };
        Ok(Box::pin(
            stream::unfold(Some(session), Session::next).fuse(),
        ))
    }
}

async fn send_heartbeat(
    links: PeerLinks,
    acknowledged: Acknowledged,
    deadline: Duration,
    request: AppendEntriesRequest<TypeConfig>,
) -> Answer {
    let mut client = links.control;
    let is_first = request.prev_log_id.is_none();
    let vote = request.vote;
    let request = wire::append_to_proto(&request, acknowledged.last(&vote));
    let answer = timeout(deadline, client.heartbeat(request)).await;
    let answer = answer.map_err(unreachable)?.map_err(unreachable)?;
    let answer = wire::answer_from_proto(answer.into_inner()).map_err(unreachable)?;
    if is_first && matches!(answer, Err(StreamAppendError::Conflict(_))) {
        // A request without a previous entry cannot conflict.
        return Err(unreachable(
            "the peer reported a conflict for a request without a previous entry",
        ));
    }
    acknowledged.answered(&vote, &answer).map_err(unreachable)?;
    Ok(answer)
}

/// One stream of entries to a follower, seen from the side of the answers.
struct Session {
    /// Takes openraft's requests back from the connection when the session ends.
    _revoker: Revoker,
    answers: tonic::Streaming<peer::AppendResponse>,
    sent: Arc<AtomicU64>,
    answered: u64,
    times: NetworkTimes,
    reset: Arc<Notify>,
    meter: Arc<PeerMeter>,
    node: NodeId,
    /// The leader's.
    vote: Vote,
    acknowledged: Acknowledged,
}

impl Session {
    async fn next(session: Option<Self>) -> Option<(Answer, Option<Self>)> {
        let mut session = session?;
        match session.answer().await {
            Ok(None) => None,
            Ok(Some(answer)) => {
                session.answered += 1;
                // A refusal ends the session; openraft opens the next one at the right entry.
                let goes_on = answer.is_ok();
                Some((Ok(answer), goes_on.then_some(session)))
            }
            Err(error) => {
                session.meter.send_failures.increment();
                Some((Err(error), None))
            }
        }
    }

    async fn answer(&mut self) -> RpcResult<Option<StreamAppendResult<TypeConfig>>> {
        loop {
            let before = self.answered;
            let in_flight = self.sent.load(Ordering::Relaxed) > before;
            tokio::select! {
                answer = self.answers.message() => {
                    let Some(answer) = answer.map_err(unreachable)? else { return Ok(None) };
                    let answer = wire::answer_from_proto(answer).map_err(unreachable)?;
                    if let Err(lost) = self.acknowledged.answered(&self.vote, &answer) {
                        let peer = format!("{:x}", self.node);
                        tracing::error!(peer, error = %lost, "member has lost part of its log");
                        return Err(unreachable(lost));
                    }
                    return Ok(Some(answer));
                }
                () = self.reset.notified() => {
                    return Err(unreachable(format!(
                        "the stream to {:x} is blocking log truncation", self.node
                    )));
                }
                () = tokio::time::sleep(self.times.stall) => {
                    // A stall is a whole period with the same request unanswered. An idle stream
                    // wakes up once a period, which costs nothing.
                    if in_flight {
                        return Err(unreachable(format!(
                            "no response from {:x} for {:?}", self.node, self.times.stall
                        )));
                    }
                }
            }
        }
    }
}
