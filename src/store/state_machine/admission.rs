//! Decides which commands are rejected while a NOSPACE or CORRUPT alarm is active.
//!
//! The rule is checked twice. The API checks it first, so that a rejection is immediate and cheap. Apply checks it
//! again, against the alarms at the command's log position, so that every member rejects the commands that were in
//! flight when an alarm was raised.
//!
//! Only the API checks the quota itself, because the quota is a command-line flag and can differ between members. The
//! alarm goes through the log, and apply rejects commands from that entry on. Commands committed before the alarm can
//! take a member over its quota, but all members keep the same state.

use super::command::{Command, Operation, Put, Txn};
use crate::mvcc::{AlarmKind, Alarms, Refusal};
use bytes::Bytes;

/// etcd's estimate of the overhead of a key-value pair.
pub const PAIR_BYTES: u64 = 256;
/// etcd's estimate of the size of a lease.
const LEASE_BYTES: u64 = 64;

/// Returns the reason to reject a command while these alarms are active, if there is one.
pub fn refused(alarms: &Alarms, command: &Command) -> Option<Refusal> {
    if alarms.is_empty() {
        return None;
    }
    if alarms.any(AlarmKind::Corrupt) && touches_data(command) {
        return Some(Refusal::Corrupt);
    }
    (alarms.any(AlarmKind::NoSpace) && cost(command) > 0).then_some(Refusal::NoSpace)
}

/// Whether a command relies on all members having the same data.
fn touches_data(command: &Command) -> bool {
    match command {
        Command::Put(_)
        | Command::DeleteRange(_)
        | Command::Txn(_)
        | Command::Compact { .. }
        | Command::SetUndoRetention { .. }
        | Command::DropHistory { .. }
        | Command::SetQuota(_)
        | Command::LeaseGrant { .. }
        | Command::LeaseRevoke { .. } => true,
        Command::LeaseCheckpoint { .. }
        | Command::PublishMember(_)
        | Command::MarkLapsed { .. }
        | Command::ClaimMember { .. }
        | Command::Alarm(_)
        | Command::Downgrade { .. }
        | Command::RaiseLevel { .. }
        | Command::Archived { .. }
        // `Fill` must be allowed, because an import raises a CORRUPT alarm itself and runs while that alarm is active.
        | Command::Fill(_)
        | Command::RemoveQuota { .. }
        | Command::ChangeAuth(_)
        | Command::IssueToken { .. }
        | Command::EndToken { .. }
        | Command::Waiter(_)
        | Command::AgeTokens { .. } => false,
    }
}

/// Bytes that a command may add, as etcd estimates them; 0 for one that adds nothing.
pub fn cost(command: &Command) -> u64 {
    match command {
        Command::Put(put) => of_put(put),
        Command::Txn(txn) => of_txn(txn),
        Command::LeaseGrant { .. } => LEASE_BYTES,
        Command::Fill(step) => step.rows.iter().map(of_row).sum(),
        Command::DeleteRange(_)
        | Command::LeaseRevoke { .. }
        | Command::LeaseCheckpoint { .. }
        | Command::Compact { .. }
        | Command::SetUndoRetention { .. }
        | Command::DropHistory { .. }
        | Command::PublishMember(_)
        | Command::MarkLapsed { .. }
        | Command::ClaimMember { .. }
        | Command::Alarm(_)
        | Command::Downgrade { .. }
        | Command::RaiseLevel { .. }
        | Command::Archived { .. }
        | Command::SetQuota(_)
        | Command::RemoveQuota { .. }
        // Auth commands cost nothing, so they work even when the quota is exhausted. Otherwise an operator could be
        // unable to log in and free space.
        | Command::ChangeAuth(_)
        | Command::IssueToken { .. }
        | Command::EndToken { .. }
        | Command::Waiter(_)
        | Command::AgeTokens { .. } => 0,
    }
}

fn of_row((key, value): &(Bytes, Bytes)) -> u64 {
    (key.len() + value.len()) as u64
}

fn of_put(put: &Put) -> u64 {
    PAIR_BYTES + (put.key.len() + put.value.len()) as u64
}

/// The cost of the more expensive branch, including nested transactions. The recursion is bounded, because the API
/// rejects deep nesting.
pub fn of_txn(txn: &Txn) -> u64 {
    let branch = |operations: &[Operation]| operations.iter().map(of_operation).sum::<u64>();
    branch(&txn.success).max(branch(&txn.failure))
}

fn of_operation(operation: &Operation) -> u64 {
    match operation {
        Operation::Put(put) => of_put(put),
        Operation::Txn(txn) => of_txn(txn),
        Operation::Range(_) | Operation::DeleteRange(_) => 0,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn put(value_bytes: usize) -> Operation {
        Operation::Put(Put {
            key: "k".into(),
            value: Bytes::from(vec![0; value_bytes]),
            lease: 0,
            prev_kv: false,
            ignore_value: false,
            ignore_lease: false,
        })
    }

    fn txn(success: Vec<Operation>, failure: Vec<Operation>) -> Txn {
        Txn {
            compare: Vec::new(),
            success,
            failure,
            join: None,
        }
    }

    #[test]
    fn quota_cost_of_a_txn_is_that_of_its_larger_branch_including_nested_puts() {
        let nested = Operation::Txn(txn(vec![], vec![put(10), put(20)]));
        let command = Command::Txn(txn(vec![put(1)], vec![nested]));
        assert_eq!(cost(&command), 2 * (PAIR_BYTES + 1) + 30);
        assert_eq!(cost(&Command::Txn(txn(vec![], vec![]))), 0);
    }
}
