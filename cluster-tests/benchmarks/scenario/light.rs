//! Row 33 in `goals.rs`: what an idle or lightly loaded cluster costs.
//!
//! These costs are small, and vary with whatever else the machine does. So all systems run at the same time.

use super::lease::Renewer;
use super::watch::{wait_for_events, watch_with};
use crate::connection::Connection;
use crate::figures::{Figures, Unit};
use crate::load::{Call, Caller, Keys, KvCaller, Outcome, put_op};
use crate::open::{Arrivals, open_loop};
use crate::setup::{Running, Setup};
use crate::usage::{Counter, SystemCalls, Usage};
use anyhow::{Context as _, Result};
use bytes::Bytes;
use futures_util::future::try_join_all;
use parking_lot::Mutex;
use quorate_proto::etcdserverpb::compare::{CompareResult, CompareTarget, TargetUnion};
use quorate_proto::etcdserverpb::kv_client::KvClient;
use quorate_proto::etcdserverpb::request_op::Request as Op;
use quorate_proto::etcdserverpb::{Compare, RangeRequest, RequestOp, TxnRequest, WatchResponse};
use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::{Duration, Instant};
use tokio::time::sleep;
use tonic::Status;

const KEYS: Keys = Keys::new(1000);
/// The most calls in flight.
const CALLERS: usize = 32;
const OBJECT_BYTES: usize = 1000;
/// With two processors, a member runs one event loop. With eight, it runs three kinds of event loop.
const PROCESSORS: [usize; 2] = [2, 8];
/// The highest rate at which system calls are traced. Above it, tracing would slow the members enough to enlarge their
/// batches.
const TRACED_RATE_MAX: u32 = 100;
/// The time for a new cluster to finish its startup work. This can't be a wait until the cluster is idle, because its
/// idle activity is what is being measured.
const SETTLING: Duration = Duration::from_secs(3);
const TRACED_FOR: Duration = Duration::from_secs(2);

#[derive(Clone, Copy, Debug)]
enum Kind {
    Idle,
    Kv(Call),
    /// Transactions like those of Kubernetes, with a watcher on each member.
    Update,
    Renewal,
}

/// A kind of call, and how many are made in a second.
#[derive(Clone, Copy, Debug)]
struct Load(Kind, u32);

const IDLE: Load = Load(Kind::Idle, 0);
const LOADS: [Load; 9] = [
    IDLE,
    Load(Kind::Kv(Call::Get), 10),
    Load(Kind::Kv(Call::Get), 100),
    Load(Kind::Kv(Call::Get), 1000),
    Load(Kind::Kv(Call::Put), 10),
    Load(Kind::Kv(Call::Put), 100),
    Load(Kind::Kv(Call::Put), 1000),
    Load(Kind::Update, 300),
    Load(Kind::Renewal, 100),
];

impl Load {
    /// Its name in the report and for `--loads`.
    fn name(self) -> String {
        let call = match self.0 {
            Kind::Idle => return "idle".to_owned(),
            Kind::Kv(call) => call.name(),
            Kind::Update => "transaction",
            Kind::Renewal => "renewal",
        };
        format!("{call}:{}", self.1)
    }
}

#[derive(Clone, Copy, Debug)]
struct Shape {
    members: usize,
    processors: usize,
    has_tls: bool,
}

impl Shape {
    fn name(self) -> String {
        let tls = if self.has_tls { ", TLS" } else { "" };
        format!("GOMAXPROCS={}{tls}", self.processors)
    }

    async fn start(self, setup: &Setup) -> Result<Running> {
        let setup = Setup {
            dir: setup.dir.join(setup.system.to_string()),
            ..setup.clone()
        };
        let mut spec = setup.spec(self.members, &[])?;
        spec.environment = vec![("GOMAXPROCS".to_owned(), self.processors.to_string())];
        let servers = match self.has_tls {
            true => Running::start_with_tls(spec).await?,
            false => Running::start(spec).await?,
        };
        servers.fill(KEYS, 0).await?;
        sleep(SETTLING).await;
        Ok(servers)
    }
}

