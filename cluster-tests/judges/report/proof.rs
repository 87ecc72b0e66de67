//! Draws the few calls that prove a program's mistake, with a lane for each copy.
//!
//! The moments are spaced evenly, because some are milliseconds apart and others many seconds. The table has the times.

use super::picture::Picture;
use super::text::{escaped, in_seconds};
use serde::Serialize;
use std::collections::BTreeSet;

const LANE: u64 = 34;
const BAR: u64 = 12;

/// One call or event. Times are in microseconds.
#[derive(Clone, Debug, Serialize)]
#[serde(rename_all = "kebab-case")]
pub struct Step {
    /// `None` for the cluster.
    pub copy: Option<usize>,
    pub from: u64,
    pub to: u64,
    /// A sentence without its subject, such as "reads a = 1."
    pub text: String,
    pub is_offender: bool,
}

fn actor(copy: Option<usize>) -> String {
    copy.map_or_else(|| "cluster".to_owned(), |it| format!("copy {it}"))
}

impl Step {
    fn period(&self) -> String {
        let (from, to) = (in_seconds(self.from), in_seconds(self.to));
        if from == to {
            from
        } else {
            format!("{from} to {to}")
        }
    }

    /// For a terminal.
    pub fn line(&self) -> String {
        format!("{:<16}  {} {}", self.period(), actor(self.copy), self.text)
    }
}

/// A picture and a table. `steps` are in the order in which they began.
pub fn proof(steps: &[Step]) -> String {
    let moments = BTreeSet::from_iter(steps.iter().flat_map(|it| [it.from, it.to]));
    // Each moment gets five units, and the last of them separates it from the next moment.
    let place = |at: u64| moments.range(..at).count() as u64 * 5;
    let mut picture = Picture::new(moments.len() as u64 * 5);
    for copy in BTreeSet::from_iter(steps.iter().map(|it| it.copy)) {
        let (top, middle) = (picture.top + 16, picture.top + 16 + BAR / 2);
        picture.margin(middle + 4, &actor(copy));
        picture.shapes += &format!("<line x2=100% y1={middle} y2={middle} />\n");
        for (number, step) in (1_u64..).zip(steps).filter(|it| it.1.copy == copy) {
            let period = (place(step.from), place(step.to) + 4);
            let class = if step.is_offender {
                "violation"
            } else {
                "leader"
            };
            let column = picture.column(period.0);
            picture.text((column, top - 4), "heading", &number.to_string());
            picture.bar(period, (top, BAR), class, &step.text);
        }
        picture.top += LANE;
    }
    let rows = (1_u64..).zip(steps).map(|(number, step)| {
        let class = if step.is_offender {
            " class=offender"
        } else {
            ""
        };
        let (period, actor, text) = (step.period(), actor(step.copy), escaped(&step.text));
        format!("<tr{class}><td>{number}<td>{period}<td>{actor} {text}\n")
    });
    format!(
        "{}<table class='requests proof'>{}</table>\n",
        picture.finish("The order of the calls in the table below"),
        rows.collect::<String>()
    )
}
