//! Rejects transactions that change the same key twice.
//!
//! Each list of operations is checked in three steps. First, collect the list's own deletes. Second, for each nested
//! transaction in order, test its puts against the deletes and puts seen so far, and then add its deletes. Third, test
//! the list's own puts against everything.
//!
//! So a put followed by a delete in a sibling transaction passes, but the reverse order fails. An open-ended delete
//! (`range_end` is one zero byte) covers no keys in this check, so it also passes. The state machine can apply several
//! changes to one key in one revision.

use quorate_proto::etcdserverpb::request_op::Request;
use quorate_proto::etcdserverpb::{DeleteRangeRequest, RequestOp};
use std::collections::{BTreeMap, BTreeSet};

#[derive(Debug, PartialEq, Eq)]
pub(crate) struct DuplicateKey;

pub(crate) fn check(operations: &[RequestOp]) -> Result<(), DuplicateKey> {
    changes(operations).map(drop)
}

/// The keys that one list of operations might put or delete.
#[derive(Default)]
struct Changes<'a> {
    puts: BTreeSet<&'a [u8]>,
    deletes: Intervals<'a>,
}

impl<'a> Changes<'a> {
    /// Adds a put. Fails if another put or a delete affects its key.
    fn put(&mut self, key: &'a [u8]) -> Result<(), DuplicateKey> {
        if self.deletes.contains(key) || !self.puts.insert(key) {
            return Err(DuplicateKey);
        }
        Ok(())
    }

    /// Adds the puts of a nested transaction. Fails if another put or a delete affects any of them. It always iterates
    /// over the smaller set, so the total cost per key stays logarithmic at any nesting depth.
    fn put_all(&mut self, puts: BTreeSet<&'a [u8]>) -> Result<(), DuplicateKey> {
        let (small, large) = if puts.len() < self.puts.len() {
            (&puts, &self.puts)
        } else {
            (&self.puts, &puts)
        };
        if small.iter().any(|key| large.contains(key)) || self.deletes.touch(&puts) {
            return Err(DuplicateKey);
        }
        merge_sets(&mut self.puts, puts);
        Ok(())
    }
}

/// Merges the smaller set into the larger one, and leaves the result in `all`.
fn merge_sets<'a>(all: &mut BTreeSet<&'a [u8]>, mut other: BTreeSet<&'a [u8]>) {
    if other.len() > all.len() {
        std::mem::swap(all, &mut other);
    }
    all.extend(other);
}

/// The recursion depth equals the transaction's nesting depth, which the decoder has already limited.
fn changes(operations: &[RequestOp]) -> Result<Changes<'_>, DuplicateKey> {
    let mut all = Changes::default();
    for operation in operations {
        if let Some(Request::RequestDeleteRange(delete)) = &operation.request {
            all.deletes.insert(Interval::of(delete));
        }
    }
    for operation in operations {
        let Some(Request::RequestTxn(nested)) = &operation.request else {
            continue;
        };
        let success = changes(&nested.success)?;
        let failure = changes(&nested.failure)?;
        // Only one of the two branches runs, so a key that both branches put counts as a single put.
        let mut puts = success.puts;
        merge_sets(&mut puts, failure.puts);
        all.put_all(puts)?;
        all.deletes.absorb(success.deletes);
        all.deletes.absorb(failure.deletes);
    }
    for operation in operations {
        if let Some(Request::RequestPut(put)) = &operation.request {
            all.put(&put.key)?;
        }
    }
    Ok(all)
}

/// The keys from `start` up to but excluding `end`. For a single key, the end is that key followed by a zero byte.
#[derive(Clone, Copy)]
struct Interval<'a> {
    start: &'a [u8],
    end: End<'a>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum End<'a> {
    Before(&'a [u8]),
    /// Immediately after this key.
    After(&'a [u8]),
}

impl End<'_> {
    fn is_after(&self, key: &[u8]) -> bool {
        match self {
            End::Before(end) => key < *end,
            End::After(last) => key <= *last,
        }
    }
}

impl PartialOrd for End<'_> {
    fn partial_cmp(&self, other: &Self) -> Option<std::cmp::Ordering> {
        Some(self.cmp(other))
    }
}

impl Ord for End<'_> {
    /// Compares the keys that the two ends represent.
    fn cmp(&self, other: &Self) -> std::cmp::Ordering {
        fn bytes<'b>(end: &'b End<'_>) -> impl Iterator<Item = &'b u8> {
            match end {
                End::Before(key) => key.iter().chain([].iter()),
                End::After(key) => key.iter().chain([0].iter()),
            }
        }
        bytes(self).cmp(bytes(other))
    }
}

