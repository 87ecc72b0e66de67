//! What the cluster looks like at one moment, built from what its members report about themselves.
//!
//! Each member builds one frame a second (`sampler`). `quorate dev` builds the same frames from outside, up to fifty a second.
//! Rates and percentiles cover the last second in both cases.

use super::archive::ArchiveState;
use super::health::{Progress, SlowDisk};
use crate::node::{Member, Observation};
use crate::proto::peer::{InspectResponse, Position};
use crate::telemetry::metrics::percentile;
use crate::types::NodeId;
use serde::{Serialize, Serializer};
use std::collections::BTreeMap;
use std::time::Duration;

/// Rates and percentiles are renewed as often. A little less than a second, so that a tick of one never comes too early.
const SPAN_MS: u64 = 900;
/// What was counted before a longer pause says nothing of now.
const SPAN_MS_MAX: u64 = 10_000;

/// One moment. Times are milliseconds since 1970.
#[derive(Clone, Debug, Default, Serialize)]
pub struct Frame {
    pub t: u64,
    /// Of the highest term that somebody claims; nothing if nobody leads.
    #[serde(serialize_with = "hex_or_nothing")]
    pub leader: NodeId,
    /// When it was first seen leading; 0: not known.
    pub since: u64,
    /// Since when there has been no leader with a majority; 0 if there is one.
    pub leaderless: u64,
    /// The one that it leads; while nobody does, the highest that somebody stands for.
    pub term: u64,
    /// The end of the leader's log.
    pub head: u64,
    pub commit: u64,
    pub revision: i64,
    pub compacted: i64,
    pub of: Vec<MemberState>,
    /// A second, of all members that say so.
    pub reads: u64,
    pub refused: u64,
    /// Latencies of writes in milliseconds; none if nobody wrote.
    pub p50: Option<f64>,
    pub p99: Option<f64>,
    pub keys: u64,
    /// What counts towards the quota, and that: 0 is none.
    pub size: u64,
    pub quota: u64,
    pub watchers: u64,
    /// Only a leader knows.
    pub leases: Option<u64>,
    pub alarms: Vec<Alarm>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub archive: Option<ArchiveState>,
    /// Who does not hear whom, as `ID>ID`: only who cuts lines knows.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub cuts: Option<Vec<String>>,
    /// Writes of a load that reads back what was acknowledged.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub acknowledged: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub lost: Option<u64>,
}

/// One member in it.
#[derive(Clone, Debug, Default, Serialize)]
pub struct MemberState {
    #[serde(serialize_with = "hex")]
    pub id: NodeId,
    /// `leader`, `follower`, `candidate`, `learner`, `starting` or `silent`. A leader that is cut off can still report `leader`.
    pub role: &'static str,
    pub term: u64,
    /// Up to here its log is the leader's.
    pub same: u64,
    /// Entries behind that, which the leader lacks.
    pub own: u64,
    /// In milliseconds; none if it is silent.
    pub answers: Option<f64>,
    /// Since when it is; 0 if it answers.
    pub silent: u64,
    /// What 99 of 100 durable writes of its log stayed below, in milliseconds.
    pub disk: Option<f64>,
    /// Whether its disk has been slow for a while.
    pub slow: bool,
    /// Whether its disk is full.
    pub full: bool,
    /// Since when it has been responding without making progress; 0 if it isn't stalled.
    pub stalled: u64,
    /// Known only while a page is open.
    #[serde(flatten)]
    pub details: Option<Details>,
}

/// What a member reports only when it is asked.
#[derive(Clone, Debug, Serialize)]
pub struct Details {
    /// Free bytes on its disk.
    pub free: u64,
    /// Bytes that count towards the quota.
    pub size: u64,
    pub version: String,
    pub started: u64,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Alarm {
    #[serde(serialize_with = "hex")]
    pub id: NodeId,
    pub alarm: String,
}

/// With all digits: pages compare ids as text.
pub fn id_text(id: NodeId) -> String {
    format!("{id:016x}")
}

#[allow(
    clippy::trivially_copy_pass_by_ref,
    reason = "serde hands over a reference"
)]
fn hex<S: Serializer>(id: &NodeId, serializer: S) -> Result<S::Ok, S::Error> {
    serializer.serialize_str(&id_text(*id))
}

#[allow(
    clippy::trivially_copy_pass_by_ref,
    reason = "serde hands over a reference"
)]
fn hex_or_nothing<S: Serializer>(id: &NodeId, serializer: S) -> Result<S::Ok, S::Error> {
    match *id {
        0 => serializer.serialize_str(""),
        id => serializer.serialize_str(&id_text(id)),
    }
}

