//! Builds frames from what the members report about themselves.
//!
//! Each member builds up to one frame a second (`monitor`). `quorate dev` builds the same frames from outside, up to twenty a
//! second. Rates and percentiles cover the time between two reports, and at least a second.

use super::claims::{self, Discards, common_index};
use super::frame::{Alarm, Details, Evidence, Frame, MemberState};
use super::health::{Progress, SlowDisk};
use super::histories::share_history;
use quorate_base::telemetry::metrics::percentile;
use quorate_base::types::NodeId;
use quorate_node::{Member, Observation};
use quorate_proto::peer::{InspectResponse, Position};
use std::collections::BTreeMap;
use std::time::Duration;

/// How long a frame waits for a member's report. A later one goes into the next frame.
pub(super) const REPORT_WAIT: Duration = Duration::from_millis(500);
/// The longest that a change takes to reach the others in a shared report.
pub(super) const SHARED_AGE_MAX: Duration = Duration::from_secs(4);
/// How often rates and percentiles are updated. Slightly under a second, so that a one-second tick is never too early.
const SPAN_MS: u64 = 900;
/// After a longer gap between samples, the old counters are discarded as stale.
const SPAN_MS_MAX: u64 = 10_000;

/// Builds successive frames from observations of the members.
#[derive(Default)]
pub struct Frames {
    members: Vec<Member>,
    known: BTreeMap<NodeId, Tracked>,
    /// The last leader, its term, and when it took over.
    leader: (NodeId, u64, u64),
    /// The number of leases that a leader last reported.
    leases: Option<u64>,
    leaderless_since: u64,
}

/// The recorded state of one member.
#[derive(Default)]
struct Tracked {
    /// Its latest report, which is kept when it stops responding.
    report: InspectResponse,
    silent_since: u64,
    responds_since: u64,
    reported: u64,
    votes: bool,
    is_replica: bool,
    round_trip: Option<Duration>,
    clock_offset_ms: Option<i64>,
    /// The start time of the current measuring interval, and the member's report at that time.
    begun: Option<(u64, InspectResponse)>,
    /// The rates of the last complete interval.
    rates: Rates,
    /// Whether `report` comes from this frame's Inspect call.
    is_fresh: bool,
    discards: Discards,
    /// The entries that it has discarded since the previous frame.
    discarded: u64,
    progress: Progress,
    slow_disk: SlowDisk,
}

#[derive(Default)]
struct Rates {
    reads: u64,
    failed: u64,
    writes: Vec<u64>,
    disk: Option<f64>,
}

impl Frames {
    /// Sets the cluster's members. Frames list them in this order.
    pub fn set_members(&mut self, members: Vec<Member>) {
        self.known
            .retain(|id, _| members.iter().any(|member| member.id == *id));
        self.members = members;
    }

    pub fn members(&self) -> &[Member] {
        &self.members
    }

    /// Builds the frame for time `t`, at which the members were polled.
    pub fn next(&mut self, t: u64, seen: &[Observation]) -> Frame {
        let dated = seen.iter().map(|seen| {
            // A slow response answers the poll of an earlier frame, so backdate it.
            let took = seen.round_trip.filter(|took| *took >= REPORT_WAIT);
            let took = u64::try_from(took.unwrap_or_default().as_millis()).unwrap_or(u64::MAX);
            (t.saturating_sub(took), seen)
        });
        self.next_from_dated(t, &Vec::from_iter(dated))
    }

    /// Builds the frame for time `t`. Each observation comes with the time at which it was made.
    pub fn next_from_dated(&mut self, t: u64, seen: &[(u64, &Observation)]) -> Frame {
        for member in &self.members {
            let seen = seen.iter().find(|(_, seen)| seen.member == member.id);
            let known = self.known.entry(member.id).or_default();
            known.note(t, seen.map_or(t, |it| it.0), seen.map(|it| it.1));
        }
        self.frame(t)
    }