/// Returns the figures of each system.
pub(super) async fn measure(setups: &[Setup]) -> Result<Vec<Figures>> {
    let mut figures = vec![Figures::default(); setups.len()];
    let three = PROCESSORS.map(|processors| [(3, processors, false), (3, processors, true)]);
    let others = [(1, PROCESSORS[1], false), (5, PROCESSORS[1], false)];
    let first = setups.first().context("no system to measure")?;
    for (members, processors, has_tls) in three.into_iter().flatten().chain(others) {
        let shape = Shape {
            members,
            processors,
            has_tls,
        };
        let mut loads = if members == 3 { &LOADS[..] } else { &[IDLE] }.to_vec();
        loads.retain(|it| first.loads.is_empty() || first.loads.contains(&it.name()));
        if loads.is_empty() {
            continue;
        }
        let mut all = try_join_all(setups.iter().map(|setup| shape.start(setup))).await?;
        for load in loads {
            // Stagger the systems' calls, so that they don't compete for the processors.
            let turn = Duration::from_secs(1) / load.1.max(10) / u32::try_from(all.len())?;
            let cells = (0..).zip(&mut all).zip(&mut figures);
            let mut cells = Vec::from_iter(cells.map(|((at, servers), figures)| Cell {
                load,
                shape,
                delay: turn * at,
                servers,
                figures,
            }));
            let measured = try_join_all(cells.iter_mut().map(|it| it.measure(first.duration)));
            measured.await.with_context(|| load.name())?;
            for cell in cells.iter_mut().filter(|_| load.1 <= TRACED_RATE_MAX) {
                cell.trace().await.with_context(|| load.name())?;
            }
        }
    }
    Ok(figures)
}

/// One load on one cluster.
struct Cell<'a> {
    load: Load,
    shape: Shape,
    delay: Duration,
    servers: &'a mut Running,
    figures: &'a mut Figures,
}

impl Cell<'_> {
    fn add(&mut self, what: &str, unit: Unit, value: f64) {
        let load = match self.shape.members {
            3 => self.load.name(),
            members => format!("{} cluster of {members}", self.load.name()),
        };
        let name = format!("{load}, {what} ({})", self.shape.name());
        self.figures.add(name, unit, value);
    }

    async fn measure(&mut self, duration: Duration) -> Result<()> {
        let traffic = Traffic::prepare(self.load, self.servers).await?;
        let (pids, peers) = (self.servers.pids()?, self.servers.peer_addresses()?);
        let (before, begun) = (Usage::read(&pids, &peers)?, Instant::now());
        sleep(self.delay).await;
        let events = traffic.run(duration).await?;
        let (seconds, after) = (begun.elapsed().as_secs_f64(), Usage::read(&pids, &peers)?);
        for (what, counter, unit, scale) in [
            ("CPU", Counter::CpuNanos, Unit::MillisPerSecond, 1e6),
            ("wake-ups", Counter::WakeUps, Unit::PerSecond, 1.0),
            ("packets", Counter::Packets, Unit::PerSecond, 1.0),
            ("network", Counter::NetworkBytes, Unit::KbPerSecond, 1e3),
            ("disk", Counter::DiskBytes, Unit::KbPerSecond, 1e3),
        ] {
            self.add(what, unit, after.since(&before, counter) / scale / seconds);
        }
        if let Some(median) = events {
            self.add("write to event", Unit::Millis, median);
        }
        Ok(())
    }

    async fn trace(&mut self) -> Result<()> {
        let traffic = Traffic::prepare(self.load, self.servers).await?;
        let pids = self.servers.pids()?;
        match SystemCalls::start(&pids, self.servers.cluster()?.dir()).await {
            Ok(calls) => {
                let begun = Instant::now();
                traffic.run(TRACED_FOR).await?;
                let seconds = begun.elapsed().as_secs_f64();
                let rate = calls.count().await? / seconds;
                self.add("system calls", Unit::PerSecond, rate);
            }
            Err(error) => println!("    cannot count system calls: {error:#}"),
        }
        Ok(())
    }
}

/// A load whose clients are connected.
struct Traffic {
    per_second: u32,
    callers: Vec<Rotation>,
    events: Option<Events>,
}

impl Traffic {
    async fn prepare(Load(kind, per_second): Load, servers: &Running) -> Result<Self> {
        let nodes = servers.nodes().into_iter();
        let connections = try_join_all(nodes.map(|node| servers.connect(node))).await?;
        let (origin, mut callers) = (Instant::now(), Vec::new());
        let mut numbers = 0..;
        for _ in 0..CALLERS {
            let mut clients = VecDeque::new();
            for (connection, number) in connections.iter().zip(&mut numbers) {
                clients.push_back(match kind {
                    Kind::Idle => break,
                    Kind::Kv(call) => {
                        Client::Kv(Box::new(KvCaller::new(connection, call, KEYS, number)))
                    }
                    Kind::Update => Client::Update(Box::new(Updater {
                        kv: connection.kv(),
                        key: KEYS.key(KEYS.count + number),
                        revision: 0,
                        origin,
                    })),
                    Kind::Renewal => Client::Renewal(Box::new(Renewer::open(connection).await?)),
                });
            }
            callers.push(Rotation(clients));
        }
        let events = match kind {
            Kind::Update => Some(Events::watch(&connections, origin).await?),
            _ => None,
        };
        Ok(Self {
            per_second,
            callers,
            events,
        })
    }

