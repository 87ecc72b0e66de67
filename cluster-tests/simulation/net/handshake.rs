//! The TCP handshake. It needs both directions, and the dialer retries if it gets no response.

use super::fabric::{Fabric, State};
use super::pipe::{Payload, Pipe};
use super::stream::End;
use lab_runs::cluster::link_state::Cut;
use std::collections::VecDeque;
use std::io;
use std::task::Waker;
use tokio::sync::oneshot;

/// Linux retransmits a SYN after one second, and doubles the delay each time.
const SYN_US: u64 = 1_000_000;
/// The maximum number of connections that wait to be accepted.
const BACKLOG: usize = 128;

/// A connection attempt in progress.
#[derive(Debug)]
pub(super) struct PendingConnect {
    pub(super) from: usize,
    pub(super) to: usize,
    pub(super) address: String,
    pub(super) due: u64,
    pub(super) attempts: u32,
    /// The response, once it is on its way back to the dialer.
    pub(super) answer: Option<io::Result<(u64, u64)>>,
    pub(super) waiting: oneshot::Sender<io::Result<End>>,
}

#[derive(Debug, Default)]
pub(super) struct Listener {
    pub(super) host: usize,
    pub(super) queue: VecDeque<End>,
    pub(super) waker: Option<Waker>,
}

impl State {
    /// Advances the connection attempts. Returns those that have succeeded or failed.
    #[allow(
        clippy::type_complexity,
        reason = "pairs of a waiting dialer and its result"
    )]
    pub(super) fn advance_connects(
        &mut self,
        fabric: &Fabric,
        wakers: &mut Vec<Waker>,
    ) -> Vec<(oneshot::Sender<io::Result<End>>, io::Result<End>)> {
        let mut finished = Vec::new();
        let pending_connects = std::mem::take(&mut self.pending_connects);
        for mut attempt in pending_connects {
            if attempt.waiting.is_closed() {
                if let Some(Ok((reads, writes))) = attempt.answer {
                    self.give_up(reads, writes);
                }
                continue;
            }
            if attempt.due > self.now {
                self.pending_connects.push(attempt);
                continue;
            }
            let there = self
                .links
                .link_for_connection(attempt.from, attempt.to, attempt.from);
            let back = self
                .links
                .link_for_connection(attempt.to, attempt.from, attempt.from);
            let refused = [&there, &back]
                .into_iter()
                .any(|link| matches!(link.cut, Some(Cut::Reset | Cut::NewRefused)));
            let silent = self.off.contains(&attempt.to) || self.off.contains(&attempt.from);
            // A handshake needs both directions.
            let hangs = silent
                || there.cut == Some(Cut::NewOnly)
                || back.cut == Some(Cut::NewOnly)
                || self.loses(&there, 0)
                || self.loses(&back, 0);
            if hangs {
                // Retry later. If the dialer stops waiting first, `give_up` closes any half-open connection.
                attempt.due = self.now + (SYN_US << attempt.attempts.min(5));
                attempt.attempts += 1;
                self.pending_connects.push(attempt);
                continue;
            }
            self.reached.extend([attempt.from, attempt.to]);
            match attempt.answer.take() {
                Some(answer) => {
                    let peer = attempt.address.clone();
                    let end =
                        answer.map(|(reads, writes)| End::new(fabric.clone(), reads, writes, peer));
                    finished.push((attempt.waiting, end));
                }
                None => {
                    attempt.answer = Some(if refused {
                        Err(io::ErrorKind::ConnectionRefused.into())
                    } else {
                        self.open(fabric, &attempt, wakers)
                    });
                    attempt.due = self.now + self.delay(attempt.to, attempt.from);
                    self.pending_connects.push(attempt);
                }
            }
        }
        finished
    }

    /// Closes a half-open connection: the listening host has accepted it, but the dialer has given up.
    fn give_up(&mut self, reads: u64, writes: u64) {
        if let Some(pipe) = self.pipes.get_mut(&reads) {
            pipe.receiver_gone = true;
        }
        if let Some(pipe) = self.pipes.get_mut(&writes) {
            pipe.sender_gone = true;
            self.send(writes, Payload::Fin);
        }
        self.tidy(reads);
    }

    /// The listening host's side of a handshake. Returns the pipes that the dialer reads from and writes to.
    fn open(
        &mut self,
        fabric: &Fabric,
        attempt: &PendingConnect,
        wakers: &mut Vec<Waker>,
    ) -> io::Result<(u64, u64)> {
        let listener = self.listeners.get_mut(&attempt.address);
        let Some(listener) = listener.filter(|listener| listener.queue.len() < BACKLOG) else {
            return Err(io::ErrorKind::ConnectionRefused.into());
        };
        let (writes, reads) = (self.next, self.next + 1);
        self.next += 2;
        self.pipes.insert(
            writes,
            Pipe::new(attempt.from, attempt.to, attempt.from, reads),
        );
        self.pipes.insert(
            reads,
            Pipe::new(attempt.to, attempt.from, attempt.from, writes),
        );
        let peer = format!("10.0.0.{}:{}", attempt.from, 40_000 + writes % 20_000);
        let end = End::new(fabric.clone(), writes, reads, peer);
        listener.queue.push_back(end);
        wakers.extend(listener.waker.take());
        Ok((reads, writes))
    }
}
