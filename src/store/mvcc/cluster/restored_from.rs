//! The place in an archive that this cluster's initial state was restored from. The leader needs it when it starts a
//! timeline (`src/companions/archive/origin.rs`).
//!
//! Only a restore writes this row, and no hash covers it, so members that don't know it still agree with those that do.
//! It is part of the state so that it also reaches members that join later.

use super::archived::{self, ArchiveLine};
use crate::mvcc::{Error, Head, Store};
use crate::storage::varint::{Input, Malformed, put_i64, put_u64};
use crate::storage::{Family, View, keys};
use quorate_base::canary::{Canary, planted};
use quorate_base::types::Revision;

#[derive(Clone, Copy, Debug, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub struct RestoredFrom {
    pub line: ArchiveLine,
    /// The last restored entry. `None` if the restore stopped at a revision, which can be in the middle of an entry.
    pub entry: Option<u64>,
    pub revision: Revision,
}

impl RestoredFrom {
    /// The place in the archive to record when a backup becomes a new cluster.
    ///
    /// If the backup's cluster had an archive, that is the backup's own position in the timeline. Otherwise the backup
    /// keeps the `RestoredFrom` that it already has, if any.
    pub(super) fn of_backup(view: &View<'_>, head: &Head) -> Result<Option<Self>, Error> {
        let Some(archived) = archived::read(view)? else {
            return Self::read(view);
        };
        Ok(Some(Self {
            line: archived.line,
            entry: head.applied.map(|applied| applied.index),
            revision: head.revision,
        }))
    }

    pub fn of(store: &Store) -> Result<Option<Self>, Error> {
        Self::read(&store.engine.latest())
    }

    /// Records `self` in a state that was rebuilt from the archive. Flush the store afterward.
    ///
    /// This also drops the state's record of the archive's progress. In a state from the very start of a timeline, that
    /// record still names the previous timeline.
    pub fn save(self, store: &Store) -> Result<(), Error> {
        let mut batch = store.engine.batch();
        if !planted(Canary::ArchiveLineReused) {
            batch.delete(Family::Meta, keys::ARCHIVED);
        }
        batch.put(Family::Meta, keys::RESTORED_FROM, &self.row());
        store.engine.write(batch)?;
        Ok(())
    }

    pub(super) fn row(self) -> Vec<u8> {
        let mut row = Vec::new();
        put_i64(&mut row, self.revision);
        let (has_entry, entry) = (self.entry.is_some().into(), self.entry.unwrap_or(0));
        for number in [self.line.started_ms, self.line.random, has_entry, entry] {
            put_u64(&mut row, number);
        }
        row
    }

    fn read(view: &View<'_>) -> Result<Option<Self>, Error> {
        let row = view.get(Family::Meta, keys::RESTORED_FROM)?;
        let source = row.map(|row| Self::parse(&mut Input::new(&row)));
        source.transpose().map_err(|_| Error::Corrupt {
            what: "meta/archived-from",
        })
    }

    fn parse(input: &mut Input<'_>) -> Result<Self, Malformed> {
        Ok(Self {
            revision: input.i64()?,
            line: ArchiveLine {
                started_ms: input.u64()?,
                random: input.u64()?,
            },
            entry: (input.u64()? != 0).then_some(input.u64()?),
        })
    }
}
