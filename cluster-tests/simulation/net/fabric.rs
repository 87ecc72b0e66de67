//! The network: every connection and listener of every host.

use super::handshake::{Listener, PendingConnect};
use super::pipe::{Payload, Pipe};
use super::stream::{End, Listening};
use crate::trace::Trace;
use bytes::Bytes;
use lab_runs::cluster::link_state::{Cut, LinkState, LinkStates};
use parking_lot::{Mutex, MutexGuard};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::ops::RangeInclusive;
use std::sync::Arc;
use std::task::Waker;
use tokio::sync::oneshot;

/// The extra delay of a chunk of data that is reordered.
const OVERTAKEN_US: RangeInclusive<u64> = 1000..=100_000;

/// How a host goes down.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum HostCrash {
    /// The process dies, and its kernel resets its connections.
    Process,
    /// The machine loses power, and its peers receive nothing.
    Machine,
}

/// A handle to the network. Clones share the same state.
#[derive(Clone, Debug)]
pub struct Fabric(Arc<Mutex<State>>);

#[derive(Debug)]
pub(super) struct State {
    pub(super) now: u64,
    pub(super) links: LinkStates,
    latency_us: RangeInclusive<u64>,
    /// The most bytes that one write accepts.
    piece_bytes_max: usize,
    random: StdRng,
    trace: Trace,
    /// Whether the trace includes the bytes that the test harness receives.
    traces_responses: bool,
    pub(super) next: u64,
    pub(super) pipes: BTreeMap<u64, Pipe>,
    /// The pipes that have data in flight.
    busy: BTreeSet<u64>,
    /// The time until which each rate-limited link (from, to) is busy with the packets of all its connections.
    free_at: BTreeMap<(usize, usize), u64>,
    pub(super) pending_connects: Vec<PendingConnect>,
    pub(super) listeners: BTreeMap<String, Listener>,
    /// The links (from, to) that have dropped an oversized packet since their size limit was set.
    choked: BTreeSet<(usize, usize)>,
    first_losses: Vec<u64>,
    /// The number of writes from one member to another, and their bytes.
    sent_among_members: (u64, u64),
    /// The hosts that have received something since their last `take_news`.
    pub(super) reached: BTreeSet<usize>,
    /// The machines that are powered off.
    pub(super) off: BTreeSet<usize>,
}

impl Fabric {
    /// `latency_us` is the range of latencies on a healthy link.
    pub fn new(seed: u64, latency_us: RangeInclusive<u64>, trace: Trace) -> Self {
        Self(Arc::new(Mutex::new(State {
            now: 0,
            links: LinkStates::clear(),
            latency_us,
            piece_bytes_max: usize::MAX,
            random: StdRng::seed_from_u64(seed),
            trace,
            traces_responses: true,
            next: 0,
            pipes: BTreeMap::new(),
            busy: BTreeSet::new(),
            free_at: BTreeMap::new(),
            pending_connects: Vec::new(),
            listeners: BTreeMap::new(),
            choked: BTreeSet::new(),
            first_losses: Vec::new(),
            sent_among_members: (0, 0),
            reached: BTreeSet::new(),
            off: BTreeSet::new(),
        })))
    }

    /// Limits how many bytes one write accepts. As on a real socket, a large write is then split into pieces.
    pub fn set_piece_bytes_max(&self, bytes: usize) {
        self.lock().piece_bytes_max = bytes.max(1);
    }

    /// From now on, the trace has only the times of responses to the test harness, not their bytes or lengths.
    pub fn trace_only_times_of_responses(&self) {
        self.lock().traces_responses = false;
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.0.lock()
    }

    /// Runs `change` under the lock, and wakes the affected tasks after releasing it, because a waker can run any code.
    fn change<T>(&self, change: impl FnOnce(&mut State, &mut Vec<Waker>) -> T) -> T {
        let mut wakers = Vec::new();
        let answer = change(&mut self.lock(), &mut wakers);
        wakers.into_iter().for_each(Waker::wake);
        answer
    }

    /// Applies new link states, and resets the connections on links whose partition is of the reset kind.
    pub fn set_links(&self, links: &LinkStates) {
        self.change(|state, wakers| {
            state.links = links.clone();
            state
                .choked
                .retain(|(from, to)| links.link(*from, *to).largest.is_some());
            let reset: Vec<u64> = state
                .pipes
                .iter()
                .filter(|(_, pipe)| state.links.link(pipe.from, pipe.to).cut == Some(Cut::Reset))
                .map(|(number, _)| *number)
                .collect();
            for number in reset {
                state.sever(number, wakers);
            }
        });
    }

