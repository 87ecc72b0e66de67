//! The queue of notices for one client, bounded in count and in bytes.

use super::event::Events;
use super::limits::Limits;
use super::long_events::LongEvents;
use super::stream::WatchId;
use quorate_base::types::Revision;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;
use std::task::Waker;

/// Used as a watcher's serial number for a notice that applies to the whole stream.
pub(super) const ALL: u64 = 0;

/// A message for a stream's client.
#[derive(Clone, Debug)]
pub enum Notice {
    Events {
        id: WatchId,
        events: Arc<Events>,
        /// Whether the watcher also wants each event's previous key-value pair.
        with_previous: bool,
        /// After this notice, the watcher has all its events up to this revision. The store may be further ahead.
        revision: Revision,
    },
    /// All events up to `revision` have been delivered, to one watcher or to every watcher of the stream.
    Progress {
        id: Option<WatchId>,
        revision: Revision,
    },
    /// The watcher was cancelled, because the events it needs were removed by the compaction to `revision`.
    Compacted { id: WatchId, revision: Revision },
    /// Like `Events`, but too large to be in memory at once.
    Long {
        id: WatchId,
        events: Arc<LongEvents>,
        revision: Revision,
    },
}

impl Notice {
    /// The watcher that the notice is for, or `None` for the whole stream.
    pub fn id(&self) -> Option<WatchId> {
        match self {
            Self::Events { id, .. } | Self::Compacted { id, .. } | Self::Long { id, .. } => {
                Some(*id)
            }
            Self::Progress { id, .. } => *id,
        }
    }

    fn is_progress_of_one(&self) -> bool {
        matches!(self, Self::Progress { id: Some(_), .. })
    }

    pub(super) fn events(&self) -> Option<&Arc<Events>> {
        match self {
            Self::Events { events, .. } => Some(events),
            Self::Progress { .. } | Self::Compacted { .. } | Self::Long { .. } => None,
        }
    }
}

/// A queued notice, with its watcher's serial number or `ALL`.
struct Waiting {
    watcher: u64,
    notice: Notice,
    bytes: usize,
}

/// One stream's state: its queue of notices, and its watchers by ID.
#[derive(Default)]
pub(super) struct Queue {
    waiting: VecDeque<Waiting>,
    bytes: usize,
    /// Number of events in the queue.
    pub(super) events: u64,
    /// Number of queued notices that apply to the whole stream.
    pub(super) for_all: usize,
    /// Number of queued progress notices for single watchers.
    pub(super) for_one: usize,
    /// Serial numbers of the watchers whose progress notices aren't queued yet, oldest first.
    pub(super) owed_progress: VecDeque<u64>,
    /// Wakes the reader of the stream.
    pub(super) waker: Option<Waker>,
    pub(super) watchers: BTreeMap<WatchId, u64>,
    /// Serial numbers of the watchers that are catching up.
    pub(super) catching_up: BTreeSet<u64>,
    pub(super) next_id: WatchId,
    /// Notices taken since the last catch-up step.
    pub(super) taken: usize,
    /// Whether the next catch-up step serves the watchers that are far behind. Steps alternate between those watchers
    /// and the ones that have nearly caught up.
    pub(super) far_is_next: bool,
}

impl Queue {
    pub(super) fn is_empty(&self) -> bool {
        self.waiting.is_empty()
    }

    /// Queues a notice, or returns false if the queue is full. An empty queue accepts a notice of any size.
    /// There is always room for a single watcher's progress notice, because the caller limits those.
    pub(super) fn push(&mut self, watcher: u64, notice: Notice, limits: &Limits) -> bool {
        let bytes = match (notice.events(), self.last_events()) {
            (Some(events), Some(last)) if Arc::ptr_eq(events, last) => 0,
            (Some(events), _) => events.bytes(),
            (None, _) => 0,
        };
        let fits =
            self.waiting.len() < limits.queue_notices && self.bytes + bytes <= limits.queue_bytes;
        if !fits && !self.waiting.is_empty() && !notice.is_progress_of_one() {
            return false;
        }
        self.for_one += usize::from(notice.is_progress_of_one());
        self.bytes += bytes;
        self.for_all += usize::from(watcher == ALL);
        self.events += notice.events().map_or(0, |events| count(events));
        self.waiting.push_back(Waiting {
            watcher,
            notice,
            bytes,
        });
        self.wake();
        true
    }

    fn last_events(&self) -> Option<&Arc<Events>> {
        self.waiting.back()?.notice.events()
    }

    pub(super) fn pop(&mut self) -> Option<(u64, Notice)> {
        let first = self.waiting.pop_front()?;
        self.forget(&first);
        Some((first.watcher, first.notice))
    }

    pub(super) fn clear(&mut self) {
        self.waiting.clear();
        (self.bytes, self.events, self.for_all, self.for_one) = (0, 0, 0, 0);
    }

    fn forget(&mut self, gone: &Waiting) {
        self.bytes -= gone.bytes;
        self.for_all -= usize::from(gone.watcher == ALL);
        self.for_one -= usize::from(gone.notice.is_progress_of_one());
        self.events -= gone.notice.events().map_or(0, |events| count(events));
    }

    /// Drops the notices of a watcher that has ended. If the remaining notices shared events with the dropped ones,
    /// `bytes` may undercount afterwards.
    pub(super) fn drop_of(&mut self, watcher: u64) {
        let waiting = std::mem::take(&mut self.waiting);
        for it in waiting {
            if it.watcher == watcher {
                self.forget(&it);
            } else {
                self.waiting.push_back(it);
            }
        }
    }

    pub(super) fn wake(&mut self) {
        if let Some(waker) = self.waker.take() {
            waker.wake();
        }
    }
}

pub(super) fn count(events: &Events) -> u64 {
    events.list().len() as u64
}
