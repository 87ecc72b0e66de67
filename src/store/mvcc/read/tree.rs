//! Presents keys as a tree of directories that end in `/`. Lists one level at a time, with one seek per child.

use super::read_view::ReadView;
use super::state_cursor::{At, StateCursor};
use crate::mvcc::{Error, RequestError};
use crate::storage::Scan;
use bytes::Bytes;
use quorate_base::types::{KeyRange, RangeQuery, Revision, prefix_end};
use std::ops::ControlFlow;

/// A page ends early once its keys have this size.
const PAGE_BYTES_MAX: usize = 4 << 20;

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Child {
    /// A directory: `count` keys start with `key`, which ends in `/`.
    Directory { key: Bytes, count: i64 },
    Key {
        key: Bytes,
        value_bytes: usize,
        modified: Revision,
    },
}

impl Child {
    pub fn key(&self) -> &Bytes {
        let (Self::Directory { key, .. } | Self::Key { key, .. }) = self;
        key
    }
}

struct Page {
    children: Vec<Child>,
    limit: usize,
    bytes: usize,
}

impl Page {
    fn is_full(&self) -> bool {
        self.children.len() >= self.limit || self.bytes >= PAGE_BYTES_MAX
    }

    fn push(&mut self, child: Child) {
        self.bytes += child.key().len();
        self.children.push(child);
    }
}

/// The key at which the siblings after `after` start. If `after` is a directory, its contents are skipped.
fn behind(prefix: &[u8], after: &[u8]) -> Bytes {
    match after {
        [] => Bytes::copy_from_slice(prefix),
        _ if after.len() > prefix.len() && after.ends_with(b"/") => prefix_end(after),
        _ => [after, &[0]].concat().into(),
    }
}

