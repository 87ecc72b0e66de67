//! Records one call from its protobuf messages, whether it came over gRPC or through the JSON gateway.

use super::PREFIX;
use super::faults::habits::Habits;
use super::traffic::{Call, Connection, Error, Side, Span, Traffic, Watcher};
use super::transcript::{Exchange, Origin, Request, Response, Subscription};
use crate::workload::client::failure;
use anyhow::{Context as _, Result};
use bytes::Bytes;
use lab_judges::record::operation::Outcome;
use prost::Message;
use quorate_proto::etcdserverpb::request_op::Request as Operation;
use quorate_proto::etcdserverpb::watch_create_request::FilterType;
use quorate_proto::etcdserverpb::watch_request::RequestUnion;
use quorate_proto::etcdserverpb::{RangeStreamResponse, WatchRequest, WatchResponse};
use std::collections::{BTreeMap, VecDeque};
use tonic::{Code, Status};

pub(super) const CANCELED: &str = "the program canceled the call, for example at its deadline";
pub(super) const CONNECTION_LOST: &str = "the connection was lost";
pub(super) const CONNECTION_CLOSED: &str = "the program closed the connection";
/// The error for a call that requires a leader when there is none. It is returned before the call is executed.
const NO_LEADER: &str = "etcdserver: no leader";
const WATCH: &str = "Watch";
const RENEW: &str = "LeaseKeepAlive";
/// The streaming calls that stay open until one side ends them.
const STREAMS: [&str; 3] = [WATCH, RENEW, "Observe"];
/// The calls, besides transactions, that must not be applied twice.
const WRITES: [&str; 7] = [
    "Put",
    "DeleteRange",
    "Lock",
    "Unlock",
    "Campaign",
    "Proclaim",
    "Resign",
];
/// A range whose response comes in pieces. The transcript has it as a `Range`.
const RANGE_STREAM: &str = "RangeStream";
/// The transcript stops growing at about this size.
const TRANSCRIPT_BYTES_MAX: usize = 512 << 20;
/// About how much more memory a message needs than its encoding.
const MESSAGE_OVERHEAD: usize = 256;

/// Where and when a connection's bytes pass.
pub(super) struct Scene<'a> {
    pub(super) traffic: &'a mut Traffic,
    pub(super) habits: &'a mut Habits,
    /// The approximate size of the transcript.
    pub(super) bytes: &'a mut usize,
    pub(super) origin: Origin,
    pub(super) now: u64,
    /// When the copy was last thawed.
    pub(super) awake_since: u64,
}

impl Scene<'_> {
    pub(super) fn connection(&mut self) -> &mut Connection {
        &mut self.traffic.connections[self.origin.connection]
    }

    fn call(&self, method: &str) -> Call {
        Call {
            method: method.to_owned(),
            copy: self.origin.copy,
            node: self.origin.node,
            sent: self.now,
            writes: WRITES.contains(&method),
            ..Call::default()
        }
    }

    fn record(&mut self, call: Call, error: Option<Error>) {
        let ended = self.now;
        self.traffic.calls.push(Call {
            ended,
            error,
            ..call
        });
    }

    /// Adds a request to the transcript, if there is room. Returns its index.
    fn send(&mut self, request: Request) -> Option<usize> {
        let exchanges = &mut self.traffic.transcript.exchanges;
        (*self.bytes <= TRANSCRIPT_BYTES_MAX).then(|| {
            exchanges.push(Exchange {
                origin: self.origin,
                request,
                sent: self.now,
                response: None,
                seen: None,
                failed: None,
            });
            exchanges.len() - 1
        })
    }

    fn respond(&mut self, exchange: usize, message: &[u8]) -> Result<()> {
        let exchange = &mut self.traffic.transcript.exchanges[exchange];
        let response = exchange.request.decode_response(message)?;
        if let Response::LeaseGrant(granted) = &response {
            self.traffic.leases.entry(granted.id).or_default().ttl = granted.ttl;
        }
        exchange.response = Some((self.now, response));
        self.habits.observe(exchange);
        Ok(())
    }

    /// Records how a call ended for the program.
    fn conclude(&mut self, call: Call, exchange: Option<usize>, error: Option<Error>) {
        if let Some(exchange) = exchange {
            let exchange = &mut self.traffic.transcript.exchanges[exchange];
            match &error {
                None => exchange.seen = Some(self.now),
                Some(error) => exchange.failed = Some((self.now, error.clone())),
            }
        }
        self.record(call, error);
    }
}

fn note_disturbance(method: &str, traffic: &mut Traffic) {
    let what = match method {
        "Compact" => "compacted the history",
        "AuthEnable" => "enabled authentication",
        "MemberAdd" | "MemberRemove" => "changed the membership",
        _ => return,
    };
    traffic.disturbance.get_or_insert(what);
}

pub(super) fn error_of(status: &Status) -> Option<Error> {
    (status.code() != Code::Ok).then(|| Error {
        kind: format!("{:?}: {}", status.code(), status.message()),
        is_rejection: status.message() == NO_LEADER
            || matches!(failure(status), Outcome::Refused(_)),
    })
}

