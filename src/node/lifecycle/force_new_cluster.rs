//! `--force-new-cluster`: makes this member the only one of its cluster.
//!
//! The flag can stay in a unit file for a long time, and all pods of a StatefulSet share it. Applying it by accident
//! would split the cluster. So unlike in etcd, only the first start with the flag can apply it, and only if the cluster
//! is really lost. Later starts ignore the flag even if that first start didn't apply it. A start without the flag
//! enables it again.
//!
//! Pods often can't reach each other for half a minute, until DNS knows their new addresses. So silence isn't enough
//! for a pod: its [`PodCheck`] must also account for every other pod.

use super::progress::Progress;
use super::startup::PodCheck;
use crate::Deployment;
use anyhow::Context;
use futures_util::future::join_all;
use quorate_archive::revisions::first_unused;
use quorate_base::config::Config;
use quorate_base::env::Env;
use quorate_base::types::{HexId, NodeId};
use quorate_directory::commit_mark;
use quorate_directory::data_dir::{DataDir, IdentityFile};
use quorate_directory::keep_own_setting;
use quorate_proto::peer;
use quorate_raft::log::SegmentedLog;
use quorate_raft::{
    Links, MemberNode, Membership, Pins, Rejection, Seen, account_in, ask, inspect_history,
    make_single_member,
};
use quorate_store::history::{Fork, rules};
use quorate_store::state_machine::StateMachine;
use std::time::Duration;
use tokio::time::{Instant, sleep, timeout};

/// How long the other members get to respond. They might be restarting at the same moment.
const WAIT: Duration = Duration::from_secs(3);
/// Pods wait longer for the other members, because they first have to discover each other.
const POD_WAIT: Duration = Duration::from_secs(10);
/// The wait of a pod that has a fixed member list, and so has no [`PodCheck`]. It outlasts the usual DNS cache of 30 s.
const DNS_WAIT: Duration = Duration::from_secs(45);
const CALL_TIMEOUT: Duration = Duration::from_secs(3);
const RETRY: Duration = Duration::from_millis(100);
/// Pods retry less often, because each round queries Kubernetes.
const POD_RETRY: Duration = Duration::from_millis(500);
const CANNOT_RECORD: &str = "cannot record --force-new-cluster in the data directory";

/// Whether this start must [`apply`] the flag. If not, durably records whether the flag is set.
pub(super) async fn is_due(
    config: &Config,
    data_dir: &mut DataDir,
    others: &Others<'_>,
    progress: &Progress,
) -> anyhow::Result<bool> {
    let (is_set, before) = (config.force_new_cluster, data_dir.identity.forced);
    if is_set {
        let reason = match reason_on_disk(&data_dir.identity, others.membership) {
            Some(reason) => Some(reason),
            None => others.reason_to_ignore(config, progress).await,
        };
        let Some(reason) = reason else {
            return Ok(true);
        };
        tracing::warn!(
            reason,
            "ignoring --force-new-cluster; remove the flag. To recover from a lost majority, stop \
             all other members, start this one once without the flag, and then again with it"
        );
    }
    if before != Some(is_set) {
        match data_dir.mark_forced(is_set) {
            // Only warn, because the first start after an upgrade must also work on a full disk.
            Err(error) if before.is_none() && !is_set => {
                tracing::warn!(%error, "cannot update the data directory's identity file");
            }
            marked => marked.context(CANNOT_RECORD)?,
        }
    }
    Ok(false)
}

/// A reason to ignore the flag that doesn't depend on the other members.
fn reason_on_disk(identity: &IdentityFile, membership: &Membership) -> Option<&'static str> {
    // Only initial members have a name in Raft's membership.
    let own = membership.get_node(&identity.node);
    let has_joined = own.is_none_or(|own| own.name.is_empty());
    let is_alone = own.is_some() && membership.voter_ids().all(|voter| voter == identity.node);
    if !identity.bootstrapped {
        Some("this is the member's first start")
    } else if identity.forced == Some(true) {
        Some("the flag was already set at the previous start")
    } else if membership.nodes().next().is_none() {
        Some("this member has not received any data yet")
    } else if identity.forced.is_none() && !is_alone && (has_joined || identity.origin != 0) {
        // Assume that the flag is left over. Operators add or restore members right after a recovery, when the flag is
        // most likely still in their configuration.
        Some(
            "an older release added or restored this member, and did not record whether the flag was already set",
        )
    } else {
        None
    }
}

