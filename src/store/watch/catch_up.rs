//! Reads stored events for watchers that are behind. One scan serves several watchers of a stream, in steps that
//! are bounded in revisions and bytes.

use super::event::{Event, Events, reserve};
use super::interests::{Interest, Interests};
use super::limits::Limits;
use super::long_events::{Extent, LongEvents};
use super::queue::Notice;
use super::stream::WatchId;
use crate::mvcc::{Change, Error, EventSpan, ReadView};
use quorate_base::canary::{Canary, LOST_REVISIONS, planted};
use quorate_base::memory::Reservation;
use quorate_base::types::{RangeEnd, Revision};
use std::sync::Arc;

/// Looking up one key costs about as much as reading this many events.
const EVENTS_PER_LOOKUP: i64 = 16;

/// What to read, and for which watchers.
#[derive(Debug)]
pub struct Plan {
    pub(super) watchers: Vec<Planned>,
    /// The last revision to read. The watchers get later events from memory. If `None`, the plan ends after one bounded
    /// scan (a step).
    pub(super) until: Option<Revision>,
    limits: Limits,
    spans: Arc<Vec<EventSpan>>,
}

#[derive(Debug)]
pub(super) struct Planned {
    pub(super) serial: u64,
    pub(super) id: WatchId,
    pub(super) interest: Arc<Interest>,
    pub(super) with_previous: bool,
    pub(super) next: Revision,
}

/// The result of one step.
#[derive(Debug)]
pub struct Caught {
    /// The notices of the watchers that had matching events, each with the watcher's serial number.
    pub(super) found: Vec<(u64, Notice)>,
    /// Watchers whose next revision is compacted.
    pub(super) lost: Vec<u64>,
    pub(super) compacted: Revision,
    /// The first revision that was not read.
    pub(super) next: Revision,
    /// The memory of all events that were found.
    bytes: usize,
}

impl Caught {
    pub fn has_long_events(&self) -> bool {
        self.found
            .iter()
            .any(|(_, notice)| matches!(notice, Notice::Long { .. }))
    }

    /// Counts the events against `reservation` for as long as they live. If there is no room, returns how much they need.
    pub fn reserve(&self, mut reservation: Reservation) -> Result<(), usize> {
        reserve(&mut reservation, self.bytes)?;
        let reservation = Arc::new(reservation);
        for events in self.found.iter().filter_map(|(_, notice)| notice.events()) {
            events.hold(reservation.clone());
        }
        Ok(())
    }
}

impl Plan {
    /// Creates a plan, or returns `None` if `watchers` is empty.
    pub(super) fn new(
        watchers: Vec<Planned>,
        until: Option<Revision>,
        limits: Limits,
        spans: Arc<Vec<EventSpan>>,
    ) -> Option<Self> {
        (!watchers.is_empty()).then_some(Self {
            watchers,
            until,
            limits,
            spans,
        })
    }

    /// The end of the run of events from `place` on that are known to match no watcher, if there is such a run.
    fn unwatched_from(&self, place: (Revision, u32)) -> Option<(Revision, u32)> {
        let first = self
            .spans
            .binary_search_by_key(&place, |it| it.first)
            .ok()?;
        let is_unwatched = |span: &&EventSpan| {
            span.first.0 == place.0
                && !self
                    .watchers
                    .iter()
                    .any(|it| span.may_overlap(&it.interest.range))
        };
        Some(
            self.spans[first..]
                .iter()
                .take_while(is_unwatched)
                .last()?
                .last,
        )
    }
}

/// The events that match one `Interest` (a key range and event kinds).
struct Match {
    events: Vec<Arc<Event>>,
    with_previous: bool,
    /// The last revision that had matching events, and where they are.
    latest: Option<(Revision, Extent)>,
}

impl Match {
    fn note(&mut self, revision: Revision, last: u32) {
        let before = self.latest.filter(|(at, _)| *at == revision);
        let (first, count) = before.map_or((last, 1), |(_, it)| (it.first, it.count + 1));
        self.latest = Some((revision, Extent { first, last, count }));
    }
}

/// Executes one step of a plan.
pub fn read(view: &ReadView<'_>, plan: &Plan) -> Result<Caught, Error> {
    let compacted = view.compacted();
    let (lost, readers): (Vec<&Planned>, Vec<&Planned>) = plan
        .watchers
        .iter()
        .partition(|planned| planned.next < compacted);
    let from = readers.iter().map(|planned| planned.next).min();
    let mut walk = Walk::new(&readers, plan.limits);
    let until = plan.until.unwrap_or(Revision::MAX).min(view.revision());
    let next = match from {
        Some(from) if from <= until && !are_unchanged(view, &readers, until - from)? => {
            walk.go(view, plan, from, until)?
        }
        _ => until + 1,
    };
    let whole_before = walk.long.unwrap_or(next);
    let lists = Vec::from_iter(walk.matches.into_iter().map(|mut it| {
        it.events.retain(|event| event.revision < whole_before);
        (Events::new(it.events).map(Arc::new), it.latest)
    }));
    let mut found = Vec::new();
    for (planned, place) in readers.iter().zip(walk.places) {
        let Some((events, latest)) = lists.get(place) else {
            continue;
        };
        let Planned {
            serial,
            id,
            with_previous,
            ..
        } = **planned;
        let events =
            events
                .as_ref()
                .and_then(|events| match planned.next > events.first_revision() {
                    false => Some(Arc::clone(events)),
                    true => events.since(planned.next).map(Arc::new),
                });
        if let Some(events) = events {
            found.push((
                serial,
                Notice::Events {
                    id,
                    events,
                    with_previous,
                    revision: whole_before - 1,
                },
            ));
        }
        if let Some((revision, extent)) = latest.filter(|it| it.0 >= whole_before.max(planned.next))
        {
            let interest = planned.interest.clone();
            let events = Arc::new(LongEvents::Stored {
                revision,
                extent,
                interest,
                with_previous,
            });
            found.push((
                serial,
                Notice::Long {
                    id,
                    events,
                    revision,
                },
            ));
        }
    }
    // Put the `Long` notices last. Sending one waits for free memory, so the notices queued behind it must not hold any
    // memory.
    found.sort_by_key(|(_, notice)| notice.events().is_none());
    Ok(Caught {
        found,
        lost: lost.iter().map(|planned| planned.serial).collect(),
        compacted,
        next,
        bytes: walk.bytes,
    })
}

