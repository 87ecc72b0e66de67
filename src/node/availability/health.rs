//! The rules that turn observations into a [`Verdict`]. They read no clock and do no I/O.

use super::symptoms::{Leader, Progress, Symptoms};
use super::verdict::Availability::{self, CutOff, Relaying, Serving, Starting, Stranded};
use super::verdict::{Verdict, WriteFault};
use crate::NodeError;
use quorate_base::config::request_timeout;
use quorate_base::types::NodeId;
use quorate_raft::HUNG_AFTER;
use std::time::Duration;

/// A member is cut off once it has known for this many election timeouts that it has no leader. That is long enough for
/// calls to wait out an ordinary election.
///
/// Detecting the loss of the leader takes two more timeouts, which come before these.
const ELECTIONS_MAX: u32 = 2;
/// The same limit for a member that can't reach a majority. It is lower because there is no election to wait for. Also,
/// if the leader is in the same minority, its heartbeats have already hidden the loss for one more timeout.
const ELECTIONS_MAX_IN_MINORITY: u32 = 1;
/// A member that lags by more than this relays its calls to the leader. With less lag, calls are merely slow, as on
/// etcd. The limit is low enough that calls which are already waiting can still be relayed before they time out.
const LAG_MAX: Duration = Duration::from_secs(2);
/// A member that receives no entries at all is cut off sooner, because it can't answer the calls that it takes meanwhile.
const STARVED_LAG_MAX: Duration = Duration::from_millis(1500);
/// At this lag the member also closes its streams, which clients then reopen through the leader.
const STREAM_LAG_MAX: Duration = Duration::from_secs(4);
/// After its first successful probe, a member that lagged needs this many quick ones in a row, so that its state doesn't
/// flap.
const QUICK_PROBES: u32 = 6;

#[derive(Clone, Copy)]
pub(super) struct Observation {
    pub(super) leader: Leader,
    /// Whether a peer has reported a leader within [`Health::report_age_max`].
    pub(super) others_have_leader: bool,
    /// Whether too few voters respond to make a majority with this member.
    pub(super) is_in_minority: bool,
    /// A voter that has reported a leader, and to which all connections work, even for large calls.
    pub(super) detour: Option<NodeId>,
    /// Whether the connection that relays calls to the leader works.
    pub(super) can_relay: bool,
    pub(super) is_in_membership: bool,
    pub(super) disk: DiskState,
    pub(super) progress: Progress,
    pub(super) election: ElectionTimes,
}

#[derive(Clone, Copy, Default)]
pub(super) struct DiskState {
    pub(super) is_low: bool,
    pub(super) is_on_standby: bool,
    pub(super) write_delay: Duration,
}

#[derive(Clone, Copy)]
pub(super) struct ElectionTimes {
    pub(super) configured: Duration,
    /// The election timeout in effect, which slow links increase.
    pub(super) timeout: Duration,
    /// How long an election can take with the current links and disks.
    pub(super) duration: Duration,
}

#[derive(Default)]
pub(super) struct Health {
    verdict: Verdict,
    symptoms: Symptoms,
    /// Whether the member has given up waiting for a leader that it can call. This stays set until it has such a
    /// leader.
    ///
    /// The wait's limit grows with every slow write or round trip. If this were recomputed at each step, it could turn
    /// false again, and the member would drop a working detour.
    is_lost: bool,
    /// Whether the member has found a detour since `is_lost` was set.
    has_found_detour: bool,
    /// Whether the leader's entries don't arrive. The verdict may name another fault instead.
    is_starved: bool,
    /// `None` until a probe succeeds in the current state.
    quick_probes: Option<u32>,
}

impl Health {
    pub(super) fn verdict(&self) -> Verdict {
        self.verdict
    }

    /// Whether the member serves, and has no symptom whose duration must be measured.
    pub(super) fn is_calm(&self) -> bool {
        self.verdict.state == Serving && self.symptoms.are_absent()
    }

    /// The maximum age of a peer's report that it has a leader. An older report could predate a cluster-wide loss of
    /// the leader.
    pub(super) fn report_age_max(&self, election_timeout: Duration) -> Duration {
        match self.symptoms.leaderless {
            _ if self.is_starved => Duration::MAX,
            // The report was recent enough when the detour was chosen. The age limit below shrinks when the election
            // timeout grows, and that must not invalidate the detour.
            _ if self.is_lost && self.has_found_detour => Duration::MAX,
            Duration::ZERO if self.seeks_detour() => Duration::MAX,
            leaderless => leaderless.saturating_sub(election_timeout * ELECTIONS_MAX),
        }
    }

