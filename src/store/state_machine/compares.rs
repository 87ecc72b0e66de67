//! Evaluates a transaction's compares.
//!
//! Every key in a compare's range must satisfy it. If the range has no keys, numeric targets count as 0, and a value
//! compare fails for every relation, even `NotEqual`.
//!
//! Every member evaluates the compares while its other writes wait, and a transaction can have thousands of them. So
//! the expensive ones are decided together, in one pass over their keys.

use super::command::{Compare, CompareTarget, Relation, Txn};
use crate::mvcc::read::state_cursor::{self, Source};
use crate::mvcc::store::row::Meta;
use crate::mvcc::{Error, WriteTxn};
use bytes::Bytes;
use quorate_base::types::{KeyRange, RangeEnd};
use std::collections::{BTreeMap, BTreeSet};
use std::ptr;

/// How many bytes of single values are read one by one. Beyond that, the pass is used, so that no value is read twice.
const SINGLE_VALUE_BYTES: usize = 1 << 20;

/// The state that compares are evaluated against: a read view or an open write transaction.
pub(super) trait Readable {
    /// Returns the metadata of a key's live version, for compares that don't need the value.
    fn meta(&self, key: &Bytes) -> Result<Option<Meta>, Error>;

    fn visit(
        &self,
        range: &KeyRange,
        with_values: bool,
        visit: &mut dyn FnMut(&Meta, &[u8]) -> bool,
    ) -> Result<(), Error>;
}

impl Readable for WriteTxn<'_> {
    fn meta(&self, key: &Bytes) -> Result<Option<Meta>, Error> {
        WriteTxn::meta(self, key)
    }

    fn visit(
        &self,
        range: &KeyRange,
        with_values: bool,
        visit: &mut dyn FnMut(&Meta, &[u8]) -> bool,
    ) -> Result<(), Error> {
        WriteTxn::visit(self, range, with_values, visit)
    }
}

impl Readable for Source<'_> {
    fn meta(&self, key: &Bytes) -> Result<Option<Meta>, Error> {
        self.get_meta(key)
    }

    fn visit(
        &self,
        range: &KeyRange,
        with_values: bool,
        mut visit: &mut dyn FnMut(&Meta, &[u8]) -> bool,
    ) -> Result<(), Error> {
        state_cursor::visit(*self, range, with_values, &mut visit)
    }
}

/// The compares of one transaction, including those of its nested transactions.
pub(super) struct Compares<'s> {
    state: &'s dyn Readable,
    txn: &'s Txn,
    value_bytes: usize,
    /// The results of the pass, by each compare's address. Empty until a compare needs it.
    decided: BTreeMap<*const Compare, bool>,
}

impl<'s> Compares<'s> {
    pub(super) fn new(state: &'s dyn Readable, txn: &'s Txn) -> Self {
        Self {
            state,
            txn,
            value_bytes: 0,
            decided: BTreeMap::new(),
        }
    }

    /// `compare` must be a reference into the transaction.
    pub(super) fn holds(&mut self, compare: &Compare) -> Result<bool, Error> {
        if needs_only_meta(compare) {
            let meta = self.state.meta(&compare.range.start)?;
            let pair = meta.as_ref().map(|meta| (meta, &[][..]));
            return Ok(satisfies(compare, pair));
        }
        if compare.range.end == RangeEnd::Single && self.value_bytes <= SINGLE_VALUE_BYTES {
            let mut holds = false;
            self.state.visit(&compare.range, true, &mut |meta, value| {
                self.value_bytes += value.len();
                holds = satisfies(compare, Some((meta, value)));
                true
            })?;
            return Ok(holds);
        }
        if self.decided.is_empty() {
            let mut all = Vec::new();
            self.txn.each_nested(&mut |txn| {
                all.extend(txn.compare.iter().filter(|it| !needs_only_meta(it)));
            });
            let results = decide(self.state, &all)?;
            self.decided = all.into_iter().map(ptr::from_ref).zip(results).collect();
        }
        Ok(self.decided[&ptr::from_ref(compare)])
    }
}

fn needs_only_meta(compare: &Compare) -> bool {
    compare.range.end == RangeEnd::Single && !matches!(compare.target, CompareTarget::Value(_))
}

