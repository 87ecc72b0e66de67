//! Checks that need only the stream itself, not the log.

use super::{Check, Stream, Tally};
use crate::judge::case::Case;
use crate::record::watch::{Event, Kind, ResponseBody};
use rustc_hash::FxHashSet;

/// etcd puts at most this many revisions in one response. If more are waiting, the header's revision is higher than
/// that of events that haven't been sent yet.
const ETCD_BATCH_REVISIONS: i64 = 1000;

pub(super) fn check(case: &Case<'_>, stream: Stream<'_>, tally: &mut Tally) {
    filter(case, stream, tally);
    order(case, stream, tally);
    unique(case, stream, tally);
    responses(case, stream, tally);
    headers(case, stream, tally);
}

/// Checks that a response's header revision is lower than the next event's revision. Some clients resume after the
/// header revision of the last response with events, and would otherwise miss that event.
fn headers(case: &Case<'_>, stream: Stream<'_>, tally: &mut Tally) {
    // The last event's revision, and the header revision that a client would resume after.
    let mut reached = stream.begins().unwrap_or(1) - 1;
    let mut resumes_after = None;
    for (response, told) in stream.stream.told.iter().enumerate() {
        let ResponseBody::Events { events, fragment } = &told.what else {
            continue;
        };
        let (Some(first), Some(last)) = (events.first(), events.last()) else {
            continue;
        };
        // Other checks report a repeated event.
        if let Some(header) = resumes_after.filter(|_| first.kv.mod_revision > reached) {
            tally.evaluated(Check::Header, 1);
            if first.kv.mod_revision <= header {
                tally.violation(Check::Header, || {
                    let why = format!(
                        "received events up to revision {reached} with revision {header} in the header, then {}",
                        in_words(first)
                    );
                    let title = "A watch response's header ran ahead of its events";
                    stream.violation(case, response, Some(first), title, &why)
                });
            }
        }
        // Fragments share their header, and a client can't resume between them.
        resumes_after = None;
        if !fragment {
            let is_near = told.revision.saturating_sub(reached) <= ETCD_BATCH_REVISIONS;
            resumes_after = is_near.then_some(told.revision);
            reached = reached.max(last.kv.mod_revision);
        }
    }
}

/// Checks that events match the range and filters, and aren't older than the start revision.
fn filter(case: &Case<'_>, stream: Stream<'_>, tally: &mut Tally) {
    let request = &stream.stream.request;
    let begins = stream.begins().unwrap_or(0);
    for (response, event) in stream.events() {
        tally.evaluated(Check::Filter, 1);
        tally.evaluated(Check::Future, 1);
        let unwanted = match event.kind {
            Kind::Put => request.no_put,
            Kind::Delete => request.no_delete,
        };
        if unwanted || !request.range.contains(&event.kv.key) {
            tally.violation(Check::Filter, || {
                let why = format!(
                    "watched {}{} but received {}",
                    request.range,
                    if unwanted { " with a filter" } else { "" },
                    in_words(event)
                );
                let title = "A watcher received an event it did not request";
                stream.violation(case, response, Some(event), title, &why)
            });
        }
        if event.kv.mod_revision < begins {
            tally.violation(Check::Future, || {
                let why = format!(
                    "started at revision {begins} but received {}",
                    in_words(event)
                );
                let title = "A watcher received an event older than its start revision";
                stream.violation(case, response, Some(event), title, &why)
            });
        }
    }
}

fn order(case: &Case<'_>, stream: Stream<'_>, tally: &mut Tally) {
    let mut last: Option<&Event> = None;
    for (response, event) in stream.events() {
        if let Some(last) = last {
            tally.evaluated(Check::Ordered, 1);
            if event.kv.mod_revision < last.kv.mod_revision {
                tally.violation(Check::Ordered, || {
                    let why = format!("received {}, then {}", in_words(last), in_words(event));
                    let title = "A watcher received events out of order";
                    stream.violation(case, response, Some(event), title, &why)
                });
            }
        }
        last = Some(event);
    }
}

fn unique(case: &Case<'_>, stream: Stream<'_>, tally: &mut Tally) {
    let mut seen: FxHashSet<(i64, &str)> = FxHashSet::default();
    for (response, event) in stream.events() {
        tally.evaluated(Check::Unique, 1);
        if !seen.insert((event.kv.mod_revision, &event.kv.key)) {
            tally.violation(Check::Unique, || {
                let why = format!("received {} twice", in_words(event));
                let title = "A watcher received the same event twice";
                stream.violation(case, response, Some(event), title, &why)
            });
        }
    }
}

/// Checks how events are grouped into responses: the atomic, bookmarkable and fragments checks.
fn responses(case: &Case<'_>, stream: Stream<'_>, tally: &mut Tally) {
    let mut before: Option<i64> = None;
    let mut in_parts = false;
    let mut bookmark: Option<i64> = None;
    for (response, told) in stream.stream.told.iter().enumerate() {
        let (events, fragment) = match &told.what {
            ResponseBody::Events { events, fragment } => (events, *fragment),
            ResponseBody::Progress => {
                bookmark = Some(told.revision.max(bookmark.unwrap_or(0)));
                if in_parts {
                    tally.violation(Check::Fragments, || {
                        let why = "received a progress notification between fragments".to_owned();
                        let title = "A fragmented response was interrupted";
                        stream.violation(case, response, None, title, &why)
                    });
                }
                continue;
            }
            ResponseBody::Created | ResponseBody::Canceled { .. } => continue,
        };
        let (Some(first), Some(last)) = (events.first(), events.last()) else {
            continue;
        };
        if let Some(before) = before {
            tally.evaluated(Check::Atomic, 1);
            if before == first.kv.mod_revision && !in_parts {
                tally.violation(Check::Atomic, || {
                    let why = format!("received revision {before} in two responses");
                    let title = "A transaction's events were split across responses";
                    stream.violation(case, response, Some(first), title, &why)
                });
            }
        }
        if let Some(bookmark) = bookmark {
            tally.evaluated(Check::Bookmarkable, 1);
            if first.kv.mod_revision <= bookmark {
                tally.violation(Check::Bookmarkable, || {
                    let why = format!(
                        "received a progress notification for revision {bookmark}, then {}",
                        in_words(first)
                    );
                    let title = "An event arrived after a progress notification that covered it";
                    stream.violation(case, response, Some(first), title, &why)
                });
            }
        }
        if fragment {
            tally.evaluated(Check::Fragments, 1);
            if !stream.stream.request.fragment {
                tally.violation(Check::Fragments, || {
                    let why = "received fragments without requesting them".to_owned();
                    let title = "A response was unexpectedly fragmented";
                    stream.violation(case, response, Some(first), title, &why)
                });
            }
        }
        before = Some(last.kv.mod_revision);
        in_parts = fragment;
    }
}

pub(super) fn in_words(event: &Event) -> String {
    let at = event.kv.mod_revision;
    match event.kind {
        Kind::Put => format!("{} = {} at revision {at}", event.kv.key, event.kv.value),
        Kind::Delete => format!("the deletion of {} at revision {at}", event.kv.key),
    }
}
