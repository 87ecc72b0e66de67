//! Refuses keys that are too long for a member with a memory limit.
//!
//! The engine holds many keys at once, in blocks, indexes and the bounds of its files, so it couldn't stay within a
//! memory limit if keys could have any length. Only commands that store a key are refused. A longer key that already
//! exists can be read and deleted.

use crate::NodeError;
use crate::error::KEY_BYTES_MAX;
use quorate_base::memory::Budget;
use quorate_store::mvcc::hash::etcd_record::EtcdRecord;
use quorate_store::state_machine::command::{Command, Operation, Txn};

pub(super) fn check(command: &Command, budget: Budget) -> Result<(), NodeError> {
    match budget.limit.and_then(|_| longest_stored(command)) {
        Some(bytes) if bytes > KEY_BYTES_MAX => Err(NodeError::KeyTooLong { bytes }),
        Some(_) | None => Ok(()),
    }
}

fn longest_stored(command: &Command) -> Option<usize> {
    match command {
        Command::Put(put) => Some(put.key.len()),
        Command::Txn(txn) => longest_put(txn),
        Command::Fill(step) => {
            let rows = step.rows.iter().filter(|it| it.1.len() > KEY_BYTES_MAX);
            let records = rows.filter_map(|(place, row)| EtcdRecord::read(place, row.clone()).ok());
            records.map(|it| it.key.len()).max()
        }
        Command::DeleteRange(_)
        | Command::Compact { .. }
        | Command::SetUndoRetention { .. }
        | Command::DropHistory { .. }
        | Command::Archived { .. }
        | Command::LeaseGrant { .. }
        | Command::LeaseRevoke { .. }
        | Command::LeaseCheckpoint { .. }
        | Command::Alarm(_)
        | Command::PublishMember(_)
        | Command::MarkLapsed { .. }
        | Command::ClaimMember { .. }
        | Command::Downgrade { .. }
        | Command::RaiseLevel { .. }
        | Command::SetQuota(_)
        | Command::RemoveQuota { .. }
        | Command::ChangeAuth(_)
        | Command::IssueToken { .. }
        | Command::EndToken { .. }
        | Command::Waiter(_)
        | Command::AgeTokens { .. } => None,
    }
}

/// The longest key that either branch puts. Both count, because the branch is chosen only after the command is logged.
///
/// The recursion is bounded, because the API refuses deep nesting.
fn longest_put(txn: &Txn) -> Option<usize> {
    let operations = txn.success.iter().chain(&txn.failure);
    let lengths = operations.filter_map(|operation| match operation {
        Operation::Put(put) => Some(put.key.len()),
        Operation::Txn(nested) => longest_put(nested),
        Operation::Range(_) | Operation::DeleteRange(_) => None,
    });
    lengths.max()
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_store::mvcc::hash::etcd_record::{put_change, put_place};
    use quorate_store::mvcc::{Change, Event};
    use quorate_store::state_machine::command::Fill;

    #[test]
    fn import_is_refused_for_a_long_key_but_not_for_a_long_value() {
        let import = |key_bytes, value_bytes| {
            let event = Event {
                key: &vec![b'k'; key_bytes][..],
                change: Change::Put {
                    create: 2,
                    version: 1,
                    lease: 0,
                    value: &vec![b'v'; value_bytes][..],
                },
                previous: 0,
                author: 0,
            };
            let (mut place, mut row) = (Vec::new(), Vec::new());
            put_place(&mut place, (2, 0), false);
            put_change(&mut row, (2, 0), &event);
            let command = Command::Fill(Fill {
                compacted: -1,
                rows: vec![(place.into(), row.into())],
                last: None,
            });
            let limit = Some(64 << 20);
            check(&command, Budget { limit })
        };
        assert_eq!(import(KEY_BYTES_MAX, 1 << 20), Ok(()));
        let bytes = KEY_BYTES_MAX + 1;
        assert_eq!(import(bytes, 0), Err(NodeError::KeyTooLong { bytes }));
    }
}
