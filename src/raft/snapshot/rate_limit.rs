//! Limits a transfer's throughput, so that a snapshot or a backup leaves enough disk, network and
//! CPU capacity for clients.

use std::time::Duration;
use tokio::time::Instant;

/// Maximum burst after a pause, however long the pause was.
const BURST_BYTES: u64 = 4 << 20;

pub struct RateLimit {
    bytes_per_second: u64,
    /// When the next bytes may be sent.
    due: Instant,
}

impl RateLimit {
    pub fn new(bytes_per_second: u64, now: Instant) -> Self {
        Self {
            bytes_per_second,
            due: now,
        }
    }

    /// Records that `bytes` were sent, and returns when more may be sent.
    pub fn sent(&mut self, bytes: u64, now: Instant) -> Instant {
        // After a stall, the transfer may catch up by only one burst.
        let earliest = now.checked_sub(self.cost(BURST_BYTES)).unwrap_or(now);
        self.due = self.due.max(earliest) + self.cost(bytes);
        self.due
    }

    fn cost(&self, bytes: u64) -> Duration {
        Duration::from_secs_f64(bytes as f64 / self.bytes_per_second as f64)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn burst_after_a_stall_is_limited() {
        let start = Instant::now();
        let second = Duration::from_secs(1);
        let mut limit = RateLimit::new(1 << 20, start);
        assert_eq!(limit.sent(1 << 20, start), start + second);
        assert_eq!(limit.sent(1 << 20, start + second), start + 2 * second);
        // A pause of one minute earns only the burst, which is worth four seconds.
        let late = start + 60 * second;
        for _ in 0..4 {
            assert!(limit.sent(1 << 20, late) <= late);
        }
        assert_eq!(limit.sent(1 << 20, late), late + second);
    }
}