/// Returns each compare's result. Visits no key twice, and skips the keys that can't change a result.
fn decide(state: &dyn Readable, compares: &[&Compare]) -> Result<Vec<bool>, Error> {
    // The keys at which ranges begin and end. Between two of them, the same compares apply to every key.
    let mut edges = Vec::new();
    for (number, Compare { range, .. }) in compares.iter().enumerate() {
        let end = match &range.end {
            RangeEnd::Single => Some([&range.start[..], &[0]].concat().into()),
            RangeEnd::Before(end) if *end <= range.start => continue,
            RangeEnd::Before(end) => Some(end.clone()),
            RangeEnd::Unbounded => None,
        };
        edges.push((range.start.clone(), number, true));
        edges.extend(end.map(|end| (end, number, false)));
    }
    edges.sort();
    let mut results = Vec::from_iter(compares.iter().map(|it| satisfies(it, None)));
    let mut open = Open {
        compares,
        groups: BTreeMap::new(),
    };
    // The compares that have begun since the last key. A compare's first key replaces its result for an empty range.
    let mut without_keys = BTreeSet::new();
    for (at, (start, number, begins)) in edges.iter().enumerate() {
        if *begins {
            open.insert(*number);
            without_keys.insert(*number);
        } else {
            open.remove(*number);
            without_keys.remove(number);
        }
        let end = edges.get(at + 1).map(|(end, ..)| end);
        if open.groups.is_empty() || end == Some(start) {
            continue;
        }
        let range = KeyRange {
            start: start.clone(),
            end: end.cloned().map_or(RangeEnd::Unbounded, RangeEnd::Before),
        };
        state.visit(&range, open.needs_values(), &mut |meta, value| {
            while let Some(number) = without_keys.pop_first() {
                results[number] = true;
            }
            while let Some(number) = open.failing(meta, value) {
                results[number] = false;
                open.remove(number);
            }
            !open.groups.is_empty()
        })?;
    }
    Ok(results)
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Field {
    Version,
    Create,
    Mod,
    Lease,
    Value,
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Datum<'v> {
    Number(i64),
    Value(&'v [u8]),
}

impl Field {
    fn of<'v>(self, meta: &Meta, value: &'v [u8]) -> Datum<'v> {
        match self {
            Self::Version => Datum::Number(meta.version),
            Self::Create => Datum::Number(meta.create),
            Self::Mod => Datum::Number(meta.modified),
            Self::Lease => Datum::Number(meta.lease),
            Self::Value => Datum::Value(value),
        }
    }
}

/// The field that a compare looks at, and what it compares that with.
fn terms(compare: &Compare) -> (Field, Datum<'_>) {
    match &compare.target {
        CompareTarget::Version(wanted) => (Field::Version, Datum::Number(*wanted)),
        CompareTarget::Create(wanted) => (Field::Create, Datum::Number(*wanted)),
        CompareTarget::Mod(wanted) => (Field::Mod, Datum::Number(*wanted)),
        CompareTarget::Lease(wanted) => (Field::Lease, Datum::Number(*wanted)),
        CompareTarget::Value(wanted) => (Field::Value, Datum::Value(wanted)),
    }
}

/// Whether one key satisfies a compare. `pair` is `None` if the key doesn't exist.
pub(super) fn satisfies(compare: &Compare, pair: Option<(&Meta, &[u8])>) -> bool {
    let (field, wanted) = terms(compare);
    let found = match pair {
        Some((meta, value)) => field.of(meta, value),
        None if field == Field::Value => return false,
        None => Datum::Number(0),
    };
    match compare.relation {
        Relation::Equal => found == wanted,
        Relation::NotEqual => found != wanted,
        Relation::Greater => found > wanted,
        Relation::Less => found < wanted,
    }
}

/// Compares with the same field and relation, as their operands and numbers.
type Group<'c> = BTreeSet<(Datum<'c>, usize)>;

/// The compares that cover the current key, and that no key has failed yet. They are sorted, so that checking a key
/// takes about as long for a thousand compares as for one.
struct Open<'c> {
    compares: &'c [&'c Compare],
    /// No group is empty.
    groups: BTreeMap<(Field, Relation), Group<'c>>,
}

