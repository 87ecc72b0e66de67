//! Logs one line when a finding begins, one when it ends, and one for every election.

use super::verdict::{Finding, Kind, Severity};
use quorate_base::telemetry::UNLIMITED;
use quorate_base::types::HexId;
use quorate_base::witness::{self, Fact};
use quorate_node::{Member, Replica};
use std::collections::BTreeMap;
use std::time::Duration;
use tokio::time::Instant;

/// A finding is logged only after this long, because ordinary elections and restarts cause shorter findings.
const BEGINS_AFTER: Duration = Duration::from_secs(2);
/// A finding that returns within this time counts as the same finding.
const ENDS_AFTER: Duration = Duration::from_secs(5);
/// Only the affected member reports these, so they disappear when it stops, without having ended.
const SELF_REPORTED: &[Kind] = &[
    Kind::CertificateExpired,
    Kind::CertificateExpiring,
    Kind::CertificateUnusable,
    Kind::DiskFull,
    Kind::DiskHung,
    Kind::DiskLow,
    Kind::SlowDisk,
    Kind::Repairing,
    Kind::Repaired,
    Kind::StateDamaged,
    Kind::MemberRestarting,
    Kind::MemberBehind,
    Kind::MemberStalled,
    Kind::NameServerSilent,
    Kind::RevocationListUnknown,
    Kind::RevocationsKept,
    Kind::RevocationsUnsaved,
];
/// These take two members to notice, so they can disappear when any member stops.
const BETWEEN_MEMBERS: &[Kind] = &[
    Kind::CertificateRejected,
    Kind::BrokenLink,
    Kind::SlowLink,
    Kind::LargePacketsLost,
    Kind::SettingsDiffer,
    Kind::RevocationsDiffer,
];

/// Whether a finding could be missing only because the `silent` members don't report.
fn may_be_hidden(kind: &str, member: Option<&String>, silent: &[String]) -> bool {
    let is_in = |kinds: &[Kind]| kinds.iter().any(|it| it.name() == kind);
    (is_in(SELF_REPORTED) && member.is_some_and(|it| silent.contains(it)))
        || (is_in(BETWEEN_MEMBERS) && !silent.is_empty())
}

/// The findings that have lasted long enough for the log and the metrics.
#[derive(Default)]
pub(super) struct Journal {
    /// By kind and member, because a finding can end for one member and continue for another.
    entries: BTreeMap<(String, Option<String>), Entry>,
}

struct Entry {
    first_seen: Instant,
    last_seen: Instant,
    /// When it was last seen, or could have been hidden.
    last_possible: Instant,
    severity: Severity,
    /// False once the finding has disappeared, even if its end can't be confirmed.
    is_current: bool,
    /// The finding as it was logged.
    logged: Option<Finding>,
}

#[derive(Debug)]
pub(super) enum Change {
    Began(Finding),
    Ended(Finding, Duration),
}

impl Journal {
    /// `silent` names the members that aren't reporting.
    pub(super) fn update(
        &mut self,
        findings: &[Finding],
        silent: &[String],
        now: Instant,
    ) -> Vec<Change> {
        let mut changes = Vec::new();
        for finding in findings {
            let mut is_news = finding.members.is_empty() && self.note(finding, None, now);
            for member in &finding.members {
                is_news |= self.note(finding, Some(member.clone()), now);
            }
            if is_news {
                changes.push(Change::Began(finding.clone()));
            }
        }
        let mut ended = BTreeMap::<String, (Finding, Duration)>::new();
        self.entries.retain(|(kind, member), entry| {
            if entry.last_seen == now || may_be_hidden(kind, member.as_ref(), silent) {
                entry.last_possible = now;
            }
            entry.is_current = now - entry.last_seen < ENDS_AFTER;
            let has_ended = now - entry.last_possible >= ENDS_AFTER;
            if let Some(mut finding) = entry.logged.take_if(|_| has_ended) {
                finding.members.clear();
                let line = ended
                    .entry(kind.clone())
                    .or_insert((finding, Duration::ZERO));
                line.0.members.extend(member.clone());
                line.1 = line.1.max(entry.last_seen - entry.first_seen);
            }
            entry.logged.is_some() || entry.last_seen == now
        });
        changes.extend(
            ended
                .into_values()
                .map(|(it, lasted)| Change::Ended(it, lasted)),
        );
        changes
    }

    /// Returns whether the finding should be logged now.
    fn note(&mut self, finding: &Finding, member: Option<String>, now: Instant) -> bool {
        let (key, severity) = ((finding.kind.clone(), member), finding.severity);
        let entry = self.entries.entry(key).or_insert(Entry {
            first_seen: now,
            last_seen: now,
            last_possible: now,
            severity,
            is_current: true,
            logged: None,
        });
        (entry.last_seen, entry.severity) = (now, severity);
        // A finding that turns critical is logged again, as an error.
        let is_news = entry
            .logged
            .as_ref()
            .is_none_or(|it| severity == Severity::Critical && it.severity < severity);
        let is_due = is_news && now - entry.first_seen >= BEGINS_AFTER;
        if is_due {
            entry.logged = Some(finding.clone());
        }
        is_due
    }