    fn frame(&mut self, t: u64) -> Frame {
        let (claimed_term, leader) = self.leadership().unwrap_or((0, 0));
        let since = self.leads_since(t, leader, claimed_term);
        let head = self.head(leader, claimed_term);
        self.note_votes(&head);
        let is_led = self.has_majority(leader);
        self.leaderless_since = match self.leaderless_since {
            _ if is_led => 0,
            0 => t,
            since => since,
        };
        for known in self.known.values_mut() {
            known.note_progress(t, is_led.then_some(&head));
        }
        if is_full_report(&head) && head.role == "leader" {
            self.leases = Some(head.leases);
        }
        let reports = || self.known.values().map(|known| &known.report);
        let live_reports = || self.live_reports();
        // Prefer the leader's term, because an isolated candidate can stay in a later term for a long time.
        let term = match leader {
            0 => live_reports().map(|report| report.term).max().unwrap_or(0),
            _ => claimed_term,
        };
        // Skip members that are still starting, because they report no alarms or sizes. An empty `term_ends` identifies
        // them.
        let related = live_reports().filter(|report| share_history(report, &head));
        let fullest =
            related.filter(|report| is_full_report(report) && !report.term_ends.is_empty());
        let fullest = fullest.max_by_key(|report| (report.revision, report.leases));
        let state = fullest.cloned().unwrap_or_default();
        let rates = || self.known.values().map(|known| &known.rates);
        let writes = rates().fold(Vec::new(), |sum, rates| added(sum, &rates.writes));
        // Report no latency without a leader, because the last samples would suggest that writes still succeed.
        let latency = |percent| percentile(&writes, percent).filter(|_| is_led).map(millis);
        let quotas = live_reports().map(|it| it.quota_bytes);
        Frame {
            t,
            leader,
            since,
            leaderless: self.leaderless_since,
            term,
            head: place(head.last_log).1,
            commit: reports()
                .map(|report| place(report.committed).1)
                .max()
                .unwrap_or(0),
            revision: state.revision,
            measured: self.measured(state.revision),
            compacted: state.compact_revision.max(0),
            of: self.member_states(t, &head),
            reads: rates()
                .map(|rates| rates.reads)
                .fold(0, u64::saturating_add),
            failed: rates()
                .map(|rates| rates.failed)
                .fold(0, u64::saturating_add),
            p50: latency(50),
            p99: latency(99),
            keys: state.keys,
            size: state.bytes_in_use,
            // If the quotas differ, the smallest one is reached first.
            quota: quotas.filter(|it| *it > 0).min().unwrap_or(0),
            history: state.condition.is_some().then_some(state.history_bytes),
            dropped_history: state.dropped_history,
            watchers: live_reports()
                .map(|report| report.watchers)
                .fold(0, u64::saturating_add),
            leases: self.leases.filter(|_| is_led),
            alarms: state
                .alarms
                .iter()
                .map(|alarm| Alarm {
                    id: alarm.member,
                    alarm: alarm.kind.clone(),
                })
                .collect(),
            ..Frame::default()
        }
    }

    /// When a responding member last reported `revision`, or 0 if none has.
    fn measured(&self, revision: i64) -> u64 {
        let reporting = self.known.values().filter(|known| {
            revision > 0 && known.silent_since == 0 && known.report.revision == revision
        });
        reporting.map(|known| known.reported).max().unwrap_or(0)
    }

    /// The newest term for which a responding member names a leader, and that leader.
    fn leadership(&self) -> Option<(u64, NodeId)> {
        let newest = self.live_reports().filter_map(claims::leadership).max()?;
        // Accept a term below the last leader's only if a majority reports it, as after a return to an older history.
        // Otherwise it comes from a deposed leader that has woken up.
        let is_voter = |id| self.members.iter().any(|it| it.id == id && !it.is_learner);
        let agrees = |it: &&InspectResponse| {
            is_voter(it.member_id) && claims::leadership(it) == Some(newest)
        };
        let agreeing = self.live_reports().filter(agrees).count();
        let voters = self.members.iter().filter(|it| !it.is_learner).count();
        (newest.0 >= self.leader.1 || 2 * agreeing > voters).then_some(newest)
    }

