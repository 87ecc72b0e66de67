//! A run as one picture: its faults, each member's role, acknowledged writes, and when violations showed.

use super::figures::{Acknowledged, SECOND, end_of};
use super::recovery::family;
use super::text::{escaped, in_seconds};
use crate::history::recording::Recording;
use crate::judge::finding::Finding;
use std::collections::BTreeSet;

/// In the picture's own units.
const LEFT: u64 = 70;
const WIDTH: u64 = 880;
const LANE: u64 = 22;
const BAR: u64 = 4;
/// A member that has not answered for this long leaves a gap.
const SILENCE: u64 = SECOND / 2;

struct Picture {
    shapes: String,
    end: u64,
    /// Of the current lane.
    top: u64,
}

impl Picture {
    fn x(&self, at: u64) -> u64 {
        LEFT + at.min(self.end) * WIDTH / self.end
    }

    fn lane(&mut self, name: &str) {
        self.top += LANE;
        self.shapes += &format!("<text y={}>{name}</text>\n", self.top + 14);
    }

    fn span(&mut self, (from, to): (u64, u64), class: &str, title: &str) {
        let (x, top) = (self.x(from), self.top);
        let width = self.x(to).saturating_sub(x).max(2);
        let (class, title) = (escaped(class), escaped(title));
        self.shapes += &format!(
            "<rect x={x} y={top} width={width} height=18 class=\"{class}\"><title>{title}</title></rect>\n"
        );
    }

    fn member(&mut self, recording: &Recording, node: usize) {
        self.lane(&format!("n{node}"));
        let samples: Vec<_> = recording
            .samples
            .iter()
            .filter(|it| it.node == node)
            .collect();
        for run in
            samples.chunk_by(|a, b| (&a.role, a.term) == (&b.role, b.term) && b.at < a.at + SILENCE)
        {
            let (first, last) = (run[0], run[run.len() - 1]);
            let title = format!("n{node}: {}, term {}", first.role, first.term);
            self.span((first.at, last.at + SECOND / 10), &first.role, &title);
        }
    }

    fn writes(&mut self, recording: &Recording) {
        self.top += LANE;
        self.lane("writes");
        let (writes, bars) = (Acknowledged::of(recording), WIDTH / BAR);
        let count = |bar| {
            writes
                .between(bar * self.end / bars, (bar + 1) * self.end / bars)
                .len() as u64
        };
        let counts: Vec<u64> = (0..bars).map(count).collect();
        let most = counts.iter().copied().max().unwrap_or(0).max(1);
        let bars = (0..).zip(counts).map(|(bar, count)| {
            format!(
                "M{} {}v-{}h3v{2}z",
                LEFT + bar * BAR,
                self.top + 18,
                (count * 38).div_ceil(most)
            )
        });
        let path = format!("<path class=writes d='{}'/>\n", bars.collect::<String>());
        self.shapes += &path;
    }
}

pub fn timeline(recording: &Recording, findings: &[Finding]) -> String {
    let mut picture = Picture {
        shapes: String::new(),
        end: end_of(recording).max(1),
        top: 0,
    };
    for at in (0..5).map(|fifth| picture.end * fifth / 5) {
        let label = format!("<text x={} y=14>{} s</text>", picture.x(at), at / SECOND);
        picture.shapes += &label;
    }
    picture.lane("faults");
    let mut faults = String::new();
    for window in recording.windows.iter().filter(|it| it.skipped.is_none()) {
        let text = format!("{}: {}", window.nemesis, window.text);
        picture.span((window.began, window.ended), family(&window.fault), &text);
        faults += &format!(
            "<tr><td>{} to {}<td>{}",
            in_seconds(window.began),
            in_seconds(window.ended),
            escaped(&text)
        );
    }
    for node in recording
        .samples
        .iter()
        .map(|it| it.node)
        .collect::<BTreeSet<_>>()
    {
        picture.member(recording, node);
    }
    picture.writes(recording);
    let broken = findings
        .iter()
        .filter(|it| it.is_broken_promise())
        .flat_map(|it| &it.violations);
    let violations: Vec<_> = broken.filter_map(|it| Some((it.at?, &it.title))).collect();
    if !violations.is_empty() {
        picture.lane("violations");
    }
    for (at, title) in violations {
        picture.span((at, at), "violation", title);
    }
    format!(
        "<svg viewBox='0 0 {} {}' role=img aria-label='Timeline of the run'>{}</svg>\n\
         <p><small>A member is dark blue while it leads, light blue while it follows, and blank while it doesn't respond.</small></p>\n\
         <details><summary>The faults</summary><table>{faults}</table></details>",
        LEFT + WIDTH + 2,
        picture.top + LANE,
        picture.shapes
    )
}
