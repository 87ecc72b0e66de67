//! Finds a running cluster, and this member in it by its peer URLs.

use super::Start;
use crate::node::{InitialCluster, Joining, Member};
use crate::proto::peer;
use crate::types::HexId;
use anyhow::{Context, bail};
use std::time::Duration;
use tokio::time::{Instant, sleep, timeout};

/// How long a joining member looks for its cluster.
const TIMEOUT: Duration = Duration::from_secs(10);
/// Pause between two attempts.
const RETRY: Duration = Duration::from_millis(50);

/// Asks the listed members for their cluster: once, or for a while if it `is_expected`. `None`: no leader answered.
///
/// # Errors
/// There is a cluster, and the list does not match it.
pub(super) async fn find_cluster(
    start: &Start<'_>,
    initial: &InitialCluster,
    is_expected: bool,
) -> anyhow::Result<Option<Joining>> {
    start.progress.is_at("looking for the cluster");
    let until = Instant::now() + TIMEOUT;
    loop {
        for (_, urls) in initial
            .members
            .iter()
            .filter(|(name, _)| *name != initial.name)
        {
            if let Some(roster) = confirmed_roster(start, urls).await {
                // The pods of a StatefulSet can come and go meanwhile.
                let is_exact = start.config.stateful_set.is_none();
                return find_itself(initial, is_exact, roster).map(Some);
            }
        }
        if !is_expected || Instant::now() >= until {
            return Ok(None);
        }
        sleep(RETRY).await;
    }
}

/// The roster in the leader's words, asked of the member behind `urls` and then of its leader.
async fn confirmed_roster(start: &Start<'_>, urls: &[String]) -> Option<peer::RosterResponse> {
    let roster = ask_roster(start, urls).await?;
    if roster.confirmed {
        return Some(roster);
    }
    let leader = roster
        .members
        .iter()
        .find(|member| member.id == roster.leader)?;
    let roster = ask_roster(start, &leader.peer_urls).await?;
    roster.confirmed.then_some(roster)
}

async fn ask_roster(start: &Start<'_>, urls: &[String]) -> Option<peer::RosterResponse> {
    let mut client = start.peer(urls);
    // The leader asks a quorum before it answers.
    let call = timeout(
        start.config.election_timeout * 4,
        client.roster(peer::RosterRequest {}),
    );
    Some(call.await.ok()?.ok()?.into_inner())
}

/// Finds this member in the cluster by its peer URLs. Flags that list the cluster are checked against it, as etcd does.
fn find_itself(
    initial: &InitialCluster,
    is_exact: bool,
    roster: peer::RosterResponse,
) -> anyhow::Result<Joining> {
    let members: Vec<Member> = roster.members.into_iter().map(Into::into).collect();
    if is_exact {
        check_flags(initial, &members)?;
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

fn check_flags(initial: &InitialCluster, members: &[Member]) -> anyhow::Result<()> {
    if members.len() != initial.members.len() {
        bail!("error validating peerURLs: member count is unequal");
    }
    for member in members {
        let urls = sorted(&member.peer_urls);
        let mut flags = initial.members.iter();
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
    //! The flags of a joining member against what the cluster says of itself.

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
    fn flags_that_do_not_fit_the_cluster_are_refused_in_etcds_words() {
        let reason = |urls: &[&str]| {
            find_itself(&listed(), true, roster(urls))
                .unwrap_err()
                .to_string()
        };
        assert_eq!(
            reason(&["http://10.0.0.1:2380"]),
            "error validating peerURLs: member count is unequal"
        );
        let reason = reason(&["http://10.0.0.1:2380", "http://10.0.0.9:2380"]);
        assert!(
            reason.contains("no match found for existing member (2, "),
            "{reason}"
        );
    }
}