    fn member_states(&self, t: u64, head: &InspectResponse) -> Vec<MemberState> {
        let state = |it: &Member| Some(self.known.get(&it.id)?.member_state(t, it.id, head));
        self.members.iter().filter_map(state).collect()
    }

    fn note_votes(&mut self, head: &InspectResponse) {
        for member in &self.members {
            let votes = !member.is_learner && !head.learners.contains(&member.id);
            let known = self.known.entry(member.id).or_default();
            (known.votes, known.is_replica) = (votes, member.is_replica);
        }
    }

    /// Whether `leader` and a majority of the voters respond.
    fn has_majority(&self, leader: NodeId) -> bool {
        let responds = |id| self.known.get(&id).is_some_and(|it| it.silent_since == 0);
        let voters = || self.known.values().filter(|known| known.votes);
        responds(leader)
            && 2 * voters().filter(|it| it.silent_since == 0).count() > voters().count()
    }

    /// The report whose log the other members' logs are compared with. That is the leader's report. Without a leader,
    /// it is the report with the newest log, which the other members will have to adopt.
    fn head(&self, leader: NodeId, term: u64) -> InspectResponse {
        let reports = || self.known.values().map(|known| &known.report);
        let known = self.known.get(&leader).map(|known| &known.report);
        let Some(known) = known.filter(|report| report.last_log.is_some()) else {
            let newest = reports().max_by_key(|report| place(report.last_log));
            return newest.cloned().unwrap_or_default();
        };
        let mut head = known.clone();
        // Members aren't polled at the same instant, so a follower can report newer entries than the leader did. Any
        // entry of the leader's term must also be in the leader's log, unless it comes from another history.
        let ends = reports()
            .filter(|report| share_history(report, known))
            .flat_map(|report| &report.term_ends);
        let newest = ends
            .filter(|end| end.term == term)
            .max_by_key(|end| end.index);
        if let Some(newest) = newest.filter(|newest| place(Some(**newest)) > place(head.last_log)) {
            head.last_log = Some(*newest);
            head.term_ends.retain(|end| end.term != term);
            head.term_ends.insert(0, *newest);
        }
        head
    }

    /// The reports of the members that are responding.
    fn live_reports(&self) -> impl Iterator<Item = &InspectResponse> {
        let known = self.known.values();
        let answering = known.filter(|known| known.silent_since == 0);
        answering.map(|known| &known.report)
    }

    /// When `leader` took over. That is unknown for the first leader that is seen.
    fn leads_since(&mut self, t: u64, leader: NodeId, term: u64) -> u64 {
        if leader == 0 {
            return 0;
        }
        if (self.leader.0, self.leader.1) != (leader, term) {
            self.leader = (leader, term, if self.leader.0 == 0 { 0 } else { t });
        }
        self.leader.2
    }
}

