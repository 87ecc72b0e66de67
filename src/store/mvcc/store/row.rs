//! Encodes and decodes the rows of `current`, `events` and `history`.
//!
//! A worked example: key `a` is put at revision 5 and again at revision 9, and deleted at 12.
//!
//! ```text
//! current  a            create 5, modified 9.0, version 2, lease 0, value; gone at 12
//! events   5.0          put a: create 5, version 1, previous 0, value
//! events   9.0          put a: create 5, version 2, previous 5, value
//! events   12.0         delete a: previous 9
//! history  (a, 9)       ended 12, create 5, sub 0, version 2, lease 0, value: see event 9.0
//! ```

use crate::mvcc::Error;
use crate::storage::varint::{Input, Malformed, put_bytes, put_i64, put_u64};
use bytes::Bytes;
use quorate_base::types::{KeyValue, LeaseId, Revision};

/// Everything about a version of a key but its value.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Meta {
    pub create: Revision,
    pub modified: Revision,
    /// The index of the change that wrote this version, within revision `modified`.
    pub sub: u32,
    pub version: i64,
    pub lease: LeaseId,
}

impl Meta {
    pub fn key_value(&self, key: Bytes, value: Bytes) -> KeyValue {
        KeyValue {
            key,
            create_revision: self.create,
            mod_revision: self.modified,
            version: self.version,
            value,
            lease: self.lease,
        }
    }
}

fn corrupt(family: &'static str) -> impl Fn(Malformed) -> Error {
    move |_| Error::Corrupt { what: family }
}

/// The value in a row of `current`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LiveValue<'r> {
    Inline(&'r [u8]),
    /// The size of a value that only its event holds. Never 0.
    Large(u32),
}

impl LiveValue<'_> {
    pub fn bytes(self) -> u64 {
        match self {
            Self::Inline(value) => value.len() as u64,
            Self::Large(bytes) => bytes.into(),
        }
    }

    pub fn is_large(self) -> bool {
        matches!(self, Self::Large(_))
    }
}

pub fn put_current(out: &mut Vec<u8>, meta: &Meta, value: LiveValue<'_>) {
    let (inline, large_bytes) = match value {
        LiveValue::Inline(value) => (value, 0),
        LiveValue::Large(bytes) => (&[][..], u64::from(bytes)),
    };
    put_i64(out, meta.create);
    put_i64(out, meta.modified);
    // The row has no flags, so a large value's size goes in the upper half of this number. Older releases leave that
    // half empty.
    put_u64(out, large_bytes << 32 | u64::from(meta.sub));
    put_i64(out, meta.version);
    put_i64(out, meta.lease);
    out.extend_from_slice(inline);
}

pub fn read_current(row: &[u8]) -> Result<(Meta, LiveValue<'_>), Error> {
    let read = || {
        let mut input = Input::new(row);
        let (create, modified, packed) = (input.i64()?, input.i64()?, input.u64()?);
        let half = |bits: u64| u32::try_from(bits & u64::from(u32::MAX)).map_err(|_| Malformed);
        let meta = Meta {
            create,
            modified,
            sub: half(packed)?,
            version: input.i64()?,
            lease: input.i64()?,
        };
        match half(packed >> 32)? {
            0 => Ok((meta, LiveValue::Inline(input.rest()))),
            bytes if input.is_empty() => Ok((meta, LiveValue::Large(bytes))),
            _ => Err(Malformed),
        }
    };
    read().map_err(corrupt("current"))
}

/// Where a superseded version's value is.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Stored<T> {
    /// In the event that wrote it.
    InEvent,
    /// In the history row, because the event may be dropped.
    Inline(T),
}

/// Encodes a `history` row. It begins with `ended` as eight big-endian bytes, so that the compaction filter can read
/// that revision directly.
pub fn put_history(out: &mut Vec<u8>, ended: Revision, meta: &Meta, value: &Stored<&[u8]>) {
    out.extend_from_slice(&ended.to_be_bytes());
    put_i64(out, meta.create);
    put_u64(out, u64::from(meta.sub));
    put_i64(out, meta.version);
    put_i64(out, meta.lease);
    match value {
        Stored::InEvent => out.push(0),
        Stored::Inline(value) => {
            out.push(1);
            out.extend_from_slice(value);
        }
    }
}

/// Decodes a `history` row. `modified` comes from the row's key.
pub fn read_history(
    modified: Revision,
    row: &[u8],
) -> Result<(Revision, Meta, Stored<&[u8]>), Error> {
    let read = || {
        let (ended, rest) = row.split_first_chunk::<8>().ok_or(Malformed)?;
        let mut input = Input::new(rest);
        let meta = Meta {
            create: input.i64()?,
            modified,
            sub: input.u32()?,
            version: input.i64()?,
            lease: input.i64()?,
        };
        let stored = match input.u8()? {
            0 => Stored::InEvent,
            1 => Stored::Inline(input.rest()),
            _ => return Err(Malformed),
        };
        Ok((i64::from_be_bytes(*ended), meta, stored))
    };
    read().map_err(corrupt("history"))
}

