//! One direction of one connection between its two sockets: the bytes in flight, and when they arrive.
//!
//! A proxy reads a stream, not packets, so it treats the result of one read, a *chunk*, as one write by the sender:
//!
//! * **Latency and jitter** delay a chunk. As in TCP, no chunk overtakes another.
//! * **Loss** applies to each of the packets that would carry a chunk. Lost packets are resent after 200 ms, which is
//!   TCP's minimum timeout on Linux, then after 400 ms, and so on. Until then, the chunk and all later ones wait. Real
//!   TCP is often quicker if enough packets follow, because their acknowledgments trigger a fast retransmit.
//! * **A rate-limited link** transmits one chunk at a time across all of its connections, and buffers at most a quarter
//!   of a second of data from its sender.
//! * **An MTU black hole** drops an oversized chunk and everything after it, because the sender would retransmit that
//!   chunk forever.
//!
//! Nothing here waits or does I/O. The time is passed as an argument.

use super::link_state::{Cut, LinkState};
use super::network_conditions::SharedLink;
use rand::RngExt;
use std::collections::VecDeque;
use std::time::Duration;
use tokio::time::Instant;

/// The payload of a TCP packet on Ethernet.
const PACKET_BYTES: usize = 1448;
const RETRANSMISSION_TIMEOUT: Duration = Duration::from_millis(200);
/// After this many retransmissions a packet gets through anyway, a few minutes late. A link that delivers nothing is
/// modeled as a partition instead.
const RETRANSMISSIONS_MAX: u32 = 9;
/// The maximum bytes buffered on a link with latency. A link without latency buffers only one read.
const HELD_BYTES_MAX: usize = 4 << 20;
/// A rate-limited link buffers as much data as it transmits in this time.
const QUEUE: Duration = Duration::from_millis(250);
/// The read size on a rate-limited link, and so also its minimum buffer. Small reads let several connections take
/// turns.
const RATE_LIMITED_READ_BYTES: usize = 16 << 10;

/// The bytes in flight in one direction of a connection.
#[derive(Debug, Default)]
pub struct Wire {
    /// The chunks with their arrival times, which never decrease.
    held: VecDeque<(Instant, Vec<u8>)>,
    held_bytes: usize,
    /// The bytes of the first chunk that are already delivered.
    front_done: usize,
    /// Bytes were dropped, so the stream stays broken even if the link heals.
    lost: bool,
    /// The size of the first chunk that was too large to get through, if any.
    wedged: Option<usize>,
}

impl Wire {
    pub fn is_empty(&self) -> bool {
        self.held.is_empty()
    }

    /// Records that the end of the stream was dropped.
    pub fn lose(&mut self) {
        self.lost = true;
    }

    /// Whether bytes were dropped.
    pub fn has_lost(&self) -> bool {
        self.lost
    }

    /// When the next chunk arrives.
    pub fn due(&self) -> Option<Instant> {
        self.held.front().map(|(due, _)| *due)
    }

    /// The undelivered part of the next chunk.
    pub fn front(&self) -> &[u8] {
        let front = self.held.front();
        front
            .and_then(|(_, chunk)| chunk.get(self.front_done..))
            .unwrap_or_default()
    }

    /// Records that `count` more bytes of the next chunk were delivered.
    pub fn arrived(&mut self, count: usize) {
        self.front_done += count;
        if self.front().is_empty()
            && let Some((_, chunk)) = self.held.pop_front()
        {
            self.held_bytes -= chunk.len();
            self.front_done = 0;
        }
    }

