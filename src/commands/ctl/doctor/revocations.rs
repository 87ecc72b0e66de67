//! Compares the members' revocation lists with the administrator's. The members can't notice a list that none of them
//! has received.

use crate::admin_folder;
use crate::session::Session;
use quorate_base::tls::ListDigest;
use quorate_diagnosis::report::{MemberRow, Report};
use quorate_diagnosis::verdict::{Finding, Severity};
use std::collections::BTreeSet;

/// A finding, and notes about what couldn't be compared.
pub(super) fn check<'r>(
    session: &Session,
    reports: impl Iterator<Item = &'r Report>,
) -> (Option<Finding>, Vec<String>) {
    // A member of 0.2.0 doesn't pass on the others' lists either, so use the report that has the most.
    let rows = reports.map(|it| it.members.as_slice());
    let known = |rows: &&[MemberRow]| rows.iter().filter(|it| it.revocations.is_some()).count();
    let members = rows.max_by_key(known).unwrap_or_default();
    let (mut wanted, mut notes) = (Vec::new(), Vec::new());
    for port in ["client", "peer"] {
        match admin_folder::revocations(&session.env, &session.global, port) {
            Some(Ok(revocations)) => wanted.extend(revocations.lists.into_iter().map(|it| (port, it))),
            Some(Err(file)) => notes.push(format!(
                "The members' revocation lists weren't compared with {}, because that file is damaged or from another CA.",
                file.display()
            )),
            None => {}
        }
    }
    notes.extend(unreported(members).filter(|_| !wanted.is_empty()));
    (compare(&wanted, members), notes)
}

fn unreported(members: &[MemberRow]) -> Option<String> {
    let unknown = members.iter().filter(|it| it.revocations.is_none());
    let names = Vec::from_iter(unknown.map(|it| it.name.as_str())).join(", ");
    (!names.is_empty()).then(|| {
        format!("The revocation lists of {names} weren't compared with yours. That needs running members of 0.3.0 or later.")
    })
}

fn compare(wanted: &[(&str, ListDigest)], members: &[MemberRow]) -> Option<Finding> {
    let (mut names, mut evidence, mut is_folder_older) = (BTreeSet::new(), Vec::new(), true);
    for (port, list) in wanted {
        for member in members {
            let Some(lists) = member.revocations.as_ref().and_then(|it| it.get(*port)) else {
                continue;
            };
            let own = lists.iter().find(|it| it.authority == list.authority);
            if own == Some(list) {
                continue;
            }
            let count = own.map_or(0, |it| it.entries);
            let which = if count == list.entries {
                "a different set of "
            } else {
                ""
            };
            is_folder_older &= count > list.entries;
            names.insert(member.name.clone());
            evidence.push(format!(
                "Your {port}.crl has {} {}, and {} has {which}{count}.",
                list.entries,
                if list.entries == 1 {
                    "entry"
                } else {
                    "entries"
                },
                member.name
            ));
        }
    }
    let members = Vec::from_iter(names);
    members.first()?;
    let (headline, next) = match is_folder_older {
        true => (
            "Your folder from `quorate init` has fewer revocations than the members.".to_owned(),
            "Use the newest copy of the folder. Anything that you revoked only in this copy may not be in force.",
        ),
        false => (
            format!("Your revocations haven't reached {}.", members.join(", ")),
            "Install the members' folders again, as in docs/keys.md. A member that runs without --client-crl-file or \
             --peer-crl-file also needs a restart.",
        ),
    };
    Some(Finding {
        kind: "revocations-outdated".to_owned(),
        severity: Severity::Warning,
        members,
        headline,
        evidence: evidence.join(" "),
        next: next.to_owned(),
        ..Finding::default()
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn list(authority: &str, entries: usize, digest: &str) -> ListDigest {
        ListDigest {
            authority: authority.to_owned(),
            entries,
            digest: digest.to_owned(),
        }
    }

    #[test]
    fn lists_are_compared_by_their_entries_for_each_ca() {
        let wanted = [("client", list("ca", 2, "ab"))];
        let headline = |lists: Vec<ListDigest>| {
            let member = MemberRow {
                name: "n1".to_owned(),
                revocations: Some([("client".to_owned(), lists)].into()),
                ..MemberRow::default()
            };
            compare(&wanted, &[member]).unwrap_or_default().headline
        };
        assert_eq!(headline(vec![list("own", 9, "x"), list("ca", 2, "ab")]), "");
        for behind in [vec![], vec![list("ca", 1, "a")], vec![list("ca", 2, "ac")]] {
            assert_eq!(headline(behind), "Your revocations haven't reached n1.");
        }
        assert!(headline(vec![list("ca", 3, "abc")]).starts_with("Your folder"));
    }

    #[test]
    fn member_that_reports_no_lists_is_named_but_not_blamed() {
        let members = [MemberRow {
            name: "n1".to_owned(),
            ..MemberRow::default()
        }];
        assert_eq!(compare(&[("peer", list("ca", 1, "a"))], &members), None);
        assert!(
            unreported(&members)
                .unwrap()
                .contains("of n1 weren't compared")
        );
    }
}