/// Whether every watcher has a single key that exists and hasn't changed, so that `revisions` revisions needn't be read.
/// When many clients join a lock's queue together, each would otherwise read the joins of all the others.
fn are_unchanged(view: &ReadView<'_>, readers: &[&Planned], revisions: i64) -> Result<bool, Error> {
    if usize::try_from(revisions / EVENTS_PER_LOOKUP).is_ok_and(|it| it < readers.len()) {
        return Ok(false);
    }
    for planned in readers {
        let range = &planned.interest.range;
        let meta = match range.end {
            RangeEnd::Single => view.source().get_meta(&range.start)?,
            RangeEnd::Before(_) | RangeEnd::Unbounded => None,
        };
        if meta.is_none_or(|it| it.modified >= planned.next) {
            return Ok(false);
        }
    }
    Ok(true)
}

struct Walk {
    limits: Limits,
    interests: Interests,
    matches: Vec<Match>,
    /// Each watcher's index in `matches`.
    places: Vec<usize>,
    bytes: usize,
    /// The revision that was too large to collect. It ends the step.
    long: Option<Revision>,
}

impl Walk {
    fn new(readers: &[&Planned], limits: Limits) -> Self {
        let mut interests = Interests::default();
        let mut matches: Vec<Match> = Vec::new();
        let mut places = Vec::with_capacity(readers.len());
        for planned in readers {
            let place = match interests.find(&planned.interest) {
                Some(number) => usize::try_from(number).unwrap_or(usize::MAX),
                None => {
                    interests.insert(&planned.interest, matches.len() as u64);
                    matches.push(Match {
                        events: Vec::new(),
                        with_previous: false,
                        latest: None,
                    });
                    matches.len() - 1
                }
            };
            if let Some(it) = matches.get_mut(place) {
                it.with_previous |= planned.with_previous;
            }
            places.push(place);
        }
        Self {
            limits,
            interests,
            matches,
            places,
            bytes: 0,
            long: None,
        }
    }

    /// Scans from `from` to at most `until`. Returns the first revision that it did not read.
    fn go(
        &mut self,
        view: &ReadView<'_>,
        plan: &Plan,
        from: Revision,
        until: Revision,
    ) -> Result<Revision, Error> {
        let mut cursor = view.events(from)?;
        let (mut revisions, mut last) = (0, from - 1);
        let mut earlier_bytes = 0;
        while let Some(((revision, sub), event)) = cursor.placed()? {
            if revision > until {
                break;
            }
            if revision != last {
                if self.long.is_some()
                    || revisions >= self.limits.step_revisions
                    || self.bytes >= self.limits.step_bytes
                {
                    return Ok(revision);
                }
                revisions += 1;
                (last, earlier_bytes) = (revision, self.bytes);
            }
            if let Some((_, last_sub)) = plan.unwatched_from((revision, sub)) {
                cursor = view.events_from((revision, last_sub + 1))?;
                continue;
            }
            let is_put = matches!(event.change, Change::Put { .. });
            // Planted bug: lose the deletions that closely follow a compaction.
            if planted(Canary::CompactionLosesDelete) && !is_put {
                let compacted = view.compacted();
                if compacted > 0 && revision < compacted + LOST_REVISIONS {
                    cursor.advance()?;
                    continue;
                }
            }
            let (mut shared, mut with_previous) = (None, false);
            let matches = &mut self.matches;
            let is_full = self.bytes - earlier_bytes > self.limits.revision_bytes;
            self.interests.visit(event.key, is_put, |place| {
                let place = usize::try_from(place).unwrap_or(usize::MAX);
                let Some(it) = matches.get_mut(place) else {
                    return;
                };
                it.note(revision, sub);
                if is_full {
                    self.long = Some(revision);
                    return;
                }
                let event = shared.get_or_insert_with(|| Arc::new(Event::copy(revision, &event)));
                it.events.push(Arc::clone(event));
                with_previous |= it.with_previous;
            });
            if let Some(event) = shared {
                if with_previous {
                    event.read_previous(view)?;
                }
                self.bytes += event.bytes();
            }
            cursor.advance()?;
        }
        Ok(until + 1)
    }
}

/// Loads the previous pairs of all events. Memory is already reserved for pairs as large as the events themselves.
/// Gives up and returns false once the pairs exceed that size by `extra_bytes`.
pub fn read_all_previous(
    view: &ReadView<'_>,
    events: &Events,
    extra_bytes: usize,
) -> Result<bool, Error> {
    let mut bytes = 0;
    for event in events.list() {
        if bytes > events.bytes() + extra_bytes {
            return Ok(false);
        }
        event.read_previous(view)?;
        bytes += event.previous().map_or(0, |pair| pair.value.len());
    }
    Ok(true)
}