/// One change to one key, as delivered to watchers.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Event<B> {
    pub key: B,
    pub change: Change<B>,
    /// The revision of the version that this change replaced, or 0 if there was none.
    pub previous: Revision,
    /// The number of the user who made the change. 0 if authentication was off, or if the cluster made the change
    /// itself.
    pub author: u32,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Change<B> {
    Put {
        create: Revision,
        version: i64,
        lease: LeaseId,
        value: B,
    },
    Delete,
}

impl<B> Change<B> {
    /// The put that writes this version.
    pub(in crate::mvcc) fn of(meta: &Meta, value: B) -> Self {
        Self::Put {
            create: meta.create,
            version: meta.version,
            lease: meta.lease,
            value,
        }
    }
}

impl<B> Event<B> {
    /// The change in the number of live keys: 1, 0 or -1.
    pub fn keys_added(&self) -> i64 {
        match self.change {
            Change::Put { version: 1, .. } => 1,
            Change::Put { .. } => 0,
            Change::Delete => -1,
        }
    }
}

impl<B: AsRef<[u8]>> Event<B> {
    /// Empty for a deletion.
    pub(in crate::mvcc) fn value(&self) -> &[u8] {
        match &self.change {
            Change::Put { value, .. } => value.as_ref(),
            Change::Delete => &[],
        }
    }
}

/// A flag in an event's first byte, set if the author's number follows.
const AUTHORED: u8 = 2;

/// A flag in an event's first byte, set if [`Totals::ended`] follows the other total.
const COUNTED: u8 = 4;

/// The running totals in an event's row, from which a compaction computes how much it frees.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Totals {
    /// The size of all events ever written, including this one.
    pub events: u64,
    /// [`EndedBytes::total`](super::head::EndedBytes) before this event, if it is the first of its revision.
    pub ended: Option<u64>,
}

/// An event without flags has the same format as in the first release.
pub fn put_event<B: AsRef<[u8]>>(out: &mut Vec<u8>, event: &Event<B>, totals: Totals) {
    let is_put = matches!(event.change, Change::Put { .. });
    let kind = u8::from(is_put) | totals.ended.map_or(0, |_| COUNTED);
    if event.author == 0 {
        out.push(kind);
    } else {
        out.push(kind | AUTHORED);
        put_u64(out, event.author.into());
    }
    put_u64(out, totals.events);
    if let Some(ended) = totals.ended {
        put_u64(out, ended);
    }
    put_i64(out, event.previous);
    put_bytes(out, event.key.as_ref());
    if let Change::Put {
        create,
        version,
        lease,
        value,
    } = &event.change
    {
        put_i64(out, *create);
        put_i64(out, *version);
        put_i64(out, *lease);
        out.extend_from_slice(value.as_ref());
    }
}

pub fn read_event(row: &[u8]) -> Result<(Event<&[u8]>, Totals), Error> {
    let read = || {
        let mut input = Input::new(row);
        let kind = input.u8()?;
        let author = match kind & AUTHORED {
            0 => 0,
            _ => input.u32()?,
        };
        let totals = Totals {
            events: input.u64()?,
            ended: (kind & COUNTED != 0).then(|| input.u64()).transpose()?,
        };
        let previous = input.i64()?;
        let key = input.bytes()?;
        let change = match kind & !(AUTHORED | COUNTED) {
            0 if input.is_empty() => Change::Delete,
            1 => Change::Put {
                create: input.i64()?,
                version: input.i64()?,
                lease: input.i64()?,
                value: input.rest(),
            },
            _ => return Err(Malformed),
        };
        Ok((
            Event {
                key,
                change,
                previous,
                author,
            },
            totals,
        ))
    };
    read().map_err(corrupt("events"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    proptest! {
        #[test]
        fn version_and_event_rows_round_trip(
            create in any::<i64>(), modified in any::<i64>(), sub in any::<u32>(),
            version in any::<i64>(), lease in any::<i64>(), value in any::<Vec<u8>>(),
            key in any::<Vec<u8>>(), ended in any::<i64>(), totals in any::<(u64, Option<u64>)>(), author in 0u32..3,
        ) {
            let meta = Meta { create, modified, sub, version, lease };
            for live in [LiveValue::Inline(&value), LiveValue::Large(sub.max(1))] {
                let mut row = Vec::new();
                put_current(&mut row, &meta, live);
                prop_assert_eq!(read_current(&row).unwrap(), (meta, live));
            }
            for stored in [Stored::InEvent, Stored::Inline(&value[..])] {
                let mut row = Vec::new();
                put_history(&mut row, ended, &meta, &stored);
                prop_assert_eq!(read_history(modified, &row).unwrap(), (ended, meta, stored));
            }
            let total = Totals { events: totals.0, ended: totals.1 };
            let put = Change::Put { create, version, lease, value: &value[..] };
            for change in [put, Change::Delete] {
                let event = Event { key: &key[..], change, previous: modified, author };
                let mut row = Vec::new();
                put_event(&mut row, &event, total);
                prop_assert_eq!(read_event(&row).unwrap(), (event, total));
            }
        }

        #[test]
        fn garbage_rows_cause_no_panic(row in any::<Vec<u8>>()) {
            read_current(&row).ok();
            read_history(1, &row).ok();
            read_event(&row).ok();
        }
    }
}
