//! What this member has applied that the archive might lack.
//!
//! Every member keeps these notes. A follower's give the times of the entries that it must send if it becomes the leader. They
//! also give the lag without asking the leader, whose task could be hanging, or missing.

use crate::archive::{CLOCK_SLACK_MS, Point, object};
use crate::mvcc::hash::digest::Mark;
use crate::node::replica::Replica;
use parking_lot::Mutex;
use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{Instant, sleep};

const NOTE_INTERVAL: Duration = Duration::from_secs(1);
/// Two days of notes, and the marks of a full log.
const KEPT_MAX: usize = 200_000;

pub struct ArchiveMonitor {
    replica: Arc<Replica>,
    /// Whether this member has `--archive URL`.
    is_wanted: bool,
    known: Mutex<Known>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ArchiveStatus {
    /// The age of the oldest change that is not known to be restorable.
    pub behind: Duration,
    /// When the last successful proof of the current line ran, in milliseconds since 1970.
    pub proven_ms: Option<u64>,
    /// Whether a later proof found the archive damaged.
    pub has_failed_proof: bool,
    /// The oldest moment that can be restored.
    pub oldest_ms: Option<u64>,
    /// Why this member's last request to the bucket failed.
    pub error: Option<String>,
    /// Whether this member has the flag. Without it, it knows only `behind`.
    pub is_configured: bool,
}

#[derive(Default)]
struct Known {
    notes: VecDeque<Note>,
    marks: VecDeque<object::Mark>,
    /// What the archive's task found out.
    status: ArchiveStatus,
    /// Small objects can get through while bases don't, so their success must not clear this.
    base_error: Option<String>,
}

#[derive(Clone, Copy)]
pub(super) struct Note {
    pub(super) point: Point,
    /// The state's digest of changes.
    pub(super) changes: u64,
    taken: Instant,
}

impl ArchiveMonitor {
    pub(super) fn new(replica: Arc<Replica>, is_wanted: bool) -> Self {
        Self {
            replica,
            is_wanted,
            known: Mutex::default(),
        }
    }

    /// `None` if neither this member nor the cluster has an archive.
    pub fn status(&self) -> Option<ArchiveStatus> {
        // Otherwise a change of the last second would show as no lag at all.
        self.take_note();
        let archived = self.replica.store().archived();
        let restorable = archived.and_then(|archived| archived.restorable);
        let sent = archived.filter(|_| restorable.is_some()).map(|it| it.sent);
        let known = self.known.lock();
        let is_missing =
            |note: &&Note| Some(note.point.index) > sent && Some(note.changes) != restorable;
        let base_error = known
            .base_error
            .clone()
            .filter(|_| self.replica.is_leader());
        let oldest = known.notes.iter().find(is_missing);
        (self.is_wanted || archived.is_some()).then(|| ArchiveStatus {
            behind: oldest.map_or(Duration::ZERO, |note| note.taken.elapsed()),
            is_configured: self.is_wanted,
            error: known.status.error.clone().or(base_error),
            ..known.status.clone()
        })
    }

    pub(super) fn update(&self, change: impl FnOnce(&mut ArchiveStatus)) {
        change(&mut self.known.lock().status);
    }

    pub(super) fn set_base_error(&self, error: Option<String>) {
        self.known.lock().base_error = error;
    }

    /// Runs until it is dropped.
    pub(super) async fn run(&self) {
        loop {
            self.take_note();
            sleep(NOTE_INTERVAL).await;
        }
    }

    /// Returns the index of the last applied entry.
    pub(super) fn take_note(&self) -> u64 {
        let store = self.replica.store();
        let mut known = self.known.lock();
        let Known { notes, marks, .. } = &mut *known;
        let (head, archived) = (store.head(), store.archived());
        let index = head.applied.map_or(0, |applied| applied.index);
        if !self.is_wanted && archived.is_none() {
            *known = Known::default();
            return index;
        }
        if notes.back().is_none_or(|last| last.point.index < index) {
            notes.push_back(Note {
                point: Point {
                    index,
                    revision: head.revision,
                    unix_ms: self.replica.unix_ms(),
                },
                changes: head.digest.changes,
                taken: Instant::now(),
            });
            let newest = marks.back().map_or(0, |mark| mark.index);
            let earlier = store
                .marks()
                .into_iter()
                .filter(|mark| (newest + 1..index).contains(&mark.at.index));
            marks.extend(earlier.chain(Mark::of(&head)).map(|mark| object::Mark {
                index: mark.at.index,
                hash: mark.hash,
            }));
        }
        if let Some(archived) = archived.filter(|it| it.restorable.is_some()) {
            notes.drain(..notes.partition_point(|note| note.point.index <= archived.sent));
            marks.drain(..marks.partition_point(|mark| mark.index <= archived.sent));
        }
        // The oldest note stays, because it gives the lag.
        if notes.len() > KEPT_MAX {
            notes.remove(1);
        }
        marks.drain(..marks.len().saturating_sub(KEPT_MAX));
        index
    }

    /// The notes and marks of the entries after `sent`, up to `last`. They end early where the clock was set back, so that the
    /// names of objects show the jump. The first value is the last entry that they cover.
    pub(super) fn between(
        &self,
        sent: Point,
        mut last: u64,
    ) -> (u64, Vec<Note>, Vec<object::Mark>) {
        let known = self.known.lock();
        let start = known
            .notes
            .partition_point(|note| note.point.index <= sent.index);
        let mut notes: Vec<Note> = Vec::new();
        for note in known.notes.range(start..) {
            let previous = notes.last().map(|previous| previous.point);
            if note.point.index > last {
                break;
            }
            if note.point.unix_ms + CLOCK_SLACK_MS < previous.unwrap_or(sent).unix_ms {
                last = previous.unwrap_or(note.point).index;
                notes.extend(previous.is_none().then_some(*note));
                break;
            }
            notes.push(*note);
        }
        let until = |index| known.marks.partition_point(|mark| mark.index <= index);
        let marks = known
            .marks
            .range(until(sent.index)..until(last.max(sent.index)));
        (last, notes, marks.copied().collect())
    }
}
