//! The program's endpoints. Each is a tap, which records the traffic, in front of a proxy, which applies the link's
//! faults.

use super::frames::PREFACE;
use super::gateway::Gateway;
use super::grpc::{Grpc, Scene};
use super::traffic::{Connection, Side, Traffic};
use crate::cluster::link_state::LinkStates;
use anyhow::{Context as _, Result};
use lab_judges::record::recorder::Recorder;
use lab_judges::schedule::catalogue::program_links;
use parking_lot::Mutex;
use quorate_fault_injection::links::network_conditions::NetworkConditions;
use quorate_fault_injection::links::proxy::{Proxy, Source, Target};
use std::collections::BTreeMap;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::tcp::{ReadHalf, WriteHalf};
use tokio::net::{TcpListener, TcpStream};
use tokio::task::JoinSet;
use tokio::time::interval;

/// The node number that stands for the program in a link. It is free, because members count from 1.
const PROGRAM: usize = 0;
const READ_BYTES: usize = 64 << 10;
const TICK: Duration = Duration::from_millis(10);

pub(super) struct Taps {
    conditions: Arc<NetworkConditions>,
    taps: Vec<(usize, TcpListener, SocketAddr, Proxy)>,
}

impl Taps {
    /// Opens a tap for each of `members`, which are pairs of a member number and a client URL.
    pub(super) async fn open(members: &[(usize, String)], seed: u64) -> Result<Self> {
        let (conditions, mut taps) = (NetworkConditions::new(seed), Vec::new());
        for (node, url) in members {
            let address = url.trim_start_matches("http://").to_owned();
            let any_port = SocketAddr::new(address.parse::<SocketAddr>()?.ip(), 0).to_string();
            let target = Target {
                node: *node,
                address,
            };
            let proxy = Proxy::open(&any_port, Source::Node(PROGRAM), target, &conditions).await?;
            let listener = TcpListener::bind(&any_port)
                .await
                .context("open an endpoint")?;
            let address = listener.local_addr()?;
            taps.push((*node, listener, address, proxy));
        }
        Ok(Self { conditions, taps })
    }

    pub(super) fn endpoints(&self) -> String {
        Vec::from_iter(self.taps.iter().map(|it| it.2.to_string())).join(",")
    }

    /// Begins to accept connections.
    pub(super) fn record(self, recorder: &Recorder) -> Recording {
        let (log, mut tasks) = (Arc::<Mutex<Log>>::default(), JoinSet::new());
        let nodes = Vec::from_iter(self.taps.iter().map(|it| it.0));
        tasks.spawn(follow_faults(self.conditions, nodes, recorder.clone()));
        for (node, listener, _, proxy) in self.taps {
            let (log, recorder) = (log.clone(), recorder.clone());
            tasks.spawn(async move {
                let mut connections = JoinSet::new();
                loop {
                    if let Ok((program, _)) = listener.accept().await {
                        let tap = Tap {
                            connection: log.lock().open(node),
                            log: log.clone(),
                            recorder: recorder.clone(),
                        };
                        connections.spawn(tap.carry(program, proxy.address()));
                    }
                    while connections.try_join_next().is_some() {}
                }
            });
        }
        Recording { log, _tasks: tasks }
    }
}

async fn follow_faults(conditions: Arc<NetworkConditions>, nodes: Vec<usize>, recorder: Recorder) {
    let mut ticks = interval(TICK);
    loop {
        ticks.tick().await;
        let mut links = LinkStates::clear();
        let notes = recorder.notes();
        for window in notes
            .windows
            .iter()
            .filter(|it| it.began == it.ended && it.skipped.is_none())
        {
            for (node, state) in program_links(window, &nodes) {
                links.worsen(PROGRAM, node, &state);
                links.worsen(node, PROGRAM, &state);
            }
        }
        conditions.set(&links);
    }
}

pub(super) struct Recording {
    log: Arc<Mutex<Log>>,
    _tasks: JoinSet<()>,
}

impl Recording {
    /// Returns the traffic up to `at`. Later traffic is dropped, because a program that is stopping cancels its calls,
    /// and those errors aren't caused by faults.
    pub(super) fn end(self, at: u64) -> Traffic {
        std::mem::take(&mut *self.log.lock()).end(at)
    }
}

/// The traffic so far, and how far each open connection has been read.
#[derive(Default)]
pub(super) struct Log {
    traffic: Traffic,
    readers: BTreeMap<usize, Reader>,
    latest: u64,
}

