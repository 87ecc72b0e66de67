//! Watchers, groups and queues: the state behind the hub's registry lock.
//!
//! Invariants:
//!
//! * A group's `synced` lists exactly its synced watchers, and each stores its index in that list.
//! * A stream's `catching_up` holds exactly those of its watchers that are not synced.
//! * A synced watcher's `next` is at most `published + 1`, unless it is waiting for a later revision.
//! * Events queued for a watcher that is catching up are older than its `next`.

use super::catch_up::{Caught, Plan, Planned};
use super::event::{Event, Events, reserve};
use super::interests::{Interest, Interests};
use super::limits::Limits;
use super::queue::{ALL, Notice, Queue, count};
use super::recent::RecentValues;
use super::stream::{Ask, Created, Next, Refused, WatchId};
use crate::mvcc::{Change, EventSpan, PendingEvent};
use quorate_base::canary::{Canary, planted};
use quorate_base::memory::{Memory, Pool};
use quorate_base::types::{RangeEnd, Revision};
use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;
use std::task::Waker;

/// Maximum number of `EventSpan`s to keep. They let a catch-up skip the events of a staged batch that match no watcher.
/// This is enough for the largest delete.
const SPANS_MAX: usize = 4096;
/// Maximum number of progress notices for single watchers in a stream's queue. All idle watchers are due for one at the
/// same time, so without a limit these notices would crowd out events.
const QUEUED_PROGRESS_MAX: usize = 64;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum State {
    /// Holds the watcher's index in its group's `synced`.
    Synced(usize),
    CatchingUp,
}

struct Watcher {
    stream: u64,
    id: WatchId,
    group: u64,
    with_previous: bool,
    state: State,
    /// The next revision to deliver. Earlier events are not sent again.
    next: Revision,
    /// The lowest revision that a progress notice may report.
    progress_from: Revision,
    /// Number of this watcher's notices in the stream's queue.
    queued: usize,
    /// Whether it is in its stream's `owed_progress`.
    is_owed_progress: bool,
}

impl Watcher {
    /// Whether it is synced, and isn't waiting for a later revision.
    fn has_reached(&self, published: Revision) -> bool {
        self.state != State::CatchingUp && self.progress_from <= published
    }
}

/// All watchers that have the same `Interest` (key range and event kinds).
struct Group {
    interest: Arc<Interest>,
    members: usize,
    /// How many of the members ask for previous values.
    with_previous: usize,
    synced: Vec<u64>,
    /// The matching events of the batch that is being distributed.
    matched: Vec<Arc<Event>>,
}

#[derive(Default)]
pub(super) struct Registry {
    /// The last revision that was distributed.
    pub(super) published: Revision,
    pub(super) closed: bool,
    pub(super) events_sent: u64,
    /// Set if the member has a memory limit.
    pub(super) memory: Option<Arc<Memory>>,
    limits: Limits,
    /// The most recently staged events, in order.
    spans: Arc<Vec<EventSpan>>,
    interests: Interests,
    recent: RecentValues,
    groups: HashMap<u64, Group>,
    watchers: HashMap<u64, Watcher>,
    streams: BTreeMap<u64, Queue>,
    /// Counter for the serial numbers of watchers, groups and streams. Numbers are never reused.
    serial: u64,
}

impl Registry {
    pub(super) fn new(limits: Limits) -> Self {
        Self {
            limits,
            ..Self::default()
        }
    }

    fn number(&mut self) -> u64 {
        self.serial += 1;
        self.serial
    }

    pub(super) fn open_stream(&mut self) -> u64 {
        let number = self.number();
        self.streams.insert(number, Queue::default());
        number
    }

    /// Closes a stream. Returns the number of watchers removed.
    pub(super) fn close_stream(&mut self, stream: u64) -> usize {
        let Some(queue) = self.streams.get_mut(&stream) else {
            return 0;
        };
        queue.clear();
        let serials: Vec<u64> = queue.watchers.values().copied().collect();
        for serial in &serials {
            self.remove(*serial);
        }
        self.streams.remove(&stream);
        serials.len()
    }

    pub(super) fn watchers(&self) -> usize {
        self.watchers.len()
    }

    pub(super) fn streams(&self) -> usize {
        self.streams.len()
    }

