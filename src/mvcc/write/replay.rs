//! The changes of an etcd become ours, row by row, with their numbers.
//!
//! A file is taken over at once, by a member that does not run yet. A cluster that runs is filled through its log, in steps
//! that may come twice ([`WriteTxn::fill`]).

use super::write_txn::WriteTxn;
use crate::mvcc::hash::etcd_record::{Place, REVISION_MAX, Record};
use crate::mvcc::{Error, Meta, Refusal, RequestError};
use crate::types::Revision;

/// Why a history cannot be taken over.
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

/// What has been taken over so far.
pub struct Replay {
    compacted: Revision,
    /// Whether the new state is compacted as well.
    is_compacted: bool,
    /// The revision that is open, and the number of its next change.
    next: Place,
}

impl Replay {
    /// For a store that holds nothing. The other one was compacted to `compacted`; -1: never.
    pub fn begin(txn: &mut WriteTxn<'_>, compacted: Revision) -> Self {
        txn.start_at(compacted);
        Self {
            compacted,
            is_compacted: compacted < 0,
            next: (0, 0),
        }
    }

    /// The revision whose changes come.
    pub fn revision(&self) -> Revision {
        self.next.0
    }

    /// Compacts as the other one has, once the revision itself is there: watchers may ask for its changes.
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
            // The older past of another cluster did not come along.
            txn.forget_compacted();
        }
        Ok(())
    }

    /// Takes the next row. A command ends before each new revision. Answers the version that the row replaced.
    pub fn take(
        &mut self,
        txn: &mut WriteTxn<'_>,
        record: Record,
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
    /// Takes the next rows of another cluster's history, which was compacted to `compacted`: whole revisions, in order.
    /// What is there already is passed over, so a step may come again, and so may the whole history from its beginning.
    ///
    /// Nobody else may have written here: whoever calls this has seen to that.
    pub fn fill(
        &mut self,
        compacted: Revision,
        records: Vec<Record>,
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
        // As [`Self::start_at`] leaves it.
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
                    self.roll_back();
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