/// Makes frames, one after the other.
#[derive(Default)]
pub struct Frames {
    members: Vec<Member>,
    known: BTreeMap<NodeId, Known>,
    /// Who led last, in which term, and since when.
    leader: (NodeId, u64, u64),
    /// Only the leader knows how many there are.
    leases: Option<u64>,
    leaderless_since: u64,
}

/// What is remembered of a member.
#[derive(Default)]
struct Known {
    /// What it said last, even if it is silent since.
    said: InspectResponse,
    silent_since: u64,
    round_trip: Option<Duration>,
    /// Its numbers when the span began.
    begun: Option<(u64, InspectResponse)>,
    /// In the last whole span.
    lately: Lately,
    /// Whether `said` comes from this frame's Inspect call.
    is_fresh: bool,
    progress: Progress,
    slow_disk: SlowDisk,
}

#[derive(Default)]
struct Lately {
    reads: u64,
    refused: u64,
    writes: Vec<u64>,
    disk: Option<f64>,
}

impl Frames {
    /// Who is in the cluster. Frames show them in this order.
    pub fn know(&mut self, members: Vec<Member>) {
        self.known
            .retain(|id, _| members.iter().any(|member| member.id == *id));
        self.members = members;
    }

    pub fn members(&self) -> &[Member] {
        &self.members
    }

