//! The tasks that keep a member's availability up to date. They run until they are dropped.

use super::Availability::{CutOff, Relaying, Serving, Starting, Stranded};
use super::health::{DiskState, ElectionTimes, Health, Observation};
use super::symptoms::{Leader, Progress};
use super::verdict::{Verdict, WriteFault};
use super::{AvailabilityWatch, Relayed};
use quorate_base::canary::{Canary, planted};
use quorate_base::config::request_timeout;
use quorate_base::mark::reached;
use quorate_base::types::{NodeId, Position};
use quorate_raft::{DiskSpace, Lane, LeaderHint, Stopwatch};
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;
use tokio::time::{Instant, sleep};

const PROBE_INTERVAL: Duration = Duration::from_millis(500);
/// The longest time between two checks of the member's health.
const CHECK_INTERVAL_MAX: Duration = Duration::from_millis(250);

impl AvailabilityWatch {
    pub(crate) async fn follow(self: Arc<Self>) {
        let interval = (self.replica.consensus.timers().election / 3).min(CHECK_INTERVAL_MAX);
        let (mut health, mut stopwatch) = (Health::default(), Stopwatch::start(interval));
        loop {
            // Each state gets a new probe.
            let (state, mut probe) = (health.verdict().state, pin!(self.probe(None)));
            while health.verdict().state == state {
                health.step(stopwatch.lap(), &self.observe(&health));
                self.publish(health.verdict());
                if self.replica.has_leader() {
                    self.leader_sightings.fetch_add(1, Relaxed);
                }
                if health.verdict().state != state {
                    break;
                }
                tokio::select! {
                    () = self.replica.consensus.ticker().tick(interval) => {}
                    took = &mut probe, if state != Serving => {
                        if !(planted(Canary::StaysCutOff) && state == CutOff) {
                            health.probed(took, &self.observe(&health));
                        }
                        self.publish(health.verdict());
                        probe.set(self.probe(Some(PROBE_INTERVAL)));
                    }
                }
            }
        }
    }

    fn observe(&self, health: &Health) -> Observation {
        let (consensus, me) = (&self.replica.consensus, self.replica.identity.member_id);
        let status = self.replica.raft_status();
        let index = |at: Option<Position>| at.map_or(0, |at| at.index);
        let report_age = health.report_age_max(self.election());
        let led = consensus.peers_with_leader(report_age);
        let meters = self.links.peers();
        let voters = status.voters.iter().copied();
        let candidates = voters.filter(|node| *node != me && health.seeks_detour());
        self.detours.set_candidates(candidates.collect());
        let usable = led.iter().filter(|(node, report)| {
            self.detours.is_open(*node)
                && meters.of(*node).is_reachable()
                && status
                    .leader
                    .is_none_or(|leader| !report.unreachable.contains(&leader))
        });
        Observation {
            leader: match status.leader {
                // Treat a stuck or diverged member as leaderless, because it can't serve clients even with a leader.
                _ if consensus.is_stuck() || self.replica.has_diverged() => Leader::Unknown,
                None => Leader::Unknown,
                Some(leader) if leader == me => Leader::Me,
                Some(_) if self.can_call_leader() => Leader::Connected,
                Some(_) => Leader::OnlyHeard,
            },
            others_have_leader: !led.is_empty(),
            is_in_minority: self.is_in_minority(status.voters.iter()),
            // Pick the peer that has applied the most, because a lagging peer would reject the calls.
            detour: usable
                .max_by_key(|(_, report)| report.applied)
                .map(|(node, _)| *node),
            can_relay: self.reaches_leader(Lane::Relay),
            is_in_membership: status.membership.get_node(&me).is_some(),
            disk: DiskState {
                is_low: consensus.disk_space() != DiskSpace::Enough,
                is_on_standby: self.replica.is_on_standby(),
                write_delay: consensus.log().write_delay(),
            },
            progress: Progress {
                term: status.term,
                last: status.last_log_index.unwrap_or(0),
                committed: index(status.committed),
                cluster_committed: index(status.cluster_committed),
                applied: index(status.applied),
                leader_applied: consensus.leader_applied(),
                arrivals: consensus.arrivals(),
                is_deleting: self.replica.applying_bytes() > 0,
                is_writing: consensus.log().oldest_pending().is_some(),
            },
            election: ElectionTimes {
                configured: consensus.timers().election,
                timeout: self.election(),
                duration: consensus.election_duration(),
            },
        }
    }

