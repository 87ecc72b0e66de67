//! Chooses the line to restore from, so that users need to name one only if two clusters share a URL.

use super::{CHAPTER_MS_MAX, CLOCK_SLACK_MS};
use crate::mvcc::{Line, Point};
use crate::telemetry::time_text;
use crate::types::Revision;
use std::fmt;

/// Where a restore stops.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Goal {
    Newest,
    /// Milliseconds since 1970.
    Time(u64),
    /// Just before the next revision.
    Revision(Revision),
    Entry(u64),
}

/// A line's oldest base and newest entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Span {
    pub line: Line,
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

    fn is_after(self, point: Point) -> bool {
        match self {
            Self::Newest => true,
            Self::Time(time) => time > point.unix_ms,
            Self::Revision(revision) => revision > point.revision,
            Self::Entry(index) => index > point.index,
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

impl fmt::Display for Span {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "line {} from {} to {}", self.line, self.from, self.to)
    }
}

/// The error says why no single line has the goal.
pub fn line_for(goal: Goal, spans: &[Span]) -> Result<Line, String> {
    // A line ends at its last write, so a later time can still be its own if the cluster was idle.
    let may_be_idle = |span: &Span| {
        let time = match goal {
            Goal::Newest => u64::MAX,
            Goal::Time(time) => time,
            Goal::Revision(_) | Goal::Entry(_) => return false,
        };
        let silent_until = span.to.unix_ms.saturating_add(2 * CHAPTER_MS_MAX);
        !spans.iter().any(|other| {
            let succeeds =
                other.line > span.line && other.line.started_ms + CLOCK_SLACK_MS > span.to.unix_ms;
            succeeds && other.to.unix_ms > span.to.unix_ms
                || other.to.unix_ms.min(time) > silent_until
        })
    };
    let has_goal =
        |span: &&Span| !goal.is_before(span.from) && (!goal.is_after(span.to) || may_be_idle(span));
    let candidates: Vec<_> = spans.iter().filter(has_goal).copied().collect();
    let listed = |spans: &[Span]| Vec::from_iter(spans.iter().map(Span::to_string)).join("; ");
    match candidates[..] {
        [only] => Ok(only.line),
        [] if spans.is_empty() => {
            Err("the archive has no complete base yet, or this is the wrong URL".to_owned())
        }
        [] => Err(format!(
            "the archive doesn't have {goal}. It has {}",
            listed(spans)
        )),
        _ => Err(format!(
            "more than one line has {goal}, so choose one with --line: {}",
            listed(&candidates)
        )),
    }
}
