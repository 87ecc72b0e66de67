//! A diagnosis as text for people.

use crate::terminal::{columns, one_line};
use quorate_base::shell::{Target, command};
use quorate_diagnosis::advice::{OLD_CA, PEER_PROXY};
use quorate_diagnosis::report::{MemberRow, Report};
use quorate_diagnosis::text::{bytes_text, latency_text};

/// The suggested commands go to `target`.
pub(super) fn render(report: &Report, endpoint: &str, notes: &[String], target: &Target) -> String {
    let verdict = &report.verdict;
    let mut lines = vec![format!("{}. {}", verdict.status, verdict.headline)];
    if !verdict.detail.is_empty() {
        lines.push(verdict.detail.clone());
    }
    for finding in &verdict.findings {
        lines.extend([
            String::new(),
            format!("[{}] {}", finding.kind, finding.headline),
        ]);
        if !finding.evidence.is_empty() {
            lines.push(format!("  {}", finding.evidence));
        }
        lines.push(format!("  Next: {}", finding.next));
        lines.extend(finding.steps.iter().map(|it| format!("  - {it}")));
        lines.extend(
            finding
                .commands
                .iter()
                .map(|it| format!("  $ {}", command(target, it.split(' ')))),
        );
    }
    if !report.members.is_empty() {
        let titles = [
            "MEMBER", "ID", "STATE", "ROLE", "REVISION", "SYNC P99", "SIZE", "FREE", "VERSION",
        ];
        let table = columns(titles, report.members.iter().map(row));
        lines.push(String::new());
        lines.extend(table.lines().map(str::to_owned));
        lines.extend(report.upgrade.iter().map(|it| it.summary.clone()));
        lines.push(format!(
            "As seen by {} ({endpoint}) of cluster {} at {}, in term {}.",
            report.seen_by, report.cluster_id, report.time, report.term
        ));
    }
    // If the diagnosis found problems, show only advice that could explain them, or that keeps the operator from making
    // them worse.
    let advice = report.advice.iter().filter(|it| {
        verdict.findings.is_empty() || [PEER_PROXY, OLD_CA].contains(&it.kind.as_str())
    });
    for (index, it) in advice.enumerate() {
        if index == 0 {
            lines.extend([String::new(), "Advice:".to_owned()]);
        }
        lines.push(format!("  - {}", it.text));
    }
    let is_new = |note: &&String| {
        !verdict
            .findings
            .iter()
            .any(|it| it.evidence.contains(note.as_str()))
    };
    lines
        .iter()
        .chain(notes.iter().filter(is_new))
        .map(|line| printable(line) + "\n")
        .collect()
}

fn row(member: &MemberRow) -> [String; 9] {
    let cells = [
        Some(member.name.clone()),
        Some(member.id.clone()),
        Some(member.state.clone()),
        member
            .role
            .clone()
            .or_else(|| (!member.votes).then(|| "no vote".to_owned())),
        member.revision.map(|it| it.to_string()),
        member.sync_p99_ms.map(latency_text),
        member.size_bytes.map(bytes_text),
        member.free_bytes.map(bytes_text),
        member.version.as_ref().map(|version| match &member.commit {
            Some(commit) => format!("{version} ({commit})"),
            None => version.clone(),
        }),
    ];
    cells.map(|cell| printable(cell.as_deref().unwrap_or("-")))
}

/// Names, paths and errors can contain line breaks and terminal escape codes.
pub(super) fn printable(text: &str) -> String {
    one_line(text.as_bytes())
}
