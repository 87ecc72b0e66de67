//! Findings about damaged files and their repairs.

use super::cluster::{Cluster, Trouble};
use crate::frame::MemberState;
use crate::text::duration_text;
use crate::verdict::{Finding, Kind, Severity};
use quorate_node::disk_advice;
use quorate_proto::peer::RepairReport;

pub(super) fn is_repairing(state: &MemberState) -> bool {
    !state.evidence.repairs.repairing.is_empty()
}

/// One sentence for each member.
fn each(
    cluster: Cluster<'_>,
    members: &[&MemberState],
    text: impl Fn(&RepairReport) -> String,
) -> String {
    let sentence = |it: &&MemberState| {
        format!(
            "On {}, {}.",
            cluster.name(it.id),
            text(&it.evidence.repairs)
        )
    };
    Vec::from_iter(members.iter().map(sentence)).join(" ")
}

pub(super) fn repairing(cluster: Cluster<'_>) -> Option<Finding> {
    let members = cluster.having(is_repairing);
    members.first()?;
    let (are, waits) = (
        cluster.subject(&members, "is", "are"),
        members
            .iter()
            .any(|it| !it.evidence.repairs.obstacle.is_empty()),
    );
    let next = match (waits, cluster.leader()) {
        (false, _) => "Wait for the repair before you restart another member.",
        (true, Some(_)) => "Remove that obstacle, or replace the member.",
        (true, None) => {
            "Bring back any stopped members. If there are none, save the data with `quorate snapshot rescue`."
        }
    };
    Some(Finding {
        headline: format!(
            "{are} {} damaged files.",
            if waits {
                "waiting to repair"
            } else {
                "repairing"
            }
        ),
        evidence: each(cluster, &members, |it| match it.obstacle.as_str() {
            "" => it.repairing.clone(),
            obstacle => format!("{}. It waits because {obstacle}", it.repairing),
        }),
        next: next.to_owned(),
        ..cluster.fault(Kind::Repairing, &members)
    })
}

pub(super) fn unrepaired(cluster: Cluster<'_>) -> Option<Finding> {
    let members =
        cluster.having(|it| !is_repairing(it) && !it.evidence.repairs.state_damage.is_empty());
    members.first()?;
    let mut stopped = members.clone();
    stopped.retain(|it| cluster.trouble(it) == Some(Trouble::Damaged));
    let headline = match stopped.is_empty() {
        true => format!(
            "{} a damaged state that is not repaired yet.",
            cluster.subject(&members, "has", "have")
        ),
        false => format!(
            "{} applying writes because of a damaged state.",
            cluster.subject(&stopped, "has stopped", "have stopped")
        ),
    };
    let severity = match !stopped.is_empty() && cluster.is_blocked() {
        true => Severity::Critical,
        false => Severity::Degraded,
    };
    Some(Finding {
        headline,
        evidence: each(cluster, &members, |it| it.state_damage.clone()),
        next: "A member copies a peer's state by itself. Bring back or upgrade the other members, and make room for a second state. Without a peer, try `quorate snapshot save --consistency s --format etcd` or `quorate snapshot rescue`, or restore a backup or the archive.".to_owned(),
        ..cluster.finding(Kind::StateDamaged, severity, &members)
    })
}

pub(super) fn repaired(cluster: Cluster<'_>) -> Option<Finding> {
    let members = cluster.having(|it| it.evidence.repairs.in_last_day > 0);
    let most = members
        .iter()
        .map(|it| it.evidence.repairs.in_last_day)
        .max()?;
    let is_uneven = members
        .iter()
        .any(|it| it.evidence.repairs.in_last_day < most);
    let often = match (most, is_uneven) {
        (..=1, _) => String::new(),
        (_, true) => format!(" up to {most} times in a day"),
        (_, false) => format!(" {most} times in a day"),
    };
    Some(Finding {
        headline: format!(
            "{} repaired damaged files{often}.",
            cluster.subject(&members, "has", "have")
        ),
        evidence: each(cluster, &members, |it| {
            let age = duration_text(cluster.frame.t.abs_diff(it.last_at_ms));
            let count = if is_uneven {
                format!(" of {}", it.in_last_day)
            } else {
                String::new()
            };
            format!(
                "the last repair{count} was {age} ago, from {} ({})",
                it.last_source, it.last_damage
            )
        }),
        next: disk_advice(most).to_owned(),
        ..cluster.finding(Kind::Repaired, Severity::Warning, &members)
    })
}
