//! The traffic so far, and how far each open connection has been read. It also catches the writes that faults wait for.

use super::faults::habits::Habits;
use super::frames::PREFACE;
use super::gateway::Gateway;
use super::grpc::Grpc;
use super::stream::Scene;
use super::traffic::{Connection, Side, Traffic};
use super::transcript::{Exchange, Origin, Process};
use anyhow::Result;
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::Arc;
use tokio::sync::oneshot;

pub(super) type SharedLog = Arc<Mutex<Log>>;
/// Whether a trap wants a call that was just sent.
pub(super) type Bait = Box<dyn Fn(&Exchange, &Habits) -> bool + Send>;

#[derive(Default)]
pub(super) struct Log {
    pub(super) traffic: Traffic,
    pub(super) habits: Habits,
    readers: BTreeMap<usize, (Origin, Reader)>,
    traps: Vec<(Bait, oneshot::Sender<Caught>)>,
    /// When each copy was last thawed. It is `u64::MAX` while the copy is frozen.
    awake_since: BTreeMap<usize, u64>,
    /// The approximate size of the transcript.
    bytes: usize,
    latest: u64,
    has_ended: bool,
}

/// A call that its tap holds back, until it gets a fate. Dropping this delivers the call.
pub(super) struct Caught {
    pub(super) exchange: usize,
    pub(super) fate: oneshot::Sender<Fate>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Fate {
    Deliver,
    /// Deliver it, and reset the connection instead of passing the response on.
    LoseResponse,
}

/// The tap's end of a [`Caught`].
pub(super) type Held = (usize, oneshot::Receiver<Fate>);

enum Reader {
    /// What each side has sent, until the program's first bytes show the protocol.
    Undecided([Vec<u8>; 2]),
    Grpc(Box<Grpc>),
    Gateway(Box<Gateway>),
}

impl Log {
    pub(super) fn start_process(&mut self, copy: usize, started: u64) -> usize {
        let processes = &mut self.traffic.transcript.processes;
        processes.push(Process {
            copy,
            started,
            ended: None,
        });
        processes.len() - 1
    }

    pub(super) fn end_process(&mut self, process: usize, at: u64) {
        self.traffic.transcript.processes[process].ended = Some(at);
    }

    /// Whether a fault has hit a copy.
    pub(super) fn has_struck(&self, copy: usize) -> bool {
        let mut strikes = self.traffic.transcript.strikes.iter();
        strikes.any(|it| it.copy == copy)
    }

    pub(super) fn set_awake_since(&mut self, copy: usize, at: u64) {
        self.awake_since.insert(copy, at);
    }

    /// Catches the next call that `bait` wants, unless the result is dropped first.
    pub(super) fn set_trap(&mut self, bait: Bait) -> oneshot::Receiver<Caught> {
        let (sender, receiver) = oneshot::channel();
        self.traps.push((bait, sender));
        receiver
    }

    /// Whether a trap is set, and the program has sent only a part of a write on this connection.
    pub(super) fn awaits_rest(&self, connection: usize) -> bool {
        self.traps.iter().any(|it| !it.1.is_closed())
            && match self.readers.get(&connection) {
                Some((_, Reader::Grpc(grpc))) => grpc.has_partial_write(),
                Some((_, Reader::Gateway(gateway))) => gateway.has_partial_write(),
                Some((_, Reader::Undecided(_))) | None => false,
            }
    }

    /// Whether the member hasn't responded to an exchange yet, and still can.
    pub(super) fn awaits_response(&self, exchange: usize) -> bool {
        let found = self.traffic.transcript.exchanges.get(exchange);
        match found.and_then(|it| self.readers.get(&it.origin.connection)) {
            Some((_, Reader::Grpc(grpc))) => grpc.awaits(exchange),
            Some((_, Reader::Gateway(gateway))) => gateway.awaits(exchange),
            Some((_, Reader::Undecided(_))) | None => false,
        }
    }

