//! A set of keys, stored as sorted, disjoint intervals.

use bytes::Bytes;
use quorate_base::types::{KeyRange, RangeEnd};
use std::cmp::Reverse;
use std::collections::BinaryHeap;

/// The union of several key ranges. Adjacent and overlapping ranges are merged, so the set covers a request that spans
/// two ranges with no gap between them.
///
/// For example, `[a,b)`, `[b,c)` and the key `x` become `[a,c)` and `[x, x\0)`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct KeySet(Vec<Interval>);

/// A half-open interval of keys.
#[derive(Clone, Debug, PartialEq, Eq)]
struct Interval {
    start: Bytes,
    /// `None` means unbounded.
    end: Option<Bytes>,
}

impl Interval {
    fn of(range: &KeyRange) -> Self {
        let end = match &range.end {
            // The next key after `k` is `k` followed by a zero byte.
            RangeEnd::Single => Some([&range.start[..], &[0]].concat().into()),
            RangeEnd::Before(end) => Some(end.clone()),
            RangeEnd::Unbounded => None,
        };
        Self {
            start: range.start.clone(),
            end,
        }
    }

    fn reaches(&self, key: &[u8]) -> bool {
        self.end.as_ref().is_none_or(|end| end.as_ref() >= key)
    }
}

impl KeySet {
    pub fn of<'r>(ranges: impl IntoIterator<Item = &'r KeyRange>) -> Self {
        Self::merge(ranges.into_iter().map(Interval::of).collect())
    }

    pub(super) fn union<'s>(sets: impl Iterator<Item = &'s Self>) -> Self {
        Self::merge(sets.flat_map(|set| &set.0).cloned().collect())
    }

    fn merge(mut intervals: Vec<Interval>) -> Self {
        intervals.retain(|it| it.end.as_ref().is_none_or(|end| *end > it.start));
        intervals.sort_by(|a, b| a.start.cmp(&b.start));
        let mut merged: Vec<Interval> = Vec::new();
        for next in intervals {
            match merged.last_mut() {
                Some(last) if last.reaches(&next.start) => {
                    let reaches_further = match (&last.end, &next.end) {
                        (None, _) => false,
                        (Some(_), None) => true,
                        (Some(last), Some(next)) => next > last,
                    };
                    if reaches_further {
                        last.end = next.end;
                    }
                }
                _ => merged.push(next),
            }
        }
        Self(merged)
    }

    pub(super) fn ranges(self) -> Vec<KeyRange> {
        let range = |Interval { start, end }| KeyRange {
            start,
            end: end.map_or(RangeEnd::Unbounded, RangeEnd::Before),
        };
        self.0.into_iter().map(range).collect()
    }

    /// Whether the set has any key with this prefix.
    pub fn has_prefix(&self, prefix: &[u8]) -> bool {
        let first = self.reaching_past(prefix);
        first.is_some_and(|it| *it.start <= *prefix || it.start.starts_with(prefix))
    }

    pub(super) fn intervals(&self) -> usize {
        self.0.len()
    }

    pub fn contains(&self, key: &[u8]) -> bool {
        self.reaching_past(key).is_some_and(|it| *it.start <= *key)
    }

    /// The interval that contains `key`, or else the first one after it.
    fn reaching_past(&self, key: &[u8]) -> Option<&Interval> {
        let is_before = |it: &Interval| it.end.as_ref().is_some_and(|end| **end <= *key);
        self.0.get(self.0.partition_point(is_before))
    }

    /// Whether the union of the sets contains every key in a range. For an empty range, only the start key is checked,
    /// as in etcd.
    pub fn cover<'s>(sets: impl IntoIterator<Item = &'s Self>, range: &KeyRange) -> bool {
        // The first key that isn't known to be covered.
        let mut next: &[u8] = &range.start;
        // `waiting` orders the sets by the start of their next interval. A set is examined again only when `next`
        // reaches that start, so no step has to look at all sets.
        let (mut waiting, mut seen) = (BinaryHeap::new(), Vec::new());
        let mut unseen = sets.into_iter();
        loop {
            let number = match (unseen.next(), waiting.peek()) {
                (Some(set), _) => {
                    seen.push(set);
                    seen.len() - 1
                }
                (None, Some(&Reverse((start, number)))) if start <= next => {
                    waiting.pop();
                    number
                }
                (None, _) => return false,
            };
            while let Some(interval) = seen[number].reaching_past(next) {
                match (&interval.end, &range.end) {
                    _ if *interval.start > *next => {
                        waiting.push(Reverse((&*interval.start, number)));
                        break;
                    }
                    (None, _) | (_, RangeEnd::Single) => return true,
                    (Some(reached), RangeEnd::Before(end)) if reached >= end => return true,
                    (Some(reached), _) => next = reached,
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    impl KeySet {
        fn covers(&self, range: &KeyRange) -> bool {
            Self::cover([self], range)
        }
    }

    fn range(key: &'static str, end: &'static str) -> KeyRange {
        KeyRange::from_wire(key.into(), end.into())
    }

    fn set(ranges: &[(&'static str, &'static str)]) -> KeySet {
        let ranges: Vec<_> = ranges.iter().map(|(key, end)| range(key, end)).collect();
        KeySet::of(&ranges)
    }

    #[test]
    fn adjacent_ranges_merge_unless_a_key_lies_between_them() {
        let both = set(&[("b", "c"), ("a", "b")]);
        assert!(both.covers(&range("a", "c")));
        assert!(!both.covers(&range("a", "c\0")));
        let gap = set(&[("a", "b"), ("b\0", "c")]);
        assert!(!gap.covers(&range("a", "c")));
        assert!(gap.covers(&range("b\0", "c")));
    }

    #[test]
    fn single_key_permission_covers_no_other_key() {
        let one = set(&[("k", "")]);
        assert!(one.covers(&range("k", "")) && one.covers(&range("k", "k\0")));
        for (key, end) in [("k", "\0"), ("k", "k\0\0"), ("k\0", ""), ("j", "k\0")] {
            assert!(!one.covers(&range(key, end)), "{key:?} {end:?}");
        }
    }

    #[test]
    fn empty_range_is_covered_if_its_start_key_is() {
        let one = set(&[("b", "")]);
        assert!(one.covers(&range("b", "a")) && one.covers(&range("b", "b")));
        assert!(!one.covers(&range("c", "a")));
    }

    #[test]
    fn access_to_all_keys_requires_a_permission_for_the_full_range() {
        let all = set(&[("\0", "\0"), ("a", "b")]);
        assert!(all.covers(&range("\0", "\0")) && all.covers(&range("x", "\0")));
        assert!(!set(&[("a", "\0")]).covers(&range("\0", "\0")));
    }

    #[test]
    fn cover_passes_over_the_sets_once_in_their_worst_order() {
        let between = |from: u16, to: u16| {
            let [from, to] = [from, to].map(|it| Bytes::copy_from_slice(&it.to_be_bytes()));
            KeyRange::from_wire(from, to)
        };
        let sets = (1..=1000)
            .rev()
            .map(|it| KeySet::of([&between(it, it + 1)]));
        let (sets, visits) = (Vec::from_iter(sets), std::cell::Cell::new(0));
        let counted = sets.iter().inspect(|_| visits.set(visits.get() + 1));
        assert!(KeySet::cover(counted, &between(1, 1001)));
        assert_eq!(visits.get(), sets.len());
        assert!(!KeySet::cover(&sets, &between(1, 1002)));
    }

    proptest! {
        /// Compares the result with checking one- and two-letter keys individually.
        #[test]
        fn a_range_is_covered_if_each_of_its_keys_is(
            ranges in proptest::collection::vec((0u8..6, 0u8..7), 0..5), from in 0u8..6, to in 0u8..7,
        ) {
            let range = |(from, to): (u8, u8)| KeyRange {
                start: vec![b'a' + from].into(),
                end: if to == 6 { RangeEnd::Unbounded } else { RangeEnd::Before(vec![b'a' + to].into()) },
            };
            let ranges: Vec<_> = ranges.into_iter().map(range).collect();
            let set = KeySet::of(&ranges);
            let asked = range((from, to));
            let keys = (0..=6).flat_map(|key| [vec![b'a' + key], vec![b'a' + key, b'x']]);
            let mut keys: Vec<_> = keys.filter(|key| asked.contains(key)).collect();
            if keys.is_empty() {
                keys.push(asked.start.to_vec());
            }
            let each = keys.iter().all(|key| ranges.iter().any(|range| range.contains(key)));
            prop_assert_eq!(set.covers(&asked), each);
            for ranges_per_role in [1, 2] {
                let roles: Vec<_> = ranges.chunks(ranges_per_role).map(KeySet::of).collect();
                prop_assert_eq!(KeySet::cover(&roles, &asked), each);
                prop_assert_eq!(&KeySet::union(roles.iter()), &set);
            }
        }
    }
}
