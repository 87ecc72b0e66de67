//! Logs a slow apply step with etcd's message (`txn/util.go`). The line has counts by command type,
//! but no keys or values. etcd logs a single request, whereas a step covers all entries committed
//! since the previous step.

use quorate_base::config::duration_text;
use quorate_store::state_machine::codec::decode_batch;
use quorate_store::state_machine::{Command, Entry, EntryBody};
use std::collections::BTreeMap;
use std::time::Duration;

pub(super) fn log_warning(took: Duration, expected: Duration, entries: &[Entry]) {
    tracing::warn!(
        took = duration_text(took),
        "expected-duration" = duration_text(expected),
        prefix = "",
        request = request(entries),
        response = "",
        "apply request took too long"
    );
}

/// Summarizes a step, for example as `put:3 txn:1 entries:2 size:480`.
fn request(entries: &[Entry]) -> String {
    let (mut kinds, mut size) = (BTreeMap::<&str, usize>::new(), 0);
    for entry in entries {
        match &entry.body {
            EntryBody::Blank => {}
            EntryBody::Membership { bytes, .. } => {
                *kinds.entry("membership").or_default() += 1;
                size += bytes.len();
            }
            EntryBody::Commands(batch) => {
                // The batch was just applied, so it is known to decode.
                for wanted in decode_batch(batch.clone()).unwrap_or_default() {
                    *kinds.entry(kind(&wanted.command)).or_default() += 1;
                }
                size += batch.len();
            }
        }
    }
    let mut text = String::new();
    for (kind, count) in kinds {
        text += &format!("{kind}:{count} ");
    }
    text + &format!("entries:{} size:{size}", entries.len())
}

/// A command's name in the log line. Uses etcd's name where there is one.
fn kind(command: &Command) -> &'static str {
    match command {
        Command::Put(_) => "put",
        Command::DeleteRange(_) => "delete_range",
        Command::Txn(_) => "txn",
        Command::Compact { .. } => "compaction",
        Command::PublishMember(_) => "cluster_member_attr_set",
        Command::LeaseGrant { .. } => "lease_grant",
        Command::LeaseRevoke { .. } => "lease_revoke",
        Command::LeaseCheckpoint { .. } => "lease_checkpoint",
        Command::ClaimMember { .. } => "claim_member",
        Command::MarkLapsed { .. } => "mark_lapsed",
        Command::Alarm(_) => "alarm",
        Command::Downgrade { .. } => "downgrade_info_set",
        Command::RaiseLevel { .. } => "cluster_version_set",
        Command::SetUndoRetention { .. } => "keep_past",
        Command::DropHistory { .. } => "drop_history",
        Command::Archived { .. } => "archived",
        Command::Fill(_) => "fill",
        Command::ChangeAuth(_) => "auth",
        Command::IssueToken { .. } => "authenticate",
        Command::AgeTokens { .. } => "age_tokens",
        Command::Waiter(_) => "waiter",
        Command::EndToken { .. } => "end_token",
        Command::SetQuota(_) => "set_quota",
        Command::RemoveQuota { .. } => "remove_quota",
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_base::types::Position;
    use quorate_store::state_machine::BatchBuilder;

    #[test]
    fn summary_counts_commands_by_type() {
        let entry = |index, body| Entry {
            position: Position { term: 1, index },
            body,
        };
        let mut batch = BatchBuilder::new();
        batch.push(&Command::Compact { revision: 7 });
        batch.push(&Command::LeaseGrant { id: 1, ttl: 2 });
        batch.push(&Command::LeaseGrant { id: 2, ttl: 2 });
        let batch = batch.finish();
        let size = batch.len();
        let entries = [
            entry(1, EntryBody::Blank),
            entry(2, EntryBody::Commands(batch)),
        ];
        let expected = format!("compaction:1 lease_grant:2 entries:2 size:{size}");
        assert_eq!(request(&entries), expected);
    }
}
