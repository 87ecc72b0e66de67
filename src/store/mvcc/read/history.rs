//! Finds superseded versions by key and revision.
//!
//! Most versions have no history row. The event that wrote a version contains the whole version, and points to the
//! version it replaced, so the versions of a key form a backward chain:
//!
//! ```text
//! current  a (modified 9)    events   9: put a, previous 7    7: put a, previous 5    5: put a
//! ```
//!
//! Writing a history row for every overwrite would account for half of the overwrite's cost, because it is a random
//! write, whereas events are written sequentially. So `history` only has rows for versions that the chain cannot reach
//! ([`is_led_to`]), for large values, and for every eighth version. The last rule keeps chains short for busy keys.

use super::state_cursor::{Found, Source, Value};
use crate::mvcc::Error;
use crate::mvcc::store::large_values::SMALL_VALUE_BYTES_MAX;
use crate::mvcc::store::row::{Change, Meta, Stored, read_event, read_history};
use crate::mvcc::write::overlay::Superseded;
use crate::storage::{Bounds, Cursor, Family, Scan, View, keys};
use bytes::Bytes;
use quorate_base::types::{KeyRange, RangeEnd, Revision};

/// Of this many consecutive versions of a key, at least one has a history row. This limits the reads needed to find a
/// version.
const ROW_EVERY: i64 = 8;

/// A version with a larger value always gets a history row, so that searches for older versions don't have to read that
/// value.
pub(in crate::mvcc) const CHAINED_BYTES_MAX: u64 = SMALL_VALUE_BYTES_MAX;

/// Whether a superseded version can be reached through the key's chain of events, and so needs no history row.
///
/// `next` is the key's next readable version. The result is true only if `next` directly follows the superseded
/// version, and the superseded version's own event is the first of its revision and outlives every read that needs it.
pub(in crate::mvcc) fn is_led_to(ended: &Superseded, next: Option<&Meta>) -> bool {
    let old = &ended.meta;
    matches!(ended.stored, Stored::InEvent)
        && old.sub == 0
        && old.version % ROW_EVERY != 0
        && ended.value_bytes <= CHAINED_BYTES_MAX
        && next.is_some_and(|next| {
            next.modified == ended.ended
                && next.create == old.create
                && next.version == old.version + 1
        })
}

/// A version, decoded from the event that wrote it.
pub(super) struct Written<'r> {
    pub(super) meta: Meta,
    pub(super) value: &'r [u8],
    previous: Revision,
}

/// Decodes `row`, the event at `(modified, sub)`. Fails unless it is a put of `key`.
pub(super) fn written<'r>(
    row: &'r [u8],
    key: &[u8],
    (modified, sub): (Revision, u32),
) -> Result<Written<'r>, Error> {
    let (event, _) = read_event(row)?;
    match event.change {
        Change::Put {
            create,
            version,
            lease,
            value,
        } if event.key == key => Ok(Written {
            meta: Meta {
                create,
                modified,
                sub,
                version,
                lease,
            },
            value,
            previous: event.previous,
        }),
        Change::Put { .. } | Change::Delete => Err(lost()),
    }
}

pub(super) fn lost() -> Error {
    Error::Corrupt {
        what: "events: an earlier version of a key is missing",
    }
}

/// Follows the chain back to the version of `key` that was live at `revision`. `newer` is the oldest later version
/// that has a row. The key must have existed continuously from `revision` to `newer`.
pub(super) fn version_at(
    view: &View<'_>,
    key: &[u8],
    newer: &Meta,
    revision: Revision,
) -> Result<(Meta, Bytes), Error> {
    let mut place = (newer.modified, newer.sub);
    loop {
        let row = view.get(Family::Events, &keys::event(place.0, place.1))?;
        let row = row.ok_or_else(lost)?;
        let found = written(&row, key, place)?;
        if place.0 <= revision {
            return Ok((found.meta, Bytes::copy_from_slice(found.value)));
        }
        if !(1..place.0).contains(&found.previous) {
            return Err(lost());
        }
        place = (found.previous, 0);
    }
}

