//! What the replicas add: which of them can take a vote, and how many failures that covers.

use super::cluster::{Cluster, Trouble, condition};
use super::damage::is_repairing;
use crate::frame::MemberState;
use crate::settings;
use crate::text::agreeing;
use crate::verdict::{Finding, Kind, Severity};
use quorate_base::types::HexId;
use quorate_node::{has_failed_recently, tolerance};
use quorate_store::mvcc::cluster::feature_level;

pub(super) fn replicas(cluster: Cluster<'_>) -> Vec<&MemberState> {
    cluster.having(|it| it.evidence.is_replica)
}

/// The replicas that could take a vote. Any voter may be the leader by then, so they must reach all healthy ones.
pub(super) fn ready(cluster: Cluster<'_>) -> Vec<&MemberState> {
    let voters = cluster.having(|it| it.evidence.votes && cluster.is_known_healthy(it));
    let mut ready = replicas(cluster);
    ready.retain(|it| {
        let is_whole = !cluster.is_damaged(it) && !is_repairing(it);
        let is_linked = voters.iter().all(|voter| cluster.are_linked(it, voter));
        cluster.is_known_healthy(it) && is_whole && is_linked
    });
    ready
}

fn has_failed(cluster: Cluster<'_>, state: &MemberState) -> bool {
    let member = cluster.members.iter().find(|it| it.id == state.id);
    has_failed_recently(member.and_then(|it| it.lost_vote), cluster.frame.t)
}

/// How many votes the ready replicas take by themselves, whichever voters fail. A replica that has failed recently doesn't
/// replace a voter that has, and it is such a voter itself once it has a vote.
fn usable(cluster: Cluster<'_>) -> usize {
    let ready = ready(cluster);
    let trusted = ready.iter().filter(|it| !has_failed(cluster, it)).count();
    let has_failed_voter = cluster.votes(|it| has_failed(cluster, it)) > 0;
    trusted + usize::from(trusted < ready.len() && !has_failed_voter)
}

/// The leader's `--replace-after`. `None` if no vote can move by itself.
pub(super) fn replace_after(cluster: Cluster<'_>) -> Option<String> {
    settings::replace_after(&condition(cluster.leader()?)?.settings)
}

/// How many voters can fail one after another, if each vote has time to move.
pub(super) fn in_turn(cluster: Cluster<'_>) -> usize {
    let (healthy, at_once) = (
        cluster.votes(|it| cluster.is_known_healthy(it)),
        cluster.spare(),
    );
    // A broken link between healthy voters moves no vote, so replicas don't make up for it.
    if at_once + cluster.majority() != healthy || replace_after(cluster).is_none() {
        return at_once;
    }
    let tolerance = tolerance(cluster.votes(|_| true), healthy, usable(cluster));
    tolerance.map_or(at_once, |it| it.in_turn)
}

/// Both tolerances, for a cluster whose voters are all healthy.
pub(super) fn tolerance_text(cluster: Cluster<'_>) -> String {
    let (at_once, in_turn) = (cluster.spare(), in_turn(cluster));
    let any = match at_once {
        1 => "one".to_owned(),
        count => count.to_string(),
    };
    match in_turn > at_once {
        true => format!("You can lose any {any} at once, or {in_turn} one after another."),
        false => format!("You can lose any {any}."),
    }
}

/// What the replicas will add, for a cluster that has lost a voter.
pub(super) fn outlook(cluster: Cluster<'_>) -> Option<String> {
    let after = "Once a replica has taken over, you can lose";
    match in_turn(cluster) {
        count if count <= cluster.spare() => None,
        1 => Some(format!("{after} one more.")),
        count => Some(format!("{after} {count} more, one after another.")),
    }
}

/// Says what has become of the votes of these members, which are down.
pub(super) fn votes_of(cluster: Cluster<'_>, down: &[&MemberState]) -> Vec<String> {
    let (mut sentences, mut replicas) = (Vec::new(), Vec::new());
    for state in down.iter().filter(|it| it.evidence.is_replica) {
        let member = cluster.members.iter().find(|it| it.id == state.id);
        match member.and_then(|it| it.lost_vote.as_ref()) {
            Some(vote) => {
                let (from, to) = (cluster.name(state.id), cluster.name(vote.to));
                sentences.push(format!("{from}'s vote has moved to {to}."));
            }
            None => replicas.push(*state),
        }
    }
    if !replicas.is_empty() {
        sentences.push(format!(
            "{}.",
            cluster.subject(
                &replicas,
                "is a replica, and has no vote",
                "are replicas, and have no vote"
            )
        ));
    }
    sentences
}