pub(super) fn reset(is_refused: bool) -> Error {
    let verb = if is_refused { "refused" } else { "reset" };
    Error {
        kind: format!("the member {verb} the stream"),
        is_rejection: is_refused,
    }
}

#[derive(Default)]
pub(super) struct Stream {
    call: Call,
    /// Whether the call is over for the program. The member's response can still arrive.
    pub(super) has_ended: bool,
    has_request: bool,
    has_response: bool,
    /// A unary call's index in the transcript.
    exchange: Option<usize>,
    /// The pieces of a `RangeStream`'s response. Concatenating encoded messages merges them.
    pieces: Vec<u8>,
    /// The watch creations and lease renewals that await a response, with their indexes in the transcript.
    creations: VecDeque<usize>,
    renewals: VecDeque<(Call, Option<usize>)>,
    /// For each watch ID, the indexes in `traffic.watchers` and in the transcript.
    watchers: BTreeMap<i64, (usize, usize)>,
}

impl Stream {
    pub(super) fn open(method: &str, requires_leader: bool, scene: &mut Scene<'_>) -> Self {
        scene.connection().has_unguarded_watch |= method == WATCH && !requires_leader;
        note_disturbance(method, scene.traffic);
        Self {
            call: scene.call(method),
            ..Self::default()
        }
    }

    pub(super) fn is_partial_write(&self) -> bool {
        (self.call.writes || self.call.method == "Txn") && !self.has_request && !self.has_ended
    }

    /// The unary call whose response is still missing.
    pub(super) fn awaited(&self) -> Option<usize> {
        self.exchange.filter(|_| !self.has_response)
    }

    /// Records one message. `None` stands for a message that can't be read.
    pub(super) fn message(&mut self, side: Side, message: Option<&[u8]>, scene: &mut Scene<'_>) {
        *scene.bytes += MESSAGE_OVERHEAD + message.map_or(0, <[u8]>::len);
        self.has_request |= side == Side::Program;
        let read = message.context("unreadable").and_then(|it| match side {
            Side::Program => self.request(it, scene),
            Side::Member => self.response(it, scene),
        });
        self.call.writes |= read.is_err() && self.call.method == "Txn";
        scene.traffic.transcript.is_incomplete |=
            read.is_err() || *scene.bytes > TRANSCRIPT_BYTES_MAX;
    }

    fn request(&mut self, message: &[u8], scene: &mut Scene<'_>) -> Result<()> {
        let method = match self.call.method.as_str() {
            WATCH => {
                self.watch_request(WatchRequest::decode(message)?, scene);
                return Ok(());
            }
            RANGE_STREAM => "Range",
            method => method,
        };
        let Some(request) = Request::decode(method, message).transpose()? else {
            return Ok(());
        };
        let operation = match &request {
            Request::Range(it) => Some(Operation::RequestRange(it.clone())),
            Request::Put(it) => Some(Operation::RequestPut(it.clone())),
            Request::DeleteRange(it) => Some(Operation::RequestDeleteRange(it.clone())),
            Request::Txn(it) => Some(Operation::RequestTxn(it.clone())),
            Request::LeaseRevoke(it) => {
                let lease = scene.traffic.leases.entry(it.id).or_default();
                lease.revoked.get_or_insert(scene.now);
                None
            }
            Request::LeaseKeepAlive(it) => {
                scene.traffic.leases.entry(it.id).or_default().is_renewed = true;
                let renewal = (scene.call(RENEW), scene.send(request));
                self.renewals.push_back(renewal);
                return Ok(());
            }
            _ => None,
        };
        if let Some(operation) = operation {
            self.note(&operation, scene.traffic);
        }
        self.exchange = scene.send(request);
        Ok(())
    }

    fn watch_request(&mut self, request: WatchRequest, scene: &mut Scene<'_>) {
        if let Some(RequestUnion::CreateRequest(request)) = request.request_union {
            let subscriptions = &mut scene.traffic.transcript.subscriptions;
            self.creations.push_back(subscriptions.len());
            subscriptions.push(Subscription {
                origin: scene.origin,
                request,
                sent: scene.now,
                ..Subscription::default()
            });
        }
    }

    /// Notes what an operation can read and write.
    fn note(&mut self, operation: &Operation, traffic: &mut Traffic) {
        let key = match operation {
            Operation::RequestRange(range) => {
                self.call
                    .reads
                    .push(Span::new(&range.key, &range.range_end));
                return;
            }
            Operation::RequestTxn(txn) => {
                let all = txn.success.iter().chain(&txn.failure);
                return all
                    .flat_map(|it| &it.request)
                    .for_each(|it| self.note(it, traffic));
            }
            Operation::RequestPut(put) => &put.key,
            Operation::RequestDeleteRange(delete) => {
                if Span::new(&delete.key, &delete.range_end).contains(PREFIX.as_bytes()) {
                    traffic
                        .disturbance
                        .get_or_insert("deleted the laboratory's keys");
                }
                &delete.key
            }
        };
        self.call.writes = true;
        if self.call.key.is_empty() {
            self.call.key = Bytes::copy_from_slice(key);
        }
    }

