//! The keys that record whether a transaction was applied. `src/client/once.rs` has the protocol.

use bytes::Bytes;
use parking_lot::Mutex;
use quorate_base::types::{LeaseId, Revision};
use std::collections::BTreeMap;
use std::time::Duration;
use tokio::time::Instant;

/// Nothing renews a receipt's lease, so a client leaves nothing behind for longer than this.
pub(super) const RECEIPT_TTL: Duration = Duration::from_secs(600);
/// A receipt is used only while this much of its TTL is left. That is how long an outage can last before an outcome
/// stays unknown.
const LEFT_MIN: Duration = Duration::from_secs(300);

/// A key that only one call uses at a time.
pub(super) struct Receipt {
    pub(super) key: Bytes,
    pub(super) lease: LeaseId,
    /// The revision of its latest write.
    pub(super) revision: Revision,
    /// The earliest time at which its lease can expire.
    pub(super) expires: Instant,
}

impl Receipt {
    fn is_fresh(&self) -> bool {
        Instant::now() + LEFT_MIN < self.expires
    }
}

/// The receipts that no call is using, by the prefix of their view.
#[derive(Default)]
pub(super) struct Receipts(Mutex<BTreeMap<Bytes, Vec<Receipt>>>);

impl Receipts {
    pub(super) fn take(&self, prefix: &Bytes) -> Option<Receipt> {
        let mut views = self.0.lock();
        let spare = views
            .get_mut(prefix)
            .and_then(|spare| std::iter::from_fn(|| spare.pop()).find(Receipt::is_fresh));
        if spare.is_none() {
            // A program can have a view for each of its customers, so forget the views that it has stopped using.
            views.retain(|_, spare| spare.iter().any(Receipt::is_fresh));
        }
        spare
    }

    /// No request that could still change the receipt may be in flight.
    pub(super) fn keep(&self, prefix: &Bytes, receipt: Receipt) {
        let mut views = self.0.lock();
        views.entry(prefix.clone()).or_default().push(receipt);
    }
}
