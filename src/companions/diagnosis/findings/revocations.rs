//! Findings about revocation lists.

use super::cluster::{Cluster, condition};
use crate::frame::MemberState;
use crate::text::{agreeing, listed};
use crate::verdict::{Finding, Kind, Severity};
use quorate_proto::peer::PortRevocations;
use std::collections::BTreeMap;

fn ports(state: &MemberState) -> &[PortRevocations] {
    let report = condition(state).and_then(|it| it.revocations.as_ref());
    report.map(|it| it.ports.as_slice()).unwrap_or_default()
}

fn count_text(count: u64) -> String {
    format!("{count} revocation{}", if count == 1 { "" } else { "s" })
}

/// The members about which `describe` has something to say for one of their ports, and what it says.
fn described<'a>(
    cluster: Cluster<'a>,
    describe: impl Fn(&PortRevocations) -> Option<String>,
) -> Option<(Vec<&'a MemberState>, String)> {
    let owners = cluster.having(|it| ports(it).iter().any(|port| describe(port).is_some()));
    owners.first()?;
    let mut evidence = Vec::new();
    for owner in &owners {
        let texts = ports(owner).iter().filter_map(&describe);
        evidence.extend(texts.map(|it| format!("On {}: {it}.", cluster.name(owner.id))));
    }
    Some((owners, evidence.join(" ")))
}

pub(super) fn unknown_origin(cluster: Cluster<'_>) -> Option<Finding> {
    let (owners, evidence) = described(cluster, |port| {
        let issuers = Vec::from_iter(port.unknown_issuers.iter().map(|it| format!("{it:?}")));
        issuers.first()?;
        Some(format!(
            "{} has a list from {}, which no CA of the {} port has signed",
            port.file,
            listed(&issuers),
            port.port
        ))
    })?;
    Some(Finding {
        headline: format!("{} a revocation list of unknown origin.", cluster.subject(&owners, "has", "have")),
        evidence: format!(
            "{evidence} Its serial numbers are rejected for every CA. If it is the wrong file, revoked certificates can still get in."
        ),
        next: "Install the right list. If an intermediate CA signs it, add that CA to the port's CA file. If its CA is gone, \
               take the list out of the file."
            .to_owned(),
        ..cluster.finding(Kind::RevocationListUnknown, Severity::Critical, &owners)
    })
}

pub(super) fn kept(cluster: Cluster<'_>) -> Option<Finding> {
    let (owners, evidence) = described(cluster, |port| {
        (port.kept > 0).then(|| {
            let lack = match port.file.as_str() {
                "" => format!("the {} port has no list, but had", port.port),
                file => format!("{file} lacks"),
            };
            format!(
                "{lack} {}, which {} keeps in force",
                count_text(port.kept),
                port.record
            )
        })
    })?;
    Some(Finding {
        headline: format!("A revocation list on {} lacks earlier entries.", cluster.names(&owners)),
        evidence,
        next: "Install a list that has all entries. This one may come from an old copy of the CA's files. To take a revocation \
               back, see docs/certificates.md."
            .to_owned(),
        ..cluster.finding(Kind::RevocationsKept, Severity::Warning, &owners)
    })
}

pub(super) fn unsaved(cluster: Cluster<'_>) -> Option<Finding> {
    let error =
        |port: &PortRevocations| Some(port.record_error.clone()).filter(|it| !it.is_empty());
    let (owners, evidence) = described(cluster, error)?;
    Some(Finding {
        headline: format!("An older list could undo revocations on {}.", cluster.names(&owners)),
        evidence,
        next: "If the file can't be written, fix its disk. If it can't be read, check that the member has the newest lists, \
               delete the file, and restart the member."
            .to_owned(),
        ..cluster.finding(Kind::RevocationsUnsaved, Severity::Warning, &owners)
    })
}

pub(super) fn different(cluster: Cluster<'_>) -> Option<Finding> {
    let (mut behind, mut evidence) = (Vec::new(), Vec::new());
    for name in ["client", "peer"] {
        let mut groups = BTreeMap::<_, Vec<_>>::new();
        for state in cluster.having(|_| true) {
            for port in ports(state).iter().filter(|it| it.port == name) {
                let count = port
                    .lists
                    .iter()
                    .fold(0_u64, |sum, it| sum.saturating_add(it.entries));
                let digests =
                    Vec::from_iter(port.lists.iter().map(|it| (&it.authority, &it.digest)));
                groups.entry((count, digests)).or_default().push(state);
            }
        }
        if groups.len() < 2 {
            continue;
        }
        let mut texts = Vec::new();
        for (key, states) in groups.iter().rev() {
            let mut others = groups.keys().filter(|it| *it != key);
            let has_rival = others.clone().any(|it| it.0 == key.0);
            let which = if has_rival { "a different set of " } else { "" };
            texts.push(format!(
                "{} {which}{}",
                cluster.subject(states, "has", "have"),
                count_text(key.0)
            ));
            if others.any(|it| it.0 >= key.0) {
                behind.extend(states.iter().map(|it| it.id));
            }
        }
        evidence.push(format!("For the {name} port, {}.", texts.join(", and ")));
    }
    let behind = cluster.having(|it| behind.contains(&it.id));
    behind.first()?;
    Some(Finding {
        headline: format!(
            "The members' revocation lists differ, so {} may admit a revoked certificate.",
            cluster.names(&behind)
        ),
        evidence: evidence.join(" "),
        next: "Install the newest lists and CA files on every member. A member that runs without --client-crl-file or \
               --peer-crl-file needs that flag and a restart."
            .to_owned(),
        ..cluster.finding(Kind::RevocationsDiffer, Severity::Warning, &behind)
    })
}

/// Names the members whose release doesn't report its lists, if something is revoked. That isn't a finding, because a
/// rolling upgrade waits for a healthy cluster after each member.
pub(super) fn unreported(cluster: Cluster<'_>) -> Option<String> {
    cluster
        .frame
        .of
        .iter()
        .flat_map(ports)
        .find(|it| !it.lists.is_empty())?;
    let older = cluster.having(|it| condition(it).is_some_and(|it| it.revocations.is_none()));
    older.first()?;
    Some(format!(
        "The revocation lists of {} weren't checked, because {} an older release.",
        cluster.names(&older),
        agreeing(older.len(), "it runs", "they run")
    ))
}
