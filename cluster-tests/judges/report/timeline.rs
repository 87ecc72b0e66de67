//! Draws a run as one chart: its faults, latencies, members' roles, acknowledged writes and violations.

use super::figures::{Acknowledged, SECOND, end_of};
use super::latency::{self, Mark};
use super::picture::{COLUMNS, Picture};
use super::recovery::{family, label};
use super::text::{escaped, in_seconds};
use crate::judge::finding::Finding;
use crate::record::recording::Recording;
use crate::record::timeline::Window;
use std::collections::{BTreeMap, BTreeSet};

/// Heights, in pixels.
const LANE: u64 = 22;
const BAR: u64 = 18;
const THROUGHPUT: u64 = 38;
/// The width of a letter on a phone screen, in chart columns. Letters cover fewer columns on wider screens, so labels
/// that fit on a phone fit everywhere.
const LETTER: u64 = 11;
/// If a member doesn't respond for this long, its lane in the chart shows a gap.
const SILENCE: u64 = SECOND / 2;

/// A row's label, and its bars. Later bars are drawn over earlier ones.
pub type Lane = (String, Vec<Bar>);

/// A period in a row of a program's chart.
#[derive(Clone, Debug)]
pub struct Bar {
    pub period: (u64, u64),
    pub paint: Paint,
    /// The tooltip.
    pub title: String,
}