impl Open<'_> {
    fn insert(&mut self, number: usize) {
        let compare = self.compares[number];
        let (field, wanted) = terms(compare);
        let group = self.groups.entry((field, compare.relation)).or_default();
        group.insert((wanted, number));
    }

    fn remove(&mut self, number: usize) {
        let compare = self.compares[number];
        let (field, wanted) = terms(compare);
        if let Some(group) = self.groups.get_mut(&(field, compare.relation)) {
            group.remove(&(wanted, number));
        }
        self.groups.retain(|_, group| !group.is_empty());
    }

    fn needs_values(&self) -> bool {
        self.groups.keys().any(|(field, _)| *field == Field::Value)
    }

    /// One of the compares that this key fails, if there is any.
    fn failing(&self, meta: &Meta, value: &[u8]) -> Option<usize> {
        self.groups.iter().find_map(|((field, relation), group)| {
            let group: &Group<'_> = group;
            // If the key satisfies these, it satisfies the whole group.
            let strictest = match relation {
                Relation::Equal => [group.first(), group.last()],
                Relation::NotEqual => [group.range((field.of(meta, value), 0)..).next(), None],
                Relation::Greater => [group.last(), None],
                Relation::Less => [group.first(), None],
            };
            let mut numbers = strictest.into_iter().flatten().map(|(_, number)| *number);
            numbers.find(|it| !satisfies(self.compares[*it], Some((meta, value))))
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::state_machine::command::Operation;
    use proptest::collection::{btree_map, vec};
    use proptest::prelude::*;
    use std::cell::Cell;

    /// Keys with one number as all their metadata and as their value. Counts the keys that it is asked for.
    struct Keys(BTreeMap<Bytes, u8>, Cell<usize>);

    fn meta(number: u8) -> Meta {
        let number = i64::from(number);
        Meta {
            create: number,
            modified: number + 1,
            sub: 0,
            version: 3 - number,
            lease: number % 2,
        }
    }

    impl Readable for Keys {
        fn meta(&self, key: &Bytes) -> Result<Option<Meta>, Error> {
            Ok(self.0.get(key).copied().map(meta))
        }

        fn visit(
            &self,
            range: &KeyRange,
            with_values: bool,
            visit: &mut dyn FnMut(&Meta, &[u8]) -> bool,
        ) -> Result<(), Error> {
            let keys = self.0.range(range.start.clone()..);
            for (_, number) in keys.take_while(|(key, _)| range.contains(key)) {
                self.1.set(self.1.get() + 1);
                if !visit(&meta(*number), &[*number][..usize::from(with_values)]) {
                    break;
                }
            }
            Ok(())
        }
    }

    fn key() -> impl Strategy<Value = Bytes> {
        vec(0..4u8, 1..3).prop_map(Bytes::from)
    }

    fn compare() -> impl Strategy<Value = Compare> {
        use {CompareTarget::*, Relation::*};
        let end = prop_oneof![1 => Just(Bytes::new()), 4 => key()];
        (key(), end, 0..4usize, 0..5usize, 0..4u8).prop_map(|(start, end, how, field, operand)| {
            let number = i64::from(operand);
            let value = Value(vec![operand].into());
            let targets = [
                Version(number),
                Create(number),
                Mod(number),
                Lease(number),
                value,
            ];
            Compare {
                range: KeyRange::from_wire(start, end),
                relation: [Equal, NotEqual, Greater, Less][how],
                target: targets[field].clone(),
            }
        })
    }

    proptest! {
        #[test]
        fn one_pass_gives_the_same_results_as_one_scan_for_each_compare(
            keys in btree_map(key(), 0..4u8, 0..8),
            compares in vec(compare(), 0..60),
        ) {
            let alone = |compare: &Compare| {
                let mut found = keys.iter().filter(|(key, _)| compare.range.contains(key)).peekable();
                match found.peek() {
                    None => satisfies(compare, None),
                    Some(_) => found.all(|(_, it)| satisfies(compare, Some((&meta(*it), &[*it])))),
                }
            };
            let expected = Vec::from_iter(compares.iter().map(alone));
            let keys = Keys(keys, Cell::new(0));
            prop_assert_eq!(decide(&keys, &Vec::from_iter(&compares)).unwrap(), expected);
            prop_assert!(keys.1.get() <= keys.0.len());
        }
    }

    #[test]
    fn overlapping_compares_of_nested_transactions_read_each_key_once() {
        let key = |number: u16| Bytes::copy_from_slice(&number.to_be_bytes());
        let keys = Keys((0..1000).map(|it| (key(it), 1)).collect(), Cell::new(0));
        let compare = |number| Compare {
            range: KeyRange::from_wire(key(number), key(1000 - number)),
            relation: Relation::Less,
            target: CompareTarget::Mod(3 + i64::from(number)),
        };
        let txn = |success| Txn {
            compare: (0..64).map(compare).collect(),
            success,
            failure: Vec::new(),
            join: None,
        };
        let txn = txn(vec![Operation::Txn(txn(Vec::new())); 64]);
        let mut compares = Compares::new(&keys, &txn);
        txn.each_nested(&mut |txn| {
            assert!(txn.compare.iter().all(|it| compares.holds(it).unwrap()));
        });
        assert_eq!(keys.1.get(), 1000);
    }
}
