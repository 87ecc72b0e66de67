//! The one-sentence verdict on a run, and its terminal output.

use super::coverage::coverage;
use super::groups::{broken, headline};
use super::summary::{Summary, summary};
use super::text::{counted, grouped, in_seconds, roughly};
use crate::judge::cause::Cause;
use crate::judge::finding::{DIFFERS, Finding, Verdict};
use crate::record::recording::{About, Recording};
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

/// Whether the judge checks that something happens in time. The others check that nothing wrong happens.
fn is_about_availability(finding: &Finding) -> bool {
    let judge = finding.judge.as_str();
    judge.starts_with("liveness") || ["lease-late", "raft-leader-settles"].contains(&judge)
}

fn is_about_safety(finding: &Finding) -> bool {
    let cause = Cause::of(finding);
    let is_difference = cause == Cause::Api && finding.title().starts_with(DIFFERS);
    cause != Cause::Coverage && !is_difference && !is_about_availability(finding)
}

pub fn breaks_safety(finding: &Finding) -> bool {
    finding.verdict.is_violation() && is_about_safety(finding)
}

pub fn leaves_safety_open(finding: &Finding) -> bool {
    finding.verdict == Verdict::Unknown && is_about_safety(finding)
}

/// What every report says first: whether safety held, and then whether the cluster was available.
pub fn first_things(findings: &[Finding], about: &About) -> String {
    let worst = |is_wanted: fn(&Finding) -> bool| {
        let verdicts = findings
            .iter()
            .filter(|it| is_wanted(it))
            .map(|it| it.verdict);
        verdicts.filter(|it| *it != Verdict::NotApplicable).max()
    };
    let safety = match worst(is_about_safety) {
        Some(Verdict::Failed) => "Safety was violated.",
        Some(Verdict::Unknown) => "Safety is undecided.",
        Some(_) => "Safety held.",
        None => "Safety was not judged.",
    };
    let availability = match worst(is_about_availability) {
        Some(Verdict::Passed) => {
            "The cluster was available whenever the faults allowed it.".to_owned()
        }
        Some(Verdict::Failed | Verdict::Known) => {
            format!(
                "The cluster was not always available.{}",
                blame_on_load(about)
            )
        }
        _ => "Availability was not judged.".to_owned(),
    };
    format!("{safety} {availability}")
}

fn blame_on_load(about: &About) -> String {
    let overload = about.load.filter(|it| it.hundredths > it.processors * 100);
    overload.map_or_else(String::new, |load| {
        format!(
            " The likely cause is this machine's load of {}.{} on {}: repeat the run with a higher --patience, such as 5.",
            load.hundredths / 100,
            load.hundredths % 100 / 10,
            counted(load.processors, "processor", "processors")
        )
    })
}

/// The verdict on a run, and the sentences that explain it.
pub fn sentences(about: &About, summary: &Summary, findings: &[Finding]) -> (Overall, String) {
    let (overall, rest) = sentence(summary, findings);
    (overall, format!("{} {rest}", first_things(findings, about)))
}

pub(super) fn sentence(summary: &Summary, findings: &[Finding]) -> (Overall, String) {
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
    let (overall, sentence) = sentences(&recording.about, &summary, findings);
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
        "  {} judged; {} of {} faults done, {}; a write was acknowledged in {} of {} s, after a wait of at most {}",
        counted(applied.count() as u64, "promise", "promises"),
        summary.struck().count(),
        summary.faults.len(),
        counted(summary.elections, "change of leader", "changes of leader"),
        grouped(summary.availability.served),
        grouped(summary.availability.of),
        // A fault's own wait can exceed the run's longest wait, because it counts only the writes that were sent after
        // the fault began.
        in_seconds(summary.struck().map(|it| it.silence).fold(summary.silence, u64::max)),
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
