//! The finding about members whose data comes from different histories.

use super::cluster::{Cluster, condition};
use crate::verdict::{Finding, Kind, Severity};

pub(super) fn conflict(cluster: Cluster<'_>) -> Option<Finding> {
    let conflict_of = |state| condition(state)?.history_conflict.as_ref();
    let leader = cluster.leader();
    // Prefer the leader's report, because the leader's side of the conflict is the one that serves.
    let mut reporters = leader.into_iter().chain(&cluster.frame.of);
    let conflict = reporters.find_map(conflict_of)?;
    let others = cluster.having(|it| conflict.members.contains(&it.id));
    let severity = match leader {
        Some(_) => Severity::Degraded,
        None => Severity::Critical,
    };
    Some(Finding {
        headline: "The members' data comes from two different histories.".to_owned(),
        evidence: format!("The {}. Nothing has been deleted.", conflict.difference),
        next: "Choose one. First save the other: stop a member that has it, and run `quorate snapshot rescue FILE DATA-DIR`.".to_owned(),
        steps: vec![conflict.keep_own.clone(), conflict.keep_theirs.clone()],
        ..cluster.finding(Kind::HistoriesDiffer, severity, &others)
    })
}
