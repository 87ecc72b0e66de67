//! The sentence and the report of a trial.

use crate::history::recording::Recording;
use crate::judge::cause::{Cause, broken};
use crate::judge::finding::{Finding, Verdict};
use crate::report::text::{counted, grouped};
use crate::report::verdict::{Overall, overall};
use crate::report::{Report, summary};
use serde::Serialize;

/// Which program was judged.
#[derive(Clone, Debug, Default, Serialize)]
#[serde(rename_all = "kebab-case")]
pub(super) struct Identity {
    pub(super) name: String,
    /// As its status says.
    pub(super) version: String,
    pub(super) sha256: String,
    pub(super) command: String,
    /// Whether we added etcd's flags for names, addresses and the data directory.
    pub(super) added_flags: bool,
    pub(super) members: usize,
}

/// What became of one store.
#[derive(Debug, Default)]
pub(super) struct Judgment {
    pub(super) identity: Identity,
    pub(super) findings: Vec<Finding>,
    pub(super) run: Option<Recording>,
}

impl Judgment {
    pub(super) fn overall(&self) -> Overall {
        overall(&self.findings, false)
    }

    pub(super) fn sentence(&self) -> String {
        let name = &self.identity.name;
        let promises = self.findings.iter().filter(|it| Cause::of(it).is_promise());
        let all = promises.clone().count();
        let asked = promises
            .filter(|it| it.verdict != Verdict::NotApplicable)
            .count();
        let not_asked = match all - asked {
            0 => String::new(),
            1 => " One more was not asked.".to_owned(),
            more => format!(" Another {more} were not asked."),
        };
        let causes = broken(&self.findings);
        if let Some(gravest) = causes.first().and_then(|(_, findings)| findings.first()) {
            let count: usize = causes.iter().map(|(_, findings)| findings.len()).sum();
            if Cause::of(gravest) == Cause::Api {
                return format!(
                    "{name} differs from etcd's API in {count} of {asked} checks, and passed the others.{not_asked}"
                );
            }
            let title = gravest.title().lines().next().unwrap_or_default();
            return format!(
                "{name} broke {count} of {asked} promises. The gravest: {title}.{not_asked}"
            );
        }
        if let Some(doubt) = self.findings.iter().find(|it| it.verdict.fails_run()) {
            let why = doubt.title().lines().next().unwrap_or_default();
            return format!("{name} broke no promise, but the trial is not conclusive: {why}.");
        }
        format!(
            "{name} kept all {asked} promises{}.{not_asked}",
            self.ordeal()
        )
    }

    /// ", while it was killed at 214 steps and gave 31,204 responses during 9 faults"
    fn ordeal(&self) -> String {
        let crashes = self
            .findings
            .iter()
            .filter(|it| it.judge.starts_with("crash-"));
        let steps: u64 = crashes.map(|finding| finding.evaluated).sum();
        let killed =
            (steps > 0).then(|| format!("was killed at {}", counted(steps, "step", "steps")));
        let faults = self.run.as_ref().map(summary).map(|run| {
            let faults = counted(run.struck().count() as u64, "fault", "faults");
            format!("gave {} responses during {faults}", grouped(run.counts.ok))
        });
        let parts: Vec<String> = killed.into_iter().chain(faults).collect();
        match parts[..] {
            [] => String::new(),
            _ => format!(", while it {}", parts.join(" and ")),
        }
    }

    pub(super) fn report<'a>(&'a self, control: Option<&'a Self>, again: String) -> Report<'a> {
        let identity = &self.identity;
        let version = match identity.version.as_str() {
            "" => String::new(),
            version => format!(", which reports version {version}"),
        };
        let flags = match identity.added_flags {
            true => {
                "\n(followed by etcd's flags for its name, data directory, addresses and peers)"
            }
            false => "",
        };
        let members = counted(identity.members as u64, "member", "members");
        let of_control = control.map_or_else(
            || "none; add --control etcd to see the same trial of a real etcd".to_owned(),
            |it| format!("{} ({})", it.sentence(), it.identity.version),
        );
        Report {
            overall: self.overall(),
            sentence: self.sentence(),
            facts: vec![
                ("Program", format!("{}{version}; {members}", identity.name)),
                ("SHA-256", identity.sha256.clone()),
                ("Command", format!("{}{flags}", identity.command)),
                ("Control", of_control),
                ("Repeat", again),
            ],
            findings: &self.findings,
            control: control.map(|it| it.findings.as_slice()),
            run: self.run.as_ref(),
            more: serde_json::json!({
                "subject": identity,
                "control": control.map(|it| serde_json::json!({
                    "subject": it.identity, "verdict": it.overall(), "findings": it.findings,
                })),
            }),
        }
    }
}
