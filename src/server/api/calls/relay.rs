//! A member that lags, or accepts no more log entries because its disk is full, passes its clients' calls on to the
//! leader. One that can't reach the leader passes them to a peer that can.
//!
//! The calls travel over the peer port, unchanged. The leader checks tokens, permissions and limits as for its own
//! clients.
//!
//! The member's own users and permissions are as stale as the rest of its state, so it cannot use them to authorize
//! callers. Even serializable reads and backups come from the leader. For a call that only this member can answer, the
//! leader confirms the caller first.

use super::relayed_write::TICKET;
use super::route::{Options, Route, Situation, route};
use super::rpc::{LOGIN, Rpc, Rule};
use super::service::{EtcdService, Relayer};
use crate::api::grpc::encoded::Encoded;
use crate::api::grpc::framing::{self, ReplyBody};
use crate::api::messages::status;
use bytes::Bytes;
use futures_util::{Stream, stream};
use http::HeaderMap;
use http::uri::PathAndQuery;
use hyper::body::Incoming;
use quorate_base::env::tasks::TaskSet;
use quorate_base::mark::reached;
use quorate_base::memory::Budget;
use quorate_base::types::{NodeId, OWN_FORMAT, PRIVATE_TOKEN};
use quorate_client::Reason;
use quorate_raft::RelayChannel;
use quorate_raft::{RELAYED_FOR, RelayedCall, was_never_sent};
use std::error::Error;
use std::sync::Arc;
use tokio::sync::mpsc;
use tokio::time::Instant;
use tonic::client::Grpc;
use tonic::metadata::{MetadataMap, MetadataValue};
use tonic::{Code, Request, Status, Streaming};
use tonic_prost::ProstCodec;

/// The header that carries the common name from the client's certificate.
const COMMON_NAME: &str = "quorate-common-name-bin";
/// The header with the relaying member's memory limit in bytes. The leader refuses a write whose reply would make the
/// relaying member run out of memory.
const MEMORY_LIMIT: &str = "quorate-memory-limit";
/// The client's headers that are relayed. All others are dropped, because the leader trusts headers from a peer.
const CLIENT_HEADERS: [&str; 7] = [
    "token",
    "authorization",
    "hasleader",
    "grpc-timeout",
    OWN_FORMAT,
    PRIVATE_TOKEN,
    quorate_base::types::NAME_TAG,
];
/// The size limit for relayed headers, counted as in HTTP/2, with 32 extra bytes per header. Much larger headers would
/// close the connection that all relayed calls share.
const HEADER_BYTES_MAX: usize = 12 << 10;

pub(super) const SNAPSHOT: &str = "/etcdserverpb.Maintenance/Snapshot";
const RANGE: &str = "/etcdserverpb.KV/Range";
pub(super) const WATCH: &str = "/etcdserverpb.Watch/Watch";
pub(super) const KEEP_ALIVE: &str = "/etcdserverpb.Lease/LeaseKeepAlive";
const STATUS: &str = "/etcdserverpb.Maintenance/Status";
/// A cheap call that changes nothing, and that only users with the root role can make.
const WRITERS: &str = "/quorate.v1.Insight/Writers";

/// Whether a call is about the member that receives it.
pub(super) fn is_local(path: &str) -> bool {
    let method = path.strip_prefix("/etcdserverpb.Maintenance/");
    method.is_some_and(|method| method != "Alarm")
        || matches!(
            path,
            WRITERS
                | "/quorate.v1.Insight/Diagnose"
                | "/quorate.v1.Insight/Bundle"
                | "/quorate.v1.Teams/Top"
                | "/quorate.v1.Upgrade/UpgradeStatus"
        )
        || path.starts_with("/grpc.health.")
}

/// Whether the leader can answer this call. No call is relayed twice.
pub(super) fn is_possible(path: &str, headers: &HeaderMap) -> bool {
    (!is_local(path) || path == SNAPSHOT) && !headers.contains_key(RELAYED_FOR)
}