impl ReadView<'_> {
    /// Returns up to `limit` children of `prefix` after `after`, and whether there are more.
    pub fn children(
        &self,
        prefix: &Bytes,
        after: &[u8],
        limit: usize,
    ) -> Result<(Vec<Child>, bool), RequestError> {
        let within = KeyRange::prefix(prefix.clone());
        let mut page = Page {
            children: Vec::new(),
            limit,
            bytes: 0,
        };
        let mut start = behind(prefix, after);
        loop {
            let range = KeyRange {
                start,
                end: within.end.clone(),
            };
            if !within.contains(&range.start) && !range.start.is_empty() {
                return Ok((page.children, false));
            }
            let directory = match self.keys_before_next_directory(prefix, &range, &mut page)? {
                ControlFlow::Continue(directory) => directory,
                ControlFlow::Break(more) => return Ok((page.children, more)),
            };
            let below = RangeQuery {
                count_only: true,
                ..RangeQuery::latest(KeyRange::prefix(directory.clone()))
            };
            let count = self.range(&below)?.count;
            start = prefix_end(&directory);
            page.push(Child::Directory {
                key: directory,
                count,
            });
        }
    }

    /// Appends the keys that precede the next directory, and returns `Continue` with that directory. If the page or the
    /// range ends first, returns `Break` with whether there are more children.
    fn keys_before_next_directory(
        &self,
        prefix: &[u8],
        range: &KeyRange,
        page: &mut Page,
    ) -> Result<ControlFlow<bool, Bytes>, Error> {
        let source = self.source();
        let mut cursor = StateCursor::new(source, range, At::Latest, Scan::Short)?;
        while let Some(found) = cursor.next_live()? {
            if page.is_full() {
                return Ok(ControlFlow::Break(true));
            }
            let rest = found.key.get(prefix.len()..).unwrap_or_default();
            if let Some(end) = rest.iter().position(|byte| *byte == b'/') {
                let directory = &found.key[..=prefix.len() + end];
                return Ok(ControlFlow::Continue(Bytes::copy_from_slice(directory)));
            }
            page.push(Child::Key {
                key: Bytes::copy_from_slice(found.key),
                value_bytes: source.value_bytes(&found)?,
                modified: found.meta.modified,
            });
        }
        Ok(ControlFlow::Break(false))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::mvcc::{StoreOptions, Writer};
    use crate::storage::EngineOptions;
    use proptest::prelude::*;
    use quorate_base::types::Position;
    use std::collections::BTreeMap;

    fn store(keys: &[&[u8]]) -> (tempfile::TempDir, Writer) {
        let dir = tempfile::tempdir().unwrap();
        let options = StoreOptions {
            engine: EngineOptions::small(),
            ..StoreOptions::default()
        };
        let mut writer = Writer::open(dir.path(), &options).unwrap();
        let mut txn = writer.begin();
        txn.begin_entry(Position { term: 1, index: 1 }).unwrap();
        for key in keys {
            let key = Bytes::copy_from_slice(key);
            txn.put(key, Bytes::from_static(b"v"), 0, false).unwrap();
        }
        txn.finish_command();
        txn.commit().unwrap();
        (dir, writer)
    }

    /// Lists all children page by page, with each directory's key count, or 0 for a key.
    fn listed(writer: &Writer, prefix: &[u8], page: usize) -> Vec<(Bytes, i64)> {
        let view = writer.store().view().unwrap();
        let prefix = Bytes::copy_from_slice(prefix);
        let (mut all, mut after) = (Vec::new(), Bytes::new());
        loop {
            let (children, more) = view.children(&prefix, &after, page).unwrap();
            assert!(children.len() <= page);
            assert!(!more || children.len() == page);
            all.extend(children.iter().map(|child| match child {
                Child::Directory { key, count } => (key.clone(), *count),
                Child::Key { key, .. } => (key.clone(), 0),
            }));
            match children.last().filter(|_| more) {
                Some(last) => after = last.key().clone(),
                None => return all,
            }
        }
    }

    /// The expected listing, computed by brute force.
    fn expected(keys: &[&[u8]], prefix: &[u8]) -> Vec<(Bytes, i64)> {
        let mut children = BTreeMap::new();
        for key in keys.iter().collect::<std::collections::BTreeSet<_>>() {
            let Some(rest) = key.strip_prefix(prefix) else {
                continue;
            };
            match rest.iter().position(|byte| *byte == b'/') {
                Some(end) => {
                    let directory = Bytes::copy_from_slice(&key[..=prefix.len() + end]);
                    *children.entry(directory).or_insert(0) += 1;
                }
                None => drop(children.insert(Bytes::copy_from_slice(key), 0)),
            }
        }
        children.into_iter().collect()
    }

    #[test]
    fn directory_listing_has_subdirectories_and_keys_in_order() {
        let keys: [&[u8]; 8] = [
            b"a",
            b"a/",
            b"a/1",
            b"a/b/2",
            b"a0",
            b"b//x",
            b"\xff/\xff",
            b"\xff\xff",
        ];
        let (_dir, writer) = store(&keys);
        let root = listed(&writer, b"", 2);
        let of = |key: &'static [u8], count| (Bytes::from_static(key), count);
        let all = [of(b"a", 0), of(b"a/", 3), of(b"a0", 0), of(b"b/", 1)];
        assert_eq!(root[..4], all);
        assert_eq!(root[4..], [of(b"\xff/", 1), of(b"\xff\xff", 0)]);
        // A key can have the same name as its directory.
        assert_eq!(
            listed(&writer, b"a/", 1),
            [of(b"a/", 0), of(b"a/1", 0), of(b"a/b/", 1)]
        );
        assert_eq!(listed(&writer, b"b/", 9), [of(b"b//", 1)]);
        assert!(listed(&writer, b"c", 9).is_empty());
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(24))]
        #[test]
        fn directory_listing_matches_a_full_scan(
            keys in prop::collection::vec(prop::collection::vec(prop::sample::select(&b"/a0\xff"[..]), 1..5), 1..20),
            prefix in prop::collection::vec(prop::sample::select(&b"/a\xff"[..]), 0..3),
            page in 1usize..4,
        ) {
            let keys: Vec<&[u8]> = keys.iter().map(Vec::as_slice).collect();
            let (_dir, writer) = store(&keys);
            prop_assert_eq!(listed(&writer, &prefix, page), expected(&keys, &prefix));
        }
    }
}