    pub(super) fn catching_up(&self) -> usize {
        self.streams.values().map(|it| it.catching_up.len()).sum()
    }

    pub(super) fn pending(&self) -> u64 {
        self.streams.values().map(|it| it.events).sum()
    }

    pub(super) fn wake_all(&mut self) {
        self.streams.values_mut().for_each(Queue::wake);
    }

    /// `current` is the store's revision, which may be ahead of `published`.
    pub(super) fn create(
        &mut self,
        stream: u64,
        ask: &Ask,
        is_reserved: impl Fn(WatchId) -> bool,
        current: Revision,
    ) -> Result<Created, Refused> {
        if let RangeEnd::Before(end) = &ask.interest.range.end
            && *end <= ask.interest.range.start
        {
            return Err(Refused::EmptyRange);
        }
        let queue = self.streams.get_mut(&stream).ok_or(Refused::Closed)?;
        let is_taken = |id| queue.watchers.contains_key(&id) || is_reserved(id);
        let id = match ask.id {
            0 => {
                while is_taken(queue.next_id) {
                    queue.next_id += 1;
                }
                queue.next_id += 1;
                queue.next_id - 1
            }
            taken if is_taken(taken) => return Err(Refused::DuplicateId),
            id => id,
        };
        let next = match ask.start {
            start if start <= 0 => current + 1,
            // Planted bug: repeat the previous revision.
            start if planted(Canary::WatchDuplicateOnResume) && start <= current => start - 1,
            start => start,
        };
        let group = self.group_of(&ask.interest, ask.with_previous);
        let serial = self.number();
        let watcher = Watcher {
            stream,
            id,
            group,
            with_previous: ask.with_previous,
            state: State::CatchingUp,
            next,
            progress_from: if ask.start <= 0 { current } else { ask.start },
            queued: 0,
            is_owed_progress: false,
        };
        self.watchers.insert(serial, watcher);
        if let Some(queue) = self.streams.get_mut(&stream) {
            queue.watchers.insert(id, serial);
            queue.catching_up.insert(serial);
            // Drop queued stream-wide progress notices, because the client would wrongly apply them to the new watcher
            // too.
            queue.drop_of(ALL);
        }
        if next > self.published {
            self.sync(serial, next);
        }
        Ok(Created {
            id,
            revision: current,
        })
    }

    /// Counts one more watcher in the group for `interest`, creating the group if necessary. Returns the group's
    /// number.
    fn group_of(&mut self, interest: &Interest, with_previous: bool) -> u64 {
        let number = match self.interests.find(interest) {
            Some(number) => number,
            None => {
                let number = self.number();
                self.interests.insert(interest, number);
                number
            }
        };
        let group = self.groups.entry(number).or_insert_with(|| Group {
            interest: Arc::new(interest.clone()),
            members: 0,
            with_previous: 0,
            synced: Vec::new(),
            matched: Vec::new(),
        });
        group.members += 1;
        group.with_previous += usize::from(with_previous);
        number
    }

    pub(super) fn cancel(&mut self, stream: u64, id: WatchId) -> bool {
        let queue = self.streams.get(&stream);
        let Some(serial) = queue.and_then(|it| it.watchers.get(&id).copied()) else {
            return false;
        };
        self.remove(serial);
        true
    }

    /// Removes a watcher and drops its queued notices.
    fn remove(&mut self, serial: u64) {
        self.unsync(serial);
        let Some(watcher) = self.watchers.remove(&serial) else {
            return;
        };
        if self.watchers.is_empty() {
            self.recent.shrink_to(0);
        }
        if let Some(queue) = self.streams.get_mut(&watcher.stream) {
            queue.watchers.remove(&watcher.id);
            queue.catching_up.remove(&serial);
            if watcher.queued > 0 {
                queue.drop_of(serial);
            }
        }
        if let Some(group) = self.groups.get_mut(&watcher.group) {
            group.members -= 1;
            group.with_previous -= usize::from(watcher.with_previous);
            if group.members == 0 {
                self.interests.remove(&group.interest);
                self.groups.remove(&watcher.group);
            }
        }
    }

