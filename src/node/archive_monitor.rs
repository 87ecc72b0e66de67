//! Tracks the entries that this member has applied and the archive might lack.
//!
//! Every member records when it applied these entries. A follower needs the timestamps because it must upload the
//! entries if it becomes the leader. The records also give the archive's lag without asking the leader, whose archive
//! task could be hung or missing.

use crate::replica::Replica;
use parking_lot::Mutex;
use quorate_archive::{CLOCK_SLACK_MS, Point, object};
use quorate_store::mvcc::hash::digest::Mark;
use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;

/// Enough for two days of timestamp records, and for the digest samples (`marks`) of a full log.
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
    /// Whether the timeline waits for a base, other than its first, without which the newest moment can't be restored.
    pub needs_base: bool,
    /// This member's `--archive-interval`, or zero without `--archive URL`.
    pub interval: Duration,
    /// Whether this member's last requests to the bucket succeeded, and it has no problem with its key.
    pub is_reachable: bool,
    /// How long this member's checks of the bucket have been failing.
    pub unreachable_for: Duration,
    /// When the current timeline was last verified successfully, in milliseconds since 1970.
    pub proven_ms: Option<u64>,
    /// Whether a later verification found the archive damaged.
    pub has_failed_proof: bool,
    /// The oldest moment that can be restored.
    pub oldest_ms: Option<u64>,
    /// Why this member's last request to the bucket failed, or else `key_error`.
    pub error: Option<String>,
    /// Why this member's key file is unusable, or a message that the archive is encrypted and the member has no key
    /// file.
    pub key_error: Option<String>,
    /// Whether the cluster has turned encryption on.
    pub is_encrypted: bool,
    /// Whether this member has `--archive URL`. If not, only `behind`, `needs_base` and `is_encrypted` are meaningful.
    pub is_configured: bool,
}

#[derive(Default)]
struct Known {
    notes: VecDeque<Note>,
    marks: VecDeque<object::Mark>,
    /// The status reported by the archive task.
    status: ArchiveStatus,
    is_checked: bool,
    /// Since when this member's checks of the bucket have been failing, and why the last one did.
    check_error: Option<(Instant, String)>,
    /// Why this member's last request as the leader failed. A successful check doesn't clear it, because a check only
    /// reads.
    upload_error: Option<String>,
    /// Why the last base backup upload failed. It is kept separately because small log objects can succeed while large
    /// base backups fail, and their success must not clear this error.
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
        // Record the applied position first. Otherwise a change made within the last second would not count as lag.
        self.take_note();
        let archived = self.replica.store().archived();
        let restorable = archived.and_then(|archived| archived.restorable);
        let sent = archived.filter(|_| restorable.is_some()).map(|it| it.sent);
        let known = self.known.lock();
        let is_missing =
            |note: &&Note| Some(note.point.index) > sent && Some(note.changes) != restorable;
        let failed_check = known.check_error.as_ref();
        let errors = [
            known.upload_error.as_ref(),
            failed_check.map(|it| &it.1),
            known.base_error.as_ref(),
            known.status.key_error.as_ref(),
        ];
        let error = errors.into_iter().flatten().next().cloned();
        // A timeline is named after the time of its first chapter.
        let is_past_first = archived.is_some_and(|it| it.chapter.unix_ms != it.line.started_ms);
        let oldest = known.notes.iter().find(is_missing);
        (self.is_wanted || archived.is_some()).then(|| ArchiveStatus {
            behind: oldest.map_or(Duration::ZERO, |note| note.taken.elapsed()),
            is_configured: self.is_wanted,
            is_encrypted: archived.is_some_and(|it| it.is_encrypted),
            needs_base: restorable.is_none() && is_past_first,
            is_reachable: known.is_checked && error.is_none(),
            unreachable_for: failed_check.map_or(Duration::ZERO, |it| it.0.elapsed()),
            error,
            ..known.status.clone()
        })
    }

    pub(super) fn update(&self, change: impl FnOnce(&mut ArchiveStatus)) {
        change(&mut self.known.lock().status);
    }

    /// Returns whether the previous check had failed.
    pub(super) fn set_check_error(&self, error: Option<String>) -> bool {
        let mut known = self.known.lock();
        let since = known.check_error.take().map(|it| it.0);
        known.check_error = error.map(|error| (since.unwrap_or_else(Instant::now), error));
        known.is_checked = true;
        since.is_some()
    }

    /// Returns whether the previous request had failed.
    pub(super) fn set_upload_error(&self, error: Option<String>) -> bool {
        std::mem::replace(&mut self.known.lock().upload_error, error).is_some()
    }

    pub(super) fn is_failing(&self) -> bool {
        let known = self.known.lock();
        known.upload_error.is_some() || known.check_error.is_some()
    }

    /// Drops the errors of a member that no longer leads. No later upload would clear them.
    pub(super) fn forget_uploads(&self) {
        let mut known = self.known.lock();
        (known.upload_error, known.base_error) = (None, None);
    }

    pub(super) fn set_base_error(&self, error: Option<String>) {
        self.known.lock().base_error = error;
    }

    /// Records the applied position with the current time, and returns the index of the last applied entry.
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
        // Keep the oldest record, because the lag is computed from its age.
        if notes.len() > KEPT_MAX {
            notes.remove(1);
        }
        marks.drain(..marks.len().saturating_sub(KEPT_MAX));
        index
    }

    /// Returns the last index covered, and the timestamp records and digest samples for the entries after `sent`, up to
    /// `last`.
    ///
    /// If the clock was set back within that range, the range ends at the jump. The name of an archive object holds the
    /// time of its last entry, so the jump then shows in the names.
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
