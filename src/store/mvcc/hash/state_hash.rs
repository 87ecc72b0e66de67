//! A hash of the logical state. Barring collisions, it is equal on two members if and only if they applied the same
//! log, regardless of what their engines flushed, compacted or dropped.
//!
//! Rows are hashed individually and summed, so order does not matter. Anything that can be on one member's disk but not
//! on another's is left out: events below the compacted revision, versions superseded at or before it, and whether and
//! how a version is stored in `history`.

use super::hash_kv::Abandoned;
use crate::mvcc::Error;
use crate::mvcc::ReadView;
use crate::mvcc::auth;
use crate::mvcc::read::history::superseded;
use crate::mvcc::read::state_cursor::Found;
use crate::mvcc::store::row::{LiveValue, put_current, read_event};
use crate::storage::varint::put_bytes;
use crate::storage::{Bounds, Family, Scan, keys};
use xxhash_rust::xxh3::xxh3_128;

/// Receives a row's tag and parts. Returns false to stop.
pub(in crate::mvcc) type Emit<'e> = dyn FnMut(u8, &[&[u8]]) -> bool + 'e;

pub fn state_hash(view: &ReadView<'_>) -> Result<[u8; 16], Error> {
    let mut sum = 0u128;
    logical_rows(view, |row| sum = sum.wrapping_add(xxh3_128(row)))?;
    Ok(sum.to_be_bytes())
}

/// Like [`state_hash`], but returns `None` if it is abandoned.
pub fn state_hash_unless(
    view: &ReadView<'_>,
    abandoned: &Abandoned,
) -> Result<Option<[u8; 16]>, Error> {
    let mut sum = 0u128;
    let finished = walk(view, &mut |row| {
        sum = sum.wrapping_add(xxh3_128(row));
        !abandoned.is_set()
    })?;
    Ok(finished.then(|| sum.to_be_bytes()))
}

/// Visits every row of the logical state, tagged with its kind.
pub fn logical_rows(view: &ReadView<'_>, mut visit: impl FnMut(&[u8])) -> Result<(), Error> {
    walk(view, &mut |row| {
        visit(row);
        true
    })?;
    Ok(())
}

/// Returns false if `visit` stopped the walk.
fn walk(view: &ReadView<'_>, visit: &mut dyn FnMut(&[u8]) -> bool) -> Result<bool, Error> {
    let compacted = view.compacted();
    let mut row = Vec::new();
    let mut emit = |tag: u8, parts: &[&[u8]]| {
        row.clear();
        row.push(tag);
        for part in parts {
            put_bytes(&mut row, part);
        }
        visit(&row)
    };

    let mut head = view.head().clone();
    // The applied log position is not part of the logical state, because blank entries advance it without changing
    // anything.
    head.applied = None;
    emit(b'm', &[&head.encode()]);
    let members = &view.published().members;
    members.each(|key, row| {
        emit(b'n', &[key, row]);
    });

    view.published().alarms.hash(&mut emit);
    if let Some(version) = &view.published().downgrade {
        emit(b'd', &[version.as_bytes()]);
    }

    if let Some(archived) = &view.published().archived {
        emit(b'A', &[&archived.row()]);
    }

    for quota in view.quotas().iter() {
        emit(b'q', &[&quota.row()]);
    }

    let (rows, source) = (view.rows(), view.source());
    auth::rows::each(rows, &mut |key, row| {
        emit(b'r', &[key, row]);
    })?;
    for (key, waiter) in view.waiters()? {
        emit(b'w', &[&key, &waiter.row()]);
    }
    let mut current = rows.cursor(Family::Current, Bounds::default(), Scan::Bulk)?;
    while let Some((key, value)) = current.row() {
        let found = Found::in_current(key, value)?;
        let goes_on = match found.is_large() {
            true => source.with_value(&found, |large| emit(b'c', &[key, value, large]))?,
            false => emit(b'c', &[key, value]),
        };
        if !goes_on {
            return Ok(false);
        }
        current.advance()?;
    }

    let mut leases = rows.cursor(Family::Lease, Bounds::default(), Scan::Bulk)?;
    while let Some((key, value)) = leases.row() {
        if !emit(b'l', &[key, value]) {
            return Ok(false);
        }
        leases.advance()?;
    }

    let lower = keys::event(compacted.max(0), 0).to_vec();
    let mut numbers = Vec::new();
    let mut events = rows.cursor(Family::Events, Bounds { lower, upper: None }, Scan::Bulk)?;
    while let Some((key, value)) = events.row() {
        if !emit(b'e', &[key, value]) {
            return Ok(false);
        }
        let (event, _) = read_event(value)?;
        let ended_since = keys::split_event(key).is_some_and(|(main, _)| main > compacted);
        // Versions written at or after the compacted revision are already covered by their events.
        if ended_since && (1..compacted).contains(&event.previous) {
            let goes_on = superseded(&source, event.key, event.previous, |meta, value| {
                numbers.clear();
                put_current(&mut numbers, meta, LiveValue::Inline(&[]));
                emit(b'v', &[event.key, &numbers, value])
            });
            if !goes_on? {
                return Ok(false);
            }
        }
        events.advance()?;
    }
    Ok(true)
}
