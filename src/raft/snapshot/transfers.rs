//! Tracks outgoing snapshots, so that the log keeps the entries that follow them.
//!
//! openraft keeps the log entries that are in flight, but not those that a follower will need once
//! its snapshot has arrived. Under load, the log would be purged past the end of the snapshot
//! during the transfer, and the follower would need one snapshot after another.
//!
//! Replicas take turns, so that many of them can't use up the leader's disk and network. A voter never waits.
//!
//! This module also records whether a file to be sent turned out to be corrupt on disk.

use parking_lot::Mutex;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{OwnedMutexGuard, watch};
use tokio::time::Instant;

/// How long a finished transfer still holds back the purge. By then the leader knows the follower's new position.
const LINGER: Duration = Duration::from_secs(10);

/// A member's outgoing snapshot transfers. Cheap to clone.
#[derive(Clone, Default)]
pub struct SnapshotTransfers {
    table: Arc<Mutex<Table>>,
    replicas: Arc<tokio::sync::Mutex<()>>,
    /// Each transfer that is sending files holds a receiver.
    sending: watch::Sender<()>,
}

/// While this exists, no other replica gets a snapshot.
pub(crate) type Turn = OwnedMutexGuard<()>;

#[derive(Default)]
struct Table {
    next: u64,
    transfers: Vec<Transfer>,
    damage: Option<String>,
}

struct Transfer {
    number: u64,
    last_index: u64,
    ended: Option<Instant>,
}

/// Marks a transfer as running until it is dropped, whether or not the transfer succeeded.
pub(crate) struct TransferGuard {
    transfers: SnapshotTransfers,
    number: u64,
}

impl SnapshotTransfers {
    /// Registers the transfer of a snapshot that ends at `last_index`.
    pub(crate) fn begin(&self, last_index: u64) -> TransferGuard {
        let mut table = self.table.lock();
        table.next += 1;
        let number = table.next;
        table.transfers.push(Transfer {
            number,
            last_index,
            ended: None,
        });
        TransferGuard {
            transfers: self.clone(),
            number,
        }
    }

    /// Waits for the replicas that asked earlier, and then until no files are being sent.
    pub(crate) async fn turn_for_replica(&self) -> Turn {
        let turn = self.replicas.clone().lock_owned().await;
        self.sending.closed().await;
        turn
    }

    /// Keeps replicas waiting until the result is dropped. Call this only once the receiver has accepted the offer, so
    /// that a voter that is dead or hangs holds up nobody.
    pub(super) fn sends_files(&self) -> impl Send + use<> {
        self.sending.subscribe()
    }

    /// Records that a file to be sent no longer contains what this member wrote.
    pub(super) fn found_damage(&self, what: String) {
        self.table.lock().damage.get_or_insert(what);
    }

    pub fn damage(&self) -> Option<String> {
        self.table.lock().damage.clone()
    }

    /// The log must keep the entries after this index, because a follower is receiving a snapshot
    /// or has just received one. A snapshot that ends before `purged` doesn't count, because its next entries are gone.
    pub fn needed_after(&self, purged: u64) -> Option<u64> {
        self.needed_at(purged, Instant::now())
    }

    fn needed_at(&self, purged: u64, now: Instant) -> Option<u64> {
        let mut table = self.table.lock();
        let counts = |ended: Instant| now.saturating_duration_since(ended) < LINGER;
        let transfers = &mut table.transfers;
        transfers.retain(|transfer| transfer.ended.is_none_or(counts));
        transfers
            .iter()
            .map(|transfer| transfer.last_index)
            .filter(|it| *it >= purged)
            .min()
    }
}

impl Drop for TransferGuard {
    fn drop(&mut self) {
        let mut table = self.transfers.table.lock();
        let mut transfers = table.transfers.iter_mut();
        if let Some(transfer) = transfers.find(|transfer| transfer.number == self.number) {
            transfer.ended = Some(Instant::now());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures_util::FutureExt;

    #[tokio::test]
    async fn a_replica_waits_for_other_replicas_and_for_voters() {
        let transfers = SnapshotTransfers::default();
        let turn = || transfers.turn_for_replica().now_or_never();
        let first = turn().unwrap();
        assert!(turn().is_none());
        let voter = transfers.sends_files();
        drop(first);
        assert!(turn().is_none());
        drop(voter);
        assert!(turn().is_some());
    }

    #[test]
    fn oldest_transfer_holds_back_the_purge_until_shortly_after_it_ends() {
        let transfers = SnapshotTransfers::default();
        assert_eq!(transfers.needed_after(0), None);
        let old = transfers.begin(100);
        let new = transfers.begin(500);
        assert_eq!(transfers.needed_after(0), Some(100));
        assert_eq!(transfers.needed_after(101), Some(500));
        drop(old);
        let ended = Instant::now();
        assert_eq!(transfers.needed_at(0, ended), Some(100));
        assert_eq!(transfers.needed_at(0, ended + LINGER), Some(500));
        assert_eq!(
            transfers.needed_at(0, ended + 2 * LINGER),
            Some(500),
            "a running transfer must not expire"
        );
        drop(new);
        let ended = Instant::now();
        assert_eq!(transfers.needed_at(0, ended + LINGER), None);
    }
}
