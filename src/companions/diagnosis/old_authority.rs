//! Names the members and clients that the removal of an old CA would lock out. This is advice and not a finding,
//! because some clusters keep two CAs permanently.

use super::advice::{Advice, OLD_CA};
use super::self_check::Certificates;
use super::text::{agreeing, duration_text, listed};
use quorate_base::tls::{Caller, Reliance, ServerTls, Succession};
use quorate_proto::peer::CertificateUse;
use std::collections::{BTreeMap, BTreeSet};
use tokio::time::Instant;

const NAMED_MAX: usize = 20;

fn message(reliance: Reliance, is_for_peers: bool) -> CertificateUse {
    CertificateUse {
        issuer: reliance.issuer_name.into(),
        authorities: reliance.authorities.into_iter().map(Into::into).collect(),
        is_for_peers: Some(is_for_peers),
        ..CertificateUse::default()
    }
}

/// The certificates of the member `name` on both ports, and those of its recent clients.
pub(super) fn uses(tls: &Certificates, name: &str) -> Vec<CertificateUse> {
    let age = |at: Instant| u64::try_from(at.elapsed().as_millis()).unwrap_or(u64::MAX);
    let of_client = |it: Caller| CertificateUse {
        common_name: it.common_name,
        host: it.host,
        closed_ms: (it.usage.open == 0).then(|| age(it.usage.last_closed)),
        opened_ms: age(it.usage.last_opened),
        ..message(it.reliance, false)
    };
    let for_clients = tls.for_clients.iter().map(|it| (it.own_reliance(), false));
    let for_peers = tls
        .for_peers
        .iter()
        .flat_map(|(port, calls)| [port.own_reliance(), calls.own_reliance()]);
    let own = for_clients.chain(for_peers.map(|it| (it, true)));
    let own = own.map(|(reliance, is_for_peers)| CertificateUse {
        common_name: name.to_owned(),
        is_own: true,
        ..message(reliance.unwrap_or_default(), is_for_peers)
    });
    let clients = tls.for_clients.iter().flat_map(ServerTls::callers);
    clients.map(of_client).chain(own).collect()
}

fn port_of(used: &CertificateUse) -> &'static str {
    if used.is_for_peers() {
        "peer"
    } else {
        "client"
    }
}

/// This member's CA files decide, because the member that reported the use may not have the new CA yet.
pub(super) fn is_old(tls: &Certificates, used: &CertificateUse) -> bool {
    let port = port_of(used);
    let authorities = Vec::from_iter(used.authorities.iter().map(|it| &it[..]));
    tls.trusts()
        .any(|(name, trust)| name == port && trust.needs_old_authority(&authorities))
}

/// Says which CAs count as old, and how many need the others. Start dates don't show which CA the operator wants to keep,
/// so silence could be taken for permission to remove the wrong CA.
pub(super) fn advice(
    tls: &Certificates,
    locked_out: Option<String>,
    uses: &[CertificateUse],
) -> Advice {
    let names = |all: Vec<String>| listed(&Vec::from_iter(all.iter().map(|it| format!("{it:?}"))));
    let ports = tls.trusts().filter_map(|(port, trust)| {
        let Succession { old, new } = trust.succession()?;
        let users = uses
            .iter()
            .filter(|it| port_of(it) == port && !it.authorities.is_empty() && !is_old(tls, it));
        let users = BTreeSet::from_iter(users.map(|it| (&it.common_name, &it.host))).len();
        Some(format!(
            " On the {port} port, the older CA is {}. The newer one is {}, which {users} {}.",
            names(old),
            names(new),
            agreeing(users, "member or client needs", "members and clients need")
        ))
    });
    let first = locked_out.unwrap_or_else(|| "Nobody needs the older CA any more.".to_owned());
    Advice {
        kind: OLD_CA.to_owned(),
        text: first + &String::from_iter(ports),
    }
}

