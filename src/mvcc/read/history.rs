//! Superseded versions, found by key and revision.
//!
//! Most have no row of their own. The event that wrote a version has all of it, and names the
//! version that it replaced, so that a later version leads to an earlier one:
//!
//! ```text
//! current  a (modified 9)    events   9: put a, previous 7    7: put a, previous 5    5: put a
//! ```
//!
//! A row per overwrite would be half of what an overwrite costs: it stands at a random place, where
//! events come in order. `history` has rows for what no later version leads to ([`is_led_to`]), for
//! large values, and for every eighth version, so that a read never follows a
//! busy key through its whole past.

use super::state_cursor::{Found, Source, Value};
use crate::mvcc::Error;
use crate::mvcc::store::row::{Change, Meta, Stored, read_event, read_history};
use crate::mvcc::write::overlay::Superseded;
use crate::storage::{Bounds, Cursor, Family, Scan, View, keys};
use crate::types::{KeyRange, RangeEnd, Revision};
use bytes::Bytes;

/// Of so many versions of a key that is only ever put, one has a row. To find a version takes as many
/// reads at the most.
const ROW_EVERY: i64 = 8;

/// A version with a larger value has a row: a search for an older version would read that value on its way.
const VALUE_BYTES_MAX: u64 = 4096;

/// Whether a version needs no row: `next`, the key's next version that can be read, was written by a put that
/// names it, and its event, which nothing drops too early, is found by its revision alone.
pub(in crate::mvcc) fn is_led_to(ended: &Superseded, next: Option<&Meta>) -> bool {
    let old = &ended.meta;
    matches!(ended.stored, Stored::InEvent)
        && old.sub == 0
        && old.version % ROW_EVERY != 0
        && ended.value_bytes <= VALUE_BYTES_MAX
        && next.is_some_and(|next| {
            next.modified == ended.ended
                && next.create == old.create
                && next.version == old.version + 1
        })
}

/// A version as the event that wrote it tells it.
pub(super) struct Written<'r> {
    pub(super) meta: Meta,
    pub(super) value: &'r [u8],
    previous: Revision,
}

/// Reads `row`, the event `(modified, sub)`, which has to have written a version of `key`.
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

/// The version of `key` that was live at `revision`. The key was created at or before it and has lived since;
/// `newer` is the oldest later version that has a row.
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

/// Hands the version of `key` that was written at `modified` and has been superseded to `use_version`, with its
/// value.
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

/// Visits the keys of `range` that have a row, in order, while `visit` returns true.
pub(super) fn visit_keys(
    view: &View<'_>,
    range: &KeyRange,
    mut visit: impl FnMut(&[u8]) -> bool,
) -> Result<(), Error> {
    let mut cursor = HistoryCursor::on_first_row(view, range, 0)?;
    while let Some(encoded) = cursor.rows.key() {
        keys::split_history(encoded, &mut cursor.key).ok_or(MALFORMED)?;
        if !visit(&cursor.key) {
            break;
        }
        cursor.leave_key()?;
    }
    Ok(())
}

/// When `key`, which did not exist at `revision`, was last deleted before then. A deleted version has a row until it is compacted.
pub(super) fn deleted_at(
    view: &View<'_>,
    key: &Bytes,
    revision: Revision,
) -> Result<Option<Revision>, Error> {
    let mut cursor = HistoryCursor::on_first_row(view, &KeyRange::single(key.clone()), revision)?;
    cursor.rows.seek(&keys::history(key, revision))?;
    let row = cursor.row_of(&keys::history_prefix(key))?;
    Ok(row.map(|(ended, _)| ended))
}

fn value_of<'r>(stored: &Stored<&'r [u8]>) -> Value<'r> {
    match *stored {
        Stored::InEvent => Value::InEvent,
        Stored::Inline(value) => Value::Here(value),
    }
}

/// What `history` says of the version of a key that was live at a revision.
#[derive(Clone, Copy)]
pub(super) enum Standing {
    /// It has the row that the cursor stands on, and was written at this revision.
    Here(Revision),
    /// This later version leads to it.
    Before(Meta),
}

/// Visits, in order, the keys of whose state at a revision `history` knows something.
pub(super) struct HistoryCursor<'a> {
    rows: Cursor<'a>,
    revision: Revision,
    /// The user key that `standing` is of.
    key: Vec<u8>,
    standing: Option<Standing>,
}

