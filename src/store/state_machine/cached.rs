//! Recognizes the puts and transactions that can be applied without reading the engine, and so can't wait for a read from disk.
//!
//! Most of Kubernetes' writes are such transactions: they compare a key's revision, and put the key if it is unchanged.
//! The answer only decides on which thread entries are applied, so it can differ between members.

use super::apply::{Entry, StateMachine, commands};
use super::command::{Command, CompareTarget, Operation, Put, Txn};
use super::compares::satisfies;
use crate::mvcc::Writer;
use bytes::Bytes;
use quorate_base::types::RangeEnd;

impl StateMachine {
    /// Whether these entries hold only puts and single-key transactions that the writer can apply from what it has
    /// cached. This decodes the entries, so they should be small.
    pub fn applies_from_memory(&self, entries: &[Entry]) -> bool {
        let mut keys: Vec<Bytes> = Vec::new();
        for entry in entries {
            let Ok(commands) = commands(entry) else {
                return false;
            };
            for wanted in commands.iter().flatten() {
                let put = match &wanted.command {
                    Command::Put(put) => Some(put),
                    Command::Txn(txn) => chosen_put(&self.writer, txn),
                    _ => None,
                };
                // An earlier put of the same key could change which branch a transaction takes.
                match put.filter(|it| !needs_read(&self.writer, it) && !keys.contains(&it.key)) {
                    Some(put) => keys.push(put.key.clone()),
                    None => return false,
                }
            }
        }
        true
    }
}

/// Returns the put of a transaction that only compares a key's metadata and then puts that key. Returns `None` unless
/// the cached metadata shows that the compare succeeds.
fn chosen_put<'t>(writer: &Writer, txn: &'t Txn) -> Option<&'t Put> {
    let ([compare], [Operation::Put(put)]) = (&txn.compare[..], &txn.success[..]) else {
        return None;
    };
    let is_simple = compare.range.end == RangeEnd::Single
        && compare.range.start == put.key
        && !matches!(compare.target, CompareTarget::Value(_));
    let meta = writer.cached_meta(&put.key).filter(|_| is_simple)?;
    satisfies(compare, meta.as_ref().map(|meta| (meta, &[][..]))).then_some(put)
}

fn needs_read(writer: &Writer, put: &Put) -> bool {
    put.lease != 0
        || put.prev_kv
        || put.ignore_value
        || put.ignore_lease
        || !writer.replaces_from_memory(&put.key)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::state_machine::command::{Compare, Relation};
    use crate::state_machine::{BatchBuilder, EntryBody, StateOptions};
    use quorate_base::types::{KeyRange, Position, Revision};

    fn put(key: &'static str) -> Put {
        Put {
            key: key.into(),
            value: "value".into(),
            lease: 0,
            prev_kv: false,
            ignore_value: false,
            ignore_lease: false,
        }
    }

    fn put_if(target: CompareTarget, put: Put) -> Command {
        let range = KeyRange {
            start: put.key.clone(),
            end: RangeEnd::Single,
        };
        Command::Txn(Txn {
            compare: vec![Compare {
                range,
                relation: Relation::Equal,
                target,
            }],
            success: vec![Operation::Put(put)],
            failure: Vec::new(),
            join: None,
        })
    }

    fn update(key: &'static str, revision: Revision) -> Command {
        put_if(CompareTarget::Mod(revision), put(key))
    }

    fn entry(index: u64, commands: &[Command]) -> [Entry; 1] {
        let mut batch = BatchBuilder::new();
        commands.iter().for_each(|command| batch.push(command));
        [Entry {
            position: Position { term: 1, index },
            body: EntryBody::Commands(batch.finish()),
        }]
    }

    #[test]
    fn only_a_transaction_that_reads_nothing_applies_from_memory() {
        let dir = tempfile::tempdir().unwrap();
        let open = || StateMachine::open(dir.path(), &StateOptions::default()).unwrap();
        let mut machine = open();
        let history = [
            update("old", 0),
            Command::Compact { revision: 2 },
            update("a", 0),
        ];
        machine.apply(&entry(1, &history)).unwrap();
        let with = |change: fn(&mut Put)| {
            let mut put = put("a");
            change(&mut put);
            vec![put_if(CompareTarget::Mod(3), put)]
        };
        let of_value = put_if(CompareTarget::Value("value".into()), put("a"));
        for (what, commands, expected) in [
            ("update", vec![update("a", 3)], true),
            ("create", vec![update("b", 0), Command::Put(put("a"))], true),
            ("conflict", vec![update("a", 2)], false),
            ("race", vec![update("a", 3), update("a", 3)], false),
            ("compacted value", vec![update("old", 2)], false),
            ("value compare", vec![of_value], false),
            ("lease", with(|it| it.lease = 7), false),
            ("previous pair", with(|it| it.prev_kv = true), false),
            ("old value", with(|it| it.ignore_value = true), false),
            ("old lease", with(|it| it.ignore_lease = true), false),
            ("compaction", vec![Command::Compact { revision: 3 }], false),
        ] {
            let is_cached = machine.applies_from_memory(&entry(2, &commands));
            assert_eq!(is_cached, expected, "{what}");
        }

        machine.store().flush().unwrap();
        drop(machine);
        let restarted = open();
        for command in [update("a", 3), update("b", 0)] {
            assert!(!restarted.applies_from_memory(&entry(2, &[command])));
        }
    }
}
