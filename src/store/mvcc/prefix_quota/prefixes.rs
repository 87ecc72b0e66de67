//! A sorted list of prefixes that is quick to search, because every put searches it on every member.

use bytes::Bytes;

#[derive(Debug, PartialEq, Eq)]
pub(super) struct Prefixes {
    pub(super) sorted: Vec<Bytes>,
    /// The bytes that all prefixes begin with.
    common: Bytes,
    /// The eight bytes after `common` in each prefix. Comparing these touches much less memory than comparing prefixes.
    heads: Vec<u64>,
}

/// The first eight bytes of `text`, padded with zeros. A text that sorts later never gives a lower number.
fn head(text: &[u8]) -> u64 {
    let (mut head, bytes) = ([0; 8], text.len().min(8));
    head[..bytes].copy_from_slice(&text[..bytes]);
    u64::from_be_bytes(head)
}

impl Prefixes {
    pub(super) fn new(sorted: Vec<Bytes>) -> Self {
        let [first, last] =
            [sorted.first(), sorted.last()].map(|it| it.cloned().unwrap_or_default());
        let bytes = first.iter().zip(&last).take_while(|(a, b)| a == b).count();
        Self {
            heads: sorted
                .iter()
                .map(|it| head(it.get(bytes..).unwrap_or_default()))
                .collect(),
            common: first.slice(..bytes),
            sorted,
        }
    }

    /// The number of prefixes that don't sort after `key`.
    pub(super) fn place_after(&self, key: &[u8]) -> usize {
        let Some(rest) = key.strip_prefix(&self.common[..]) else {
            return usize::from(*key > *self.common) * self.sorted.len();
        };
        let head = head(rest);
        let end = self.heads.partition_point(|it| *it <= head);
        if end == 0 || self.heads[end - 1] < head {
            return end;
        }
        let start = self.heads[..end].partition_point(|it| *it < head);
        start + self.sorted[start..end].partition_point(|it| it[..] <= *key)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::collection::{btree_set, vec};
    use proptest::prelude::*;

    proptest! {
        #[test]
        fn search_agrees_with_a_scan(
            common in vec(0..2_u8, 0..3),
            rests in btree_set(vec(0..2_u8, 0..12), 0..200),
            keys in vec(vec(0..2_u8, 0..16), 50),
        ) {
            let sorted = Vec::from_iter(rests.iter().map(|it| Bytes::from([&common[..], it].concat())));
            let prefixes = Prefixes::new(sorted.clone());
            for key in keys {
                let expected = sorted.iter().filter(|it| it[..] <= key[..]).count();
                prop_assert_eq!(prefixes.place_after(&key), expected);
            }
        }
    }
}
