//! The endpoints of each copy. An endpoint is a tap, which records the traffic, in front of a proxy, which applies the
//! link's faults.

use super::copies::Undo;
use super::log::{Fate, Held, SharedLog};
use super::traffic::Side;
use crate::cluster::link_state::{Cut, LinkState, LinkStates};
use anyhow::{Context as _, Result};
use lab_judges::record::recorder::Recorder;
use lab_judges::schedule::catalogue::program_links;
use parking_lot::Mutex;
use quorate_fault_injection::links::network_conditions::NetworkConditions;
use quorate_fault_injection::links::proxy::{Proxy, Source, Target};
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Once};
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpStream};
use tokio::task::JoinSet;
use tokio::time::{Instant, interval, sleep, timeout};
use tokio_rustls::TlsAcceptor;

/// In a link, a copy's node number is this plus its own number. No member's number is that high.
const FIRST_COPY: usize = 1000;
const READ_BYTES: usize = 64 << 10;
const TICK: Duration = Duration::from_millis(10);
/// How long the first part of a write waits for the rest while a trap is set. A write must be held back as a whole,
/// because its deadline begins when its headers reach the member.
const GATHER: Duration = Duration::from_millis(50);
/// How long a write that was held back gets the connection for itself.
pub(super) const RESPONSE_TIMEOUT: Duration = Duration::from_secs(8);
/// The tap stops reading while this much waits behind a write.
const BACKLOG_MAX: usize = 16 << 20;

/// The address that a member, and so its taps, listen on.
pub(super) fn host(members: &[(usize, String)]) -> Result<IpAddr> {
    let (_, url) = members.first().context("no members")?;
    let address: SocketAddr = url.trim_start_matches("http://").parse()?;
    Ok(address.ip())
}

/// Dropping this closes the endpoints.
pub(super) struct Taps {
    pub(super) log: SharedLog,
    /// Each copy's endpoints, separated by commas.
    pub(super) endpoints: Vec<String>,
    links: Arc<Links>,
    _tasks: JoinSet<()>,
}

impl Taps {
    /// Opens a tap for each copy and each of `members`, which are pairs of a member number and a client URL.
    pub(super) async fn open(
        members: &[(usize, String)],
        copies: usize,
        tls: Option<&TlsAcceptor>,
        (seed, recorder): (u64, &Recorder),
    ) -> Result<Self> {
        let links = Arc::new(Links {
            conditions: NetworkConditions::new(seed),
            nodes: members.iter().map(|it| it.0).collect(),
            copies,
            cuts: Mutex::default(),
            recorder: recorder.clone(),
        });
        let (log, mut tasks, mut endpoints) = (SharedLog::default(), JoinSet::new(), Vec::new());
        let any_port = SocketAddr::new(host(members)?, 0).to_string();
        let scheme = if tls.is_some() { "https://" } else { "" };
        for copy in 1..=copies {
            let mut own = Vec::new();
            for (node, url) in members {
                let target = Target {
                    node: *node,
                    address: url.trim_start_matches("http://").to_owned(),
                };
                let source = Source::Node(FIRST_COPY + copy);
                let endpoint = Endpoint {
                    listener: (TcpListener::bind(&any_port).await).context("open an endpoint")?,
                    proxy: Proxy::open(&any_port, source, target, &links.conditions).await?,
                    tls: tls.cloned(),
                    copy,
                    node: *node,
                };
                own.push(format!("{scheme}{}", endpoint.listener.local_addr()?));
                tasks.spawn(endpoint.serve(log.clone(), recorder.clone()));
            }
            endpoints.push(own.join(","));
        }
        let (followed, mut ticks) = (links.clone(), interval(TICK));
        tasks.spawn(async move {
            loop {
                ticks.tick().await;
                followed.update();
            }
        });
        Ok(Self {
            log,
            endpoints,
            links,
            _tasks: tasks,
        })
    }

    /// Cuts a copy off from every member, until the result is dropped.
    pub(super) fn cut(&self, copy: usize, how: Cut) -> Undo<impl FnMut()> {
        self.links.cuts.lock().push((copy, how));
        self.links.update();
        Undo(move || {
            let mut cuts = self.links.cuts.lock();
            if let Some(at) = cuts.iter().position(|it| *it == (copy, how)) {
                cuts.remove(at);
            }
        })
    }
}

