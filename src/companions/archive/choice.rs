//! Chooses the timeline to restore from, or names the candidates if more than one is plausible.

use super::clock::Located;
use super::descent::{self, Timeline};
use super::origin::Source;
use quorate_base::telemetry::time_text;
use quorate_base::types::Revision;
use quorate_store::mvcc::{ArchiveLine, Point};
use std::collections::BTreeMap;
use std::fmt;

/// Where a restore stops.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Goal {
    Newest,
    /// Milliseconds since the Unix epoch.
    Time(u64),
    /// Stops just before the first change after this revision.
    Revision(Revision),
    Entry(u64),
}

/// The extent of a timeline, from its oldest base backup to its newest log entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Span {
    pub line: ArchiveLine,
    pub from: Point,
    pub to: Point,
}

impl Goal {
    pub fn is_before(self, point: Point) -> bool {
        match self {
            Self::Newest => false,
            Self::Time(time) => time < point.unix_ms,
            Self::Revision(revision) => revision < point.revision,
            Self::Entry(index) => index < point.index,
        }
    }
}

impl fmt::Display for Goal {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Newest => write!(out, "the newest moment"),
            Self::Time(time) => write!(out, "{}", time_text(*time)),
            Self::Revision(revision) => write!(out, "revision {revision}"),
            Self::Entry(index) => write!(out, "entry {index}"),
        }
    }
}

/// Finds the one timeline that has `goal`. Fails with an explanation if none or several do, or if it has no base.
///
/// If the goal is a time, `times` says where each timeline has it.
pub fn line_for(
    goal: Goal,
    all: &[Timeline],
    times: &BTreeMap<ArchiveLine, Located>,
) -> Result<ArchiveLine, String> {
    let current = descent::current(all);
    let has_goal = |timeline: &&Timeline| {
        let is_current = current.iter().any(|it| it.line == timeline.line);
        let (start, end) = (timeline.start(), timeline.end);
        match goal {
            Goal::Newest => is_current,
            Goal::Revision(revision) => (start.revision..=end.revision).contains(&revision),
            Goal::Entry(index) => (start.index..=end.index).contains(&index),
            Goal::Time(time) if timeline.chapters.is_empty() => is_current && time >= end.unix_ms,
            Goal::Time(_) => match times.get(&timeline.line) {
                Some(Located::At(place)) => is_current || !place.is_after_end,
                Some(Located::Unclear(..)) => true,
                Some(Located::Nowhere) | None => false,
            },
        }
    };
    let real = all.iter().filter(|it| !it.is_false_start(all));
    let candidates = Vec::from_iter(real.clone().filter(has_goal));
    match candidates[..] {
        [only] if only.first_base.is_some() => Ok(only.line),
        [only] => Err(without_base(goal, only, all)),
        [] if all.is_empty() => {
            Err("the archive has no complete base yet, or this is the wrong URL".to_owned())
        }
        [] => Err(format!(
            "the archive doesn't have {goal}. It has {}",
            described(real)
        )),
        _ => Err(format!(
            "more than one timeline has {goal}, so choose one with --line: {}",
            described(candidates)
        )),
    }
}

fn without_base(goal: Goal, timeline: &Timeline, all: &[Timeline]) -> String {
    let text = format!("{goal} is in {}", described([timeline]));
    let others = Vec::from_iter(all.iter().filter(|it| it.first_base.is_some()));
    let warning = match timeline.source() {
        _ if others.is_empty() => return text,
        Some(Source::Restored(_)) => "can bring back changes that a restore undid",
        _ => "lacks its changes",
    };
    format!("{text}. Another timeline {warning}: {}", described(others))
}

/// Describes timelines, each with the flags that restore it.
pub fn described<'t>(timelines: impl IntoIterator<Item = &'t Timeline>) -> String {
    let describe = |timeline: &Timeline| {
        let (line, end) = (timeline.line, timeline.end);
        let began = match timeline.source() {
            Some(Source::Empty) => ", which began empty",
            _ => "",
        };
        match (timeline.first_base, timeline.source()) {
            (Some(from), _) => format!("--line {line} from {from} to {end}{began}"),
            (None, Some(Source::Restored(from))) => format!(
                "timeline {line}, which has no complete base yet. It ends at {end}, and you can restore the state that \
                 it began with by passing --line {} {} (revision {})",
                from.line,
                from.entry.map_or_else(
                    || format!("--at {}", from.revision),
                    |entry| format!("--entry {entry}")
                ),
                from.revision
            ),
            (None, _) => {
                format!("timeline {line}, which has no complete base yet. It ends at {end}")
            }
        }
    };
    Vec::from_iter(timelines.into_iter().map(describe)).join("; ")
}
