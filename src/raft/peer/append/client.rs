//! The leader's side: sends entries on one long-lived stream per follower, and heartbeats as individual calls.
//!
//! The stream has no deadline, because a slow link or disk can take arbitrarily long, and resending the same entries
//! would not be faster. It ends when its connection is [dead](crate::peer::watchdog), or when housekeeping must purge
//! the entries in flight.

use super::commit_notices::NoticeFilter;
use crate::peer::calls::line::Line;
use crate::peer::identity::OpensEntries;
use crate::peer::links::{Lane, PeerLinks};
use crate::peer::meters::PeerMeter;
use crate::peer::network::{CALL_TIMEOUT, PeerNetwork, RpcResult, unreachable};
use crate::type_config::{TypeConfig, Vote};
use crate::wire;
use futures_util::{Stream, StreamExt, stream};
use openraft::OptionalSend;
use openraft::base::{BoxFuture, BoxStream};
use openraft::network::{NetStreamAppend, RPCOption};
use openraft::raft::{AppendEntriesRequest, AppendError, AppendResult};
use quorate_base::types::NodeId;
use quorate_proto::peer;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::timeout;

/// After this long without a report, a follower is assumed to have watchers.
const REPORT_AGE_MAX: Duration = Duration::from_secs(1);

type Answer = RpcResult<AppendResult<TypeConfig>>;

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
                Ok(self.send_heartbeats(input))
            } else {
                self.send_entries(input).await
            }
        })
    }
}

/// A heartbeat as it is sent. The follower reports only if the leader does.
pub(crate) fn heartbeat_call(
    meter: &PeerMeter,
    request: &AppendEntriesRequest<TypeConfig>,
    report: Option<peer::LeaderReport>,
) -> peer::AppendRequest {
    peer::AppendRequest {
        only_asks: report.is_some_and(|it| it.lacks_quorum),
        report,
        ..wire::append_to_proto(request, meter.acknowledged.last(&request.vote))
    }
}

/// Sends a heartbeat on the control connection, unless a `line` gets a response within its time limit.
pub(crate) async fn send_heartbeat(
    links: &PeerLinks,
    line: Option<(&mut Line, Duration)>,
    meter: &PeerMeter,
    request: &AppendEntriesRequest<TypeConfig>,
    report: Option<peer::LeaderReport>,
) -> RpcResult<(AppendResult<TypeConfig>, peer::AppendResponse)> {
    let exchange = async {
        let call = heartbeat_call(meter, request, report);
        let response = if let Some((line, limit)) = line
            && let Some(response) = line.ask(&call, limit).await
        {
            response
        } else {
            let response = timeout(CALL_TIMEOUT, links.call(Lane::Control, call)).await;
            response
                .map_err(unreachable)?
                .map_err(unreachable)?
                .into_inner()
        };
        let answer = wire::answer_from_proto(&response).map_err(unreachable)?;
        if request.prev_log_id.is_none() && matches!(answer, Err(AppendError::Conflict { .. })) {
            return Err(unreachable(
                "the peer reported a conflict for a request without a previous entry",
            ));
        }
        let checked = meter.acknowledged.answered(&request.vote, &answer);
        checked.map_err(unreachable)?;
        Ok((answer, response))
    };
    exchange.await.inspect_err(|_| {
        meter.heartbeat_failures.increment();
        meter.send_failures.increment();
    })
}

impl PeerNetwork {
    /// openraft's own heartbeats, which are rare. `consensus/election/heartbeats.rs` sends the others.
    fn send_heartbeats<S>(&self, input: S) -> BoxStream<'_, Answer>
    where
        S: Stream<Item = AppendEntriesRequest<TypeConfig>> + OptionalSend + Unpin + 'static,
    {
        Box::pin(input.then(move |request| async move {
            let report = self.election.lacks_quorum().then(|| peer::LeaderReport {
                lacks_quorum: true,
                applied: *self.applied.borrow(),
                ..peer::LeaderReport::default()
            });
            let (answer, _) =
                send_heartbeat(&self.links()?, None, &self.meter, &request, report).await?;
            Ok(answer)
        }))
    }

    async fn send_entries<'s, S>(&self, mut input: S) -> RpcResult<BoxStream<'s, Answer>>
    where
        S: Stream<Item = AppendEntriesRequest<TypeConfig>> + OptionalSend + Unpin + 'static,
    {
        let mut client = self.links()?.entries;
        // Wait for the first request, because it carries the leader's vote, which is needed to check the responses.
        let Some(first) = input.next().await else {
            return Ok(Box::pin(stream::empty()));
        };
        if self.links.peers().is_on_standby(self.node) {
            return Err(unreachable(format!(
                "member {:x} is out of disk space",
                self.node
            )));
        }
        let (vote, peer) = (first.vote, self.meter.clone());
        let all = self
            .read_ahead
            .clone()
            .of(stream::iter([first]).chain(input));
        let meter = self.meter.clone();
        let is_unwatched = move || {
            meter
                .report(REPORT_AGE_MAX)
                .is_some_and(|it| it.is_unwatched)
        };
        // HTTP/2 polls for more requests nine times per entry, mostly finding none, and each poll makes openraft check
        // four channels. `select_all` only polls a stream that has signaled a wakeup.
        let requests =
            NoticeFilter::new(stream::select_all([all]), is_unwatched).map(move |request| {
                wire::append_to_proto(&request, peer.acknowledged.last(&request.vote))
            });
        let mut call = tonic::Request::new(requests);
        call.extensions_mut().insert(OpensEntries);
        let answers = timeout(CALL_TIMEOUT, client.append(call)).await;
        let answers = answers
            .map_err(unreachable)?
            .map_err(unreachable)?
            .into_inner();
        let session = Session {
            answers,
            meter: self.meter.clone(),
            node: self.node,
            vote,
        };
        Ok(Box::pin(
            stream::unfold(Some(session), Session::next).fuse(),
        ))
    }
}

/// The response side of one stream of entries to a follower.
struct Session {
    answers: tonic::Streaming<peer::AppendResponse>,
    meter: Arc<PeerMeter>,
    node: NodeId,
    /// The leader's vote.
    vote: Vote,
}

impl Session {
    async fn next(session: Option<Self>) -> Option<(Answer, Option<Self>)> {
        let mut session = session?;
        match session.answer().await {
            Ok(None) => None,
            Ok(Some(answer)) => {
                // A rejection ends the session. openraft starts the next one at the right entry.
                let continues = answer.is_ok();
                Some((Ok(answer), continues.then_some(session)))
            }
            Err(error) => {
                session.meter.send_failures.increment();
                Some((Err(error), None))
            }
        }
    }

    async fn answer(&mut self) -> RpcResult<Option<AppendResult<TypeConfig>>> {
        let answer = tokio::select! {
            answer = self.answers.message() => answer.map_err(unreachable)?,
            () = self.meter.stream_reset.notified() => {
                let node = self.node;
                return Err(unreachable(format!("the stream to {node:x} is blocking log truncation")));
            }
        };
        let Some(answer) = answer else {
            return Ok(None);
        };
        let answer = wire::answer_from_proto(&answer).map_err(unreachable)?;
        if let Err(lost) = self.meter.acknowledged.answered(&self.vote, &answer) {
            let peer = format!("{:x}", self.node);
            tracing::error!(peer, error = %lost, "member has lost part of its log");
            return Err(unreachable(lost));
        }
        Ok(Some(answer))
    }
}
