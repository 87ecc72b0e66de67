//! Finds this member in a running cluster, by its peer URLs.

use super::facts::Facts;
use super::step::{Joining, Question, Row, StartMode, Step};
use crate::InitialCluster;
use anyhow::{Context, anyhow, bail};
use quorate_base::config::ClusterState;
use quorate_base::shell::{Target, command, word};
use quorate_base::types::HexId;
use quorate_proto::peer;
use quorate_raft::Member;
use std::time::Duration;

/// How long a joining member looks for a cluster that expects it.
const TIMEOUT: Duration = Duration::from_secs(10);
/// Pause between two attempts.
const RETRY: Duration = Duration::from_millis(50);
const LATE_RETRY: Duration = Duration::from_secs(1);

/// Joins the listed members' cluster if it has a leader. A member that expects a cluster asks until `TIMEOUT`, and any
/// other asks at most once.
///
/// If a response shows that this member was added and has never run, it keeps asking until there is a leader, however
/// long that takes. etcd does the same.
pub(super) fn if_running(
    facts: &Facts<'_>,
    initial: &InitialCluster,
    state: ClusterState,
) -> Row<()> {
    let (pass, is_expected) = (&facts.pass, state == ClusterState::Existing);
    let has_given_up = pass.checking_since.is_some();
    if has_given_up || !(is_expected || facts.config.looks_for_cluster) {
        return Ok(());
    }
    let errors = match &facts.round.roster {
        None => return Err(Step::Ask(Question::Roster(initial.clone()))),
        Some(Ok(roster)) => {
            let joining = find_itself(initial, facts.has_fixed_list(), roster.clone())?;
            return Err(Step::Open(StartMode::Join(joining)));
        }
        Some(Err(errors)) => errors,
    };
    let reasons = String::from_iter(
        errors
            .iter()
            .map(|(member, why)| format!("; {member}: {why}")),
    );
    if !is_expected {
        Ok(())
    } else if pass
        .looking_since
        .is_none_or(|it| facts.since(it) < TIMEOUT)
    {
        Err(Step::wait("", RETRY))
    } else if pass.was_added {
        Err(Step::wait(
            format!("waiting for a leader to admit it{reasons}"),
            LATE_RETRY,
        ))
    } else if facts.snapshot.is_some() {
        Ok(())
    } else {
        let advice = match errors.is_empty() {
            true => {
                "--initial-cluster names no other member, so use the list that `quorate member add` prints"
            }
            false => {
                "if a member runs at another peer URL, register that with `quorate member update`, and use it in --initial-cluster"
            }
        };
        Err(Step::Fail(format!(
            "cannot fetch cluster info from peer urls: could not retrieve cluster information from the given URLs{reasons}; {advice}"
        )))
    }
}

/// Whether this member has been added and has never run. Only such a member waits for a leader without a time limit.
///
/// A member that has lost its data must not wait. Without that data the cluster may have no quorum, so the wait might
/// never end.
pub fn lists_as_new(initial: &InitialCluster, roster: &peer::RosterResponse) -> bool {
    let own = sorted(initial.own_urls().unwrap_or_default());
    let mut members = roster.members.iter();
    members.any(|it| sorted(&it.peer_urls) == own && it.name.is_empty())
}

/// Finds this member in the cluster by its peer URLs. As in etcd, a member list from the flags must match the
/// cluster's.
fn find_itself(
    initial: &InitialCluster,
    is_exact: bool,
    roster: peer::RosterResponse,
) -> anyhow::Result<Joining> {
    let members: Vec<Member> = roster.members.iter().cloned().map(Into::into).collect();
    if is_exact {
        check_flags(initial, &members)
            .map_err(|error| anyhow!("{error}; {}", advice(initial, &members)))?;
    }
    let own = sorted(initial.own_urls()?);
    let node = members
        .iter()
        .find(|member| sorted(&member.peer_urls) == own);
    let node = node.with_context(|| format!("{:?} is not in the cluster", initial.name))?;
    Ok(Joining::of(roster, node.id))
}

