//! Findings about certificates and flags.

use super::cluster::{Cluster, condition, failure, runs};
use crate::frame::MemberState;
use crate::text::{duration_text, listed};
use crate::verdict::{Finding, Kind, Severity};
use quorate_base::telemetry::time_text;
use quorate_base::tls::NOT_VALID_YET;
use quorate_proto::peer::ExpiringCertificate;
use std::collections::{BTreeMap, BTreeSet};

const RENEW: &str =
    "Renew the certificate and replace its files. Members reload them without a restart.";
const CHECK_CLOCKS: &str = "Check the clocks of the members and the CA. If they are right, issue a certificate that is valid now.";
/// The error from a handshake with a member that presents an expired certificate.
const EXPIRED: &str = "x509: certificate has expired";

fn certificates<'a>(
    cluster: Cluster<'a>,
    state: &'a MemberState,
    has_expired: bool,
) -> impl Iterator<Item = &'a ExpiringCertificate> {
    let all = condition(state).into_iter().flat_map(|it| &it.certificates);
    all.filter(move |it| (it.expires_ms < cluster.frame.t) == has_expired)
}

/// One sentence for each file and date.
fn dates(cluster: Cluster<'_>, has_expired: bool) -> Vec<String> {
    let mut owners = BTreeMap::<_, BTreeSet<_>>::new();
    for state in &cluster.frame.of {
        for it in certificates(cluster, state, has_expired) {
            owners
                .entry((it.expires_ms, &it.file))
                .or_default()
                .insert(cluster.name(state.id));
        }
    }
    let verb = if has_expired { "expired" } else { "expires" };
    let sentences = owners.into_iter().map(|((ms, file), names)| {
        let time = time_text(ms)
            .replace(".000Z", " UTC")
            .replacen('T', " at ", 1);
        format!(
            "{file} on {} {verb} on {time}.",
            listed(&Vec::from_iter(names))
        )
    });
    sentences.collect()
}

pub(super) fn expired_certificate(cluster: Cluster<'_>) -> Option<Finding> {
    let reports = |it: &MemberState, for_peers: bool| {
        certificates(cluster, it, true).any(|it| it.is_for_peers == for_peers)
    };
    // A member that has restarted with an expired peer certificate can't send a report, so use its peers' errors.
    let is_rejected = |to: &MemberState| {
        let mut failures = cluster.frame.of.iter().filter_map(|from| failure(from, to));
        condition(to).is_none() && failures.any(|it| it.error.contains(EXPIRED))
    };
    let owners = cluster.having(|it| reports(it, true) || reports(it, false) || is_rejected(it));
    owners.first()?;
    let is_for_peers = owners.iter().any(|it| reports(it, true) || is_rejected(it));
    let mut evidence = dates(cluster, true);
    let rejected = cluster.having(is_rejected);
    if !rejected.is_empty() {
        evidence.push(format!(
            "{} a certificate that has expired or isn't valid yet.",
            cluster.subject(&rejected, "presents", "present")
        ));
    }
    evidence.push("Open connections keep working, but new ones fail.".to_owned());
    let has_quorum = cluster.most_votes() >= cluster.majority();
    let serving = cluster.having(|it| it.evidence.votes || it.evidence.is_replica);
    let admits_clients = serving
        .iter()
        .any(|it| cluster.is_up(it) && !reports(it, false));
    let severity = match admits_clients && (has_quorum || !is_for_peers) {
        true => Severity::Degraded,
        false => Severity::Critical,
    };
    let port = if is_for_peers { "peer" } else { "client" };
    let is_early = owners.iter().all(|to| {
        let mut failures = cluster.frame.of.iter().filter_map(|from| failure(from, to));
        failures.any(|it| it.error.contains(NOT_VALID_YET))
    });
    let (fault, next) = match is_early {
        true => ("isn't valid yet", CHECK_CLOCKS),
        false => ("has expired", RENEW),
    };
    Some(Finding {
        headline: format!(
            "A certificate for the {port} port {fault} on {}.",
            cluster.names(&owners)
        ),
        evidence: evidence.join(" "),
        next: next.to_owned(),
        ..cluster.finding(Kind::CertificateExpired, severity, &owners)
    })
}

fn file_errors(state: &MemberState) -> &[String] {
    condition(state)
        .map(|it| it.certificate_errors.as_slice())
        .unwrap_or_default()
}

