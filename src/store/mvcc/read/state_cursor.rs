//! Walks the live keys of a range at one revision, in key order.
//!
//! Merges three sources by key: the batch being built ([`Overlay`]), which takes precedence, `current`, and
//! `history`. Only old revisions need `history` and only the apply thread has an overlay, so an ordinary range read
//! is one sequential scan.
//!
//! ```text
//! at revision 7    current       a (modified 5)   b (created 6, modified 9)   d (created 8)
//!                  history       c (3, ended 8)   c (2, ended 3)
//!                  live keys     a from current   b by the chain from its later version   c from history
//! ```

use super::history::{HistoryCursor, Standing, lost, version_at, written};
use crate::mvcc::Error;
use crate::mvcc::store::row::{LiveValue, Meta, Stored, read_current};
use crate::mvcc::write::key_filter::KeyFilter;
use crate::mvcc::write::overlay::{Overlay, Touched};
use crate::storage::{Bounds, Cursor, Family, Pinned, Scan, View, keys};
use bytes::Bytes;
use quorate_base::types::{KeyRange, RangeEnd, Revision};
use std::collections::btree_map;
use std::iter::Peekable;

/// The revision to read at.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum At {
    Latest,
    Revision(Revision),
}

/// The data to read: the engine, with any unwritten changes on top.
#[derive(Clone, Copy)]
pub struct Source<'a> {
    pub view: &'a View<'a>,
    pub overlay: Option<&'a Overlay>,
    /// Keys that the filter rules out are not looked up in the engine. Only the writer has a filter, and it applies
    /// only to the latest revision.
    pub filter: Option<&'a KeyFilter>,
}

/// A value that may have to be fetched.
pub enum Value<'s> {
    Here(&'s [u8]),
    Shared(&'s Bytes),
    /// The value has to be read from the event that wrote the version.
    InEvent,
    /// Like `InEvent`, but for a live value, whose size is known.
    Large(u32),
    /// The value is in `current`, because the batch that supersedes it isn't written yet.
    InCurrent,
}

/// A live key.
pub struct Found<'s> {
    pub key: &'s [u8],
    pub meta: Meta,
    pub value: Value<'s>,
}

impl<'s> Found<'s> {
    pub fn in_current(key: &'s [u8], row: &'s [u8]) -> Result<Self, Error> {
        let (meta, value) = read_current(row)?;
        let value = match value {
            LiveValue::Inline(value) => Value::Here(value),
            LiveValue::Large(bytes) => Value::Large(bytes),
        };
        Ok(Self { key, meta, value })
    }

    /// Whether this is a live value that only its event holds.
    pub fn is_large(&self) -> bool {
        matches!(self.value, Value::Large(_))
    }
}

impl Source<'_> {
    /// Reads a key at the latest revision.
    pub fn get(&self, key: &[u8]) -> Result<Option<(Meta, Bytes)>, Error> {
        self.with_live(key, |found| Ok((found.meta, self.copy_value(found)?)))
    }

    /// Like [`Self::get`], without the value.
    pub fn get_meta(&self, key: &[u8]) -> Result<Option<Meta>, Error> {
        self.with_live(key, |found| Ok(found.meta))
    }

    fn with_live<T>(
        &self,
        key: &[u8],
        use_found: impl FnOnce(&Found<'_>) -> Result<T, Error>,
    ) -> Result<Option<T>, Error> {
        if let Some(touched) = self.overlay.and_then(|overlay| overlay.get(key)) {
            let live = touched_at(touched, At::Latest).flatten();
            return live
                .map(|(meta, value)| use_found(&Found { key, meta, value }))
                .transpose();
        }
        self.row(key)?
            .map(|row| use_found(&Found::in_current(key, &row)?))
            .transpose()
    }

    /// Reads the `current` row of a key from the engine. Use it only for keys that the overlay has not changed.
    pub fn row(&self, key: &[u8]) -> Result<Option<Pinned<'_>>, Error> {
        if self.filter.is_some_and(|filter| !filter.may_contain(key)) {
            return Ok(None);
        }
        Ok(self.view.get(Family::Current, key)?)
    }

    pub fn copy_value(&self, found: &Found<'_>) -> Result<Bytes, Error> {
        match found.value {
            Value::Shared(value) => Ok(value.clone()),
            _ => self.with_value(found, Bytes::copy_from_slice),
        }
    }

    /// The size of the value of `found`. Needs no lookup for a live version.
    pub fn value_bytes(&self, found: &Found<'_>) -> Result<usize, Error> {
        match found.value {
            Value::Large(bytes) => Ok(bytes as usize),
            _ => self.with_value(found, <[u8]>::len),
        }
    }

    /// Calls `use_value` with the value of `found`, reading it from its event if necessary.
    pub fn with_value<T>(
        &self,
        found: &Found<'_>,
        use_value: impl FnOnce(&[u8]) -> T,
    ) -> Result<T, Error> {
        match found.value {
            Value::Here(value) => Ok(use_value(value)),
            Value::Shared(value) => Ok(use_value(value)),
            Value::InCurrent => {
                let row = self.view.get(Family::Current, found.key)?;
                self.with_value(
                    &Found::in_current(found.key, &row.ok_or_else(lost)?)?,
                    use_value,
                )
            }
            Value::InEvent | Value::Large(_) => {
                let (modified, sub) = (found.meta.modified, found.meta.sub);
                let row = self.view.get(Family::Events, &keys::event(modified, sub))?;
                let row = row.ok_or_else(lost)?;
                let written = written(&row, found.key, (modified, sub))?;
                Ok(use_value(written.value))
            }
        }
    }
}