    /// Advances time to `now`, and delivers everything that is due.
    pub fn tick(&self, now: u64) {
        let fabric = self.clone();
        let opened = self.change(|state, wakers| {
            state.now = now;
            state.deliver(wakers);
            state.advance_connects(&fabric, wakers)
        });
        for (waiting, end) in opened {
            // The dialer may have given up. Dropping its end then notifies the other side.
            drop(waiting.send(end));
        }
    }

    /// Takes a host down. Call this before dropping the software that runs on it.
    pub fn crash_host(&self, host: usize, crash_kind: HostCrash) {
        let dropped = self.change(|state, wakers| {
            if crash_kind == HostCrash::Machine {
                state.off.insert(host);
            }
            let theirs = |pipe: &Pipe| pipe.from == host || pipe.to == host;
            let numbers: Vec<u64> = state
                .pipes
                .iter()
                .filter(|(_, pipe)| theirs(pipe))
                .map(|(number, _)| *number)
                .collect();
            for number in numbers {
                state.leave(number, host, crash_kind, wakers);
            }
            state
                .pending_connects
                .retain(|attempt| attempt.from != host);
            let gone: Vec<String> = state
                .listeners
                .iter()
                .filter(|(_, listener)| listener.host == host)
                .map(|(address, _)| address.clone())
                .collect();
            let gone = gone.iter().filter_map(|one| state.listeners.remove(one));
            gone.collect::<Vec<Listener>>()
        });
        drop(dropped);
    }

    /// Whether the host has received data or a connection, or room to send, since the last call.
    pub fn take_news(&self, host: usize) -> bool {
        self.lock().reached.remove(&host)
    }

    /// For each link that was given a size limit, the time at which it first dropped an oversized packet.
    pub fn first_losses(&self) -> Vec<u64> {
        self.lock().first_losses.clone()
    }

    /// Marks a machine as powered on.
    pub fn power_on(&self, host: usize) {
        self.lock().off.remove(&host);
    }

    /// The number of writes from one member to another so far, and their bytes.
    pub fn sent_among_members(&self) -> (u64, u64) {
        self.lock().sent_among_members
    }

    pub(super) fn listen(&self, host: usize, address: &str) -> io::Result<Listening> {
        let mut state = self.lock();
        if state.listeners.contains_key(address) {
            return Err(io::ErrorKind::AddrInUse.into());
        }
        let listener = Listener {
            host,
            ..Listener::default()
        };
        state.listeners.insert(address.to_owned(), listener);
        Ok(Listening::new(self.clone(), address.to_owned()))
    }

    pub(super) fn accept(&self, address: &str, waker: &Waker) -> Option<io::Result<End>> {
        let mut state = self.lock();
        let Some(listener) = state.listeners.get_mut(address) else {
            return Some(Err(io::ErrorKind::NotConnected.into()));
        };
        let end = listener.queue.pop_front();
        if end.is_none() {
            listener.waker = Some(waker.clone());
        }
        end.map(Ok)
    }

    pub(super) fn unlisten(&self, address: &str) {
        let gone = self.lock().listeners.remove(address);
        drop(gone);
    }

    /// How long `from` takes to look up the name of `to`.
    pub(super) fn lookup_ms(&self, from: usize, to: usize) -> u64 {
        self.lock().links.link(from, to).lookup_ms
    }

    pub(super) fn connect(
        &self,
        from: usize,
        to: usize,
        address: &str,
    ) -> oneshot::Receiver<io::Result<End>> {
        let (waiting, answer) = oneshot::channel();
        let mut state = self.lock();
        let due = state.now + state.delay(from, to);
        state.pending_connects.push(PendingConnect {
            from,
            to,
            address: address.to_owned(),
            due,
            attempts: 0,
            answer: None,
            waiting,
        });
        answer
    }