    /// If there are watchers, returns the median time from a write to its event, in milliseconds.
    async fn run(self, duration: Duration) -> Result<Option<f64>> {
        if self.per_second == 0 {
            sleep(duration).await;
            return Ok(None);
        }
        let arrivals = Arrivals {
            per_second: self.per_second.into(),
            duration,
        };
        let seen = open_loop(self.callers, arrivals).await?;
        if seen.unsent > 0 {
            println!(
                "    a cluster was too slow for {} of {} calls",
                seen.unsent, seen.offered
            );
        }
        let calls = seen.outcome.ensure_no_errors()?.latencies_us.len();
        let Some(events) = self.events else {
            return Ok(None);
        };
        wait_for_events(&events.received, calls * events.watchers.len() as u64).await?;
        Ok(Some(events.delays.lock().quantile_ms(0.5)))
    }
}

enum Client {
    Kv(Box<KvCaller>),
    Update(Box<Updater>),
    Renewal(Box<Renewer>),
}

/// Calls each member in turn. One caller must cover all members, because at a low rate the open loop keeps reusing the
/// same caller.
struct Rotation(VecDeque<Client>);

impl Caller for Rotation {
    async fn call(&mut self) -> Result<(), Status> {
        self.0.rotate_left(1);
        match &mut self.0[0] {
            Client::Kv(client) => client.call().await,
            Client::Update(client) => client.call().await,
            Client::Renewal(client) => client.call().await,
        }
    }
}

/// Updates one object as the Kubernetes API server does. The value starts with the time of the call.
struct Updater {
    kv: KvClient<Connection>,
    key: Bytes,
    revision: i64,
    origin: Instant,
}

impl Caller for Updater {
    async fn call(&mut self) -> Result<(), Status> {
        let mut value = self.origin.elapsed().as_secs_f64().to_le_bytes().to_vec();
        value.resize(OBJECT_BYTES, b'v');
        let is_unchanged = Compare {
            key: self.key.clone(),
            result: CompareResult::Equal.into(),
            target: CompareTarget::Mod.into(),
            target_union: Some(TargetUnion::ModRevision(self.revision)),
            ..Compare::default()
        };
        let get = Op::RequestRange(RangeRequest {
            key: self.key.clone(),
            ..RangeRequest::default()
        });
        let request = TxnRequest {
            compare: vec![is_unchanged],
            success: vec![put_op(self.key.clone(), value.into())],
            failure: vec![RequestOp { request: Some(get) }],
        };
        let response = self.kv.txn(request).await?.into_inner();
        self.revision = response.header.unwrap_or_default().revision;
        match response.succeeded {
            true => Ok(()),
            false => Err(Status::aborted("another client has changed the key")),
        }
    }
}

/// A watcher on each member, and the delays from an [`Updater`]'s call to the arrival of its event.
struct Events {
    watchers: tokio::task::JoinSet<()>,
    received: Arc<AtomicU64>,
    delays: Arc<Mutex<Outcome>>,
}

impl Events {
    async fn watch(connections: &[Connection], origin: Instant) -> Result<Self> {
        let received = Arc::new(AtomicU64::new(0));
        let delays = Arc::new(Mutex::new(Outcome::new()?));
        let (counter, recorder) = (received.clone(), delays.clone());
        let record = move |response: WatchResponse| {
            for pair in response.events.iter().filter_map(|it| it.kv.as_ref()) {
                if let Some(sent) = pair.value.first_chunk()
                    && let Ok(sent) = Duration::try_from_secs_f64(f64::from_le_bytes(*sent))
                {
                    let delay = origin.elapsed().saturating_sub(sent);
                    recorder.lock().record(delay);
                    counter.fetch_add(1, Relaxed);
                }
            }
        };
        // Start after the current revision. Otherwise a lagging member would report the puts of the previous load.
        let mut start = 0;
        if let Some(first) = connections.first() {
            let request = RangeRequest {
                key: KEYS.key(0),
                ..RangeRequest::default()
            };
            let header = first.kv().range(request).await?.into_inner().header;
            start = header.unwrap_or_default().revision + 1;
        }
        Ok(Self {
            watchers: watch_with(start, connections, connections.len(), record).await?,
            received,
            delays,
        })
    }
}
