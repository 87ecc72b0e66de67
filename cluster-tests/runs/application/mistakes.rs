//! Decides which findings about the program fail the run, and shows them in the summary and the report.

use super::Arguments;
use super::findings::Mistake;
use lab_judges::report::proof::{Step, proof};
use lab_judges::report::text::escaped;
use serde_json::{Value, json};

#[derive(Clone, Copy)]
pub(super) struct Policy<'a> {
    /// Without `--copies`, one process can stand for several programs, so a finding is only a hint.
    pub(super) is_strict: bool,
    pub(super) allowed: &'a [String],
}

impl<'a> Policy<'a> {
    pub(super) fn of(arguments: &'a Arguments) -> Self {
        Self {
            is_strict: arguments.copies.is_some(),
            allowed: &arguments.allow,
        }
    }
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Weight {
    Finding,
    Hint,
    Allowed,
}

impl Weight {
    fn word(self) -> &'static str {
        match self {
            Self::Finding => "finding",
            Self::Hint => "hint",
            Self::Allowed => "allowed",
        }
    }
}

/// The heaviest come first.
pub(super) struct Mistakes(Vec<(Weight, Mistake)>);

impl Mistakes {
    pub(super) fn new(mistakes: Vec<Mistake>, policy: Policy<'_>) -> Self {
        let weight = |it: &Mistake| match () {
            () if policy.allowed.iter().any(|name| name == it.name) => Weight::Allowed,
            () if policy.is_strict && it.is_proven => Weight::Finding,
            () => Weight::Hint,
        };
        let mut weighed = Vec::from_iter(mistakes.into_iter().map(|it| (weight(&it), it)));
        weighed.sort_by_key(|it| it.0);
        Self(weighed)
    }

    /// The sentence of the first finding that fails the run.
    pub(super) fn failure(&self) -> Option<&str> {
        let first = self.0.first().filter(|it| it.0 == Weight::Finding);
        first.map(|it| it.1.sentence.as_str())
    }

    /// Each wrong step, and its finding's name.
    pub(super) fn offenses(&self) -> impl Iterator<Item = (&Step, &'static str)> {
        self.0.iter().flat_map(|(_, mistake)| {
            let steps = mistake.steps.iter().filter(|it| it.is_offender);
            steps.map(|it| (it, mistake.name))
        })
    }

    pub(super) fn lines(&self) -> Vec<String> {
        let mut lines = Vec::new();
        for (weight, it) in &self.0 {
            lines.push(format!("{} {}: {}", weight.word(), it.name, it.sentence));
            if *weight == Weight::Finding {
                lines.extend(it.steps.iter().map(|it| format!("  {}", it.line())));
            }
            if *weight != Weight::Allowed {
                let [first, second] = it.fix;
                lines.extend([format!("  fix: {first}"), format!("       {second}")]);
            }
        }
        lines
    }

    pub(super) fn json(&self) -> Value {
        let all = self.0.iter().map(|(weight, mistake)| {
            let mut json = json!(mistake);
            json["counts-as"] = json!(weight.word());
            json
        });
        all.collect()
    }

    pub(super) fn html(&self) -> String {
        let all = self.0.iter().map(|(weight, it)| {
            let name = it.name;
            let (open, heading, note) = match weight {
                Weight::Finding => (
                    " open",
                    format!("<b class=failed>✘ {name}:</b>"),
                    format!("<p><small>If your program is meant to do this, add --allow {name}.</small></p>"),
                ),
                _ => (
                    "",
                    format!("<b class=known>! {name} ({}):</b>", weight.word()),
                    String::new(),
                ),
            };
            format!(
                "<details{open}><summary>{heading} {}</summary>{}<p><b>Fix:</b> {}</p>{note}</details>\n",
                escaped(&it.sentence),
                proof(&it.steps),
                escaped(&it.fix.join("\n"))
            )
        });
        all.collect()
    }
}
