//! What a run or a trial looks like: in a terminal, as one page that opens offline, as JSON and as JUnit.
//!
//! | file | idea |
//! |---|---|
//! | [`page`] [`timeline`] | the files; the page's one picture |
//! | [`tree`] | findings as ✔ and ✘ |
//! | [`verdict`] | the sentence about a run, and its lines for a terminal |
//! | [`mod@summary`] [`figures`] [`recovery`] | a run in numbers; counts and percentiles; what each fault did to clients |
//! | [`coverage`] | what happened during what, and what never did |
//! | [`text`] | numbers and responses for a reader |

pub mod coverage;
pub mod figures;
pub mod page;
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
