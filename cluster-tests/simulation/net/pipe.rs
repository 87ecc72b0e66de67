//! One direction of a connection. It delivers bytes in order, like TCP.

use bytes::{Buf, Bytes};
use std::collections::VecDeque;
use std::io;
use std::task::Waker;

/// The limit on bytes in flight and unread, at which the sender blocks. It models the socket buffers of both ends.
pub(super) const WINDOW_BYTES: usize = 256 << 10;
/// The first retransmission timeout. As on Linux, it doubles with each attempt.
const RETRANSMIT_US: u64 = 200_000;
const RETRANSMIT_MAX_US: u64 = 10_000_000;

/// A rate-limited link carries packets of this size, so that its connections take turns.
const PACKET_BYTES: usize = 1448;
/// A rate-limited link queues as much data as it can send in this time, like the proxies used with real processes.
/// Further data waits in the senders' socket buffers.
const QUEUE_US: u64 = 250_000;

/// The contents of one chunk in flight.
#[derive(Debug)]
pub(super) enum Payload {
    Bytes(Bytes),
    /// The end of the stream.
    Fin,
    /// A connection reset.
    Reset,
}

impl Payload {
    pub(super) fn len(&self) -> usize {
        match self {
            Self::Bytes(bytes) => bytes.len(),
            Self::Fin | Self::Reset => 0,
        }
    }
}

/// Data in flight, and when it is due to arrive.
#[derive(Debug)]
pub(super) struct Piece {
    pub(super) due: u64,
    pub(super) payload: Payload,
}

/// One direction of a connection. All times are simulated microseconds.
#[derive(Debug)]
pub(super) struct Pipe {
    pub(super) from: usize,
    pub(super) to: usize,
    /// The end that opened the connection.
    pub(super) dialler: usize,
    /// The pipe for the opposite direction.
    pub(super) back: u64,
    /// Data that waits in the socket buffer for a rate-limited link, with the delay that it will have once it is sent.
    unsent: VecDeque<(u64, Payload)>,
    in_flight: VecDeque<Piece>,
    /// The total bytes in `unsent` and `in_flight`.
    way_bytes: usize,
    ready: VecDeque<Bytes>,
    ready_bytes: usize,
    /// Bytes that have arrived but aren't acknowledged, because the reverse direction is cut.
    unacknowledged: usize,
    /// When this connection's last packet leaves the queue of a rate-limited link.
    free_at: u64,
    attempts: u32,
    finished: bool,
    /// The error that broke the connection.
    pub(super) broken: Option<io::ErrorKind>,
    /// The sending end has been dropped or shut down.
    pub(super) sender_gone: bool,
    pub(super) receiver_gone: bool,
    /// The receiver went down, and no longer knows this connection.
    pub(super) forgotten: bool,
    pub(super) reader: Option<Waker>,
    pub(super) writer: Option<Waker>,
}

impl Pipe {
    pub(super) fn new(from: usize, to: usize, dialler: usize, back: u64) -> Self {
        Self {
            from,
            to,
            dialler,
            back,
            unsent: VecDeque::new(),
            in_flight: VecDeque::new(),
            way_bytes: 0,
            ready: VecDeque::new(),
            ready_bytes: 0,
            unacknowledged: 0,
            free_at: 0,
            attempts: 0,
            finished: false,
            broken: None,
            sender_gone: false,
            receiver_gone: false,
            forgotten: false,
            reader: None,
            writer: None,
        }
    }

    /// How many bytes can be sent now.
    pub(super) fn window(&self) -> usize {
        WINDOW_BYTES.saturating_sub(self.way_bytes + self.ready_bytes + self.unacknowledged)
    }

    /// Queues a piece that will be in flight for `delay` once it is [transmitted](Self::transmit).
    pub(super) fn send(&mut self, delay: u64, payload: Payload) {
        self.way_bytes += payload.len();
        self.unsent.push_back((delay, payload));
    }

    /// Moves as much data onto the link as it accepts now. The link carries `rate` bytes a second, and is busy with the
    /// packets of all its connections until `link_free_at`.
    ///
    /// This connection can add a packet only if its previous one leaves the link's queue within `QUEUE_US` from now.
    pub(super) fn transmit(&mut self, now: u64, rate: Option<u64>, link_free_at: &mut u64) {
        while rate.is_none() || self.free_at <= now + QUEUE_US {
            let Some((delay, mut payload)) = self.unsent.pop_front() else {
                break;
            };
            let mut due = now + delay;
            if let Some(rate) = rate {
                if let Payload::Bytes(bytes) = &mut payload
                    && bytes.len() > PACKET_BYTES
                {
                    let rest = Payload::Bytes(bytes.split_off(PACKET_BYTES));
                    self.unsent.push_front((delay, rest));
                }
                let takes = payload.len() as u64 * 1_000_000 / rate.max(1);
                self.free_at = now.max(*link_free_at) + takes;
                *link_free_at = self.free_at;
                due = self.free_at + delay;
            }
            // TCP delivers in order, so a piece is never due before the previous one.
            let due = self.in_flight.back().map_or(due, |last| due.max(last.due));
            self.in_flight.push_back(Piece { due, payload });
        }
    }