    /// The maximum number of bytes to read from the sender now. 0 means that the sender must wait.
    pub fn read_limit(&self, quality: &LinkState) -> usize {
        let bound = match quality.rate {
            _ if self.lost => HELD_BYTES_MAX,
            None if quality.delay_ms == 0 && quality.jitter_ms == 0 => 1,
            None => HELD_BYTES_MAX,
            Some(rate) => {
                let queue = QUEUE + Duration::from_millis(quality.delay_ms + quality.jitter_ms);
                let bytes = u128::from(rate) * queue.as_millis() / 1000;
                usize::try_from(bytes)
                    .unwrap_or(usize::MAX)
                    .clamp(1, HELD_BYTES_MAX)
            }
        };
        if self.held_bytes >= bound {
            return 0;
        }
        match (quality.rate, quality.largest) {
            (None, _) => usize::MAX,
            // Read enough to detect an oversized chunk.
            (Some(_), Some(largest)) => RATE_LIMITED_READ_BYTES.max(largest + 1),
            (Some(_), None) => RATE_LIMITED_READ_BYTES,
        }
    }

    /// Schedules a chunk's arrival, or drops it.
    pub fn carry(
        &mut self,
        chunk: &[u8],
        now: Instant,
        quality: &LinkState,
        link: &mut SharedLink,
    ) {
        if quality.largest.is_some_and(|most| chunk.len() > most) {
            self.wedged.get_or_insert(chunk.len());
        }
        if self.lost || self.wedged.is_some() || quality.cut == Some(Cut::Drop) {
            self.lost = true;
            return;
        }
        let mut due = now;
        if let Some(rate) = quality.rate {
            let start = link.busy_until.map_or(now, |until| until.max(now));
            due = start + transmission(chunk.len(), rate);
            link.busy_until = Some(due);
        }
        due += Duration::from_millis(quality.delay_ms);
        if quality.jitter_ms > 0 {
            let most = quality.jitter_ms.saturating_mul(1000);
            due += Duration::from_micros(link.rng.random_range(0..=most));
        }
        due += retransmissions(chunk.len(), quality.loss_per_mille, link);
        // A stalled chunk also stalls the later ones.
        let last = self.held.back().map(|(due, _)| *due);
        due = last.map_or(due, |last| due.max(last));
        self.held_bytes += chunk.len();
        self.held.push_back((due, chunk.to_vec()));
    }

    /// Applies a new link state to the chunks in flight.
    pub fn apply_state(&mut self, now: Instant, quality: &LinkState) {
        if quality.cut == Some(Cut::Drop) {
            // The cut also drops the chunks in flight.
            self.lost |= !self.held.is_empty();
            self.discard();
            return;
        }
        // Chunks in flight wait no longer than a new chunk would, so healing ends every stall.
        let limit = now + Duration::from_millis(quality.delay_ms + quality.jitter_ms);
        for (due, _) in &mut self.held {
            *due = (*due).min(limit);
        }
    }

    /// Whether the link works again after the stream has lost bytes. New bytes would then arrive with a gap before
    /// them.
    pub fn has_hole(&self, quality: &LinkState) -> bool {
        let wedged = match (self.wedged, quality.largest) {
            (Some(size), Some(largest)) => size > largest,
            _ => false,
        };
        self.lost && !wedged && quality.cut != Some(Cut::Drop)
    }

    /// Drops the chunks in flight, such as when the receiver is gone.
    pub fn discard(&mut self) {
        self.held.clear();
        self.held_bytes = 0;
        self.front_done = 0;
    }
}

fn transmission(bytes: usize, rate: u64) -> Duration {
    let micros = (bytes as u64).saturating_mul(1_000_000) / rate.max(1);
    Duration::from_micros(micros)
}

/// How long a chunk waits for its lost packets. They are all resent together, after a timeout that doubles each round.
fn retransmissions(bytes: usize, loss_per_mille: u64, link: &mut SharedLink) -> Duration {
    let mut missing = bytes.div_ceil(PACKET_BYTES);
    let mut stall = Duration::ZERO;
    for attempt in 0..=RETRANSMISSIONS_MAX {
        let draws = 0..missing;
        missing = draws
            .filter(|_| link.rng.random_range(0..1000) < loss_per_mille)
            .count();
        if missing == 0 {
            break;
        }
        stall += RETRANSMISSION_TIMEOUT * 2_u32.pow(attempt);
    }
    stall
}

