//! Copies old values into `history` in small writes, before the batch that supersedes them.
//!
//! A command of a few bytes, such as a lease's expiry, can supersede more values than fit in memory. Those from before
//! the last compaction must be copied, because their events may be gone.
//!
//! The copies needn't be atomic with the batch. While a version is live, readers prefer its row in `current`. If the batch
//! never follows, as in a restored backup, the change that does supersede the version overwrites its copy.

use super::overlay::Overlay;
use crate::mvcc::store::row::{LiveValue, Stored, put_history, read_current};
use crate::mvcc::{Error, Store};
use crate::storage::{Bounds, Family, Scan, keys};

const MISSING: Error = Error::Corrupt {
    what: "current: a live version is missing",
};

/// Copies the superseded values that `overlay` doesn't hold from `current` to `history`, in batches of about
/// `batch_bytes`.
pub(super) fn copy_ahead(store: &Store, overlay: &Overlay, batch_bytes: u64) -> Result<(), Error> {
    // Only a key's first superseded version comes from the engine.
    let versions = overlay.keys().iter().filter_map(|(key, touched)| {
        let old = touched.ended.first()?;
        (old.stored == Stored::Inline(None)).then_some((key, old))
    });
    let mut versions = versions.peekable();
    let Some((first, _)) = versions.peek() else {
        return Ok(());
    };
    let bounds = Bounds {
        lower: first.to_vec(),
        upper: None,
    };
    let view = store.engine.latest();
    let mut current = view.cursor(Family::Current, bounds, Scan::Short)?;
    let (mut batch, mut row) = (store.engine.batch(), Vec::new());
    while let Some((key, old)) = versions.next() {
        if current.key() != Some(key) {
            current.seek(key)?;
        }
        let (meta, LiveValue::Inline(value)) = read_current(current.row().ok_or(MISSING)?.1)?
        else {
            return Err(MISSING);
        };
        if current.key() != Some(key) || meta != old.meta {
            return Err(MISSING);
        }
        row.clear();
        put_history(&mut row, old.ended, &meta, &Stored::Inline(value));
        let place = keys::history(key, meta.modified);
        // Skip a row that is already there, so that a replay after a crash doesn't need the disk space a second time.
        if view.get(Family::History, &place)?.as_deref() != Some(&row) {
            batch.put(Family::History, &place, &row);
        }
        if versions.peek().is_none() {
            break;
        }
        // After a range delete, the next key to copy is usually in the next row of `current`, so advancing saves a
        // seek.
        current.advance()?;
        if batch.bytes() as u64 >= batch_bytes {
            store.set_in_hand(store.in_hand() + batch.bytes() as u64);
            store.write_unseen(std::mem::replace(&mut batch, store.engine.batch()))?;
        }
    }
    store.write_unseen(batch)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::mvcc::store::row::Totals;
    use crate::mvcc::write::overlay::Superseded;
    use crate::mvcc::{Change, Event, PendingEvent, StoreOptions, WriteTxn, Writer};
    use bytes::Bytes;
    use quorate_base::types::{KeyRange, RangeQuery};

    fn all() -> KeyRange {
        KeyRange::from_wire("k".into(), "l".into())
    }

    fn key(number: u8) -> Bytes {
        vec![b'k', number].into()
    }

    fn commit(writer: &mut Writer, command: impl FnOnce(&mut WriteTxn<'_>)) {
        let mut txn = writer.begin();
        command(&mut txn);
        txn.finish_command();
        txn.commit().unwrap();
    }

    /// Returns a store at revision 3 with 100 values of 10 kB, whose events are gone. Every other one is on lease 7.
    fn compacted(dir: &tempfile::TempDir) -> Writer {
        let options = StoreOptions {
            copy_bytes: 50_000,
            ..StoreOptions::default()
        };
        let mut writer = Writer::open(dir.path(), &options).unwrap();
        commit(&mut writer, |txn| {
            txn.grant_lease(7, 60).unwrap();
            for number in 0..100 {
                let (value, lease) = (vec![number; 10_000], i64::from(number % 2) * 7);
                txn.put(key(number), value.into(), lease, false).unwrap();
            }
        });
        commit(&mut writer, put_other);
        commit(&mut writer, |txn| txn.compact(3).unwrap());
        writer.store().defragment().unwrap();
        writer
    }

    fn put_other(txn: &mut WriteTxn<'_>) {
        txn.put("other".into(), Bytes::new(), 0, false).unwrap();
    }

    fn delete_all(txn: &mut WriteTxn<'_>) {
        txn.delete_range(&all(), false, None).unwrap();
    }

    fn at(revision: i64) -> RangeQuery {
        RangeQuery {
            revision,
            ..RangeQuery::latest(all())
        }
    }

    #[test]
    fn superseded_values_stay_readable_although_the_batch_holds_few() {
        let commands: [fn(&mut WriteTxn<'_>); 3] = [
            delete_all,
            |txn| assert!(txn.revoke_lease(7, None).unwrap()),
            |txn| {
                for number in 0..100 {
                    txn.put(key(number), Bytes::new(), 0, false).unwrap();
                }
            },
        ];
        for command in commands {
            let dir = tempfile::tempdir().unwrap();
            let mut writer = compacted(&dir);
            let before = writer.store().view().unwrap().range(&at(3)).unwrap().kvs;
            commit(&mut writer, |txn| {
                command(txn);
                assert!(txn.batch_bytes() < 100_000, "{}", txn.batch_bytes());
                assert!(txn.range(&at(3), &mut Default::default()).unwrap().kvs == before);
            });
            let view = writer.store().view().unwrap();
            assert!(view.range(&at(3)).unwrap().kvs == before);
            assert!(view.range(&at(4)).unwrap().kvs != before);
        }
    }

    #[test]
    fn small_values_are_not_copied_ahead_of_their_compaction() {
        let dir = tempfile::tempdir().unwrap();
        let mut writer = compacted(&dir);
        commit(&mut writer, |txn| {
            for number in 0..100 {
                txn.put(key(number), vec![1; 4000].into(), 0, false)
                    .unwrap();
            }
        });
        let mut txn = writer.begin();
        txn.compact(4).unwrap();
        delete_all(&mut txn);
        assert!(txn.batch_bytes() > 2 * 100 * 4000);
    }

    #[test]
    fn revocation_reports_its_size_so_that_the_leader_does_not_count_as_stalled() {
        let dir = tempfile::tempdir().unwrap();
        let mut writer = compacted(&dir);
        let store = writer.store().clone();
        commit(&mut writer, |txn| {
            txn.revoke_lease(7, None).unwrap();
            assert!(store.in_hand() > 50 * 10_000);
        });
        assert_eq!(store.in_hand(), 0);
    }

    #[test]
    fn copy_whose_batch_never_follows_changes_no_read() {
        let dir = tempfile::tempdir().unwrap();
        let mut writer = compacted(&dir);
        let store = writer.store().clone();
        let read = |revision| store.view().unwrap().range(&at(revision)).unwrap().kvs;
        let (before, hash) = (read(3), store.state_hash().unwrap());
        let old = Superseded {
            meta: writer.begin().meta(&key(0)).unwrap().unwrap(),
            ended: 4,
            stored: Stored::Inline(None),
            value_bytes: 10_000,
            is_large: false,
            value: None,
        };
        let event = PendingEvent {
            main: 4,
            sub: 0,
            totals: Totals::default(),
            event: Event {
                key: key(0),
                change: Change::Delete,
                previous: 2,
                author: 0,
            },
        };
        let mut overlay = Overlay::default();
        overlay.change(event, Some(0), Some(old), None);
        copy_ahead(&store, &overlay, 0).unwrap();
        copy_ahead(&store, &overlay, 0).unwrap();
        assert_eq!(store.engine.estimated_rows(Family::History).unwrap(), 1);
        assert_eq!(store.state_hash().unwrap(), hash);
        commit(&mut writer, put_other);
        for command in [put_other, delete_all] {
            commit(&mut writer, command);
            assert!((3..=5).all(|revision| read(revision) == before));
        }
        assert!(read(6).is_empty());
    }
}