impl EtcdService {
    /// Whether a call that this member has rejected should be relayed to the leader.
    pub(super) fn should_relay(&self, rejected: &Status, path: &str, headers: &HeaderMap) -> bool {
        let options = Options {
            can_relay: is_possible(path, headers),
            has_detour: self.has_detour(),
            asks_for_leader: headers.contains_key("quorate-relay"),
            ..Options::default()
        };
        route(Situation::Failed(status::reason(rejected)), options) == Route::Relay
    }

    pub(super) fn has_detour(&self) -> bool {
        self.inner.node.availability.detour().is_some()
    }

    /// Whether this member's state is too stale to authorize this client.
    pub(super) fn is_frozen(&self) -> bool {
        !self.inner.is_operator && self.inner.node.availability.is_frozen()
    }

    pub(super) fn not_relayed(&self) -> Status {
        status::not_relayed(&self.inner.node.availability)
    }

    /// Whether a member that [is frozen](Self::is_frozen) can answer this unary call itself. `local` is the result of
    /// this member's own permission check.
    pub(super) async fn check_while_frozen(
        &self,
        local: Result<(), Status>,
        rpc: &Rpc,
        headers: &HeaderMap,
    ) -> Result<(), Status> {
        if !is_local(rpc.path) || headers.contains_key(RELAYED_FOR) {
            return Err(self.not_relayed());
        }
        let probe = match (rpc.rule, local) {
            (Rule::Root, _) => WRITERS,
            // Status shows no more than the metrics, which need no login, and it must work without a leader.
            (_, Ok(())) => return Ok(()),
            // The token or the user may be newer than this member's state, so let the leader check them.
            (_, Err(_)) => STATUS,
        };
        let confirmed = self.relay_unary(probe, headers, &Bytes::new()).await;
        confirmed.map(drop)
    }

    /// Answers the calls that other members relay, until this future is dropped.
    pub async fn answer_relayed(self, mut calls: mpsc::Receiver<RelayedCall>) {
        let mut running = TaskSet::new();
        while let Some(RelayedCall {
            request,
            mut answer,
        }) = calls.recv().await
        {
            while running.try_join_next().is_some() {}
            let metadata = MetadataMap::from_headers(request.headers().clone());
            let text = |name| {
                let bytes = metadata.get_bin(name)?.to_bytes().ok()?;
                Some(Arc::from(str::from_utf8(&bytes).ok()?))
            };
            let number = |name| metadata.get(name)?.to_str().ok()?.parse::<u64>().ok();
            let limit = number(MEMORY_LIMIT).and_then(|it| it.try_into().ok());
            let service = self.for_relayed(
                text(RELAYED_FOR).unwrap_or_default(),
                text(COMMON_NAME),
                Relayer {
                    budget: Budget { limit },
                    ticket: number(TICKET),
                },
            );
            running.spawn(async move {
                tokio::select! {
                    response = service.answer_when_current(request) => drop(answer.send(response.map(tonic::body::Body::new))),
                    () = answer.closed() => {}
                }
            });
        }
    }

    /// Answers a relayed call from up-to-date state. Even a serializable read must not return older data than the
    /// relaying member has already returned.
    async fn answer_when_current(
        self,
        request: http::Request<Incoming>,
    ) -> http::Response<ReplyBody> {
        let deadline = Instant::now() + self.inner.limits.request_timeout;
        match self.inner.node.reads.barrier(deadline).await {
            Ok(()) => self.answer(request).await,
            Err(_) => framing::refuse(&status::no_quorum()),
        }
    }

    pub(super) async fn relay_unary(
        &self,
        path: &'static str,
        headers: &HeaderMap,
        question: &Bytes,
    ) -> Result<Encoded, Status> {
        match self.ask_once(path, headers, question, None).await {
            // The connection was lost, so the peer may have run the read. But a read has no effect, so it can be
            // rejected or held as if it had never been relayed.
            Err(status) if path == RANGE && status::reason(&status) == Reason::ConnectionLost => {
                Err(self.not_relayed())
            }
            answer => answer,
        }
    }