#[cfg(test)]
mod tests {
    use super::*;

    fn carried(quality: &LinkState, sizes: &[usize]) -> (Wire, Vec<Duration>) {
        let (mut wire, mut link) = (Wire::default(), SharedLink::new(7));
        let now = Instant::now();
        for size in sizes {
            wire.carry(&vec![0; *size], now, quality, &mut link);
        }
        let due = wire.held.iter().map(|(due, _)| *due - now).collect();
        (wire, due)
    }

    const MS: Duration = Duration::from_millis(1);

    #[test]
    fn jitter_delays_chunks_within_its_bounds_without_reordering() {
        let quality = LinkState {
            delay_ms: 20,
            jitter_ms: 50,
            ..LinkState::default()
        };
        let (_, due) = carried(&quality, &[1; 100]);
        assert!(due.is_sorted());
        assert!(due[0] >= 20 * MS);
        assert!(due[0] < due[99]);
        assert!(due[99] <= 70 * MS);
        assert_eq!(
            due,
            carried(&quality, &[1; 100]).1,
            "the same seed gives the same delays"
        );
    }

    #[test]
    fn lost_packet_stalls_all_later_chunks() {
        let loss = |loss_per_mille| LinkState {
            loss_per_mille,
            ..LinkState::default()
        };
        let (_, due) = carried(&loss(30), &[100; 200]);
        let first = due.iter().position(|due| !due.is_zero()).unwrap();
        assert!(first > 0);
        assert!(due[first..].iter().all(|due| *due >= 200 * MS));
        // A large chunk has many packets, so it rarely arrives complete on the first attempt.
        let (_, due) = carried(&loss(30), &[1 << 20]);
        assert!(due[0] >= 200 * MS);
        let (_, due) = carried(&loss(1000), &[1]);
        assert_eq!(due[0], 200 * MS * 1023);
        let (_, due) = carried(&loss(0), &[1 << 20]);
        assert_eq!(due[0], Duration::ZERO);
    }

    #[test]
    fn rate_limit_serializes_chunks_and_applies_backpressure() {
        let quality = LinkState {
            rate: Some(1000),
            ..LinkState::default()
        };
        let (wire, due) = carried(&quality, &[100, 200]);
        assert_eq!(due, [100 * MS, 300 * MS]);
        assert_eq!(wire.read_limit(&quality), 0);
        let (wire, _) = carried(&quality, &[100]);
        assert_eq!(wire.read_limit(&quality), RATE_LIMITED_READ_BYTES);
    }

    #[test]
    fn oversized_chunk_drops_everything_after_it() {
        let short = LinkState {
            largest: Some(500),
            ..LinkState::default()
        };
        let (mut wire, due) = carried(&short, &[500, 501, 1]);
        assert_eq!(due.len(), 1);
        assert!(wire.has_lost() && !wire.has_hole(&short));
        // Once the size limit allows the dropped chunk, new bytes would arrive with a gap before them.
        let wider = LinkState {
            largest: Some(501),
            ..LinkState::default()
        };
        assert!(wire.has_hole(&wider) && wire.has_hole(&LinkState::default()));
        wire.arrived(500);
        assert!(wire.is_empty());
    }

    #[test]
    fn link_state_change_applies_to_chunks_in_flight() {
        let slow = LinkState {
            delay_ms: 60_000,
            ..LinkState::default()
        };
        let now = Instant::now();
        let (mut wire, _) = carried(&slow, &[10, 10]);
        wire.apply_state(now, &LinkState::default());
        assert_eq!(wire.due(), Some(now));
        wire.apply_state(now, &LinkState::cut(Cut::Drop));
        assert!(wire.is_empty() && wire.has_hole(&LinkState::default()));
        assert!(!wire.has_hole(&LinkState::cut(Cut::Drop)));
    }
}
