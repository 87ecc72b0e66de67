//! Logs one line when a finding begins, one when it ends, and one for every election.

use super::verdict::{Finding, Severity};
use quorate_base::telemetry::UNLIMITED;
use quorate_base::types::HexId;
use quorate_node::{Member, Replica};
use std::collections::BTreeMap;
use std::time::Duration;
use tokio::time::Instant;

/// Ordinary elections and restarts cause shorter findings than this.
const BEGINS_AFTER: Duration = Duration::from_secs(2);
/// A finding that returns within this time counts as one.
const ENDS_AFTER: Duration = Duration::from_secs(5);

/// The findings that have lasted long enough for the log and the metrics.
#[derive(Default)]
pub(super) struct Journal {
    /// By kind and members.
    entries: BTreeMap<(String, Vec<String>), Entry>,
}

struct Entry {
    first_seen: Instant,
    last_seen: Instant,
    severity: Severity,
    /// The finding as it was logged.
    logged: Option<Finding>,
}

#[derive(Debug)]
pub(super) enum Change {
    Began(Finding),
    Ended(Finding, Duration),
}

impl Journal {
    pub(super) fn update(&mut self, findings: &[Finding], now: Instant) -> Vec<Change> {
        let mut changes = Vec::new();
        for finding in findings {
            let (key, severity) = (
                (finding.kind.clone(), finding.members.clone()),
                finding.severity,
            );
            let entry = self.entries.entry(key).or_insert(Entry {
                first_seen: now,
                last_seen: now,
                severity,
                logged: None,
            });
            (entry.last_seen, entry.severity) = (now, severity);
            // A finding that turns critical is logged again, as an error.
            let is_news = entry
                .logged
                .as_ref()
                .is_none_or(|it| severity == Severity::Critical && it.severity < severity);
            if is_news && now - entry.first_seen >= BEGINS_AFTER {
                entry.logged = Some(finding.clone());
                changes.push(Change::Began(finding.clone()));
            }
        }
        self.entries.retain(|_, entry| {
            let ended = entry
                .logged
                .take_if(|_| now - entry.last_seen >= ENDS_AFTER);
            changes.extend(ended.map(|it| Change::Ended(it, entry.last_seen - entry.first_seen)));
            entry.logged.is_some() || entry.last_seen == now
        });
        changes
    }

    /// The worst severity of the current findings of this kind.
    pub(super) fn severity(&self, kind: &str) -> Option<Severity> {
        let current = self
            .entries
            .iter()
            .filter(|(key, entry)| key.0 == kind && entry.logged.is_some());
        current.map(|(_, entry)| entry.severity).max()
    }
}

impl Change {
    pub(super) fn log(&self) {
        let (Self::Began(finding) | Self::Ended(finding, _)) = self;
        let Finding {
            kind,
            headline,
            evidence,
            next,
            ..
        } = finding;
        let members = finding.members.join(",");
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
    let mut leaders = replica.leader_watch();
    let mut last = (0, 0);
    loop {
        leaders.hint();
        let status = replica.raft_status();
        if let Some(leader) = status.leader
            && (status.term, leader) != last
        {
            let members = replica.members();
            let name = |id| members.iter().find(|it| it.id == id).map(Member::label);
            tracing::info!(
                target: UNLIMITED,
                leader = name(leader),
                leader_id = %HexId(leader),
                term = status.term,
                previous = name(last.1),
                "elected leader"
            );
            last = (status.term, leader);
        }
        // A member also learns of a leader from heartbeats, which don't wake this loop.
        leaders.changed(Duration::from_millis(250)).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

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
            let changes = journal.update(finding.as_slice(), start + Duration::from_secs(second));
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
