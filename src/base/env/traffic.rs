//! Counts the bytes that cross connections.

use parking_lot::Mutex;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::{Relaxed, SeqCst};
use std::sync::{Arc, OnceLock};
use tokio::sync::Notify;
use tokio::time::Instant;

/// Bytes sent to one peer and received from it, over all connections.
#[derive(Debug, Default)]
pub struct Traffic {
    sent: AtomicU64,
    received: AtomicU64,
}

impl Traffic {
    pub fn sent(&self) -> u64 {
        self.sent.load(Relaxed)
    }

    pub fn received(&self) -> u64 {
        self.received.load(Relaxed)
    }
}

/// The bytes sent and received on one connection. If its peer is identified later, the earlier bytes are added to that
/// peer's totals then.
#[derive(Debug, Default)]
pub struct ConnectionTraffic {
    owner: OnceLock<Arc<Traffic>>,
    unowned: Traffic,
    sent: AtomicU64,
    received: AtomicU64,
    last_received: Mutex<Option<Instant>>,
    /// `arrival` is notified once `received` has reached this.
    awaited: AtomicU64,
    arrival: Notify,
}

impl ConnectionTraffic {
    pub fn of(owner: Arc<Traffic>) -> Self {
        Self {
            owner: OnceLock::from(owner),
            ..Self::default()
        }
    }

    /// Assigns this connection to a peer's totals, unless it is already assigned. Bytes that are transferred during
    /// this call might not be counted.
    pub fn belongs_to(&self, owner: impl FnOnce() -> Arc<Traffic>) {
        if self.owner.get().is_none() {
            let owner = self.owner.get_or_init(owner);
            owner.sent.fetch_add(self.unowned.sent(), Relaxed);
            owner.received.fetch_add(self.unowned.received(), Relaxed);
        }
    }

    fn traffic(&self) -> &Traffic {
        self.owner.get().map_or(&self.unowned, Arc::as_ref)
    }

    pub fn sent(&self, bytes: usize) {
        self.traffic().sent.fetch_add(bytes as u64, Relaxed);
        self.sent.fetch_add(bytes as u64, Relaxed);
    }

    pub fn received(&self, bytes: usize) {
        self.traffic().received.fetch_add(bytes as u64, Relaxed);
        *self.last_received.lock() = Some(Instant::now());
        let total = self.received.fetch_add(bytes as u64, SeqCst) + bytes as u64;
        if total >= self.awaited.load(SeqCst) {
            self.awaited.store(u64::MAX, SeqCst);
            self.arrival.notify_waiters();
        }
    }

    /// Waits until this connection has received `total` bytes since it was opened.
    pub async fn has_received(&self, total: u64) {
        loop {
            let arrival = self.arrival.notified();
            self.awaited.fetch_min(total, SeqCst);
            if self.received.load(SeqCst) >= total {
                return;
            }
            arrival.await;
        }
    }

    pub fn last_received(&self) -> Option<Instant> {
        *self.last_received.lock()
    }

    /// The bytes sent on this connection only.
    pub fn bytes_sent(&self) -> u64 {
        self.sent.load(Relaxed)
    }

    /// The bytes received on this connection only.
    pub fn bytes_received(&self) -> u64 {
        self.received.load(Relaxed)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn each_waiter_returns_once_its_own_total_has_arrived() {
        let connection = Arc::new(ConnectionTraffic::default());
        let waiters = [300, 100].map(|total| {
            let connection = connection.clone();
            tokio::spawn(async move { connection.has_received(total).await })
        });
        tokio::task::yield_now().await;
        for (bytes, expected) in [
            (99, [false, false]),
            (1, [false, true]),
            (200, [true, true]),
        ] {
            connection.received(bytes);
            tokio::task::yield_now().await;
            assert_eq!(waiters.each_ref().map(|it| it.is_finished()), expected);
        }
    }

    #[test]
    fn earlier_traffic_is_attributed_to_a_peer_once_it_is_identified() {
        let owner = Arc::new(Traffic::default());
        let connection = ConnectionTraffic::default();
        connection.received(3);
        connection.belongs_to(|| owner.clone());
        connection.belongs_to(|| panic!("it has an owner"));
        connection.received(4);
        connection.sent(5);
        assert_eq!((owner.received(), owner.sent()), (7, 5));
    }
}
