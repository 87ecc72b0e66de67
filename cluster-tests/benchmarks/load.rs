//! The benchmark's requests, and the closed loop, in which a client sends its next request after each response.
//!
//! Clients share connections as in etcd's own benchmarks, and all run on one thread.

use super::connection::Connection;
use anyhow::{Context as _, Result, ensure};
use bytes::Bytes;
use hdrhistogram::Histogram;
use parking_lot::Mutex;
use quorate_proto::etcdserverpb::compare::{CompareResult, CompareTarget, TargetUnion};
use quorate_proto::etcdserverpb::kv_client::KvClient;
use quorate_proto::etcdserverpb::request_op::Request as Op;
use quorate_proto::etcdserverpb::{Compare, PutRequest, RangeRequest, RequestOp, TxnRequest};
use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};
use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};
use tonic::{Code, Status};

const VALUE_BYTES: usize = 256;
const LATENCY_MAX_US: u64 = 60_000_000;
/// The most puts and bytes per request when loading keys.
const BULK: u64 = 100;
const BULK_BYTES: u64 = 1 << 20;
/// How long a bulk request is retried.
const FILL_TIMEOUT: Duration = Duration::from_secs(60);

/// The kind of request. Each one uses a random key.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Call {
    Put,
    /// A linearizable read.
    Get,
    /// A serializable read.
    GetStale,
    /// Puts the key if it exists.
    ComparePut,
    /// An open-ended range from a random key, with this limit.
    List(i64),
}

impl Call {
    pub fn name(self) -> &'static str {
        match self {
            Self::Put => "put",
            Self::Get => "get",
            Self::GetStale => "serializable get",
            Self::ComparePut => "compare-and-put",
            Self::List(_) => "list",
        }
    }
}

/// The key space: `bench/` plus the hash of a number below `count`, so that consecutive writes aren't adjacent in the
/// store. Half of each value is random and half repeats, so it compresses like real documents.
#[derive(Clone, Copy, Debug)]
pub struct Keys {
    pub count: u64,
    pub value_bytes: usize,
}

impl Keys {
    /// A key space of `count` keys with 256-byte values.
    pub const fn new(count: u64) -> Self {
        Self {
            count,
            value_bytes: VALUE_BYTES,
        }
    }

    pub fn key(self, number: u64) -> Bytes {
        // Fibonacci hashing is a bijection, so different numbers never get the same key.
        let hash = number.wrapping_mul(0x9e37_79b9_7f4a_7c15);
        Bytes::from(format!("bench/{hash:016x}"))
    }

    pub fn draw(self, random: &mut StdRng) -> Bytes {
        self.key(random.random_range(0..self.count))
    }

    pub fn value(self, random: &mut StdRng) -> Bytes {
        let mut value = vec![b'v'; self.value_bytes];
        let (half, _) = value.split_at_mut(self.value_bytes / 2);
        random.fill(half);
        value.into()
    }

    /// Writes the keys with these numbers, in batches.
    pub async fn fill(self, kv: &mut KvClient<Connection>, numbers: Range<u64>) -> Result<()> {
        let mut random = StdRng::seed_from_u64(numbers.start);
        let mut next = numbers.start;
        while next < numbers.end {
            let end = numbers
                .end
                .min(next + BULK.min(BULK_BYTES.div_ceil(self.value_bytes.max(1) as u64)));
            let success = (next..end)
                .map(|number| put_op(self.key(number), self.value(&mut random)))
                .collect();
            let request = TxnRequest {
                success,
                ..TxnRequest::default()
            };
            put_all(kv, request).await?;
            next = end;
        }
        Ok(())
    }
}

/// Sends the puts, and returns their revision. They are safe to repeat, so transient errors are retried, such as those
/// from a leader change that a saturated disk causes.
pub async fn put_all(kv: &mut KvClient<Connection>, request: TxnRequest) -> Result<i64> {
    let begun = Instant::now();
    loop {
        let status = match kv.txn(request.clone()).await {
            Ok(done) => return Ok(done.into_inner().header.unwrap_or_default().revision),
            Err(status) => status,
        };
        let passes = matches!(status.code(), Code::Unavailable | Code::ResourceExhausted);
        if !passes || begun.elapsed() > FILL_TIMEOUT {
            return Err(status).context("fill");
        }
        sleep(AFTER_REFUSAL).await;
    }
}

pub fn put_op(key: Bytes, value: Bytes) -> RequestOp {
    RequestOp {
        request: Some(Op::RequestPut(PutRequest {
            key,
            value,
            ..PutRequest::default()
        })),
    }
}

/// A client that performs one operation at a time.
pub trait Caller: Send + 'static {
    /// Performs one operation and waits for the response.
    fn call(&mut self) -> impl Future<Output = Result<(), Status>> + Send;
}

/// A caller of the KV service.
#[derive(Debug)]
pub struct KvCaller {
    kv: KvClient<Connection>,
    call: Call,
    keys: Keys,
    random: StdRng,
}

impl KvCaller {
    pub fn new(connection: &Connection, call: Call, keys: Keys, seed: u64) -> Self {
        Self {
            kv: connection.kv(),
            call,
            keys,
            random: StdRng::seed_from_u64(seed),
        }
    }

    /// Creates `count` callers, spread round-robin over the connections.
    pub fn many(connections: &[Connection], call: Call, keys: Keys, count: usize) -> Vec<Self> {
        let connections = connections.iter().cycle().take(count);
        (0..)
            .zip(connections)
            .map(|(seed, connection)| Self::new(connection, call, keys, seed))
            .collect()
    }
}