    /// Whether too few of these voters respond to make a majority.
    pub(super) fn is_in_minority<'v>(
        &self,
        voters: impl ExactSizeIterator<Item = &'v NodeId>,
    ) -> bool {
        let (me, peers) = (
            self.replica.identity.member_id,
            self.replica.consensus.peers(),
        );
        let responds = |node: &&NodeId| {
            **node == me || peers.of(**node).is_active() || peers.is_responding(**node)
        };
        voters.len() / 2 >= voters.filter(responds).count()
    }

    fn publish(&self, verdict: Verdict) {
        let (from, to) = (self.verdict.borrow().state, verdict.state);
        if from != to && from.has_started() {
            let reason = match to {
                Starting | Stranded | Serving => None,
                Relaying => Some(verdict.relay_cause().to_string()),
                CutOff => Some(
                    verdict
                        .fault
                        .map_or("no leader", WriteFault::text)
                        .to_owned(),
                ),
            };
            match to {
                Relaying => reached("member-relays"),
                CutOff if verdict.is_starved() => reached("member-starved"),
                CutOff => reached("member-cut-off"),
                Starting | Stranded | Serving => {}
            }
            if from == CutOff {
                *self.reconnected.lock() = Some(Instant::now());
            }
            tracing::info!(?from, ?to, reason, "availability changed");
        }
        self.verdict
            .send_if_modified(|before| std::mem::replace(before, verdict) != verdict);
    }

    fn can_call_leader(&self) -> bool {
        self.reaches_leader(Lane::Entries) && self.reaches_leader(Lane::Control)
    }

    fn reaches_leader(&self, lane: Lane) -> bool {
        let LeaderHint::Other(leader, member) = self.replica.leader_watch().hint() else {
            return true;
        };
        self.links
            .to(leader, &member)
            .is_ok_and(|it| it.works(lane))
    }

    /// Returns how long it took to catch up.
    async fn probe(&self, delay: Option<Duration>) -> Duration {
        if let Some(delay) = delay {
            sleep(delay).await;
        }
        let begun = Instant::now();
        self.caught_up().await;
        begun.elapsed()
    }

    /// Returns once a linearizable read has succeeded, which proves that the member can serve.
    async fn caught_up(&self) {
        let (election, replica) = (self.replica.consensus.timers().election, &self.replica);
        let (mut leaders, mut applied) = (replica.leader_watch(), replica.consensus.applied());
        loop {
            applied.mark_unchanged();
            let deadline = Instant::now() + request_timeout(election);
            if !replica.is_on_standby()
                && self.has_leader()
                && self.barrier.wait(deadline).await.is_ok()
                && !replica.is_on_standby()
            {
                return;
            }
            tokio::select! {
                biased;
                () = leaders.changed(election / 10) => {}
                // A new leader is usable only once a majority has answered it. That also commits its first entry, so
                // wake up when an entry is applied.
                Ok(()) = applied.changed() => {}
            }
        }
    }

    pub(crate) async fn test_detours(self: Arc<Self>) {
        self.detours.test().await;
    }

    /// After each relayed response, waits until the local state has caught up with it, and records that.
    pub(crate) async fn cover_relayed(self: Arc<Self>) {
        let mut changes = self.relayed.subscribe();
        let is_behind = |now: &Relayed| now.answers > now.covered;
        while changes.wait_for(is_behind).await.is_ok() {
            let answers = changes.borrow().answers;
            self.caught_up().await;
            self.relayed.send_modify(|now| now.covered = answers);
        }
    }
}
