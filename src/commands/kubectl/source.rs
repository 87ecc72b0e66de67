//! A source of history: a snapshot file or a live server. Each one has a contiguous range of revisions.

use super::file::SnapshotFile;
use super::history::Versions;
use super::live::Live;
use crate::kubernetes::Selection;
use crate::kubernetes::location::NAMESPACES;
use quorate_base::types::Revision;
use quorate_ctl::outcome::Failure;
use quorate_store::history::{Ancestry, ancestry};
use std::collections::BTreeMap;
use std::ops::RangeInclusive;

pub(super) struct Source<'s> {
    /// The name shown to the user.
    pub(super) name: String,
    pub(super) oldest: Revision,
    pub(super) newest: Revision,
    pub(super) store: Store<'s>,
}

pub(super) enum Store<'s> {
    Live(Live<'s>),
    File(SnapshotFile),
}

impl<'s> Source<'s> {
    pub(super) fn new(name: String, revisions: RangeInclusive<Revision>, store: Store<'s>) -> Self {
        let (oldest, newest) = revisions.into_inner();
        Self {
            name,
            oldest,
            newest,
            store,
        }
    }

    /// Whether anything shows that this source doesn't continue `earlier`.
    pub(super) async fn contradicts(&self, earlier: &Self) -> Result<bool, Failure> {
        if earlier.newest > self.newest {
            return Ok(true);
        }
        // Only a live cluster tells what it was restored from.
        if let (Store::File(file), Store::Live(live)) = (&earlier.store, &self.store)
            && let Some(lineage) = live.lineage().await?
            && ancestry(&file.lineage, &lineage) == Ancestry::Foreign
        {
            return Ok(true);
        }
        // Every cluster creates some namespaces at its start, with random UIDs, and hardly ever changes them.
        let namespaces = Selection::folder(NAMESPACES);
        let then = earlier.state(&namespaces, earlier.newest).await?;
        let then = BTreeMap::from_iter(
            then.into_iter()
                .map(|(at, it)| (at, (it.revision, it.value))),
        );
        let now = self.state(&namespaces, self.newest).await?.into_iter();
        let mut unchanged = now.filter(|(_, it)| it.revision <= earlier.newest);
        Ok(unchanged.any(|(at, it)| then.get(&at) != Some(&(it.revision, it.value))))
    }

    /// The selected objects that existed at a revision.
    pub(super) async fn state(
        &self,
        selection: &Selection,
        at: Revision,
    ) -> Result<Versions, Failure> {
        match &self.store {
            Store::Live(live) => live.state(selection, at).await,
            Store::File(file) => file.state(selection, at),
        }
    }

    pub(super) async fn changes(
        &self,
        selection: &Selection,
        after: Revision,
        until: Revision,
    ) -> Result<Versions, Failure> {
        match &self.store {
            _ if after == until => Ok(Vec::new()),
            Store::Live(live) => live.changes(selection, after, until).await,
            Store::File(file) => file.changes(selection, after, until),
        }
    }
}