/// What would make the flags match the cluster.
fn advice(initial: &InitialCluster, members: &[Member]) -> String {
    let own = sorted(initial.own_urls().unwrap_or_default());
    if !members.iter().any(|it| sorted(&it.peer_urls) == own) {
        let own = own.join(",");
        let cluster = Target::endpoints(members.iter().flat_map(|it| &it.client_urls));
        let add = command(
            &cluster,
            ["member", "add", "NAME", &format!("--peer-urls={own}")],
        );
        return format!("the cluster has no member at {own}, so first run `{add}`");
    }
    let entries = members.iter().flat_map(|member| {
        let name = match sorted(&member.peer_urls) == own {
            true => initial.name.clone(),
            false => member.label(),
        };
        member
            .peer_urls
            .iter()
            .map(move |url| format!("{name}={url}"))
    });
    format!(
        "use --initial-cluster={}",
        word(&Vec::from_iter(entries).join(","))
    )
}

fn check_flags(initial: &InitialCluster, members: &[Member]) -> anyhow::Result<()> {
    // The flags collect all URLs without a name in one entry, although they can belong to several members. Split that
    // entry by member.
    let mut listed = initial.members.clone();
    if let Some(at) = listed.iter().position(|it| it.0.is_empty()) {
        let (_, mut nameless) = listed.remove(at);
        for member in members {
            let urls = Vec::from_iter(nameless.extract_if(.., |it| member.peer_urls.contains(it)));
            listed.extend((!urls.is_empty()).then(|| (String::new(), urls)));
        }
        listed.extend(nameless.into_iter().map(|url| (String::new(), vec![url])));
    }
    if members.len() != listed.len() {
        bail!("error validating peerURLs: member count is unequal");
    }
    for member in members {
        let urls = sorted(&member.peer_urls);
        let mut flags = listed.iter();
        if !flags.any(|(_, given)| sorted(given) == urls) {
            bail!(
                "error validating peerURLs: PeerURLs: no match found for existing member ({}, {:?})",
                HexId(member.id),
                member.peer_urls
            );
        }
    }
    Ok(())
}

fn sorted(urls: &[String]) -> Vec<String> {
    let mut urls = urls.to_vec();
    urls.sort();
    urls
}

#[cfg(test)]
mod tests {
    //! Checks a joining member's flags against the cluster's member list.

    use super::*;

    fn listed() -> InitialCluster {
        let members = [
            ("a", "http://10.0.0.1:2380"),
            ("new", "http://10.0.0.4:2380"),
        ];
        InitialCluster {
            members: members
                .map(|(name, url)| (name.to_owned(), vec![url.to_owned()]))
                .into(),
            token: String::new(),
            name: "new".to_owned(),
        }
    }

    fn roster(urls: &[&str]) -> peer::RosterResponse {
        let member = |(id, url): (u64, &&str)| peer::RosterMember {
            id,
            peer_urls: vec![(*url).to_owned()],
            ..peer::RosterMember::default()
        };
        peer::RosterResponse {
            cluster_id: 7,
            leader: 1,
            confirmed: true,
            knows_join: true,
            members: (1..).zip(urls).map(member).collect(),
        }
    }

    #[test]
    fn a_joining_member_finds_its_id_by_its_peer_urls() {
        let found = find_itself(
            &listed(),
            true,
            roster(&["http://10.0.0.1:2380", "http://10.0.0.4:2380"]),
        )
        .unwrap();
        assert_eq!((found.cluster, found.node), (7, 2));
    }

    #[test]
    fn only_an_added_member_that_has_never_run_waits_for_a_leader() {
        assert!(!lists_as_new(&listed(), &roster(&["http://10.0.0.1:2380"])));
        let mut roster = roster(&["http://10.0.0.1:2380", "http://10.0.0.4:2380"]);
        assert!(lists_as_new(&listed(), &roster));
        roster.members[1].name = "new".to_owned();
        assert!(!lists_as_new(&listed(), &roster));
    }

    #[test]
    fn mismatched_flags_are_rejected_with_etcd_errors() {
        let reason = |urls: &[&str]| {
            find_itself(&listed(), true, roster(urls))
                .unwrap_err()
                .to_string()
        };
        assert_eq!(
            reason(&["http://10.0.0.1:2380"]),
            "error validating peerURLs: member count is unequal; the cluster has no member at http://10.0.0.4:2380, so first \
             run `quorate member add NAME --peer-urls=http://10.0.0.4:2380 --endpoints ENDPOINT`"
        );
        let moved = reason(&["http://10.0.0.9:2380", "http://10.0.0.4:2380"]);
        assert!(
            moved.contains("1=http://10.0.0.9:2380,new=http://10.0.0.4:2380"),
            "{moved}"
        );
        let reason = reason(&["http://10.0.0.1:2380", "http://10.0.0.9:2380"]);
        assert!(
            reason.contains("no match found for existing member (2, "),
            "{reason}"
        );
    }
}
