//! Imports an etcd's history row by row, preserving its revisions and versions.
//!
//! A file is imported in one pass, before the member starts. A running cluster imports through its log instead, in
//! idempotent steps ([`WriteTxn::fill`]).

use super::write_txn::WriteTxn;
use crate::mvcc::hash::etcd_record::{EtcdRecord, Place, REVISION_MAX};
use crate::mvcc::{Error, Meta, Refusal, RequestError};
use quorate_base::types::Revision;

/// Why a history cannot be imported.
#[derive(Debug, thiserror::Error)]
pub enum ReplayError {
    #[error(transparent)]
    State(#[from] Error),
    #[error("revision {revision}: {what}")]
    Damaged {
        revision: Revision,
        what: &'static str,
    },
}

/// The progress of an import.
pub struct Replay {
    compacted: Revision,
    /// Whether the source's compaction has been applied to this store.
    is_compacted: bool,
    /// The current revision, and the index of its next change.
    next: Place,
}

impl Replay {
    /// Starts an import into an empty store. `compacted` is the source's compacted revision, or -1.
    pub fn begin(txn: &mut WriteTxn<'_>, compacted: Revision) -> Self {
        txn.start_at(compacted);
        Self {
            compacted,
            is_compacted: compacted < 0,
            next: (0, 0),
        }
    }

    /// The revision that is being imported.
    pub fn revision(&self) -> Revision {
        self.next.0
    }

    /// Applies the source's compaction. Call this only after the compacted revision itself is imported, because
    /// watchers can still request that revision's events.
    pub fn compact(&mut self, txn: &mut WriteTxn<'_>) -> Result<(), ReplayError> {
        if !self.is_compacted {
            self.is_compacted = true;
            txn.skip_to(self.compacted);
            txn.compact(self.compacted).map_err(|error| match error {
                RequestError::Failed(error) => error.into(),
                RequestError::Refused(_) => ReplayError::Damaged {
                    revision: self.compacted,
                    what: "it cannot be compacted",
                },
            })?;
            // The source's history below that revision was not imported, so it cannot be retained.
            txn.forget_compacted();
        }
        Ok(())
    }

    /// Imports the next row, and returns the version that it replaced. The caller must finish the command before
    /// each new revision.
    pub fn take(
        &mut self,
        txn: &mut WriteTxn<'_>,
        record: EtcdRecord,
    ) -> Result<Option<Meta>, ReplayError> {
        let (revision, sub) = record.place;
        let damaged = |what| ReplayError::Damaged { revision, what };
        if revision > self.compacted {
            self.compact(txn)?;
        }
        if record.is_nobodys() {
            txn.skip_to(revision);
            self.next = (revision, 0);
            return Ok(None);
        }
        if revision < self.compacted {
            return Ok(txn.settle(record.key, record.now)?);
        }
        if revision != self.next.0 {
            if txn.head().revision + 1 != revision {
                return Err(damaged("the previous revision is missing"));
            }
            self.next = (revision, 0);
        }
        let is_later = revision > self.compacted;
        if is_later && sub != self.next.1 {
            return Err(damaged("one of its changes is missing"));
        }
        self.next.1 = sub + 1;
        let now = record.now.as_ref().map(|(meta, _)| *meta);
        let old = txn.replay(record.key, sub, record.now)?;
        let follows = match (&now, &old) {
            _ if !is_later => true,
            (Some(now), Some(old)) => (now.create, now.version) == (old.create, old.version + 1),
            (Some(now), None) => (now.create, now.version) == (revision, 1),
            (None, old) => old.is_some(),
        };
        if !follows {
            return Err(damaged("a key is inconsistent with its previous version"));
        }
        Ok(old)
    }
}

impl WriteTxn<'_> {
    /// Imports the next rows of another cluster's history, which was compacted to `compacted`. `records` must hold
    /// whole revisions, in order. Revisions that are already present are skipped, so it is safe to repeat a step or
    /// restart the whole import.
    ///
    /// The caller must ensure that nothing else has written to this store.
    pub fn fill(
        &mut self,
        compacted: Revision,
        records: Vec<EtcdRecord>,
        is_last: bool,
    ) -> Result<(), RequestError> {
        if !(-1..=REVISION_MAX).contains(&compacted) {
            return Err(Refusal::OtherHistory.into());
        }
        let is_empty = self.head().revision == 1 && self.head().digest.keys == 0;
        let mut replay = if is_empty {
            Replay::begin(self, compacted)
        } else {
            Replay {
                compacted,
                is_compacted: self.head().compacted >= compacted,
                next: (0, 0),
            }
        };
        let there = self.head().revision;
        // Whether the store is still as [`Self::start_at`] left it, one revision before the source's compacted
        // revision.
        let settles = (there, self.head().compacted) == (compacted - 1, compacted - 1);
        if there < compacted && !settles {
            return Err(Refusal::OtherHistory.into());
        }
        let is_new = |revision| match revision < compacted {
            true => settles,
            false => revision > there,
        };
        let records = records.into_iter();
        for record in records.filter(|record| is_new(record.place.0)) {
            if record.place.0 != replay.revision() {
                self.finish_command();
                self.set_savepoint();
            }
            match replay.take(self, record) {
                Ok(_) => {}
                Err(ReplayError::State(error)) => return Err(error.into()),
                Err(ReplayError::Damaged { .. }) => {
                    self.roll_back()?;
                    return Err(Refusal::OtherHistory.into());
                }
            }
        }
        if is_last {
            self.finish_command();
            replay.compact(self).map_err(|error| match error {
                ReplayError::State(error) => error.into(),
                ReplayError::Damaged { .. } => RequestError::from(Refusal::OtherHistory),
            })?;
        }
        Ok(())
    }
}