impl Tracked {
    /// `seen` was observed at the time `observed`, and goes into the frame for time `t`.
    fn note(&mut self, t: u64, observed: u64, seen: Option<&Observation>) {
        self.discarded = 0;
        let answers = seen.is_some_and(|seen| seen.round_trip.is_some());
        let Some(report) = seen
            .and_then(|seen| seen.response.as_ref())
            .filter(|_| answers)
        else {
            if self.silent_since == 0 {
                self.silent_since = t;
            }
            (self.begun, self.rates) = (None, Rates::default());
            return;
        };
        if std::mem::take(&mut self.silent_since) != 0 || self.responds_since == 0 {
            self.responds_since = t;
        }
        self.round_trip = seen.and_then(|seen| seen.round_trip);
        self.is_fresh = is_full_report(report);
        if !self.is_fresh {
            self.glimpse(t, report);
            return;
        }
        self.clock_offset_ms = seen.and_then(|seen| seen.clock_offset_ms);
        self.reported = observed;
        self.report = report.clone();
        self.discarded = self.discards.since_last(report);
        let span = self
            .begun
            .as_ref()
            .map(|(begun, _)| observed.saturating_sub(*begun));
        match (&self.begun, span) {
            // Rates are valid only if the member hasn't restarted and the previous sample is recent.
            (Some((_, before)), Some(span))
                if span <= SPAN_MS_MAX && before.incarnation == report.incarnation =>
            {
                // A shared report stays the same until the next one arrives, which doesn't mean that nothing happens.
                let is_repeated = report.condition.is_some() && before == report;
                if span < SPAN_MS || (is_repeated && Duration::from_millis(span) < SHARED_AGE_MAX) {
                    return;
                }
                let a_second =
                    |now: u64, before: u64| now.saturating_sub(before).saturating_mul(1000) / span;
                let log = less(&report.log_latencies, &before.log_latencies);
                let disk = percentile(&log, 99).map(millis);
                self.slow_disk.note(t, &log);
                self.rates = Rates {
                    reads: a_second(report.reads, before.reads),
                    failed: a_second(report.failed_requests, before.failed_requests),
                    writes: less(&report.write_latencies, &before.write_latencies),
                    // Without new log writes, keep the previous disk latency.
                    disk: disk.or(self.rates.disk),
                };
            }
            _ => self.rates = Rates::default(),
        }
        self.begun = Some((observed, report.clone()));
    }

    /// Handles a member that responds, but wasn't inspected or didn't reply in time. Keeps its last full report if that
    /// is recent.
    fn glimpse(&mut self, t: u64, report: &InspectResponse) {
        let begun = self.begun.as_ref();
        if begun.is_none_or(|(begun, _)| t.saturating_sub(*begun) > SPAN_MS_MAX) {
            (self.begun, self.rates) = (None, Rates::default());
            self.report = report.clone();
            return;
        }
        // Its current leader is unknown.
        self.report.leader = 0;
        self.report.role.clone_from(&report.role);
        self.report.term = report.term;
        self.report.disk_full = report.disk_full;
        if let Some(last) = report.last_log {
            self.report.last_log = Some(last);
            match self.report.term_ends.first_mut() {
                Some(end) if end.term == last.term => *end = last,
                _ => self.report.term_ends.insert(0, last),
            }
        }
    }

    /// `head` is the leader's report. Without a leader no member can make progress, so none counts as stalled.
    fn note_progress(&mut self, t: u64, head: Option<&InspectResponse>) {
        let report = &self.report;
        let position = match self.is_fresh {
            true => place(report.applied).1,
            false => place(report.last_log).1,
        };
        let is_behind = head.is_some_and(|head| {
            let has_lost_leader = self.is_fresh && report.leader == 0;
            self.silent_since == 0 && (has_lost_leader || position < place(head.last_log).1)
        });
        if self.is_fresh {
            self.progress.note_applying(report.applying_bytes);
        }
        self.progress.note(t, position, is_behind);
        if let Some(head) = head {
            self.progress
                .note_lag(t, place(head.last_log).1.saturating_sub(position));
        }
        if self.is_fresh && self.silent_since == 0 {
            self.progress.note_log(t, report.log_pending_ms);
        }
    }

