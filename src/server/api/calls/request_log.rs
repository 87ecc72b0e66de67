//! Logs slow calls with etcd's messages, because operators search for them. Any slow call is logged as `request stats`
//! (etcd's `v3rpc/interceptor.go`), and a slow read as `apply request took too long` (`txn/util.go`). Slow log entries
//! are reported by the code that applies them.

use super::response_memory::ResponseMemory;
use super::rpc::Rpc;
use super::service::EtcdService;
use super::tab::Tab;
use crate::api::calls::Call;
use crate::api::messages::{content, txn_decoding};
use bytes::Bytes;
use prost::Message;
use quorate_base::config::duration_text;
use quorate_base::telemetry::time_text;
use quorate_proto::etcdserverpb::{
    DeleteRangeResponse, PutResponse, RangeResponse, RequestOp, TxnResponse,
};
use std::any::Any;
use std::time::Duration;
use tokio::time::Instant;
use tonic::Status;
use tracing::Level;

/// Requests larger than this are formatted right away instead of being kept until the response is ready. Formatting is
/// cheap compared with handling such a request.
const KEPT_BYTES_MAX: usize = 16 << 10;

/// A request, kept for logging.
pub(in crate::api) struct RequestInfo {
    pub(in crate::api) path: &'static str,
    /// When the request was fully received.
    pub(in crate::api) begun: Instant,
    pub(in crate::api) message_bytes: usize,
    /// When a unary call's client gives up, which can be after the server's request timeout.
    pub(in crate::api) client_deadline: Option<Instant>,
    /// Whether the client wants an error instead of a partial result.
    pub(in crate::api) reports_partial: bool,
    /// Whether a login asks for a token that no other client shares, so that it can log out.
    pub(in crate::api) wants_private_token: bool,
    pub(in crate::api) name_tag: Option<quorate_base::types::NameTag>,
    pub(in crate::api) memory: ResponseMemory,
    pub(in crate::api) tab: Tab,
    text: Text,
}

enum Text {
    Of(Bytes),
    Made(Content),
}

/// A request's text and sizes, counted as etcd does.
#[derive(Clone, Default)]
struct Content {
    text: String,
    /// For a transaction: the number of operations and their size in bytes, for the failure and success branches.
    operations: [(i64, i64); 2],
}

impl RequestInfo {
    pub(super) fn new(
        service: &EtcdService,
        rpc: &'static Rpc,
        begun: Instant,
        message: &Bytes,
    ) -> Self {
        let path = rpc.path;
        let text = if message.len() > KEPT_BYTES_MAX {
            Text::Made(Content::of(path, message))
        } else {
            Text::Of(message.clone())
        };
        Self {
            path,
            begun,
            message_bytes: message.len(),
            client_deadline: None,
            reports_partial: false,
            wants_private_token: false,
            name_tag: None,
            memory: ResponseMemory::default(),
            tab: Tab::new(service, rpc, begun),
            text,
        }
    }

    pub(in crate::api) fn elapsed(&self) -> Duration {
        self.begun.elapsed()
    }

    fn content(&self) -> Content {
        match &self.text {
            Text::Of(message) => Content::of(self.path, message),
            Text::Made(content) => content.clone(),
        }
    }
}

impl Content {
    /// Describes a request. The text is empty for calls that etcd doesn't describe either. Decoding errors are ignored,
    /// because the call's handler decodes the same message and reports them.
    fn of(path: &str, message: &Bytes) -> Self {
        let text = match path {
            "/etcdserverpb.KV/Range" => text_of(message, content::range),
            "/etcdserverpb.KV/Put" => text_of(message, content::put),
            "/etcdserverpb.KV/DeleteRange" => text_of(message, content::delete_range),
            "/etcdserverpb.KV/Txn" => {
                let request = txn_decoding::decode(message.clone()).unwrap_or_default();
                let bytes = |list: &[RequestOp]| list.iter().map(Message::encoded_len).sum();
                let sizes = |list: &[RequestOp]| (signed(list.len()), signed(bytes(list)));
                return Self {
                    text: content::txn(&request),
                    operations: [sizes(&request.failure), sizes(&request.success)],
                };
            }
            _ => String::new(),
        };
        Self {
            text,
            ..Self::default()
        }
    }
}

fn text_of<M: Message + Default>(message: &Bytes, text: fn(&M) -> String) -> String {
    text(&M::decode(message.clone()).unwrap_or_default())
}

fn signed(number: usize) -> i64 {
    i64::try_from(number).unwrap_or(i64::MAX)
}

