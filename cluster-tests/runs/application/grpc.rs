//! Follows the gRPC calls on one connection, and records them.

use super::PREFIX;
use super::frames::{Fields, Frame, Frames};
use super::traffic::{Call, Connection, Error, Side, Span, Traffic, Watcher};
use crate::workload::client::failure;
use anyhow::Result;
use bytes::{Buf as _, Bytes, BytesMut};
use lab_judges::record::operation::Outcome;
use lab_judges::report::figures::SECOND;
use percent_encoding::percent_decode;
use prost::Message;
use quorate_proto::etcdserverpb::request_op::Request;
use quorate_proto::etcdserverpb::watch_create_request::FilterType;
use quorate_proto::etcdserverpb::watch_request::RequestUnion;
use quorate_proto::etcdserverpb::{
    LeaseGrantResponse, LeaseKeepAliveRequest, LeaseRevokeRequest, WatchCreateRequest,
    WatchRequest, WatchResponse,
};
use std::collections::{BTreeMap, VecDeque};
use tonic::{Code, Status};

pub(super) const CANCELED: &str = "the program canceled the call, for example at its deadline";
pub(super) const CONNECTION_LOST: &str = "the connection was lost";
const CONNECTION_CLOSED: &str = "the program closed the connection";
/// The error for a call that requires a leader when there is none. It is returned before the call is executed.
const NO_LEADER: &str = "etcdserver: no leader";
const HEALTH: &str = "/grpc.health.";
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
/// A ping counts as a keep-alive only after this much silence, because libraries also ping right after data arrives, to
/// measure the bandwidth.
const PING_AFTER: u64 = SECOND;

/// Where and when a connection's bytes pass.
pub(super) struct Scene<'a> {
    pub(super) traffic: &'a mut Traffic,
    /// The index in `traffic.connections`.
    pub(super) connection: usize,
    pub(super) now: u64,
}

impl Scene<'_> {
    pub(super) fn connection(&mut self) -> &mut Connection {
        &mut self.traffic.connections[self.connection]
    }

    pub(super) fn call(&mut self, method: &str) -> Call {
        Call {
            method: method.to_owned(),
            node: self.connection().node,
            sent: self.now,
            writes: WRITES.contains(&method),
            ..Call::default()
        }
    }

    pub(super) fn record(&mut self, call: Call, error: Option<Error>) {
        let ended = self.now;
        self.traffic.calls.push(Call {
            ended,
            error,
            ..call
        });
    }
}

pub(super) struct Grpc {
    frames: [Frames; 2],
    streams: BTreeMap<u32, Stream>,
    /// When the member last sent something, or the program began to wait for it.
    quiet_since: u64,
}

impl Grpc {
    pub(super) fn new() -> Self {
        Self {
            frames: [Frames::new(), Frames::new()],
            streams: BTreeMap::new(),
            quiet_since: 0,
        }
    }

    pub(super) fn read(&mut self, side: Side, bytes: &[u8], scene: &mut Scene<'_>) -> Result<()> {
        let quiet = self.note_quiet(scene);
        if side == Side::Member {
            self.quiet_since = scene.now;
        }
        for frame in self.frames[side as usize].read(bytes)? {
            match (frame, side) {
                (Frame::Headers(id, fields), Side::Program) => self.open(id, &fields, scene),
                (Frame::Headers(id, fields), Side::Member) => {
                    if let Some(code) = fields.get("grpc-status") {
                        let message = fields.get("grpc-message").unwrap_or_default();
                        let message = percent_decode(message).decode_utf8_lossy();
                        let status = Status::new(Code::from_bytes(code), message);
                        self.end(id, error_of(&status), scene);
                    }
                }
                (Frame::Data(id, bytes), _) => {
                    if let Some(stream) = self.streams.get_mut(&id) {
                        stream.read(side, &bytes, scene);
                    }
                }
                (Frame::Reset { stream, .. }, Side::Program) => {
                    self.end(stream, Some(Error::open(CANCELED)), scene);
                }
                (Frame::Reset { stream, is_refused }, Side::Member) => {
                    self.end(stream, Some(reset(is_refused)), scene);
                }
                (Frame::GoAway(last), Side::Member) => {
                    for (_, stream) in self.streams.split_off(&(last + 1)) {
                        stream.end(Some(reset(true)), scene);
                    }
                }
                (Frame::Ping, Side::Program) => {
                    scene.connection().has_pinged |= quiet >= PING_AFTER;
                }
                (Frame::Ping, Side::Member) | (Frame::GoAway(_), Side::Program) => {}
            }
        }
        Ok(())
    }