/// The links between the copies and the members.
struct Links {
    conditions: Arc<NetworkConditions>,
    nodes: Vec<usize>,
    copies: usize,
    cuts: Mutex<Vec<(usize, Cut)>>,
    recorder: Recorder,
}

impl Links {
    /// Applies the copies' cuts, and those faults of the cluster that the program suffers too.
    fn update(&self) {
        let mut links = LinkStates::clear();
        let mut worsen = |copy: usize, node: usize, state: &LinkState| {
            links.worsen(FIRST_COPY + copy, node, state);
            links.worsen(node, FIRST_COPY + copy, state);
        };
        // The lock is held to the end, so that an older state can't overwrite a newer one.
        let cuts = self.cuts.lock();
        for (copy, how) in cuts.iter() {
            for node in &self.nodes {
                worsen(*copy, *node, &LinkState::cut(*how));
            }
        }
        let notes = self.recorder.notes();
        let windows = notes.windows.iter();
        for window in windows.filter(|it| it.began == it.ended && it.skipped.is_none()) {
            for (node, state) in program_links(window, &self.nodes) {
                (1..=self.copies).for_each(|copy| worsen(copy, node, &state));
            }
        }
        self.conditions.set(&links);
    }
}

struct Endpoint {
    listener: TcpListener,
    proxy: Proxy,
    tls: Option<TlsAcceptor>,
    copy: usize,
    node: usize,
}

impl Endpoint {
    async fn serve(self, log: SharedLog, recorder: Recorder) {
        let mut connections = JoinSet::new();
        loop {
            if let Ok((program, _)) = self.listener.accept().await {
                let tap = Tap {
                    connection: log.lock().open(self.copy, self.node),
                    log: log.clone(),
                    recorder: recorder.clone(),
                    is_holding: AtomicBool::new(false),
                    is_muted: AtomicBool::new(false),
                };
                connections.spawn(tap.carry(program, self.proxy.address(), self.tls.clone()));
            }
            while connections.try_join_next().is_some() {}
        }
    }
}

struct Tap {
    log: SharedLog,
    connection: usize,
    recorder: Recorder,
    /// Set while a write is held back. It is delivered even if the program goes away.
    is_holding: AtomicBool,
    /// Set once the program must get nothing more.
    is_muted: AtomicBool,
}

impl Drop for Tap {
    fn drop(&mut self) {
        self.log.lock().forget(self.connection);
    }
}

impl Tap {
    async fn carry(
        self,
        mut program: TcpStream,
        proxy: SocketAddr,
        tls: Option<TlsAcceptor>,
    ) -> io::Result<()> {
        let mut member = TcpStream::connect(proxy).await?;
        program.set_nodelay(true)?;
        member.set_nodelay(true)?;
        let copied = match tls {
            None => self.join(&mut program, &mut member).await,
            Some(tls) => {
                let accepted = Box::pin(tls.accept(&mut program)).await;
                let decrypted = Box::new(accepted.inspect_err(explain_handshake)?);
                self.join(decrypted, &mut member).await
            }
        };
        if copied.is_err() {
            // Forward the failure to both sides as a TCP reset.
            program.set_zero_linger()?;
            member.set_zero_linger()?;
        }
        Ok(())
    }

    async fn join(
        &self,
        program: impl AsyncRead + AsyncWrite,
        member: &mut TcpStream,
    ) -> io::Result<()> {
        let (from_program, to_program) = tokio::io::split(program);
        let (from_member, to_member) = member.split();
        let requests = self.forward_requests(from_program, to_member);
        let responses = self.forward_responses(from_member, to_program);
        tokio::try_join!(requests, responses).map(drop)
    }

