//! The names in a bucket. Indexes have a fixed width, so names sort like the log.

use crate::mvcc::{Line, Point};
use crate::telemetry::time_text;
use chrono::{DateTime, NaiveDateTime};
use std::fmt;
use std::str::FromStr;

pub const BASE: &str = "base";
const TIME: &str = "%Y%m%dT%H%M%S%.3fZ";

/// An object with log entries. It sorts by its last entry, so a listing that starts at an index has everything after it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct LogName {
    /// The index of the last entry. The revision and time are those of the newest note up to there.
    pub end: Point,
    pub first: u64,
    pub chapter: Point,
}

impl LogName {
    pub fn path(&self, line: Line) -> String {
        let (chapter, end) = (chapter(line, self.chapter), self.end);
        let (revision, time) = (end.revision, time(end.unix_ms));
        format!(
            "{chapter}/{:020}-{:020}-r{revision}-{time}",
            end.index, self.first
        )
    }

    pub fn parse(chapter: Point, name: &str) -> Option<Self> {
        let (last, rest) = name.split_once('-')?;
        let start = parse_chapter(rest)?;
        let index = last
            .parse()
            .ok()
            .filter(|last| (start.index..u64::MAX).contains(last))?;
        Some(Self {
            end: Point { index, ..start },
            first: start.index,
            chapter,
        })
    }
}

pub fn chapter(line: Line, base: Point) -> String {
    format!(
        "{line}/{:020}-r{}-{}",
        base.index,
        base.revision,
        time(base.unix_ms)
    )
}

pub fn base(line: Line, base: Point) -> String {
    format!("{}/{BASE}", chapter(line, base))
}

pub fn parse_chapter(name: &str) -> Option<Point> {
    let (index, rest) = name.split_once("-r")?;
    let (revision, time) = rest.split_once('-')?;
    Some(Point {
        index: index.parse().ok().filter(|index| *index < u64::MAX)?,
        revision: revision.parse().ok()?,
        unix_ms: parse_time(time)?,
    })
}

pub fn proofs(line: Line) -> String {
    format!("{line}/proof")
}

pub fn proof(line: Line, unix_ms: u64, is_proven: bool) -> String {
    let outcome = if is_proven { "proven" } else { "failed" };
    format!("{}/{}-{outcome}.json", proofs(line), time(unix_ms))
}

/// A proof's time, and whether it succeeded.
pub fn parse_proof(name: &str) -> Option<(u64, bool)> {
    let (time, outcome) = name.strip_suffix(".json")?.split_once('-')?;
    Some((parse_time(time)?, outcome == "proven"))
}

fn time(unix_ms: u64) -> impl fmt::Display {
    let time = DateTime::from_timestamp_millis(unix_ms.cast_signed());
    time.unwrap_or_default().format(TIME)
}

fn parse_time(text: &str) -> Option<u64> {
    let time = NaiveDateTime::parse_from_str(text, TIME).ok()?;
    time.and_utc().timestamp_millis().try_into().ok()
}

impl fmt::Display for Line {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "{}-{:016x}", time(self.started_ms), self.random)
    }
}

impl FromStr for Line {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let line = text.split_once('-').and_then(|(time, random)| {
            Some(Self {
                started_ms: parse_time(time)?,
                random: u64::from_str_radix(random, 16).ok()?,
            })
        });
        line.ok_or("expected the name of a line, as `quorate archive list` prints it")
    }
}

/// For people. `--at` accepts both the time and the revision.
impl fmt::Display for Point {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            out,
            "{} (revision {})",
            time_text(self.unix_ms),
            self.revision
        )
    }
}
