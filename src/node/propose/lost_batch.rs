//! Remembers that a batch was lost with its connection, until the link has proven itself again. Meanwhile, batches are
//! sent one at a time.
//!
//! A link that loses large packets seems to work after each dial, until the next large batch blocks the connection. If
//! more batches were sent behind that one, their outcome would stay unknown too.

use std::time::Duration;
use tokio::time::Instant;

/// A batch of this size fills a jumbo frame.
pub(super) const PACKET_BYTES_MAX: usize = 9000;
/// A loss is forgotten after this long. Otherwise only the delivery of a large enough batch would clear it, and clients
/// may never send one.
const REMEMBERED_FOR: Duration = Duration::from_secs(30);
/// How long a batch waits for its turn before it checks the leader and its callers again.
pub(super) const TURN_WAIT: Duration = Duration::from_millis(100);

#[derive(Default)]
pub(super) struct LostBatch(Option<Loss>);

#[derive(Clone, Copy)]
struct Loss {
    term: u64,
    bytes: usize,
    at: Instant,
}

impl LostBatch {
    /// Whether batches for the leader of this term must go one at a time.
    pub(super) fn is_recent(&self, term: u64, now: Instant) -> bool {
        self.0
            .is_some_and(|it| it.term == term && now - it.at < REMEMBERED_FOR)
    }

    pub(super) fn note_loss(&mut self, term: u64, bytes: usize, now: Instant) {
        // Keep the largest size lost, because the small batches behind a large one fail with it.
        let earlier = self.0.filter(|_| self.is_recent(term, now));
        self.0 = Some(Loss {
            term,
            bytes: bytes.max(earlier.map_or(0, |it| it.bytes)),
            at: now,
        });
    }

    pub(super) fn note_delivery(&mut self, bytes: usize) {
        self.0.take_if(|it| bytes >= it.bytes.min(PACKET_BYTES_MAX));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn loss_counts_until_as_large_a_packet_arrives_or_the_leader_changes() {
        let now = Instant::now();
        for (lost, proof) in [(2000, 2000), (60_000, PACKET_BYTES_MAX)] {
            let mut batch = LostBatch::default();
            assert!(!batch.is_recent(7, now));
            batch.note_loss(7, lost, now);
            batch.note_loss(7, 100, now);
            batch.note_delivery(proof - 1);
            assert!(batch.is_recent(7, now));
            assert!(!batch.is_recent(8, now) && !batch.is_recent(7, now + REMEMBERED_FOR));
            batch.note_delivery(proof);
            assert!(!batch.is_recent(7, now));
        }
    }
}