    /// The next frame, at `t`.
    pub fn next(&mut self, t: u64, seen: &[Observation]) -> Frame {
        for member in &self.members {
            let seen = seen.iter().find(|seen| seen.member == member.id);
            self.known.entry(member.id).or_default().note(t, seen);
        }
        // One that stands for election may still name the leader of the term before.
        let follows = |said: &&InspectResponse| said.leader != 0 && said.role != "candidate";
        let claimed = self.heard().filter(follows);
        let claimed = claimed.map(|said| (said.term, said.leader)).max();
        let (claimed_term, leader) = claimed.unwrap_or((0, 0));
        let since = self.leads_since(t, leader, claimed_term);
        let head = self.head(leader, claimed_term);
        let is_led = self.has_majority(leader);
        self.leaderless_since = match self.leaderless_since {
            _ if is_led => 0,
            0 => t,
            since => since,
        };
        for known in self.known.values_mut() {
            known.note_progress(t, is_led.then_some(&head));
        }
        if is_whole(&head) && head.role == "leader" {
            self.leases = Some(head.leases);
        }
        let said = || self.known.values().map(|known| &known.said);
        let heard = || self.heard();
        // Somebody may stand for a later term, alone and for long.
        let term = match leader {
            0 => heard().map(|said| said.term).max().unwrap_or(0),
            _ => claimed_term,
        };
        // The first release reports no term ends, and no alarms or sizes either.
        let fullest = heard().filter(|said| is_whole(said) && !said.term_ends.is_empty());
        let fullest = fullest.max_by_key(|said| (said.revision, said.leases));
        let state = fullest.cloned().unwrap_or_default();
        let lately = || self.known.values().map(|known| &known.lately);
        let writes = lately().fold(Vec::new(), |sum, lately| added(sum, &lately.writes));
        // Without a leader, only failed writes were timed.
        let latency = |percent| percentile(&writes, percent).filter(|_| is_led).map(millis);
        Frame {
            t,
            leader,
            since,
            leaderless: self.leaderless_since,
            term,
            head: place(head.last_log).1,
            commit: said()
                .map(|said| place(said.committed).1)
                .max()
                .unwrap_or(0),
            revision: state.revision,
            compacted: state.compact_revision.max(0),
            of: self
                .members
                .iter()
                .filter_map(|member| {
                    Some(self.known.get(&member.id)?.standing(t, member.id, &head))
                })
                .collect(),
            reads: lately().map(|lately| lately.reads).sum(),
            refused: lately().map(|lately| lately.refused).sum(),
            p50: latency(50),
            p99: latency(99),
            keys: state.keys,
            size: state.bytes_in_use,
            quota: state.quota_bytes,
            watchers: heard().map(|said| said.watchers).sum(),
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

    /// Whether `leader` and a majority of the voters respond.
    fn has_majority(&self, leader: NodeId) -> bool {
        let responds = |id| self.known.get(&id).is_some_and(|it| it.silent_since == 0);
        let voters = || self.members.iter().filter(|member| !member.is_learner);
        responds(leader) && 2 * voters().filter(|it| responds(it.id)).count() > voters().count()
    }

    /// The log that the others are compared with: the leader's, or without one the newest, which they will have to follow.
    fn head(&self, leader: NodeId, term: u64) -> InspectResponse {
        let said = || self.known.values().map(|known| &known.said);
        let known = self.known.get(&leader).map(|known| &known.said);
        let Some(known) = known.filter(|said| said.last_log.is_some()) else {
            let newest = said().max_by_key(|said| place(said.last_log));
            return newest.cloned().unwrap_or_default();
        };
        let mut head = known.clone();
        // Members are asked one after the other. What somebody has of the leader's term the leader has written.
        let ends = said().flat_map(|said| &said.term_ends);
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

    /// What those say who answer.
    fn heard(&self) -> impl Iterator<Item = &InspectResponse> {
        let known = self.known.values();
        let answering = known.filter(|known| known.silent_since == 0);
        answering.map(|known| &known.said)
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

impl Known {
    fn note(&mut self, t: u64, seen: Option<&Observation>) {
        let answers = seen.is_some_and(|seen| seen.answered.is_some());
        let Some(said) = seen.and_then(|seen| seen.said.as_ref()).filter(|_| answers) else {
            if self.silent_since == 0 {
                self.silent_since = t;
            }
            (self.begun, self.lately) = (None, Lately::default());
            return;
        };
        self.silent_since = 0;
        self.round_trip = seen.and_then(|seen| seen.answered);
        self.is_fresh = is_whole(said);
        if !self.is_fresh {
            self.glimpse(t, said);
            return;
        }
        self.said = said.clone();
        let span = self
            .begun
            .as_ref()
            .map(|(begun, _)| t.saturating_sub(*begun));
        match (&self.begun, span) {
            // It was started anew meanwhile, or nobody looked for long.
            (Some((_, before)), Some(span))
                if span <= SPAN_MS_MAX && before.incarnation == said.incarnation =>
            {
                if span < SPAN_MS {
                    return;
                }
                let a_second = |now: u64, before: u64| now.saturating_sub(before) * 1000 / span;
                let log = less(&said.log_latencies, &before.log_latencies);
                let disk = percentile(&log, 99).map(millis);
                if let Some(p99) = disk {
                    self.slow_disk.note(t, p99);
                }
                self.lately = Lately {
                    reads: a_second(said.reads, before.reads),
                    refused: a_second(said.turned_away, before.turned_away),
                    writes: less(&said.write_latencies, &before.write_latencies),
                    // Between two writes the disk is as it was.
                    disk: disk.or(self.lately.disk),
                };
            }
            _ => self.lately = Lately::default(),
        }
        self.begun = Some((t, said.clone()));
    }

    /// It answers, and was not asked, or not in time: what it said a moment ago is still good.
    fn glimpse(&mut self, t: u64, said: &InspectResponse) {
        let begun = self.begun.as_ref();
        if begun.is_none_or(|(begun, _)| t.saturating_sub(*begun) > SPAN_MS_MAX) {
            (self.begun, self.lately) = (None, Lately::default());
            self.said = said.clone();
            return;
        }
        // Whom it follows now is not known.
        self.said.leader = 0;
        self.said.role.clone_from(&said.role);
        self.said.term = said.term;
        self.said.disk_full = said.disk_full;
        if let Some(last) = said.last_log {
            self.said.last_log = Some(last);
            match self.said.term_ends.first_mut() {
                Some(end) if end.term == last.term => *end = last,
                _ => self.said.term_ends.insert(0, last),
            }
        }
    }

    /// `head` is the leader's report. Without a leader no member can make progress, so none counts as stalled.
    fn note_progress(&mut self, t: u64, head: Option<&InspectResponse>) {
        let said = &self.said;
        let position = match self.is_fresh {
            true => place(said.applied).1,
            false => place(said.last_log).1,
        };
        let is_behind = head.is_some_and(|head| {
            let has_lost_leader = self.is_fresh && said.leader == 0;
            self.silent_since == 0 && (has_lost_leader || position < place(head.last_log).1)
        });
        self.progress.note(t, position, is_behind);
        if self.is_fresh && self.silent_since == 0 {
            self.progress.note_log(t, said.log_pending_ms);
        }
    }

    fn standing(&self, t: u64, id: NodeId, head: &InspectResponse) -> MemberState {
        let said = &self.said;
        let is_silent = self.silent_since != 0;
        let last = place(said.last_log).1;
        let same = match head.member_id == id {
            true => place(head.last_log).1,
            false => same_upto(said, head).min(last),
        };
        MemberState {
            id,
            role: match said.role.as_str() {
                _ if is_silent => "silent",
                "leader" => "leader",
                "candidate" => "candidate",
                "learner" => "learner",
                "follower" => "follower",
                "starting" => "starting",
                _ => "silent",
            },
            term: said.term,
            same,
            own: match said.term_ends.is_empty() || head.term_ends.is_empty() {
                true => 0,
                false => last.saturating_sub(same),
            },
            answers: self.round_trip.filter(|_| !is_silent).map(|took| {
                let micros = u64::try_from(took.as_micros()).unwrap_or(u64::MAX);
                millis(micros)
            }),
            silent: self.silent_since,
            disk: self.lately.disk,
            slow: self.slow_disk.is_slow(t),
            full: said.disk_full,
            stalled: self.progress.stalled_since(t),
            details: (is_whole(said) && said.role != "starting").then(|| Details {
                free: said.free_bytes,
                size: said.bytes_in_use,
                version: said.version.clone(),
                started: said.started_ms,
            }),
        }
    }
}

/// Whether a member has said all this itself.
fn is_whole(said: &InspectResponse) -> bool {
    said.incarnation != 0
}

fn place(position: Option<Position>) -> (u64, u64) {
    position.map_or((0, 0), |at| (at.term, at.index))
}

/// Up to which entry two logs are the same. What has been committed is in both; beyond that, an entry of the same term at
/// the same place has the same before it.
fn same_upto(log: &InspectResponse, head: &InspectResponse) -> u64 {
    let of_a_term = log.term_ends.iter().filter_map(|end| {
        let other = head.term_ends.iter().find(|other| other.term == end.term)?;
        Some(end.index.min(other.index))
    });
    let committed = place(log.committed).1.min(place(head.last_log).1);
    of_a_term.max().unwrap_or(0).max(committed)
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

/// With two digits behind the point: nobody reads more.
#[allow(clippy::cast_precision_loss, reason = "a latency is short")]
fn millis(micros: u64) -> f64 {
    (micros as f64 / 10.0).round() / 100.0
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(term: u64, index: u64) -> Position {
        Position { term, index }
    }

    /// What a member says whose log has terms that end here, newest first.
    fn said(id: NodeId, role: &str, leader: NodeId, ends: &[Position]) -> Observation {
        Observation {
            member: id,
            answered: Some(Duration::from_micros(200)),
            said: Some(InspectResponse {
                member_id: id,
                incarnation: 1,
                role: role.to_owned(),
                leader,
                term: ends[0].term,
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
            is_learner: false,
        };
        frames.know(ids.iter().map(member).collect());
        frames
    }

    #[test]
    fn a_leader_that_was_cut_off_has_entries_of_its_own() {
        let mut frames = frames(&[1, 2, 3]);
        let before = [at(6, 100), at(5, 80)];
        let all = [
            said(1, "leader", 1, &before),
            said(2, "follower", 1, &before),
            said(3, "follower", 1, &[at(6, 90), at(5, 80)]),
        ];
        let frame = frames.next(1000, &all);
        assert_eq!((frame.leader, frame.since, frame.head), (1, 0, 100));
        assert_eq!(frame.of[2].same, 90);
        // The others go on without it. It took some writes in that nobody else has, and names no leader.
        let after = [at(7, 140), at(6, 100), at(5, 80)];
        let all = [
            said(1, "leader", 0, &[at(6, 112), at(5, 80)]),
            said(2, "leader", 2, &after),
            said(3, "follower", 2, &after),
        ];
        let frame = frames.next(2000, &all);
        assert_eq!((frame.leader, frame.since, frame.term), (2, 2000, 7));
        assert_eq!((frame.of[0].same, frame.of[0].own), (100, 12));
        assert_eq!((frame.of[2].same, frame.of[2].own), (140, 0));
        // It is killed: what it had is remembered.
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
    fn a_leader_leads_its_own_term_whoever_stands_for_another() {
        let mut frames = frames(&[1, 2, 3]);
        let log = [at(6, 100)];
        let in_the_next = |role, id| {
            let mut seen = said(id, role, 0, &log);
            seen.said.as_mut().unwrap().term = 7;
            seen
        };
        let stands = in_the_next("candidate", 1);
        let follows = said(3, "follower", 2, &log);
        let frame = frames.next(1000, &[stands.clone(), follows]);
        assert_eq!((frame.leader, frame.term), (2, 6));
        let frame = frames.next(1020, &[stands, in_the_next("follower", 3)]);
        assert_eq!((frame.leader, frame.term), (0, 7));
    }

    #[test]
    fn rates_are_of_the_last_second_however_often_somebody_looks() {
        let mut frames = frames(&[1]);
        let mut seen = said(1, "leader", 1, &[at(1, 1)]);
        let mut last = Frame::default();
        for tick in 0..200u64 {
            let said = seen.said.as_mut().unwrap();
            // A read each tick, and a write of 2 to 2.5 ms.
            said.reads = tick;
            said.write_latencies = vec![0; 45];
            said.write_latencies[44] = tick;
            last = frames.next(10_000 + 20 * tick, std::slice::from_ref(&seen));
        }
        assert_eq!(last.reads, 50);
        assert!(
            last.p99.is_some_and(|p99| (2.0..=2.6).contains(&p99)),
            "{last:?}"
        );
        // Nobody looked for a minute: what was counted then is not of now.
        seen.said.as_mut().unwrap().reads = 1_000_000;
        let frame = frames.next(100_000, &[seen]);
        assert_eq!((frame.reads, frame.p99), (0, None));
    }

    #[test]
    fn a_leader_that_was_asked_first_lacks_nothing() {
        let mut frames = frames(&[1, 2]);
        let all = [
            said(1, "leader", 1, &[at(5, 50), at(4, 9)]),
            said(2, "follower", 1, &[at(5, 54), at(4, 9)]),
        ];
        let frame = frames.next(1000, &all);
        assert_eq!((frame.head, frame.of[1].same, frame.of[1].own), (54, 54, 0));
        assert_eq!((frame.of[0].same, frame.of[0].own), (54, 0));
    }

    #[test]
    fn a_member_that_was_not_asked_is_remembered_for_a_while() {
        let mut frames = frames(&[1, 2]);
        let mut leader = said(2, "leader", 2, &[at(5, 50)]);
        leader.said.as_mut().unwrap().leases = 7;
        let me = said(1, "follower", 2, &[at(5, 50)]);
        assert_eq!(frames.next(1000, &[me.clone(), leader]).leases, Some(7));
        let mut glimpse = said(2, "leader", 0, &[at(5, 60)]);
        glimpse.said.as_mut().unwrap().incarnation = 0;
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
        let mut leader = said(1, "leader", 1, &[at(5, 50)]);
        let follower = said(2, "follower", 1, &[at(5, 50)]);
        let frame = frames.next(1000, &[leader.clone(), follower]);
        assert_eq!((frame.leaderless, frame.leases), (0, Some(0)));
        leader.said.as_mut().unwrap().write_latencies = vec![9];
        for t in [2000, 3000] {
            let frame = frames.next(t, std::slice::from_ref(&leader));
            assert_eq!(
                (frame.leaderless, frame.leases, frame.p50),
                (2000, None, None)
            );
        }
    }

    #[test]
    fn a_member_that_is_one_entry_behind_for_long_is_stalled() {
        let mut frames = frames(&[1, 2, 3]);
        let applied = |id, role, index| {
            let mut seen = said(id, role, 1, &[at(5, 50)]);
            seen.said.as_mut().unwrap().applied = Some(at(5, index));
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
    fn a_member_of_the_first_release_hides_no_alarm() {
        let mut new = said(1, "leader", 1, &[at(5, 50)]);
        new.said.as_mut().unwrap().alarms.push(Default::default());
        let mut old = said(2, "follower", 1, &[at(5, 50)]);
        old.said.as_mut().unwrap().term_ends.clear();
        let frame = frames(&[1, 2]).next(1000, &[new, old]);
        assert_eq!((frame.alarms.len(), frame.of[1].own), (1, 0));
    }

    #[test]
    fn a_frame_is_what_the_page_expects() {
        let mut frames = frames(&[0xab]);
        let frame = frames.next(7, &[said(0xab, "leader", 0xab, &[at(1, 3)])]);
        let json = serde_json::to_value(&frame).unwrap();
        assert_eq!(json["leader"], "00000000000000ab");
        assert_eq!(json["of"][0]["answers"], 0.2);
        assert!(json.get("cuts").is_none());
        assert_eq!(
            serde_json::to_value(Frame::default()).unwrap()["leader"],
            ""
        );
    }
}
