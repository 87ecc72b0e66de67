//! Asks the voters whether they still follow this leader: what makes a read linearizable.
//!
//! openraft can confirm leadership itself, but it may count an answer as newer than it is. An
//! answer to an append of entries also acknowledges every later commit notice without entries (its
//! queue of requests in flight is drained by log position), as if the answer had been given after
//! the notice was sent. A follower that answered and then voted for another member could thus
//! confirm a read that began after both. openraft 0.10.2 fixes this.
//!
//! Here every answer belongs to its question. The question carries the leader's vote, and a voter
//! that has granted a higher one says so.

use crate::proto::peer;
use crate::raft::peer::links::Links;
use crate::raft::type_config::{Membership, Vote};
use crate::raft::wire;
use crate::types::NodeId;
use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use parking_lot::Mutex;
use std::collections::{BTreeSet, HashMap};
use std::future::Future;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::{sleep, timeout};

/// Every so many rounds all voters are asked at once, to find out which ones are the quickest now.
const ROUNDS_PER_TRIAL: u64 = 64;
/// Questions that a voter may leave unanswered before it is asked no more.
const UNANSWERED_MAX: usize = 256;

/// One question to the voters.
pub(super) struct QuorumRound {
    /// The vote under which this member leads.
    pub vote: Vote,
    pub membership: Membership,
    /// The member that wants to read, if it follows this vote. It said so after its read began.
    pub asker: Option<NodeId>,
    /// How long the first voters have to answer before the others are asked.
    pub head_start: Duration,
    /// Of each call.
    pub deadline: Duration,
}

impl QuorumRound {
    /// Whether a quorum of every configuration in force follows this vote. All are asked after this
    /// call begins.
    pub(super) async fn confirmed(self, links: &Links, order: &AskingOrder) -> bool {
        let me = self.vote.leader_id.voted_for;
        let configs = self.membership.get_joint_config();
        let mut followers: BTreeSet<_> = self.asker.into_iter().chain([me]).collect();
        if is_quorum(configs, &followers) {
            return true;
        }
        let (first, mut rest) = self.split(&followers, &order.of_next_round());
        let ask = |node| self.ask(links, order, node);
        let mut calls: FuturesUnordered<_> = first.into_iter().map(ask).collect();
        let mut head_start = std::pin::pin!(sleep(self.head_start));
        let mut quickest = Vec::new();
        loop {
            let answer = tokio::select! {
                answer = calls.next() => answer,
                () = &mut head_start, if !rest.is_empty() => Some(None),
            };
            match answer {
                Some(Some(node)) => {
                    quickest.push(node);
                    followers.insert(node);
                    if is_quorum(configs, &followers) {
                        break;
                    }
                }
                // One of the first voters is silent or does not follow: ask the others too.
                _ if !rest.is_empty() => calls.extend(rest.drain(..).map(ask)),
                Some(None) => {}
                None => return false,
            }
        }
        if rest.is_empty() {
            order.learn(quickest);
        }
        // The slower ones may finish. HTTP/2 takes an answer to a call that was given up for a fault of the
        // other end, and after a thousand of them it ends the connection, heartbeats and all.
        if !calls.is_empty() {
            tokio::spawn(async move { while calls.next().await.is_some() {} });
        }
        true
    }

    /// Splits the voters into those to ask at once and the rest. The quickest few are enough if
    /// they make a quorum together with the known followers; otherwise all are asked at once.
    fn split(
        &self,
        followers: &BTreeSet<NodeId>,
        quickest: &[NodeId],
    ) -> (Vec<NodeId>, Vec<NodeId>) {
        let configs = self.membership.get_joint_config();
        let voters = self.membership.voter_ids();
        let unknown: BTreeSet<_> = voters.filter(|node| !followers.contains(node)).collect();
        let mut asked = followers.clone();
        for node in quickest.iter().filter(|node| unknown.contains(node)) {
            asked.insert(*node);
            if is_quorum(configs, &asked) {
                return unknown.into_iter().partition(|node| asked.contains(node));
            }
        }
        (unknown.into_iter().collect(), Vec::new())
    }

    /// Asks one voter. Returns it if it follows.
    fn ask(
        &self,
        links: &Links,
        order: &AskingOrder,
        node: NodeId,
    ) -> impl Future<Output = Option<NodeId>> + Send + use<> {
        let member = self.membership.get_node(&node);
        let client = member.and_then(|member| Some(links.to(node, member).ok()?.control));
        let place = order.place_for(node);
        let question = peer::AppendRequest {
            vote: Some(wire::vote_to_proto(&self.vote)),
            only_asks: true,
            // No log position, so there can be no conflict.
            ..peer::AppendRequest::default()
        };
        let deadline = self.deadline;
        async move {
            let (_place, mut client) = (place?, client?);
            let answer = timeout(deadline, client.heartbeat(question)).await;
            let answer = wire::answer_from_proto(answer.ok()?.ok()?.into_inner()).ok()?;
            answer.is_ok().then_some(node)
        }
    }
}

/// Which voters a round asks first: those that answered first when all were asked.
///
/// Asking more voters than a quorum needs would double the cost. The others are asked only when one
/// of the first is silent for the head start or does not follow. The voters that answer then are
/// the first of the next round, so a voter that hangs delays one round only.
#[derive(Default)]
pub(super) struct AskingOrder {
    inner: Mutex<Order>,
}

#[derive(Default)]
struct Order {
    rounds: u64,
    quickest: Vec<NodeId>,
    /// Places for unanswered questions.
    places: HashMap<NodeId, Arc<Semaphore>>,
}

impl AskingOrder {
    /// The quickest voters; none if the round is to ask all of them.
    fn of_next_round(&self) -> Vec<NodeId> {
        let mut order = self.inner.lock();
        let asks_all = order.rounds.is_multiple_of(ROUNDS_PER_TRIAL);
        order.rounds += 1;
        if asks_all {
            Vec::new()
        } else {
            order.quickest.clone()
        }
    }

    fn learn(&self, quickest: Vec<NodeId>) {
        self.inner.lock().quickest = quickest;
    }

    /// For one more question to this voter; none if it answers nothing.
    fn place_for(&self, node: NodeId) -> Option<OwnedSemaphorePermit> {
        let mut order = self.inner.lock();
        let places = order.places.entry(node);
        let places = places.or_insert_with(|| Arc::new(Semaphore::new(UNANSWERED_MAX)));
        places.clone().try_acquire_owned().ok()
    }
}

/// Whether `nodes` holds a majority of every configuration (two while voters change).
fn is_quorum(configs: &[BTreeSet<NodeId>], nodes: &BTreeSet<NodeId>) -> bool {
    configs
        .iter()
        .all(|voters| voters.intersection(nodes).count() > voters.len() / 2)
}

#[cfg(test)]
mod tests;
