//! The tasks that keep a member's availability up to date. They run until they are dropped.

use super::Availability::{self, CutOff, Relaying, Serving, Starting, Stranded};
use super::AvailabilityWatch;
use super::Relayed;
use super::symptoms::Symptoms;
use crate::NodeError;
use quorate_base::canary::{Canary, planted};
use quorate_base::config::request_timeout;
use quorate_raft::{DiskSpace, Lane, LeaderHint, Links};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;
use tokio::time::{Instant, sleep};

/// Calls are rejected after this many election timeouts without a leader, in addition to the two that it takes to
/// detect the loss. That is long enough for calls to wait out an ordinary election.
const ELECTIONS_MAX: u32 = 2;
/// A member that lags by more than this relays its calls to the leader. With less lag, calls are merely slow, as on
/// etcd. The limit is low enough that calls which are already waiting can still be relayed before they time out.
const LAG_MAX: Duration = Duration::from_secs(2);
/// At this lag the member also closes its streams, which clients then reopen through the leader.
const STREAM_LAG_MAX: Duration = Duration::from_secs(4);
/// A relaying member serves again only after this many consecutive fast reads, `QUICK_READ_INTERVAL` apart, so that its
/// state doesn't flap.
const QUICK_READS: u32 = 6;
const QUICK_READ_INTERVAL: Duration = Duration::from_millis(500);
/// The longest time between two checks of the member's health.
const CHECK_INTERVAL_MAX: Duration = Duration::from_millis(250);

impl AvailabilityWatch {
    pub(crate) async fn follow(self: Arc<Self>) {
        let interval = (self.replica.consensus.timers().election / 3).min(CHECK_INTERVAL_MAX);
        let mut symptoms = Symptoms::new(interval);
        loop {
            let now = *self.state.borrow();
            let next = tokio::select! {
                next = self.setback(now, &mut symptoms, interval) => next,
                () = self.recovers(now), if now != Serving => Serving,
            };
            if next == Relaying {
                let has_lagged = !self.replica.is_on_standby();
                self.has_lagged.store(has_lagged, Ordering::Relaxed);
            }
            if next == Serving {
                self.stuck.send_replace(None);
                symptoms = Symptoms::new(interval);
            }
            if now.has_started() {
                let reason = match next {
                    Starting | Stranded | Serving => None,
                    Relaying => Some(self.relay_cause().to_string()),
                    CutOff => Some(self.write_fault().unwrap_or("no leader").to_owned()),
                };
                tracing::info!(from = ?now, to = ?next, reason, "availability changed");
            }
            if next != CutOff {
                self.has_relayed.store(next == Relaying, Ordering::Relaxed);
            }
            self.state.send_replace(next);
        }
    }

    /// Waits until a change of leader contact, disk space or lag requires a different availability state, and returns
    /// that state.
    async fn setback(
        &self,
        now: Availability,
        symptoms: &mut Symptoms,
        interval: Duration,
    ) -> Availability {
        let (consensus, me) = (&self.replica.consensus, self.replica.identity.member_id);
        loop {
            let status = self.replica.raft_status();
            // A new member has no data to read, and considers itself a learner.
            let is_new = now == Starting && status.membership.get_node(&me).is_none();
            let hears_leader = status.leader.is_some();
            let has_leader = is_new || (hears_leader && self.can_call_leader());
            symptoms.update(consensus, &status, has_leader);
            let is_lost = symptoms.leaderless >= consensus.election_duration() * ELECTIONS_MAX;
            self.publish(now, symptoms, is_lost && hears_leader);
            // Standby ends when the other members are gone, but the entries that it skipped are still missing then.
            // So it must leave a trace even while there is no leader.
            let is_on_standby = self.replica.is_on_standby();
            self.has_relayed.fetch_or(is_on_standby, Ordering::Relaxed);
            let next = match now {
                Serving if is_on_standby => Relaying,
                _ if is_lost && now.has_started() => CutOff,
                _ if is_lost => Stranded,
                _ if is_new || !has_leader => now,
                _ if is_on_standby => Relaying,
                Serving | Relaying if self.is_starved.load(Ordering::Relaxed) => CutOff,
                Serving if symptoms.lag.waited > self.lag_max() => Relaying,
                // A call can wait for the lag twice. With a slow disk of its own, a member needn't suspect a silent leader.
                Serving
                    if symptoms.lag.waited > LAG_MAX
                        && consensus.log().write_delay() > LAG_MAX / 4 =>
                {
                    Relaying
                }
                Stranded => Starting,
                _ => now,
            };
            if next != now {
                return next;
            }
            sleep(interval).await;
        }
    }