    pub(super) async fn ask_once(
        &self,
        path: &'static str,
        headers: &HeaderMap,
        question: &Bytes,
        ticket: Option<u64>,
    ) -> Result<Encoded, Status> {
        let (peer, channel) = self.route().await?;
        let ask = async {
            let questions = stream::iter([Encoded(question.clone())]);
            let mut answers = self
                .call_leader(channel, path, headers, questions, ticket)
                .await?;
            let answer = answers
                .message()
                .await
                .map_err(|status| for_client(&status))?;
            // Dropping the stream before its end would reset it.
            answers.trailers().await.ok();
            self.inner.node.availability.note_relayed();
            answer.ok_or_else(status::connection_lost)
        };
        // A paused peer may still report the outcome of a write, so we stop waiting for it only if the call is safe to
        // repeat.
        let can_repeat = matches!(path, RANGE | KEEP_ALIVE | LOGIN);
        tokio::select! {
            biased;
            answer = ask => answer,
            () = self.inner.node.availability.must_restart() => Err(status::connection_lost()),
            () = self.inner.node.availability.abandons(peer), if can_repeat => Err(status::connection_lost()),
        }
    }

    /// The peer that takes this member's calls at the moment, and the connection to it.
    pub(super) async fn route(&self) -> Result<(NodeId, RelayChannel), Status> {
        if self.has_detour() {
            reached("call-takes-detour");
        }
        let route = self.inner.node.membership.relay_channel().await;
        route.ok_or_else(|| self.not_relayed())
    }

    pub(super) async fn call_leader(
        &self,
        channel: RelayChannel,
        path: &'static str,
        headers: &HeaderMap,
        questions: impl Stream<Item = Encoded> + Send + 'static,
        ticket: Option<u64>,
    ) -> Result<Streaming<Encoded>, Status> {
        let mut leader = Grpc::new(channel).max_decoding_message_size(usize::MAX);
        let passed = headers
            .iter()
            .filter(|(name, _)| CLIENT_HEADERS.contains(&name.as_str()));
        let passed: HeaderMap = passed
            .map(|(name, value)| (name.clone(), value.clone()))
            .collect();
        let bytes = passed
            .iter()
            .map(|(name, value)| name.as_str().len() + value.len() + 32);
        if bytes.sum::<usize>() > HEADER_BYTES_MAX {
            return Err(self.not_relayed());
        }
        let mut metadata = MetadataMap::from_headers(passed);
        let address = self.inner.remote.as_deref().unwrap_or_default();
        metadata.insert_bin(RELAYED_FOR, MetadataValue::from_bytes(address.as_bytes()));
        if let Some(name) = &self.inner.common_name {
            metadata.insert_bin(COMMON_NAME, MetadataValue::from_bytes(name.as_bytes()));
        }
        if let Some(limit) = self.inner.node.replica.memory.budget().limit {
            metadata.insert(MEMORY_LIMIT, (limit as u64).into());
        }
        if let Some(ticket) = ticket {
            metadata.insert(TICKET, ticket.into());
        }
        let request = Request::from_parts(metadata, http::Extensions::new(), questions);
        leader.ready().await.map_err(|_| self.not_relayed())?;
        match leader
            .streaming(
                request,
                PathAndQuery::from_static(path),
                ProstCodec::default(),
            )
            .await
        {
            Ok(response) => Ok(response.into_inner()),
            // The leader is unreachable, or doesn't accept relayed calls.
            Err(status)
                if was_never_sent(&status)
                    || (status.code() == Code::Unimplemented && status.message().is_empty()) =>
            {
                Err(self.not_relayed())
            }
            Err(status) => Err(for_client(&status)),
        }
    }
}

pub(super) fn for_client(status: &Status) -> Status {
    match status.source() {
        Some(_) => status::connection_lost(),
        None => status::because(
            Reason::parse(status.message()),
            Status::new(status.code(), status.message()),
        ),
    }
}