/// `uses` lists the certificate uses that all members except the `silent` ones have reported. A client counts as
/// migrated if it has closed its connections that needed an old CA, and has since opened one with another CA.
pub(super) fn locked_out(
    is_old: impl Fn(&CertificateUse) -> bool,
    uses: &[CertificateUse],
    silent: &[String],
    is_root: bool,
) -> Option<String> {
    let (with_old, with_new): (Vec<_>, Vec<_>) = uses.iter().partition(|it| is_old(it));
    let (members, with_old): (Vec<_>, Vec<_>) = with_old.into_iter().partition(|it| it.is_own);
    let members = BTreeSet::from_iter(members.iter().map(|it| &it.common_name));
    let members = members.into_iter().map(|it| format!("the member {it}"));
    let (mut moved, mut clients) = (BTreeMap::new(), BTreeMap::new());
    for it in with_new {
        let age = moved
            .entry((&it.common_name, &it.host))
            .or_insert(it.opened_ms);
        *age = it.opened_ms.min(*age);
    }
    for it in with_old {
        let client = (&it.common_name, &it.host);
        if it.closed_ms.is_none() || moved.get(&client).is_none_or(|age| *age > it.opened_ms) {
            let closed = clients.entry(client).or_insert(it.closed_ms);
            *closed = it.closed_ms.min(*closed);
        }
    }
    let names = clients
        .iter()
        .take(NAMED_MAX)
        .map(|((name, host), closed)| {
            let when = closed.map_or("connected".to_owned(), |it| {
                format!("{} ago", duration_text(it))
            });
            match name.as_str() {
                "" => format!("a certificate without a name at {host} ({when})"),
                name => format!("{name:?} at {host} ({when})"),
            }
        });
    let more = (clients.len() > NAMED_MAX).then(|| format!("{} more", clients.len() - NAMED_MAX));
    let unknown = (!silent.is_empty()).then(|| {
        format!(
            "possibly {} and {} clients, for lack of a report",
            listed(silent),
            agreeing(silent.len(), "its", "their")
        )
    });
    let names = Vec::from_iter(members.chain(names).chain(more).chain(unknown));
    names.first()?;
    Some(match is_root {
            true => format!(
                "Removing the old CA would lock out: {}.",
                listed(&names)
            ),
            false => {
                "Removing the old CA could lock out members or clients. The root role sees their names here."
                    .to_owned()
            }
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn used(issuer: u8, name: &str, opened_ms: u64, closed_ms: Option<u64>) -> CertificateUse {
        CertificateUse {
            authorities: vec![vec![issuer].into()],
            common_name: name.to_owned(),
            host: "h".to_owned(),
            closed_ms,
            opened_ms,
            ..CertificateUse::default()
        }
    }

    fn text(uses: &[CertificateUse], silent: &[String], is_root: bool) -> String {
        locked_out(|it| it.authorities[0][..] == [0], uses, silent, is_root).unwrap_or_default()
    }

    #[test]
    fn a_client_is_named_until_it_has_moved_on() {
        let new = used(1, "app", 5000, Some(4000));
        assert_eq!(
            text(&[used(0, "app", 9000, Some(8000)), new.clone()], &[], true),
            ""
        );
        for old in [
            used(0, "app", 9000, None),
            used(0, "app", 3000, Some(2000)),
            used(0, "apple", 9000, Some(8000)),
        ] {
            let uses = [old, new.clone()];
            assert!(text(&uses, &[], true).contains("out: \"app"), "{uses:?}");
            let public = text(&uses, &[], false);
            assert!(!public.is_empty() && !public.contains("app"), "{public}");
        }
    }

    #[test]
    fn a_member_that_has_missed_the_switch_is_named() {
        let own = |issuer, name| CertificateUse {
            is_own: true,
            ..used(issuer, name, 0, None)
        };
        assert!(
            text(&[own(1, "n1"), own(0, "n2"), own(0, "n2")], &[], true)
                .ends_with("out: the member n2.")
        );
    }

    #[test]
    fn a_silent_member_is_not_taken_for_one_without_old_clients() {
        assert!(text(&[], &["n3".to_owned()], true).contains("n3"));
    }
}