    /// Bytes are recorded before they are forwarded, so a response is never recorded before its request.
    async fn forward_requests(
        &self,
        mut from: impl AsyncRead + Unpin,
        mut to: impl AsyncWrite + Unpin,
    ) -> io::Result<()> {
        let mut queue = Queue::default();
        loop {
            if queue.held.is_none() && queue.end.is_none() {
                self.read_request(&mut from, &mut queue).await;
            }
            while queue.held.is_none() && queue.end.is_none() && self.awaits_rest() {
                let rest = self.read_request(&mut from, &mut queue);
                if timeout(GATHER, rest).await.is_err() {
                    break;
                }
            }
            let (bytes, held) = (std::mem::take(&mut queue.bytes), queue.held.take());
            let Some((exchange, mut fate)) = held else {
                self.send(&mut to, &bytes).await?;
                match queue.end.take() {
                    Some(end) => return end.and(to.shutdown().await),
                    None => continue,
                }
            };
            self.is_holding.store(true, Ordering::Relaxed);
            // Keep reading, to record when the program gives up and what it sends next.
            let fate = loop {
                let is_open = queue.end.is_none() && queue.bytes.len() < BACKLOG_MAX;
                tokio::select! {
                    biased;
                    fate = &mut fate => break fate.unwrap_or(Fate::Deliver),
                    () = self.read_request(&mut from, &mut queue), if is_open => {}
                }
            };
            if fate == Fate::LoseResponse {
                self.is_muted.store(true, Ordering::Relaxed);
                self.close(Side::Member);
            }
            self.send(&mut to, &bytes).await?;
            // What follows may cancel the write, so it waits until the member has responded.
            let limit = Instant::now() + RESPONSE_TIMEOUT;
            while Instant::now() < limit && self.log.lock().awaits_response(exchange) {
                sleep(TICK).await;
            }
            self.is_holding.store(false, Ordering::Relaxed);
            if fate == Fate::LoseResponse {
                return Err(io::ErrorKind::ConnectionReset.into());
            }
            if queue.held.is_none() {
                self.send(&mut to, &std::mem::take(&mut queue.bytes))
                    .await?;
            }
        }
    }

    /// Reads once from the program. It can be canceled without losing bytes.
    async fn read_request(&self, from: &mut (impl AsyncRead + Unpin), queue: &mut Queue) {
        let first = queue.bytes.len();
        queue.bytes.reserve(READ_BYTES);
        match from.read_buf(&mut queue.bytes).await {
            Ok(1..) => {
                let held = self.record(Side::Program, &queue.bytes[first..]);
                queue.held = queue.held.take().or(held);
            }
            end => {
                self.close(Side::Program);
                queue.end = Some(end.map(drop));
            }
        }
    }

    async fn send(&self, to: &mut (impl AsyncWrite + Unpin), bytes: &[u8]) -> io::Result<()> {
        let sent = to.write_all(bytes).await;
        sent.inspect_err(|_| self.close(Side::Member))
    }

    async fn forward_responses(
        &self,
        mut from: impl AsyncRead + Unpin,
        mut to: impl AsyncWrite + Unpin,
    ) -> io::Result<()> {
        let mut buffer = vec![0; READ_BYTES];
        loop {
            let read = from.read(&mut buffer).await;
            let count = read.inspect_err(|_| self.close(Side::Member))?;
            if count == 0 {
                self.close(Side::Member);
                self.log.lock().forget(self.connection);
                return to.shutdown().await;
            }
            self.record(Side::Member, &buffer[..count]);
            if self.is_muted.load(Ordering::Relaxed) {
                continue;
            }
            let written = to.write_all(&buffer[..count]).await;
            if let Err(error) = written.and(to.flush().await) {
                self.close(Side::Program);
                if !self.is_holding.load(Ordering::Relaxed) {
                    return Err(error);
                }
            }
        }
    }

    fn awaits_rest(&self) -> bool {
        self.log.lock().awaits_rest(self.connection)
    }

    fn record(&self, side: Side, bytes: &[u8]) -> Option<Held> {
        let now = self.recorder.now();
        self.log.lock().read(self.connection, side, bytes, now)
    }

    fn close(&self, by: Side) {
        let now = self.recorder.now();
        self.log.lock().close(self.connection, Some(by), now);
    }
}

/// What the program has sent, and the tap hasn't forwarded yet.
#[derive(Default)]
struct Queue {
    bytes: Vec<u8>,
    /// A write among the bytes that a trap has caught.
    held: Option<Held>,
    /// How the program's side ended.
    end: Option<io::Result<()>>,
}

/// Prints the first handshake that fails for a reason other than a closed connection.
fn explain_handshake(error: &io::Error) {
    static FIRST: Once = Once::new();
    if error.kind() == io::ErrorKind::InvalidData {
        FIRST.call_once(|| {
            println!("A TLS handshake failed: {error}. With --secure, the program must use TLS and trust ETCDCTL_CACERT.");
        });
    }
}
