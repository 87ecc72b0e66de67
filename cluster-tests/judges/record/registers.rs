//! Exports the histories of single keys, for other linearizability checkers.
//!
//! This shares no code with [our own judge](crate::judge::linearizable), so that a mistake in one can't hide in the other.

use super::call::{Act, Answer, Call, Done, Pair, Range, Relation, Target, Txn};
use super::operation::{Operation, Outcome};
use serde::Serialize;

/// One line of the export. `docs/judge.md` describes the fields.
#[derive(Debug, PartialEq, Eq, Serialize)]
pub struct RegisterOperation<'a> {
    client: &'a str,
    key: &'a str,
    kind: &'static str,
    value: Option<&'a str>,
    expected: Option<&'a str>,
    invoked: u64,
    completed: Option<u64>,
    found: Option<&'a str>,
    succeeded: Option<bool>,
}

/// The operations on every key that is written only by plain puts, deletions and swaps.
pub fn export(operations: &[Operation]) -> Vec<RegisterOperation<'_>> {
    let mut exported = Vec::new();
    let mut excluded: Vec<Range> = Vec::new();
    for operation in operations {
        match (&operation.outcome, &operation.call) {
            (Outcome::Refused(_), _) | (Outcome::Unknown(_), Call::Range(_)) => {}
            (_, call) => match (convert(operation), call) {
                (Some(converted), _) => exported.push(converted),
                (None, Call::Txn(txn)) => excluded.extend(written(txn)),
                (None, _) => {}
            },
        }
    }
    excluded.sort_by(|a, b| (&a.key, &a.end).cmp(&(&b.key, &b.end)));
    excluded.dedup();
    exported.retain(|it| !excluded.iter().any(|range| range.contains(it.key)));
    exported
}

fn written(txn: &Txn) -> impl Iterator<Item = Range> {
    txn.then
        .iter()
        .chain(&txn.otherwise)
        .filter_map(|act| match act {
            Act::Put { key, .. } => Some(Range::one(key)),
            Act::Delete(range) => Some(range.clone()),
            Act::Get(_) => None,
        })
}

fn convert(operation: &Operation) -> Option<RegisterOperation<'_>> {
    let is_plain = |range: &Range| *range == Range::one(&range.key);
    let (key, kind, value, expected) = match &operation.call {
        Call::Range(range) if is_plain(range) => (&range.key, "get", None, None),
        Call::Txn(txn) => match (&txn.compares[..], &txn.then[..], &txn.otherwise[..]) {
            (
                [],
                [
                    Act::Put {
                        key,
                        value,
                        lease: 0,
                    },
                ],
                [],
            ) => (key, "put", Some(value), None),
            ([], [Act::Delete(range)], []) if is_plain(range) => (&range.key, "delete", None, None),
            (
                [compare],
                [
                    Act::Put {
                        key,
                        value,
                        lease: 0,
                    },
                ],
                [Act::Get(read)],
            ) if compare.key == *key
                && compare.relation == Relation::Equal
                && *read == Range::one(key)
                && let Target::Value(expected) = &compare.target =>
            {
                (key, "swap", Some(value), Some(expected))
            }
            _ => return None,
        },
        _ => return None,
    };
    let answer = operation.answer().map(|(_, answer)| answer);
    let found = answer.and_then(found).map(|pair| pair.value.as_str());
    Some(RegisterOperation {
        client: &operation.client,
        key,
        kind,
        value: value.map(String::as_str),
        expected: expected.map(String::as_str),
        invoked: operation.invoked,
        completed: answer.map(|_| operation.completed),
        found,
        succeeded: match answer {
            Some(Answer::Txn { succeeded, .. }) if expected.is_some() => Some(*succeeded),
            _ => None,
        },
    })
}

/// The key's pair just before the operation.
fn found(answer: &Answer) -> Option<&Pair> {
    match answer {
        Answer::Range(found) => found.kvs.first(),
        Answer::Txn { done, .. } => match done.first()? {
            Done::Get(found) => found.kvs.first(),
            Done::Put { previous } => previous.as_ref(),
            Done::Deleted { previous } => previous.first(),
        },
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::judge::model_store::ModelStore;

    #[test]
    fn export_keeps_unknown_writes_and_drops_what_is_no_register() {
        let mut store = ModelStore::new();
        store.put("a", "register", "1");
        store.refused("a", Call::Txn(Txn::put("register", "2")), "no");
        store.unknown("a", Call::Txn(Txn::put("register", "3")), true);
        store.unknown("a", Call::Range(Range::one("register")), true);
        store.delete("a", "register");
        store.put("a", "range/1", "4");
        store.call("a", Call::Txn(Txn::delete(Range::prefix("range/"))));
        let exported = export(&store.recording.operations).into_iter();
        let exported = exported.map(|it| (it.kind, it.value, it.completed.is_some(), it.found));
        assert_eq!(
            exported.collect::<Vec<_>>(),
            [
                ("put", Some("1"), true, None),
                ("put", Some("3"), false, None),
                ("delete", None, true, Some("3"))
            ]
        );
    }
}