    /// Ends the open streams. `by` is the side that closed the connection, or `None` at the end of the run.
    pub(super) fn close(&mut self, by: Option<Side>, scene: &mut Scene<'_>) {
        self.note_quiet(scene);
        let kind = match by {
            None => return,
            Some(Side::Program) => CONNECTION_CLOSED,
            Some(Side::Member) => CONNECTION_LOST,
        };
        for stream in std::mem::take(&mut self.streams).into_values() {
            stream.end(Some(Error::open(kind)), scene);
        }
    }

    /// Returns for how long the program has been waiting without a sign of life.
    fn note_quiet(&mut self, scene: &mut Scene<'_>) -> u64 {
        if self.streams.is_empty() {
            self.quiet_since = scene.now;
        }
        let quiet = scene.now - self.quiet_since;
        let connection = scene.connection();
        connection.longest_quiet = connection.longest_quiet.max(quiet);
        quiet
    }

    fn open(&mut self, id: u32, fields: &Fields, scene: &mut Scene<'_>) {
        let path = String::from_utf8_lossy(fields.get(":path").unwrap_or_default());
        if path.starts_with(HEALTH) {
            scene.connection().has_pinged = true;
            return;
        }
        let method = path.rsplit('/').next().unwrap_or_default();
        let is_unguarded = method == WATCH && fields.get("hasleader") != Some(b"true");
        scene.connection().has_unguarded_watch |= is_unguarded;
        note_disturbance(method, scene.traffic);
        let stream = Stream {
            call: scene.call(method),
            ..Stream::default()
        };
        self.streams.insert(id, stream);
    }

    fn end(&mut self, id: u32, error: Option<Error>, scene: &mut Scene<'_>) {
        if let Some(stream) = self.streams.remove(&id) {
            stream.end(error, scene);
        }
    }
}