    /// Whether a detour may be needed soon. Testing the peers early saves a round trip then.
    pub(super) fn seeks_detour(&self) -> bool {
        !self.symptoms.leaderless.is_zero()
            || self.verdict.is_starved()
            || (self.verdict.state == Relaying && self.symptoms.starved > LAG_MAX / 2)
    }

    /// Updates the verdict from `seen`. `elapsed` is the time since the previous step, excluding process pauses.
    /// Entering `Serving` normally takes a successful [probe](Self::probed). This method enters it only during a huge
    /// delete.
    pub(super) fn step(&mut self, elapsed: Duration, seen: &Observation) {
        let (now, is_on_standby) = (self.verdict.state, seen.disk.is_on_standby);
        // Treat a member that is still joining as connected, so that it doesn't become `Stranded`. That state allows
        // reads, but this member has no data yet, and considers itself a learner.
        let is_new = now == Starting && !seen.is_in_membership;
        let leader = match is_new {
            true => Leader::Connected,
            false => seen.leader,
        };
        self.symptoms.update(elapsed, &seen.progress, leader);
        if seen.disk.is_low || is_on_standby {
            self.symptoms.starved = Duration::ZERO;
        }
        // Use the lower limit only after the start. Until then, the member may seem to be in a minority just because it
        // hasn't probed its peers yet.
        let elections = match seen.is_in_minority && now.has_started() {
            true => ELECTIONS_MAX_IN_MINORITY,
            false => ELECTIONS_MAX,
        };
        let is_lost = (self.is_lost && !leader.takes_calls())
            || self.symptoms.leaderless >= seen.election.duration * elections;
        self.has_found_detour &= self.is_lost;
        self.is_lost = is_lost;
        if is_lost && leader == Leader::Unknown {
            (self.symptoms.lag, self.symptoms.starved) = Default::default();
        }
        self.is_starved = self.starves(seen);
        self.verdict.fault = self.fault(seen, is_lost);
        self.verdict.stuck = self.stuck(seen);
        // Set `has_relayed` on standby even while there is no leader to relay to. Standby ends when the other members
        // are gone, but this member then still lacks the entries that it skipped.
        self.verdict.has_relayed |= is_on_standby;
        let lag = self.symptoms.lag.waited;
        let next = match now {
            Serving if is_on_standby => Relaying,
            _ if is_lost && now.has_started() => CutOff,
            _ if is_lost => Stranded,
            Serving | Relaying if self.is_starved => CutOff,
            _ if is_new || !leader.takes_calls() => now,
            _ if is_on_standby => Relaying,
            Serving | Relaying | CutOff if self.shares_long_delete(seen) => Serving,
            Serving if lag > LAG_MAX.max(silence_max(seen)) => Relaying,
            // Relay without waiting for `silence_max` if this member's own disk is slow, because that rules out a
            // silent leader as the cause of the lag. Relaying early matters because one call can wait for the lag
            // twice.
            Serving if lag > LAG_MAX && seen.disk.write_delay > LAG_MAX / 4 => Relaying,
            // Relay earlier still if the disk hangs. If this member was replaced as leader for that reason, its calls
            // have already waited for seconds.
            Serving if lag > LAG_MAX / 4 && seen.disk.write_delay > HUNG_AFTER => Relaying,
            Stranded => Starting,
            _ => now,
        };
        if next != now {
            self.enter(next, seen);
        }
        let is_blocked = is_lost || (self.verdict.is_starved() && !is_new);
        let needs_detour = is_blocked && !matches!(next, Serving | Relaying);
        self.verdict.detour = seen.detour.filter(|_| needs_detour);
        self.verdict.has_detoured |= self.verdict.detour.is_some();
        self.has_found_detour |= self.verdict.detour.is_some();
    }

    /// Records that a linearizable read has succeeded. The read must have begun in the current state, because an older
    /// one could end an outage that began after it.
    pub(super) fn probed(&mut self, took: Duration, seen: &Observation) {
        // Writes use a separate connection to the leader, which can recover later than the one for reads. Keep the
        // detour until it does.
        if seen.leader == Leader::OnlyHeard && self.verdict.detour.is_some() {
            return;
        }
        let quick_probes = match self.quick_probes {
            Some(count) if took < LAG_MAX / 2 + seen.election.timeout => count + 1,
            _ => 0,
        };
        self.quick_probes = Some(quick_probes);
        let could_flap = self.relay_cause(seen) == Some(NodeError::Behind);
        if !could_flap || quick_probes >= QUICK_PROBES || seen.leader == Leader::Me {
            self.enter(Serving, seen);
        }
    }

