//! Checks the promises to watchers.
//!
//! Nine checks come from etcd's robustness tests and keep their names, and six are our own. Some need only the stream
//! ([`alone`]). The others compare it with the log reconstructed from the writers and other watchers ([`against_log`]).
//!
//! | check | what must hold |
//! |---|---|
//! | filter | only requested events arrive |
//! | ordered | revisions never decrease |
//! | unique | no event twice |
//! | atomic | the events of one revision arrive in one response, or in its fragments |
//! | bookmarkable | no event arrives after a progress notification that covers it |
//! | reliable | no event is missing between the first and the last, and each matches its write |
//! | resumable | a stream with a start revision begins with the first event from that revision on |
//! | prev-kv | the previous pair is the key's state just before the event |
//! | is-create | an event reports that it created its key exactly if the key didn't exist |
//! | progress | progress up to a revision comes after all events up to it |
//! | compacted | a watch is canceled as compacted only if its next revision was compacted |
//! | future | no event is older than the start revision (etcd #20221) |
//! | fragments | responses are fragmented only on request, and are never interrupted |
//! | edge | a deletion at the revision of a compaction is not lost (etcd #19179) |
//! | header | later events have higher revisions than a response's header, unless the watcher is far behind |

mod against_log;
mod alone;

use super::case::Case;
use super::finding::{Finding, Violation};
use crate::record::call::Call;
use crate::record::operation::Outcome;
use crate::record::watch::{Event, ResponseBody, WatchStream};

/// The maximum number of violations to report for each check.
const SHOWN: usize = 3;

/// The checks. `ALL` lists them in report order.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Check {
    Filter,
    Ordered,
    Unique,
    Atomic,
    Bookmarkable,
    Reliable,
    Resumable,
    PreviousPair,
    IsCreate,
    Progress,
    Compacted,
    Future,
    Fragments,
    Edge,
    Header,
}

impl Check {
    pub const ALL: [Self; 15] = [
        Self::Reliable,
        Self::Resumable,
        Self::Atomic,
        Self::Ordered,
        Self::Unique,
        Self::Filter,
        Self::Bookmarkable,
        Self::Progress,
        Self::PreviousPair,
        Self::IsCreate,
        Self::Compacted,
        Self::Future,
        Self::Fragments,
        Self::Edge,
        Self::Header,
    ];

    pub fn name(self) -> &'static str {
        match self {
            Self::Filter => "watch-filter",
            Self::Ordered => "watch-ordered",
            Self::Unique => "watch-unique",
            Self::Atomic => "watch-atomic",
            Self::Bookmarkable => "watch-bookmarkable",
            Self::Reliable => "watch-reliable",
            Self::Resumable => "watch-resumable",
            Self::PreviousPair => "watch-prev-kv",
            Self::IsCreate => "watch-is-create",
            Self::Progress => "watch-progress",
            Self::Compacted => "watch-compacted",
            Self::Future => "watch-future",
            Self::Fragments => "watch-fragments",
            Self::Edge => "watch-edge",
            Self::Header => "watch-header",
        }
    }

    fn promise(self) -> &'static str {
        match self {
            Self::Filter => "A watcher receives only events that match its key range and filters.",
            Self::Ordered => "A watcher receives events in revision order.",
            Self::Unique => "A watcher never receives the same event twice.",
            Self::Atomic => "All events from one transaction arrive in the same response.",
            Self::Bookmarkable => {
                "No event arrives after a progress notification that covers its revision."
            }
            Self::Reliable => "A watcher receives every change exactly as it was written.",
            Self::Resumable => "A resumed watch picks up exactly where it left off.",
            Self::PreviousPair => "An event carries the correct previous key-value pair.",
            Self::IsCreate => "An event correctly reports whether its key was just created.",
            Self::Progress => {
                "A progress notification is sent only after all events up to its revision."
            }
            Self::Compacted => {
                "A watch is canceled as compacted only if its next revision was compacted."
            }
            Self::Future => "A watcher receives no events older than its start revision.",
            Self::Fragments => {
                "Responses are fragmented only on request and are never interrupted."
            }
            Self::Edge => "A delete event at the compaction revision is still delivered.",
            Self::Header => {
                "A watcher that resumes after the revision in a response's header misses no event."
            }
        }
    }
}

/// The results of the checks, summed over all streams.
#[derive(Debug, Default)]
struct Tally {
    evaluated: [u64; Check::ALL.len()],
    violations: [Vec<Violation>; Check::ALL.len()],
}

impl Tally {
    fn evaluated(&mut self, check: Check, times: u64) {
        if let Some(count) = self.evaluated.get_mut(check as usize) {
            *count += times;
        }
    }

    fn violation(&mut self, check: Check, violation: impl FnOnce() -> Violation) {
        if let Some(violations) = self.violations.get_mut(check as usize)
            && violations.len() < SHOWN
        {
            violations.push(violation());
        }
    }
}

