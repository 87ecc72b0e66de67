//! The check and the tasks that keep a member's availability up to date. The tasks run until they are dropped.

use super::Availability::{self, CutOff, Relaying, Serving, Starting, Stranded};
use super::health::{DiskState, ElectionTimes, Health, Observation};
use super::symptoms::{Leader, Progress};
use super::verdict::{Verdict, WriteFault};
use super::{AvailabilityWatch, Relayed};
use crate::schedule::{Check, Facts};
use quorate_base::canary::{Canary, planted};
use quorate_base::config::request_timeout;
use quorate_base::mark::reached;
use quorate_base::types::{NodeId, Position};
use quorate_raft::{DiskSpace, Lane, LeaderHint, Status};
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{Instant, sleep};

const PROBE_INTERVAL: Duration = Duration::from_millis(500);

impl Check for &AvailabilityWatch {
    async fn check(&mut self, facts: &Facts) {
        self.step(&mut self.health.lock(), facts.passed, &facts.status);
        let lacks_leader = facts.status.leader.is_none() && self.detour().is_none();
        self.lacks_leader
            .send_if_modified(|it| std::mem::replace(it, lacks_leader) != lacks_leader);
    }

    fn patience(&self) -> Duration {
        match self.health.lock().is_calm() {
            true => Duration::MAX,
            false => Duration::ZERO,
        }
    }
}

impl AvailabilityWatch {
    /// A new state can lead to another at once.
    fn step(&self, health: &mut Health, mut passed: Duration, status: &Status) {
        let mut state = None;
        while state.replace(health.verdict().state) != state {
            health.step(std::mem::take(&mut passed), &self.observe(health, status));
            self.publish(health.verdict());
        }
    }

    /// Probes while this member doesn't serve. Each state gets a new probe.
    pub(crate) async fn probe_until_serving(self: Arc<Self>) {
        loop {
            let state = self.becomes(|it| it != Serving).await;
            tokio::select! {
                biased;
                _ = self.becomes(|it| it != state) => {}
                () = self.keep_probing(state) => {}
            }
        }
    }

    async fn keep_probing(&self, state: Availability) {
        loop {
            let begun = Instant::now();
            self.caught_up().await;
            if !(planted(Canary::StaysCutOff) && state == CutOff) {
                let (mut health, status) = (self.health.lock(), self.replica.raft_status());
                let seen = self.observe(&health, &status);
                health.probed(begun.elapsed(), &seen);
                self.publish(health.verdict());
                self.step(&mut health, Duration::ZERO, &status);
            }
            sleep(PROBE_INTERVAL).await;
        }
    }

    fn observe(&self, health: &Health, status: &Status) -> Observation {
        let (consensus, me) = (&self.replica.consensus, self.replica.identity.member_id);
        let index = |at: Option<Position>| at.map_or(0, |at| at.index);
        let report_age = health.report_age_max(self.election());
        let led = consensus.peers_with_leader(report_age);
        let meters = self.links.peers();
        let voters = status.voters.iter().copied();
        let needs_tests = health.seeks_detour() || self.replica.is_on_standby();
        let candidates = voters.filter(|node| *node != me && needs_tests);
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