    /// Marks a watcher as synced. It gets events from memory, starting at `next`.
    fn sync(&mut self, serial: u64, next: Revision) {
        let Some(watcher) = self.watchers.get_mut(&serial) else {
            return;
        };
        assert!(
            next >= watcher.next,
            "a watcher's next revision must not decrease"
        );
        watcher.next = next;
        let (group, queue) = (
            self.groups.get_mut(&watcher.group),
            self.streams.get_mut(&watcher.stream),
        );
        if let (Some(group), Some(queue)) = (group, queue)
            && queue.catching_up.remove(&serial)
        {
            watcher.state = State::Synced(group.synced.len());
            group.synced.push(serial);
        }
    }

    /// Marks a watcher as catching up. It gets events from the store, starting at its `next`.
    fn unsync(&mut self, serial: u64) {
        let Some(watcher) = self.watchers.get_mut(&serial) else {
            return;
        };
        let State::Synced(place) = watcher.state else {
            return;
        };
        watcher.state = State::CatchingUp;
        if let Some(queue) = self.streams.get_mut(&watcher.stream) {
            queue.catching_up.insert(serial);
            queue.wake();
        }
        let Some(group) = self.groups.get_mut(&watcher.group) else {
            return;
        };
        group.synced.swap_remove(place);
        let moved = group.synced.get(place).copied();
        if let Some(moved) = moved.and_then(|moved| self.watchers.get_mut(&moved)) {
            moved.state = State::Synced(place);
        }
    }

    pub(super) fn staged(&mut self, upto: Revision, spans: Vec<EventSpan>) {
        self.missed(upto, |interest| {
            spans.iter().any(|it| it.may_overlap(&interest.range))
        });
        let known = Arc::make_mut(&mut self.spans);
        known.extend(spans);
        known.drain(..known.len().saturating_sub(SPANS_MAX));
    }

    /// Makes the affected watchers catch up, because the events up to `upto` were never distributed.
    pub(super) fn missed(&mut self, upto: Revision, is_affected: impl Fn(&Interest) -> bool) {
        if upto <= self.published {
            return;
        }
        let next = self.published + 1;
        let synced: Vec<u64> = self
            .groups
            .values()
            .filter(|group| is_affected(&group.interest))
            .flat_map(|group| group.synced.iter().copied())
            .collect();
        for serial in synced {
            self.unsync(serial);
            if let Some(watcher) = self.watchers.get_mut(&serial) {
                watcher.next = watcher.next.max(next);
            }
        }
        self.published = upto;
    }

    /// Distributes a batch to the matching watchers. It must hold whole revisions, and directly follow the previous
    /// batch.
    pub(super) fn distribute(&mut self, batch: &[PendingEvent]) {
        let (mut touched, mut bytes, mut last) = (Vec::new(), 0, 0);
        let budget = self.memory.as_ref().map(|it| it.budget());
        let recent_bytes = budget
            .unwrap_or_default()
            .recent_values(self.limits.recent_bytes);
        // The memory limit may have been lowered.
        self.recent.shrink_to(recent_bytes);
        for pending in batch {
            // A batch can hold many commands. Split it between revisions, to limit the size of a response.
            if pending.main != last && bytes >= self.limits.step_bytes {
                touched.drain(..).for_each(|group| self.deliver(group));
                bytes = 0;
            }
            last = pending.main;
            let event = &pending.event;
            let is_put = matches!(event.change, Change::Put { .. });
            let (mut shared, mut wants_previous) = (None, false);
            self.interests.visit(&event.key, is_put, |number| {
                let Some(group) = self.groups.get_mut(&number) else {
                    return;
                };
                if group.synced.is_empty() {
                    return;
                }
                if group.matched.is_empty() {
                    touched.push(number);
                }
                let event =
                    shared.get_or_insert_with(|| Arc::new(Event::copy(pending.main, event)));
                group.matched.push(Arc::clone(event));
                wants_previous |= group.with_previous > 0;
            });
            // Planted bug: previous values come from the store, which reads the wrong revision.
            if let Some(event) = &shared
                && wants_previous
                && !planted(Canary::PrevKvOfLatest)
            {
                self.recent.exchange(event, recent_bytes);
            }
            bytes += shared.map_or(0, |event| event.bytes());
        }
        for number in touched {
            self.deliver(number);
        }
        if let Some(last) = batch.last() {
            self.published = self.published.max(last.main);
        }
    }