/// The state of a touched key at a revision. `Some(None)` means that the key doesn't exist. `None` means that the
/// overlay can't tell, and the engine must be consulted.
fn touched_at(touched: &Touched, at: At) -> Option<Option<(Meta, Value<'_>)>> {
    let now = touched.now.as_ref();
    let revision = match at {
        At::Latest => return Some(now.map(|live| (live.meta, Value::Shared(&live.value)))),
        At::Revision(revision) => revision,
    };
    if let Some(live) = now.filter(|live| live.meta.modified <= revision) {
        return Some(Some((live.meta, Value::Shared(&live.value))));
    }
    let mut ended = touched.ended.iter();
    let ended = ended.find(|it| it.meta.modified <= revision && revision < it.ended)?;
    let value = match (&ended.value, &ended.stored) {
        (Some(value), _) | (None, Stored::Inline(Some(value))) => Value::Shared(value),
        (None, Stored::Inline(None)) => Value::InCurrent,
        (None, Stored::InEvent) => Value::InEvent,
    };
    Some(Some((ended.meta, value)))
}

type TouchedRange<'a> = Peekable<btree_map::Range<'a, Bytes, Touched>>;

/// Merges the three sources. See the module doc.
pub struct StateCursor<'a> {
    view: &'a View<'a>,
    at: At,
    current: Option<Cursor<'a>>,
    history: Option<HistoryCursor<'a>>,
    touched: Option<TouchedRange<'a>>,
    /// The sources that are still positioned at the previously returned key, and must be advanced.
    spent: Spent,
    /// Holds the last returned value, if it was found by following the chain.
    value: Bytes,
}

#[derive(Clone, Copy, Default)]
struct Spent {
    current: bool,
    history: bool,
    touched: bool,
}

enum Winner {
    Touched,
    Current,
    /// The `history` row that was written at this revision.
    History(Revision),
    /// The version found by following the chain back from this one.
    Before(Meta),
}

impl<'a> StateCursor<'a> {
    pub fn new(source: Source<'a>, range: &KeyRange, at: At, scan: Scan) -> Result<Self, Error> {
        let empty = matches!(&range.end, RangeEnd::Before(end) if *end <= range.start);
        let upper = match &range.end {
            RangeEnd::Single => Some([range.start.as_ref(), &[0]].concat()),
            RangeEnd::Before(end) => Some(end.to_vec()),
            RangeEnd::Unbounded => None,
        };
        let bounds = Bounds {
            lower: range.start.to_vec(),
            upper,
        };
        let current = match empty {
            true => None,
            false => Some(source.view.cursor(Family::Current, bounds, scan)?),
        };
        let history = match at {
            At::Revision(revision) if !empty => {
                Some(HistoryCursor::new(source.view, range, revision)?)
            }
            At::Revision(_) | At::Latest => None,
        };
        let touched = source
            .overlay
            .filter(|overlay| !empty && !overlay.is_empty());
        let touched = touched.map(|overlay| overlay.range(range).peekable());
        Ok(Self {
            view: source.view,
            at,
            current,
            history,
            touched,
            spent: Spent::default(),
            value: Bytes::new(),
        })
    }