pub(super) fn note_disturbance(method: &str, traffic: &mut Traffic) {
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

fn reset(is_refused: bool) -> Error {
    let verb = if is_refused { "refused" } else { "reset" };
    Error {
        kind: format!("the member {verb} the stream"),
        is_rejection: is_refused,
    }
}

#[derive(Default)]
struct Stream {
    call: Call,
    unread: [BytesMut; 2],
    /// The watch creations and lease renewals that await a response, each with the time it was sent.
    creations: VecDeque<(u64, WatchCreateRequest)>,
    renewals: VecDeque<Call>,
    /// The index in `traffic.watchers` for each watch ID.
    watchers: BTreeMap<i64, usize>,
}

impl Stream {
    fn read(&mut self, side: Side, bytes: &[u8], scene: &mut Scene<'_>) {
        // Only these methods' responses are needed. Skip the rest, to avoid buffering a large list for nothing.
        if side == Side::Member && ![WATCH, RENEW, "LeaseGrant"].contains(&&*self.call.method) {
            return;
        }
        self.unread[side as usize].extend_from_slice(bytes);
        while let Some(mut header) = self.unread[side as usize].get(..5) {
            let (is_compressed, length) = (header.get_u8() != 0, header.get_u32() as usize);
            let unread = &mut self.unread[side as usize];
            if unread.len() < 5 + length {
                return;
            }
            let message = unread.split_to(5 + length).freeze().slice(5..);
            let is_read = !is_compressed
                && match side {
                    Side::Program => self.request(message, scene).is_ok(),
                    Side::Member => self.response(message, scene).is_ok(),
                };
            self.call.writes |= !is_read && self.call.method == "Txn";
        }
    }

    fn request(&mut self, message: Bytes, scene: &mut Scene<'_>) -> Result<()> {
        let operation = match self.call.method.as_str() {
            "Range" => Request::RequestRange(Message::decode(message)?),
            "Put" => Request::RequestPut(Message::decode(message)?),
            "DeleteRange" => Request::RequestDeleteRange(Message::decode(message)?),
            "Txn" => Request::RequestTxn(Message::decode(message)?),
            WATCH => {
                let request = WatchRequest::decode(message)?.request_union;
                if let Some(RequestUnion::CreateRequest(create)) = request {
                    self.creations.push_back((scene.now, create));
                }
                return Ok(());
            }
            RENEW => {
                let id = LeaseKeepAliveRequest::decode(message)?.id;
                scene.traffic.leases.entry(id).or_default().is_renewed = true;
                self.renewals.push_back(scene.call(RENEW));
                return Ok(());
            }
            "LeaseRevoke" => {
                let id = LeaseRevokeRequest::decode(message)?.id;
                let lease = scene.traffic.leases.entry(id).or_default();
                lease.revoked.get_or_insert(scene.now);
                return Ok(());
            }
            _ => return Ok(()),
        };
        self.note(&operation, scene.traffic);
        Ok(())
    }

    /// Notes what an operation can read and write.
    fn note(&mut self, operation: &Request, traffic: &mut Traffic) {
        let key = match operation {
            Request::RequestRange(range) => {
                self.call
                    .reads
                    .push(Span::new(&range.key, &range.range_end));
                return;
            }
            Request::RequestTxn(txn) => {
                let all = txn.success.iter().chain(&txn.failure);
                return all
                    .flat_map(|it| &it.request)
                    .for_each(|it| self.note(it, traffic));
            }
            Request::RequestPut(put) => &put.key,
            Request::RequestDeleteRange(delete) => {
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

    fn response(&mut self, message: Bytes, scene: &mut Scene<'_>) -> Result<()> {
        match self.call.method.as_str() {
            WATCH => self.watch_response(&WatchResponse::decode(message)?, scene),
            RENEW => self
                .renewals
                .pop_front()
                .into_iter()
                .for_each(|it| scene.record(it, None)),
            _ => {
                let granted = LeaseGrantResponse::decode(message)?;
                scene.traffic.leases.entry(granted.id).or_default().ttl = granted.ttl;
            }
        }
        Ok(())
    }

    fn watch_response(&mut self, response: &WatchResponse, scene: &mut Scene<'_>) {
        let watchers = &mut scene.traffic.watchers;
        if response.created
            && let Some((opened, create)) = self.creations.pop_front()
        {
            self.watchers.insert(response.watch_id, watchers.len());
            let skips = |filter: FilterType| create.filters.contains(&filter.into());
            watchers.push(Watcher {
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
        let Some(watcher) = self
            .watchers
            .get(&response.watch_id)
            .map(|at| &mut watchers[*at])
        else {
            return;
        };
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

    fn end(self, error: Option<Error>, scene: &mut Scene<'_>) {
        if !STREAMS.contains(&&*self.call.method) {
            return scene.record(self.call, error);
        }
        let kind = error.as_ref().map(|it| it.kind.as_str());
        for at in self.watchers.into_values() {
            let watcher = &mut scene.traffic.watchers[at];
            (watcher.closed, watcher.is_broken) = (Some(scene.now), kind != Some(CANCELED));
        }
        // Canceling or closing the connection isn't a failure, because that is how a program ends a stream it no longer
        // needs.
        let is_failure = !matches!(kind, None | Some(CANCELED | CONNECTION_CLOSED));
        if is_failure && self.renewals.is_empty() {
            let call = scene.call(&self.call.method);
            scene.record(call, error.clone());
        }
        for renewal in self.renewals {
            scene.record(renewal, error.clone().or_else(|| Some(reset(false))));
        }
    }
}
