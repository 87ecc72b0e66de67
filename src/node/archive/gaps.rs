//! Looks for entries that were uploaded to the current chapter, but aren't in the bucket. They may have been deleted,
//! or written to a bare mount point while the share wasn't mounted. No restore gets past such a gap without a new base.

use super::archiver::Archiver;
use quorate_archive::{ArchiveLine, Point, coverage};
use quorate_base::env::tasks::TaskSet;
use std::sync::Arc;

pub(super) struct GapSearch {
    /// The last entry that a search has covered. It starts at 0, so that the first search covers the uploads of earlier
    /// leaders too.
    searched: u64,
    /// The last entry that the next search covers. It was uploaded before the previous search, because some stores list
    /// objects late.
    next_last: u64,
    /// At most one listing. It has its own task, so that a slow one delays no upload.
    task: TaskSet<Option<Outcome>>,
}

struct Outcome {
    chapter: Point,
    last: u64,
    has_gap: bool,
}

impl GapSearch {
    /// `sent` is the last entry in the bucket.
    pub(super) fn new(sent: u64) -> Self {
        Self {
            searched: 0,
            next_last: sent,
            task: TaskSet::new(),
        }
    }

    /// Starts a search, unless one is still running or there are no new entries.
    pub(super) fn start(
        &mut self,
        archiver: &Arc<Archiver>,
        (line, chapter): (ArchiveLine, Point),
        sent: u64,
    ) {
        let first = self.searched.max(chapter.index) + 1;
        let last = std::mem::replace(&mut self.next_last, sent);
        if first > last || !self.task.is_empty() {
            return;
        }
        let archiver = archiver.clone();
        self.task.spawn(async move {
            // If the listing fails, the next search covers these entries too.
            let names = archiver.bucket.logs(line, chapter, first).await.ok()?;
            Some(Outcome {
                chapter,
                last,
                has_gap: !coverage::holds(names, first, last),
            })
        });
    }

    /// Waits for the running search, and returns its chapter if that has a gap. Safe to cancel.
    pub(super) async fn found(&mut self) -> Option<Point> {
        let outcome = self.task.join_next().await?.ok()??;
        self.searched = outcome.last;
        outcome.has_gap.then_some(outcome.chapter)
    }
}
