//! The first start after a restore by hand. The operator has declared the old cluster lost, so a majority is enough.
//!
//! The members poll each other until they have an [`agreement`] on an attempt (`raft/peer/identity/attempt.rs`).

mod agreement;

use super::bootstrap::NO_LEADER;
use super::first_calls::{check_origin, longer, reason};
use super::join::claim_late;
use super::progress::Progress;
use agreement::{Standing, Standings, Step};
use anyhow::bail;
use futures_util::future::join_all;
use parking_lot::Mutex;
use quorate_base::env::Randomness;
use quorate_base::types::{HexId, NodeId};
use quorate_proto::peer;
use quorate_raft::{Links, MemberNode, Pins, RestoreAttempt, is_removal_error};
use std::collections::BTreeMap;
use std::time::Duration;
use tokio::time::{Instant, sleep, timeout};

const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// What the last call to another initial member has shown.
#[derive(Clone)]
enum Peer {
    SameBackup(Standing),
    /// It has the same data, but from a restore that needs every member, or it runs an older release.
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
                    Peer::SameBackup(standing) => drop(all.insert(*node, standing.clone())),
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
            if matches!(peer, Peer::SameBackup(it) if it.has_joined) {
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
                    let advice = match why.contains("already been bootstrapped") {
                        true => {
                            "; most members still run with other data, so restore them too, or replace this member"
                        }
                        false => "",
                    };
                    bail!("{why}{advice}");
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

    /// Runs until it is dropped. Each member has its own loop, so that a silent one doesn't age the others' answers.
    async fn poll(&self, node: NodeId, peers: &Mutex<Peers>) {
        let mut time_limit = self.time_limit;
        peers
            .lock()
            .insert(node, Peer::Absent("not contacted yet".to_owned()));
        loop {
            let peer = match timeout(time_limit, self.ask(node)).await {
                Ok(Ok(peer)) => peer,
                Ok(Err(status)) => Peer::Absent(reason(&status)),
                Err(_) => {
                    time_limit = longer(time_limit);
                    Peer::Absent("no response".to_owned())
                }
            };
            peers.lock().insert(node, peer);
            sleep(POLL_INTERVAL).await;
        }
    }

    async fn ask(&self, node: NodeId) -> Result<Peer, tonic::Status> {
        let (me, mut client) = (
            self.pins.me(),
            self.links.to(node, &self.members[&node])?.control,
        );
        let unless_different = |origin, peer| match check_origin(node, origin, self.pins.origin()) {
            Ok(()) => peer,
            Err(error) => Peer::Refuses(error.to_string()),
        };
        match client
            .restore_status(peer::RestoreStatusRequest {})
            .await
            .map(tonic::Response::into_inner)
        {
            Ok(it)
                if (it.cluster_id, it.member_id) == (me.cluster, node)
                    && (it.is_undecided || it.attempt.is_some()) =>
            {
                return Ok(unless_different(it.origin, Peer::SameBackup(standing(it))));
            }
            Err(status) if status.code() != tonic::Code::Unimplemented => return Err(status),
            _ => {}
        }
        match client.hello(peer::HelloRequest {}).await {
            Ok(hello) if hello.get_ref().has_joined_restore => {
                Ok(Peer::Absent("it has just joined".to_owned()))
            }
            Ok(hello) => Ok(unless_different(hello.get_ref().origin, Peer::NeedsAll)),
            Err(status)
                if is_removal_error(&status)
                    || status.message().contains("already been bootstrapped") =>
            {
                Ok(Peer::Refuses(status.message().to_owned()))
            }
            Err(status) => Err(status),
        }
    }
}

fn standing(status: peer::RestoreStatusResponse) -> Standing {
    Standing {
        incarnation: status.incarnation,
        attempt: status.attempt.map(Into::into),
        has_joined: !status.is_undecided,
    }
}