    /// Accepts as much of `bytes` as fits. `None` means that the writer must wait.
    pub(super) fn write(
        &self,
        number: u64,
        bytes: &[u8],
        waker: &Waker,
    ) -> Option<io::Result<usize>> {
        let mut guard = self.lock();
        let state = &mut *guard;
        let Some(pipe) = state.pipes.get_mut(&number) else {
            return Some(Err(io::ErrorKind::NotConnected.into()));
        };
        if let Some(kind) = pipe.broken {
            return Some(Err(kind.into()));
        }
        let count = bytes.len().min(pipe.window()).min(state.piece_bytes_max);
        if count == 0 && !bytes.is_empty() {
            pipe.writer = Some(waker.clone());
            return None;
        }
        let bytes = bytes.get(..count).unwrap_or_default();
        // For traffic between members, trace only the length. That traffic includes tables with RocksDB's random
        // database ID, which differs between runs. The Raft log and client traffic are traced byte for byte.
        let among_members = pipe.from != 0 && pipe.to != 0;
        let is_hidden = pipe.to == 0 && !state.traces_responses;
        let traced = if is_hidden { &[][..] } else { bytes };
        let seen = if among_members { &[][..] } else { traced };
        let length = u64::try_from(traced.len()).unwrap_or(u64::MAX);
        state
            .trace
            .bytes(state.now, number ^ length.rotate_left(32), seen);
        if among_members {
            state.sent_among_members.0 += 1;
            state.sent_among_members.1 += length;
        }
        state.send(number, Payload::Bytes(Bytes::copy_from_slice(bytes)));
        Some(Ok(count))
    }

    pub(super) fn read(
        &self,
        number: u64,
        buffer: &mut tokio::io::ReadBuf<'_>,
        waker: &Waker,
    ) -> Option<io::Result<()>> {
        self.change(|state, wakers| {
            let Some(pipe) = state.pipes.get_mut(&number) else {
                return Some(Err(io::ErrorKind::NotConnected.into()));
            };
            let answer = pipe.read(buffer);
            if answer.is_none() {
                pipe.reader = Some(waker.clone());
            } else if pipe.window() > 0 {
                state
                    .reached
                    .extend(pipe.writer.as_ref().map(|_| pipe.from));
                wakers.extend(pipe.writer.take());
            }
            answer
        })
    }

    /// Shuts down the sending side of a pipe.
    pub(super) fn finish(&self, number: u64) {
        let mut state = self.lock();
        let state = &mut *state;
        if let Some(pipe) = state.pipes.get_mut(&number)
            && !pipe.sender_gone
        {
            pipe.sender_gone = true;
            if pipe.broken.is_none() {
                state.send(number, Payload::Fin);
            }
        }
    }

    /// Closes both directions of a connection when one of its endpoints is dropped.
    pub(super) fn close(&self, writes: u64, reads: u64) {
        self.finish(writes);
        let mut state = self.lock();
        let state = &mut *state;
        if let Some(pipe) = state.pipes.get_mut(&reads) {
            pipe.receiver_gone = true;
        }
        state.tidy(writes);
        state.tidy(reads);
    }
}

impl State {
    /// Draws the delay of one chunk of data on this link.
    pub(super) fn delay(&mut self, from: usize, to: usize) -> u64 {
        let base = self.random.random_range(self.latency_us.clone());
        let link = self.links.link(from, to);
        base + self.extra(&link)
    }

    /// The additional delay that the link's faults cause.
    fn extra(&mut self, link: &LinkState) -> u64 {
        let mut extra = link.delay_ms * 1000;
        if link.jitter_ms > 0 {
            extra += self.random.random_range(0..=link.jitter_ms * 1000);
        }
        // Reordering is modeled as a delay, because the receiver's kernel holds back the chunks that overtook this one.
        // The application sees no reordering, but all later chunks are delayed too.
        let overtaken = link.reorder_per_mille;
        if overtaken > 0 && self.random.random_range(0..1000) < overtaken {
            extra += self.random.random_range(OVERTAKEN_US);
        }
        extra
    }

    /// Whether a chunk of this size is lost.
    pub(super) fn loses(&mut self, link: &LinkState, bytes: usize) -> bool {
        link.cut == Some(Cut::Drop)
            || link.largest.is_some_and(|largest| bytes > largest)
            || (link.loss_per_mille > 0 && self.random.random_range(0..1000) < link.loss_per_mille)
    }

    pub(super) fn send(&mut self, number: u64, payload: Payload) {
        let Some((from, to)) = self.pipes.get(&number).map(|pipe| (pipe.from, pipe.to)) else {
            return;
        };
        let delay = self.delay(from, to);
        if let Some(pipe) = self.pipes.get_mut(&number) {
            pipe.send(delay, payload);
            self.busy.insert(number);
        }
        self.transmit(number);
    }

