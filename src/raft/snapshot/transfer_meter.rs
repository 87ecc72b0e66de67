//! Counts and times the snapshots sent to or received from one peer.

use quorate_base::telemetry::metrics::{Buckets, Counter, Durations, Gauge};
use tokio::time::Instant;

/// etcd's buckets: 0.1 s to 51 s.
const TRANSFER_BUCKETS: Buckets = Buckets::Doubling {
    micros: 100_000,
    count: 10,
};

#[derive(Debug)]
pub struct TransferMeter {
    pub in_flight: Gauge,
    pub succeeded: Counter,
    pub failed: Counter,
    /// Durations of the successful transfers.
    pub took: Durations,
}

impl Default for TransferMeter {
    fn default() -> Self {
        Self {
            in_flight: Gauge::default(),
            succeeded: Counter::new(),
            failed: Counter::new(),
            took: Durations::new(TRANSFER_BUCKETS),
        }
    }
}

impl TransferMeter {
    /// Runs a transfer and records its metrics. A transfer that is dropped early, for example by a
    /// deposed leader, counts neither as a success nor as a failure.
    pub(crate) async fn counted<T, E>(
        &self,
        transfer: impl Future<Output = Result<T, E>>,
    ) -> Result<T, E> {
        let _in_flight = self.in_flight.raised();
        let begun = Instant::now();
        let outcome = transfer.await;
        match &outcome {
            Ok(_) => {
                self.succeeded.increment();
                self.took.observe(begun.elapsed());
            }
            Err(_) => self.failed.increment(),
        }
        outcome
    }
}