    pub(super) fn open(&mut self, copy: usize, node: usize) -> usize {
        if self.has_ended {
            return usize::MAX;
        }
        let mut processes = self.traffic.transcript.processes.iter();
        let origin = Origin {
            copy,
            process: processes.rposition(|it| it.copy == copy).unwrap_or(0),
            connection: self.traffic.connections.len(),
            node,
        };
        self.traffic.connections.push(Connection {
            copy,
            node,
            ..Connection::default()
        });
        let reader = Reader::Undecided(Default::default());
        self.readers.insert(origin.connection, (origin, reader));
        origin.connection
    }

    /// Records bytes that pass a tap. If they complete a call that a trap wants, the tap must hold them back.
    pub(super) fn read(
        &mut self,
        connection: usize,
        side: Side,
        bytes: &[u8],
        now: u64,
    ) -> Option<Held> {
        let first = self.traffic.transcript.exchanges.len();
        let (reader, mut scene) = self.scene(connection, now)?;
        if reader.read(side, bytes, &mut scene).is_err() {
            scene.connection().is_unreadable = true;
            scene.traffic.transcript.is_incomplete = true;
            self.readers.remove(&connection);
        }
        self.traps.retain(|it| !it.1.is_closed());
        let sent = (first..).zip(&self.traffic.transcript.exchanges[first..]);
        for (exchange, call) in sent {
            if let Some(at) = self.traps.iter().position(|it| it.0(call, &self.habits)) {
                let (fate, receiver) = oneshot::channel();
                drop(self.traps.remove(at).1.send(Caught { exchange, fate }));
                return Some((exchange, receiver));
            }
        }
        None
    }

    /// Fails the open calls, as the program sees them. `by` is the side that closed the connection. Responses that still
    /// arrive are recorded as unseen.
    pub(super) fn close(&mut self, connection: usize, by: Option<Side>, now: u64) {
        match self.scene(connection, now) {
            Some((Reader::Grpc(grpc), mut scene)) => grpc.close(by, &mut scene),
            Some((Reader::Gateway(gateway), mut scene)) => gateway.close(by, &mut scene),
            Some((Reader::Undecided(_), _)) | None => {}
        }
    }

    /// Forgets a connection on which nothing more can arrive.
    pub(super) fn forget(&mut self, connection: usize) {
        self.readers.remove(&connection);
    }

    fn scene(&mut self, connection: usize, now: u64) -> Option<(&mut Reader, Scene<'_>)> {
        let (origin, reader) = self.readers.get_mut(&connection)?;
        self.latest = self.latest.max(now);
        let scene = Scene {
            traffic: &mut self.traffic,
            habits: &mut self.habits,
            bytes: &mut self.bytes,
            origin: *origin,
            now: self.latest,
            awake_since: self.awake_since.get(&origin.copy).copied().unwrap_or(0),
        };
        Some((reader, scene))
    }

    /// Ends the recording, and returns it. Calls that ended after `at` are only in the transcript, because a program that
    /// is stopping cancels its calls, and those errors aren't caused by faults.
    pub(super) fn end(&mut self, at: u64) -> Traffic {
        for connection in Vec::from_iter(self.readers.keys().copied()) {
            self.close(connection, None, at);
        }
        self.readers.clear();
        self.has_ended = true;
        self.traffic.calls.retain(|it| it.ended <= at);
        std::mem::take(&mut self.traffic)
    }
}

impl Reader {
    fn read(&mut self, side: Side, bytes: &[u8], scene: &mut Scene<'_>) -> Result<()> {
        let sent = match self {
            Self::Grpc(grpc) => return grpc.read(side, bytes, scene),
            Self::Gateway(gateway) => return gateway.read(side, bytes, scene),
            Self::Undecided(sent) => sent,
        };
        sent[side as usize].extend(bytes);
        if sent[0].len() < PREFACE.len() {
            return Ok(());
        }
        let [asked, answered] = std::mem::take(sent);
        let frames = asked.strip_prefix(PREFACE);
        anyhow::ensure!(asked[0].is_ascii_uppercase(), "this is not HTTP");
        *self = match frames {
            Some(_) => Self::Grpc(Box::new(Grpc::new())),
            None => Self::Gateway(Box::default()),
        };
        self.read(Side::Program, frames.unwrap_or(&asked), scene)?;
        self.read(Side::Member, &answered, scene)
    }
}
