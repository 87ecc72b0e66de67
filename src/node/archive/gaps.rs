//! Looks for entries that were uploaded, but aren't in the bucket. They may have been deleted, or written to a bare
//! mount point while the share wasn't mounted. No restore gets past such a gap without a new base.
//!
//! A *lookup* follows each upload, and checks that the object before it is still there. An idle leader looks up its
//! newest object instead. A *search* lists the whole chapter, so it also finds older gaps. Both have their own task, so
//! that a slow one delays no upload.

use super::archiver::{Archiver, RETRY_PAUSE};
use futures_util::{StreamExt, TryStreamExt, stream};
use quorate_archive::{ArchiveLine, BucketError, LogName, Point, coverage};
use quorate_base::env::tasks::TaskSet;
use std::future::pending;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{Instant, sleep_until};

/// A leader that is catching up can upload several objects during one lookup.
const LOOKUPS_MAX: usize = 8;
/// In a directory, a search follows an upload unless the last one was more recent than this, per object that it listed.
const SEARCH_PAUSE_PER_OBJECT: Duration = Duration::from_millis(10);

pub(super) enum Found {
    /// The objects that were looked up are there.
    Objects,
    /// This chapter has a gap.
    Gap(Point),
    Error(BucketError),
}

pub(super) struct Gaps {
    archiver: Arc<Archiver>,
    /// The objects that haven't been seen since the upload after them, oldest first. So the newest is always here.
    unseen: Vec<LogName>,
    lookup_due: Instant,
    /// Yields how many objects it has looked up, and the chapter of the last missing one.
    lookup: TaskSet<Result<(usize, Option<Point>), BucketError>>,
    /// The last entry that was uploaded before the previous search. A search of a bucket covers no later entries,
    /// because some stores list objects late.
    listable: u64,
    has_unsearched: bool,
    search_allowed: Instant,
    /// Yields how many objects it has listed, and their chapter if it has a gap.
    search: TaskSet<Result<(usize, Option<Point>), BucketError>>,
}

impl Gaps {
    /// `newest` is the last object in the bucket.
    pub(super) fn new(archiver: Arc<Archiver>, newest: Option<LogName>) -> Self {
        Self {
            unseen: Vec::from_iter(newest),
            lookup_due: Instant::now() + archiver.check_pause(),
            lookup: TaskSet::new(),
            listable: newest.map_or(0, |it| it.end.index),
            has_unsearched: true,
            search_allowed: Instant::now(),
            search: TaskSet::new(),
            archiver,
        }
    }

    pub(super) fn note_upload(&mut self, name: LogName) {
        self.unseen.push(name);
        (self.lookup_due, self.has_unsearched) = (Instant::now(), true);
    }

    /// A chapter that has just got its base needs no search until the next upload.
    pub(super) fn note_base(&mut self) {
        self.has_unsearched = false;
    }

    /// Whether every upload is known to continue the one before it.
    pub(super) fn are_uploads_checked(&self) -> bool {
        self.unseen.len() <= 1
    }

    /// Whether to search ahead of schedule. Only a directory is searched that often, because its listings are free.
    pub(super) fn wants_search(&self) -> bool {
        self.archiver.is_directory()
            && self.has_unsearched
            && self.search.is_empty()
            && Instant::now() >= self.search_allowed
    }

    /// Starts a search of the entries up to `sent`, unless one is still running.
    pub(super) fn search(&mut self, line: ArchiveLine, chapter: Point, sent: u64) {
        if !self.search.is_empty() {
            return;
        }
        let (archiver, first) = (self.archiver.clone(), chapter.index + 1);
        let listable = std::mem::replace(&mut self.listable, sent);
        let last = match archiver.is_directory() {
            true => sent,
            false => listable,
        };
        self.has_unsearched = false;
        if first <= last {
            self.search.spawn(async move {
                let names = archiver.bucket.logs(line, chapter, first).await?;
                let count = names.len();
                let has_gap = !coverage::holds(names, first, last);
                Ok((count, has_gap.then_some(chapter)))
            });
        }
    }

    /// Waits for the next result, and starts lookups when they are due. Safe to cancel.
    pub(super) async fn next(&mut self, line: ArchiveLine) -> Found {
        loop {
            if self.lookup.is_empty() && Instant::now() >= self.lookup_due {
                self.look_up(line);
            }
            let can_look_up = self.lookup.is_empty() && !self.unseen.is_empty();
            tokio::select! {
                biased;
                Some(Ok(searched)) = self.search.join_next() => match searched {
                    Ok((_, Some(chapter))) => return Found::Gap(chapter),
                    Ok((count, None)) => {
                        let count = u32::try_from(count).unwrap_or(u32::MAX);
                        self.search_allowed = Instant::now() + SEARCH_PAUSE_PER_OBJECT * count;
                    }
                    Err(error) => return Found::Error(error),
                },
                Some(Ok(looked_up)) = self.lookup.join_next() => return self.conclude(looked_up),
                () = sleep_until(self.lookup_due), if can_look_up => {}
                else => pending().await,
            }
        }
    }

    fn look_up(&mut self, line: ArchiveLine) {
        let names = match &self.unseen[..] {
            [] => return,
            [newest] => vec![*newest],
            [earlier @ .., _] => earlier.to_vec(),
        };
        // The newest object is looked up again after the next upload.
        let (archiver, count) = (self.archiver.clone(), self.unseen.len() - 1);
        self.lookup_due = Instant::now() + archiver.check_pause();
        self.lookup.spawn(async move {
            let bucket = &archiver.bucket;
            let look_up = |name: LogName| async move {
                let found = bucket.head(&name.path(line)).await?;
                Ok::<_, BucketError>(found.is_none().then_some(name.chapter))
            };
            let missing = stream::iter(names).map(look_up).buffered(LOOKUPS_MAX);
            let missing: Vec<_> = missing.try_collect().await?;
            Ok((count, missing.into_iter().flatten().max()))
        });
    }

    fn conclude(&mut self, looked_up: Result<(usize, Option<Point>), BucketError>) -> Found {
        match looked_up {
            Ok((count, gap)) => {
                self.unseen.drain(..count);
                gap.map_or(Found::Objects, Found::Gap)
            }
            Err(error) => {
                self.lookup_due = self.lookup_due.min(Instant::now() + RETRY_PAUSE);
                Found::Error(error)
            }
        }
    }
}