/// How long the other members must be silent.
fn wait(config: &Config) -> Duration {
    let is_in_service = |url: &String| url.contains(".svc.") || url.contains(".svc:");
    if !Deployment::of(config).has_fixed_list() {
        POD_WAIT
    } else if config.initial_cluster.len() > 1
        && config.advertise_peer_urls.iter().any(is_in_service)
    {
        DNS_WAIT
    } else {
        WAIT
    }
}

/// Removes all other members. If the process crashes before it records that the flag was applied, the next start
/// repeats this. That is harmless, because no member can have joined yet.
///
/// Clients may have seen the revisions of writes that only the other members had. So unless the member `keeps_revisions`,
/// it continues above them, as after a restore.
pub(super) async fn apply(
    config: &Config,
    env: &Env,
    keeps_revisions: bool,
    data_dir: &mut DataDir,
    log: &SegmentedLog,
    machine: &StateMachine,
) -> anyhow::Result<()> {
    let unlisted = MemberNode {
        name: config.name.clone(),
        peer_urls: config.advertise_peer_urls.clone(),
        votes: true,
        ..MemberNode::default()
    };
    let node = data_dir.identity.node;
    let (disk, now_ms) = (env.disk.as_ref(), env.clock.unix_ms());
    let first = (!keeps_revisions).then_some(move |known| first_unused(known, now_ms));
    let removal = make_single_member(log, machine, node, unlisted, first)
        .await
        .context("cannot force a new cluster")?;
    // Mark the removal as committed. Otherwise a former leader that is still running could overwrite the entry before
    // it is applied.
    commit_mark::set(disk, &data_dir.member_dir, removal).context(CANNOT_RECORD)?;
    tracing::warn!(
        member = %HexId(node),
        "forced a new cluster: this is its only member, and all others are permanently removed"
    );
    // Clear the record of lost entries, because no other member depends on them any more.
    data_dir.identity.lost = None;
    data_dir.mark_forced(true).context(CANNOT_RECORD)
}

/// The other members that this data directory knows.
pub(super) struct Others<'a> {
    pub membership: &'a Membership,
    /// `None` during a repair.
    pub machine: Option<&'a StateMachine>,
    pub links: &'a Links,
    pub pins: &'a Pins,
    pub pods: Option<&'a PodCheck>,
}

#[derive(PartialEq, Eq)]
enum PeerStatus {
    /// Has not started Raft yet, so it might be about to apply the flag too.
    Starting,
    Leaderless,
    /// It has no leader, and has committed writes that this member lacks.
    HasMore {
        fork: Box<Fork>,
        /// False if it has another history, or knows that votes have moved since this member last heard.
        can_elect_together: bool,
    },
    HasLeader,
    /// This member was removed, or another process is running in its place.
    Dismissed,
}