    /// The next live key.
    pub fn next_live(&mut self) -> Result<Option<Found<'_>>, Error> {
        match self.step()? {
            Some(winner) => self.found(&winner).map(Some),
            None => Ok(None),
        }
    }

    /// Skips to the next live key without resolving its version, which is the expensive part. Returns false at the end.
    pub fn pass_live(&mut self) -> Result<bool, Error> {
        Ok(self.step()?.is_some())
    }

    fn step(&mut self) -> Result<Option<Winner>, Error> {
        loop {
            self.leave()?;
            let winner = self.choose()?;
            let is_at_end = !(self.spent.current || self.spent.history || self.spent.touched);
            if winner.is_some() || is_at_end {
                return Ok(winner);
            }
        }
    }

    /// Advances the sources past the last key.
    fn leave(&mut self) -> Result<(), Error> {
        let spent = std::mem::take(&mut self.spent);
        if spent.current
            && let Some(current) = &mut self.current
        {
            current.advance()?;
        }
        if spent.history
            && let Some(history) = &mut self.history
        {
            history.advance()?;
        }
        if spent.touched
            && let Some(touched) = &mut self.touched
        {
            touched.next();
        }
        Ok(())
    }

    /// Finds the lowest key, and the source that has its state. If this returns `None` and a source is marked as
    /// `spent`, the key is not live. If no source is marked, all sources are exhausted.
    fn choose(&mut self) -> Result<Option<Winner>, Error> {
        let current = self.current.as_ref().and_then(Cursor::row);
        let history = self.history.as_ref().and_then(HistoryCursor::key);
        let touched = self.touched.as_mut().and_then(|keys| keys.peek().copied());
        let touched_key = touched.map(|(key, _)| key.as_ref());
        let keys = [current.map(|(key, _)| key), history, touched_key];
        let Some(lowest) = keys.into_iter().flatten().min() else {
            return Ok(None);
        };
        let stands = |key: Option<&[u8]>| key == Some(lowest);
        self.spent = Spent {
            current: stands(current.map(|(key, _)| key)),
            history: stands(history),
            touched: stands(touched_key),
        };
        let touched = touched.filter(|_| self.spent.touched);
        let superseded = match touched.map(|(_, touched)| touched_at(touched, self.at)) {
            Some(Some(state)) => return Ok(state.map(|_| Winner::Touched)),
            Some(None) => true,
            None => false,
        };
        let standing = self.history.as_ref().and_then(HistoryCursor::standing);
        let history = standing
            .filter(|_| self.spent.history)
            .map(|standing| match standing {
                Standing::Here(modified) => Winner::History(modified),
                Standing::Before(newer) => Winner::Before(newer),
            });
        let Some((_, row)) = current.filter(|_| self.spent.current) else {
            return Ok(history);
        };
        let At::Revision(revision) = self.at else {
            return Ok(Some(Winner::Current));
        };
        let meta = read_current(row)?.0;
        if meta.modified <= revision {
            // If the batch changed this key, the stored version was already superseded at the revision: had it
            // still been live, the overlay would have returned it above.
            return Ok((!superseded).then_some(Winner::Current));
        }
        let lived = meta.create <= revision;
        Ok(history.or(lived.then_some(Winner::Before(meta))))
    }

    fn found(&mut self, winner: &Winner) -> Result<Found<'_>, Error> {
        let lost = Error::Corrupt {
            what: "a row disappeared during a read",
        };
        match winner {
            Winner::Touched => {
                let peeked = self.touched.as_mut().and_then(|keys| keys.peek().copied());
                let Some((key, touched)) = peeked else {
                    return Err(lost);
                };
                let Some(Some((meta, value))) = touched_at(touched, self.at) else {
                    return Err(lost);
                };
                Ok(Found { key, meta, value })
            }
            Winner::Current => {
                let row = self.current.as_ref().and_then(Cursor::row);
                let Some((key, row)) = row else {
                    return Err(lost);
                };
                Found::in_current(key, row)
            }
            Winner::History(modified) => {
                let history = self.history.as_ref().ok_or(lost)?;
                let (meta, value) = history.version(*modified)?;
                let key = history.key().unwrap_or_default();
                Ok(Found { key, meta, value })
            }
            Winner::Before(newer) => {
                let history = self.history.as_ref().filter(|_| self.spent.history);
                let current = self.current.as_ref().and_then(Cursor::key);
                let key = history.and_then(HistoryCursor::key).or(current);
                let (Some(key), At::Revision(revision)) = (key, self.at) else {
                    return Err(lost);
                };
                let (meta, value) = version_at(self.view, key, newer, revision)?;
                self.value = value;
                let value = Value::Shared(&self.value);
                Ok(Found { key, meta, value })
            }
        }
    }
}

/// Visits the live keys of a range at the latest revision, until `visit` returns false.
pub fn visit(
    source: Source<'_>,
    range: &KeyRange,
    with_values: bool,
    visit: &mut impl FnMut(&Meta, &[u8]) -> bool,
) -> Result<(), Error> {
    if let RangeEnd::Single = range.end {
        if let Some((meta, value)) = source.get(&range.start)? {
            visit(&meta, &value);
        }
        return Ok(());
    }
    let mut cursor = StateCursor::new(source, range, At::Latest, Scan::List)?;
    while let Some(found) = cursor.next_live()? {
        let goes_on = match with_values {
            true => source.with_value(&found, |value| visit(&found.meta, value))?,
            false => visit(&found.meta, &[]),
        };
        if !goes_on {
            break;
        }
    }
    Ok(())
}