/// Calls `use_version` with the metadata and value of the superseded version of `key` that was written at `modified`.
pub(in crate::mvcc) fn superseded<T>(
    source: &Source<'_>,
    key: &[u8],
    modified: Revision,
    use_version: impl FnOnce(&Meta, &[u8]) -> T,
) -> Result<T, Error> {
    let view = source.view;
    if let Some(row) = view.get(Family::History, &keys::history(key, modified))? {
        let (_, meta, stored) = read_history(modified, &row)?;
        let value = value_of(&stored);
        let found = Found { key, meta, value };
        return source.with_value(&found, |value| use_version(&meta, value));
    }
    let place = (modified, 0);
    let row = view.get(Family::Events, &keys::event(place.0, place.1))?;
    let row = row.ok_or_else(lost)?;
    let found = written(&row, key, place)?;
    Ok(use_version(&found.meta, found.value))
}

/// Visits the keys of `range` that have a history row, in order, while `visit` returns true.
pub(super) fn visit_keys(
    view: &View<'_>,
    range: &KeyRange,
    mut visit: impl FnMut(&[u8]) -> bool,
) -> Result<(), Error> {
    let mut cursor = HistoryCursor::on_first_row(view, range, 0)?;
    while cursor.enter_key()? && visit(&cursor.key) {
        cursor.leave_key()?;
    }
    Ok(())
}

/// Returns the revision of the last deletion of `key` at or before `revision`. The key must not exist at `revision`. A
/// deleted version always has a history row until it is compacted.
pub(super) fn deleted_at(
    view: &View<'_>,
    key: &Bytes,
    revision: Revision,
) -> Result<Option<Revision>, Error> {
    let mut cursor = HistoryCursor::on_first_row(view, &KeyRange::single(key.clone()), revision)?;
    cursor.rows.seek(&keys::history(key, revision))?;
    cursor.prefix = keys::history_prefix(key);
    Ok(cursor.row()?.map(|(ended, _)| ended))
}

fn value_of<'r>(stored: &Stored<&'r [u8]>) -> Value<'r> {
    match *stored {
        Stored::InEvent => Value::InEvent,
        Stored::Inline(value) => Value::Here(value),
    }
}

/// How to find the version of a key that was live at a revision.
#[derive(Clone, Copy)]
pub(super) enum Standing {
    /// The version is in the cursor's current row, and was written at this revision.
    Here(Revision),
    /// Follow the chain back from this later version.
    Before(Meta),
}

/// Iterates in order over the keys that `history` shows to have been live at a revision.
pub(super) struct HistoryCursor<'a> {
    rows: Cursor<'a>,
    revision: Revision,
    /// The user key that `standing` describes.
    key: Vec<u8>,
    /// The prefix of the `history` keys of all versions of `key`.
    prefix: Vec<u8>,
    standing: Option<Standing>,
}

/// The number of rows to step over one by one before switching to a seek, which is cheaper for longer distances.
const STEPS_BEFORE_SEEK: u32 = 3;

impl<'a> HistoryCursor<'a> {
    pub(super) fn new(
        view: &'a View<'_>,
        range: &KeyRange,
        revision: Revision,
    ) -> Result<Self, Error> {
        let mut cursor = Self::on_first_row(view, range, revision)?;
        cursor.settle()?;
        Ok(cursor)
    }

    fn on_first_row(
        view: &'a View<'_>,
        range: &KeyRange,
        revision: Revision,
    ) -> Result<Self, Error> {
        let lower = keys::history_prefix(&range.start);
        let upper = match &range.end {
            RangeEnd::Single => Some(after_prefix(&lower)),
            RangeEnd::Before(end) => Some(keys::history_prefix(end)),
            RangeEnd::Unbounded => None,
        };
        let bounds = Bounds { lower, upper };
        let rows = view.cursor(Family::History, bounds, Scan::Short)?;
        Ok(Self {
            rows,
            revision,
            key: Vec::new(),
            prefix: Vec::new(),
            standing: None,
        })
    }