    /// Whether this member is applying a huge delete that the leader hasn't finished either. No probe can succeed until
    /// the delete ends, so such a member counts as serving without one. If it had to wait for a probe, a slow election
    /// during the delete would leave every member unready, and none would renew leases.
    fn shares_long_delete(&self, seen: &Observation) -> bool {
        let is_level =
            seen.leader == Leader::Me || seen.progress.applied >= seen.progress.leader_applied;
        is_level
            && self.verdict.fault.is_none()
            && self.symptoms.delete.waited > seen.election.timeout
    }

    fn enter(&mut self, next: Availability, seen: &Observation) {
        match next {
            Relaying => self.verdict.has_lagged = !seen.disk.is_on_standby,
            Serving => {
                (self.verdict.stuck, self.verdict.fault, self.symptoms) = Default::default();
                (self.verdict.has_detoured, self.is_lost, self.is_starved) = Default::default();
            }
            Starting | Stranded | CutOff => {}
        }
        if next != CutOff {
            self.verdict.has_relayed = next == Relaying;
        }
        (self.verdict.state, self.verdict.detour, self.quick_probes) = (next, None, None);
    }

    fn relay_cause(&self, seen: &Observation) -> Option<NodeError> {
        let current = self.verdict.with_standby(seen.disk.is_on_standby);
        (self.verdict.state == Relaying).then(|| current.relay_cause())
    }

    fn starves(&self, seen: &Observation) -> bool {
        // A member that relays because its disk was full may get no entries just because the leader is slow to send a
        // snapshot. So it counts as starved only after `LAG_MAX`, and only if it has a detour or its relayed calls get
        // lost too.
        let loses_calls = seen.leader == Leader::Connected && !seen.can_relay;
        let keeps_relaying = self.relay_cause(seen) == Some(NodeError::DiskFull)
            && (self.symptoms.starved <= LAG_MAX || (seen.detour.is_none() && !loses_calls));
        // Slow links increase the election timeout. That may delay the detection of starvation, but must not undo it.
        // So once the member is starved, compare with the configured timeout.
        let timeout = match self.is_starved {
            true => seen.election.configured,
            false => seen.election.timeout,
        };
        self.symptoms.lag.waited > STARVED_LAG_MAX.max(silence_max(seen))
            && self.symptoms.starved > (LAG_MAX / 2).max(timeout)
            && !keeps_relaying
    }

    fn fault(&self, seen: &Observation, is_lost: bool) -> Option<WriteFault> {
        if is_lost && seen.leader == Leader::OnlyHeard {
            Some(WriteFault::Disconnected)
        } else if self.is_starved {
            Some(WriteFault::Starved)
        } else {
            let is_overdue =
                self.symptoms.commit.waited > request_timeout(seen.election.configured);
            is_overdue.then_some(WriteFault::CommitOverdue)
        }
    }

    fn stuck(&self, seen: &Observation) -> Option<NodeError> {
        if self.verdict.state == CutOff {
            // Entries usually still reach a member that can't call the leader.
            let is_left_out = seen.others_have_leader
                && !self.report_age_max(seen.election.timeout).is_zero()
                && (self.verdict.fault != Some(WriteFault::Disconnected)
                    || self.symptoms.missed.waited > LAG_MAX);
            // A member that can't send anything gets no reports from its peers, so `is_left_out` misses it. Its leader
            // soon stops contacting it, so its streams get no more events.
            let is_given_up = self.symptoms.is_left_behind && seen.leader == Leader::Unknown;
            let is_stuck = is_left_out || is_given_up || self.verdict.is_starved();
            return is_stuck.then_some(NodeError::NoQuorum);
        }
        let is_far_behind = self.symptoms.lag.waited > STREAM_LAG_MAX;
        let cause = self.relay_cause(seen);
        cause.filter(|cause| *cause != NodeError::Behind || is_far_behind)
    }
}

/// The longest lag that a silent leader alone can explain. A follower still names its leader for two election timeouts
/// after the leader goes silent, and that time must not be mistaken for lag.
fn silence_max(seen: &Observation) -> Duration {
    seen.election.configured * 3
}

#[cfg(test)]
mod tests {
    use super::*;
    use NodeError::{Behind, DiskFull, NoQuorum};
    use WriteFault::{CommitOverdue, Disconnected, Starved};

    const TICK: Duration = Duration::from_millis(100);

