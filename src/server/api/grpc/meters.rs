//! Counts, status codes and durations for each RPC, named as in go-grpc-prometheus.
//!
//! Each call costs a few additions and a scan of a short list, which has the most frequent RPCs first.

use crate::api::grpc::prefix::PREFIX_BYTES;
use quorate_base::telemetry::metrics::{Buckets, Counter, Durations};
use std::sync::Arc;
use tokio::time::Instant;
use tonic::Code;

/// The status codes in numeric order, with Go's names.
const CODES: [(Code, &str); 17] = [
    (Code::Ok, "OK"),
    (Code::Cancelled, "Canceled"),
    (Code::Unknown, "Unknown"),
    (Code::InvalidArgument, "InvalidArgument"),
    (Code::DeadlineExceeded, "DeadlineExceeded"),
    (Code::NotFound, "NotFound"),
    (Code::AlreadyExists, "AlreadyExists"),
    (Code::PermissionDenied, "PermissionDenied"),
    (Code::ResourceExhausted, "ResourceExhausted"),
    (Code::FailedPrecondition, "FailedPrecondition"),
    (Code::Aborted, "Aborted"),
    (Code::OutOfRange, "OutOfRange"),
    (Code::Unimplemented, "Unimplemented"),
    (Code::Internal, "Internal"),
    (Code::Unavailable, "Unavailable"),
    (Code::DataLoss, "DataLoss"),
    (Code::Unauthenticated, "Unauthenticated"),
];

/// The metrics of one RPC.
#[derive(Debug)]
pub struct CallMeter {
    path: &'static str,
    pub started: Counter,
    /// The number of messages received from clients.
    pub received: Counter,
    pub sent: Counter,
    handled: [Counter; CODES.len()],
    /// Optional, because it costs two clock reads per call.
    pub took: Option<Durations>,
}

impl CallMeter {
    /// Each value of the label `grpc_code`, with the number of calls that ended with it.
    pub fn handled(&self) -> impl Iterator<Item = (&'static str, u64)> {
        let counts = self.handled.iter().map(Counter::value);
        CODES.iter().map(|(_, name)| *name).zip(counts)
    }

    fn handle(&self, code: Code) {
        let number = usize::try_from(i32::from(code)).unwrap_or(usize::MAX);
        if let Some(counter) = self.handled.get(number) {
            counter.increment();
        }
    }
}

/// The metrics of all RPCs of a member.
#[derive(Debug)]
pub struct CallMeters {
    /// One meter per RPC, in the order of the RPC table.
    calls: Vec<CallMeter>,
    /// The total size of messages, including their prefixes, across all RPCs.
    pub received_bytes: Counter,
    pub sent_bytes: Counter,
}

impl CallMeters {
    /// `durations` enables the latency histograms.
    pub(in crate::api) fn new(paths: impl Iterator<Item = &'static str>, durations: bool) -> Self {
        let meter = |path| CallMeter {
            path,
            started: Counter::new(),
            received: Counter::new(),
            sent: Counter::new(),
            handled: Default::default(),
            took: durations.then(|| Durations::new(Buckets::Standard)),
        };
        Self {
            calls: paths.map(meter).collect(),
            received_bytes: Counter::new(),
            sent_bytes: Counter::new(),
        }
    }

    pub fn all(&self) -> impl Iterator<Item = &CallMeter> {
        self.calls.iter()
    }

    /// Counts the start of a call. `path` must be one of those passed to [`Self::new`].
    pub(in crate::api) fn begin(self: &Arc<Self>, path: &str) -> Metered {
        let number = self.calls.iter().position(|meter| meter.path == path);
        let metered = Metered {
            meters: self.clone(),
            number: number.expect("the path is from the table of RPCs"),
            begun: self.measures_durations().then(Instant::now),
            code: Code::Cancelled,
        };
        metered.meter().started.increment();
        metered
    }

    fn received(&self, number: usize, bytes: usize) {
        self.calls[number].received.increment();
        self.received_bytes.add((PREFIX_BYTES + bytes) as u64);
    }

    fn measures_durations(&self) -> bool {
        self.calls.first().is_some_and(|meter| meter.took.is_some())
    }
}

/// Meters a call in progress. If it is dropped without a call to `end`, the call counts as cancelled by the client.
#[derive(Debug)]
pub(in crate::api) struct Metered {
    meters: Arc<CallMeters>,
    number: usize,
    begun: Option<Instant>,
    code: Code,
}

/// Counts the messages that a stream receives, independently of the call's `Metered`.
#[derive(Clone, Debug)]
pub(in crate::api) struct InboundMeter {
    meters: Arc<CallMeters>,
    number: usize,
}

