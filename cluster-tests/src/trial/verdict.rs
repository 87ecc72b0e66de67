//! A trial's one-sentence verdict, and its report.

use lab_judges::judge::cause::Cause;
use lab_judges::judge::finding::{Finding, Verdict};
use lab_judges::record::recording::{About, Recording};
use lab_judges::report::groups::{broken, headline};
use lab_judges::report::text::counted;
use lab_judges::report::verdict::{Overall, first_things, overall};
use lab_judges::report::{Report, summary};
use serde::Serialize;

/// Which program was judged.
#[derive(Clone, Debug, Default, Serialize)]
#[serde(rename_all = "kebab-case")]
pub(super) struct Identity {
    pub(super) name: String,
    /// The version from the store's status.
    pub(super) version: String,
    pub(super) sha256: String,
    pub(super) command: String,
    /// Whether we added etcd's flags for names, addresses and the data directory.
    pub(super) added_flags: bool,
    pub(super) members: usize,
}

/// The result for one store.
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

    /// The verdict on safety and availability, followed by [`Self::sentence`].
    pub(super) fn sentences(&self) -> String {
        let none = About::default();
        let about = self.run.as_ref().map_or(&none, |it| &it.about);
        format!(
            "{} {}",
            first_things(&self.findings, about),
            self.sentence()
        )
    }

    pub(super) fn sentence(&self) -> String {
        let name = &self.identity.name;
        let promises = self.findings.iter().filter(|it| Cause::of(it).is_promise());
        let count = |verdict| promises.clone().filter(|it| it.verdict == verdict).count();
        let ran = promises.clone().count() - count(Verdict::NotApplicable);
        let skipped = match count(Verdict::NotApplicable) {
            0 => String::new(),
            1 => " 1 check was skipped.".to_owned(),
            more => format!(" {more} checks were skipped."),
        };
        let causes = broken(&self.findings);
        if let Some(worst) = causes.first().and_then(|(_, findings)| findings.first()) {
            let failed: usize = causes.iter().map(|(_, findings)| findings.len()).sum();
            if Cause::of(worst) == Cause::Api {
                return format!(
                    "{name} differs from etcd's API in {failed} of {ran} checks, and passed the others.{skipped}"
                );
            }
            let title = headline(worst);
            return format!("{name} failed {failed} of {ran} checks. {title}.{skipped}");
        }
        if let Some(doubt) = self.findings.iter().find(|it| it.verdict.fails_run()) {
            let why = doubt.title().lines().next().unwrap_or_default();
            return format!("{name} broke no promise, but the trial is not conclusive: {why}.");
        }
        let remarks = match count(Verdict::Known) {
            0 => String::new(),
            remarks => format!(", {remarks} with a remark"),
        };
        format!(
            "{name} passed all {ran} checks{remarks}{}.{skipped}",
            self.workload()
        )
    }

    /// Summarizes the work that was done, such as " (214 crashes, 31,204 responses, 9 faults)".
    fn workload(&self) -> String {
        let crashes = self
            .findings
            .iter()
            .filter(|it| it.judge.starts_with("crash-"));
        let crashes: u64 = crashes.map(|finding| finding.evaluated).sum();
        let mut parts = Vec::from_iter((crashes > 0).then(|| counted(crashes, "crash", "crashes")));
        if let Some(run) = self.run.as_ref().map(summary) {
            parts.push(counted(run.counts.ok, "response", "responses"));
            parts.push(counted(run.struck().count() as u64, "fault", "faults"));
        }
        match parts[..] {
            [] => String::new(),
            _ => format!(" ({})", parts.join(", ")),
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
            sentence: self.sentences(),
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
            program: None,
            more: serde_json::json!({
                "subject": identity,
                "control": control.map(|it| serde_json::json!({
                    "subject": it.identity, "verdict": it.overall(), "findings": it.findings,
                })),
            }),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use lab_judges::judge::finding::Violation;

    #[test]
    fn verdict_sentence_counts_only_checks_of_the_stores_guarantees() {
        let mut judgment = Judgment::default();
        judgment.identity.name = "store".to_owned();
        judgment.findings = vec![
            Finding::passed("crash-writes", "", 214, ""),
            Finding::passed("set", "", 1, ""),
            Finding::passed("liveness", "", 1, ""),
            Finding::not_applicable("tokens", "", ""),
        ];
        assert_eq!(
            judgment.sentence(),
            "store passed all 2 checks (214 crashes). 1 check was skipped."
        );
        let lost = Violation::new("A write was lost", "");
        judgment.findings[1] = Finding::failed("set", "", 1, vec![lost]);
        assert_eq!(
            judgment.sentence(),
            "store failed 1 of 2 checks. A write was lost. 1 check was skipped."
        );
    }
}
