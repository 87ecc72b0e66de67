//! Asks the voters whether they still follow this leader. This check makes a read linearizable.
//!
//! openraft can confirm leadership itself, but that wakes the core of every follower, and doesn't count the follower
//! that sent the read.
//!
//! Here, every response belongs to exactly one request. The request carries the leader's vote, and a voter that has
//! granted a higher vote rejects it.

use crate::peer::links::{Lane, Links};
use crate::type_config::{Membership, Vote};
use crate::wire;
use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use parking_lot::Mutex;
use quorate_base::env::tasks::spawn;
use quorate_base::types::NodeId;
use quorate_proto::peer;
use std::collections::{BTreeSet, HashMap};
use std::future::{Future, ready};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::{sleep, timeout};

/// One in this many rounds asks all voters at once, to find out which are currently the fastest.
const ROUNDS_PER_TRIAL: u64 = 64;
/// A voter with this many outstanding requests gets no new ones.
const OUTSTANDING_MAX: usize = 256;

/// One leadership check.
pub(super) struct QuorumRound {
    /// The vote under which this member leads.
    pub vote: Vote,
    pub membership: Membership,
    /// The member that requested the read, if its vote equals `vote` (the same leader and term). It counts toward the
    /// quorum without being asked, because it sent its vote after the read began.
    pub asker: Option<NodeId>,
    /// How long to wait for the voters that were asked first before asking the remaining ones.
    pub head_start: Duration,
    /// The timeout for each call.
    pub deadline: Duration,
}

impl QuorumRound {
    /// Whether a quorum of every effective configuration follows this vote. All requests are sent after this call
    /// begins.
    pub(super) async fn confirmed(self, links: &Links, order: &AskingOrder) -> bool {
        debug_assert!(self.vote.committed, "only a leader can confirm a read");
        let me = self.vote.leader_id.voted_for;
        let configs = self.membership.get_joint_config();
        let mut followers: BTreeSet<_> = self.asker.into_iter().chain([me]).collect();
        if is_quorum(configs, &followers) {
            return true;
        }
        let (first, mut rest) = self.split(&followers, &order.for_next_round());
        let ask = |node| self.ask(links, order, node);
        let mut calls: FuturesUnordered<_> = first.into_iter().map(ask).collect();
        let mut head_start = std::pin::pin!(sleep(self.head_start));
        let mut fastest = Vec::new();
        loop {
            let answer = tokio::select! {
                answer = calls.next() => answer,
                () = &mut head_start, if !rest.is_empty() => Some(None),
            };
            match answer {
                Some(Some(node)) => {
                    fastest.push(node);
                    followers.insert(node);
                    if is_quorum(configs, &followers) {
                        break;
                    }
                }
                // A voter that was asked first hasn't responded or has rejected the request, so ask the remaining
                // voters too.
                _ if !rest.is_empty() => calls.extend(rest.drain(..).map(ask)),
                Some(None) => {}
                None => return false,
            }
        }
        if rest.is_empty() {
            order.learn(fastest);
        }
        // Let the slower calls finish. Canceling a call costs extra frames, and would release its permit while the
        // voter is still handling it.
        if !calls.is_empty() {
            spawn(async move { while calls.next().await.is_some() {} });
        }
        true
    }

    /// Whether `needed` of `nodes` follow this vote. Unlike [`Self::confirmed`], this can ask learners too.
    pub(super) async fn gets_answers_from(
        self,
        nodes: &BTreeSet<NodeId>,
        needed: usize,
        links: &Links,
    ) -> bool {
        let (me, order) = (self.vote.leader_id.voted_for, AskingOrder::default());
        let others = nodes.iter().filter(|node| **node != me);
        let calls: FuturesUnordered<_> = others.map(|it| self.ask(links, &order, *it)).collect();
        let missing = needed.saturating_sub(usize::from(nodes.contains(&me)));
        calls.filter_map(ready).take(missing).count().await == missing
    }

    /// Splits the voters into those to ask first and the rest. If the fastest voters form a quorum together with the
    /// members already known to follow this leader, only they are asked first. Otherwise all voters are.
    fn split(
        &self,
        followers: &BTreeSet<NodeId>,
        fastest: &[NodeId],
    ) -> (Vec<NodeId>, Vec<NodeId>) {
        let configs = self.membership.get_joint_config();
        let voters = self.membership.voter_ids();
        let unknown: BTreeSet<_> = voters.filter(|node| !followers.contains(node)).collect();
        let mut asked = followers.clone();
        for node in fastest.iter().filter(|node| unknown.contains(node)) {
            asked.insert(*node);
            if is_quorum(configs, &asked) {
                return unknown.into_iter().partition(|node| asked.contains(node));
            }
        }
        (unknown.into_iter().collect(), Vec::new())
    }

    /// Asks one voter. Returns its ID if it follows this leader.
    fn ask(
        &self,
        links: &Links,
        order: &AskingOrder,
        node: NodeId,
    ) -> impl Future<Output = Option<NodeId>> + Send + use<> {
        let member = self.membership.get_node(&node);
        let links = member.and_then(|member| links.to(node, member).ok());
        let permit = order.permit_for(node);
        let question = peer::AppendRequest {
            vote: Some(wire::vote_to_proto(&self.vote)),
            only_asks: true,
            // The request has no log position, so the voter can't report a log conflict.
            ..peer::AppendRequest::default()
        };
        let deadline = self.deadline;
        async move {
            let (_permit, links) = (permit?, links?);
            let answer = timeout(deadline, links.call(Lane::Control, question)).await;
            let answer = wire::answer_from_proto(&answer.ok()?.ok()?.into_inner()).ok()?;
            answer.is_ok().then_some(node)
        }
    }
}

/// Remembers which voters to ask first: those that responded first when all were asked.
///
/// Asking more voters than a quorum needs would double the cost. The others are asked only if one of the first rejects
/// the request or doesn't respond within the head start. The voters that respond then are asked first in the next
/// round, so a hung voter delays only one round.
#[derive(Default)]
pub(super) struct AskingOrder {
    inner: Mutex<Order>,
}

#[derive(Default)]
struct Order {
    rounds: u64,
    fastest: Vec<NodeId>,
    /// Limits the outstanding requests to each voter.
    permits: HashMap<NodeId, Arc<Semaphore>>,
}

impl AskingOrder {
    /// The fastest voters, or an empty list if this round should ask all of them.
    fn for_next_round(&self) -> Vec<NodeId> {
        let mut order = self.inner.lock();
        let asks_all = order.rounds.is_multiple_of(ROUNDS_PER_TRIAL);
        order.rounds += 1;
        if asks_all {
            Vec::new()
        } else {
            order.fastest.clone()
        }
    }

    fn learn(&self, fastest: Vec<NodeId>) {
        self.inner.lock().fastest = fastest;
    }

    /// A permit for one more request to this voter, or `None` if it has too many outstanding.
    fn permit_for(&self, node: NodeId) -> Option<OwnedSemaphorePermit> {
        let mut order = self.inner.lock();
        let permits = order.permits.entry(node);
        let permits = permits.or_insert_with(|| Arc::new(Semaphore::new(OUTSTANDING_MAX)));
        permits.clone().try_acquire_owned().ok()
    }
}

/// Whether `nodes` contains a majority of every configuration. A joint configuration has two.
pub(super) fn is_quorum(configs: &[BTreeSet<NodeId>], nodes: &BTreeSet<NodeId>) -> bool {
    configs
        .iter()
        .all(|voters| voters.intersection(nodes).count() > voters.len() / 2)
}

#[cfg(test)]
mod tests;
