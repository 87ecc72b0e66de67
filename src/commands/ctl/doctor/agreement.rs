//! Compares what the endpoints say. Equal cluster IDs prove nothing, because they are derived from flags, and
//! `--force-new-cluster` keeps them.

use quorate_diagnosis::report::Report;
use quorate_diagnosis::verdict::{Finding, Health, Kind, Severity};
use std::collections::BTreeSet;

pub(super) const SPLIT: &str = "split";

/// One endpoint's view of its cluster. `None` means unknown.
#[derive(Clone, Default)]
pub(super) struct View {
    cluster: String,
    members: Option<BTreeSet<String>>,
    leader: Option<String>,
    leader_started_ms: Option<u64>,
    is_healthy: bool,
    is_electing: bool,
    description: String,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Conflict {
    Disagreement,
    Split,
}

impl View {
    pub(super) fn of_report(endpoint: &str, report: &Report) -> Self {
        let (rows, verdict) = (&report.members, &report.verdict);
        let has = |kind: Kind| verdict.findings.iter().any(|it| it.kind == kind.name());
        let leader = rows.iter().find(|it| it.role.as_deref() == Some("leader"));
        let leader = leader.filter(|_| !has(Kind::NoQuorum) && !has(Kind::NoLeader));
        let names = Vec::from_iter(rows.iter().map(|it| it.name.as_str())).join(", ");
        let revision = rows.iter().filter_map(|it| it.revision).max().unwrap_or(0);
        Self {
            cluster: report.cluster_id.clone(),
            members: (!rows.is_empty()).then(|| rows.iter().map(|it| it.id.clone()).collect()),
            leader: leader.map(|it| it.id.clone()),
            leader_started_ms: leader.and_then(|it| it.started_ms),
            is_healthy: verdict.health == Health::Healthy,
            is_electing: has(Kind::NoLeader) && verdict.health != Health::Down,
            description: format!(
                "{endpoint} is {} of cluster {} (members: {names}; leader: {}; revision {revision}).",
                report.seen_by,
                report.cluster_id,
                leader.map_or("none", |it| it.name.as_str())
            ),
        }
    }
}

fn differ<T: PartialEq>(a: Option<T>, b: Option<T>) -> bool {
    a.zip(b).is_some_and(|(a, b)| a != b)
}

fn conflict(a: &View, b: &View) -> Option<Conflict> {
    let lists = a.members.as_ref().zip(b.members.as_ref());
    let members_differ = lists.is_some_and(|(a, b)| a != b);
    let leaders_differ = differ(a.leader.as_ref(), b.leader.as_ref());
    let both_healthy = a.is_healthy && b.is_healthy;
    let is_split = a.cluster != b.cluster
        || lists.is_some_and(|(a, b)| a.is_disjoint(b))
        || match leaders_differ {
            // Different leaders alone don't prove a split, because a member with a bad link can hear of an election
            // late.
            true => members_differ || both_healthy,
            false => differ(a.leader_started_ms, b.leader_started_ms),
        };
    if is_split {
        return Some(Conflict::Split);
    }
    (members_differ || leaders_differ || a.is_healthy != b.is_healthy)
        .then_some(Conflict::Disagreement)
}

fn worst(views: &[View]) -> Option<Conflict> {
    views
        .iter()
        .flat_map(|a| views.iter().filter_map(move |b| conflict(a, b)))
        .max()
}

/// Whether asking again could help, because an election or a membership change may have happened between the answers.
pub(super) fn is_unsettled(views: &[View]) -> bool {
    views.windows(2).all(|it| it[0].cluster == it[1].cluster)
        && (worst(views).is_some() || views.iter().any(|it| it.is_electing))
}

pub(super) fn finding(views: &[View]) -> Option<Finding> {
    let (kind, severity, headline, next) = match worst(views)? {
        Conflict::Split => (
            SPLIT,
            Severity::Critical,
            "These endpoints belong to separate clusters, so clients see different data.",
            "Check --endpoints. If they should be one cluster, save a snapshot from each, and point all clients at the one \
             that you keep. Then stop the other members, move their data directories aside, and add them as new members.",
        ),
        Conflict::Disagreement => (
            "endpoints-disagree",
            Severity::Warning,
            "The endpoints disagree about the cluster's members, leader or health.",
            "Run `quorate doctor` with one endpoint at a time, and don't restart a member until they agree.",
        ),
    };
    Some(Finding {
        kind: kind.to_owned(),
        severity,
        headline: headline.to_owned(),
        evidence: Vec::from_iter(views.iter().map(|it| it.description.as_str())).join(" "),
        next: next.to_owned(),
        ..Finding::default()
    })
}

#[cfg(test)]
mod tests {
    use super::Conflict::{Disagreement, Split};
    use super::*;

    fn view(members: &str, leader: &str, started_ms: u64, is_healthy: bool) -> View {
        View {
            cluster: "0".to_owned(),
            members: Some(members.chars().map(String::from).collect()),
            leader: Some(leader.to_owned()),
            leader_started_ms: Some(started_ms),
            is_healthy,
            ..View::default()
        }
    }

    #[test]
    fn split_is_found_although_the_cluster_ids_are_equal() {
        let first = view("abc", "a", 1, true);
        for (what, second, expected) in [
            ("a load balancer", first.clone(), None),
            (
                "a stale view",
                view("abc", "b", 2, false),
                Some(Disagreement),
            ),
            (
                "a new member",
                view("abcd", "a", 1, true),
                Some(Disagreement),
            ),
            ("a forced member", view("b", "b", 2, false), Some(Split)),
            ("a twin", view("abc", "a", 2, true), Some(Split)),
            ("two leaders", view("abc", "b", 2, true), Some(Split)),
        ] {
            let views = [first.clone(), second];
            assert_eq!(worst(&views), expected, "{what}");
            assert_eq!(is_unsettled(&views), expected.is_some(), "{what}");
        }
        let views = [first, View::default()];
        assert_eq!((worst(&views), is_unsettled(&views)), (Some(Split), false));
    }
}