/// One stream, with its number in the recording.
#[derive(Clone, Copy)]
struct Stream<'a> {
    number: usize,
    stream: &'a WatchStream,
}

impl<'a> Stream<'a> {
    /// Every event with the number of its response.
    fn events(self) -> impl Iterator<Item = (usize, &'a Event)> {
        let told = self.stream.told.iter().enumerate();
        told.flat_map(|(response, told)| {
            let events: &[Event] = match &told.what {
                ResponseBody::Events { events, .. } => events,
                ResponseBody::Created | ResponseBody::Progress | ResponseBody::Canceled { .. } => {
                    &[]
                }
            };
            events.iter().map(move |event| (response, event))
        })
    }

    /// The first revision that the stream must deliver. `None` if that is unknown because the watch was never created.
    fn begins(self) -> Option<i64> {
        if self.stream.request.start_revision > 0 {
            return Some(self.stream.request.start_revision);
        }
        let mut told = self.stream.told.iter();
        let created = told.find(|told| matches!(told.what, ResponseBody::Created))?;
        Some(created.revision + 1)
    }

    #[allow(clippy::needless_pass_by_value, reason = "callers format it for this")]
    fn violation(
        self,
        case: &Case<'_>,
        response: usize,
        event: Option<&Event>,
        title: impl Into<String>,
        explanation: &str,
    ) -> Violation {
        let revision = event.map_or(0, |event| event.kv.mod_revision);
        let operation = super::oracle::writer(case, revision);
        let watcher = &self.stream.watcher;
        let node = self.stream.node;
        Violation {
            title: title.into(),
            explanation: format!("{watcher} on n{node} {explanation}"),
            contradicts: String::new(),
            operations: operation.into_iter().collect(),
            offender: operation,
            watch: Some((self.number, response)),
            key: event.map(|event| event.kv.key.clone()),
            at: self.stream.told.get(response).map(|told| told.at),
        }
    }
}

/// Compactions that may have taken effect: (revision, time sent).
fn compactions(case: &Case<'_>) -> Vec<(i64, u64)> {
    // On a shared cluster, other clients can compact at any time. Only a canceled watch reveals that.
    let is_shared = case.recording.about.namespace.is_some();
    let responses = case.recording.watches.iter().flat_map(|it| &it.told);
    let foreign = responses.filter_map(|told| match told.what {
        ResponseBody::Canceled {
            compact_revision, ..
        } if is_shared => Some((compact_revision, 0)),
        _ => None,
    });
    let operations = case.recording.operations.iter();
    operations
        .filter(|operation| !matches!(operation.outcome, Outcome::Refused(_)))
        .filter_map(|operation| match operation.call {
            Call::Compact { revision } => Some((revision, operation.invoked)),
            _ => None,
        })
        .chain(foreign)
        .collect()
}

pub fn judge(case: &Case<'_>) -> Vec<Finding> {
    let mut tally = Tally::default();
    let mut compactions = compactions(case);
    compactions.extend(super::auto_compaction::allowed(case.recording));
    let (mut events, mut unchecked) = (0, 0);
    for (number, stream) in case.recording.watches.iter().enumerate() {
        let stream = Stream { number, stream };
        events += stream.events().count();
        alone::check(case, stream, &mut tally);
        unchecked += against_log::check(case, stream, &compactions, &mut tally);
    }
    let streams = case.recording.watches.len();
    let Tally {
        evaluated,
        violations,
    } = tally;
    let mut violations: Vec<Vec<Violation>> = violations.into();
    let of = |check: Check| {
        let evaluated = evaluated.get(check as usize).copied().unwrap_or(0);
        let violations = violations.get_mut(check as usize);
        let violations = violations.map(std::mem::take).unwrap_or_default();
        let (name, promise) = (check.name(), check.promise());
        if evaluated == 0 && violations.is_empty() {
            return Finding::not_applicable(name, promise, nothing(check));
        }
        let mut summary = match check {
            Check::Reliable => format!("{evaluated} of {events} events on {streams} streams"),
            _ => format!("{evaluated} checks on {streams} streams"),
        };
        if check == Check::Reliable && unchecked > 0 {
            summary.push_str(&format!(
                "; {unchecked} revisions could not be cross-checked"
            ));
        }
        Finding::of(name, promise, evaluated, summary, violations)
    };
    Check::ALL.map(of).into()
}

fn nothing(check: Check) -> &'static str {
    match check {
        Check::Compacted => "no watch was canceled",
        Check::Fragments => "no response was fragmented",
        Check::Edge => "no watch covered a deletion at a compaction revision",
        Check::Progress | Check::Bookmarkable => "no watcher received a progress notification",
        Check::PreviousPair => "no watcher requested previous key-value pairs",
        _ => "no watcher received an event",
    }
}

#[cfg(test)]
#[path = "tests.rs"]
mod tests;
