//! Replies to commands. They are the same on every member, and the member that received the request sends its copy to
//! the client.

use super::long_reads::UnfinishedTxn;
use crate::mvcc::{self, Alarm, RequestError};
use quorate_base::types::{KeyValue, RangeResult, Revision};

pub use crate::mvcc::Refusal;

/// The reply to one command. `revision` is the store's revision right after the command, for the response header.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Reply {
    pub revision: Revision,
    pub result: Result<Outcome, Refusal>,
}

impl Reply {
    pub fn is_omitted(&self) -> bool {
        matches!(self.result, Ok(Outcome::Omitted { .. }))
    }

    /// Separates errors that are returned to the client from those that stop the member. All commands and reads go
    /// through here.
    pub(super) fn new(
        revision: Revision,
        done: Result<Outcome, RequestError>,
    ) -> Result<Self, mvcc::Error> {
        let result = match done {
            Ok(outcome) => Ok(outcome),
            Err(error) => Err(error.into_refusal()?),
        };
        Ok(Self { revision, result })
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Outcome {
    Put {
        prev_kv: Option<KeyValue>,
    },
    DeleteRange {
        deleted: i64,
        prev_kvs: Vec<KeyValue>,
    },
    Txn(TxnOutcome),
    /// The transaction was applied, but its long reads have yet to run. Only the client's own member gets this.
    UnfinishedTxn(UnfinishedTxn),
    /// The compacted revision or the start of the retained history was updated.
    Compacted,
    Published,
    LeaseGranted,
    /// If `whole` is false, the lease had too many keys for one command, and still exists with the remaining keys.
    LeaseRevoked {
        whole: bool,
    },
    LeaseCheckpointed,
    /// The alarm that was raised or cleared, or `None` if there was nothing to clear.
    Alarm(Option<Alarm>),
    DowngradeNoted,
    LevelRaised,
    Claimed,
    Filled,
    /// The change to users, roles or tokens was applied.
    AuthChanged,
    QuotaChanged,
    /// The command was applied, but the leader didn't build its reply for the member that forwarded it. The reply has at
    /// least `bytes` bytes.
    Omitted {
        bytes: u64,
    },
}

#[derive(Clone, Debug, PartialEq, Eq, Default)]
pub struct TxnOutcome {
    pub succeeded: bool,
    pub responses: Vec<OperationOutcome>,
}

/// One operation's result, with its own header revision. That is the old revision until the transaction's first write,
/// and the new one from then on.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct OperationOutcome {
    pub revision: Revision,
    pub result: OperationResult,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum OperationResult {
    Range(RangeResult),
    Put {
        prev_kv: Option<KeyValue>,
    },
    DeleteRange {
        deleted: i64,
        prev_kvs: Vec<KeyValue>,
    },
    Txn(TxnOutcome),
}
