//! `--force-new-cluster`: makes this member the only one of its cluster.
//!
//! The flag can stay in a unit file for a long time, and all pods of a StatefulSet share it. Applying it by accident
//! would split the cluster. So unlike in etcd, only the first start with the flag can apply it, and only if the cluster
//! is really lost. Any other outcome uses the flag up too. A start without the flag arms it again.

use super::data_dir::DataDir;
use super::progress::Progress;
use crate::config::Config;
use crate::proto::peer;
use crate::raft::log::SegmentedLog;
use crate::raft::{
    Links, MemberNode, Membership, make_single_member, tells_duplicate, tells_removal,
};
use crate::state_machine::StateMachine;
use crate::types::{HexId, NodeId};
use anyhow::Context;
use futures_util::future::join_all;
use std::time::Duration;
use tokio::time::{Instant, sleep, timeout};

/// How long the other members get to respond. They might be restarting at the same moment.
const WAIT: Duration = Duration::from_secs(3);
/// The same for pods, which first have to notice each other.
const POD_WAIT: Duration = Duration::from_secs(10);
const CALL_TIMEOUT: Duration = Duration::from_secs(3);
const RETRY: Duration = Duration::from_millis(100);
const CANNOT_RECORD: &str = "cannot record --force-new-cluster in the data directory";

/// Whether this start must [`apply`] the flag. If not, durably records whether the flag is set.
pub(super) async fn is_due(
    config: &Config,
    data_dir: &mut DataDir,
    others: &Others<'_>,
    progress: &Progress,
) -> anyhow::Result<bool> {
    let (is_set, identity) = (config.force_new_cluster, &data_dir.identity);
    if is_set {
        let reason = if !identity.bootstrapped {
            "this is the member's first start"
        } else if identity.forced {
            "the flag was already set at the previous start"
        } else {
            let wait = match config.stateful_set {
                Some(_) => POD_WAIT,
                None => WAIT,
            };
            match others.reason_to_ignore(wait, progress).await {
                Some(reason) => reason,
                None => return Ok(true),
            }
        };
        tracing::warn!(
            reason,
            "ignoring --force-new-cluster; remove the flag. To recover from a lost majority, stop \
             all other members, start this one once without the flag, and then again with it"
        );
    }
    if identity.forced != is_set {
        data_dir.mark_forced(is_set).context(CANNOT_RECORD)?;
    }
    Ok(false)
}

/// Removes all other members. After a crash before the mark is written, the next start repeats this, which is harmless
/// because no member can have joined yet.
pub(super) async fn apply(
    config: &Config,
    data_dir: &mut DataDir,
    log: &SegmentedLog,
    machine: &StateMachine,
) -> anyhow::Result<()> {
    let unlisted = MemberNode {
        name: config.name.clone(),
        peer_urls: config.advertise_peer_urls.clone(),
        votes: true,
    };
    let node = data_dir.identity.node;
    make_single_member(log, machine, node, unlisted)
        .await
        .context("cannot force a new cluster")?;
    tracing::warn!(
        member = %HexId(node),
        "forced a new cluster: this is its only member, and all others are permanently removed"
    );
    // No other member depends on the entries that this one might have lost.
    data_dir.identity.lost = None;
    data_dir.mark_forced(true).context(CANNOT_RECORD)
}

/// The other members that this data directory knows.
pub(super) struct Others<'a> {
    pub membership: &'a Membership,
    pub machine: &'a StateMachine,
    pub links: &'a Links,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Answer {
    /// Has not started Raft yet, so it might be about to apply the flag too.
    Starting,
    Leaderless,
    HasLeader,
    /// This member was removed, or another process is running in its place.
    Dismissed,
}

impl Others<'_> {
    /// Why the cluster does not need to be recovered from this member. `None` if it is lost.
    async fn reason_to_ignore(&self, wait: Duration, progress: &Progress) -> Option<&'static str> {
        let me = self.links.me().node;
        let voters = Vec::from_iter(self.membership.voter_ids());
        if voters.iter().all(|voter| *voter == me) {
            return None;
        }
        progress.is_at("--force-new-cluster: checking that the other members are gone");
        let until = Instant::now() + wait;
        loop {
            let is_last_round = Instant::now() >= until;
            let answers = self.ask_all().await;
            let anyone = |wanted| answers.iter().any(|(_, answer)| *answer == wanted);
            if anyone(Answer::Dismissed) {
                return Some("the cluster has continued without this member");
            }
            let present = answers.iter().map(|(node, _)| *node).chain([me]);
            let present = present.filter(|node| voters.contains(node)).count();
            // A leader reveals a majority that this member doesn't know. But followers still name one just after it died.
            if present > voters.len() / 2 || (is_last_round && anyone(Answer::HasLeader)) {
                return Some("a majority of the cluster is running");
            }
            if anyone(Answer::Starting) {
                progress.is_at(
                    "--force-new-cluster: another member is starting too and might have the same \
                     flag; stop all members except one",
                );
            } else if is_last_round {
                return None;
            }
            sleep(RETRY).await;
        }
    }

    /// The members that respond.
    async fn ask_all(&self) -> Vec<(NodeId, Answer)> {
        let me = self.links.me().node;
        let others = self.membership.nodes().filter(|(node, _)| **node != me);
        let asked = others.map(async |(node, member)| {
            let answer = timeout(CALL_TIMEOUT, self.ask(*node, member)).await;
            Some((*node, answer.ok()??))
        });
        join_all(asked).await.into_iter().flatten().collect()
    }

    async fn ask(&self, node: NodeId, member: &MemberNode) -> Option<Answer> {
        let mut client = self.links.to(node, member).ok()?.control;
        let hello = match client.hello(peer::HelloRequest {}).await {
            Ok(hello) => hello.into_inner(),
            Err(status) if tells_removal(&status) || tells_duplicate(&status) => {
                return Some(Answer::Dismissed);
            }
            Err(_) => return None,
        };
        let claim = self.machine.store().members().claim(node);
        if claim.is_some_and(|claim| claim != hello.incarnation) {
            // An empty directory under a lost member's ID can never vote.
            return None;
        }
        let seen = client.inspect(peer::InspectRequest::default()).await.ok()?;
        Some(match (seen.get_ref().vote, seen.get_ref().leader) {
            (None, _) => Answer::Starting,
            (_, 0) => Answer::Leaderless,
            _ => Answer::HasLeader,
        })
    }
}