    fn transmit(&mut self, number: u64) {
        if let Some(pipe) = self.pipes.get_mut(&number) {
            let rate = self.links.link(pipe.from, pipe.to).rate;
            let free_at = self.free_at.entry((pipe.from, pipe.to)).or_default();
            pipe.transmit(self.now, rate, free_at);
        }
    }

    fn deliver(&mut self, wakers: &mut Vec<Waker>) {
        // During a partition, hundreds of pipes wait for their next retransmission.
        let has_work = |it: &u64| !self.pipes.get(it).is_some_and(|it| it.only_waits(self.now));
        for number in Vec::from_iter(self.busy.iter().copied().filter(has_work)) {
            self.transmit(number);
            self.deliver_one(number, wakers);
        }
    }

    fn deliver_one(&mut self, number: u64, wakers: &mut Vec<Waker>) {
        let now = self.now;
        while let Some(pipe) = self.pipes.get(&number) {
            let (from, to) = (pipe.from, pipe.to);
            let Some(bytes) = pipe.due(now).map(Payload::len) else {
                break;
            };
            let link = self.links.link_for_connection(from, to, pipe.dialler);
            let back = self.links.link_for_connection(to, from, pipe.dialler);
            let silent = self.off.contains(&to) || self.off.contains(&from);
            let lost = silent || self.loses(&link, bytes);
            if link.largest.is_some_and(|it| bytes > it) && self.choked.insert((from, to)) {
                self.first_losses.push(now);
            }
            let heard = back.cut != Some(Cut::Drop);
            let Some(pipe) = self.pipes.get_mut(&number) else {
                break;
            };
            if lost {
                pipe.retransmit(now);
                break;
            }
            if pipe.forgotten {
                // The receiver has restarted, and no longer knows this connection.
                self.sever(number, wakers);
                break;
            }
            pipe.arrive(heard);
            self.reached.insert(to);
            self.reached.extend(pipe.writer.as_ref().map(|_| from));
            wakers.extend(pipe.reader.take());
            if pipe.window() > 0 {
                wakers.extend(pipe.writer.take());
            }
            if let Some(kind) = pipe.broken {
                // A reset breaks both directions.
                let back = pipe.back;
                if let Some(back) = self.pipes.get_mut(&back) {
                    back.sever(kind);
                    wakers.extend(back.wakers());
                }
            }
        }
        let Some(pipe) = self.pipes.get_mut(&number) else {
            self.busy.remove(&number);
            return;
        };
        let back = || {
            self.links
                .link_for_connection(pipe.to, pipe.from, pipe.dialler)
        };
        if pipe.lags() && back().cut != Some(Cut::Drop) {
            pipe.acknowledge();
            self.reached.insert(pipe.from);
            wakers.extend(pipe.writer.take());
        }
        if pipe.is_idle() {
            self.busy.remove(&number);
        }
        self.tidy(number);
    }

    /// Resets both directions of a connection at once.
    fn sever(&mut self, number: u64, wakers: &mut Vec<Waker>) {
        let back = self.pipes.get(&number).map(|pipe| pipe.back);
        for number in [Some(number), back].into_iter().flatten() {
            if let Some(pipe) = self.pipes.get_mut(&number) {
                pipe.sever(io::ErrorKind::ConnectionReset);
                self.reached.insert(pipe.to);
                wakers.extend(pipe.wakers());
            }
            self.tidy(number);
        }
    }

    /// Updates a pipe that has one end on a host that goes down.
    fn leave(&mut self, number: u64, host: usize, crash_kind: HostCrash, wakers: &mut Vec<Waker>) {
        let Some(pipe) = self.pipes.get_mut(&number) else {
            return;
        };
        if pipe.from == host {
            let alive = !pipe.sender_gone && pipe.broken.is_none();
            pipe.sender_gone = true;
            match crash_kind {
                // Data that was already sent arrives before the reset, unless it is lost.
                HostCrash::Process if alive => self.send(number, Payload::Reset),
                HostCrash::Process => {}
                HostCrash::Machine => pipe.vanish(),
            }
        } else {
            pipe.receiver_gone = true;
            pipe.forgotten = true;
            wakers.extend(pipe.reader.take());
        }
    }

    pub(super) fn tidy(&mut self, number: u64) {
        let over = self.pipes.get(&number).is_some_and(|pipe| {
            pipe.is_over() || (pipe.broken.is_some() && pipe.sender_gone && pipe.receiver_gone)
        });
        if over {
            self.pipes.remove(&number);
            self.busy.remove(&number);
        }
    }
}
