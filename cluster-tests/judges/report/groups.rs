//! The order and the headings of a report's groups of findings.

use crate::judge::cause::{Cause, grouped};
use crate::judge::finding::{Finding, Verdict};
use crate::judge::oracle::explain::APPLIED_TWICE;

/// The findings by cause, most serious first.
///
/// A write that was applied twice also makes reads and revisions look wrong, so it comes before those symptoms.
pub fn ranked<'a>(
    findings: impl IntoIterator<Item = &'a Finding>,
) -> Vec<(Cause, Vec<&'a Finding>)> {
    let is_duplicate = |finding: &Finding| finding.title() == APPLIED_TWICE;
    let mut groups = grouped(findings);
    for (_, findings) in &mut groups {
        findings.sort_by_key(|it| !is_duplicate(it));
    }
    groups.sort_by_key(|(cause, findings)| match is_duplicate(findings[0]) {
        true => (Cause::StaleRead.min(*cause), false),
        false => (*cause, true),
    });
    groups
}

/// Only the broken promises, most serious first.
pub fn broken(findings: &[Finding]) -> Vec<(Cause, Vec<&Finding>)> {
    ranked(findings.iter().filter(|it| it.is_broken_promise()))
}

/// A group's heading. If the only check was that no member exits, the heading doesn't claim that the store recovers
/// from crashes.
pub fn heading(cause: Cause, findings: &[&Finding]) -> &'static str {
    let mut ran = findings
        .iter()
        .filter(|it| it.verdict != Verdict::NotApplicable)
        .peekable();
    match ran.peek().is_some() && ran.all(|it| it.judge == "stays-up") {
        true => "Members keep running",
        false => cause.name(),
    }
}

/// A finding's title for use as a headline. Workload keys such as `probe/10` mean nothing to the reader, so they are
/// replaced with "a key".
pub fn headline(finding: &Finding) -> String {
    let title = finding.title().lines().next().unwrap_or_default();
    let title = title.trim_end_matches('.');
    let key = finding.violations.first().and_then(|it| it.key.as_deref());
    match key.filter(|key| key.contains('/')) {
        Some(key) if title.starts_with(key) => title.replacen(key, "A key", 1),
        Some(key) => title.replace(key, "a key"),
        None => title.to_owned(),
    }
}