impl Caller for KvCaller {
    async fn call(&mut self) -> Result<(), Status> {
        let key = self.keys.draw(&mut self.random);
        match self.call {
            Call::Put => {
                let request = PutRequest {
                    key,
                    value: self.keys.value(&mut self.random),
                    ..PutRequest::default()
                };
                self.kv.put(request).await.map(drop)
            }
            Call::Get | Call::GetStale => {
                let request = RangeRequest {
                    key,
                    serializable: self.call == Call::GetStale,
                    ..RangeRequest::default()
                };
                self.kv.range(request).await.map(drop)
            }
            Call::ComparePut => {
                let exists = Compare {
                    key: key.clone(),
                    result: CompareResult::Greater.into(),
                    target: CompareTarget::Version.into(),
                    target_union: Some(TargetUnion::Version(0)),
                    ..Compare::default()
                };
                let request = TxnRequest {
                    compare: vec![exists],
                    success: vec![put_op(key, self.keys.value(&mut self.random))],
                    ..TxnRequest::default()
                };
                self.kv.txn(request).await.map(drop)
            }
            Call::List(limit) => {
                let request = RangeRequest {
                    key,
                    range_end: Bytes::from_static(&[0]),
                    limit,
                    ..RangeRequest::default()
                };
                self.kv.range(request).await.map(drop)
            }
        }
    }
}

/// The results of a load.
#[derive(Debug)]
pub struct Outcome {
    pub latencies_us: Histogram<u64>,
    /// Error counts by code and message.
    pub errors: BTreeMap<String, u64>,
    pub wall: Duration,
    /// The longest time that a client went without a successful response, including at the end of the load.
    pub gap: Duration,
}

impl Outcome {
    pub fn new() -> Result<Self> {
        Ok(Self {
            latencies_us: Histogram::new_with_bounds(1, LATENCY_MAX_US, 3)
                .context("make a histogram")?,
            errors: BTreeMap::new(),
            wall: Duration::ZERO,
            gap: Duration::ZERO,
        })
    }

    pub fn record(&mut self, latency: Duration) {
        let micros = u64::try_from(latency.as_micros()).unwrap_or(LATENCY_MAX_US);
        self.latencies_us.saturating_record(micros);
    }

    pub fn fail(&mut self, status: &Status) {
        let words = format!("{:?}: {}", status.code(), status.message());
        *self.errors.entry(words).or_default() += 1;
    }

    pub fn add(&mut self, other: &Self) -> Result<()> {
        self.latencies_us
            .add(&other.latencies_us)
            .context("add up")?;
        for (words, count) in &other.errors {
            *self.errors.entry(words.clone()).or_default() += count;
        }
        self.gap = self.gap.max(other.gap);
        Ok(())
    }

    pub fn count(&self) -> f64 {
        approximate(self.latencies_us.len())
    }

    pub fn failed(&self) -> u64 {
        self.errors.values().sum()
    }

    pub fn per_second(&self) -> f64 {
        self.count() / self.wall.as_secs_f64()
    }

    pub fn quantile_ms(&self, quantile: f64) -> f64 {
        approximate(self.latencies_us.value_at_quantile(quantile)) / 1e3
    }

    /// Fails if any call failed or none succeeded, because such a load's figures are meaningless.
    pub fn ensure_no_errors(self) -> Result<Self> {
        ensure!(self.errors.is_empty(), "calls failed: {:?}", self.errors);
        ensure!(!self.latencies_us.is_empty(), "no call was answered");
        Ok(self)
    }
}

/// Converts a count to `f64`. No precision is lost, because counts here are far below 2^52.
#[allow(clippy::cast_precision_loss, reason = "see above")]
pub fn approximate(count: u64) -> f64 {
    count as f64
}

/// Runs all callers concurrently for `duration`, each with one call in flight. Returns the callers for reuse.
pub async fn closed_loop<C: Caller>(
    callers: Vec<C>,
    duration: Duration,
) -> Result<(Vec<C>, Outcome)> {
    let start = Instant::now();
    let end = start + duration;
    // All callers share one histogram. A thousand separate histograms would take a hundred megabytes, and would have to
    // be cleared and summed.
    let seen = Arc::new(Mutex::new(Outcome::new()?));
    let mut running = JoinSet::new();
    for caller in callers {
        running.spawn(one_caller(caller, end, seen.clone()));
    }
    let mut callers = Vec::new();
    while let Some(ended) = running.join_next().await {
        callers.push(ended.context("a caller")?);
    }
    let seen = Arc::into_inner(seen).context("a caller that has not ended")?;
    let mut outcome = seen.into_inner();
    outcome.wall = start.elapsed();
    Ok((callers, outcome))
}

/// How long a caller waits after an error before it retries.
const AFTER_REFUSAL: Duration = Duration::from_millis(10);

async fn one_caller<C: Caller>(mut caller: C, end: Instant, seen: Arc<Mutex<Outcome>>) -> C {
    let mut last_answer = Instant::now();
    // A panic in any caller fails the whole loop.
    let seen = || seen.lock();
    loop {
        let start = Instant::now();
        if start >= end {
            let mut seen = seen();
            seen.gap = seen.gap.max(start - last_answer);
            return caller;
        }
        match caller.call().await {
            Ok(()) => {
                let now = Instant::now();
                let mut seen = seen();
                seen.record(now - start);
                seen.gap = seen.gap.max(now - last_answer);
                last_answer = now;
            }
            Err(status) => {
                seen().fail(&status);
                sleep(AFTER_REFUSAL).await;
            }
        }
    }
}