    pub(super) fn key(&self) -> Option<&[u8]> {
        self.standing.is_some().then_some(self.key.as_slice())
    }

    pub(super) fn standing(&self) -> Option<Standing> {
        self.standing
    }

    /// Moves to the next key.
    pub(super) fn advance(&mut self) -> Result<(), Error> {
        self.leave_key()?;
        self.settle()
    }

    /// Reads the user key of the current row. Returns false at the end.
    fn enter_key(&mut self) -> Result<bool, Error> {
        let Some(encoded) = self.rows.key() else {
            return Ok(false);
        };
        let (length, _) = keys::split_history(encoded, &mut self.key).ok_or(MALFORMED)?;
        encoded[..length].clone_into(&mut self.prefix);
        Ok(true)
    }

    fn leave_key(&mut self) -> Result<(), Error> {
        for _ in 0..STEPS_BEFORE_SEEK {
            if self.written_at()?.is_none() {
                return Ok(());
            }
            self.rows.advance()?;
        }
        match self.written_at()? {
            Some(_) => Ok(self.rows.seek(&after_prefix(&self.prefix))?),
            None => Ok(()),
        }
    }

    /// Advances to the next key that was live at the revision, according to its history rows.
    fn settle(&mut self) -> Result<(), Error> {
        self.standing = None;
        while self.enter_key()? {
            self.standing = self.find_standing()?;
            if self.standing.is_some() {
                return Ok(());
            }
            self.leave_key()?;
        }
        Ok(())
    }

    /// Finds the key's version that was live at the revision.
    ///
    /// It skips the key's rows that are newer than the revision. The next row holds the live version, unless that row's
    /// version had already ended at the revision. Otherwise the live version may have no row. If the key existed at the
    /// revision, the chain from the last skipped row leads to that version.
    fn find_standing(&mut self) -> Result<Option<Standing>, Error> {
        let (mut newer, mut steps) = (None, 0);
        while self.is_newer()? && steps < STEPS_BEFORE_SEEK {
            (newer, steps) = (self.row()?, steps + 1);
            self.rows.advance()?;
        }
        let is_far = self.is_newer()?;
        if is_far {
            self.rows.seek(&self.row_key(self.revision))?;
        }
        if let Some((ended, meta)) = self.row()?
            && ended > self.revision
        {
            return Ok(Some(Standing::Here(meta.modified)));
        }
        if is_far {
            // The seek above jumped over the oldest newer row, so go back to it. Seeking backward costs several forward
            // seeks, which is why this waits until that row is known to be needed.
            self.rows.seek_back(&self.row_key(self.revision + 1))?;
            newer = self.row()?;
            self.rows.advance()?;
        }
        let newer = newer.map(|(_, meta)| meta);
        let lived = newer.filter(|it| it.create <= self.revision);
        Ok(lived.map(Standing::Before))
    }

    fn row_key(&self, modified: Revision) -> Vec<u8> {
        let mut key = self.prefix.clone();
        keys::push_revision(&mut key, modified);
        key
    }

    fn is_newer(&self) -> Result<bool, Error> {
        Ok(self.written_at()?.is_some_and(|it| it > self.revision))
    }

    /// When the current row's version was written, if the row belongs to the key.
    fn written_at(&self) -> Result<Option<Revision>, Error> {
        let own = self.rows.key().filter(|it| it.starts_with(&self.prefix));
        own.map(|it| keys::history_revision(it).ok_or(MALFORMED))
            .transpose()
    }

    /// The current row's end revision and metadata, if the row belongs to the key.
    fn row(&self) -> Result<Option<(Revision, Meta)>, Error> {
        let Some((modified, (_, row))) = self.written_at()?.zip(self.rows.row()) else {
            return Ok(None);
        };
        let (ended, meta, _) = read_history(modified, row)?;
        Ok(Some((ended, meta)))
    }