    fn response(&mut self, message: &[u8], scene: &mut Scene<'_>) -> Result<()> {
        match self.call.method.as_str() {
            WATCH => self.watch_response(&WatchResponse::decode(message)?, scene),
            RENEW => {
                if let Some((call, exchange)) = self.renewals.pop_front() {
                    scene.conclude(call, exchange, None);
                    exchange.map_or(Ok(()), |it| scene.respond(it, message))?;
                }
            }
            RANGE_STREAM if self.exchange.is_some() => {
                let piece = RangeStreamResponse::decode(message)?.range_response;
                piece.unwrap_or_default().encode(&mut self.pieces)?;
            }
            _ => {
                self.has_response = true;
                (self.exchange).map_or(Ok(()), |it| scene.respond(it, message))?;
            }
        }
        Ok(())
    }

    fn watch_response(&mut self, response: &WatchResponse, scene: &mut Scene<'_>) {
        let Traffic {
            watchers,
            transcript,
            ..
        } = &mut *scene.traffic;
        if response.created
            && let Some(subscription) = self.creations.pop_front()
        {
            let place = (watchers.len(), subscription);
            self.watchers.insert(response.watch_id, place);
            let subscription = &transcript.subscriptions[subscription];
            let (opened, create) = (subscription.sent, &subscription.request);
            let skips = |filter: FilterType| create.filters.contains(&filter.into());
            watchers.push(Watcher {
                copy: self.call.copy,
                node: self.call.node,
                span: Span::new(&create.key, &create.range_end),
                skips_puts: skips(FilterType::Noput),
                skips_deletes: skips(FilterType::Nodelete),
                start: match create.start_revision {
                    0 => response.header.map_or(0, |it| it.revision) + 1,
                    start => start,
                },
                opened,
                ..Watcher::default()
            });
        }
        // The response to a progress request has this ID, and is meant for every watcher of the stream.
        let is_for_all = response.watch_id == -1 && !response.created;
        for (id, (_, subscription)) in &self.watchers {
            if *id == response.watch_id || is_for_all {
                let subscription = &mut transcript.subscriptions[*subscription];
                if *scene.bytes <= TRANSCRIPT_BYTES_MAX {
                    subscription.responses.push((scene.now, response.clone()));
                }
                if response.canceled {
                    subscription.ended = Some(scene.now);
                    subscription.is_broken =
                        response.compact_revision != 0 || !response.cancel_reason.is_empty();
                }
            }
        }
        let Some((watcher, _)) = self.watchers.get(&response.watch_id) else {
            return;
        };
        let watcher = &mut watchers[*watcher];
        let last = response.events.last().and_then(|it| it.kv.as_ref());
        watcher
            .deliveries
            .extend(last.map(|it| (scene.now, it.mod_revision)));
        if response.canceled {
            let why = match response.compact_revision {
                0 => response.cancel_reason.as_str(),
                _ => "its revision was compacted",
            };
            (watcher.closed, watcher.is_broken) = (Some(scene.now), !why.is_empty());
            self.watchers.remove(&response.watch_id);
            if !why.is_empty() {
                let (call, error) = (scene.call(WATCH), format!("a watch was canceled: {why}"));
                scene.record(call, Some(Error::open(&error)));
            }
        }
    }

    /// Ends the call for the program, unless it has ended already.
    pub(super) fn end(&mut self, error: Option<Error>, scene: &mut Scene<'_>) {
        if std::mem::replace(&mut self.has_ended, true) {
            return;
        }
        if let (RANGE_STREAM, Some(exchange), None) = (&*self.call.method, self.exchange, &error) {
            let is_read = scene.respond(exchange, &self.pieces).is_ok();
            scene.traffic.transcript.is_incomplete |= !is_read;
        }
        if !STREAMS.contains(&&*self.call.method) {
            return scene.conclude(self.call.clone(), self.exchange, error);
        }
        let kind = error.as_ref().map(|it| it.kind.as_str());
        for (watcher, subscription) in std::mem::take(&mut self.watchers).into_values() {
            let watcher = &mut scene.traffic.watchers[watcher];
            (watcher.closed, watcher.is_broken) = (Some(scene.now), kind != Some(CANCELED));
            self.creations.push_back(subscription);
        }
        for subscription in self.creations.drain(..) {
            let it = &mut scene.traffic.transcript.subscriptions[subscription];
            (it.ended, it.is_broken) = (Some(scene.now), kind != Some(CANCELED));
        }
        // Canceling or closing the connection isn't a failure, because that is how a program ends a stream it no longer
        // needs.
        let is_failure = !matches!(kind, None | Some(CANCELED | CONNECTION_CLOSED));
        if is_failure && self.renewals.is_empty() {
            let call = scene.call(&self.call.method);
            scene.record(call, error.clone());
        }
        for (call, exchange) in self.renewals.drain(..) {
            scene.conclude(call, exchange, error.clone().or_else(|| Some(reset(false))));
        }
    }
}
