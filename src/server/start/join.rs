//! Finds a running cluster, and identifies this member in it by its peer URLs.

use super::Start;
use anyhow::{Context, anyhow, bail};
use quorate_base::shell::{Target, command, word};
use quorate_base::types::HexId;
use quorate_directory::InitialCluster;
use quorate_node::Deployment;
use quorate_node::{Joining, Member};
use quorate_proto::peer;
use quorate_raft::ask;
use std::collections::BTreeMap;
use std::fmt;
use std::time::Duration;
use tokio::time::{Instant, sleep};

/// How long a joining member looks for a cluster that expects it.
const TIMEOUT: Duration = Duration::from_secs(10);
/// Pause between two attempts.
const RETRY: Duration = Duration::from_millis(50);
const LATE_RETRY: Duration = Duration::from_secs(1);

/// No leader has responded. Holds each listed member, and what went wrong there.
pub(super) struct Unanswered(BTreeMap<String, String>);

impl fmt::Display for Unanswered {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str("cannot fetch cluster info from peer urls: could not retrieve cluster information from the given URLs")?;
        out.write_str(&reasons(&self.0))?;
        out.write_str(match self.0.is_empty() {
            true => "; --initial-cluster names no other member, so use the list that `quorate member add` prints",
            false => "; if a member runs at another peer URL, register that with `quorate member update`, and use it in --initial-cluster",
        })
    }
}

fn reasons(errors: &BTreeMap<String, String>) -> String {
    String::from_iter(
        errors
            .iter()
            .map(|(member, why)| format!("; {member}: {why}")),
    )
}

/// Asks the listed members for their cluster: once, or until `TIMEOUT` if `is_expected`.
///
/// If a response shows that this member was added and has never run, it keeps asking until there is a leader, however
/// long that takes. etcd does the same.
///
/// Fails if the cluster exists but the list doesn't match it.
pub(super) async fn find_cluster(
    start: &Start<'_>,
    initial: &InitialCluster,
    is_expected: bool,
) -> anyhow::Result<Result<Joining, Unanswered>> {
    start.progress.set_stage("looking for the cluster");
    let (until, mut errors) = (Instant::now() + TIMEOUT, BTreeMap::new());
    // The first round has a short timeout, to skip unresponsive members quickly. Later rounds wait longer, so that
    // distant members can respond.
    let mut time_limit = start.config.election_timeout * 4;
    let mut was_added = false;
    loop {
        for (name, urls) in initial
            .members
            .iter()
            .filter(|(name, _)| *name != initial.name)
        {
            let confirmed = async {
                let roster = ask_roster(start, urls, time_limit).await?;
                was_added |= lists_as_new(initial, &roster);
                confirm(start, roster, time_limit).await
            };
            match confirmed.await {
                Ok(roster) => {
                    return find_itself(
                        initial,
                        Deployment::of(start.config).has_fixed_list(),
                        roster,
                    )
                    .map(Ok);
                }
                Err(why) => errors.insert(format!("{name} at {}", urls.join(",")), why),
            };
        }
        let is_late = Instant::now() >= until;
        if !is_expected || (is_late && !was_added) {
            return Ok(Err(Unanswered(errors)));
        }
        time_limit = time_limit.max(start.config.request_timeout());
        if is_late {
            let stage = format!("waiting for a leader to admit it{}", reasons(&errors));
            start.progress.set_stage(&stage);
        }
        sleep(if is_late { LATE_RETRY } else { RETRY }).await;
    }
}

/// Whether this member has been added and has never run. Only such a member waits for a leader without a time limit.
///
/// A member that has lost its data must not wait. Without that data the cluster may have no quorum, so the wait might
/// never end.
fn lists_as_new(initial: &InitialCluster, roster: &peer::RosterResponse) -> bool {
    let own = sorted(initial.own_urls().unwrap_or_default());
    let mut members = roster.members.iter();
    members.any(|it| sorted(&it.peer_urls) == own && it.name.is_empty())
}

/// The member list, confirmed by the leader that `roster` names.
pub(super) async fn confirm(
    start: &Start<'_>,
    roster: peer::RosterResponse,
    time_limit: Duration,
) -> Result<peer::RosterResponse, String> {
    if roster.confirmed {
        return Ok(roster);
    }
    let leader = roster
        .members
        .iter()
        .find(|member| member.id == roster.leader);
    let leader = &leader.ok_or("it has no leader")?.peer_urls;
    let roster = ask_roster(start, leader, time_limit).await;
    let confirmed = roster.and_then(|it| {
        it.confirmed
            .then_some(it)
            .ok_or_else(|| "it has no quorum".to_owned())
    });
    confirmed.map_err(|why| format!("its leader is at {}: {why}", leader.join(",")))
}

pub(super) async fn ask_roster(
    start: &Start<'_>,
    urls: &[String],
    time_limit: Duration,
) -> Result<peer::RosterResponse, String> {
    let mut client = start.peer(urls);
    // The leader asks a quorum before it answers.
    ask(time_limit, client.roster(quorate_raft::roster_request()))
        .await
        .into_result()
}

/// Finds this member in the cluster by its peer URLs. As in etcd, a member list from the flags must match the
/// cluster's.
fn find_itself(
    initial: &InitialCluster,
    is_exact: bool,
    roster: peer::RosterResponse,
) -> anyhow::Result<Joining> {
    let members: Vec<Member> = roster.members.into_iter().map(Into::into).collect();
    if is_exact {
        check_flags(initial, &members)
            .map_err(|error| anyhow!("{error}; {}", advice(initial, &members)))?;
    }
    let own = sorted(initial.own_urls()?);
    let node = members
        .iter()
        .find(|member| sorted(&member.peer_urls) == own);
    let node = node.with_context(|| format!("{:?} is not in the cluster", initial.name))?;
    Ok(Joining {
        cluster: roster.cluster_id,
        node: node.id,
        members,
    })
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