impl<'a> Interval<'a> {
    fn of(delete: &'a DeleteRangeRequest) -> Self {
        let end = if delete.range_end.is_empty() {
            End::After(&delete.key)
        } else {
            End::Before(&delete.range_end)
        };
        Self {
            start: &delete.key,
            end,
        }
    }
}

/// A set of disjoint intervals, as a map from start to end. Looking up a key examines only one interval.
#[derive(Default)]
struct Intervals<'a> {
    by_start: BTreeMap<&'a [u8], End<'a>>,
}

impl<'a> Intervals<'a> {
    fn contains(&self, key: &[u8]) -> bool {
        self.by_start
            .range(..=key)
            .next_back()
            .is_some_and(|(_, end)| end.is_after(key))
    }

    /// Whether any key lies in any interval. Iterates over the smaller of the two collections.
    fn touch(&self, keys: &BTreeSet<&[u8]>) -> bool {
        if keys.len() < self.by_start.len() {
            return keys.iter().any(|key| self.contains(key));
        }
        self.by_start.iter().any(|(start, end)| {
            let first = keys.range(*start..).next();
            first.is_some_and(|key| end.is_after(key))
        })
    }

    fn insert(&mut self, interval: Interval<'a>) {
        let Interval { mut start, mut end } = interval;
        if !end.is_after(start) {
            return;
        }
        if let Some((&earlier, &its_end)) = self.by_start.range(..=start).next_back()
            && its_end.is_after(start)
        {
            start = earlier;
            end = end.max(its_end);
        }
        // Merge the intervals that start inside this one. Each is removed at most once, so the cost is amortized.
        while let Some((&later, &its_end)) = self.by_start.range(start..).next()
            && end.is_after(later)
        {
            self.by_start.remove(later);
            end = end.max(its_end);
        }
        self.by_start.insert(start, end);
    }

