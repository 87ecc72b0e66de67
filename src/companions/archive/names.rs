//! Object names. Indexes have a fixed width, so names sort in log order.

use quorate_store::mvcc::archive_names::{parse_time, time};
use quorate_store::mvcc::{ArchiveLine, Point};

pub const BASE: &str = "base";

/// The name of an object with log entries. Names sort by last entry, so a listing that starts at an index includes all
/// later entries.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct LogName {
    /// The index of the object's last entry, with the most recent revision and time recorded at or before that entry.
    pub end: Point,
    pub first: u64,
    pub chapter: Point,
}

impl LogName {
    pub fn path(&self, line: ArchiveLine) -> String {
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

pub fn chapter(line: ArchiveLine, base: Point) -> String {
    format!(
        "{line}/{:020}-r{}-{}",
        base.index,
        base.revision,
        time(base.unix_ms)
    )
}

pub fn base(line: ArchiveLine, base: Point) -> String {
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

pub fn origin(line: ArchiveLine) -> String {
    format!("{line}/origin.json")
}

pub fn origin_copy(line: ArchiveLine, base: Point) -> String {
    format!("{}/origin.json", chapter(line, base))
}

pub fn requests(line: ArchiveLine) -> String {
    format!("{line}/request")
}

pub fn proofs(line: ArchiveLine) -> String {
    format!("{line}/proof")
}

pub fn proof(line: ArchiveLine, unix_ms: u64, is_proven: bool) -> String {
    let outcome = if is_proven { "proven" } else { "failed" };
    format!("{}/{}-{outcome}.json", proofs(line), time(unix_ms))
}

/// Parses the name of an `archive verify` result into the time of the run and whether it succeeded.
pub fn parse_proof(name: &str) -> Option<(u64, bool)> {
    let (time, outcome) = name.strip_suffix(".json")?.split_once('-')?;
    Some((parse_time(time)?, outcome == "proven"))
}
