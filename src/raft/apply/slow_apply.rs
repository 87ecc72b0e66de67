//! A step of apply that takes long is named in the log, in etcd's words (`txn/util.go`): how much of what, no keys and no
//! values. Where etcd applies one request, a step is all that was committed meanwhile.

use crate::config::duration_text;
use crate::state_machine::codec::decode_batch;
use crate::state_machine::{Command, Entry, EntryBody};
use std::collections::BTreeMap;
use std::time::Duration;

pub(super) fn tell(took: Duration, expected: Duration, entries: &[Entry]) {
    tracing::warn!(
        took = duration_text(took),
        "expected-duration" = duration_text(expected),
        prefix = "",
        request = request(entries),
        response = "",
        "apply request took too long"
    );
}

/// `put:3 txn:1 entries:2 size:480`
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
                // They were applied, so they can be read.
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

/// etcd's names, where it has them.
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
        Command::Alarm(_) => "alarm",
        Command::Downgrade { .. } => "downgrade_info_set",
        Command::RaiseLevel { .. } => "cluster_version_set",
        Command::KeepPast { .. } => "keep_past",
        Command::Archived { .. } => "archived",
        Command::Fill(_) => "fill",
        Command::ChangeRights(_) => "auth",
        Command::IssueToken { .. } => "authenticate",
        Command::AgeTokens { .. } => "age_tokens",
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::state_machine::BatchBuilder;
    use crate::types::Position;

    #[test]
    fn a_step_is_told_by_what_was_in_it() {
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
