//! Reports on a run or a trial: for a terminal, as a self-contained HTML page, as JSON and as JUnit.
//!
//! | file | contents |
//! |---|---|
//! | [`page`] [`timeline`] | the report's files; the page's chart |
//! | [`latency`] `picture` | the chart's latency plots; drawing along a time axis |
//! | [`proof`] | the calls that prove a program's mistake |
//! | [`groups`] | the order and the headings of groups of findings |
//! | [`tree`] | findings as ✔ and ✘ |
//! | [`verdict`] | the one-sentence verdict on a run, and its terminal output |
//! | [`mod@summary`] [`figures`] [`recovery`] | a run in numbers; counts and percentiles; the effect of each fault |
//! | [`coverage`] | which workloads ran during which faults, and which situations never occurred |
//! | [`text`] | formatting of numbers and responses |

pub mod coverage;
pub mod figures;
pub mod groups;
pub mod latency;
pub mod page;
mod picture;
pub mod proof;
pub mod recovery;
pub mod summary;
#[cfg(test)]
mod tests;
pub mod text;
pub mod timeline;
pub mod tree;
pub mod verdict;

pub use page::Report;
pub use summary::{Summary, summary};
pub use verdict::{coverage_lines, verdict_lines};
