//! Findings as ✔ and ✘, for a terminal or a README.

use super::Report;
use super::groups::{broken, heading, ranked};
use super::text::{counted, shortened};
use crate::judge::cause::Cause;
use crate::judge::finding::{Finding, Verdict};

pub fn mark(verdict: Verdict) -> char {
    match verdict {
        Verdict::Passed => '✔',
        Verdict::NotApplicable => '–',
        Verdict::Known => '!',
        Verdict::Unknown => '?',
        Verdict::Failed => '✘',
    }
}

/// The first six lines of `text`, indented.
fn below(text: &str) -> String {
    text.lines()
        .take(6)
        .map(|line| format!("      {}\n", shortened(line)))
        .collect()
}

/// One line for the finding, followed by its violations.
pub fn check(finding: &Finding) -> String {
    let (mark, promise) = (mark(finding.verdict), finding.promise.trim_end_matches('.'));
    let margin = finding
        .margin
        .as_ref()
        .map(|it| format!(" ({it})"))
        .unwrap_or_default();
    match (
        finding.verdict,
        finding.summary.lines().next().unwrap_or_default(),
    ) {
        (Verdict::Passed, "") => format!("  {mark} {promise}\n"),
        (Verdict::Passed | Verdict::NotApplicable, why) => {
            format!("  {mark} {promise} ({})\n", shortened(why))
        }
        _ if finding.violations.is_empty() => {
            format!("  {mark} {promise}\n{}", below(&finding.summary))
        }
        _ => {
            let explained = finding
                .violations
                .iter()
                .map(|it| match it.title.ends_with(promise) {
                    true => below(&it.explanation),
                    false => below(&format!("{}\n{}", it.title, it.explanation)),
                });
            format!(
                "  {mark} {promise}{margin}\n{}",
                explained.collect::<String>()
            )
        }
    }
}

/// Lists the features that work and those that are missing, then details each broken one.
pub fn features(findings: &[Finding]) -> String {
    let mut text = String::new();
    for (verdict, label) in [
        (Verdict::Passed, ""),
        (Verdict::NotApplicable, "not implemented: "),
    ] {
        let names = findings.iter().filter(|it| it.verdict == verdict);
        let names: Vec<&str> = names
            .map(|it| it.judge.trim_start_matches("feature-"))
            .collect();
        for line in names.chunks(7) {
            text += &format!("  {} {label}{}\n", mark(verdict), line.join(", "));
        }
    }
    text + &findings
        .iter()
        .filter(|it| it.verdict.fails_run())
        .map(check)
        .collect::<String>()
}

/// One line for each cause.
pub fn causes(findings: &[Finding]) -> String {
    let lines = ranked(findings)
        .into_iter()
        .filter_map(|(cause, findings)| {
            let asked: Vec<&Finding> = findings
                .iter()
                .copied()
                .filter(|it| it.verdict != Verdict::NotApplicable)
                .collect();
            let Some(worst) = asked.iter().rev().max_by_key(|it| it.verdict) else {
                return Some(format!("  – {} (skipped)\n", cause.name()));
            };
            let line = format!("  {} {}", mark(worst.verdict), heading(cause, &findings));
            if worst.verdict == Verdict::Passed {
                let checks = counted(asked.len() as u64, "check", "checks");
                return (cause != Cause::Coverage).then(|| format!("{line} ({checks})\n"));
            }
            let wrong = asked
                .iter()
                .filter(|it| it.verdict != Verdict::Passed)
                .count();
            let how = match worst.verdict {
                Verdict::Known => "a remark, since etcd doesn't promise this".to_owned(),
                _ => format!(
                    "{wrong} of {}",
                    counted(asked.len() as u64, "check", "checks")
                ),
            };
            let margin = worst
                .margin
                .as_ref()
                .map(|it| format!(", {it}"))
                .unwrap_or_default();
            Some(format!(
                "{line} ({how}{margin})\n{}",
                below(&format!("{}\n{}", worst.title(), worst.explanation()))
            ))
        });
    lines.collect()
}

/// A summary of about ten lines, for pasting into an issue or a chat.
pub fn paste(report: &Report<'_>) -> String {
    let mut lines = vec![report.sentence.clone()];
    for (cause, findings) in broken(report.findings).into_iter().take(5) {
        let title = findings.first().and_then(|it| it.title().lines().next());
        lines.push(format!(
            "✘ {}: {}",
            heading(cause, &findings),
            title.unwrap_or_default()
        ));
    }
    let facts = report
        .facts
        .iter()
        .filter(|(name, value)| *name != "Command" && !value.is_empty());
    lines.extend(facts.map(|(name, value)| format!("{name}: {value}")));
    lines.join("\n")
}