    /// The version in the current row.
    pub(super) fn version(&self, modified: Revision) -> Result<(Meta, Value<'_>), Error> {
        let (_, row) = self.rows.row().ok_or(MALFORMED)?;
        let (_, meta, stored) = read_history(modified, row)?;
        Ok((meta, value_of(&stored)))
    }
}

const MALFORMED: Error = Error::Corrupt {
    what: "history: invalid key",
};

/// The exclusive upper bound for keys that start with a [`keys::history_prefix`], which ends in 0x00 0x00.
fn after_prefix(prefix: &[u8]) -> Vec<u8> {
    let mut after = prefix.to_vec();
    if let Some(last) = after.last_mut() {
        *last = 1;
    }
    after
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::mvcc::{StoreOptions, Writer};
    use crate::storage::EngineOptions;
    use quorate_base::types::{KeyValue, Position, RangeQuery};

    const KEYS: [&str; 2] = ["a", "a\0b"];

    fn command(
        writer: &mut Writer,
        index: u64,
        change: impl FnOnce(&mut crate::mvcc::WriteTxn<'_>),
    ) {
        let mut txn = writer.begin();
        txn.begin_entry(Position { term: 1, index }).unwrap();
        change(&mut txn);
        txn.finish_command();
        txn.commit().unwrap();
    }

    fn state(writer: &Writer, revision: Revision) -> Vec<KeyValue> {
        let everything = KeyRange {
            start: Bytes::from_static(b"a"),
            end: RangeEnd::Unbounded,
        };
        let query = RangeQuery {
            revision,
            ..RangeQuery::latest(everything)
        };
        let view = writer.store().view().unwrap();
        view.range(&query).unwrap().kvs
    }

    fn rows(writer: &Writer) -> usize {
        let view = writer.store().engine.latest();
        let mut cursor = view.cursor(Family::History, Bounds::default(), Scan::Short);
        let cursor = cursor.as_mut().unwrap();
        let mut rows = 0;
        while cursor.row().is_some() {
            rows += 1;
            cursor.advance().unwrap();
        }
        rows
    }

    #[test]
    fn often_overwritten_key_is_readable_at_every_revision_from_few_history_rows() {
        let dir = tempfile::tempdir().unwrap();
        let options = StoreOptions {
            engine: EngineOptions::small(),
            ..StoreOptions::default()
        };
        let mut writer = Writer::open(dir.path(), &options).unwrap();
        let mut states = vec![Vec::new(), Vec::new()];
        for index in 1..=300u64 {
            command(&mut writer, index, |txn| {
                let key = Bytes::from_static(KEYS[usize::from(index % 3 == 0)].as_bytes());
                // Sometimes delete the key. Then, right after it is recreated, delete it again and put it twice in
                // one revision. Version 2 then follows a version 1 that has a different create revision.
                let (ends, puts) = match index % 70 {
                    0 => (true, 0),
                    3 => (true, 2),
                    _ => (false, 1),
                };
                if ends {
                    let range = KeyRange::single(key.clone());
                    txn.delete_range(&range, false, None).unwrap();
                }
                let times = if index % 50 == 0 { 2000 } else { 1 };
                let value = Bytes::from(index.to_string().repeat(times));
                for _ in 0..puts {
                    txn.put(key.clone(), value.clone(), 0, false).unwrap();
                }
            });
            states.push(state(&writer, 0));
        }
        let check = |writer: &Writer, from: usize| {
            for (revision, expected) in states.iter().enumerate().skip(from) {
                let seen = state(writer, revision.try_into().unwrap());
                assert_eq!(&seen, expected, "at {revision}");
            }
        };
        check(&writer, 1);
        let rows = rows(&writer);
        assert!((35..=55).contains(&rows), "{rows} rows of 300 versions");
        // Compaction must keep the versions that are only reachable through the chain.
        command(&mut writer, 301, |txn| txn.compact(150).unwrap());
        command(&mut writer, 302, |txn| txn.compact(200).unwrap());
        writer.store().remove_compacted().unwrap();
        writer.store().engine.rewrite(Family::History).unwrap();
        check(&writer, 200);
    }
}
