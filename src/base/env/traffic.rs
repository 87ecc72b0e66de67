//! Counts the bytes that cross connections.

use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, OnceLock};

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
    received: AtomicU64,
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
    }

    pub fn received(&self, bytes: usize) {
        self.traffic().received.fetch_add(bytes as u64, Relaxed);
        self.received.fetch_add(bytes as u64, Relaxed);
    }

    /// The bytes received on this connection only.
    pub fn bytes_received(&self) -> u64 {
        self.received.load(Relaxed)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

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
