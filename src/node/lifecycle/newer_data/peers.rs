//! Finds out which cluster runs at the other members' peer URLs.

use super::own::Files;
use crate::lifecycle::progress::Successor;
use futures_util::StreamExt;
use quorate_archive::succession::{Heir, OwnData};
use quorate_base::config::Config;
use quorate_base::env::Env;
use quorate_base::types::NodeId;
use quorate_proto::peer::InspectResponse;
use quorate_raft::{
    AddressBook, Consensus, LinkTimes, RestoreAttempt, account_in, anonymous_client,
    inspect_history, survey,
};
use quorate_store::history::{History, rules};
use quorate_store::mvcc::Restoration;
use std::time::Duration;
use tokio::time::sleep;

const PAUSE: Duration = Duration::from_secs(1);
const CALL_TIMEOUT: Duration = Duration::from_secs(3);
/// A restore that happened more than this long after this member started doesn't supersede the member. The restored
/// cluster has then merely reused the machine of a dead peer.
const CLOCK_SLACK_MS: u64 = 2000;

#[derive(Clone)]
struct Neighbor {
    node: NodeId,
    incarnation: Option<u64>,
    addresses: Vec<String>,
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
    history: History,
    attempt: Option<RestoreAttempt>,
    given_up: Vec<String>,
    started_ms: u64,
    /// The peers that haven't yet answered as members of this cluster.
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
            history: files.pins.account().committed,
            attempt: files.pins.attempt(),
            given_up: config.keep_own_data.clone(),
            started_ms: env.clock.unix_ms(),
            unconfirmed,
        }
    }

    /// Whether the peer belongs to this member's cluster. A restore by hand can keep all IDs, and data from below
    /// feature level 14 may not show that the history has forked. So this also compares incarnations, because a restore
    /// always creates new data directories.
    fn is_in_own_cluster(
        &self,
        neighbor: &Neighbor,
        seen: &InspectResponse,
        theirs: &History,
    ) -> bool {
        let is_replaced = seen.member_id == neighbor.node
            && neighbor
                .incarnation
                .is_some_and(|it| it != seen.incarnation);
        rules::admits(&self.history, theirs) && !is_replaced
    }

    /// The restore that the peer's cluster began with, if that cluster has replaced this member's.
    fn succeeding_restore(&self, seen: &InspectResponse, theirs: &History) -> Option<Restoration> {
        let mut restoration = Restoration::decode(&seen.restoration)?;
        // An exact repeat of this member's restore has the same ID, so identify it by its attempt's ID instead.
        if self
            .own
            .restoration
            .is_some_and(|own| own.id == restoration.id)
        {
            let attempt = RestoreAttempt::from(seen.restore_attempt.clone()?);
            restoration.id = self
                .attempt
                .as_ref()?
                .is_separate_from(&attempt)
                .then_some(attempt.id)?;
        }
        // If one history descends from the other, that proves their order. Only otherwise rely on the clocks.
        let is_later = !self.history.descends_from(theirs)
            && (theirs.descends_from(&self.history) || self.own.precedes(restoration));
        (is_later && self.own.shares_peers(&seen.restored_peers)).then_some(restoration)
    }

    /// Asks the unconfirmed peers once. A leader counts only in the first round, because later this member may have
    /// helped to elect it.
    pub(super) async fn ask(&mut self, limit: Duration, is_first: bool) -> Round {
        let calls = self.unconfirmed.iter().map(|neighbor| {
            let mut client = anonymous_client(
                self.env.network.clone(),
                neighbor.addresses.clone(),
                self.times,
            );
            (neighbor.clone(), async move {
                client.inspect(inspect_history()).await
            })
        });
        let (mut answers, mut round) = (survey(limit, Vec::from_iter(calls)), Round::Nothing);
        while let Some((neighbor, seen)) = answers.next().await {
            let Some(seen) = seen.answer() else {
                continue;
            };
            let theirs = account_in(&seen).committed;
            if self.is_in_own_cluster(&neighbor, &seen, &theirs) {
                if is_first && seen.leader != 0 {
                    return Round::Led;
                }
                self.unconfirmed.retain(|it| it.node != neighbor.node);
            } else if let Some(restoration) = self.succeeding_restore(&seen, &theirs)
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
