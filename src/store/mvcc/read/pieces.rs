//! Reads a range in pieces, so that it can be streamed with only one piece in memory. Together, the pieces equal
//! the result of [`range`](super::range).
//!
//! ```text
//! limit 5 of 8 keys    piece 1  a b c     piece 2  d e, and the end: more, count 8
//! ```

use super::range::{Arena, check_revision};
use super::read_view::ReadView;
use super::state_cursor::{At, StateCursor};
use crate::mvcc::RequestError;
use crate::storage::Scan;
use bytes::Bytes;
use quorate_base::types::{
    KeyRange, KeyValue, RangeEnd, RangeQuery, Revision, SortOrder, SortTarget,
};

/// Overhead per pair, in addition to its key and value.
const PAIR_BYTES: usize = 64;

/// The part of a range query that hasn't been read yet.
#[derive(Clone, Debug)]
pub struct Pieces {
    query: RangeQuery,
    /// Number of pairs read so far.
    read: i64,
}

/// One chunk of the result.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Piece {
    pub kvs: Vec<KeyValue>,
    /// Set on the last piece.
    pub end: Option<PiecesEnd>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PiecesEnd {
    /// Whether the range has more keys than the query's limit allowed.
    pub more: bool,
    /// Total number of keys in the range.
    pub count: i64,
}

impl Pieces {
    /// Pairs are returned in key order, ignoring the query's sort order. The query must have no filters. A query
    /// for the latest revision is pinned to `latest`.
    pub fn new(query: RangeQuery, latest: Revision) -> Self {
        let filters = [
            query.min_mod_revision,
            query.max_mod_revision,
            query.min_create_revision,
            query.max_create_revision,
        ];
        debug_assert_eq!(filters, [0; 4], "streamed ranges do not support filters");
        let revision = match query.revision {
            revision if revision <= 0 => latest,
            revision => revision,
        };
        let query = RangeQuery {
            revision,
            sort_order: SortOrder::None,
            sort_target: SortTarget::Key,
            ..query
        };
        Self { query, read: 0 }
    }

    /// Reads the next piece from `view`. Stops after `pairs_max` pairs or once they reach `bytes_max`, but reads at
    /// least one pair. Fails if the revision is compacted or in the future. Must not be called after the last
    /// piece.
    pub fn next(
        &mut self,
        view: &ReadView<'_>,
        pairs_max: usize,
        bytes_max: usize,
    ) -> Result<Piece, RequestError> {
        if self.query.count_only || self.query.range.end == RangeEnd::Single {
            let found = view.range(&self.query)?;
            let end = PiecesEnd {
                more: found.more,
                count: found.count,
            };
            return Ok(Piece {
                kvs: found.kvs,
                end: Some(end),
            });
        }
        check_revision(view.head(), self.query.revision)?;
        let state = view.counted_source();
        let at = if self.query.revision == view.revision() {
            At::Latest
        } else {
            At::Revision(self.query.revision)
        };
        let limit = self.query.limit;
        let mut cursor = StateCursor::new(state.source, &self.query.range, at, Scan::List)?;
        let mut arena = Arena::default();
        let (mut kvs, mut bytes) = (Vec::new(), 0);
        loop {
            let is_cut = limit > 0 && self.read == limit;
            if is_cut || kvs.len() >= pairs_max || bytes >= bytes_max {
                if !cursor.pass_live()? {
                    break;
                }
                let behind = self.behind(kvs.last());
                let mut end = None;
                if is_cut {
                    let left = state.count(&behind, at)?;
                    if let (Some(pages), Some(last)) = (state.pages, kvs.last()) {
                        pages.remember(self.query.revision, &last.key, &behind.end, left);
                    }
                    end = Some(PiecesEnd {
                        more: true,
                        count: self.read + left,
                    });
                }
                self.query.range = behind;
                return Ok(Piece { kvs, end });
            }
            let Some(found) = cursor.next_live()? else {
                break;
            };
            let (key, value) = if self.query.keys_only {
                arena.copy(found.key, &[])
            } else {
                let copy = |value: &[u8]| arena.copy(found.key, value);
                state.source.with_value(&found, copy)?
            };
            bytes += PAIR_BYTES + key.len() + value.len();
            kvs.push(found.meta.key_value(key, value));
            self.read += 1;
        }
        let end = PiecesEnd {
            more: false,
            count: self.read,
        };
        Ok(Piece {
            kvs,
            end: Some(end),
        })
    }

    /// The rest of the range after `last`.
    fn behind(&self, last: Option<&KeyValue>) -> KeyRange {
        let KeyRange { start, end } = self.query.range.clone();
        let start = last.map_or(start, |last| Bytes::from([&last.key[..], &[0]].concat()));
        KeyRange { start, end }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::mvcc::{Refusal, StoreOptions, Writer};
    use quorate_base::types::Position;

    fn change(writer: &mut Writer, change: impl FnOnce(&mut crate::mvcc::WriteTxn<'_>)) {
        let index = writer.head().applied.map_or(1, |last| last.index + 1);
        let mut txn = writer.begin();
        txn.begin_entry(Position { term: 1, index }).unwrap();
        change(&mut txn);
        txn.finish_command();
        txn.commit().unwrap();
    }

    /// Each piece is read from a newer view, as happens when a client reads slowly.
    #[test]
    fn streamed_range_stays_at_its_first_revision_despite_later_writes() {
        let dir = tempfile::tempdir().unwrap();
        let mut writer = Writer::open(dir.path(), &StoreOptions::default()).unwrap();
        for key in ["a", "b", "c", "d", "e"] {
            change(&mut writer, |txn| {
                txn.put(key.into(), "old".into(), 0, false).unwrap();
            });
        }
        let query = RangeQuery {
            limit: 4,
            ..RangeQuery::latest(KeyRange::from_wire("a".into(), "\0".into()))
        };
        let view = writer.store().view().unwrap();
        let whole = view.range(&query).unwrap();
        let mut pieces = Pieces::new(query, view.revision());
        let first = pieces.next(&view, 1, usize::MAX).unwrap();
        drop(view);
        assert_eq!((&first.kvs[..], first.end), (&whole.kvs[..1], None));
        change(&mut writer, |txn| {
            txn.put("c".into(), "new".into(), 0, false).unwrap();
            txn.put("bb".into(), "new".into(), 0, false).unwrap();
            txn.delete_range(&KeyRange::single("e".into()), false, None)
                .unwrap();
        });
        // A piece has at least one pair, however large.
        let view = writer.store().view().unwrap();
        let second = pieces.next(&view, usize::MAX, 1).unwrap();
        assert_eq!((&second.kvs[..], second.end), (&whole.kvs[1..2], None));
        let mut late = pieces.clone();
        let last = pieces.next(&view, usize::MAX, usize::MAX).unwrap();
        let end = PiecesEnd {
            more: true,
            count: 5,
        };
        assert_eq!((&last.kvs[..], last.end), (&whole.kvs[2..], Some(end)));
        drop(view);
        change(&mut writer, |txn| txn.compact(7).unwrap());
        let view = writer.store().view().unwrap();
        let refused = late.next(&view, 1, 1).unwrap_err();
        assert_eq!(refused.into_refusal().unwrap(), Refusal::Compacted);
    }
}
