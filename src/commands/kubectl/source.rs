//! A source of history: a snapshot file or a live server. Each one has a contiguous range of revisions.

use super::file::SnapshotFile;
use super::history::Versions;
use super::live::Live;
use crate::kubernetes::Selection;
use quorate_base::types::Revision;
use quorate_ctl::outcome::Failure;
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