    fn observe(conditions: &str) -> Observation {
        let has = |word| conditions.split('+').any(|it| it == word);
        let election = TICK * if has("long-timeout") { 10 } else { 3 };
        let timeout = election * if has("slow-links") { 10 } else { 1 };
        Observation {
            leader: match () {
                () if has("alone") || has("left-out") => Leader::Unknown,
                () if has("one-way") => Leader::OnlyHeard,
                () if has("leads") => Leader::Me,
                () => Leader::Connected,
            },
            others_have_leader: !has("alone"),
            is_in_minority: has("minority"),
            detour: has("bridged").then_some(2),
            can_relay: !has("loses-calls"),
            is_in_membership: !has("new"),
            disk: DiskState {
                is_low: has("full"),
                is_on_standby: has("full"),
                write_delay: TICK
                    * match () {
                        () if has("hung-disk") => 40,
                        () if has("slow-disk") => 10,
                        () => 0,
                    },
            },
            progress: Progress {
                term: has("successor").into(),
                last: has("uncommitted").into(),
                cluster_committed: has("commits").into(),
                leader_applied: (has("lags") || has("starves")).into(),
                is_writing: has("lags"),
                is_deleting: has("deletes"),
                ..Progress::default()
            },
            election: ElectionTimes {
                configured: election,
                timeout,
                duration: timeout * if has("slow-majority") { 10 } else { 1 },
            },
        }
    }

    /// Plays steps such as `lags+slow-disk*30`, which is 30 ticks under those two conditions.
    fn after(story: &str) -> Verdict {
        let mut health = Health::default();
        for step in story.split_whitespace() {
            let (conditions, times) = step.split_once('*').unwrap_or((step, "1"));
            for _ in 0..times.parse().unwrap() {
                match conditions.split('+').next().unwrap() {
                    "probe" => health.probed(TICK, &observe(conditions)),
                    "slow-probe" => health.probed(LAG_MAX, &observe(conditions)),
                    _ => health.step(TICK, &observe(conditions)),
                }
            }
        }
        health.verdict()
    }

    #[test]
    fn every_transition_happens_at_its_threshold() {
        for (story, state) in [
            ("well*99", Starting),
            ("alone*5", Starting),
            ("alone*6", Stranded),
            ("alone+minority*5", Starting),
            ("probe minority*99", Serving),
            ("probe alone+minority*2", Serving),
            ("probe alone+minority*3", CutOff),
            ("alone+new*99", Starting),
            ("alone*6 well", Starting),
            ("alone*6 probe", Serving),
            ("alone*6 full", Relaying),
            ("full", Relaying),
            ("probe alone*5 well alone*5", Serving),
            ("probe alone*6 well*99", CutOff),
            ("probe alone*6 probe", Serving),
            ("probe alone*6 full", Relaying),
            ("probe alone+full", Relaying),
            ("probe full alone*6", CutOff),
            ("probe full well probe", Serving),
            ("probe lags*21", Serving),
            ("probe lags*22", Relaying),
            ("probe lags*11 alone*5 lags*21", Serving),
            (
                "probe lags*2 alone+lags lags*11 alone+lags*5 lags*11",
                Relaying,
            ),
            (
                "probe lags*2 alone+lags well lags*11 alone+lags lags*21",
                Serving,
            ),
            (
                "probe starves*2 alone+starves starves*11 alone+starves starves*11",
                CutOff,
            ),
            ("probe lags+long-timeout*31", Serving),
            ("probe lags+long-timeout+slow-disk*22", Relaying),
            ("probe hung-disk*99", Serving),
            ("probe lags+hung-disk*6", Serving),
            ("probe lags+hung-disk*7", Relaying),
            ("probe lags*22 probe*6", Relaying),
            ("probe lags*22 probe*7", Serving),
            ("probe lags*22 probe*6 slow-probe probe*5", Relaying),
            ("probe lags*22 probe+leads", Serving),
            ("probe lags*22 starves*11", CutOff),
            ("probe alone+deletes*99 deletes*4", CutOff),
            ("probe alone+deletes*99 deletes*5", Serving),
            ("probe alone*6 deletes+lags*99", CutOff),
            ("probe deletes+lags*22", Relaying),
            ("probe deletes+lags+leads*99", Serving),
            ("deletes*99", Starting),
            ("probe starves*16", Serving),
            ("probe starves*17", CutOff),
            ("probe starves+long-timeout*31", Serving),
            ("probe starves*12 starves+one-way*4", Serving),
            ("probe starves*12 starves+one-way*5", CutOff),
            ("probe starves*9 starves+one-way*5 starves*3", CutOff),
            ("probe starves+one-way*5 starves+successor*16", Serving),
            ("probe starves+full*99", Relaying),
            ("probe starves+full*99 starves*99", Relaying),
            ("probe starves+full+loses-calls*99", Relaying),
            (
                "probe starves+full*99 starves*99 starves+loses-calls starves",
                CutOff,
            ),
            ("probe starves+full*99 starves+bridged*20", Relaying),
            ("probe starves+full*99 starves+bridged*21", CutOff),
        ] {
            assert_eq!(after(story).state, state, "{story}");
        }
    }