impl Others<'_> {
    /// Returns the reason to ignore `--force-new-cluster`, or `None` if the cluster is really lost.
    async fn reason_to_ignore(&self, config: &Config, progress: &Progress) -> Option<&'static str> {
        let me = self.links.me().node;
        let voters = Vec::from_iter(self.membership.voter_ids());
        if voters.iter().all(|voter| *voter == me) {
            return None;
        }
        progress.set_stage("--force-new-cluster: checking that the other members are gone");
        let earliest = Instant::now() + wait(config);
        let mut objection = None;
        let (mut until, mut is_last_round) = (earliest, false);
        loop {
            let is_late = Instant::now() >= earliest;
            let answers = self.ask_all().await;
            let anyone = |wanted| answers.iter().any(|(_, answer)| *answer == wanted);
            if anyone(PeerStatus::Dismissed) {
                return Some("the cluster has continued without this member");
            }
            let is_ally = |it: &PeerStatus| {
                !matches!(
                    it,
                    PeerStatus::HasMore {
                        can_elect_together: false,
                        ..
                    }
                )
            };
            let present = answers
                .iter()
                .filter(|it| is_ally(&it.1))
                .map(|it| it.0)
                .chain([me]);
            let present = present.filter(|node| voters.contains(node)).count();
            // A reported leader implies a majority that this member doesn't know about. It counts only after the
            // wait, because followers still report a leader just after it died.
            if present > voters.len() / 2 || (is_late && anyone(PeerStatus::HasLeader)) {
                return Some("a majority of the cluster is running");
            }
            // Keep an objection even if that member stops responding, because its writes still exist.
            objection =
                objection.or_else(|| answers.iter().find_map(|it| self.objection(config, it)));
            if let Some(objection) = &objection {
                progress.set_stage(objection);
            } else if anyone(PeerStatus::Starting) {
                // One missed answer from that member must not end the wait.
                until = until.max(Instant::now() + WAIT);
                progress.set_stage(
                    "--force-new-cluster: another member is starting too and might have the same \
                     flag; stop all members except one",
                );
            } else if is_last_round {
                return None;
            }
            match self.pods {
                None => sleep(RETRY).await,
                Some(check) => {
                    if let Some(objection) = check().await {
                        progress.set_stage(&format!("--force-new-cluster: {objection}"));
                        // Keep waiting for a while after the last objection. A pod that has just become reachable needs
                        // time before it answers as a member.
                        until = until.max(Instant::now() + POD_RETRY + WAIT);
                    }
                    sleep(POD_RETRY).await;
                }
            }
            is_last_round = Instant::now() >= until;
        }
    }

    fn objection(&self, config: &Config, (node, status): &(NodeId, PeerStatus)) -> Option<String> {
        let PeerStatus::HasMore { fork, .. } = status else {
            return None;
        };
        let (code, urls) = (
            fork.theirs.code(),
            &self.membership.get_node(node)?.peer_urls,
        );
        (!config.keep_own_data.contains(&code)).then(|| {
            format!(
                "--force-new-cluster would lose writes: {}. To keep them, move the flag to that member, and stop this one. \
                 To lose them, add {}",
                fork.explain("this member", &format!("the member at {}", urls.join(","))),
                keep_own_setting(config, code)
            )
        })
    }

    /// The members that respond.
    async fn ask_all(&self) -> Vec<(NodeId, PeerStatus)> {
        let me = self.links.me().node;
        let others = self.membership.nodes().filter(|(node, _)| **node != me);
        let asked = others.map(async |(node, member)| {
            let answer = timeout(CALL_TIMEOUT, self.ask(*node, member)).await;
            Some((*node, answer.ok()??))
        });
        join_all(asked).await.into_iter().flatten().collect()
    }

    async fn ask(&self, node: NodeId, member: &MemberNode) -> Option<PeerStatus> {
        let mut client = self.links.to(node, member).ok()?.control;
        let greeted = match ask(CALL_TIMEOUT, client.hello(peer::HelloRequest::default())).await {
            Seen::Answered(hello) => Some(hello.incarnation),
            Seen::Rejected(Rejection::Removed | Rejection::Duplicate, _) => {
                return Some(PeerStatus::Dismissed);
            }
            Seen::Rejected(Rejection::OtherCluster, _) => return None,
            // Continue after a rejection. Until Raft runs, a member rejects peers that it knows only from its log, but
            // `Inspect` accepts any caller.
            Seen::Rejected(..) | Seen::Failed(_) | Seen::Late(_) => None,
        };
        let seen = ask(CALL_TIMEOUT, client.inspect(inspect_history()))
            .await
            .answer()?;
        if seen.cluster_id != self.links.me().cluster {
            return None;
        }
        // Check for a leader before checking who responded. Even if another member has replaced `node` at this address,
        // its leader shows that the cluster is running.
        if seen.leader != 0 {
            return Some(PeerStatus::HasLeader);
        }
        let claim = self.machine.and_then(|it| it.store().members().claim(node));
        // A latecomer of a restore can't vote until a leader has admitted it.
        if claim.is_none() && greeted.is_none() && self.pins.awaits(node) {
            return None;
        }
        let known = claim.or_else(|| self.pins.known(node));
        let incarnation = greeted.unwrap_or(seen.incarnation);
        // A new, empty directory under a lost member's ID can never vote, so it counts as absent.
        if seen.member_id != node || known.is_some_and(|known| known != incarnation) {
            return None;
        }
        // A member that can't repair its files counts as absent too.
        if seen
            .repairs
            .as_ref()
            .is_some_and(|it| !it.obstacle.is_empty())
        {
            return None;
        }
        let (own, theirs) = (self.pins.account().logged, account_in(&seen).committed);
        Some(match seen.vote {
            None => PeerStatus::Starting,
            Some(_) if rules::would_drop(&own, &theirs) => PeerStatus::HasMore {
                fork: Box::new(Fork::between(&own, &theirs)),
                can_elect_together: rules::admits(&own, &theirs)
                    && self.membership.voter_ids().eq(seen.voters.iter().copied()),
            },
            Some(_) => PeerStatus::Leaderless,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_base::env::clock::SystemRandomness;
    use std::collections::{BTreeMap, BTreeSet};

    /// Member 1 is an initial member, and the others have joined.
    fn membership(voters: &[NodeId]) -> Membership {
        let node = |id: &NodeId| {
            let name = if *id == 1 { "initial" } else { "" };
            let node = MemberNode {
                name: name.to_owned(),
                ..MemberNode::default()
            };
            (*id, node)
        };
        let nodes: BTreeMap<NodeId, MemberNode> = voters.iter().map(node).collect();
        Membership::new(vec![BTreeSet::from_iter(voters.iter().copied())], nodes).unwrap()
    }

    fn identity(node: NodeId, forced: Option<bool>, origin: u64) -> IdentityFile {
        IdentityFile {
            bootstrapped: true,
            forced,
            origin,
            ..IdentityFile::new(7, node, &SystemRandomness)
        }
    }

    #[test]
    fn flag_is_ignored_if_an_older_release_may_have_joined_or_restored_with_it() {
        let is_ignored = |node, forced, origin, voters: &[NodeId]| {
            reason_on_disk(&identity(node, forced, origin), &membership(voters)).is_some()
        };
        assert!(is_ignored(2, None, 0, &[1, 2, 3]));
        assert!(is_ignored(2, None, 0, &[1]));
        assert!(is_ignored(1, None, 9, &[1, 2, 3]));
        assert!(!is_ignored(1, None, 0, &[1, 2, 3]));
        assert!(!is_ignored(2, None, 9, &[2]));
        assert!(!is_ignored(2, Some(false), 9, &[1, 2, 3]));
        assert!(is_ignored(1, Some(true), 0, &[1, 2, 3]));
    }

    #[test]
    fn member_that_has_received_no_data_never_forces_an_empty_cluster() {
        let reason = reason_on_disk(&identity(2, Some(false), 0), &Membership::default());
        assert!(reason.unwrap().contains("not received any data"));
    }

    #[test]
    fn pod_with_a_fixed_member_list_waits_for_dns() {
        let config = |url: &str, listed| Config {
            advertise_peer_urls: vec![url.to_owned()],
            initial_cluster: vec![(String::new(), Vec::new()); listed],
            ..Config::default()
        };
        let pod = "http://e-0.e.default.svc.cluster.local:2380";
        assert_eq!(wait(&config(pod, 3)), DNS_WAIT);
        assert_eq!(wait(&config(pod, 1)), WAIT);
        assert_eq!(wait(&config("http://10.0.0.1:2380", 3)), WAIT);
    }
}