/// What a [`Bar`] shows.
#[derive(Clone, Copy, Debug)]
pub enum Paint {
    Running,
    Holding,
    /// A fault that hit a copy. It is drawn below the copy's other bars, with this label.
    Fault(&'static str),
    Trouble,
}

/// The chart of the laboratory's own clients.
pub fn timeline(recording: &Recording, findings: &[Finding]) -> String {
    let marks = Vec::from_iter(recording.operations.iter().map(Mark::of));
    chart(recording, &marks, |picture| {
        throughput(picture, recording);
        violations(picture, findings);
    })
}

/// The chart of a tested program's calls, with a row for each copy and for each kind of trouble.
pub fn program_timeline(recording: &Recording, marks: &[Mark], lanes: &[Lane]) -> String {
    let chart = chart(recording, marks, |picture| {
        for (label, bars) in lanes {
            lane(picture, label, bars);
        }
    });
    let legend = "<p><small>A copy is pale blue while it runs, and bright blue while it holds a lock or leads. The faults that hit it \
                  are orange. The last rows show findings, writes with an unknown outcome, leases that expired, and gaps in \
                  watches.</small></p>\n<details>";
    chart.replacen("<details>", legend, 1)
}

fn lane(picture: &mut Picture, label: &str, bars: &[Bar]) {
    let top = picture.top;
    picture.margin(top + 14, label);
    // The first free column of each row of faults.
    let mut rows: Vec<u64> = Vec::new();
    for bar in bars {
        let (place, class) = match bar.paint {
            Paint::Running => ((top, BAR), "follower"),
            Paint::Holding => ((top, BAR), "leader"),
            Paint::Trouble => ((top, BAR), "violation"),
            Paint::Fault(name) => {
                let top =
                    top + LANE * (1 + labeled(picture, &mut rows, bar.period, name, top + LANE));
                ((top + 15, 5), "cut")
            }
        };
        picture.bar(bar.period, place, class, &bar.title);
    }
    picture.top += LANE * (1 + rows.len() as u64) + if rows.is_empty() { 0 } else { 4 };
}

/// Writes the label of a period in the first row below `top` that has room for it, and returns that row.
fn labeled(
    picture: &mut Picture,
    rows: &mut Vec<u64>,
    (from, to): (u64, u64),
    label: &str,
    top: u64,
) -> u64 {
    let (first, last) = (picture.column(from), picture.column(to));
    let width = label.chars().count() as u64 * LETTER;
    // If a label would run past the right edge, align its end with the end of the period.
    let (anchor, class, left) = match first + width > COLUMNS {
        true => (last.max(width), "fault end", last.saturating_sub(width)),
        false => (first, "fault", first),
    };
    let free = rows.iter().position(|free| *free <= left.min(first));
    let row = free.unwrap_or(rows.len());
    rows.resize(rows.len().max(row + 1), 0);
    rows[row] = last.max(left + width) + LETTER;
    picture.text((anchor, top + row as u64 * LANE + 11), class, label);
    row as u64
}

fn chart(recording: &Recording, marks: &[Mark], last_rows: impl FnOnce(&mut Picture)) -> String {
    let mut picture = Picture::new(end_of(recording));
    let windows = recording.windows.iter();
    let windows: Vec<&Window> = windows.filter(|it| it.skipped.is_none()).collect();
    faults(&mut picture, &windows);
    latency::draw(&mut picture, recording, marks);
    let nodes: BTreeSet<usize> = recording.samples.iter().map(|it| it.node).collect();
    for node in nodes {
        member(&mut picture, recording, node);
    }
    last_rows(&mut picture);
    picture.time_axis();
    let rows = windows.iter().map(|window| {
        let (began, ended) = (in_seconds(window.began), in_seconds(window.ended));
        format!("<tr><td>{began} to {ended}<td>{}", escaped(&title(window)))
    });
    format!(
        "{}{}<p><small>A member is bright blue while it leads, pale blue while it follows, and blank while it doesn't respond.</small></p>\n\
         <details><summary>List of faults</summary><table>{}</table></details>",
        picture.finish("Faults, request latencies and members' roles over time"),
        latency::LEGEND,
        rows.collect::<String>()
    )
}

fn title(window: &Window) -> String {
    format!("{}: {}", window.nemesis, window.text)
}

/// Faults of one kind share a row and a label, so the height doesn't grow with their number. Kinds that don't overlap
/// share a row too.
fn faults(picture: &mut Picture, windows: &[&Window]) {
    let mut kinds = BTreeMap::<String, Vec<&Window>>::new();
    for window in windows {
        kinds.entry(label(window)).or_default().push(window);
    }
    let began = |windows: &[&Window]| windows.iter().map(|it| it.began).min().unwrap_or(0);
    let mut kinds = Vec::from_iter(kinds);
    kinds.sort_by_key(|(_, windows)| began(windows));
    // The first free column of each row.
    let mut rows: Vec<u64> = Vec::new();
    for (label, windows) in kinds {
        let ended = windows.iter().map(|it| it.ended).max().unwrap_or(0);
        let (period, top) = ((began(&windows), ended), picture.top);
        let top = top + LANE * labeled(picture, &mut rows, period, &label, top);
        for window in windows {
            let period = (window.began, window.ended);
            picture.bar(period, (top + 15, 5), family(&window.fault), &title(window));
        }
    }
    if !rows.is_empty() {
        picture.margin(picture.top + 11, "faults");
    }
    picture.top += rows.len() as u64 * LANE;
}

fn member(picture: &mut Picture, recording: &Recording, node: usize) {
    picture.margin(picture.top + 14, &format!("n{node}"));
    let samples = recording.samples.iter();
    let samples: Vec<_> = samples.filter(|it| it.node == node).collect();
    for run in
        samples.chunk_by(|a, b| (&a.role, a.term) == (&b.role, b.term) && b.at < a.at + SILENCE)
    {
        let (first, last) = (run[0], run[run.len() - 1]);
        let title = format!("n{node}: {}, term {}", first.role, first.term);
        let period = (first.at, last.at + SECOND / 10);
        picture.bar(period, (picture.top, BAR), &first.role, &title);
    }
    picture.top += LANE;
}

fn throughput(picture: &mut Picture, recording: &Recording) {
    picture.margin(picture.top + THROUGHPUT - 4, "writes/s");
    let (writes, bars, end) = (Acknowledged::of(recording), COLUMNS / 2, picture.end);
    let count = |bar| writes.between(bar * end / bars, (bar + 1) * end / bars);
    let counts: Vec<u64> = (0..bars).map(|bar| count(bar).len() as u64).collect();
    let most = counts.iter().copied().max().unwrap_or(0).max(1);
    let bars = (0..).zip(counts).map(|(bar, count): (u64, u64)| {
        let height = (count * THROUGHPUT).div_ceil(most);
        format!("M{} {THROUGHPUT}v-{height}h2v{height}z", bar * 2)
    });
    let path = format!("<path class=writes d='{}'/>", bars.collect::<String>());
    picture.stretch(&path, THROUGHPUT, THROUGHPUT);
}

fn violations(picture: &mut Picture, findings: &[Finding]) {
    let broken = findings.iter().filter(|it| it.is_broken_promise());
    let violations = broken.flat_map(|it| &it.violations);
    let violations: Vec<_> = violations
        .filter_map(|it| Some((it.at?, &it.title)))
        .collect();
    if violations.is_empty() {
        return;
    }
    let top = picture.top + 4;
    picture.margin(top + 14, "violations");
    for (at, title) in violations {
        picture.bar((at, at), (top, BAR), "violation", title);
    }
    picture.top += LANE;
}
