//! Tells a member what became of the batches that it stamped, even if their leader never answers.
//!
//! A stamped batch is valid in one term only, and terms never decrease along the log. So once this member has applied
//! an entry of a later term, it has either applied the batch too, or no member ever will. The outcome is unknown only
//! if the member has skipped entries by installing a snapshot.

use parking_lot::Mutex;
use quorate_base::canary::{Canary, planted};
use quorate_base::types::Position;
use quorate_store::state_machine::codec::{Stamp, Stamped, stamps, tickets};
use quorate_store::state_machine::{Entry, EntryBody, Reply};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use tokio::sync::{oneshot, watch};

#[derive(Debug, PartialEq)]
pub enum Fate {
    Applied(Position, Vec<Reply>),
    /// The batch has had no effect, and never will.
    Lost,
    Unknown,
}

#[derive(Default)]
pub(crate) struct Proposals {
    sequence: AtomicU64,
    waiting: Mutex<BTreeMap<Stamp, oneshot::Sender<Fate>>>,
    /// The term of the last applied entry. It rises only after the batches in earlier entries have been reported to
    /// their receipts.
    term: watch::Sender<u64>,
}

/// Follows one attempt to propose a batch, until it is dropped.
pub struct Receipt {
    stamp: Stamp,
    proposals: Arc<Proposals>,
    /// Receives the outcome. `None` once the outcome is stored in `fate`.
    reported: Option<oneshot::Receiver<Fate>>,
    fate: Fate,
}

impl Proposals {
    pub(crate) fn begin(self: &Arc<Self>, process: u64, term: u64) -> Receipt {
        let sequence = self.sequence.fetch_add(1, Ordering::Relaxed);
        self.receipt(Stamp {
            process,
            sequence,
            term,
        })
    }

    /// Tracks the write that a peer proposes with this ticket. The write is never reported as lost, because the peer
    /// can retry it in later terms.
    pub(crate) fn follow(self: &Arc<Self>, ticket: u64) -> Receipt {
        self.receipt(key_of(ticket))
    }

    fn receipt(self: &Arc<Self>, stamp: Stamp) -> Receipt {
        let (report, reported) = oneshot::channel();
        self.waiting.lock().insert(stamp, report);
        Receipt {
            stamp,
            proposals: self.clone(),
            reported: Some(reported),
            fate: Fate::Unknown,
        }
    }

    /// Returns the parts of an entry that will take effect and that a [`Receipt`] is waiting for, in command order.
    pub(super) fn awaited_in(&self, entry: &Entry) -> Vec<Stamped> {
        let waiting = self.waiting.lock();
        let mut parts = match &entry.body {
            EntryBody::Commands(batch) if !waiting.is_empty() => stamps(batch),
            _ => Vec::new(),
        };
        let relayed = tickets(&parts, entry.position.term).into_iter();
        parts.retain(|(stamp, _)| stamp.term == entry.position.term);
        parts.extend(relayed.map(|(ticket, at)| (key_of(ticket), at..at + 1)));
        parts.retain(|(stamp, _)| waiting.contains_key(stamp));
        parts.sort_by_key(|(_, part)| part.start);
        // Keep one part per command, even if a peer has put its ticket into the batch twice. The command's reply can be
        // taken only once.
        parts.dedup_by_key(|(_, part)| part.start);
        parts
    }

    pub(super) fn report(&self, stamp: Stamp, fate: Fate) {
        if let Some(receipt) = self.waiting.lock().remove(&stamp) {
            receipt.send(fate).ok();
        }
    }

    pub(super) fn applied_in(&self, term: u64) {
        self.term
            .send_if_modified(|last| std::mem::replace(last, term) != term);
    }

    /// A snapshot that ends in `term` has replaced the state.
    pub(super) fn skipped_to(&self, term: u64) {
        self.waiting.lock().retain(|stamp, _| stamp.term > term);
        self.applied_in(term);
    }