/// When a replica takes over from one of these members, which are down.
pub(super) fn takeover(cluster: Cluster<'_>, down: &[&MemberState]) -> Option<String> {
    let mut voters = down.iter().filter(|it| it.evidence.votes).peekable();
    voters.peek()?;
    let spares = ready(cluster);
    spares.first()?;
    let after = replace_after(cluster)?;
    if voters.chain(&spares).all(|it| has_failed(cluster, it)) {
        return Some(
            "No replica takes over by itself yet, because the voter and every ready replica have lost a vote within the hour. `quorate member swap` moves the vote at once."
                .to_owned(),
        );
    }
    Some(format!(
        "A replica takes over from a voter that has been silent for --replace-after ({after})."
    ))
}

/// The steps and the commands that replace these members, if their machines are gone.
pub(super) fn replacement(
    cluster: Cluster<'_>,
    down: &[&MemberState],
) -> (Vec<String>, Vec<String>) {
    let gone = format!(
        "If {} gone for good,",
        agreeing(down.len(), "its machine is", "their machines are")
    );
    let remove = |it: &&MemberState| format!("member remove {}", HexId(it.id));
    let level = cluster.frame.upgrade.as_ref().map(|it| it.level);
    if level.is_none_or(|level| level < feature_level::REPLICAS) {
        let step = format!("{gone} remove the member first, and then add a new one.");
        return (vec![step], down.iter().map(remove).collect());
    }
    let (voters, others): (Vec<&MemberState>, Vec<_>) =
        down.iter().partition(|it| it.evidence.votes);
    let spares = ready(cluster);
    let swap = |(old, new): (&&MemberState, &&MemberState)| {
        format!("member swap {} {}", HexId(old.id), HexId(new.id))
    };
    let mut steps = vec![format!(
        "{gone} start a new machine with --join. Under the old name, it replaces the old member. See \"Replace a member\" in the manual (docs/replace-member.md)."
    )];
    steps.push(match voters.len() {
        0 => "If it has another name, remove the old member.".to_owned(),
        // Removing a voter would leave the cluster with one vote less for good.
        _ => format!(
            "If it has another name, remove {} only after a replica has taken over. `quorate member swap` moves a vote at once.",
            cluster.names(&voters)
        ),
    });
    let swaps = voters.iter().zip(&spares).map(swap);
    (steps, swaps.chain(others.iter().map(remove)).collect())
}

/// A cluster that has replicas is meant to have a spare. One that never had any gets no finding.
pub(super) fn missing(cluster: Cluster<'_>) -> Option<Finding> {
    let replicas = replicas(cluster);
    replicas.first()?;
    replace_after(cluster)?;
    let is_lost = |it: &&MemberState| {
        !matches!(
            cluster.trouble(it),
            None | Some(Trouble::Behind | Trouble::FarBehind)
        )
    };
    // With fewer than three voters, a failure leaves no quorum that could move a vote.
    if cluster.votes(|_| true) <= 2 {
        return None;
    }
    let (lost, present): (Vec<&MemberState>, Vec<_>) = replicas.iter().copied().partition(is_lost);
    let uncovered = cluster.having(|it| it.evidence.votes && has_failed(cluster, it));
    let (evidence, next) = if present.is_empty() {
        (
            "A voter that fails won't be replaced.".to_owned(),
            format!(
                "Bring back {}, or start a new machine with --join.",
                cluster.names(&lost)
            ),
        )
    } else if !uncovered.is_empty() && present.iter().all(|it| has_failed(cluster, it)) {
        (
            format!(
                "{} lost a vote within the hour, and won't replace {}, which did too.",
                cluster.names(&present),
                cluster.names(&uncovered)
            ),
            "Wait for the hour to end, or start a new machine with --join. `quorate member swap` moves a vote at once."
                .to_owned(),
        )
    } else {
        return None;
    };
    Some(Finding {
        headline: "No replica is ready to take a vote.".to_owned(),
        evidence,
        next,
        ..cluster.finding(Kind::NoSpare, Severity::Warning, &replicas)
    })
}
