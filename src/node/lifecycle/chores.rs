//! The checks that are set up with consensus, and that the [table of checks](crate::upkeep) runs.

use super::dir_watch::{DirWatch, Loss, LostFiles, LostSnapshot};
use super::scrub::Scrubber;
use crate::membership::Admission;
use crate::schedule::{Check, Facts};
use quorate_base::env::{Disk, Worker};
use quorate_base::layout::Layout;
use quorate_base::types::Position;
use quorate_directory::{commit_mark, own_history};
use quorate_raft::Consensus;
use quorate_store::history::History;
use std::path::PathBuf;
use std::sync::{Arc, Weak};
use std::time::Duration;
use tokio::sync::mpsc;

#[derive(Clone)]
pub(crate) struct Chores {
    pub(crate) scrubber: Scrubber,
    pub(crate) commit_notes: CommitNotes,
    pub(crate) admission: Arc<Admission>,
    pub(super) directory: Option<DirWatch>,
    /// Stops the member.
    pub(super) lost: mpsc::Sender<Loss>,
}

impl Chores {
    /// `None` for a disk that no other program can change.
    pub(crate) fn lost_files(&self) -> Option<(LostFiles<'_>, LostSnapshot<'_>)> {
        let (watch, lost) = (self.directory.as_ref()?, &self.lost);
        let (worker, snapshots) = (&self.commit_notes.worker, &self.scrubber.snapshots);
        Some((
            LostFiles {
                watch,
                worker,
                lost,
            },
            LostSnapshot {
                watch,
                snapshots,
                lost,
            },
        ))
    }
}

/// Keeps the files up to date that tell the next start what was committed.
#[derive(Clone)]
pub(crate) struct CommitNotes {
    pub(super) consensus: Consensus,
    pub(super) disk: Arc<dyn Disk>,
    pub(super) member_dir: PathBuf,
    pub(super) worker: Worker,
    pub(super) marked: Option<Position>,
    pub(super) written: Option<History>,
    /// Alive until the last write has ended.
    pub(super) writing: Weak<()>,
}

impl Check for CommitNotes {
    async fn check(&mut self, _: &Facts) {
        let applied = self.consensus.store().load().applied();
        let is_due = applied != self.marked && self.writing.strong_count() == 0;
        let Some(position) = applied.filter(|_| is_due) else {
            return;
        };
        self.marked = applied;
        let last_run = |it: &History| it.lineage.runs.last().copied();
        let history = Some(self.consensus.history())
            .filter(|it| last_run(it) != self.written.as_ref().and_then(last_run));
        if history.is_some() {
            self.written.clone_from(&history);
        }
        let (disk, dir) = (self.disk.clone(), self.member_dir.clone());
        let writing = Arc::new(());
        self.writing = Arc::downgrade(&writing);
        // Waiting for the write would wake Raft's loop once more, which costs as much as the write.
        self.worker.post(move || {
            let _writing = writing;
            let marked = commit_mark::write(&*disk, &dir.join(Layout::Committed), position);
            let write_history = |it| own_history::write(&*disk, &dir.join(Layout::History), it);
            if let Err(error) = marked.and(history.as_ref().map_or(Ok(()), write_history)) {
                tracing::debug!(%error, "cannot write the commit mark or the history file");
            }
        });
    }

    fn patience(&self) -> Duration {
        match self.consensus.store().load().applied() == self.marked {
            true => Duration::MAX,
            false => Duration::ZERO,
        }
    }
}
