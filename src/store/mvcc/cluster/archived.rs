//! How far the log is archived (`src/companions/archive/`). Every member needs this, to keep the log entries that aren't
//! archived yet and to report the archive's lag.

use crate::mvcc::Error;
use crate::storage::varint::{Input, Malformed, put_i64, put_u64};
use crate::storage::{Batch, Family, View, keys};
use bytes::BufMut;
use quorate_base::types::Revision;

/// Identifies a timeline: one unbroken history in a bucket. The cluster ID can't serve this purpose, because a restored
/// cluster can have the same ID as the original.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct ArchiveLine {
    pub started_ms: u64,
    pub random: u64,
}

/// A log position, and a time by which it had been applied.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Point {
    pub index: u64,
    pub revision: Revision,
    pub unix_ms: u64,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Archived {
    pub line: ArchiveLine,
    /// The position of the base backup that starts the current chapter. New entries are archived in that chapter.
    pub chapter: Point,
    /// Only the log entries after this index still have to be uploaded.
    pub sent: u64,
    /// [`Digest::changes`](crate::mvcc::hash::digest::Digest) of the newest state that can be restored. `None` until
    /// the timeline has a complete base.
    ///
    /// The digest doesn't cover this row, so recording the archive's progress doesn't change an idle cluster's digest.
    pub restorable: Option<u64>,
    /// Whether every upload must be encrypted. It stays set until the archive is ended.
    pub is_encrypted: bool,
}

/// The flags in the encoding.
const RESTORABLE: u64 = 1;
const ENCRYPTED: u64 = 2;

impl Archived {
    pub fn put(&self, out: &mut impl BufMut) {
        let Self { line, chapter, .. } = self;
        put_i64(out, chapter.revision);
        let numbers = [line.started_ms, line.random, chapter.index, chapter.unix_ms];
        for number in numbers.into_iter().chain([self.sent]) {
            put_u64(out, number);
        }
        let restorable = self.restorable.map_or(0, |_| RESTORABLE);
        let encrypted = if self.is_encrypted { ENCRYPTED } else { 0 };
        put_u64(out, restorable | encrypted);
        put_u64(out, self.restorable.unwrap_or(0));
    }

    pub fn read(input: &mut Input<'_>) -> Result<Self, Malformed> {
        let revision = input.i64()?;
        let line = ArchiveLine {
            started_ms: input.u64()?,
            random: input.u64()?,
        };
        let chapter = Point {
            index: input.u64()?,
            revision,
            unix_ms: input.u64()?,
        };
        let (sent, flags, changes) = (input.u64()?, input.u64()?, input.u64()?);
        if flags & !(RESTORABLE | ENCRYPTED) != 0 {
            return Err(Malformed);
        }
        Ok(Self {
            line,
            chapter,
            sent,
            restorable: (flags & RESTORABLE != 0).then_some(changes),
            is_encrypted: flags & ENCRYPTED != 0,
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

#[cfg(test)]
mod tests {
    use super::*;
    use crate::mvcc::Writer;
    use crate::mvcc::store::StoreOptions;
    use crate::storage::EngineOptions;
    use quorate_base::types::Position;

    fn progress(restorable: Option<u64>, is_encrypted: bool) -> Archived {
        Archived {
            line: ArchiveLine {
                started_ms: 2,
                random: 3,
            },
            chapter: Point {
                index: 4,
                revision: 1,
                unix_ms: 5,
            },
            sent: 6,
            restorable,
            is_encrypted,
        }
    }

    /// The first two rows are what level 8 writes.
    #[test]
    fn rows_of_every_level_keep_their_encoding() {
        for (row, archived) in [
            ([2, 2, 3, 4, 5, 6, 0, 0], progress(None, false)),
            ([2, 2, 3, 4, 5, 6, 1, 7], progress(Some(7), false)),
            ([2, 2, 3, 4, 5, 6, 2, 0], progress(None, true)),
            ([2, 2, 3, 4, 5, 6, 3, 7], progress(Some(7), true)),
        ] {
            assert_eq!(archived.row(), row);
            assert_eq!(Archived::read(&mut Input::new(&row)), Ok(archived));
        }
        let unknown_flag = [2, 2, 3, 4, 5, 6, 4, 0];
        let found = Archived::read(&mut Input::new(&unknown_flag));
        assert_eq!(found, Err(Malformed));
    }

    #[test]
    fn encryption_needs_its_level_and_ends_only_with_the_archive() {
        let dir = tempfile::tempdir().unwrap();
        let options = StoreOptions {
            engine: EngineOptions::small(),
            ..StoreOptions::default()
        };
        let (plain, encrypted) = (Some(progress(None, false)), Some(progress(None, true)));
        let mut other_timeline = progress(None, false);
        other_timeline.line.random += 1;
        let (old, new) = (8, 9);
        let steps = [
            (old, plain, plain),
            (old, encrypted, plain),
            (new, encrypted, encrypted),
            (new, plain, encrypted),
            (new, Some(other_timeline), encrypted),
            (new, None, None),
            (new, plain, plain),
        ];
        for (index, (level, announced, expected)) in (1..).zip(steps) {
            // Reopen the store at each step, because the rule must survive a restart.
            let mut writer = Writer::open(dir.path(), &options).unwrap();
            let mut txn = writer.begin();
            txn.begin_entry(Position { term: 1, index }).unwrap();
            txn.raise_level(level).unwrap();
            txn.set_archived(1, announced);
            txn.finish_command();
            txn.commit().unwrap();
            writer.store().flush().unwrap();
            assert_eq!(writer.store().archived(), expected, "step {index}");
        }
    }
}