enum Reader {
    /// What each side has sent, until the program's first bytes show the protocol.
    Undecided([Vec<u8>; 2]),
    Grpc(Box<Grpc>),
    Gateway(Box<Gateway>),
}

impl Log {
    pub(super) fn open(&mut self, node: usize) -> usize {
        let number = self.traffic.connections.len();
        self.traffic.connections.push(Connection {
            node,
            ..Connection::default()
        });
        self.readers
            .insert(number, Reader::Undecided(Default::default()));
        number
    }

    pub(super) fn read(&mut self, connection: usize, side: Side, bytes: &[u8], now: u64) {
        let Some(reader) = self.readers.get_mut(&connection) else {
            return;
        };
        self.latest = self.latest.max(now);
        let mut scene = Scene {
            traffic: &mut self.traffic,
            connection,
            now: self.latest,
        };
        if reader.read(side, bytes, &mut scene).is_err() {
            scene.connection().is_unreadable = true;
            self.readers.remove(&connection);
        }
    }

    pub(super) fn close(&mut self, connection: usize, by: Option<Side>, now: u64) {
        self.latest = self.latest.max(now);
        let mut scene = Scene {
            traffic: &mut self.traffic,
            connection,
            now: self.latest,
        };
        match self.readers.remove(&connection) {
            Some(Reader::Grpc(mut grpc)) => grpc.close(by, &mut scene),
            Some(Reader::Gateway(mut gateway)) => gateway.close(by, &mut scene),
            Some(Reader::Undecided(_)) | None => {}
        }
    }

    pub(super) fn end(mut self, at: u64) -> Traffic {
        for connection in Vec::from_iter(self.readers.keys().copied()) {
            self.close(connection, None, at);
        }
        self.traffic.calls.retain(|it| it.ended <= at);
        self.traffic
    }
}

impl Reader {
    fn read(&mut self, side: Side, bytes: &[u8], scene: &mut Scene<'_>) -> Result<()> {
        let sent = match self {
            Self::Grpc(grpc) => return grpc.read(side, bytes, scene),
            Self::Gateway(gateway) => {
                gateway.read(side, bytes, scene);
                return Ok(());
            }
            Self::Undecided(sent) => sent,
        };
        sent[side as usize].extend(bytes);
        if sent[0].len() < PREFACE.len() {
            return Ok(());
        }
        let [asked, answered] = std::mem::take(sent);
        let frames = asked.strip_prefix(PREFACE);
        anyhow::ensure!(asked[0].is_ascii_uppercase(), "this is not HTTP");
        scene.connection().uses_gateway = frames.is_none();
        *self = match frames {
            Some(_) => Self::Grpc(Box::new(Grpc::new())),
            None => Self::Gateway(Box::default()),
        };
        self.read(Side::Program, frames.unwrap_or(&asked), scene)?;
        self.read(Side::Member, &answered, scene)
    }
}

struct Tap {
    log: Arc<Mutex<Log>>,
    connection: usize,
    recorder: Recorder,
}

impl Tap {
    async fn carry(self, mut program: TcpStream, proxy: SocketAddr) -> io::Result<()> {
        let mut member = TcpStream::connect(proxy).await?;
        program.set_nodelay(true)?;
        member.set_nodelay(true)?;
        let ((from_program, to_program), (from_member, to_member)) =
            (program.split(), member.split());
        let copied = tokio::try_join!(
            self.copy(Side::Program, from_program, to_member),
            self.copy(Side::Member, from_member, to_program),
        );
        if copied.is_err() {
            // Forward the failure to both sides as a TCP reset.
            program.set_zero_linger()?;
            member.set_zero_linger()?;
        }
        Ok(())
    }

    /// Forwards one direction. Bytes are recorded before they are forwarded, so a response is never recorded before its
    /// request.
    async fn copy(
        &self,
        side: Side,
        mut from: ReadHalf<'_>,
        mut to: WriteHalf<'_>,
    ) -> io::Result<()> {
        let close = |by| {
            self.log
                .lock()
                .close(self.connection, Some(by), self.recorder.now());
        };
        let other = if side == Side::Program {
            Side::Member
        } else {
            Side::Program
        };
        let mut buffer = vec![0; READ_BYTES];
        loop {
            let count = from.read(&mut buffer).await.inspect_err(|_| close(side))?;
            if count == 0 {
                close(side);
                return to.shutdown().await;
            }
            let bytes = &buffer[..count];
            self.log
                .lock()
                .read(self.connection, side, bytes, self.recorder.now());
            to.write_all(bytes).await.inspect_err(|_| close(other))?;
        }
    }
}
