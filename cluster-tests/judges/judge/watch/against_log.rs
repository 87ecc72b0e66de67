//! Compares a watch stream with the log that was reconstructed from the writers and the other watchers.

use super::alone::in_words;
use super::{Check, Stream, Tally};
use crate::judge::case::Case;
use crate::judge::finding::Violation;
use crate::judge::log::Version;
use crate::record::watch::{Event, Kind, ResponseBody};
use rustc_hash::FxHashMap;

/// Runs the checks on one stream. Returns the number of revisions that aren't completely known, where a missing event
/// can't be detected.
pub(super) fn check(
    case: &Case<'_>,
    stream: Stream<'_>,
    compactions: &[(i64, u64)],
    tally: &mut Tally,
) -> u64 {
    let Some(begins) = stream.begins() else {
        return 0;
    };
    for (response, event) in stream.events() {
        contents(case, stream, response, event, tally);
        if stream.stream.request.prev_kv {
            previous(case, stream, response, event, compactions, tally);
        } else if event.previous.is_some() {
            tally.evaluated(Check::PreviousPair, 1);
            tally.violation(Check::PreviousPair, || {
                let why = format!(
                    "did not set prev_kv but received one with {}",
                    in_words(event)
                );
                stream.violation(
                    case,
                    response,
                    Some(event),
                    "An event carried an unrequested previous key-value pair",
                    &why,
                )
            });
        }
    }
    cancellations(case, stream, begins, compactions, tally);
    completeness(case, stream, begins, compactions, tally)
}

/// Checks that the event matches the write, and correctly reports whether it created its key.
fn contents(
    case: &Case<'_>,
    stream: Stream<'_>,
    response: usize,
    event: &Event,
    tally: &mut Tally,
) {
    let log = &case.log;
    let at = event.kv.mod_revision;
    if log.has_gap(at, at) {
        return;
    }
    tally.evaluated(Check::Reliable, 1);
    let written = log.keys.find(&event.kv.key).and_then(|key| {
        let versions = log.history(key);
        let found = versions.binary_search_by_key(&at, |version| version.revision);
        versions.get(found.ok()?)
    });
    if !written.is_some_and(|version| is_of(event, version)) {
        tally.violation(Check::Reliable, || {
            let why = match written.and_then(|version| version.value) {
                Some(value) => format!(
                    "received {}, which does not match the write of {value} at that revision",
                    full(event)
                ),
                None => format!("received {}, which never happened", full(event)),
            };
            let title = "A watcher received an event that matches no write";
            stream.violation(case, response, Some(event), title, &why)
        });
    }
    if event.kind == Kind::Put
        && let Ok(before) = log.at_name(&event.kv.key, at - 1)
    {
        tally.evaluated(Check::IsCreate, 1);
        let says = event.kv.create_revision == at;
        if says != before.is_none() || says != (event.kv.version == 1) {
            tally.violation(Check::IsCreate, || {
                let why = format!(
                    "received {} with create revision {} and version {}; the previous key-value pair was {}",
                    in_words(event),
                    event.kv.create_revision,
                    event.kv.version,
                    before.map_or("none".to_owned(), |view| view.to_string())
                );
                let title = "An event misreported whether its key was just created";
                stream.violation(case, response, Some(event), title, &why)
            });
        }
    }
}

fn is_of(event: &Event, version: &Version<'_>) -> bool {
    match (event.kind, version.value) {
        (Kind::Put, Some(value)) => {
            event.kv.value == value
                && event.kv.create_revision == version.create_revision
                && event.kv.version == version.version
                && event.kv.lease == version.lease
        }
        (Kind::Delete, None) => true,
        _ => false,
    }
}

fn full(event: &Event) -> String {
    let kv = &event.kv;
    format!(
        "{} (created at {}, version {}, lease {:x})",
        in_words(event),
        kv.create_revision,
        kv.version,
        kv.lease
    )
}

/// Checks `prev_kv`. It can be missing, because etcd looks up the previous value only when it sends the event, and a
/// compaction may have removed that value by then.
fn previous(
    case: &Case<'_>,
    stream: Stream<'_>,
    response: usize,
    event: &Event,
    compactions: &[(i64, u64)],
    tally: &mut Tally,
) {
    let at = event.kv.mod_revision;
    let Ok(expected) = case.log.at_name(&event.kv.key, at - 1) else {
        return;
    };
    let told_at = stream.stream.told.get(response).map_or(0, |told| told.at);
    let compacted = || {
        let mut compactions = compactions.iter();
        compactions.any(|(revision, asked)| *revision >= at && *asked <= told_at)
    };
    tally.evaluated(Check::PreviousPair, 1);
    let fine = match (&expected, &event.previous) {
        (None, None) => true,
        (Some(expected), Some(previous)) => expected.is(previous),
        (Some(_), None) => compacted(),
        (None, Some(_)) => false,
    };
    if !fine {
        tally.violation(Check::PreviousPair, || {
            let told = event.previous.as_ref();
            let why = format!(
                "received {} with prev_kv {}; expected {}",
                in_words(event),
                told.map_or("none".to_owned(), ToString::to_string),
                expected.map_or("none".to_owned(), |view| view.to_string())
            );
            let title = "An event carried the wrong previous key-value pair";
            stream.violation(case, response, Some(event), title, &why)
        });
    }
}

