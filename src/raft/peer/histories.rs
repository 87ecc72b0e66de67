//! Keeps members with different histories apart, and finds out how they differ.
//!
//! Every call carries a brief description of its caller's history, and the receiver rejects one that has forked from its own.
//! That caller may be just a clone of the member. So a [`Conflict`] is reported only after asking the process at the
//! member's own address.

use super::identity::{OTHER_HISTORY, Source};
use super::links::Links;
use super::survey::{account_in, inspect_history, survey};
use futures_util::StreamExt;
use futures_util::future::join_all;
use parking_lot::Mutex;
use quorate_base::mark::reached;
use quorate_base::types::NodeId;
use quorate_proto::peer::InspectResponse;
use quorate_store::history::{Account, Comparison, Fork, compare, rules};
use quorate_store::mvcc::Lineage;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::Notify;
use tonic::Status;

const PAUSE: Duration = Duration::from_millis(500);
const CALL_TIMEOUT: Duration = Duration::from_secs(2);

/// Members whose history differs from this one's.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Conflict {
    pub members: Vec<NodeId>,
    /// The fork between this member and the first of `members`.
    pub fork: Fork,
}

/// What is known, and a signal that there is a member to ask. Clones share both.
#[derive(Clone, Default)]
pub(super) struct Histories(Arc<Mutex<Known>>, Arc<Notify>);

#[derive(Default)]
struct Known {
    /// The members to ask next.
    suspects: BTreeSet<NodeId>,
    /// The members with another history, each with its process number. A member stays here while it is silent.
    forks: BTreeMap<NodeId, (u64, Fork)>,
    /// The last leader that was asked for its full history, and the lineage in its brief description at that time. It
    /// isn't asked again until that lineage changes.
    asked_leader: Option<(NodeId, Arc<Lineage>)>,
}

impl Links {
    pub fn conflict(&self) -> Option<Conflict> {
        let known = self.histories().0.lock();
        Some(Conflict {
            fork: known.forks.values().next()?.1.clone(),
            members: known.forks.keys().copied().collect(),
        })
    }

    /// Schedules a request for the history of `node`.
    pub(crate) fn suspect(&self, node: NodeId) {
        self.histories().0.lock().suspects.insert(node);
        self.histories().1.notify_one();
    }

    /// The error for a call that would mix two histories.
    pub(super) fn reject_history(&self, node: NodeId) -> Status {
        reached("other-history-rejected");
        self.suspect(node);
        Status::failed_precondition(format!(
            "{OTHER_HISTORY}: one of the two members has committed entries that the other lacks"
        ))
    }

    /// Whether this process of a member is known to have another history.
    pub(super) fn has_forked(&self, node: NodeId, process: u64) -> bool {
        let known = self.histories().0.lock();
        known.forks.get(&node).is_some_and(|it| it.0 == process)
    }

    pub(super) fn check_history(&self, node: NodeId, caller: &Source) -> Result<(), Status> {
        let is_foreign = |theirs| !rules::admits(&self.pins().history(), theirs);
        match self.has_forked(node, caller.process)
            || caller.history.as_ref().is_some_and(is_foreign)
        {
            true => Err(self.reject_history(node)),
            false => Ok(()),
        }
    }

    /// Checks the leader's history before this member accepts entries or a snapshot. If the brief description is
    /// inconclusive, this asks the leader for the full one.
    pub(super) async fn check_leader(&self, node: NodeId, leader: Source) -> Result<(), Status> {
        let Some(brief) = leader.history else {
            return Ok(());
        };
        let own = self.pins().account();
        if rules::are_twins(&own.logged, &brief) {
            return Err(self.reject_history(node));
        }
        let is_open = own.committed.lineage.root.is_some()
            && compare(&own.committed, &brief) == Comparison::Unknown;
        let asked = Some((node, brief.lineage));
        if !is_open || self.histories().0.lock().asked_leader == asked {
            return Ok(());
        }
        if self.compare_with(node).await {
            return Err(self.reject_history(node));
        }
        self.histories().0.lock().asked_leader = asked;
        Ok(())
    }

    /// Asks the member for its history, and records the result. Returns whether the two are known to be in conflict.
    pub async fn compare_with(&self, node: NodeId) -> bool {
        let answer = self.account_of(node).await;
        let own = self.pins().account();
        let mut known = self.histories().0.lock();
        if let Some((process, theirs)) = answer {
            match rules::conflict(&own, &theirs) {
                Some([own, theirs]) => known
                    .forks
                    .insert(node, (process, Fork::between(own, theirs))),
                None => known.forks.remove(&node),
            };
        }
        let has_forked = known.forks.contains_key(&node);
        if has_forked {
            // Keep asking, to notice when the conflict ends.
            self.histories().1.notify_one();
        }
        has_forked
    }

    async fn account_of(&self, node: NodeId) -> Option<(u64, Account)> {
        let seen = self.inspect_member(node).await?;
        let account = account_in(&seen);
        // A member that is about to verify its files hasn't read its history yet. Don't compare with its empty one.
        let is_described = account.committed.end.is_some() || seen.vote.is_some();
        is_described.then_some((seen.process, account))
    }

    /// Calls `Inspect` on a separate connection. On a link that drops large packets, the response would otherwise block
    /// heartbeats.
    async fn inspect_member(&self, node: NodeId) -> Option<InspectResponse> {
        let clients = match self.reversal().connected_to(node) {
            Some(_) => Vec::from_iter(self.reversed_client(node)),
            None => self.anonymous_clients(&self.dialled_urls(node)?),
        };
        let calls = clients
            .into_iter()
            .map(|mut it| ((), async move { it.inspect(inspect_history()).await }));
        let mut answers = survey(CALL_TIMEOUT.max(self.election_timeout(node)), calls);
        while let Some(((), seen)) = answers.next().await {
            if let Some(seen) = seen.answer()
                && (seen.cluster_id, seen.member_id) == (self.me().cluster, node)
            {
                return Some(seen);
            }
        }
        None
    }

    /// Runs until it is dropped.
    pub(super) async fn watch_histories(self) {
        loop {
            self.histories().1.notified().await;
            self.ticker().tick(PAUSE).await;
            let members = self.member_ids();
            let asked = {
                let mut known = self.histories().0.lock();
                known.forks.retain(|node, _| members.contains(node));
                let mut asked = std::mem::take(&mut known.suspects);
                asked.extend(known.forks.keys());
                asked
            };
            join_all(
                asked
                    .intersection(&members)
                    .map(|node| self.compare_with(*node)),
            )
            .await;
        }
    }
}
