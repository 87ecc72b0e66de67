//! The next step in `quorate dev`, where the user has caused the trouble with a button and can end it with another.

use super::cluster::{Cluster, runs};
use super::damage::is_repairing;
use super::spares;
use crate::text::listed;
use crate::verdict::{Finding, Kind, Severity};

/// The findings that a fault can cause, or keep from ending.
const CAUSED_BY_BUTTONS: [Kind; 9] = [
    Kind::NoQuorum,
    Kind::NoLeader,
    Kind::MemberDown,
    Kind::NoSpare,
    Kind::BrokenLink,
    Kind::NoEntries,
    Kind::LargePacketsLost,
    Kind::Repairing,
    Kind::StateDamaged,
];

/// Returns `None` if the finding's own next step applies.
pub(super) fn next_step(cluster: Cluster<'_>, finding: &Finding) -> Option<String> {
    let cuts = cluster.frame.cuts.as_ref()?;
    let kind = CAUSED_BY_BUTTONS
        .into_iter()
        .find(|it| it.name() == finding.kind)?;
    // An ordinary election needs no help.
    if kind == Kind::NoLeader && finding.severity != Severity::Critical {
        return None;
    }
    if cluster.votes(|it| it.role != "destroyed") < cluster.majority() {
        return Some("A majority of the voters was destroyed, so start a new cluster.".to_owned());
    }
    let cure = |(role, verb)| {
        let members = cluster.having(|it| it.role == role);
        (!members.is_empty()).then(|| format!("{verb} {}", cluster.names(&members)))
    };
    let cures = [("killed", "restart"), ("paused", "resume")]
        .into_iter()
        .filter_map(cure);
    let network = (!cuts.is_empty()).then(|| "restore the network".to_owned());
    let cures = Vec::from_iter(cures.chain(network));
    if !cures.is_empty() {
        return Some(format!("Click Heal everything to {}.", listed(&cures)));
    }
    if matches!(kind, Kind::MemberDown | Kind::NoSpare)
        && let Some(next) = after_destruction(cluster)
    {
        return Some(next);
    }
    let is_about_absence = matches!(kind, Kind::NoQuorum | Kind::MemberDown);
    let absent = cluster
        .having(|it| is_about_absence && !runs(it) && !is_repairing(it) && it.role != "destroyed");
    // The user has to start an added member.
    if absent.iter().any(|it| it.controls.is_none()) {
        return None;
    }
    if cluster.frame.is_recovering {
        return Some("Wait a few seconds.".to_owned());
    }
    absent.first()?;
    Some(format!(
        "If {} come back, click Kill and then Restart.",
        cluster.subject(&absent, "doesn't", "don't")
    ))
}

fn after_destruction(cluster: Cluster<'_>) -> Option<String> {
    let destroyed = cluster.having(|it| it.role == "destroyed");
    destroyed.first()?;
    let mut replicas = spares::replicas(cluster);
    replicas.retain(|it| it.role != "destroyed");
    let needs_vote = destroyed.iter().any(|it| it.evidence.votes);
    Some(match (replicas.is_empty(), needs_vote) {
        (true, true) => {
            "Click Add a machine. It joins as a replica, and takes the vote.".to_owned()
        }
        (true, false) => "Click Add a machine to get a new spare.".to_owned(),
        (false, true) => "Wait for the vote to move.".to_owned(),
        (false, false) => format!(
            "Click Remove to take {} off the member list.",
            cluster.names(&destroyed)
        ),
    })
}
