//! Reads old pairs for browsing and undo, including history retained below the compacted revision.

use super::history;
use super::range::check_since;
use super::read_view::ReadView;
use super::state_cursor::{At, StateCursor};
use crate::mvcc::{Error, RequestError};
use crate::storage::Scan;
use bytes::Bytes;
use quorate_base::types::{KeyRange, KeyValue, RangeEnd, Revision};
use std::collections::BTreeSet;

/// Maximum number of bytes that [`ReadView::first_keys`] reads from each column family.
const SCAN_BYTES_MAX: usize = 4 << 20;

impl ReadView<'_> {
    /// Returns the pairs of `range` at `revision` (0 for the latest) in key order, and whether more follow. Stops
    /// after `limit` pairs or once they reach `bytes_max`.
    ///
    /// A revision that is in the future or no longer retained is refused.
    pub fn pairs_at(
        &self,
        range: &KeyRange,
        revision: Revision,
        limit: usize,
        bytes_max: usize,
    ) -> Result<(Vec<KeyValue>, bool), RequestError> {
        check_since(self.head().oldest(), self.head(), revision)?;
        let at = match revision {
            ..=0 => At::Latest,
            revision if revision == self.revision() => At::Latest,
            revision => At::Revision(revision),
        };
        let source = self.source();
        let mut cursor = StateCursor::new(source, range, at, Scan::List)?;
        let (mut pairs, mut bytes) = (Vec::new(), 0);
        while pairs.len() < limit && bytes < bytes_max {
            let Some(found) = cursor.next_live()? else {
                return Ok((pairs, false));
            };
            let key = Bytes::copy_from_slice(found.key);
            let value = source.with_value(&found, Bytes::copy_from_slice)?;
            bytes += key.len() + value.len();
            pairs.push(found.meta.key_value(key, value));
        }
        Ok((pairs, cursor.pass_live()?))
    }

    /// The first keys of `range` that exist or have retained history, and the key that follows them, if any.
    /// Returns at most `limit` keys, and fewer if they are large.
    pub(super) fn first_keys(
        &self,
        range: &KeyRange,
        limit: usize,
    ) -> Result<(BTreeSet<Bytes>, Option<Bytes>), Error> {
        let (mut keys, mut rest, mut bytes) = (BTreeSet::new(), None, 0);
        if matches!(&range.end, RangeEnd::Before(end) if *end <= range.start) {
            return Ok((keys, rest));
        }
        // Scan `history` first. Its last key then bounds the scan of the live keys, which limits how many tombstones
        // that scan steps over.
        history::visit_keys(self.rows(), range, |key| {
            let key = Bytes::copy_from_slice(key);
            if keys.len() == limit || bytes >= SCAN_BYTES_MAX {
                rest = Some(key);
                return false;
            }
            bytes += key.len();
            keys.insert(key);
            true
        })?;
        let window = KeyRange {
            start: range.start.clone(),
            end: rest.clone().map_or(range.end.clone(), RangeEnd::Before),
        };
        let source = self.source();
        let mut live = StateCursor::new(source, &window, At::Latest, Scan::List)?;
        let (mut count, mut bytes) = (0, 0);
        while let Some(found) = live.next_live()? {
            let key = Bytes::copy_from_slice(found.key);
            if count == limit || bytes >= SCAN_BYTES_MAX {
                keys.retain(|earlier| *earlier < key);
                rest = Some(key);
                break;
            }
            count += 1;
            bytes += key.len() + source.value_bytes(&found)?;
            keys.insert(key);
        }
        while keys.len() > limit {
            rest = keys.pop_last();
        }
        Ok((keys, rest))
    }
}