    pub(super) fn is_idle(&self) -> bool {
        self.unsent.is_empty() && self.in_flight.is_empty() && self.unacknowledged == 0
    }

    /// Whether nothing can happen before its first piece is due.
    pub(super) fn only_waits(&self, now: u64) -> bool {
        self.unsent.is_empty()
            && !self.lags()
            && self.in_flight.front().is_some_and(|it| it.due > now)
    }

    /// The next piece, if it is due.
    pub(super) fn due(&self, now: u64) -> Option<&Payload> {
        let piece = self.in_flight.front().filter(|piece| piece.due <= now)?;
        Some(&piece.payload)
    }

    /// Schedules the retransmission of the lost first piece, with exponential backoff.
    pub(super) fn retransmit(&mut self, now: u64) {
        let wait = RETRANSMIT_US
            .saturating_mul(1 << self.attempts.min(16))
            .min(RETRANSMIT_MAX_US);
        self.attempts += 1;
        if let Some(piece) = self.in_flight.front_mut() {
            piece.due = now + wait;
        }
    }

    /// Delivers the first piece. `acknowledged` says whether the acknowledgment reaches the sender.
    pub(super) fn arrive(&mut self, acknowledged: bool) {
        self.attempts = 0;
        let Some(piece) = self.in_flight.pop_front() else {
            return;
        };
        self.way_bytes -= piece.payload.len();
        match piece.payload {
            // There is no reader any more.
            Payload::Bytes(_) if self.receiver_gone => {}
            Payload::Bytes(bytes) => {
                if !acknowledged {
                    self.unacknowledged += bytes.len();
                }
                self.ready_bytes += bytes.len();
                self.ready.push_back(bytes);
            }
            Payload::Fin => self.finished = true,
            Payload::Reset => self.broken = Some(io::ErrorKind::ConnectionReset),
        }
    }

    /// Acknowledges all delivered bytes, once the reverse direction is open again.
    pub(super) fn acknowledge(&mut self) {
        self.unacknowledged = 0;
    }

    pub(super) fn lags(&self) -> bool {
        self.unacknowledged > 0
    }

    /// Fills `buffer`. Success without any bytes means the end of the stream, and `None` means that nothing has
    /// arrived.
    pub(super) fn read(&mut self, buffer: &mut tokio::io::ReadBuf<'_>) -> Option<io::Result<()>> {
        if self.ready.is_empty() {
            if let Some(kind) = self.broken {
                return Some(Err(kind.into()));
            }
            return self.finished.then_some(Ok(()));
        }
        while let Some(front) = self.ready.front_mut() {
            let count = front.len().min(buffer.remaining());
            if count == 0 {
                break;
            }
            buffer.put_slice(front.get(..count).unwrap_or_default());
            front.advance(count);
            self.ready_bytes -= count;
            if front.is_empty() {
                self.ready.pop_front();
            }
        }
        Some(Ok(()))
    }

    /// Breaks the pipe, and discards all data that is in flight or unread.
    pub(super) fn sever(&mut self, kind: io::ErrorKind) {
        self.broken = Some(kind);
        self.vanish();
        self.ready.clear();
        (self.ready_bytes, self.unacknowledged) = (0, 0);
    }

    /// Silently discards the data in flight.
    pub(super) fn vanish(&mut self) {
        self.unsent.clear();
        self.in_flight.clear();
        self.way_bytes = 0;
    }

    /// Whether both ends are gone and nothing is in flight.
    pub(super) fn is_over(&self) -> bool {
        self.sender_gone && self.receiver_gone && self.is_idle()
    }

    pub(super) fn wakers(&mut self) -> impl Iterator<Item = Waker> {
        self.reader.take().into_iter().chain(self.writer.take())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// When the last byte of each connection arrives, in milliseconds, if all send at once over a link of 100 kB/s.
    fn arrivals_ms<const N: usize>(sizes: [usize; N]) -> [u64; N] {
        let mut pipes = sizes.map(|size| {
            let mut pipe = Pipe::new(1, 2, 1, 0);
            pipe.send(0, Payload::Bytes(vec![0; size].into()));
            pipe
        });
        let mut link_free_at = 0;
        for now in (0..5_000_000).step_by(1000) {
            for pipe in &mut pipes {
                pipe.transmit(now, Some(100_000), &mut link_free_at);
            }
        }
        pipes.map(|pipe| pipe.in_flight.back().unwrap().due / 1000)
    }

    #[test]
    fn connections_take_turns_on_a_low_bandwidth_link() {
        assert_eq!(arrivals_ms([200_000]), [2000]);
        let [first, second, small] = arrivals_ms([200_000, 200_000, 100]);
        assert!(first > 3500 && second > 3500, "{first} {second}");
        assert_eq!(first.max(second), 4001);
        assert!((250..300).contains(&small), "{small}");
    }
}
