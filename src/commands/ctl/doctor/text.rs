//! A diagnosis as text for people.

use crate::terminal::{columns, one_line};
use quorate_base::shell::{Target, command};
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
        let table = table(&report.members);
        lines.push(String::new());
        lines.extend(table.lines().map(str::to_owned));
        lines.extend(report.members.iter().filter_map(moved_vote));
        lines.extend(report.upgrade.iter().map(|it| it.summary.clone()));
        lines.push(format!(
            "As seen by {} ({endpoint}) of cluster {} at {}, in term {}.",
            report.seen_by, report.cluster_id, report.time, report.term
        ));
    }
    // If the diagnosis found problems, show only advice that could explain them, or that keeps the operator from making
    // them worse.
    let advice = report
        .advice
        .iter()
        .filter(|it| verdict.findings.is_empty() || !it.kind.starts_with("no-"));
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

fn moved_vote(member: &MemberRow) -> Option<String> {
    let (name, vote) = (&member.name, member.moved_vote.as_ref()?);
    let why = match vote.is_automatic {
        true => format!("because {name} had failed"),
        false => "on request".to_owned(),
    };
    Some(format!(
        "{name}'s vote moved to {} at {}, {why}.",
        vote.to, vote.time
    ))
}

fn table(members: &[MemberRow]) -> String {
    let titles = [
        "MEMBER", "ID", "STATE", "ROLE", "PRIORITY", "REVISION", "SYNC P99", "SIZE", "FREE",
        "VERSION",
    ];
    let mut priorities = members.iter().filter_map(|it| it.leader_priority);
    let has_priorities = priorities.any(|it| it != 0);
    columns(titles, members.iter().map(|it| row(it, has_priorities)))
}

fn row(member: &MemberRow, has_priorities: bool) -> [String; 10] {
    let cells = [
        Some(member.name.clone()),
        Some(member.id.clone()),
        Some(member.state.clone()),
        member
            .role
            .clone()
            .or_else(|| member.is_replica.then(|| "replica".to_owned()))
            .or_else(|| (!member.votes).then(|| "no vote".to_owned())),
        // An empty column is left out.
        match has_priorities {
            true => member.leader_priority.map(|it| it.to_string()),
            false => Some(String::new()),
        },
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_table_shows_priorities_once_a_member_has_one() {
        let fifth_column = |priorities: [Option<i32>; 3]| {
            let table = table(&priorities.map(|leader_priority| MemberRow {
                name: "n".to_owned(),
                id: "1".to_owned(),
                state: "healthy".to_owned(),
                votes: true,
                leader_priority,
                ..MemberRow::default()
            }));
            let cells = table.lines().filter_map(|it| it.split_whitespace().nth(4));
            Vec::from_iter(cells).join(" ")
        };
        assert_eq!(fifth_column([Some(-1), Some(0), None]), "PRIORITY -1 0 -");
        assert_eq!(fifth_column([Some(0), Some(0), None]), "REVISION - - -");
    }
}
