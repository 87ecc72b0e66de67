//! Findings about the links between members that are running.

use super::advertised;
use super::cluster::{
    Cluster, Trouble, are_peers, condition, failure, link, loses_large_packets, runs,
};
use super::members::paused_ms;
use crate::frame::MemberState;
use crate::histories::separates_histories;
use crate::text::{agreeing, duration_text, listed};
use crate::verdict::{Finding, Kind, Severity};
use std::collections::BTreeSet;

/// A spike is a round trip that took as long as if a packet had been lost. This many are too few for a finding, but
/// they show which end of a slow link is at fault.
const HINT_SPIKES: u64 = 2;
/// Heavy packet loss breaks connections, but they come back within this time.
const DROPOUT_MS_MAX: u64 = 20_000;
/// A port counts as closed once dials to it have failed for this long, which covers several attempts.
const CLOSED_MS_MIN: u64 = 4000;

/// The evidence describes this many failing directions, and counts the rest.
const DIRECTIONS_SHOWN: usize = 4;

/// A caller and the member that it calls.
type Link<'a> = (&'a MemberState, &'a MemberState);

fn links(cluster: Cluster<'_>, test: impl Fn(&MemberState, &MemberState) -> bool) -> Vec<Link<'_>> {
    // A replica that is out of sight may be down, and then nothing is wrong with its links.
    let up = cluster
        .having(|it| cluster.trouble(it) != Some(Trouble::Down) && !cluster.is_out_of_sight(it));
    let all = up
        .iter()
        .flat_map(|from| up.iter().map(move |to| (*from, *to)));
    all.filter(|(from, to)| from.id != to.id && are_peers(from, to) && test(from, to))
        .collect()
}

/// Trouble on a link to a member without a vote doesn't weaken the quorum.
fn severity(links: &[Link<'_>]) -> Severity {
    match links
        .iter()
        .any(|(from, to)| from.evidence.votes && to.evidence.votes)
    {
        true => Severity::Degraded,
        false => Severity::Warning,
    }
}

/// The members that are an end of every one of these links. If there are none, the members that are an end of any of
/// them. Also returns a sentence about the links.
fn blame<'a>(
    cluster: Cluster<'a>,
    links: &[Link<'a>],
    what: &str,
) -> (Vec<&'a MemberState>, String) {
    let touches = |(from, to): &Link<'_>, state: &MemberState| [from.id, to.id].contains(&state.id);
    let mut blamed = cluster.having(|it| links.iter().all(|link| touches(link, it)));
    if blamed.is_empty() {
        blamed = cluster.having(|it| links.iter().any(|link| touches(link, it)));
    }
    let names = cluster.names(&blamed);
    let sentence = match blamed.len() {
        1 => format!("{names}'s links to other members are {what}."),
        2 => format!("The link between {names} is {what}."),
        _ => format!("Links between {names} are {what}."),
    };
    (blamed, sentence)
}

/// Names the sides of a partition, if these members form groups that are connected internally but not to each other.
fn split(cluster: Cluster<'_>, members: &[&MemberState]) -> Option<String> {
    let mut sides: Vec<Vec<&MemberState>> = Vec::new();
    // Voters go first, because a replica's side shows only in its links to them.
    let mut voters_first = members.to_vec();
    voters_first.sort_by_key(|it| !it.evidence.votes);
    for member in &voters_first {
        match sides
            .iter_mut()
            .find(|side| are_peers(side[0], member) && cluster.are_linked(side[0], member))
        {
            Some(side) => side.push(member),
            None => sides.push(vec![member]),
        }
    }
    let side_of = |state: &MemberState| {
        sides
            .iter()
            .position(|side| side.iter().any(|it| it.id == state.id))
    };
    let is_clean = members.iter().all(|a| {
        let agrees = |b: &&MemberState| {
            !are_peers(a, b) || cluster.are_linked(a, b) == (side_of(a) == side_of(b))
        };
        members.iter().all(agrees)
    });
    let names = Vec::from_iter(sides.iter().map(|side| cluster.names(side)));
    match &names[..] {
        _ if !is_clean => None,
        [] | [_] => None,
        [one, other] => Some(format!("The network is split: {one} can't reach {other}.")),
        _ => Some(format!(
            "The network is split {} ways: {}.",
            names.len(),
            names.join("; ")
        )),
    }
}

fn is_between_histories((from, to): &Link<'_>) -> bool {
    failure(from, to).is_some_and(separates_histories)
}

/// Whether the two members have conflicting histories. A link between such members has its own finding.
fn are_in_conflict(one: &MemberState, other: &MemberState) -> bool {
    [(one, other), (other, one)].iter().any(|(from, to)| {
        let conflict = condition(from).and_then(|it| it.history_conflict.as_ref());
        conflict.is_some_and(|it| it.members.contains(&to.id))
    })
}

pub(super) fn broken_link(cluster: Cluster<'_>) -> Option<Finding> {
    let broken = links(cluster, |from, to| {
        cluster.cannot_call(from, to) && !are_in_conflict(from, to)
    });
    if dropout(cluster).is_some() {
        return None;
    }
    if broken.is_empty() {
        return closed_port(cluster);
    }
    let (blamed, mut headline) = blame(cluster, &broken, "broken");
    let called = cluster.having(|it| broken.iter().any(|(_, to)| to.id == it.id));
    if called.len() == 1 && blamed.len() == 1 {
        headline = format!(
            "{} is running, but other members can't reach its peer port.",
            cluster.names(&called)
        );
    }
    let up = cluster.having(|it| cluster.trouble(it) != Some(Trouble::Down));
    if let Some(sides) = split(cluster, &up).filter(|_| blamed.len() > 2) {
        headline = sides;
    }
    let describe = |(from, to): &Link<'_>| {
        let error = failure(from, to).filter(|it| !it.error.is_empty() && !cluster.is_dev());
        let error = error
            .map(|it| format!(": {}", it.error))
            .unwrap_or_default();
        format!(
            "{} can't call {}{error}.",
            cluster.name(from.id),
            cluster.name(to.id)
        )
    };
    let mut evidence = Vec::from_iter(broken.iter().take(DIRECTIONS_SHOWN).map(describe));
    if let more @ 1.. = broken.len() - evidence.len() {
        let noun = agreeing(more, "direction", "directions");
        evidence.push(format!("Calls also fail in {more} more {noun}."));
    }
    let finding = cluster.fault(Kind::BrokenLink, &blamed);
    Some(Finding {
        severity: finding.severity.max(severity(&broken)),
        headline,
        evidence: evidence.join(" "),
        next: match broken.iter().any(is_between_histories) {
            true => cluster.advice_on_histories().to_owned(),
            false => advertised::advice_on_mixed_schemes(cluster.members).unwrap_or_else(|| {
                format!(
                    "Check the firewalls, routes and certificates for {}.",
                    cluster.peer_urls(&called)
                )
            }),
        },
        ..finding
    })
}

/// Peer ports that some members can't dial. Their calls still work, over connections that the unreachable member opened
/// to them.
fn closed_port(cluster: Cluster<'_>) -> Option<Finding> {
    let reversed = links(cluster, |from, to| {
        // Over a slow link, dials time out although the port is open.
        link(from, to).is_some_and(|it| it.reversed_ms >= Some(CLOSED_MS_MIN) && it.slow_ms == 0)
    });
    let (from, to) = reversed.first()?;
    let (from, to) = (cluster.name(from.id), cluster.name(to.id));
    let called = cluster.having(|it| reversed.iter().any(|(_, to)| to.id == it.id));
    Some(Finding {
        headline: format!(
            "Some members can't reach the peer port of {}.",
            cluster.names(&called)
        ),
        evidence: format!(
            "{from} uses connections that {to} opens. If that direction closes too, they lose contact."
        ),
        next: format!(
            "Check the firewalls, routes and names for {}.",
            cluster.peer_urls(&called)
        ),
        ..cluster.finding(Kind::BrokenLink, severity(&reversed), &called)
    })
}

pub(super) fn large_packets_lost(cluster: Cluster<'_>) -> Option<Finding> {
    let losing = links(cluster, loses_large_packets);
    let (from, to) = losing.first()?;
    let (blamed, headline) = blame(cluster, &losing, "losing large packets");
    let finding = cluster.fault(Kind::LargePacketsLost, &blamed);
    Some(Finding {
        severity: finding.severity.max(severity(&losing)),
        headline,
        evidence: format!(
            "{} answers small calls from {}, but not large ones.",
            cluster.name(to.id),
            cluster.name(from.id)
        ),
        next: "Compare the MTUs of the interfaces and tunnels along the route.".to_owned(),
        ..finding
    })
}

pub(super) fn no_entries(cluster: Cluster<'_>) -> Option<Finding> {
    let starved = cluster.with_trouble(Trouble::Starved);
    starved.first()?;
    Some(Finding {
        headline: format!("{} no entries from the leader.", cluster.subject(&starved, "receives", "receive")),
        evidence: "Heartbeats arrive, but larger messages don't. That is normal during a snapshot transfer.".to_owned(),
        next: format!("Check that large packets reach {}, by comparing the MTUs along the route. A proxy in between must pass TCP through.", cluster.names(&starved)),
        ..cluster.fault(Kind::NoEntries, &starved)
    })
}

fn delay(from: &MemberState, to: &MemberState) -> u64 {
    link(from, to).map_or(0, |it| it.slow_ms)
}

/// The slowest link, followed by the result of [`blame`] for all slow links.
fn slowness(cluster: Cluster<'_>) -> Option<(Link<'_>, Vec<&MemberState>, String)> {
    // A paused process responds slowly over any link.
    let is_prompt = |it: &MemberState| runs(it) && paused_ms(it).is_none();
    let slow = links(cluster, |from, to| {
        delay(from, to) > 0 && is_prompt(from) && is_prompt(to)
    });
    let slowest = *slow.iter().max_by_key(|(from, to)| delay(from, to))?;
    // Also count links with a few latency spikes. Packet loss is random, so one member's links don't all become slow at
    // the same time.
    let spikes = |from: &MemberState, to: &MemberState| link(from, to).map_or(0, |it| it.spikes);
    let suspect = links(cluster, |from, to| {
        let has_spikes = spikes(from, to) >= HINT_SPIKES;
        (has_spikes || delay(from, to) > 0) && is_prompt(from) && is_prompt(to)
    });
    let (blamed, headline) = match blame(cluster, &suspect, "slow") {
        (blamed, headline) if blamed.len() == 1 => (blamed, headline),
        _ => blame(cluster, &slow, "slow"),
    };
    Some((slowest, blamed, headline))
}

/// A broken link, if one member's lossy network explains all broken links.
fn dropout(cluster: Cluster<'_>) -> Option<Link<'_>> {
    let (_, blamed, _) = slowness(cluster).filter(|_| !cluster.is_dev())?;
    let [lossy] = blamed[..] else { return None };
    let is_explained = |(from, to): &Link<'_>| {
        [from.id, to.id].contains(&lossy.id)
            && failure(from, to).is_some_and(|it| it.failing_ms < Some(DROPOUT_MS_MAX))
    };
    let broken = links(cluster, |from, to| cluster.cannot_call(from, to));
    broken
        .first()
        .copied()
        .filter(|_| broken.iter().all(is_explained))
}

pub(super) fn slow_link(cluster: Cluster<'_>) -> Option<Finding> {
    let ((from, to), blamed, headline) = slowness(cluster)?;
    let mut finding = cluster.fault(Kind::SlowLink, &blamed);
    // A leader's slow links make its followers lag. Findings are sorted by severity, so make this cause at least as
    // severe as that symptom.
    if matches!(blamed[..], [only] if only.id == cluster.frame.leader) {
        let lagging = [Trouble::Behind, Trouble::FarBehind]
            .map(|it| cluster.with_trouble(it))
            .concat();
        finding.severity = finding
            .severity
            .max(cluster.fault(Kind::SlowLink, &lagging).severity);
    }
    let mut evidence = format!(
        "Several recent round trips from {} to {} took about {}.",
        cluster.name(from.id),
        cluster.name(to.id),
        duration_text(delay(from, to))
    );
    if let Some((from, to)) = dropout(cluster) {
        finding.severity = finding.severity.max(severity(&[(from, to)]));
        let (from, to) = (cluster.name(from.id), cluster.name(to.id));
        evidence = format!("{evidence} At the moment, {from} can't call {to}.");
    }
    Some(Finding {
        headline,
        evidence,
        next:
            "Check for packet loss, saturated links and busy CPUs. If the members are simply far apart, set \
               --heartbeat-interval above the round trip."
                .to_owned(),
        ..finding
    })
}

pub(super) fn silent_name_server(cluster: Cluster<'_>) -> Option<Finding> {
    let affected =
        cluster.having(|it| condition(it).is_some_and(|it| !it.silent_name_servers.is_empty()));
    affected.first()?;
    let servers = affected
        .iter()
        .filter_map(|it| condition(it))
        .flat_map(|it| it.silent_name_servers.clone());
    let servers = Vec::from_iter(BTreeSet::from_iter(servers));
    let noun = agreeing(servers.len(), "server", "servers");
    Some(Finding {
        headline: format!(
            "The name {noun} at {} {} responding.",
            listed(&servers),
            agreeing(servers.len(), "isn't", "aren't")
        ),
        evidence: format!(
            "Queries from {} timed out in the last minute.",
            cluster.names(&affected)
        ),
        next: format!("Fix the name {noun}, or change /etc/resolv.conf. No restart is needed."),
        ..cluster.finding(Kind::NameServerSilent, Severity::Warning, &affected)
    })
}
