//! The one-sentence verdict on a run, and its terminal output.

use super::coverage::coverage;
use super::groups::{broken, headline};
use super::summary::{Summary, summary};
use super::text::{counted, grouped, in_seconds, roughly};
use crate::history::recording::Recording;
use crate::judge::finding::{Finding, Verdict};
use serde::{Deserialize, Serialize};

/// The combined verdict of all judges.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Overall {
    Passed,
    /// A promise was broken.
    Failed,
    /// No violation was found, but a judge could not decide.
    Undecided,
    /// No violation was found, but too little happened for that to mean anything.
    Vacuous,
    /// No violation was found, but the run itself failed or was interrupted.
    Troubled,
}

impl Overall {
    pub fn word(self) -> &'static str {
        match self {
            Self::Passed => "Passed",
            Self::Failed => "Failed",
            Self::Undecided => "Undecided",
            Self::Vacuous => "Proves too little",
            Self::Troubled => "Trouble",
        }
    }
}

pub fn overall(findings: &[Finding], is_troubled: bool) -> Overall {
    let any = |verdict| findings.iter().any(|it| it.verdict == verdict);
    if findings.iter().any(Finding::is_broken_promise) {
        Overall::Failed
    } else if any(Verdict::Unknown) {
        Overall::Undecided
    } else if is_troubled {
        Overall::Troubled
    } else if any(Verdict::Failed) || !any(Verdict::Passed) {
        Overall::Vacuous
    } else {
        Overall::Passed
    }
}

/// The verdict on a run, and the sentence that explains it.
pub fn sentence(summary: &Summary, findings: &[Finding]) -> (Overall, String) {
    let overall = overall(findings, !summary.trouble.is_empty() || summary.interrupted);
    let scene = format!(
        "During {} in {}, clients got {}",
        counted(summary.struck().count() as u64, "fault", "faults"),
        roughly(summary.asked_for),
        counted(summary.counts.ok, "response", "responses")
    );
    let doubt = findings.iter().find(|it| it.verdict.fails_run());
    let doubt = doubt.map_or("no promise was tested", Finding::title);
    let but = match overall {
        Overall::Passed => {
            return (
                overall,
                format!("{scene} and none was wrong{}.", recovery(summary)),
            );
        }
        Overall::Failed => {
            let broken: Vec<&Finding> = broken(findings).into_iter().flat_map(|it| it.1).collect();
            let gravest = broken.first().map(|it| headline(it)).unwrap_or_default();
            let count = counted(broken.len() as u64, "check", "checks");
            return (overall, format!("{gravest}. {scene}, and {count} failed."));
        }
        Overall::Undecided => format!("a judge could not decide: {doubt}"),
        Overall::Vacuous => format!("the run proves too little: {doubt}"),
        Overall::Troubled => match summary.trouble.first() {
            Some(trouble) => format!("the run itself went wrong: {trouble}"),
            None => "the run was interrupted".to_owned(),
        },
    };
    (
        overall,
        format!(
            "{scene} and none was wrong, but {}.",
            but.trim_end_matches('.')
        ),
    )
}

/// The clause about recovery, such as "; after every fault the cluster served again within 0.6 s".
fn recovery(summary: &Summary) -> String {
    match summary.slowest_recovery() {
        Some((_, Some(slowest))) => format!(
            "; after every fault the cluster served again within {}",
            in_seconds(slowest.max(10_000))
        ),
        _ => String::new(),
    }
}

/// Plain lines for the terminal: the verdict, each failed judge with its explanation, coverage, and the slowest
/// recovery.
pub fn verdict_lines(recording: &Recording, findings: &[Finding]) -> Vec<String> {
    let summary = summary(recording);
    let (overall, sentence) = sentence(&summary, findings);
    let mut lines = vec![format!("{}: {sentence}", overall.word())];
    for finding in findings.iter().filter(|f| f.verdict.fails_run()) {
        let explanation = Some(finding.explanation()).filter(|it| !it.is_empty());
        let verdict = match finding.verdict {
            Verdict::Unknown => "undecided",
            _ => "failed",
        };
        lines.push(format!(
            "  {verdict}  {}: {}",
            finding.judge,
            explanation.unwrap_or_else(|| finding.title())
        ));
    }
    for trouble in &recording.about.trouble {
        lines.push(format!("  trouble  {trouble}"));
    }
    let mut missing: Vec<String> = Vec::new();
    for fault in &summary.faults {
        let Some(why) = &fault.skipped else { continue };
        let line = format!("  not done {}: {why}", fault.nemesis);
        if !missing.contains(&line) {
            missing.push(line);
        }
    }
    lines.append(&mut missing);
    let applied = findings
        .iter()
        .filter(|f| f.verdict != Verdict::NotApplicable);
    lines.push(format!(
        "  {} judged; {} of {} faults done, {}; a write was acknowledged in {} of {} s, {} at most between two",
        counted(applied.count() as u64, "promise", "promises"),
        summary.struck().count(),
        summary.faults.len(),
        counted(summary.elections, "change of leader", "changes of leader"),
        grouped(summary.availability.served),
        grouped(summary.availability.of),
        in_seconds(summary.silence),
    ));
    if let Some((fault, recovered)) = summary.slowest_recovery() {
        let took = match recovered {
            Some(us) => format!("{} after {} healed", in_seconds(us), fault.label),
            None => format!("none was seen after {} healed", fault.label),
        };
        lines.push(format!("  slowest recovery: {took}"));
    }
    lines
}

/// Two lines for the terminal: the expected situations that occurred, with their counts, and those that didn't.
pub fn coverage_lines(recording: &Recording) -> Vec<String> {
    let coverage = coverage(recording, &summary(recording));
    let knowable = coverage.sometimes.iter().filter(|one| one.knowable);
    let (seen, never): (Vec<_>, Vec<_>) = knowable.partition(|one| one.times > 0);
    let seen = seen
        .iter()
        .map(|one| format!("{} ({})", one.what, grouped(one.times)));
    let never = never.iter().map(|one| one.what.to_owned());
    let line = |word: &str, what: Vec<String>| {
        (!what.is_empty()).then(|| format!("  {word} {}", what.join("; ")))
    };
    let lines = [
        line("seen: ", seen.collect()),
        line("never:", never.collect()),
    ];
    lines.into_iter().flatten().collect()
}