    fn member_state(&self, t: u64, id: NodeId, head: &InspectResponse) -> MemberState {
        let report = &self.report;
        let is_silent = self.silent_since != 0;
        let last = place(report.last_log).1;
        let same = match head.member_id == id {
            true => place(head.last_log).1,
            false => matching_index(report, head).min(last),
        };
        MemberState {
            id,
            role: match report.role.as_str() {
                _ if is_silent => "silent",
                "leader" => "leader",
                "candidate" => "candidate",
                // A member that has lost its vote while it was away still calls itself a follower.
                "learner" | "follower" if self.is_replica => "replica",
                "learner" => "learner",
                "follower" => "follower",
                "starting" => "starting",
                _ => "silent",
            },
            term: report.term,
            same,
            own: match report.term_ends.is_empty() || head.term_ends.is_empty() {
                true => 0,
                false => last.saturating_sub(same),
            },
            answers: self.round_trip.filter(|_| !is_silent).map(|took| {
                let micros = u64::try_from(took.as_micros()).unwrap_or(u64::MAX);
                millis(micros)
            }),
            silent: self.silent_since,
            disk: self.rates.disk,
            slow: self.slow_disk.slow_micros(t).is_some(),
            full: report.disk_full,
            stalled: self.progress.stalled_since(t),
            evidence: Evidence {
                votes: self.votes,
                is_replica: self.is_replica,
                is_empty: !self.votes && report.applied.is_none(),
                reported: self.reported,
                responds_since: self.responds_since,
                gains: self.progress.gains(),
                log_pending_ms: report.log_pending_ms,
                slow_sync_ms: self.slow_disk.slow_micros(t).map_or(0.0, millis),
                revision: report.revision,
                discarded: self.discarded,
                clock_offset_ms: self.clock_offset_ms,
                repairs: report
                    .repairs
                    .clone()
                    .filter(|_| !is_silent)
                    .unwrap_or_default(),
                condition: report.condition.clone().filter(|_| !is_silent),
            },
            details: (is_full_report(report) && report.role != "starting").then(|| Details {
                free: report.free_bytes,
                size: report.bytes_in_use,
                version: report.version.clone(),
                commit: report.commit.clone(),
                started: report.started_ms,
            }),
            ..MemberState::default()
        }
    }
}

/// Whether this is a full report from the member itself, rather than one inferred from its peer calls.
fn is_full_report(report: &InspectResponse) -> bool {
    report.incarnation != 0
}

fn place(position: Option<Position>) -> (u64, u64) {
    position.map_or((0, 0), |at| (at.term, at.index))
}

/// The index up to which two logs match. Committed entries are in both.
fn matching_index(log: &InspectResponse, head: &InspectResponse) -> u64 {
    let committed = place(log.committed).1.min(place(head.last_log).1);
    let common = common_index(&log.term_ends, &head.term_ends);
    common.unwrap_or(0).max(committed)
}

fn less(now: &[u64], before: &[u64]) -> Vec<u64> {
    let before = before.iter().copied().chain(std::iter::repeat(0));
    let counts = now.iter().zip(before);
    counts
        .map(|(now, before)| now.saturating_sub(before))
        .collect()
}

fn added(mut sum: Vec<u64>, counts: &[u64]) -> Vec<u64> {
    sum.resize(sum.len().max(counts.len()), 0);
    for (sum, count) in sum.iter_mut().zip(counts) {
        *sum = sum.saturating_add(*count);
    }
    sum
}

