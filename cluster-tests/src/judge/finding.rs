//! What a judge says.

use super::cause::Cause;
use serde::{Deserialize, Serialize};
use std::fmt;
use tonic::{Code, Status};

/// How the title of a failed [check](Finding::of_check) begins. The rest repeats its promise.
pub const DIFFERS: &str = "Differs from etcd";

/// The outcome of one judge over one recording.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub struct Finding {
    /// `linearizable`, `watch-reliable`, `liveness`.
    pub judge: String,
    /// What it holds, in a sentence a non-expert understands.
    pub promise: String,
    pub verdict: Verdict,
    /// How many times the property was evaluated: operations, events, samples.
    pub evaluated: u64,
    /// What was found, in a sentence: "23,402 operations on 40 keys".
    pub summary: String,
    /// How near it came to failing, where that can be said: "slowest recovery 1.8 of 5 election
    /// timeouts".
    #[serde(skip_serializing_if = "Option::is_none", default)]
    pub margin: Option<String>,
    /// The first few, the worst first.
    #[serde(default)]
    pub violations: Vec<Violation>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Verdict {
    Passed,
    /// The run had nothing for this judge: its workload was not asked for, or this cluster does not
    /// tell what it needs.
    NotApplicable,
    /// A remark: another store falls short of something that only the laboratory demands. Does not fail the run.
    Known,
    /// It could not decide within its budget. Fails the run.
    Unknown,
    Failed,
}

impl Verdict {
    pub fn fails_run(self) -> bool {
        matches!(self, Self::Unknown | Self::Failed)
    }

    /// Something is wrong for certain.
    pub fn is_violation(self) -> bool {
        self == Self::Failed
    }
}

/// One thing that must not be, with what one needs to see it.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, rename_all = "kebab-case")]
pub struct Violation {
    /// "A read shows a value that was overwritten before it began".
    pub title: String,
    /// Why it cannot be, with the values: one or two sentences.
    pub explanation: String,
    /// The state that the offender contradicts: "r/1 = 17 at revision 420".
    pub contradicts: String,
    /// Numbers of operations in the recording: the smallest set that shows it, in the order of
    /// invocation.
    pub operations: Vec<usize>,
    /// The one of them that cannot be placed.
    pub offender: Option<usize>,
    /// (stream, response) numbers in the recording's watches.
    pub watch: Option<(usize, usize)>,
    pub key: Option<String>,
    /// Microseconds; when it shows.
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
pub struct NotAsked(pub String);

impl fmt::Display for NotAsked {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str(&self.0)
    }
}

impl Finding {
    /// Of a check that stops at its first error. Of a store's errors, only `Unimplemented` is excused.
    pub fn of_check(judge: &str, promise: &str, outcome: anyhow::Result<()>) -> Self {
        let Err(error) = outcome else {
            return Self::passed(judge, promise, 1, "");
        };
        let status = error.downcast_ref::<Status>();
        if status.is_some_and(|it| it.code() == Code::Unimplemented) {
            return Self::not_applicable(judge, promise, "the store answers Unimplemented");
        }
        if let Some(NotAsked(why)) = error.downcast_ref() {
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

    /// Passed if there are no violations.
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