    fn publish(&self, now: Availability, symptoms: &Symptoms, is_disconnected: bool) {
        let request_timeout = request_timeout(self.replica.consensus.timers().election);
        let is_overdue = symptoms.commit.waited > request_timeout;
        self.is_commit_overdue.store(is_overdue, Ordering::Relaxed);
        self.is_disconnected
            .store(is_disconnected, Ordering::Relaxed);
        let is_starved = symptoms.lag.waited > self.lag_max()
            && symptoms.starved > (LAG_MAX / 2).max(self.election())
            && self.replica.consensus.disk_space() == DiskSpace::Enough
            && (now != Relaying || self.relay_cause() == NodeError::Behind);
        self.is_starved.store(is_starved, Ordering::Relaxed);
        let is_left_out = || {
            // Only trust recent reports that other members have a leader. An older one could predate a cluster-wide
            // loss of the leader.
            let within = symptoms
                .leaderless
                .saturating_sub(self.election() * ELECTIONS_MAX);
            !is_disconnected
                && !within.is_zero()
                && self.replica.consensus.others_have_leader(within)
        };
        let stuck = match (now, self.relay_cause()) {
            (Relaying, NodeError::Behind) if symptoms.lag.waited <= STREAM_LAG_MAX => None,
            (Relaying, cause) => Some(cause),
            (CutOff, _) if is_starved || is_left_out() => Some(NodeError::NoQuorum),
            _ => None,
        };
        self.stuck
            .send_if_modified(|before| std::mem::replace(before, stuck) != stuck);
    }

    /// The lag at which this member starts relaying. It is at least three election timeouts, because a follower keeps
    /// reporting a silent leader for two, and that time must not be mistaken for lag.
    fn lag_max(&self) -> Duration {
        LAG_MAX.max(self.replica.consensus.timers().election * 3)
    }

    fn can_call_leader(&self) -> bool {
        // Planted bug: followers go by heartbeats alone too. Otherwise their clients move to the leader, and rarely notice.
        if planted(Canary::UnreachableLeaderStays) {
            return true;
        }
        let LeaderHint::Other(leader, member) = self.replica.leader_watch().hint() else {
            return true;
        };
        let works = |links: &Links, lane| links.to(leader, &member).is_ok_and(|it| it.works(lane));
        works(&self.to_leader.batches, Lane::Entries)
            && works(&self.to_leader.rounds, Lane::Control)
    }

    /// Returns once a member in this state can serve again.
    async fn recovers(&self, now: Availability) {
        self.caught_up().await;
        let mut quick_reads = 0;
        while now == Relaying
            && self.relay_cause() == NodeError::Behind
            && quick_reads < QUICK_READS
            && !self.replica.is_leader()
        {
            sleep(QUICK_READ_INTERVAL).await;
            let begun = Instant::now();
            self.caught_up().await;
            let is_quick = begun.elapsed() < LAG_MAX / 2 + self.election();
            quick_reads = if is_quick { quick_reads + 1 } else { 0 };
        }
    }

    /// Returns once a linearizable read has succeeded, which proves that the member can serve.
    async fn caught_up(&self) {
        let (election, replica) = (self.replica.consensus.timers().election, &self.replica);
        let mut leaders = replica.leader_watch();
        loop {
            let deadline = Instant::now() + request_timeout(election);
            if !replica.is_on_standby()
                && self.has_leader()
                && self.barrier.wait(deadline).await.is_ok()
                && !replica.is_on_standby()
            {
                return;
            }
            leaders.changed(election / 10).await;
        }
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
