//! An SVG drawing whose horizontal axis is the time of a run.
//!
//! Horizontal positions are percentages and vertical ones are pixels, so text keeps its size on a narrow screen.

use super::figures::SECOND;
use super::text::escaped;
use std::collections::BTreeSet;

/// Horizontal positions are rounded to this many columns, which limits the size of a long run's drawing.
pub(super) const COLUMNS: u64 = 400;

pub(super) struct Picture {
    pub(super) shapes: String,
    /// The end of the run, in microseconds.
    pub(super) end: u64,
    /// Where the next part begins, in pixels.
    pub(super) top: u64,
    /// Top, first column, width and class of each bar so far.
    bars: BTreeSet<(u64, u64, u64, String)>,
}

impl Picture {
    pub(super) fn new(end: u64) -> Self {
        Self {
            shapes: String::new(),
            end: end.max(1),
            top: 0,
            bars: BTreeSet::new(),
        }
    }

    pub(super) fn column(&self, at: u64) -> u64 {
        (at.min(self.end) * COLUMNS / self.end).min(COLUMNS - 1)
    }

    pub(super) fn text(&mut self, (column, y): (u64, u64), class: &str, text: &str) {
        let (x, text) = (percent(column), escaped(text));
        self.shapes += &format!("<text x={x} y={y} class=\"{class}\">{text}</text>\n");
    }

    /// Writes in the margin to the left of the drawing.
    pub(super) fn margin(&mut self, y: u64, text: &str) {
        let text = escaped(text);
        self.shapes += &format!("<text x=-6 y={y} class=end>{text}</text>\n");
    }

    /// Draws a period, unless the same bar is already there. `title` is its tooltip.
    pub(super) fn bar(
        &mut self,
        (from, to): (u64, u64),
        (top, height): (u64, u64),
        class: &str,
        title: &str,
    ) {
        let first = self.column(from);
        let width = self.column(to).saturating_sub(first).max(1);
        if self.bars.insert((top, first, width, class.to_owned())) {
            let (x, width) = (percent(first), percent(width));
            let (class, title) = (escaped(class), escaped(title));
            self.shapes += &format!(
                "<rect x={x} y={top} width={width} height={height} class=\"{class}\"><title>{title}</title></rect>\n"
            );
        }
    }

    /// Stretches `paths`, which are drawn in columns and `rows`, over the next `height` pixels.
    pub(super) fn stretch(&mut self, paths: &str, rows: u64, height: u64) {
        self.shapes += &format!(
            "<svg y={} width=100% height={height} viewBox='0 0 {COLUMNS} {rows}' preserveAspectRatio=none>{paths}</svg>\n",
            self.top
        );
        self.top += height;
    }

    /// Draws the time axis, with at most six labels at round numbers of seconds.
    pub(super) fn time_axis(&mut self) {
        let steps = (0..12).flat_map(|power| [1, 2, 5].map(|it| it * 10_u64.pow(power)));
        let seconds = self.end / SECOND;
        let step = steps.into_iter().find(|step| seconds / step < 6);
        let step = step.unwrap_or(seconds);
        for second in (0..=seconds / step).map(|count| count * step) {
            let place = (self.column(second * SECOND), self.top + 14);
            self.text(place, "middle", &format!("{second} s"));
        }
        self.top += 22;
    }

    pub(super) fn finish(self, description: &str) -> String {
        format!(
            "<figure><svg width=100% height={} role=img aria-label=\"{}\">\n{}</svg></figure>\n",
            self.top,
            escaped(description),
            self.shapes
        )
    }
}

fn percent(columns: u64) -> String {
    let hundredths = columns * 10_000 / COLUMNS;
    format!("{}.{:02}%", hundredths / 100, hundredths % 100)
}
