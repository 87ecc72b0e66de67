//! Estimates the memory that a queued command uses.

use quorate_base::types::{KeyRange, RangeEnd};
use quorate_store::state_machine::command::{
    Command, Compare, CompareTarget, DeleteRange, MemberAttributes, Operation, Put, Txn,
};

/// The size of a command, an operation or a comparison without its keys and values.
const OVERHEAD_BYTES: usize = 128;

pub(super) fn command_bytes(command: &Command) -> usize {
    OVERHEAD_BYTES
        + match command {
            Command::Put(put) => put_bytes(put),
            Command::DeleteRange(delete) => delete_bytes(delete),
            Command::Txn(txn) => txn_bytes(txn),
            Command::Compact { .. }
            | Command::SetUndoRetention { .. }
            | Command::DropHistory { .. }
            | Command::Archived { .. }
            | Command::LeaseGrant { .. }
            | Command::LeaseRevoke { .. }
            | Command::Alarm(_)
            | Command::MarkLapsed { .. }
            | Command::ClaimMember { .. }
            | Command::Downgrade { .. }
            | Command::RaiseLevel { .. } => 0,
            Command::Fill(step) => {
                let rows = step.rows.iter();
                rows.map(|(key, value)| key.len() + value.len()).sum()
            }
            Command::ChangeAuth(_) | Command::IssueToken { .. } | Command::EndToken { .. } => {
                OVERHEAD_BYTES
            }
            Command::SetQuota(counted) => counted.quota.row().len(),
            Command::RemoveQuota { prefix } => prefix.len(),
            Command::Waiter(change) => change.key.len(),
            Command::AgeTokens { used, .. } => size_of_val(used.as_slice()),
            Command::LeaseCheckpoint { marks, .. } => size_of_val(marks.as_slice()),
            Command::PublishMember(member) => member_bytes(member),
        }
}

/// Whether a command frees resources or reports a problem. Such commands are admitted even when the queue is too full
/// for ordinary commands, as lease revocations are in etcd.
pub(super) fn is_urgent(command: &Command) -> bool {
    match command {
        Command::Alarm(_)
        | Command::LeaseRevoke { .. }
        | Command::LeaseCheckpoint { .. }
        | Command::SetUndoRetention { .. }
        | Command::DropHistory { .. }
        | Command::Archived { .. }
        | Command::EndToken { .. }
        | Command::Waiter(_)
        | Command::AgeTokens { .. } => true,
        Command::Put(_)
        | Command::DeleteRange(_)
        | Command::Txn(_)
        | Command::Compact { .. }
        | Command::LeaseGrant { .. }
        | Command::PublishMember(_)
        | Command::MarkLapsed { .. }
        | Command::ClaimMember { .. }
        | Command::Downgrade { .. }
        | Command::RaiseLevel { .. }
        | Command::SetQuota(_)
        | Command::RemoveQuota { .. }
        | Command::Fill(_)
        | Command::ChangeAuth(_)
        | Command::IssueToken { .. } => false,
    }
}

fn put_bytes(put: &Put) -> usize {
    put.key.len() + put.value.len()
}

fn delete_bytes(delete: &DeleteRange) -> usize {
    range_bytes(&delete.range)
}

fn range_bytes(range: &KeyRange) -> usize {
    let end = match &range.end {
        RangeEnd::Before(end) => end.len(),
        RangeEnd::Single | RangeEnd::Unbounded => 0,
    };
    range.start.len() + end
}

/// Recursion is bounded: the API refuses deep nesting.
fn txn_bytes(txn: &Txn) -> usize {
    let compares = txn.compare.iter().map(compare_bytes);
    let operations = txn.success.iter().chain(&txn.failure).map(operation_bytes);
    compares.chain(operations).sum()
}

fn compare_bytes(compare: &Compare) -> usize {
    let value = match &compare.target {
        CompareTarget::Value(value) => value.len(),
        CompareTarget::Version(_)
        | CompareTarget::Create(_)
        | CompareTarget::Mod(_)
        | CompareTarget::Lease(_) => 0,
    };
    OVERHEAD_BYTES + range_bytes(&compare.range) + value
}

fn operation_bytes(operation: &Operation) -> usize {
    OVERHEAD_BYTES
        + match operation {
            Operation::Put(put) => put_bytes(put),
            Operation::Txn(txn) => txn_bytes(txn),
            Operation::Range(query) => range_bytes(&query.range),
            Operation::DeleteRange(delete) => delete_bytes(delete),
        }
}

fn member_bytes(member: &MemberAttributes) -> usize {
    let urls = member
        .client_urls
        .iter()
        .map(|url| OVERHEAD_BYTES + url.len());
    member.name.len() + urls.sum::<usize>()
}

#[cfg(test)]
mod tests {
    use super::*;
    use bytes::Bytes;
    use quorate_store::state_machine::command::Relation;

    #[test]
    fn size_estimate_includes_every_key_and_value() {
        let long = || Bytes::from(vec![b'k'; 1000]);
        let ranges = [
            KeyRange::from_wire(long(), Bytes::new()),
            KeyRange::from_wire("k".into(), long()),
        ];
        for range in ranges {
            let delete = DeleteRange {
                range: range.clone(),
                prev_kv: false,
            };
            let compare = Compare {
                range,
                relation: Relation::Equal,
                target: CompareTarget::Version(1),
            };
            let txn = |compare, success| {
                Command::Txn(Txn {
                    compare,
                    success,
                    failure: Vec::new(),
                    join: None,
                })
            };
            let inner = Operation::DeleteRange(delete.clone());
            for command in [
                Command::DeleteRange(delete),
                txn(vec![compare], vec![]),
                txn(vec![], vec![inner]),
            ] {
                assert!(command_bytes(&command) >= 1000, "{command:?}");
            }
        }
        let compare = Compare {
            range: KeyRange::from_wire("k".into(), Bytes::new()),
            relation: Relation::Equal,
            target: CompareTarget::Value(long()),
        };
        assert!(compare_bytes(&compare) >= 1000);
    }
}
