//! The rules of the diagnosis. Each is a pure function that returns one kind of finding, or a few that exclude each other.

mod advertised;
mod archive;
mod clocks;
mod cluster;
mod configuration;
mod damage;
mod dev;
mod history;
mod members;
mod network;
mod process;
mod revocations;
mod spares;
mod storage;
#[cfg(test)]
mod tests;

use super::frame::{Frame, Margin, MemberState, id_text};
use super::text::{agreeing, latency_text};
use super::verdict::{Finding, Health, KINDS, Kind, Severity, Verdict};
pub(super) use cluster::REPORT_AGE_MS_MAX;
use cluster::{Cluster, Trouble, condition, runs};
use quorate_base::types::NodeId;
use quorate_node::Member;
use std::cmp::Reverse;

type Rule = fn(Cluster<'_>) -> Option<Finding>;

const RULES: &[Rule] = &[
    members::leaderless,
    members::down,
    members::stopped,
    members::stalled,
    members::behind,
    spares::missing,
    network::broken_link,
    network::large_packets_lost,
    network::no_entries,
    network::silent_name_server,
    process::connection_limit,
    process::lost_audit_lines,
    history::conflict,
    damage::repairing,
    damage::unrepaired,
    storage::corrupt,
    storage::quota,
    storage::prefix_quota,
    storage::stale_alarm,
    storage::full_disk,
    storage::hung_disk,
    storage::shortened_undo,
    configuration::expired_certificate,
    configuration::unusable_certificate,
    configuration::rejected_certificate,
    configuration::expiring_certificate,
    configuration::different_settings,
    revocations::unknown_origin,
    revocations::different,
    revocations::kept,
    revocations::unsaved,
    archive::behind,
    archive::unreachable,
    archive::unverified,
];
/// These rules are skipped for the page of `quorate dev`, whose members share one busy machine and are paused and
/// damaged on purpose.
const MACHINE_RULES: &[Rule] = &[
    damage::repaired,
    members::paused,
    members::unconfirmed,
    network::slow_link,
    process::restarting,
    clocks::different,
    storage::slow_disk,
    storage::low_disk,
];

/// Adds the diagnosis to a frame: its verdict and its margins.
pub fn assess(frame: &mut Frame, members: &[Member]) {
    frame.verdict = diagnose(frame, members);
    let cluster = Cluster { frame, members };
    let serves = cluster.leader().is_some();
    let mut margin = margin_without(cluster, None);
    // Healthy members that can't elect a leader have nothing to spare.
    margin.spare = margin
        .spare
        .filter(|_| serves || frame.verdict.health != Health::Down);
    let without = Vec::from_iter(
        frame
            .of
            .iter()
            .map(|it| margin_without(cluster, Some(it.id))),
    );
    let in_turn = margin.spare.map_or(0, |_| spares::in_turn(cluster));
    (frame.serves, frame.margin, frame.in_turn) = (serves, margin, in_turn);
    for (state, without) in frame.of.iter_mut().zip(without) {
        state.without = without;
    }
}

fn margin_without(cluster: Cluster<'_>, removed: Option<NodeId>) -> Margin {
    let stays = |it: &MemberState| Some(it.id) != removed;
    let unhealthy = &cluster.frame.verdict.unhealthy;
    let voters = cluster.votes(stays);
    Margin {
        voters,
        healthy: cluster.votes(|it| stays(it) && !unhealthy.contains_key(&id_text(it.id))),
        needed: voters / 2 + 1,
        spare: cluster.spare_without(removed),
    }
}

fn diagnose(frame: &Frame, members: &[Member]) -> Verdict {
    let cluster = Cluster { frame, members };
    let rules = RULES
        .iter()
        .chain(MACHINE_RULES.iter().filter(|_| !cluster.is_dev()));
    let mut findings = Vec::from_iter(rules.filter_map(|rule| rule(cluster)));
    for finding in &mut findings {
        if let Some(next) = dev::next_step(cluster, finding) {
            finding.next = next;
        }
    }
    findings.sort_by_key(|it| {
        (
            Reverse(it.severity),
            KINDS.iter().position(|kind| *kind == it.kind),
        )
    });
    let verdict = match findings.first() {
        Some(worst) => unwell(cluster, worst),
        None => well(cluster),
    };
    let remarks = [
        Some(verdict.detail.clone()),
        advertised::advice_on_client_urls(members),
        revocations::unreported(cluster),
    ];
    let detail = Vec::from_iter(remarks.into_iter().flatten())
        .join(" ")
        .trim()
        .to_owned();
    let unhealthy = frame.of.iter().filter_map(|it| {
        let state = match cluster.trouble(it) {
            // `quorate dev` still gets reports from a member that no peer can reach, so it knows that the member is
            // only cut off.
            Some(Trouble::Down) if runs(it) => Trouble::CutOff.name(),
            Some(Trouble::Down) if members::has_stopped(cluster, it) => "stopped",
            Some(trouble) => trouble.name(),
            // A damaged member can be without other trouble, because it still serves the data that it can read.
            None if cluster.is_damaged(it) || damage::is_repairing(it) => Trouble::Damaged.name(),
            None if cluster.is_known_healthy(it) => return None,
            None => "unknown",
        };
        Some((id_text(it.id), state.to_owned()))
    });
    Verdict {
        detail,
        findings,
        unhealthy: unhealthy.collect(),
        ..verdict
    }
}

/// The names of the members whose own problems can't be seen at the moment.
pub(super) fn not_reporting(frame: &Frame, members: &[Member]) -> Vec<String> {
    let cluster = Cluster { frame, members };
    let silent = frame.of.iter().filter(|it| !runs(it));
    silent.map(|it| cluster.name(it.id)).collect()
}

fn well(cluster: Cluster<'_>) -> Verdict {
    let (frame, noun) = (cluster.frame, cluster.noun());
    let voters = cluster.having(|it| it.evidence.votes);
    let unconfirmed =
        cluster.having(|it| it.evidence.votes && condition(it).is_none() && !cluster.is_dev());
    let replicas = match spares::replicas(cluster).len() {
        0 => String::new(),
        1 => " and the replica".to_owned(),
        count => format!(" and {count} replicas"),
    };
    let all = format!("All {} {noun}s{replicas} are healthy.", voters.len());
    let headline = match voters.len() {
        1 => format!("The only {noun} is healthy. If it fails, the cluster stops."),
        2 => format!("Both {noun}s are healthy. If either fails, writes stop."),
        _ if !unconfirmed.is_empty() => all,
        _ => format!("{all} {}", spares::tolerance_text(cluster)),
    };
    let detail = match frame.p50.zip(frame.p99) {
        _ if !unconfirmed.is_empty() => format!(
            "{} not reported whether {} links work.",
            cluster.subject(&unconfirmed, "has", "have"),
            if unconfirmed.len() == 1 {
                "its"
            } else {
                "their"
            }
        ),
        Some((median, p99)) => format!(
            "Writes take {} (median), {} (p99).",
            latency_text(median),
            latency_text(p99)
        ),
        None => String::new(),
    };
    let status = if voters.len() > 2 {
        "Healthy"
    } else {
        "No redundancy"
    };
    Verdict {
        health: Health::Healthy,
        status: status.to_owned(),
        headline,
        detail,
        ..Verdict::default()
    }
}

fn unwell(cluster: Cluster<'_>, worst: &Finding) -> Verdict {
    let is_led = cluster.leader().is_some();
    let certificates = [
        Kind::CertificateExpired,
        Kind::CertificateUnusable,
        Kind::CertificateRejected,
    ];
    let prevents_restart = certificates.iter().any(|it| worst.kind == it.name());
    let (health, status) = match worst.severity {
        // This is the only critical finding that doesn't stop writes, and it sorts after all those that do.
        Severity::Critical if worst.kind == Kind::RevocationListUnknown.name() => {
            (Health::AtRisk, "At risk")
        }
        Severity::Critical if is_led && !cluster.frame.alarms.is_empty() => {
            (Health::Down, "Writes are rejected")
        }
        Severity::Critical => (Health::Down, "Writes are blocked"),
        _ if !is_led => (Health::AtRisk, "Election"),
        Severity::Degraded if cluster.spare() > 0 && !prevents_restart => {
            (Health::AtRisk, "Degraded")
        }
        Severity::Degraded => (Health::AtRisk, "At risk"),
        Severity::Warning => (Health::AtRisk, "Needs attention"),
    };
    let (headline, detail) = match margin(cluster)
        .filter(|_| is_led && cluster.frame.alarms.is_empty() && !prevents_restart)
    {
        // If a member is simply down, the remaining redundancy matters most, so it becomes the headline.
        Some(margin)
            if [Kind::MemberDown, Kind::MemberStopped]
                .iter()
                .any(|it| worst.kind == it.name())
                && worst.severity == Severity::Degraded =>
        {
            (margin, spares::outlook(cluster).unwrap_or_default())
        }
        margin => (worst.headline.clone(), margin.unwrap_or_default()),
    };
    Verdict {
        health,
        status: status.to_owned(),
        headline,
        detail,
        ..Verdict::default()
    }
}

/// How much redundancy is left, if any has been lost.
fn margin(cluster: Cluster<'_>) -> Option<String> {
    let healthy = cluster.votes(|it| cluster.trouble(it).is_none());
    let (voters, needed, spare) = (cluster.votes(|_| true), cluster.majority(), cluster.spare());
    if spare + needed == voters && healthy == voters {
        // The voters are fine, but what is wrong may have changed how many replicas can stand in for them.
        let has_replicas = spare > 0 && !spares::replicas(cluster).is_empty();
        return has_replicas.then(|| {
            format!(
                "All {voters} voters are healthy. {}",
                spares::tolerance_text(cluster)
            )
        });
    }
    // Just after an outage, members already store entries, but don't serve yet. Counting them as unhealthy would
    // understate the margin.
    let is_recovering = !cluster.with_trouble(Trouble::Behind).is_empty();
    if healthy < needed && is_recovering && !cluster.is_blocked() {
        return None;
    }
    let known = cluster.votes(|it| cluster.is_known_healthy(it));
    let count = match known < healthy {
        true => format!("{} known to be healthy", cluster.share(known)),
        false => format!("{} healthy", cluster.share(healthy)),
    };
    let is_certain = cluster.votes(|it| cluster.trouble(it) != Some(Trouble::Down)) <= needed;
    Some(match spare {
        _ if cluster.is_blocked() => format!(
            "{count}, and {needed} {} needed.",
            agreeing(needed, "is", "are")
        ),
        0 if known == voters => "If one member fails, writes can stop.".to_owned(),
        0 if is_certain => format!("{count}. If one more fails, writes stop."),
        0 => format!("{count}. If one more fails, writes can stop."),
        _ => format!("{count}. You can lose {spare} more."),
    })
}
