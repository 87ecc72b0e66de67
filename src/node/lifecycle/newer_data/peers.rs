//! Finds out which cluster runs at the other members' peer URLs.

use super::own::Files;
use crate::lifecycle::progress::Successor;
use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use quorate_base::config::Config;
use quorate_base::env::Env;
use quorate_base::types::NodeId;
use quorate_proto::peer::{InspectRequest, InspectResponse};
use quorate_raft::{AddressBook, Consensus, LinkTimes, RestoreAttempt, anonymous_client};
use quorate_store::archive::succession::{Heir, OwnData};
use quorate_store::mvcc::Restoration;
use std::time::Duration;
use tokio::time::{sleep, timeout};

const PAUSE: Duration = Duration::from_secs(1);
const CALL_TIMEOUT: Duration = Duration::from_secs(3);
/// A restore this long after a member's start didn't replace it. Someone has reused a dead member's machine.
const CLOCK_SLACK_MS: u64 = 2000;

#[derive(Clone)]
struct Neighbor {
    node: NodeId,
    incarnation: Option<u64>,
    addresses: Vec<String>,
}

impl Neighbor {
    /// A restore by hand can keep all IDs, but it always creates new data directories.
    fn is_in_own_cluster(&self, own: &OwnData, seen: &InspectResponse) -> bool {
        let is_replaced = seen.member_id == self.node
            && self.incarnation.is_some_and(|it| it != seen.incarnation);
        seen.cluster_id == own.cluster && !is_replaced
    }
}

pub(super) enum Round {
    /// This member's own cluster has a leader.
    Led,
    Superseded(Successor),
    Nothing,
}

pub(super) struct Neighbors {
    env: Env,
    times: LinkTimes,
    own: OwnData,
    attempt: Option<RestoreAttempt>,
    given_up: Vec<String>,
    started_ms: u64,
    /// Those that haven't yet answered as members of this cluster.
    unconfirmed: Vec<Neighbor>,
}

impl Neighbors {
    pub(super) fn new(config: &Config, env: &Env, own: OwnData, files: &Files<'_>) -> Self {
        let (book, store) = (
            AddressBook::new(config.peer_dial.clone()),
            files.machine.store(),
        );
        let mut unconfirmed = Vec::new();
        for (&node, member) in files.membership.nodes() {
            let addresses = book.addresses(&member.peer_urls);
            if node != files.pins.me().node && !addresses.is_empty() {
                let incarnation = store
                    .members()
                    .claim(node)
                    .or_else(|| files.pins.known(node));
                unconfirmed.push(Neighbor {
                    node,
                    incarnation,
                    addresses,
                });
            }
        }
        Self {
            env: env.clone(),
            times: LinkTimes::from_election_timeout(config.election_timeout),
            own,
            attempt: files.pins.attempt(),
            given_up: config.keep_own_data.clone(),
            started_ms: env.clock.unix_ms(),
            unconfirmed,
        }
    }

    /// The ID of the peer's attempt, if it comes from another restore by hand than this member's.
    fn other_attempt(&self, seen: &InspectResponse) -> Option<u64> {
        let theirs = RestoreAttempt::from(seen.restore_attempt.clone()?);
        self.attempt
            .as_ref()?
            .is_separate_from(&theirs)
            .then_some(theirs.id)
    }

    /// An exact repeat of this member's restore has the same ID, so it goes by its attempt's ID instead.
    fn restoration_of(&self, seen: &InspectResponse) -> Option<Restoration> {
        let mut theirs = Restoration::decode(&seen.restoration)?;
        if self.own.restoration.is_some_and(|own| own.id == theirs.id) {
            theirs.id = self.other_attempt(seen)?;
        }
        Some(theirs)
    }

    /// A leader counts only in the first round, because later this member may have helped to elect it.
    pub(super) async fn ask(&mut self, limit: Duration, is_first: bool) -> Round {
        let mut calls = FuturesUnordered::new();
        for neighbor in self.unconfirmed.clone() {
            let mut client = anonymous_client(
                self.env.network.clone(),
                neighbor.addresses.clone(),
                self.times,
            );
            calls.push(async move {
                let seen = timeout(limit, client.inspect(InspectRequest::default())).await;
                Some((neighbor, seen.ok()?.ok()?.into_inner()))
            });
        }
        let mut round = Round::Nothing;
        while let Some(answer) = calls.next().await {
            let Some((neighbor, seen)) = answer else {
                continue;
            };
            if neighbor.is_in_own_cluster(&self.own, &seen) && self.other_attempt(&seen).is_none() {
                if is_first && seen.leader != 0 {
                    return Round::Led;
                }
                self.unconfirmed.retain(|it| it.node != neighbor.node);
            } else if let Some(restoration) = self.restoration_of(&seen)
                && self.own.yields_to(restoration, &seen.restored_peers)
                && (is_first || restoration.at_ms < self.started_ms.saturating_add(CLOCK_SLACK_MS))
                && !self.given_up.contains(&Heir::Restored(restoration).code())
            {
                let peer = Some(format!("the member at {}", neighbor.addresses.join(",")));
                round = Round::Superseded(Successor {
                    heir: Heir::Restored(restoration),
                    peer,
                });
            }
        }
        round
    }

    /// Returns `None` once every other member has answered or been removed.
    pub(super) async fn keep_asking(mut self, consensus: &Consensus) -> Option<Successor> {
        while !self.unconfirmed.is_empty() {
            sleep(PAUSE).await;
            let membership = consensus.status().membership;
            self.unconfirmed
                .retain(|it| membership.get_node(&it.node).is_some());
            if let Round::Superseded(successor) = self.ask(CALL_TIMEOUT, false).await {
                return Some(successor);
            }
        }
        None
    }
}
