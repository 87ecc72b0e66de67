//! A hash of every row, which detects corruption on disk. The [`digest`](super::digest) would miss that, because it
//! covers the changes that a member applied, not what its disk contains now.
//!
//! etcd's hash is not enough. After the compacted revision it covers only `events`, but reads are served from `current`
//! and `history`. So the live key-value pairs at the revision are hashed too, through the normal read path.

use super::hash_kv::{Abandoned, Pause, hash_rows};
use crate::mvcc::ReadView;
use crate::mvcc::read::state_cursor::{At, StateCursor};
use crate::mvcc::{Error, RequestError};
use crate::storage::Scan;
use crate::storage::varint::{put_bytes, put_i64};
use bytes::Bytes;
use quorate_base::types::{KeyRange, RangeEnd, Revision};
use xxhash_rust::xxh3::xxh3_64_with_seed;

/// Increment this when the hash's input changes. Hashes of different formats are not compared.
pub const DEEP_HASH_FORMAT: u32 = 1;

/// Comparable between members only if both `revision` and `compacted` match.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct DeepHash {
    pub hash: u64,
    pub revision: Revision,
    /// The compacted revision, or -1 before the first compaction.
    pub compacted: Revision,
}

/// Hashes the store at `revision` (0: the latest). `None` if it was abandoned. Rejects a compacted or future revision.
pub fn deep_hash(
    view: &ReadView<'_>,
    revision: Revision,
    abandoned: &Abandoned,
) -> Result<Option<DeepHash>, RequestError> {
    let Some(kv) = hash_rows(view, revision, abandoned)? else {
        return Ok(None);
    };
    let live = live_hash(view, kv.revision, abandoned)?;
    Ok(live.map(|live| DeepHash {
        hash: xxh3_64_with_seed(&live.to_be_bytes(), kv.hash.into()),
        revision: kv.revision,
        compacted: kv.compacted,
    }))
}

/// Hashes every pair that is live at `revision`, in key order. `None` if it was abandoned.
fn live_hash(
    view: &ReadView<'_>,
    revision: Revision,
    abandoned: &Abandoned,
) -> Result<Option<u64>, Error> {
    let everything = KeyRange {
        start: Bytes::new(),
        end: RangeEnd::Unbounded,
    };
    let when = if revision == view.revision() {
        At::Latest
    } else {
        At::Revision(revision)
    };
    let source = view.source();
    let mut pause = Pause::new(abandoned);
    let (mut hash, mut row) = (0, Vec::new());
    let mut cursor = StateCursor::new(source, &everything, when, Scan::Bulk)?;
    while let Some(found) = cursor.next_live()? {
        if !pause.goes_on() {
            return Ok(None);
        }
        let meta = found.meta;
        row.clear();
        put_bytes(&mut row, found.key);
        for number in [meta.create, meta.modified, meta.version, meta.lease] {
            put_i64(&mut row, number);
        }
        source.with_value(&found, |value| put_bytes(&mut row, value))?;
        hash = xxh3_64_with_seed(&row, hash);
    }
    Ok(Some(hash))
}

#[cfg(test)]
mod tests {
    use super::super::hash_kv::hash_kv;
    use super::*;
    use crate::mvcc::{StoreOptions, Writer};
    use crate::storage::{EngineOptions, Family};
    use quorate_base::types::Position;

    fn options() -> StoreOptions {
        StoreOptions {
            engine: EngineOptions::small(),
            ..StoreOptions::default()
        }
    }

    fn put(writer: &mut Writer, index: u64, key: &'static str, value: &'static str) {
        let mut txn = writer.begin();
        txn.begin_entry(Position { term: 1, index }).unwrap();
        txn.put(key.into(), value.into(), 0, false).unwrap();
        txn.finish_command();
        txn.commit().unwrap();
    }

    fn hash(writer: &Writer, revision: Revision) -> DeepHash {
        let view = writer.store().view().unwrap();
        let hash = deep_hash(&view, revision, &Abandoned::default()).unwrap();
        hash.unwrap()
    }

    #[test]
    fn later_writes_do_not_change_the_hash_of_an_old_revision() {
        let dir = tempfile::tempdir().unwrap();
        let mut writer = Writer::open(dir.path(), &options()).unwrap();
        put(&mut writer, 1, "a", "1");
        put(&mut writer, 2, "b", "1");
        let before = hash(&writer, 0);
        put(&mut writer, 3, "a", "2");
        assert_eq!(hash(&writer, before.revision), before);
        assert_ne!(hash(&writer, 0).hash, before.hash);
    }

    #[test]
    fn deep_hash_detects_a_corrupt_live_value_that_hash_kv_misses() {
        let dir = tempfile::tempdir().unwrap();
        let mut writer = Writer::open(dir.path(), &options()).unwrap();
        put(&mut writer, 1, "a", "1");
        let (before, kv) = (hash(&writer, 0), kv_hash(&writer));
        let engine = &writer.store().engine;
        let view = engine.latest();
        let mut row = view.get(Family::Current, b"a").unwrap().unwrap().to_vec();
        drop(view);
        *row.last_mut().unwrap() ^= 1;
        let mut batch = engine.batch();
        batch.put(Family::Current, b"a", &row);
        engine.write(batch).unwrap();
        engine.flush().unwrap();
        drop(writer);
        let writer = Writer::open(dir.path(), &options()).unwrap();
        assert_eq!(kv_hash(&writer), kv, "etcd's hash covers only the events");
        assert_ne!(hash(&writer, 0).hash, before.hash);
    }

    fn kv_hash(writer: &Writer) -> u32 {
        let view = writer.store().view().unwrap();
        let hash = hash_kv(&view, 0, &Abandoned::default()).unwrap();
        hash.unwrap().hash
    }
}