pub(super) fn unusable_certificate(cluster: Cluster<'_>) -> Option<Finding> {
    let owners = cluster.having(|it| !file_errors(it).is_empty());
    owners.first()?;
    let mut evidence = Vec::new();
    for owner in &owners {
        let name = cluster.name(owner.id);
        evidence.extend(
            file_errors(owner)
                .iter()
                .map(|it| format!("On {name}: {it}.")),
        );
    }
    let names = cluster.names(&owners);
    let (headline, next) = match evidence.iter().all(|it| it.contains(NOT_VALID_YET)) {
        true => (
            format!("A certificate isn't valid yet on {names}."),
            CHECK_CLOCKS,
        ),
        false => (
            format!("{names} couldn't restart with the files now on disk."),
            "Fix the files before you restart a member. Members reload certificates without a restart.",
        ),
    };
    Some(Finding {
        headline,
        evidence: evidence.join(" "),
        next: next.to_owned(),
        ..cluster.finding(Kind::CertificateUnusable, Severity::Degraded, &owners)
    })
}

pub(super) fn rejected_certificate(cluster: Cluster<'_>) -> Option<Finding> {
    let has_wrong_date = |state: &MemberState| {
        certificates(cluster, state, true).any(|it| it.is_for_peers)
            || file_errors(state)
                .iter()
                .any(|it| it.contains(NOT_VALID_YET))
    };
    // Skip members that aren't running or whose certificate has a wrong date, because they have more specific findings.
    let candidates = cluster.having(|it| runs(it) && !has_wrong_date(it));
    let (mut links, mut evidence) = (Vec::new(), Vec::new());
    for from in &candidates {
        for failed in condition(from)
            .into_iter()
            .flat_map(|it| &it.failed_handshakes)
        {
            if candidates.iter().any(|it| it.id == failed.peer) {
                links.push([from.id, failed.peer]);
                let (from, to) = (cluster.name(from.id), cluster.name(failed.peer));
                evidence.push(format!("From {from} to {to}: {}.", failed.error));
            }
        }
    }
    links.first()?;
    let mut blamed = cluster.having(|it| links.iter().all(|ends| ends.contains(&it.id)));
    if blamed.is_empty() {
        blamed = cluster.having(|it| links.iter().any(|ends| ends.contains(&it.id)));
    }
    evidence.truncate(4);
    let next = "Don't restart a member. Check that each peer certificate names its member's address, that it has the \
                usages serverAuth and clientAuth, and that its CA is in every member's --peer-trusted-ca-file. Members reload these files without a restart.";
    Some(Finding {
        headline: format!(
            "Peer certificates are being rejected, so {} may not rejoin after a restart.",
            cluster.names(&blamed)
        ),
        evidence: format!(
            "Open connections keep working, but new ones fail. {}",
            evidence.join(" ")
        ),
        next: next.to_owned(),
        ..cluster.finding(Kind::CertificateRejected, Severity::Degraded, &blamed)
    })
}

pub(super) fn expiring_certificate(cluster: Cluster<'_>) -> Option<Finding> {
    let owners = cluster.having(|it| certificates(cluster, it, false).next().is_some());
    let all = owners
        .iter()
        .flat_map(|it| certificates(cluster, it, false));
    let left = all
        .map(|it| it.expires_ms)
        .min()?
        .saturating_sub(cluster.frame.t);
    Some(Finding {
        headline: format!("A certificate expires in {}.", duration_text(left)),
        evidence: dates(cluster, false).join(" "),
        next: RENEW.to_owned(),
        ..cluster.finding(Kind::CertificateExpiring, Severity::Warning, &owners)
    })
}

fn settings(state: &MemberState) -> BTreeMap<&str, &str> {
    let all = condition(state).into_iter().flat_map(|it| &it.settings);
    all.filter_map(|it| it.split_once('=')).collect()
}

pub(super) fn different_settings(cluster: Cluster<'_>) -> Option<Finding> {
    let reporting = cluster.having(|it| condition(it).is_some());
    let (mut flags, mut evidence) = (Vec::new(), Vec::new());
    for flag in BTreeSet::from_iter(reporting.iter().flat_map(|it| settings(it).into_keys())) {
        let mut groups = BTreeMap::<_, Vec<_>>::new();
        for state in &reporting {
            let value = settings(state).remove(flag).unwrap_or("the default");
            groups.entry(value).or_default().push(*state);
        }
        if groups.len() > 1 {
            let values = groups
                .iter()
                .map(|(value, states)| format!("{value} on {}", cluster.names(states)));
            evidence.push(format!(
                "--{flag} is {}.",
                Vec::from_iter(values).join(", and ")
            ));
            flags.push(format!("--{flag}"));
        }
    }
    (!flags.is_empty()).then(|| Finding {
        headline: format!("The members have different values for {}.", listed(&flags)),
        evidence: evidence.join(" "),
        next: "Give all members the same values, and restart them one at a time.".to_owned(),
        ..cluster.finding(Kind::SettingsDiffer, Severity::Warning, &[])
    })
}