    /// Merges the smaller set into the larger one.
    fn absorb(&mut self, mut other: Self) {
        if other.by_start.len() > self.by_start.len() {
            std::mem::swap(self, &mut other);
        }
        for (start, end) in other.by_start {
            self.insert(Interval { start, end });
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use bytes::Bytes;
    use proptest::prelude::*;
    use quorate_proto::etcdserverpb::{PutRequest, TxnRequest};

    fn operation(request: Request) -> RequestOp {
        RequestOp {
            request: Some(request),
        }
    }

    fn put(key: &str) -> RequestOp {
        let key = Bytes::from(key.to_owned());
        operation(Request::RequestPut(PutRequest {
            key,
            ..PutRequest::default()
        }))
    }

    fn delete(key: &str, range_end: &str) -> RequestOp {
        let key = Bytes::from(key.to_owned());
        let range_end = Bytes::from(range_end.to_owned());
        let request = DeleteRangeRequest {
            key,
            range_end,
            prev_kv: false,
        };
        operation(Request::RequestDeleteRange(request))
    }

    fn txn(success: Vec<RequestOp>, failure: Vec<RequestOp>) -> RequestOp {
        operation(Request::RequestTxn(TxnRequest {
            compare: Vec::new(),
            success,
            failure,
        }))
    }

    #[test]
    fn conflicting_changes_to_one_key_are_rejected() {
        let accepted = [
            vec![put("a"), put("b")],
            vec![delete("a", "c"), delete("b", "d")],
            vec![delete("a", "c"), put("c")],
            vec![delete("a", ""), put("a\0")],
            // Only one branch of the nested transaction runs.
            vec![txn(vec![put("a")], vec![put("a")])],
            // Siblings: put, then delete.
            vec![
                txn(vec![put("a")], vec![]),
                txn(vec![delete("a", "")], vec![]),
            ],
            // An open-ended range, or one that ends before its start, covers no keys in this check.
            vec![delete("a", "\0"), put("b")],
            vec![put("a"), delete("a", "\0")],
            vec![delete("c", "a"), put("b"), put("c")],
        ];
        for operations in accepted {
            assert_eq!(check(&operations), Ok(()), "{operations:?}");
        }
        let refused = [
            vec![put("a"), put("a")],
            vec![put("a"), delete("a", "")],
            vec![delete("a", "c"), put("b")],
            vec![put("b"), delete("a", "c")],
            vec![txn(vec![put("a")], vec![]), put("a")],
            vec![txn(vec![], vec![put("a")]), put("a")],
            vec![txn(vec![put("a")], vec![]), txn(vec![], vec![put("a")])],
            // A nested put in the range of an outer delete.
            vec![txn(vec![put("b")], vec![]), delete("a", "c")],
            // An outer put in the range of a nested delete.
            vec![put("b"), txn(vec![delete("a", "c")], vec![])],
            // Siblings: delete, then put.
            vec![
                txn(vec![delete("a", "")], vec![]),
                txn(vec![put("a")], vec![]),
            ],
            vec![
                txn(vec![txn(vec![put("a")], vec![])], vec![put("a")]),
                put("a"),
            ],
            vec![txn(vec![put("a"), put("a")], vec![])],
        ];
        for operations in refused {
            assert_eq!(check(&operations), Err(DuplicateKey), "{operations:?}");
        }
    }

    /// A naive reference implementation of the check.
    fn reference(operations: &[RequestOp]) -> Option<(Vec<Bytes>, Vec<DeleteRangeRequest>)> {
        let covers = |delete: &DeleteRangeRequest, key: &Bytes| {
            if delete.range_end.is_empty() {
                delete.key == key
            } else {
                delete.key <= *key && *key < delete.range_end
            }
        };
        let mut deletes: Vec<DeleteRangeRequest> = Vec::new();
        let mut puts: Vec<Bytes> = Vec::new();
        for operation in operations {
            if let Some(Request::RequestDeleteRange(delete)) = &operation.request {
                deletes.push(delete.clone());
            }
        }
        for operation in operations {
            let Some(Request::RequestTxn(nested)) = &operation.request else {
                continue;
            };
            let (puts_then, deletes_then) = reference(&nested.success)?;
            let (puts_else, deletes_else) = reference(&nested.failure)?;
            for key in &puts_then {
                if puts.contains(key) || deletes.iter().any(|delete| covers(delete, key)) {
                    return None;
                }
                puts.push(key.clone());
            }
            for key in &puts_else {
                let elsewhere = puts.contains(key) && !puts_then.contains(key);
                if elsewhere || deletes.iter().any(|delete| covers(delete, key)) {
                    return None;
                }
                if !puts.contains(key) {
                    puts.push(key.clone());
                }
            }
            deletes.extend(deletes_then);
            deletes.extend(deletes_else);
        }
        for operation in operations {
            let Some(Request::RequestPut(put)) = &operation.request else {
                continue;
            };
            if puts.contains(&put.key) || deletes.iter().any(|delete| covers(delete, &put.key)) {
                return None;
            }
            puts.push(put.key.clone());
        }
        Some((puts, deletes))
    }

    fn any_operations() -> impl Strategy<Value = Vec<RequestOp>> {
        let key = || "[a-d]{1,2}";
        let leaf = prop_oneof![
            3 => key().prop_map(|key| put(&key)),
            1 => (key(), prop_oneof![Just(String::new()), "[a-d]{1,2}", Just("\0".to_owned())])
                .prop_map(|(key, end)| delete(&key, &end)),
        ];
        let tree = leaf.prop_recursive(3, 12, 3, |inner| {
            let list = || prop::collection::vec(inner.clone(), 0..3);
            (list(), list()).prop_map(|(success, failure)| txn(success, failure))
        });
        prop::collection::vec(tree, 0..5)
    }

    /// Many puts under 100 levels of nesting, with a delete at each level. This is the worst case for an algorithm that
    /// examines every nested key at every level.
    #[test]
    fn deep_nesting_with_many_puts_matches_the_reference() {
        let chain = |deepest: Vec<RequestOp>, top: Vec<RequestOp>| {
            let mut operations = deepest;
            for level in 0..100 {
                let beside = delete(&format!("level{level}"), "");
                operations = vec![beside, txn(operations, vec![])];
            }
            operations.extend(top);
            operations
        };
        let bottom =
            || -> Vec<RequestOp> { (0..200).map(|n| put(&format!("key{n:03}"))).collect() };
        for (deepest, top, accepted) in [
            (bottom(), vec![], true),
            (bottom(), vec![put("other")], true),
            (bottom(), vec![put("key100")], false),
            (bottom(), vec![delete("key100", "key101")], false),
            (bottom(), vec![delete("key", "key000")], true),
            (vec![put("level50")], vec![], false),
            (vec![put("a")], vec![put("level50")], false),
        ] {
            let operations = chain(deepest, top);
            assert_eq!(check(&operations).is_ok(), accepted);
            assert_eq!(reference(&operations).is_some(), accepted);
        }
    }

    proptest! {
        #[test]
        fn duplicate_key_check_matches_the_reference_implementation(operations in any_operations()) {
            prop_assert_eq!(check(&operations).is_ok(), reference(&operations).is_some());
        }
    }
}