    async fn passes(&self, term: u64) {
        self.term
            .subscribe()
            .wait_for(|last| *last > term)
            .await
            .ok();
    }
}

fn key_of(ticket: u64) -> Stamp {
    Stamp {
        process: ticket,
        sequence: 0,
        term: u64::MAX,
    }
}

impl Receipt {
    pub fn stamp(&self) -> Stamp {
        self.stamp
    }

    /// Returns once the leader's response is no longer needed: this member has applied the batch, or an entry of a later
    /// term. Can be canceled.
    pub async fn outruns_leader(&mut self) {
        if planted(Canary::ReplyWaitsForLeader) {
            return self.proposals.passes(self.stamp.term).await;
        }
        self.settles().await;
        if self.fate == Fate::Unknown {
            self.proposals.passes(self.stamp.term).await;
        }
    }

    pub async fn fate(mut self) -> Fate {
        self.settles().await;
        std::mem::replace(&mut self.fate, Fate::Unknown)
    }

    async fn settles(&mut self) {
        let Some(reported) = &mut self.reported else {
            return;
        };
        self.fate = tokio::select! {
            biased;
            fate = &mut *reported => fate.unwrap_or(Fate::Unknown),
            // Another thread can report the batch and the term between the two checks.
            () = self.proposals.passes(self.stamp.term) => match reported.try_recv() {
                Ok(fate) => fate,
                Err(oneshot::error::TryRecvError::Empty) => Fate::Lost,
                Err(oneshot::error::TryRecvError::Closed) => Fate::Unknown,
            },
        };
        self.reported = None;
    }
}

impl Drop for Receipt {
    fn drop(&mut self) {
        self.proposals.waiting.lock().remove(&self.stamp);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures_util::FutureExt;

    fn fate_after(events: impl FnOnce(&Proposals, Stamp)) -> Option<Fate> {
        let proposals = Arc::new(Proposals::default());
        let receipt = proposals.begin(7, 3);
        events(&proposals, receipt.stamp());
        let fate = receipt.fate().now_or_never();
        assert!(proposals.waiting.lock().is_empty());
        fate
    }

    #[test]
    fn batch_is_lost_only_once_a_later_term_is_applied_without_it() {
        assert_eq!(fate_after(|it, _| it.applied_in(3)), None);
        assert_eq!(fate_after(|it, _| it.applied_in(4)), Some(Fate::Lost));
        let applied = || Fate::Applied(Position { term: 3, index: 9 }, Vec::new());
        let fate = fate_after(|it, stamp| {
            it.report(stamp, applied());
            it.applied_in(4);
        });
        assert_eq!(fate, Some(applied()));
    }

    #[test]
    fn applied_batch_outruns_its_leader_but_a_snapshot_of_the_same_term_does_not() {
        let proposals = Arc::new(Proposals::default());
        let (mut applied, mut skipped) = (proposals.begin(7, 3), proposals.begin(7, 3));
        assert_eq!(applied.outruns_leader().now_or_never(), None);
        let fate = || Fate::Applied(Position { term: 3, index: 9 }, Vec::new());
        proposals.report(applied.stamp(), fate());
        proposals.skipped_to(3);
        assert_eq!(applied.outruns_leader().now_or_never(), Some(()));
        assert_eq!(applied.fate().now_or_never(), Some(fate()));
        assert_eq!(skipped.outruns_leader().now_or_never(), None);
        proposals.applied_in(4);
        assert_eq!(skipped.outruns_leader().now_or_never(), Some(()));
        assert_eq!(skipped.fate().now_or_never(), Some(Fate::Unknown));
    }

    #[test]
    fn snapshot_that_could_hold_the_batch_leaves_its_fate_unknown() {
        assert_eq!(fate_after(|it, _| it.skipped_to(2)), None);
        for term in [3, 4] {
            assert_eq!(fate_after(|it, _| it.skipped_to(term)), Some(Fate::Unknown));
        }
    }
}
