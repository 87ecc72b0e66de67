//! The latency of every request over time, on a logarithmic scale: one plot for reads and one for writes.
//!
//! Requests are snapped to a grid and every occupied cell is drawn, so a slow or failed request is never averaged away.

use super::figures::latency;
use super::picture::Picture;
use super::recovery::family;
use crate::record::call::Call;
use crate::record::operation::{Operation, Outcome};
use crate::record::recording::Recording;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;

/// The lower bound of each of the 20 rows in a power of ten: 100 × 10^(row / 20).
const ROW_STARTS: [u64; 20] = [
    100, 112, 126, 141, 158, 178, 200, 224, 251, 282, 316, 355, 398, 447, 501, 562, 631, 708, 794,
    891,
];
const ROWS_PER_DECADE: u64 = ROW_STARTS.len() as u64;
const PIXELS_PER_DECADE: u64 = 30;
/// The range of the latency axis, in microseconds. Latencies outside it are drawn at the edge.
const SHORTEST: u64 = 100;
const LONGEST: u64 = 999_999_999;
const DECADES: [&str; 8] = [
    "0.1 ms", "1 ms", "10 ms", "100 ms", "1 s", "10 s", "100 s", "1000 s",
];
/// The CSS classes of the outcomes, in drawing order, so that timeouts are on top. Rejections are drawn larger than
/// successes, so they stay visible.
const CLASSES: [&str; 3] = ["rejected", "answered", "unanswered"];

pub(super) const LEGEND: &str = "<p><small>Each mark is a request, at the time when it was sent: \
    <span class=answered>●</span>&nbsp;succeeded, <span class=rejected>●</span>&nbsp;rejected, \
    <span class=unanswered>■</span>&nbsp;timed out or failed with an unknown outcome. Faults are shaded.</small></p>\n";

/// One request. Times are in microseconds.
#[derive(Clone, Copy, Debug)]
pub struct Mark {
    pub sent: u64,
    pub latency: u64,
    pub is_read: bool,
    pub result: Drawn,
}

/// How a request ended, in the order of `CLASSES`.
#[derive(Clone, Copy, Debug)]
pub enum Drawn {
    Rejected,
    Answered,
    Unanswered,
}

impl Mark {
    pub(super) fn of(operation: &Operation) -> Self {
        Self {
            sent: operation.invoked,
            latency: latency(operation),
            is_read: matches!(operation.call, Call::Range(_) | Call::Txn(_))
                && !operation.call.writes(),
            result: match operation.outcome {
                Outcome::Refused(_) => Drawn::Rejected,
                Outcome::Ok { .. } => Drawn::Answered,
                Outcome::Unknown(_) => Drawn::Unanswered,
            },
        }
    }
}

pub(super) fn draw(picture: &mut Picture, recording: &Recording, marks: &[Mark]) {
    let decades = marks.iter().map(|it| row(it.latency) / ROWS_PER_DECADE);
    let (Some(lowest), Some(highest)) = (decades.clone().min(), decades.max()) else {
        return;
    };
    for (title, reads) in [("Latency of reads", true), ("Latency of writes", false)] {
        picture.text((0, picture.top + 16), "heading", title);
        picture.top += 24;
        let marks = marks.iter().filter(|it| it.is_read == reads);
        plot(picture, recording, marks, lowest..=highest + 1);
        picture.time_axis();
    }
}

/// Draws one latency plot. `decades` are the powers of ten that get a grid line, from bottom to top.
fn plot<'a>(
    picture: &mut Picture,
    recording: &Recording,
    marks: impl Iterator<Item = &'a Mark>,
    decades: RangeInclusive<u64>,
) {
    let (top, highest) = (picture.top, *decades.end());
    let count = highest - decades.start();
    let height = count * PIXELS_PER_DECADE;
    for window in recording.windows.iter().filter(|it| it.skipped.is_none()) {
        let class = format!("shade {}", family(&window.fault));
        let period = (window.began, window.ended);
        picture.bar(period, (top, height), &class, &window.nemesis);
    }
    for (decade, label) in (0..).zip(DECADES).filter(|it| decades.contains(&it.0)) {
        let y = top + (highest - decade) * PIXELS_PER_DECADE;
        picture.shapes += &format!("<line x2=100% y1={y} y2={y} />\n");
        picture.margin(y + 4, label);
    }
    let mut cells: [BTreeMap<u64, BTreeSet<u64>>; 3] = Default::default();
    for mark in marks {
        let rows = cells[mark.result as usize].entry(picture.column(mark.sent));
        rows.or_default()
            .insert(highest * ROWS_PER_DECADE - row(mark.latency));
    }
    let paths = CLASSES.iter().zip(&cells).filter(|it| !it.1.is_empty());
    let paths: String = paths
        .map(|(class, cells)| format!("<path class={class} d='{}'/>", strokes(cells)))
        .collect();
    picture.stretch(&paths, count * ROWS_PER_DECADE, height);
}

/// One vertical stroke for each series of adjacent cells. A stroke without length shows as a dot.
fn strokes(cells: &BTreeMap<u64, BTreeSet<u64>>) -> String {
    let mut path = String::new();
    for (column, rows) in cells {
        let rows: Vec<u64> = rows.iter().copied().collect();
        for adjacent in rows.chunk_by(|above, below| above + 1 == *below) {
            path += &format!("M{column} {}v{}", adjacent[0], adjacent.len() - 1);
        }
    }
    path
}

/// The row for a latency, counted upward from [`SHORTEST`].
fn row(latency_us: u64) -> u64 {
    let latency_us = latency_us.clamp(SHORTEST, LONGEST);
    let decade = (latency_us / SHORTEST).ilog10();
    let digits = latency_us / 10_u64.pow(decade);
    let within = ROW_STARTS.partition_point(|start| *start <= digits) - 1;
    u64::from(decade) * ROWS_PER_DECADE + within as u64
}
