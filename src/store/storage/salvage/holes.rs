//! Tracks holes: key ranges whose contents are lost. We don't even know which keys existed in a hole.

use bytes::Bytes;
use quorate_base::types::{KeyRange, RangeEnd};
use std::collections::BTreeMap;
use std::ops::Bound::{Excluded, Included, Unbounded};

/// A set of holes, stored as their boundaries. Entries alternate between the start of a hole (`true`) and its exclusive
/// end (`false`).
#[derive(Clone, Debug, Default)]
pub struct Holes(BTreeMap<Bytes, bool>);

/// The smallest key after `key`.
pub(super) fn after(key: &[u8]) -> Bytes {
    [key, &[0]].concat().into()
}

fn end_of(range: &KeyRange) -> Option<Bytes> {
    match &range.end {
        RangeEnd::Single => Some(after(&range.start)),
        RangeEnd::Before(end) => Some(end.clone()),
        RangeEnd::Unbounded => None,
    }
}

impl Holes {
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub fn contains(&self, key: &[u8]) -> bool {
        let mut before = self.0.range::<[u8], _>((Unbounded, Included(key)));
        before.next_back().is_some_and(|it| *it.1)
    }

    pub fn overlaps(&self, range: &KeyRange) -> bool {
        let mut later = self
            .0
            .range::<Bytes, _>((Excluded(&range.start), Unbounded));
        (self.contains(&range.start) && range.contains(&range.start))
            || later.next().is_some_and(|it| range.contains(it.0))
    }

    pub fn set_key(&mut self, key: &[u8], is_hole: bool) {
        if self.contains(key) != is_hole {
            self.set(&KeyRange::single(Bytes::copy_from_slice(key)), is_hole);
        }
    }

    pub fn set(&mut self, range: &KeyRange, is_hole: bool) {
        if !range.contains(&range.start) {
            return;
        }
        let end = end_of(range);
        let differs_at_end = end.as_ref().is_some_and(|it| self.contains(it) != is_hole);
        let inside = (
            Included(range.start.clone()),
            end.clone().map_or(Unbounded, Included),
        );
        self.0.extract_if(inside, |_, _| true).for_each(drop);
        if self.contains(&range.start) != is_hole {
            self.0.insert(range.start.clone(), is_hole);
        }
        self.0
            .extend(end.filter(|_| differs_at_end).map(|it| (it, !is_hole)));
    }

    /// Returns ranges that cover the holes, in key order. Holes separated by just one known key are merged into one
    /// range, because there could otherwise be millions of ranges.
    pub fn ranges(&self) -> Vec<KeyRange> {
        let (mut ranges, mut edges) = (Vec::new(), self.0.keys().peekable());
        while let Some(start) = edges.next() {
            let mut end = edges.next();
            while end.is_some_and(|end| edges.next_if(|it| **it == after(end)).is_some()) {
                end = edges.next();
            }
            ranges.push(KeyRange {
                start: start.clone(),
                end: match end {
                    None => RangeEnd::Unbounded,
                    Some(end) if *end == after(start) => RangeEnd::Single,
                    Some(end) => RangeEnd::Before(end.clone()),
                },
            });
        }
        ranges
    }

    /// Shrinks the holes to the parts that are also holes in `other`.
    pub fn intersect(&mut self, other: &Self) {
        let edges = self.0.keys().chain(other.0.keys());
        let mut both = BTreeMap::from_iter(
            edges.map(|it| (it.clone(), self.contains(it) && other.contains(it))),
        );
        let mut before = false;
        both.retain(|_, is_hole| std::mem::replace(&mut before, *is_hole) != *is_hole);
        self.0 = both;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::collection::vec;
    use proptest::prelude::*;

    proptest! {
        #[test]
        fn last_change_decides_for_each_key(
            changes in vec((vec(0u8..3, 1..3), vec(0u8..3, 0..3), any::<bool>()), 0..9),
            key in vec(0u8..3, 1..4),
        ) {
            let (mut holes, mut expected) = (Holes::default(), false);
            for (start, end, is_hole) in changes {
                let range = KeyRange::from_wire(start.into(), end.into());
                prop_assert!(holes.overlaps(&range) || !(expected && range.contains(&key)));
                holes.set(&range, is_hole);
                prop_assert!(is_hole || !holes.overlaps(&range));
                expected = if range.contains(&key) { is_hole } else { expected };
            }
            prop_assert_eq!(holes.contains(&key), expected);
            prop_assert!(!expected || holes.ranges().iter().any(|it| it.contains(&key)));
        }
    }
}