    /// Queues a group's matched events for its synced watchers. A watcher that has no room starts catching up.
    fn deliver(&mut self, number: u64) {
        let Some(group) = self.groups.get_mut(&number) else {
            return;
        };
        let Some(events) = Events::new(std::mem::take(&mut group.matched)) else {
            return;
        };
        let has_room = self.memory.as_ref().is_none_or(|memory| {
            // A previous value that isn't loaded yet usually has the size of the new one.
            let lacking = events
                .list()
                .iter()
                .filter(|it| group.with_previous > 0 && it.lacks_previous());
            let lacking_bytes: usize = lacking.map(|it| it.bytes()).sum();
            let mut reservation = memory.reserve(Pool::Events);
            let reserved = reserve(&mut reservation, events.bytes() + lacking_bytes);
            events.hold(Arc::new(reservation));
            reserved.is_ok()
        });
        let events = Arc::new(events);
        let mut behind = Vec::new();
        for &serial in &group.synced {
            let watcher = self.watchers.get_mut(&serial);
            let Some(watcher) = watcher else { continue };
            let events = match watcher.next > events.first_revision() {
                false => Arc::clone(&events),
                true => match events.since(watcher.next) {
                    Some(rest) => Arc::new(rest),
                    None => continue,
                },
            };
            let (first, last) = (events.first_revision(), events.last_revision());
            let notice = Notice::Events {
                id: watcher.id,
                events,
                with_previous: watcher.with_previous,
                revision: last,
            };
            let queue = self.streams.get_mut(&watcher.stream);
            if has_room && queue.is_some_and(|queue| queue.push(serial, notice, &self.limits)) {
                watcher.queued += 1;
                watcher.next = last + 1;
            } else {
                watcher.next = watcher.next.max(first);
                behind.push(serial);
            }
        }
        for serial in behind {
            self.unsync(serial);
        }
    }

    /// The stream's next action. `None` means to wait until `waker` is woken.
    pub(super) fn next(&mut self, stream: u64, waker: &Waker) -> Option<Next> {
        if self.closed {
            return Some(Next::Closed);
        }
        self.queue_owed_progress(stream);
        let queue = self.streams.get_mut(&stream)?;
        let may_read = queue.is_empty() || queue.taken >= self.limits.notices_per_step;
        // Don't read from the store while a stream-wide progress notice is queued. The events would overtake that
        // notice, and the client would see the revision go backward.
        if may_read && queue.for_all == 0 && !queue.catching_up.is_empty() {
            queue.taken = 0;
            if let Some(plan) = self.plan(stream) {
                return Some(Next::Behind(plan));
            }
        }
        let queue = self.streams.get_mut(&stream)?;
        let Some((serial, notice)) = queue.pop() else {
            queue.waker = Some(waker.clone());
            return None;
        };
        queue.taken += 1;
        self.events_sent += notice.events().map_or(0, |events| count(events));
        if let Some(watcher) = self.watchers.get_mut(&serial) {
            watcher.queued -= 1;
        }
        Some(Next::Notice(notice))
    }

    /// Requests a progress notice for one watcher, or for the whole stream if `id` is `None`. Every watcher that it
    /// covers must be synced, and must not be waiting for a later revision. Returns whether the request was accepted.
    pub(super) fn progress(&mut self, stream: u64, id: Option<WatchId>) -> bool {
        let revision = self.published;
        let Some(queue) = self.streams.get_mut(&stream) else {
            return false;
        };
        let is_ready = |serial: &u64| {
            let watcher = self.watchers.get(serial);
            watcher.is_some_and(|it| it.has_reached(revision))
        };
        let Some(id) = id else {
            return !queue.watchers.is_empty()
                && queue.watchers.values().all(is_ready)
                && queue.push(ALL, Notice::Progress { id, revision }, &self.limits);
        };
        let Some(serial) = queue.watchers.get(&id).copied().filter(is_ready) else {
            return false;
        };
        // A watcher that is already in `owed_progress` keeps its place there. So even if the client reads slowly, every
        // watcher gets its turn.
        if let Some(watcher) = self.watchers.get_mut(&serial)
            && !std::mem::replace(&mut watcher.is_owed_progress, true)
        {
            queue.owed_progress.push_back(serial);
        }
        self.queue_owed_progress(stream);
        true
    }