/// Converts microseconds to milliseconds, rounded to two decimals for display.
#[allow(clippy::cast_precision_loss, reason = "a latency is short")]
fn millis(micros: u64) -> f64 {
    (micros as f64 / 10.0).round() / 100.0
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_proto::peer::{Condition, LinkCondition, Vote};

    fn at(term: u64, index: u64) -> Position {
        Position { term, index }
    }

    /// An observation of a member. `ends` has the last entry of each term in its log, newest first.
    fn report(id: NodeId, role: &str, leader: NodeId, ends: &[Position]) -> Observation {
        Observation {
            clock_offset_ms: None,
            member: id,
            round_trip: Some(Duration::from_micros(200)),
            response: Some(InspectResponse {
                member_id: id,
                incarnation: 1,
                role: role.to_owned(),
                leader,
                term: ends[0].term,
                vote: Some(Vote {
                    term: ends[0].term,
                    node: leader,
                    committed: true,
                }),
                last_log: ends.first().copied(),
                term_ends: ends.to_vec(),
                ..InspectResponse::default()
            }),
        }
    }

    fn frames(ids: &[NodeId]) -> Frames {
        let mut frames = Frames::default();
        let member = |id: &NodeId| Member {
            id: *id,
            name: format!("n{id}"),
            peer_urls: Vec::new(),
            client_urls: Vec::new(),
            ..Member::default()
        };
        frames.set_members(ids.iter().map(member).collect());
        frames
    }

    #[test]
    fn revision_and_rates_go_by_the_time_of_the_report_and_not_of_the_frame() {
        let mut frames = frames(&[1]);
        // The member does 200 writes and 100 reads a second.
        let mut next = |t, observed: u64| {
            let mut seen = report(1, "leader", 1, &[at(1, 1)]);
            let response = seen.response.as_mut().unwrap();
            (response.revision, response.reads) = ((observed / 5).cast_signed(), observed / 10);
            let frame = frames.next_from_dated(t, &[(observed, &seen)]);
            (frame.measured, frame.revision, frame.reads)
        };
        assert_eq!(next(2000, 1100), (1100, 220, 0));
        assert_eq!(next(3000, 2900), (2900, 580, 100));
        assert_eq!(next(4000, 2900), (2900, 580, 100));
    }

    #[test]
    fn isolated_leader_shows_its_divergent_entries() {
        let mut frames = frames(&[1, 2, 3]);
        let before = [at(6, 100), at(5, 80)];
        let all = [
            report(1, "leader", 1, &before),
            report(2, "follower", 1, &before),
            report(3, "follower", 1, &[at(6, 90), at(5, 80)]),
        ];
        let frame = frames.next(1000, &all);
        assert_eq!((frame.leader, frame.since, frame.head), (1, 0, 100));
        assert_eq!(frame.of[2].same, 90);
        // The others elect a new leader. The old one has appended entries that no other member has, and reports no
        // leader.
        let after = [at(7, 140), at(6, 100), at(5, 80)];
        let all = [
            report(1, "leader", 0, &[at(6, 112), at(5, 80)]),
            report(2, "leader", 2, &after),
            report(3, "follower", 2, &after),
        ];
        let frame = frames.next(2000, &all);
        assert_eq!((frame.leader, frame.since, frame.term), (2, 2000, 7));
        assert_eq!((frame.of[0].same, frame.of[0].own), (100, 12));
        assert_eq!((frame.of[2].same, frame.of[2].own), (140, 0));
        // After the old leader is killed, the frame keeps its last known log.
        let frame = frames.next(3000, &all[1..]);
        let first = &frame.of[0];
        assert_eq!(
            (first.role, first.silent, first.answers),
            ("silent", 3000, None)
        );
        assert_eq!((first.same, first.own), (100, 12));
        assert_eq!((frame.leader, frame.since), (2, 2000));
    }

    #[test]
    fn frame_shows_the_leader_term_despite_a_candidate_in_a_later_one() {
        let mut frames = frames(&[1, 2, 3]);
        let log = [at(6, 100)];
        let in_the_next = |role, id| {
            let mut seen = report(id, role, 0, &log);
            seen.response.as_mut().unwrap().term = 7;
            seen
        };
        let stands = in_the_next("candidate", 1);
        let follows = report(3, "follower", 2, &log);
        let frame = frames.next(1000, &[stands.clone(), follows]);
        assert_eq!((frame.leader, frame.term), (2, 6));
        let frame = frames.next(1020, &[stands, in_the_next("follower", 3)]);
        assert_eq!((frame.leader, frame.term), (0, 7));
    }

    #[test]
    fn leader_known_only_from_heartbeats_is_not_given_the_old_term() {
        let mut early = report(2, "follower", 1, &[at(2, 50)]);
        early.response.as_mut().unwrap().leader = 3;
        assert_eq!(frames(&[1, 2, 3]).next(1000, &[early]).leader, 0);
    }

    #[test]
    fn deposed_leader_that_answers_first_is_not_the_leader_again() {
        let mut frames = frames(&[1, 2, 3]);
        let (old, new) = ([at(2, 50)], [at(3, 90), at(2, 50)]);
        frames.next(1000, &[report(2, "follower", 3, &new)]);
        let stale = report(1, "leader", 1, &old);
        let frame = frames.next(2000, std::slice::from_ref(&stale));
        assert_eq!((frame.leader, frame.head, frame.of[1].own), (0, 90, 0));
        let frame = frames.next(3000, &[stale, report(3, "follower", 1, &old)]);
        assert_eq!((frame.leader, frame.term), (1, 2), "a majority");
    }

    #[test]
    fn rates_cover_the_last_second_at_any_sampling_rate() {
        let mut frames = frames(&[1]);
        let mut seen = report(1, "leader", 1, &[at(1, 1)]);
        let mut last = Frame::default();
        for tick in 0..200u64 {
            let report = seen.response.as_mut().unwrap();
            // Each tick adds one read, and one write that takes 2 to 2.5 ms.
            report.reads = tick;
            report.write_latencies = vec![0; 45];
            report.write_latencies[44] = tick;
            last = frames.next(10_000 + 20 * tick, std::slice::from_ref(&seen));
        }
        assert_eq!(last.reads, 50);
        assert!(
            last.p99.is_some_and(|p99| (2.0..=2.6).contains(&p99)),
            "{last:?}"
        );
        // After a gap of over a minute, the old counters are discarded.
        seen.response.as_mut().unwrap().reads = 1_000_000;
        let frame = frames.next(100_000, &[seen]);
        assert_eq!((frame.reads, frame.p99), (0, None));
    }

    #[test]
    fn leader_polled_before_its_followers_does_not_appear_behind() {
        let mut frames = frames(&[1, 2]);
        let all = [
            report(1, "leader", 1, &[at(5, 50), at(4, 9)]),
            report(2, "follower", 1, &[at(5, 54), at(4, 9)]),
        ];
        let frame = frames.next(1000, &all);
        assert_eq!((frame.head, frame.of[1].same, frame.of[1].own), (54, 54, 0));
        assert_eq!((frame.of[0].same, frame.of[0].own), (54, 0));
    }

    #[test]
    fn frame_keeps_the_leader_and_lease_count_when_the_leader_is_not_inspected() {
        let mut frames = frames(&[1, 2]);
        let mut leader = report(2, "leader", 2, &[at(5, 50)]);
        leader.response.as_mut().unwrap().leases = 7;
        let me = report(1, "follower", 2, &[at(5, 50)]);
        assert_eq!(frames.next(1000, &[me.clone(), leader]).leases, Some(7));
        let mut glimpse = report(2, "leader", 0, &[at(5, 60)]);
        glimpse.response.as_mut().unwrap().incarnation = 0;
        for t in [2000, 60_000] {
            let frame = frames.next(t, &[me.clone(), glimpse.clone()]);
            assert_eq!(
                (frame.leader, frame.head, frame.leases),
                (2, 60, Some(7)),
                "at {t}"
            );
        }
    }

    #[test]
    fn without_a_majority_there_are_no_latencies_and_no_lease_count() {
        let mut frames = frames(&[1, 2, 3]);
        let mut leader = report(1, "leader", 1, &[at(5, 50)]);
        let follower = report(2, "follower", 1, &[at(5, 50)]);
        let frame = frames.next(1000, &[leader.clone(), follower]);
        assert_eq!((frame.leaderless, frame.leases), (0, Some(0)));
        leader.response.as_mut().unwrap().write_latencies = vec![9];
        for t in [2000, 3000] {
            let frame = frames.next(t, std::slice::from_ref(&leader));
            assert_eq!(
                (frame.leaderless, frame.leases, frame.p50),
                (2000, None, None)
            );
        }
    }

    #[test]
    fn a_member_that_stays_one_entry_behind_counts_as_stalled() {
        let mut frames = frames(&[1, 2, 3]);
        let applied = |id, role, index| {
            let mut seen = report(id, role, 1, &[at(5, 50)]);
            seen.response.as_mut().unwrap().applied = Some(at(5, index));
            seen
        };
        let mut stalled = |t, index| {
            let all = [
                applied(1, "leader", 50),
                applied(2, "follower", 50),
                applied(3, "follower", index),
            ];
            let frame = frames.next(t, &all);
            frame.of.iter().map(|it| it.stalled).collect::<Vec<_>>()
        };
        assert_eq!(stalled(1000, 49), [0, 0, 0]);
        assert_eq!(stalled(4000, 49), [0, 0, 0]);
        assert_eq!(stalled(7000, 49), [0, 0, 1000]);
        assert_eq!(stalled(8000, 50), [0, 0, 0]);
    }

    #[test]
    fn huge_delete_counts_as_a_stall_only_once_it_stops_advancing() {
        let mut frames = frames(&[1, 2, 3]);
        let applying = |id, role, bytes| {
            let mut seen = report(id, role, 1, &[at(5, 50)]);
            let response = seen.response.as_mut().unwrap();
            (response.applied, response.applying_bytes) = (Some(at(5, 49)), bytes);
            seen
        };
        for t in (1000..=20_000_u64).step_by(1000) {
            let all = [
                applying(1, "leader", t),
                applying(2, "follower", t),
                applying(3, "follower", t.min(8000)),
            ];
            let frame = frames.next(t, &all);
            let stalled = Vec::from_iter(frame.of.iter().map(|it| it.stalled));
            let since = if t < 13_000 { 0 } else { 8000 };
            assert_eq!(stalled, [0, 0, since], "at {t}");
        }
    }

    #[test]
    fn alarms_are_shown_even_if_one_member_runs_the_first_release() {
        let mut new = report(1, "leader", 1, &[at(5, 50)]);
        new.response
            .as_mut()
            .unwrap()
            .alarms
            .push(Default::default());
        let mut old = report(2, "follower", 1, &[at(5, 50)]);
        old.response.as_mut().unwrap().term_ends.clear();
        let frame = frames(&[1, 2]).next(1000, &[new, old]);
        assert_eq!((frame.alarms.len(), frame.of[1].own), (1, 0));
    }

    #[test]
    fn frame_json_has_the_format_that_the_page_expects() {
        let mut frames = frames(&[0xab]);
        let frame = frames.next(7, &[report(0xab, "leader", 0xab, &[at(1, 3)])]);
        let json = serde_json::to_value(&frame).unwrap();
        assert_eq!(json["leader"], "00000000000000ab");
        assert_eq!(json["of"][0]["answers"], 0.2);
        assert!(json.get("cuts").is_none());
        assert_eq!(
            serde_json::to_value(Frame::default()).unwrap()["leader"],
            ""
        );
    }

    #[test]
    fn longer_log_of_another_history_does_not_stall_the_majority() {
        let mut frames = frames(&[1, 2, 3]);
        let mut all = [
            report(1, "leader", 1, &[at(1, 5)]),
            report(2, "follower", 1, &[at(1, 5)]),
            report(3, "follower", 0, &[at(1, 9)]),
        ];
        for seen in &mut all {
            let response = seen.response.as_mut().unwrap();
            response.applied = response.last_log;
        }
        all[2].response.as_mut().unwrap().condition = Some(Condition {
            links: vec![LinkCondition {
                peer: 1,
                failing_ms: Some(1000),
                error: "restore mismatch".to_owned(),
                ..LinkCondition::default()
            }],
            ..Condition::default()
        });
        frames.next(1000, &all);
        let frame = frames.next(7000, &all);
        assert_eq!(
            (frame.head, frame.of[0].stalled, frame.of[1].stalled),
            (5, 0, 0)
        );
    }
}
