//! The state that all watchers share: the inbox that the apply thread fills, and the registry.

use super::catch_up::{Caught, Plan};
use super::limits::Limits;
use super::queue::Notice;
use super::registry::Registry;
use super::stream::{Ask, Created, Next, Refused, Stream, WatchId};
use crate::mvcc::{Committed, EventSpan, PendingEvent};
use parking_lot::{Mutex, MutexGuard};
use quorate_base::memory::Memory;
use quorate_base::types::Revision;
use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering, fence};
use std::task::{Context, Poll, Waker};

/// Watch statistics, for the metrics.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Counts {
    pub watchers: u64,
    /// Watchers that are catching up.
    pub slow_watchers: u64,
    pub streams: u64,
    /// Events handed to streams since startup.
    pub events: u64,
    /// Events waiting in the streams' queues.
    pub pending_events: u64,
}

/// Distributes events to watchers. See [`crate::watch`] for the design.
///
/// Lock order: `registry`, then `inbox`. The publisher takes only `inbox`, and only briefly.
#[derive(Default)]
pub struct Hub {
    limits: Limits,
    watchers: AtomicUsize,
    inbox: Mutex<Inbox>,
    registry: Mutex<Registry>,
}

#[derive(Default)]
struct Inbox {
    /// Events up to this revision were dropped from the inbox. All events in `batches` have later revisions.
    missed: Option<Revision>,
    batches: VecDeque<Committed>,
    events: usize,
    bytes: usize,
    closed: bool,
    /// Wakes the task that distributes events to watchers.
    waker: Option<Waker>,
}

enum Mail {
    Missed(Revision),
    Batch(Committed),
}

impl Inbox {
    fn take(&mut self) -> Option<Mail> {
        if let Some(upto) = self.missed.take() {
            return Some(Mail::Missed(upto));
        }
        let batch = self.batches.pop_front()?;
        let (events, bytes) = size_of_batch(&batch);
        self.events -= events;
        self.bytes -= bytes;
        Some(Mail::Batch(batch))
    }

    /// Drops all queued batches. Watchers must read the events up to `upto` from the store.
    fn miss(&mut self, upto: Revision) {
        self.batches.clear();
        (self.events, self.bytes) = (0, 0);
        self.missed = self.missed.max(Some(upto));
    }
}

/// The number of events or spans, and their bytes.
fn size_of_batch(batch: &Committed) -> (usize, usize) {
    match batch {
        Committed::Events(events) => (events.len(), events.iter().map(PendingEvent::bytes).sum()),
        Committed::Staged { spans, .. } => (spans.len(), spans.iter().map(EventSpan::bytes).sum()),
    }
}

impl Hub {
    pub fn new(limits: Limits) -> Self {
        Self {
            limits,
            registry: Mutex::new(Registry::new(limits)),
            ..Self::default()
        }
    }

    /// Creates a hub whose queues count against a member's memory.
    pub fn within(memory: &Arc<Memory>) -> Self {
        let (budget, usual) = (memory.budget(), Limits::default());
        let hub = Self::new(Limits {
            inbox_bytes: budget.buffer(usual.inbox_bytes),
            queue_bytes: budget.per_stream(usual.queue_bytes),
            step_bytes: budget.per_stream(usual.step_bytes),
            revision_bytes: budget.limit.map_or(usual.revision_bytes, |_| {
                4 * budget.per_stream(usual.step_bytes)
            }),
            ..usual
        });
        hub.registry.lock().memory = budget.limit.map(|_| memory.clone());
        hub
    }

    /// Publishes the events of a batch that was just written and is visible to readers. Batches must hold whole
    /// revisions and arrive in order, exactly once. Called by the writer, and never waits for a watcher.
    pub fn publish(&self, batch: Committed) {
        // Pairs with the fence in `create`: either we see the new watcher, or it sees this batch's revision in the
        // store.
        fence(Ordering::SeqCst);
        if self.watchers.load(Ordering::Relaxed) == 0 {
            return;
        }
        let last = match &batch {
            Committed::Events(events) => events.last().map(|event| event.main),
            Committed::Staged { revision, .. } => Some(*revision),
        };
        let Some(last) = last else { return };
        let (events, bytes) = size_of_batch(&batch);
        let mut inbox = self.inbox.lock();
        let fits = inbox.events + events <= self.limits.inbox_events
            && inbox.bytes + bytes <= self.limits.inbox_bytes;
        if fits || inbox.batches.is_empty() {
            inbox.events += events;
            inbox.bytes += bytes;
            inbox.batches.push_back(batch);
        } else {
            inbox.miss(last);
        }
        wake(inbox);
    }

