//! Remembers the ranges that a transaction has deleted.
//!
//! Deletes in one transaction can overlap, and stepping over a deleted key takes about as long as reading a live one. So
//! each delete scans only the parts that no earlier one has covered.

use bytes::Bytes;
use quorate_base::types::{KeyRange, RangeEnd};
use std::collections::BTreeMap;

/// Ranges that neither overlap nor touch, each as its start and its end. An end of `None` is unbounded.
#[derive(Default)]
pub(super) struct Emptied(BTreeMap<Bytes, Option<Bytes>>);

impl Emptied {
    /// Adds a range, and returns the parts of it that can still have keys, in order.
    pub(super) fn add(&mut self, range: &KeyRange) -> Vec<KeyRange> {
        let end = match &range.end {
            RangeEnd::Single => return vec![range.clone()],
            RangeEnd::Before(end) if *end <= range.start => return Vec::new(),
            RangeEnd::Before(end) => Some(end.clone()),
            RangeEnd::Unbounded => None,
        };
        let part = |start: &Bytes, end: Option<Bytes>| KeyRange {
            start: start.clone(),
            end: end.map_or(RangeEnd::Unbounded, RangeEnd::Before),
        };
        let first = match self.last_from(&range.start) {
            Some((start, end)) if end.as_ref().is_none_or(|it| *it >= range.start) => start.clone(),
            _ => range.start.clone(),
        };
        let later = self
            .0
            .range(first.clone()..)
            .map(|(start, _)| start.clone());
        let merged =
            Vec::from_iter(later.take_while(|it| end.as_ref().is_none_or(|end| it <= end)));
        // `covered` is the end of the last range that was merged.
        let (mut parts, mut covered) = (Vec::new(), Some(range.start.clone()));
        for start in merged {
            let gap = covered.as_ref().filter(|it| **it < start);
            parts.extend(gap.map(|it| part(it, Some(start.clone()))));
            covered = self.0.remove(&start).flatten();
        }
        if let Some(rest) = covered.take_if(|it| end.as_ref().is_none_or(|end| *it < *end)) {
            parts.push(part(&rest, end.clone()));
            covered = end;
        }
        self.0.insert(first, covered);
        parts
    }

    /// Forgets everything if the put is in a deleted range. That is rare, because the API rejects most such transactions.
    pub(super) fn note_put(&mut self, key: &Bytes) {
        let around = self.last_from(key);
        if around.is_some_and(|(_, end)| end.as_ref().is_none_or(|end| key < end)) {
            self.0.clear();
        }
    }

    /// The last range that starts at or before `key`.
    fn last_from(&self, key: &Bytes) -> Option<(&Bytes, &Option<Bytes>)> {
        self.0.range::<Bytes, _>(..=key).next_back()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::collection::vec;
    use proptest::prelude::*;
    use std::collections::BTreeSet;

    proptest! {
        #[test]
        fn each_key_is_scanned_once_and_only_by_the_first_range_that_has_it(
            ranges in vec((1..12u8, 0..12u8), 1..10),
        ) {
            let (mut emptied, mut deleted) = (Emptied::default(), BTreeSet::new());
            let keys_of = |range: &KeyRange| Vec::from_iter((0..14).filter(|it| range.contains(&[*it])));
            for (start, end) in ranges {
                let range = KeyRange::from_wire(vec![start].into(), vec![end].into());
                let mut expected = keys_of(&range);
                expected.retain(|it| deleted.insert(*it));
                prop_assert_eq!(Vec::from_iter(emptied.add(&range).iter().flat_map(keys_of)), expected);
            }
        }
    }

    #[test]
    fn range_is_scanned_again_only_after_a_put_into_it() {
        let (mut emptied, range) = (Emptied::default(), KeyRange::prefix("b".into()));
        for (put, parts) in [("a", 1), ("a", 0), ("c", 0), ("b", 1), ("b1", 1)] {
            emptied.note_put(&put.into());
            assert_eq!(emptied.add(&range).len(), parts, "{put}");
        }
    }
}