/// The fields of a `request stats` line. The numbers are -1 for calls that etcd doesn't count.
#[derive(Debug, PartialEq, Eq)]
struct Stats {
    request_count: i64,
    request_bytes: i64,
    response_count: i64,
    response_bytes: i64,
    content: String,
}

impl Stats {
    /// `answer` is `None` if the call failed.
    fn new(info: &RequestInfo, answer: Option<&dyn Any>) -> Self {
        let content = info.content();
        let text = content.text;
        let (request_count, response) = match info.path {
            "/etcdserverpb.KV/Range" => {
                let answer = answer.and_then(<dyn Any>::downcast_ref::<RangeResponse>);
                (0, answer.map(|it| (it.count, it.encoded_len())))
            }
            "/etcdserverpb.KV/Put" => {
                let answer = answer.and_then(<dyn Any>::downcast_ref::<PutResponse>);
                (1, answer.map(|it| (0, it.encoded_len())))
            }
            "/etcdserverpb.KV/DeleteRange" => {
                let answer = answer.and_then(<dyn Any>::downcast_ref::<DeleteRangeResponse>);
                (0, answer.map(|it| (it.deleted, it.encoded_len())))
            }
            "/etcdserverpb.KV/Txn" => {
                let answer = answer.and_then(<dyn Any>::downcast_ref::<TxnResponse>);
                let taken = answer.map(|it| content.operations[usize::from(it.succeeded)]);
                let (request_count, request_bytes) = taken.unwrap_or_default();
                return Self {
                    request_count,
                    request_bytes,
                    response_count: 0,
                    response_bytes: answer.map_or(0, |it| signed(it.encoded_len())),
                    content: text,
                };
            }
            _ => {
                return Self {
                    request_count: -1,
                    request_bytes: -1,
                    response_count: -1,
                    response_bytes: -1,
                    content: text,
                };
            }
        };
        let (response_count, response_bytes) = response.unwrap_or_default();
        Self {
            request_count,
            request_bytes: signed(info.message_bytes),
            response_count,
            response_bytes: signed(response_bytes),
            content: text,
        }
    }
}

/// Logs a finished unary call if it was slow. At level `debug`, logs every call.
pub(in crate::api) fn answered<Answer: Any>(call: &Call, answer: &Result<Answer, Status>) {
    let took = call.info.elapsed();
    let is_slow = took > call.limits().warning_unary_request_duration;
    let logs_all = tracing::enabled!(Level::DEBUG);
    if !is_slow && !logs_all {
        return;
    }
    let answer = answer.as_ref().ok().map(|answer| answer as &dyn Any);
    let stats = Stats::new(&call.info, answer);
    let began = call.node().replica.unix_ms();
    let began = began.saturating_sub(u64::try_from(took.as_millis()).unwrap_or(0));
    let remote = call.remote().unwrap_or("No remote client info.");
    macro_rules! log_stats {
        ($level:expr) => {
            tracing::event!(
                $level,
                "start time" = time_text(began),
                "time spent" = duration_text(took),
                remote,
                user = call.user(),
                "response type" = call.info.path,
                "request count" = stats.request_count,
                "request size" = stats.request_bytes,
                "response count" = stats.response_count,
                "response size" = stats.response_bytes,
                "request content" = stats.content,
                "request stats"
            )
        };
    }
    if logs_all {
        log_stats!(Level::DEBUG);
    } else {
        log_stats!(Level::WARN);
    }
}

/// The kind of a read-only request.
#[derive(Clone, Copy)]
pub(in crate::api) enum Read {
    Range,
    Txn,
}

/// Logs a slow read that bypassed the Raft log. The duration includes the read barrier. `found` describes the response.
pub(in crate::api) fn read<Answer: Message>(
    call: &Call,
    kind: Read,
    answer: &Result<Answer, Status>,
    found: impl FnOnce(&Answer) -> String,
) {
    let (took, expected) = (
        call.info.begun.elapsed(),
        call.limits().warning_apply_duration,
    );
    if took <= expected {
        return;
    }
    call.node().replica.meters.slow_reads.increment();
    let response = answer
        .as_ref()
        .map(|answer| format!("{} size:{}", found(answer), answer.encoded_len()));
    let prefix = match kind {
        Read::Range => "read-only range ",
        Read::Txn => "read-only txn ",
    };
    tracing::warn!(
        took = duration_text(took),
        "expected-duration" = duration_text(expected),
        prefix,
        user = call.user(),
        request = call.info.content().text,
        response = response.unwrap_or_default(),
        error = answer.as_ref().err().map(Status::message),
        "apply request took too long"
    );
}