    /// Call when a snapshot has advanced the state to revision `to` without publishing its events.
    pub fn jump(&self, to: Revision) {
        let mut inbox = self.inbox.lock();
        inbox.miss(to);
        wake(inbox);
    }

    /// Ends every stream. Called when the member stops.
    pub fn close(&self) {
        let mut registry = self.registry.lock();
        registry.closed = true;
        registry.wake_all();
        drop(registry);
        let mut inbox = self.inbox.lock();
        inbox.closed = true;
        wake(inbox);
    }

    /// Distributes the next batch, if there is one. Returns `Ready(false)` once the hub is closed. A single task
    /// calls this in a loop, and can yield between calls.
    pub fn poll_distribute(&self, context: &mut Context<'_>) -> Poll<bool> {
        let mut registry = self.registry.lock();
        let mut inbox = self.inbox.lock();
        if inbox.closed {
            return Poll::Ready(false);
        }
        let Some(mail) = inbox.take() else {
            inbox.waker = Some(context.waker().clone());
            return Poll::Pending;
        };
        drop(inbox);
        open_mail(&mut registry, mail);
        Poll::Ready(true)
    }

    /// Distributes everything in the inbox.
    fn distribute(&self, registry: &mut Registry) {
        loop {
            let mail = self.inbox.lock().take();
            match mail {
                Some(mail) => open_mail(registry, mail),
                None => return,
            }
        }
    }

    pub fn has_watchers(&self) -> bool {
        self.watchers.load(Ordering::Relaxed) > 0
    }

    pub fn limits(&self) -> &Limits {
        &self.limits
    }

    /// Opens a stream for one client. Dropping it cancels its watchers.
    pub fn open(self: &Arc<Self>) -> Stream {
        let number = self.registry.lock().open_stream();
        Stream::new(Arc::clone(self), number)
    }

    pub fn counts(&self) -> Counts {
        let registry = self.registry.lock();
        Counts {
            watchers: self.watchers.load(Ordering::Relaxed) as u64,
            slow_watchers: registry.catching_up() as u64,
            streams: registry.streams() as u64,
            events: registry.events_sent,
            pending_events: registry.pending(),
        }
    }

    pub(super) fn close_stream(&self, number: u64) {
        let mut registry = self.registry.lock();
        let gone = registry.close_stream(number);
        self.watchers.fetch_sub(gone, Ordering::SeqCst);
    }

    pub(super) fn create(
        &self,
        stream: u64,
        ask: &Ask,
        is_reserved: impl Fn(WatchId) -> bool,
        revision: impl FnOnce() -> Revision,
    ) -> Result<Created, Refused> {
        let mut registry = self.registry.lock();
        let is_first = self.watchers.fetch_add(1, Ordering::SeqCst) == 0;
        fence(Ordering::SeqCst);
        let current = revision().max(registry.published);
        if is_first {
            // Batches aren't published while there are no watchers, so bring `published` up to the store's revision.
            registry.published = current;
        }
        let created = registry.create(stream, ask, is_reserved, current);
        if created.is_err() {
            self.watchers.fetch_sub(1, Ordering::SeqCst);
        }
        created
    }

    pub(super) fn cancel(&self, stream: u64, id: WatchId) -> bool {
        let mut registry = self.registry.lock();
        let cancelled = registry.cancel(stream, id);
        self.watchers
            .fetch_sub(usize::from(cancelled), Ordering::SeqCst);
        cancelled
    }

    pub(super) fn progress(&self, stream: u64, id: Option<WatchId>) -> bool {
        let mut registry = self.registry.lock();
        self.distribute(&mut registry);
        registry.progress(stream, id)
    }

    pub(super) fn poll_next(&self, stream: u64, context: &mut Context<'_>) -> Poll<Next> {
        let mut registry = self.registry.lock();
        match registry.next(stream, context.waker()) {
            Some(next) => Poll::Ready(next),
            None => Poll::Pending,
        }
    }

    pub(super) fn caught_up(&self, plan: Plan, caught: Caught) -> (Vec<Notice>, Option<Plan>) {
        let mut registry = self.registry.lock();
        let before = registry.watchers();
        let outcome = registry.caught_up(plan, caught);
        let ended = before - registry.watchers();
        self.watchers.fetch_sub(ended, Ordering::SeqCst);
        outcome
    }
}

fn open_mail(registry: &mut Registry, mail: Mail) {
    match mail {
        Mail::Missed(upto) => registry.missed(upto, |_| true),
        Mail::Batch(Committed::Events(events)) => registry.distribute(&events),
        Mail::Batch(Committed::Staged { revision, spans }) => registry.staged(revision, spans),
    }
}

fn wake(mut inbox: MutexGuard<'_, Inbox>) {
    let waker = inbox.waker.take();
    drop(inbox);
    if let Some(waker) = waker {
        waker.wake();
    }
}
