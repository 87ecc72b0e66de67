//! How far the log is archived (`src/archive/`). Every member needs to know, to keep its log and to report the lag.

use crate::mvcc::Error;
use crate::storage::varint::{Input, Malformed, put_i64, put_u64};
use crate::storage::{Batch, Family, View, keys};
use crate::types::Revision;
use bytes::BufMut;

/// One unbroken history in a bucket. The cluster ID would not do, because a restored cluster can have the same one.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Line {
    pub started_ms: u64,
    pub random: u64,
}

/// A place in the log, and a time at which it had been applied.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Point {
    pub index: u64,
    pub revision: Revision,
    pub unix_ms: u64,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Archived {
    pub line: Line,
    /// The base of the chapter that new entries go to.
    pub chapter: Point,
    /// The bucket needs only the entries after this one.
    pub sent: u64,
    /// [`Digest::changes`](crate::mvcc::hash::digest::Digest) of the newest state that can be restored. This row is not part of
    /// that digest, so an idle cluster keeps the same one. `None` until the line has a complete base.
    pub restorable: Option<u64>,
}

impl Archived {
    pub fn put(&self, out: &mut impl BufMut) {
        let Self { line, chapter, .. } = self;
        put_i64(out, chapter.revision);
        let numbers = [line.started_ms, line.random, chapter.index, chapter.unix_ms];
        for number in numbers.into_iter().chain([self.sent]) {
            put_u64(out, number);
        }
        put_u64(out, self.restorable.is_some().into());
        put_u64(out, self.restorable.unwrap_or(0));
    }

    pub fn read(input: &mut Input<'_>) -> Result<Self, Malformed> {
        let revision = input.i64()?;
        Ok(Self {
            line: Line {
                started_ms: input.u64()?,
                random: input.u64()?,
            },
            chapter: Point {
                index: input.u64()?,
                revision,
                unix_ms: input.u64()?,
            },
            sent: input.u64()?,
            restorable: (input.u64()? != 0).then_some(input.u64()?),
        })
    }

    pub(in crate::mvcc) fn row(&self) -> Vec<u8> {
        let mut row = Vec::new();
        self.put(&mut row);
        row
    }
}

pub(in crate::mvcc) fn put_change(
    before: Option<&Archived>,
    now: Option<&Archived>,
    batch: &mut Batch<'_>,
) {
    match now {
        _ if before == now => {}
        Some(now) => batch.put(Family::Meta, keys::ARCHIVED, &now.row()),
        None => batch.delete(Family::Meta, keys::ARCHIVED),
    }
}

pub(in crate::mvcc) fn read(view: &View<'_>) -> Result<Option<Archived>, Error> {
    let row = view.get(Family::Meta, keys::ARCHIVED)?;
    let archived = row.map(|row| Archived::read(&mut Input::new(&row)));
    archived.transpose().map_err(|_| Error::Corrupt {
        what: "meta/archived",
    })
}