impl InboundMeter {
    /// Counts a received message. `bytes` excludes the prefix.
    pub(in crate::api) fn received(&self, bytes: usize) {
        self.meters.received(self.number, bytes);
    }
}

/// Finds message boundaries in a byte stream that arrives in arbitrary pieces.
#[derive(Debug, Default)]
pub(in crate::api) struct Frames {
    /// The part of the current prefix seen so far. `left` is the number of message bytes still to come.
    prefix: Vec<u8>,
    left: usize,
}

impl Frames {
    /// Returns the number of messages that begin in `piece`, which is the next part of the stream.
    pub(in crate::api) fn begun_in(&mut self, mut piece: &[u8]) -> usize {
        let mut begun = 0;
        while !piece.is_empty() {
            let skipped = self.left.min(piece.len());
            self.left -= skipped;
            piece = &piece[skipped..];
            let taken = (PREFIX_BYTES - self.prefix.len()).min(piece.len());
            if taken > 0 && self.prefix.is_empty() {
                begun += 1;
            }
            self.prefix.extend_from_slice(&piece[..taken]);
            piece = &piece[taken..];
            if let &[_, a, b, c, d] = self.prefix.as_slice() {
                self.left = usize::try_from(u32::from_be_bytes([a, b, c, d])).unwrap_or(usize::MAX);
                self.prefix.clear();
            }
        }
        begun
    }
}

impl Metered {
    fn meter(&self) -> &CallMeter {
        &self.meters.calls[self.number]
    }

    pub(in crate::api) fn inbound(&self) -> InboundMeter {
        InboundMeter {
            meters: self.meters.clone(),
            number: self.number,
        }
    }

    /// Counts the request of a unary call. `bytes` excludes the prefix.
    pub(in crate::api) fn received(&self, bytes: usize) {
        self.meters.received(self.number, bytes);
    }

    /// Counts sent messages. `bytes` includes their prefixes.
    pub(in crate::api) fn sent(&self, messages: usize, bytes: usize) {
        self.meter().sent.add(messages as u64);
        self.meters.sent_bytes.add(bytes as u64);
    }

    pub(in crate::api) fn end(mut self, code: Code) {
        self.code = code;
    }
}

impl Drop for Metered {
    fn drop(&mut self) {
        let meter = self.meter();
        meter.handle(self.code);
        if let (Some(took), Some(begun)) = (&meter.took, self.begun) {
            took.observe(begun.elapsed());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn handled(meters: &CallMeters, path: &str) -> Vec<(&'static str, u64)> {
        let meter = meters.all().find(|meter| meter.path == path).unwrap();
        meter.handled().filter(|(_, count)| *count > 0).collect()
    }

    #[test]
    fn a_call_is_counted_under_its_status_code_or_as_cancelled_if_dropped() {
        let path = "/etcdserverpb.KV/Put";
        let meters = Arc::new(CallMeters::new(["/other", path].into_iter(), true));
        let ok = meters.begin(path);
        ok.received(10);
        ok.sent(1, 25);
        ok.end(Code::Ok);
        meters.begin(path).end(Code::Unauthenticated);
        drop(meters.begin(path));
        assert_eq!(
            handled(&meters, path),
            [("OK", 1), ("Canceled", 1), ("Unauthenticated", 1)]
        );
        let put = meters.all().find(|meter| meter.path == path).unwrap();
        assert_eq!(put.started.value(), 3);
        assert_eq!(put.took.as_ref().unwrap().count(), 3);
        assert_eq!((put.received.value(), put.sent.value()), (1, 1));
        assert_eq!(meters.received_bytes.value(), 15);
        assert_eq!(meters.sent_bytes.value(), 25);
        assert_eq!(handled(&meters, "/other"), []);
    }

    #[test]
    fn messages_are_counted_once_for_any_split() {
        let frame = |length: u32| {
            let body = vec![7; usize::try_from(length).unwrap()];
            [&[0][..], &length.to_be_bytes(), &body].concat()
        };
        let stream = [frame(3), frame(0), frame(300), frame(1)].concat();
        for piece in 1..stream.len() {
            let mut frames = Frames::default();
            let begun: usize = stream
                .chunks(piece)
                .map(|piece| frames.begun_in(piece))
                .sum();
            assert_eq!(begun, 4, "in pieces of {piece}");
        }
    }

    #[test]
    fn codes_are_in_numeric_order() {
        for (number, (code, _)) in CODES.iter().enumerate() {
            assert_eq!(usize::try_from(i32::from(*code)).unwrap(), number);
        }
    }
}