    /// Queues the next progress notices for single watchers. Skips the watchers that have ended or fallen behind since.
    fn queue_owed_progress(&mut self, stream: u64) {
        let revision = self.published;
        let Some(queue) = self.streams.get_mut(&stream) else {
            return;
        };
        while queue.for_one < QUEUED_PROGRESS_MAX
            && let Some(serial) = queue.owed_progress.pop_front()
        {
            let Some(watcher) = self.watchers.get_mut(&serial) else {
                continue;
            };
            watcher.is_owed_progress = false;
            if watcher.has_reached(revision) {
                let id = Some(watcher.id);
                let is_queued = queue.push(serial, Notice::Progress { id, revision }, &self.limits);
                watcher.queued += usize::from(is_queued);
            }
        }
    }
}

/// Catching up: planning reads from the store, and handling their results.
impl Registry {
    /// Chooses the watchers that the stream's next read serves. Nearly synced watchers become synced immediately,
    /// so the plan's results must be delivered before anything else on the stream.
    fn plan(&mut self, stream: u64) -> Option<Plan> {
        let queue = self.streams.get(&stream)?;
        let (mut near, mut far, mut waiting) = (Vec::new(), Vec::new(), Vec::new());
        for &serial in &queue.catching_up {
            let watcher = self.watchers.get(&serial);
            let Some(watcher) = watcher.filter(|it| it.queued == 0) else {
                continue;
            };
            let group = self.groups.get(&watcher.group)?;
            let planned = Planned {
                serial,
                id: watcher.id,
                interest: Arc::clone(&group.interest),
                with_previous: watcher.with_previous,
                next: watcher.next,
            };
            if watcher.next > self.published {
                waiting.push(planned);
            } else if watcher.next + self.limits.join_revisions > self.published {
                near.push(planned);
            } else {
                far.push(planned);
            }
        }
        // A watcher whose next revision hasn't been published yet has nothing to catch up on, so mark it as synced.
        for planned in waiting {
            self.sync(planned.serial, planned.next);
        }
        let queue = self.streams.get_mut(&stream)?;
        if !far.is_empty() && (near.is_empty() || queue.far_is_next) {
            queue.far_is_next = false;
            return Plan::new(far, None, self.limits, self.spans.clone());
        }
        queue.far_is_next = true;
        let until = self.published;
        for planned in &near {
            self.sync(planned.serial, until + 1);
        }
        Plan::new(near, Some(until), self.limits, self.spans.clone())
    }

    /// Processes the result of a step. Returns the notices to deliver, and the rest of the plan if more must be
    /// read before the queue resumes.
    pub(super) fn caught_up(&mut self, plan: Plan, caught: Caught) -> (Vec<Notice>, Option<Plan>) {
        let mut notices = Vec::with_capacity(caught.found.len() + caught.lost.len());
        for (serial, notice) in caught.found {
            // The watcher may have been cancelled during the read.
            if self.watchers.contains_key(&serial) {
                self.events_sent += match &notice {
                    Notice::Long { events, .. } => events.count(),
                    notice => notice.events().map_or(0, |events| count(events)),
                };
                notices.push(notice);
            }
        }
        for serial in caught.lost {
            if let Some(watcher) = self.watchers.get(&serial) {
                notices.push(Notice::Compacted {
                    id: watcher.id,
                    revision: caught.compacted,
                });
                self.remove(serial);
            }
        }
        let Some(until) = plan.until else {
            for planned in &plan.watchers {
                if let Some(watcher) = self.watchers.get_mut(&planned.serial) {
                    watcher.next = watcher.next.max(caught.next);
                    // The store can be ahead of the distributed events. Make sure that a later progress notice doesn't
                    // report a revision below those just read.
                    watcher.progress_from = watcher.progress_from.max(caught.next - 1);
                }
            }
            return (notices, None);
        };
        if caught.next > until {
            return (notices, None);
        }
        let mut rest = plan.watchers;
        rest.retain(|planned| self.watchers.contains_key(&planned.serial));
        for planned in &mut rest {
            planned.next = planned.next.max(caught.next);
        }
        (
            notices,
            Plan::new(rest, Some(until), self.limits, self.spans.clone()),
        )
    }
}
