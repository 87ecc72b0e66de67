//! The result of a judge.

use super::cause::Cause;
use serde::{Deserialize, Serialize};
use std::fmt;
use tonic::{Code, Status};

/// The prefix of a failed [check](Finding::of_check)'s title. The rest of the title is the promise that was checked.
pub const DIFFERS: &str = "Differs from etcd";

/// The outcome of one judge over one recording.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub struct Finding {
    /// The judge's name, such as `linearizable`, `watch-reliable` or `liveness`.
    pub judge: String,
    /// The property that the judge checks, in a sentence that a non-expert understands.
    pub promise: String,
    pub verdict: Verdict,
    /// How many times the property was evaluated: operations, events, samples.
    pub evaluated: u64,
    /// What was found, in a sentence: "23,402 operations on 40 keys".
    pub summary: String,
    /// How close the run came to failing, if that is measurable: "slowest recovery 1.8 of 5 election timeouts".
    #[serde(skip_serializing_if = "Option::is_none", default)]
    pub margin: Option<String>,
    /// The first few violations, worst first.
    #[serde(default)]
    pub violations: Vec<Violation>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Verdict {
    Passed,
    /// The judge had nothing to check: its workload wasn't requested, or the cluster doesn't report the data that it
    /// needs.
    NotApplicable,
    /// Another store misses a requirement that only this test suite imposes. This is reported as a remark and doesn't
    /// fail the run.
    Known,
    /// The judge could not decide within its budget. Fails the run.
    Unknown,
    Failed,
}

impl Verdict {
    pub fn fails_run(self) -> bool {
        matches!(self, Self::Unknown | Self::Failed)
    }

    /// Whether a property was definitely violated.
    pub fn is_violation(self) -> bool {
        self == Self::Failed
    }
}

/// One violation of a property, with the evidence.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, rename_all = "kebab-case")]
pub struct Violation {
    /// A short description, such as "A read returned a stale revision".
    pub title: String,
    /// One or two sentences that explain the violation, with the actual values.
    pub explanation: String,
    /// The state that the offending operation contradicts, such as "r/1 = 17 at revision 420".
    pub contradicts: String,
    /// The smallest set of operations that shows the violation, as indexes into the recording, in invocation order.
    pub operations: Vec<usize>,
    /// The operation that contradicts the others.
    pub offender: Option<usize>,
    /// The offending watch response: the index of its stream in the recording, and its index in that stream.
    pub watch: Option<(usize, usize)>,
    pub key: Option<String>,
    /// When the violation became visible, in microseconds.
    pub at: Option<u64>,
}

impl Violation {
    pub fn new(title: &str, explanation: impl Into<String>) -> Self {
        Self {
            title: title.to_owned(),
            explanation: explanation.into(),
            ..Self::default()
        }
    }
}

/// The error of a check that doesn't apply to this store, with the reason.
#[derive(Debug)]
pub struct NotApplicableError(pub String);

impl fmt::Display for NotApplicableError {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str(&self.0)
    }
}

impl Finding {
    /// Converts the result of a check that stops at its first error into a finding. Every error from the store counts
    /// as a failure, except `Unimplemented`.
    pub fn of_check(judge: &str, promise: &str, outcome: anyhow::Result<()>) -> Self {
        let Err(error) = outcome else {
            return Self::passed(judge, promise, 1, "");
        };
        let status = error.downcast_ref::<Status>();
        if status.is_some_and(|it| it.code() == Code::Unimplemented) {
            return Self::not_applicable(judge, promise, "the store answers Unimplemented");
        }
        if let Some(NotApplicableError(why)) = error.downcast_ref() {
            return Self::not_applicable(judge, promise, why);
        }
        let why = status.map_or_else(
            || format!("{error:#}"),
            |it| format!("it answered {:?}: {}", it.code(), it.message()),
        );
        let title = format!("{DIFFERS}: {}", promise.trim_end_matches('.'));
        let summary = why.clone();
        Self {
            summary,
            ..Self::failed(judge, promise, 1, vec![Violation::new(&title, why)])
        }
    }

    pub fn is_broken_promise(&self) -> bool {
        self.verdict.is_violation() && Cause::of(self) != Cause::Coverage
    }

    /// What was found, in a phrase.
    pub fn title(&self) -> &str {
        match self.violations.first() {
            Some(first) if !first.title.is_empty() => &first.title,
            _ if !self.summary.is_empty() => &self.summary,
            _ => &self.promise,
        }
    }

    pub fn explanation(&self) -> &str {
        self.violations.first().map_or("", |it| &it.explanation)
    }

    pub fn passed(judge: &str, promise: &str, evaluated: u64, summary: impl Into<String>) -> Self {
        Self {
            judge: judge.to_owned(),
            promise: promise.to_owned(),
            verdict: Verdict::Passed,
            evaluated,
            summary: summary.into(),
            margin: None,
            violations: Vec::new(),
        }
    }

    pub fn not_applicable(judge: &str, promise: &str, why: impl Into<String>) -> Self {
        Self {
            verdict: Verdict::NotApplicable,
            ..Self::passed(judge, promise, 0, why)
        }
    }

    pub fn unknown(judge: &str, promise: &str, evaluated: u64, why: impl Into<String>) -> Self {
        Self {
            verdict: Verdict::Unknown,
            ..Self::passed(judge, promise, evaluated, why)
        }
    }

    pub fn failed(judge: &str, promise: &str, evaluated: u64, violations: Vec<Violation>) -> Self {
        let summary = match violations.as_slice() {
            [] => String::new(),
            [one] => one.title.clone(),
            [first, more @ ..] => format!("{}; and {} more", first.title, more.len()),
        };
        Self {
            verdict: Verdict::Failed,
            violations,
            ..Self::passed(judge, promise, evaluated, summary)
        }
    }

    /// Builds a finding that passes if there are no violations, and fails otherwise.
    pub fn of(
        judge: &str,
        promise: &str,
        evaluated: u64,
        summary: impl Into<String>,
        violations: Vec<Violation>,
    ) -> Self {
        if violations.is_empty() {
            Self::passed(judge, promise, evaluated, summary)
        } else {
            Self::failed(judge, promise, evaluated, violations)
        }
    }

    #[must_use]
    pub fn with_margin(mut self, margin: impl Into<String>) -> Self {
        self.margin = Some(margin.into());
        self
    }
}
