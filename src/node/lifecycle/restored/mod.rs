//! The first start after a restore by hand. The operator has declared the old cluster lost, so a majority is enough.
//!
//! The members poll each other until they have an [`agreement`] on an attempt (`raft/peer/identity/attempt.rs`).

mod agreement;

use super::bootstrap::NO_LEADER;
use super::first_calls::{check_origin, longer};
use super::join::claim_late;
use super::newer_data::keep_own_setting;
use super::progress::Progress;
use agreement::{Standing, Standings, Step};
use anyhow::bail;
use futures_util::future::join_all;
use parking_lot::Mutex;
use quorate_base::config::Config;
use quorate_base::env::Randomness;
use quorate_base::types::{HexId, NodeId};
use quorate_proto::peer;
use quorate_raft::{
    Links, MemberNode, Pins, Rejection, RestoreAttempt, Seen, account_in, ask, inspect_history,
};
use quorate_store::history::{Fork, rules};
use std::collections::BTreeMap;
use std::time::Duration;
use tokio::time::{Instant, sleep};

const POLL_INTERVAL: Duration = Duration::from_millis(50);
const STILL_RUNNING: &str =
    "; it still runs with other data, so restore it too, or replace this member";

/// What the last call to another initial member has shown.
#[derive(Clone)]
enum Peer {
    /// It has restored the same backup. The fork describes any writes that it has from after the restore.
    SameBackup(Standing, Option<Box<Fork>>),
    /// It has the same data, but from another kind of restore, whose first start needs all members and not just a
    /// majority.
    NeedsAll,
    /// It can't form a cluster with this directory, for this reason.
    Refuses(String),
    Absent(String),
}

type Peers = BTreeMap<NodeId, Peer>;

pub(super) struct FirstStart<'a> {
    pub(super) members: &'a BTreeMap<NodeId, MemberNode>,
    pub(super) links: &'a Links,
    pub(super) pins: &'a Pins,
    pub(super) randomness: &'a dyn Randomness,
    pub(super) progress: &'a Progress,
    pub(super) time_limit: Duration,
    pub(super) config: &'a Config,
}