/// Rows stepped over before a seek is cheaper.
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
            standing: None,
        })
    }

    pub(super) fn key(&self) -> Option<&[u8]> {
        self.standing.is_some().then_some(self.key.as_slice())
    }

    pub(super) fn standing(&self) -> Option<Standing> {
        self.standing
    }

    /// Leaves the key it stands on.
    pub(super) fn advance(&mut self) -> Result<(), Error> {
        self.leave_key()?;
        self.settle()
    }

    fn leave_key(&mut self) -> Result<(), Error> {
        let prefix = keys::history_prefix(&self.key);
        for _ in 0..STEPS_BEFORE_SEEK {
            if !self.rows.key().is_some_and(|row| row.starts_with(&prefix)) {
                return Ok(());
            }
            self.rows.advance()?;
        }
        Ok(self.rows.seek(&after_prefix(&prefix))?)
    }

    /// Moves on to the next key that was live, as far as rows tell.
    fn settle(&mut self) -> Result<(), Error> {
        self.standing = None;
        while let Some((encoded, _)) = self.rows.row() {
            let split = keys::split_history(encoded, &mut self.key);
            let (prefix, _) = split.ok_or(MALFORMED)?;
            let prefix = encoded[..prefix].to_vec();
            let newer = self.pass_newer(&prefix)?;
            let row = self.row_of(&prefix)?;
            // The newest row at or before the revision: live unless it had ended by then. If it had, a
            // version without a row may have followed, of a key that has lived since.
            self.standing = match (row, newer) {
                (Some((ended, meta)), _) if ended > self.revision => {
                    Some(Standing::Here(meta.modified))
                }
                (_, Some(newer)) if newer.create <= self.revision => Some(Standing::Before(newer)),
                (_, _) => None,
            };
            if self.standing.is_some() {
                return Ok(());
            }
            self.leave_key()?;
        }
        Ok(())
    }

    /// Goes behind the rows of versions that are newer than the revision, and answers the oldest.
    fn pass_newer(&mut self, prefix: &[u8]) -> Result<Option<Meta>, Error> {
        let newer = |row: Option<(Revision, Meta)>| {
            row.map(|(_, meta)| meta)
                .filter(|meta| meta.modified > self.revision)
        };
        let Some(first) = newer(self.row_of(prefix)?) else {
            return Ok(None);
        };
        self.rows.advance()?;
        if newer(self.row_of(prefix)?).is_none() {
            return Ok(Some(first));
        }
        let mut oldest = prefix.to_vec();
        keys::push_revision(&mut oldest, self.revision.saturating_add(1));
        self.rows.seek_back(&oldest)?;
        let oldest = newer(self.row_of(prefix)?);
        self.rows.advance()?;
        Ok(oldest)
    }

    /// The row it stands on, if it is of the key with this prefix: when the version ended, and what it was.
    fn row_of(&self, prefix: &[u8]) -> Result<Option<(Revision, Meta)>, Error> {
        let own = |(key, _): &(&[u8], &[u8])| key.starts_with(prefix);
        let Some((encoded, row)) = self.rows.row().filter(own) else {
            return Ok(None);
        };
        let modified = keys::history_revision(encoded).ok_or(MALFORMED)?;
        let (ended, meta, _) = read_history(modified, row)?;
        Ok(Some((ended, meta)))
    }

    /// The version whose row it stands on.
    pub(super) fn version(&self, modified: Revision) -> Result<(Meta, Value<'_>), Error> {
        let (_, row) = self.rows.row().ok_or(MALFORMED)?;
        let (_, meta, stored) = read_history(modified, row)?;
        Ok((meta, value_of(&stored)))
    }
}

const MALFORMED: Error = Error::Corrupt {
    what: "history: invalid key",
};

/// The first key behind all that start with a [`keys::history_prefix`], which ends in 0x00 0x00.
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
    use crate::types::{KeyValue, Position, RangeQuery};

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
    fn every_revision_of_a_busy_key_can_be_read_though_few_have_rows() {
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
                // Sometimes a key ends; and then, right after its first version, it ends again and is put twice, all
                // in one revision, so that the next version is a second one, but of another life.
                let (ends, puts) = match index % 70 {
                    0 => (true, 0),
                    3 => (true, 2),
                    _ => (false, 1),
                };
                if ends {
                    let range = KeyRange::single(key.clone());
                    txn.delete_range(&range, false, false).unwrap();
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
        // A compaction keeps every version to which a later one leads.
        command(&mut writer, 301, |txn| txn.compact(150).unwrap());
        command(&mut writer, 302, |txn| txn.compact(200).unwrap());
        writer.store().remove_compacted().unwrap();
        writer.store().engine.rewrite(Family::History).unwrap();
        check(&writer, 200);
    }
}
