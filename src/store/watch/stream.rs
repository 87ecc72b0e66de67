//! One client's handle to the hub.

use super::catch_up::{Caught, Plan};
use super::hub::Hub;
use super::interests::Interest;
use super::queue::Notice;
use quorate_base::types::Revision;
use std::collections::VecDeque;
use std::sync::Arc;
use std::task::{Context, Poll};

/// Identifies a watcher within its stream.
pub type WatchId = i64;

/// A request to create a watcher.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Ask {
    /// The watch ID that the client chose, or 0 to assign the next free ID.
    pub id: WatchId,
    pub interest: Interest,
    /// The first revision to deliver, or 0 to start after the store's current revision.
    pub start: Revision,
    /// Whether to include each event's previous pair.
    pub with_previous: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Created {
    pub id: WatchId,
    /// The store's revision. A watcher without a start revision gets the events after it.
    pub revision: Revision,
}

/// Why a watcher was not created. The messages are etcd's.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Refused {
    #[error("mvcc: watcher range is empty")]
    EmptyRange,
    #[error("mvcc: duplicate watch ID provided on the WatchStream")]
    DuplicateId,
    #[error("mvcc: watch stream is closed")]
    Closed,
}

/// A stream's next action.
#[derive(Debug)]
pub enum Next {
    Notice(Notice),
    /// Some watchers are behind. Execute the plan ([`super::catch_up::read`]) and pass the result to
    /// [`Stream::caught_up`] before polling the stream again.
    Behind(Plan),
    /// The member is stopping.
    Closed,
}

/// The watchers that share one client's stream. Dropping it cancels them.
pub struct Stream {
    hub: Arc<Hub>,
    number: u64,
    /// Notices read from the store but not yet delivered. They must go out before anything in the queue.
    ready: VecDeque<Notice>,
    /// The rest of the plan. It is read only after `ready` has drained, so a stalled client holds at most one step
    /// in memory.
    rest: Option<Plan>,
}

impl Stream {
    pub(super) fn new(hub: Arc<Hub>, number: u64) -> Self {
        Self {
            hub,
            number,
            ready: VecDeque::new(),
            rest: None,
        }
    }

    /// Creates a watcher. `revision` must return the store's revision. It is a callback because the revision has to be
    /// read after the hub's watcher count is incremented, or a concurrent batch could be missed.
    pub fn create(
        &self,
        ask: &Ask,
        revision: impl FnOnce() -> Revision,
    ) -> Result<Created, Refused> {
        // Don't reuse an ID whose cancellation hasn't been delivered yet. The client would think that the new watcher
        // was cancelled.
        let is_reserved = |id| self.ends_untold(id);
        self.hub.create(self.number, ask, is_reserved, revision)
    }

    /// Cancels a watcher and drops its pending notices. Returns whether the watcher existed, counting one that has
    /// ended if its client has not been notified yet.
    pub fn cancel(&mut self, id: WatchId) -> bool {
        let is_over = self.ends_untold(id);
        self.ready.retain(|notice| notice.id() != Some(id));
        self.hub.cancel(self.number, id) || is_over
    }

    /// Whether a watcher has ended but its client has not been notified yet.
    fn ends_untold(&self, id: WatchId) -> bool {
        let ends =
            |notice: &Notice| matches!(notice, Notice::Compacted { id: it, .. } if *it == id);
        self.ready.iter().any(ends)
    }

    /// Queues a progress notice for one watcher or for the whole stream, after the pending events. Returns false if
    /// there is no such watcher, if one is catching up or starts in the future, or if the queue has no room for a
    /// stream-wide notice. The client can ask again.
    pub fn progress(&self, id: Option<WatchId>) -> bool {
        self.hub.progress(self.number, id)
    }

    /// Whether notices of the last step are still to be delivered.
    pub fn has_ready(&self) -> bool {
        !self.ready.is_empty()
    }

    pub fn poll_next(&mut self, context: &mut Context<'_>) -> Poll<Next> {
        if let Some(notice) = self.ready.pop_front() {
            return Poll::Ready(Next::Notice(notice));
        }
        if let Some(rest) = self.rest.take() {
            return Poll::Ready(Next::Behind(rest));
        }
        self.hub.poll_next(self.number, context)
    }

    /// Accepts the result of a plan's step. Its notices are delivered next.
    pub fn caught_up(&mut self, plan: Plan, caught: Caught) {
        let (notices, rest) = self.hub.caught_up(plan, caught);
        self.ready.extend(notices);
        self.rest = rest;
    }
}

impl Drop for Stream {
    fn drop(&mut self) {
        self.hub.close_stream(self.number);
    }
}