impl FirstStart<'_> {
    /// Returns when this member joins an attempt, or learns that this restore needs every member. Fails if at least half
    /// of the members reject it.
    pub(super) async fn run(&self) -> anyhow::Result<()> {
        let peers = Mutex::new(Peers::new());
        let others = self.members.keys().filter(|it| **it != self.pins.me().node);
        let polls = join_all(others.map(|node| self.poll(*node, &peers)));
        tokio::select! {
            biased;
            agreed = self.agree(&peers) => agreed?,
            _ = polls => {}
        }
        self.pins.set_may_found(false);
        Ok(())
    }

    async fn agree(&self, peers: &Mutex<Peers>) -> anyhow::Result<()> {
        let (me, size, mut since) = (self.pins.me().node, self.members.len(), Instant::now());
        while self.pins.attempt().is_none() {
            sleep(POLL_INTERVAL).await;
            let mut peers = peers.lock().clone();
            let mut all = Standings::from([(me, standing(self.pins.restore_status()))]);
            for (node, peer) in &peers {
                match peer {
                    Peer::SameBackup(standing, _) => drop(all.insert(*node, standing.clone())),
                    Peer::NeedsAll => return Ok(()),
                    Peer::Refuses(_) | Peer::Absent(_) => {}
                }
            }
            let has_majority = all.values().filter(|it| !it.has_joined).count() > size / 2;
            match agreement::decide(me, &all, size, since.elapsed()) {
                Step::Propose { round, founders } => {
                    self.pins.support(self.proposal(round, founders)).await?;
                }
                Step::Support(attempt) => self.pins.support(attempt).await?,
                Step::Join(attempt) => self.pins.join(attempt).await?,
                Step::AwaitChoice(node) => {
                    if let Some(Peer::SameBackup(_, Some(fork))) = peers.get(&node) {
                        self.report_choice(node, fork);
                    }
                }
                Step::Wait if has_majority => continue,
                Step::Wait if self.claim(&mut peers).await => {}
                Step::Wait => self.report(&peers)?,
            }
            since = Instant::now();
        }
        let attempt = HexId(self.pins.attempt().map_or(0, |it| it.id));
        tracing::info!(%attempt, "joined the restored cluster");
        Ok(())
    }

    fn proposal(&self, round: u64, founders: BTreeMap<NodeId, u64>) -> RestoreAttempt {
        RestoreAttempt {
            round,
            id: self.randomness.next_u64().max(1),
            origin: self.pins.origin(),
            members: self
                .members
                .keys()
                .map(|node| (*node, 0))
                .chain(founders)
                .collect(),
        }
    }

    /// Tries to join as a latecomer. Notes the reasons for a failure in `peers`.
    async fn claim(&self, peers: &mut Peers) -> bool {
        for (node, peer) in peers {
            if matches!(peer, Peer::SameBackup(it, _) if it.has_joined) {
                *peer = match claim_late(
                    (*node, &self.members[node]),
                    self.links,
                    self.pins,
                    self.time_limit,
                )
                .await
                {
                    Ok(true) => return true,
                    Ok(false) => Peer::Absent(NO_LEADER.to_owned()),
                    Err(error) => Peer::Refuses(format!("{error:#}")),
                };
            }
        }
        false
    }

    fn report(&self, peers: &Peers) -> anyhow::Result<()> {
        let (size, mut refusals, mut missing) = (self.members.len(), 0, Vec::new());
        for (node, peer) in peers {
            if let Peer::Refuses(why) | Peer::Absent(why) = peer {
                refusals += usize::from(matches!(peer, Peer::Refuses(_)));
                if size - refusals <= size / 2 {
                    bail!("{why}");
                }
                let member = &self.members[node];
                missing.push(format!(
                    "{} at {} ({why})",
                    member.name,
                    member.peer_urls.join(",")
                ));
            }
        }
        self.progress.set_stage(&format!(
            "first start: {} of {size} members must restore this backup; waiting for {}",
            size / 2 + 1,
            missing.join(", ")
        ));
        Ok(())
    }

    /// Runs until it is dropped. Each member has its own loop, so that a silent member doesn't delay the polls of the
    /// rest.
    async fn poll(&self, node: NodeId, peers: &Mutex<Peers>) {
        let mut time_limit = self.time_limit;
        peers
            .lock()
            .insert(node, Peer::Absent("not contacted yet".to_owned()));
        loop {
            let peer = self
                .ask(node, &mut time_limit)
                .await
                .unwrap_or_else(Peer::Absent);
            // Keep the last answer of a member with newer writes, because they still exist while it is down.
            let is_absent = matches!(peer, Peer::Absent(_));
            if !is_absent || !matches!(peers.lock().get(&node), Some(Peer::SameBackup(_, Some(_))))
            {
                peers.lock().insert(node, peer);
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    /// Polls one member. The error says why it is absent. A timeout increases `time_limit`.
    async fn ask(&self, node: NodeId, time_limit: &mut Duration) -> Result<Peer, String> {
        let (me, limit) = (self.pins.me(), *time_limit);
        let links = self.links.to(node, &self.members[&node]);
        let mut client = links.map_err(|error| error.to_string())?.control;
        let unless_different = |origin, peer| match check_origin(node, origin, self.pins.origin()) {
            Ok(()) => peer,
            Err(error) => Peer::Refuses(error.to_string()),
        };
        match ask(limit, client.restore_status(peer::RestoreStatusRequest {})).await {
            Seen::Answered(it)
                if (it.cluster_id, it.member_id) == (me.cluster, node)
                    && (it.is_undecided || it.attempt.is_some()) =>
            {
                let mut newer = None;
                if !it.is_undecided {
                    let seen = ask(limit, client.inspect(inspect_history())).await;
                    newer = self.newer_writes(&seen.into_result()?);
                }
                let (origin, has_writes) = (it.origin, newer.is_some());
                return Ok(unless_different(
                    origin,
                    Peer::SameBackup(
                        Standing {
                            has_writes,
                            ..standing(it)
                        },
                        newer,
                    ),
                ));
            }
            Seen::Answered(_) => {}
            Seen::Rejected(_, why) | Seen::Failed(why) => return Err(why),
            Seen::Late(_) => {
                *time_limit = longer(limit);
                return Err("no response".to_owned());
            }
        }
        match ask(limit, client.hello(peer::HelloRequest::default())).await {
            Seen::Answered(hello) if hello.has_joined_restore => {
                Err("it has just joined".to_owned())
            }
            Seen::Rejected(Rejection::Removed, why) => Ok(Peer::Refuses(why)),
            Seen::Rejected(Rejection::Bootstrapped, why) => {
                Ok(Peer::Refuses(format!("{why}{STILL_RUNNING}")))
            }
            seen => Ok(unless_different(seen.into_result()?.origin, Peer::NeedsAll)),
        }
    }

    /// What the peer has written since this restore, unless the operator has agreed to lose those writes with
    /// `--keep-own-data`.
    fn newer_writes(&self, seen: &peer::InspectResponse) -> Option<Box<Fork>> {
        let (own, theirs) = (self.pins.account().logged, account_in(seen).committed);
        let fork = Box::new(Fork::between(&own, &theirs));
        let is_given_up = self.config.keep_own_data.contains(&fork.theirs.code());
        (rules::would_drop(&own, &theirs) && !is_given_up).then_some(fork)
    }

    fn report_choice(&self, node: NodeId, fork: &Fork) {
        let member = &self.members[&node];
        self.progress.set_stage(&format!(
            "first start: {name} has writes from after this same restore, and a new cluster would lose them: {}. To keep them, stop \
             the restored members, start {name} with --force-new-cluster, and add the others again with empty data directories. \
             To lose them, add {} on the restored members",
            fork.explain("this member", &format!("{} at {}", member.name, member.peer_urls.join(","))),
            keep_own_setting(self.config, fork.theirs.code()),
            name = member.name
        ));
    }
}

fn standing(status: peer::RestoreStatusResponse) -> Standing {
    Standing {
        incarnation: status.incarnation,
        attempt: status.attempt.map(Into::into),
        has_joined: !status.is_undecided,
        has_writes: false,
    }
}