fn cancellations(
    case: &Case<'_>,
    stream: Stream<'_>,
    begins: i64,
    compactions: &[(i64, u64)],
    tally: &mut Tally,
) {
    for (response, told) in stream.stream.told.iter().enumerate() {
        let ResponseBody::Canceled {
            compact_revision, ..
        } = told.what
        else {
            continue;
        };
        tally.evaluated(Check::Compacted, 1);
        if compact_revision == 0 {
            continue;
        }
        let last = stream
            .events()
            .map(|(_, event)| event.kv.mod_revision)
            .max();
        let next = begins.max(last.map_or(0, |last| last + 1));
        let mut asked = compactions.iter();
        let asked = asked.any(|(revision, at)| *revision == compact_revision && *at <= told.at);
        if !asked || compact_revision <= next {
            tally.violation(Check::Compacted, || {
                let why = if asked {
                    format!(
                        "was canceled by a compaction at revision {compact_revision}, but only \
                         needed revision {next} and later"
                    )
                } else {
                    format!("was canceled by a compaction at revision {compact_revision} that no client requested")
                };
                let title = "A watch was wrongly canceled as compacted";
                stream.violation(case, response, None, title, &why)
            });
        }
    }
}

/// Checks that no event is missing before the first event, between events, or before a progress notification.
fn completeness(
    case: &Case<'_>,
    stream: Stream<'_>,
    begins: i64,
    compactions: &[(i64, u64)],
    tally: &mut Tally,
) -> u64 {
    let mut told: FxHashMap<i64, Vec<&str>> = FxHashMap::default();
    for (_, event) in stream.events() {
        let keys = told.entry(event.kv.mod_revision).or_default();
        keys.push(&event.kv.key);
    }
    let mut unknown = 0;
    // The first revision that hasn't been checked yet.
    let mut next = begins;
    let mut first = true;
    for (response, one) in stream.stream.told.iter().enumerate() {
        let (to, check) = match &one.what {
            ResponseBody::Events { events, fragment } => {
                let last = events.last().map_or(0, |event| event.kv.mod_revision);
                // The rest of the last revision can arrive in the next fragment.
                let whole = if *fragment { last - 1 } else { last };
                let check = if first && stream.stream.request.start_revision > 0 {
                    Check::Resumable
                } else {
                    Check::Reliable
                };
                if let Some(event) = events.first()
                    && check == Check::Resumable
                {
                    tally.evaluated(Check::Resumable, 1);
                    let upto = event.kv.mod_revision - 1;
                    let gap = (next, upto, check);
                    unknown += missing(case, stream, response, gap, &told, compactions, tally);
                    next = next.max(upto + 1);
                }
                first = false;
                (whole, Check::Reliable)
            }
            ResponseBody::Progress => {
                tally.evaluated(Check::Progress, 1);
                (one.revision, Check::Progress)
            }
            ResponseBody::Created | ResponseBody::Canceled { .. } => continue,
        };
        let gap = (next, to, check);
        unknown += missing(case, stream, response, gap, &told, compactions, tally);
        next = next.max(to + 1);
    }
    unknown
}

/// Reports the events from `from` to `to` that match the watch but were never delivered.
fn missing(
    case: &Case<'_>,
    stream: Stream<'_>,
    response: usize,
    (from, to, check): (i64, i64, Check),
    told: &FxHashMap<i64, Vec<&str>>,
    compactions: &[(i64, u64)],
    tally: &mut Tally,
) -> u64 {
    let log = &case.log;
    let request = &stream.stream.request;
    let told_at = stream.stream.told.get(response).map_or(0, |told| told.at);
    let mut unknown = 0;
    for revision in log.between(from, to) {
        unknown += u64::from(!revision.whole);
        let at = revision.revision;
        let delivered = told.get(&at);
        for key in log.changed(revision) {
            let name = log.keys.name(*key);
            let versions = log.history(*key);
            let found = versions.binary_search_by_key(&at, |version| version.revision);
            let Some(version) = found.ok().and_then(|found| versions.get(found)) else {
                continue;
            };
            let deleted = version.value.is_none();
            let filtered = if deleted {
                request.no_delete
            } else {
                request.no_put
            };
            if filtered || !request.range.contains(name) {
                continue;
            }
            let edge = deleted
                && compactions
                    .iter()
                    .any(|(revision, asked)| *revision == at && *asked <= told_at);
            if edge {
                tally.evaluated(Check::Edge, 1);
            }
            if delivered.is_some_and(|delivered| delivered.contains(&name)) {
                continue;
            }
            // A missing deletion at a compaction revision normally fails the edge check. But if a progress notification
            // overtook it, the deletion might still have arrived later, so it fails the progress check instead.
            let check = match check {
                Check::Progress => Check::Progress,
                _ if edge => Check::Edge,
                _ => check,
            };
            tally.violation(check, || lost(case, stream, response, check, name, version));
        }
    }
    unknown
}

fn lost(
    case: &Case<'_>,
    stream: Stream<'_>,
    response: usize,
    check: Check,
    name: &str,
    version: &Version<'_>,
) -> Violation {
    let at = version.revision;
    let what = match version.value {
        Some(value) => format!("{name} = {value} at revision {at}"),
        None => format!("the deletion of {name} at revision {at}"),
    };
    let then = stream.stream.told.get(response).map(|told| &told.what);
    let then = match then {
        Some(ResponseBody::Progress) => {
            "it received a progress notification covering that revision".to_owned()
        }
        Some(ResponseBody::Events { events, .. }) => format!(
            "it received {} instead",
            events.last().map(in_words).unwrap_or_default()
        ),
        _ => "it received a later revision instead".to_owned(),
    };
    let title = match check {
        Check::Progress => "A progress notification skipped an undelivered event",
        Check::Resumable => "A resumed watch missed its first event",
        Check::Edge => "A delete event at the compaction revision was lost",
        _ => "A watcher missed an event",
    };
    let why = format!("never received {what}; {then}");
    let operation = super::super::oracle::writer(case, at);
    Violation {
        contradicts: what,
        operations: operation.into_iter().collect(),
        offender: operation,
        key: Some(name.to_owned()),
        ..stream.violation(case, response, None, title, &why)
    }
}