    pub(super) fn is_empty(&self) -> bool {
        self.entries.is_empty()
    }

    /// Whether a finding is too young to be logged.
    pub(super) fn has_suspicion(&self) -> bool {
        self.entries.values().any(|it| it.logged.is_none())
    }

    /// The worst severity of the current findings of this kind.
    pub(super) fn severity(&self, kind: &str) -> Option<Severity> {
        let current = self
            .entries
            .iter()
            .filter(|(key, entry)| key.0 == kind && entry.is_current && entry.logged.is_some());
        current.map(|(_, entry)| entry.severity).max()
    }
}

impl Change {
    pub(super) fn log(&self) {
        let (Self::Began(finding) | Self::Ended(finding, _)) = self;
        let Finding {
            kind,
            headline,
            next,
            ..
        } = finding;
        let (members, evidence) = (finding.members.join(","), finding.full_evidence());
        match self {
            Self::Began(_) if finding.severity == Severity::Critical => {
                tracing::error!(target: UNLIMITED, kind, members, headline, evidence, next, "problem found");
            }
            Self::Began(_) => {
                tracing::warn!(target: UNLIMITED, kind, members, headline, evidence, next, "problem found");
            }
            Self::Ended(_, lasted) => {
                let seconds = lasted.as_secs();
                tracing::info!(target: UNLIMITED, kind, members, seconds, "problem ended");
            }
        }
    }
}

/// Runs until it is dropped.
pub(super) async fn log_elections(replica: &Replica) {
    const LEADERLESS_CHECK: Duration = Duration::from_millis(50);
    let mut leaders = replica.leader_watch();
    let mut last = (0, 0);
    loop {
        leaders.hint();
        let status = replica.raft_status();
        if let Some(leader) = status.leader
            && (status.leader_term, leader) != last
        {
            let members = replica.members();
            let name = |id| members.iter().find(|it| it.id == id).map(Member::label);
            tracing::info!(
                target: UNLIMITED,
                leader = name(leader),
                leader_id = %HexId(leader),
                term = status.leader_term,
                previous = name(last.1),
                "elected leader"
            );
            last = (status.leader_term, leader);
            witness::note(Fact::ReportedLeader {
                leader,
                term: last.0,
            });
        }
        // Poll while `status.leader` is `None`. After an election, it is set only once this member has heard from the
        // leader or, as the leader, from a majority. Neither event wakes this loop.
        let wait = status.leader.map_or(LEADERLESS_CHECK, |_| Duration::MAX);
        leaders.changed(wait).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn problem_does_not_end_because_its_member_stops() {
        let (mut journal, start, mut lines) = (Journal::default(), Instant::now(), Vec::new());
        let names = |text: &str| Vec::from_iter(text.chars().map(String::from));
        for second in 0..60 {
            let (affected, silent) = match second {
                10..30 => ("ab", "c"),
                0..10 | 30..40 => ("abc", ""),
                _ => ("a", ""),
            };
            let finding = Finding {
                kind: Kind::CertificateExpiring.name().to_owned(),
                members: names(affected),
                ..Finding::default()
            };
            let now = start + Duration::from_secs(second);
            for change in journal.update(&[finding], &names(silent), now) {
                lines.push(match change {
                    Change::Began(it) => format!("{second} began {}", it.members.concat()),
                    Change::Ended(it, _) => format!("{second} ended {}", it.members.concat()),
                });
            }
        }
        assert_eq!(lines, ["2 began abc", "44 ended bc"]);
    }

    #[test]
    fn brief_finding_is_not_logged_and_flickering_one_is_logged_once() {
        let (mut journal, start, mut lines) = (Journal::default(), Instant::now(), Vec::new());
        for second in 0..60 {
            let severity = match second {
                0 | 1 | 10..15 | 18..25 | 27..30 => Some(Severity::Degraded),
                25 | 30 => Some(Severity::Critical),
                _ => None,
            };
            let finding = severity.map(|severity| Finding {
                severity,
                ..Finding::default()
            });
            let changes =
                journal.update(finding.as_slice(), &[], start + Duration::from_secs(second));
            lines.extend(
                changes
                    .iter()
                    .map(|it| (second, matches!(it, Change::Began(_)))),
            );
            assert_eq!(journal.severity("").is_some(), (12..35).contains(&second));
        }
        assert_eq!(lines, [(12, true), (25, true), (35, false)]);
    }
}
