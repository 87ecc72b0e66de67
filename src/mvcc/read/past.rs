//! Pairs as they were, for people: also behind the last compaction, as far as the cluster keeps its past.

use super::history;
use super::range::check_since;
use super::read_view::ReadView;
use super::state_cursor::{At, StateCursor};
use crate::mvcc::{Error, RequestError};
use crate::storage::Scan;
use crate::types::{KeyRange, KeyValue, RangeEnd, Revision};
use bytes::Bytes;
use std::collections::BTreeSet;

/// How much [`ReadView::first_keys`] reads from each family of rows.
const SCAN_BYTES_MAX: usize = 4 << 20;

impl ReadView<'_> {
    /// The pairs of `range` as they were at `revision` (0: as they are), in the order of keys, and whether there are more
    /// behind them. At most `limit`, and no more once they have `bytes_max`.
    ///
    /// # Errors
    /// The refusals: it is gone, or of the future.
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
        // History goes first, so that it limits how many deleted rows the second scan steps over.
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
            bytes += key.len() + source.with_value(&found, <[u8]>::len)?;
            keys.insert(key);
        }
        while keys.len() > limit {
            rest = keys.pop_last();
        }
        Ok((keys, rest))
    }
}