    #[test]
    fn calls_take_a_detour_only_while_the_leader_is_out_of_reach() {
        for (story, detour) in [
            ("probe left-out+bridged*5", None),
            ("probe left-out+bridged*6", Some(2)),
            ("probe left-out+bridged*6 left-out", None),
            ("probe left-out+bridged*6 probe", None),
            ("probe left-out+bridged*6 probe+one-way+bridged", Some(2)),
            ("probe starves+bridged*16", None),
            ("probe starves+bridged*99", Some(2)),
            ("probe starves+one-way*99 starves+bridged", Some(2)),
            ("probe lags+bridged*99", None),
            ("left-out+bridged*5", None),
            ("left-out+bridged*6", Some(2)),
            ("starves+bridged*99", Some(2)),
            ("starves+bridged+new*99", None),
        ] {
            assert_eq!(after(story).detour, detour, "{story}");
        }
        assert!(after("left-out+bridged*6 alone well").has_detoured);
        assert!(!after("left-out+bridged*6 probe").has_detoured);
    }

    #[test]
    fn slow_links_and_disks_do_not_end_a_detour() {
        for (fault, ticks) in [("left-out", 7), ("one-way", 7), ("starves", 17)] {
            for delay in ["slow-links", "slow-majority"] {
                let mut health = Health::default();
                health.probed(TICK, &observe("well"));
                let seen = observe(&format!("{fault}+bridged"));
                (0..ticks).for_each(|_| health.step(TICK, &seen));
                let slow = observe(&format!("{fault}+bridged+{delay}"));
                health.step(TICK, &slow);
                assert_eq!(health.verdict().detour, Some(2), "{fault} {delay}");
                // One failed test of the detour must not start the wait again.
                health.step(TICK, &observe(&format!("{fault}+{delay}")));
                assert!(health.report_age_max(slow.election.timeout) > TICK);
            }
        }
    }

    #[test]
    fn each_loss_of_the_leader_gets_the_whole_wait() {
        assert_eq!(after("probe alone*6 probe alone*5").state, Serving);
        assert_eq!(after("alone*6 well alone*5").state, Starting);
        assert_eq!(after("probe alone+slow-links*59").state, Serving);
    }

    #[test]
    fn starved_member_keeps_its_detour_when_its_own_connections_fail_too() {
        let mut health = Health::default();
        for conditions in ["starves", "starves+one-way"] {
            (0..30).for_each(|_| health.step(TICK, &observe(conditions)));
            assert_eq!(health.report_age_max(TICK), Duration::MAX);
        }
    }

    #[test]
    fn streams_count_as_stuck_only_if_another_member_has_their_events() {
        for (story, fault, stuck) in [
            ("alone*99", None, None),
            ("left-out*99", None, Some(NoQuorum)),
            ("one-way*99", Some(Disconnected), None),
            ("one-way+bridged*99 well", None, None),
            ("one-way one-way+commits*9", Some(Disconnected), None),
            ("one-way one-way+commits*9 alone", None, Some(NoQuorum)),
            ("one-way one-way+commits*9 well alone*9", None, None),
            ("well one-way+commits*9 alone", None, None),
            ("starves*99", Some(Starved), Some(NoQuorum)),
            ("uncommitted*99", Some(CommitOverdue), None),
            ("lags*41", None, None),
            ("lags*42", None, Some(Behind)),
            ("full*2", None, Some(DiskFull)),
        ] {
            let verdict = after(&format!("probe {story}"));
            assert_eq!((verdict.fault, verdict.stuck), (fault, stuck), "{story}");
        }
    }

    #[test]
    fn cut_off_member_remembers_that_it_missed_entries() {
        assert!(!after("probe alone*9").has_relayed);
        assert!(after("probe lags*22 alone*9").has_relayed);
        assert!(after("probe alone*9 alone+full alone").has_relayed);
    }

    #[test]
    fn member_serves_again_after_any_two_faults() {
        let faults = "alone left-out one-way starves uncommitted lags full".split(' ');
        for first in faults.clone() {
            for second in faults.clone() {
                let it = after(&format!(
                    "probe {first}*99 {second}*99 well probe*7 well*99"
                ));
                let outcome = (it.state, it.fault, it.stuck, it.has_relayed);
                assert_eq!(outcome, (Serving, None, None, false), "{first} {second}");
            }
        }
    }
}
