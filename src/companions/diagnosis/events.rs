//! The events on the page: elections, members that stop responding or come back, alarms, disk trouble, and membership
//! changes. Events are derived by comparing consecutive frames, so a member and `quorate dev` report the same events.

use super::frame::{Frame, MemberState, id_text};
use super::text::duration_text;
use super::verdict::CUT_OFF;
use quorate_base::types::NodeId;
use quorate_base::witness::{self, Fact};
use quorate_node::Member;
use serde::Serialize;
use std::collections::{BTreeMap, BTreeSet};

/// Leaderless periods shorter than this are reported without a duration, because frames are too far apart to measure
/// them.
const MEASURABLE_MS: u64 = 2000;
/// How long a member must be silent, or the cluster leaderless, before an event is reported. A shorter gap is usually
/// just a late response to a poll, so it is reported only if there was an election.
///
/// Polls are about a second apart. This value is slightly less, so that two missed polls in a row trigger an event.
pub const BLIP_MS: u64 = 900;

/// An event, described in text for the page.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Event {
    /// In Unix milliseconds.
    pub t: u64,
    /// `leader`, `vote`, `lost`, `healed`, `disk`, `alarm`, `members`, `fault` or `storm`.
    pub kind: &'static str,
    pub text: String,
    pub detail: String,
    /// A short label for the timeline. Usually empty.
    pub mark: String,
}

impl Event {
    pub fn new(t: u64, kind: &'static str, text: String) -> Self {
        Self {
            t,
            kind,
            text,
            detail: String::new(),
            mark: String::new(),
        }
    }

    fn explained(self, detail: impl Into<String>) -> Self {
        let detail = detail.into();
        Self { detail, ..self }
    }
}

/// Derives events from consecutive frames.
#[derive(Default)]
pub struct EventDetector {
    before: Option<(Frame, Vec<Member>)>,
    /// The last leader and its term, even if there is none now.
    last_leader: (NodeId, u64),
    /// The members that we saw stop responding. Only these can be reported as back, because after a restart all other
    /// members look unresponsive at first.
    lost: BTreeSet<NodeId>,
    /// The members that have stopped responding, but haven't been silent long enough to be reported.
    late: BTreeSet<NodeId>,
    /// Set while the cluster is known to have no leader. The next leader is then reported, even if it hasn't changed.
    awaits_leader: bool,
    /// How many repairs each member had finished at its last full report.
    repairs: BTreeMap<NodeId, u64>,
}

impl EventDetector {
    /// Returns the events since the previous frame.
    pub fn read(&mut self, frame: &Frame, members: &[Member]) -> Vec<Event> {
        let mut events = self.repairs(frame, members);
        let before = self.before.replace((frame.clone(), members.to_vec()));
        let Some((before, members_before)) = before else {
            self.last_leader = (frame.leader, frame.term);
            self.awaits_leader = frame.leaderless != 0;
            return events;
        };
        let name = |id| name_of(members, &members_before, id);
        let has_election = frame.term > self.last_leader.1;
        for now in &frame.of {
            if let Some(then) = before.of.iter().find(|then| then.id == now.id) {
                self.responsiveness(frame.t, has_election, then, now, &name(now.id), &mut events);
                health(frame, then, now, &name(now.id), &mut events);
                election(frame.t, then, now, &name(now.id), &mut events);
            }
        }
        self.leaders(&before, frame, &name, &mut events);
        alarms(&before, frame, &name, &mut events);
        membership(frame.t, &members_before, members, &mut events);
        events
    }

    fn repairs(&mut self, frame: &Frame, members: &[Member]) -> Vec<Event> {
        let reporting = frame
            .of
            .iter()
            .filter(|it| it.silent == 0 && it.details.is_some());
        let events = reporting.filter_map(|state| {
            let report = &state.evidence.repairs;
            let before = self.repairs.insert(state.id, report.total)?;
            (report.total > before).then(|| {
                let text = format!("{} repaired damaged files", name_of(members, &[], state.id));
                Event::new(frame.t, "disk", text)
                    .explained(format!("The data came from {}.", report.last_source))
            })
        });
        events.collect()
    }

    fn leaders(
        &mut self,
        before: &Frame,
        now: &Frame,
        name: &impl Fn(NodeId) -> String,
        events: &mut Vec<Event>,
    ) {
        if now.leaderless != 0 {
            let is_real =
                now.term > self.last_leader.1 || now.t.saturating_sub(now.leaderless) >= BLIP_MS;
            if is_real && !self.awaits_leader {
                self.awaits_leader = true;
                let event = Event::new(now.t, "vote", "No leader".to_owned());
                events.push(event.explained("Writes are blocked until a majority elects one."));
            }
            return;
        }
        let led = std::mem::replace(&mut self.last_leader, (now.leader, now.term));
        let is_new = led != self.last_leader;
        if !std::mem::take(&mut self.awaits_leader) && !is_new {
            return;
        }
        let (leader, term) = self.last_leader;
        witness::note(Fact::ReportedLeader { leader, term });
        if led.0 == 0 || term <= led.1 {
            // The observer has just started, or was partitioned, so the election may have happened long ago.
            let text = format!("{} is the leader (term {})", name(now.leader), now.term);
            return events.push(Event::new(now.t, "leader", text));
        }
        let previous = now
            .of
            .iter()
            .find(|it| it.id == led.0 && it.id != now.leader);
        let mut details = Vec::from_iter(previous.map(|previous| {
            let why = match previous {
                MemberState { silent: 1.., .. } => "stopped responding",
                MemberState { full: true, .. } => "has a full disk",
                _ => "stepped down or lost contact",
            };
            format!("The previous leader, {}, {why}.", name(previous.id))
        }));
        let gap = now.t.saturating_sub(before.leaderless);
        // A partitioned member can't know whether the other members had a leader, so say only that none was visible.
        if before.leaderless != 0 && gap >= MEASURABLE_MS {
            details.push(format!(
                "No leader was visible for about {}.",
                duration_text(gap)
            ));
        }
        let leader = name(now.leader);
        let text = format!("{leader} was elected leader (term {})", now.term);
        let mark = format!("{leader} elected");
        let event = Event::new(now.t, "leader", text).explained(details.join(" "));
        events.push(Event { mark, ..event });
    }

    fn responsiveness(
        &mut self,
        t: u64,
        has_election: bool,
        then: &MemberState,
        now: &MemberState,
        name: &str,
        events: &mut Vec<Event>,
    ) {
        if now.silent == 0 {
            self.late.remove(&now.id);
        } else if then.silent == 0 {
            self.late.insert(now.id);
        }
        let is_real = has_election || t.saturating_sub(now.silent) >= BLIP_MS;
        match (then.silent, now.silent) {
            (_, 1..) if is_real && self.late.remove(&now.id) => {
                self.lost.insert(now.id);
                events.push(Event::new(t, "lost", format!("{name} stopped responding")));
            }
            (since @ 1.., 0) if self.lost.remove(&now.id) => {
                let text = format!("{name} is responding again");
                let detail = format!(
                    "It was unreachable for {}.",
                    duration_text(t.saturating_sub(since))
                );
                events.push(Event::new(t, "healed", text).explained(detail));
            }
            _ => {}
        }
    }
}

fn name_of(members: &[Member], before: &[Member], id: NodeId) -> String {
    let mut all = members.iter().chain(before);
    match all.find(|member| member.id == id) {
        Some(member) => member.label(),
        None => format!("{id:x}"),
    }
}

fn health(
    frame: &Frame,
    then: &MemberState,
    now: &MemberState,
    name: &str,
    events: &mut Vec<Event>,
) {
    if now.silent != 0 {
        return;
    }
    let mut report = |kind, text| events.push(Event::new(frame.t, kind, text));
    match (then.full, now.full) {
        (false, true) => report("disk", format!("{name}'s disk is full")),
        (true, false) => report("disk", format!("{name} has free disk space again")),
        _ => {}
    }
    match (then.slow, now.slow) {
        (false, true) => report("disk", format!("{name}'s disk is slow")),
        (true, false) => report("disk", format!("{name}'s disk is back to normal")),
        _ => {}
    }
    // A member that is full or cut off makes no progress either, but the cause has its own report.
    let trouble = frame.verdict.unhealthy.get(&id_text(now.id));
    let is_explained = now.full || trouble.is_some_and(|it| it == CUT_OFF);
    if then.stalled == 0 && now.stalled != 0 && !is_explained {
        report("lost", format!("{name} stalled"));
    }
}

fn election(t: u64, then: &MemberState, now: &MemberState, name: &str, events: &mut Vec<Event>) {
    // A candidate that was only silent for a while is still in the same election.
    let is_news = now.term > then.term || (then.role != "candidate" && then.silent == 0);
    if now.role == "candidate" && then.role != "candidate" && is_news {
        let text = format!("{name} started an election (term {})", now.term);
        events.push(Event::new(t, "vote", text));
    }
    let (member, entries) = (now.id, now.evidence.discarded);
    if entries > 0 {
        witness::note(Fact::ReportedDiscard { member, entries });
        let text = match entries {
            1 => format!("{name} discarded 1 uncommitted entry"),
            _ => format!("{name} discarded {entries} uncommitted entries"),
        };
        let detail = "No acknowledged writes were affected.";
        events.push(Event::new(t, "healed", text).explained(detail));
    }
}

fn alarms(before: &Frame, now: &Frame, name: &impl Fn(NodeId) -> String, events: &mut Vec<Event>) {
    let place = |id| match id {
        0 => String::new(),
        id => format!(" on {}", name(id)),
    };
    for alarm in now.alarms.iter().filter(|it| !before.alarms.contains(it)) {
        let text = format!("{} alarm raised{}", alarm.alarm, place(alarm.id));
        let detail = match alarm.alarm.as_str() {
            "NOSPACE" => "Only reads, deletes and compactions are accepted until it is cleared.",
            _ => "Writes are rejected until it is cleared.",
        };
        events.push(Event {
            mark: alarm.alarm.clone(),
            ..Event::new(now.t, "alarm", text).explained(detail)
        });
    }
    for alarm in before.alarms.iter().filter(|it| !now.alarms.contains(it)) {
        let text = format!("{} alarm cleared{}", alarm.alarm, place(alarm.id));
        events.push(Event::new(now.t, "alarm", text));
    }
}

fn role_of(member: &Member) -> &'static str {
    match (member.is_replica, member.is_learner) {
        (true, _) => "replica",
        (false, true) => "learner",
        (false, false) => "voter",
    }
}

fn membership(t: u64, before: &[Member], now: &[Member], events: &mut Vec<Event>) {
    let event = |text| Event::new(t, "members", text);
    let find = |id| before.iter().find(|known| known.id == id);
    let mut moves = Vec::new();
    for member in now {
        let vote = member.lost_vote.as_ref();
        if let Some(vote) =
            vote.filter(|_| find(member.id).is_some_and(|it| it.lost_vote != member.lost_vote))
        {
            let (from, to) = (member.label(), name_of(now, before, vote.to));
            let why = if vote.is_automatic {
                "had failed, and "
            } else {
                ""
            };
            events.push(Event {
                mark: format!("{to} votes"),
                ..event(format!("{from}'s vote moved to {to}"))
                    .explained(format!("{from} {why}is now a replica."))
            });
            moves.extend([member.id, vote.to]);
        }
    }
    for member in now.iter().filter(|it| !moves.contains(&it.id)) {
        let (name, role) = (&member.name, role_of(member));
        // A member has no name until it has started.
        events.push(event(match find(member.id) {
            None if name.is_empty() => {
                format!("A {role} was added at {}", member.peer_urls.join(", "))
            }
            known if !name.is_empty() && known.is_none_or(|it| it.name.is_empty()) => {
                format!("{name} joined as a {role}")
            }
            Some(known) if role_of(known) != role && role == "voter" => {
                format!("{} was promoted to voter", member.label())
            }
            Some(known) if role_of(known) != role => format!("{} became a {role}", member.label()),
            _ => continue,
        }));
    }
    for member in before {
        if now.iter().all(|known| known.id != member.id) {
            events.push(event(format!("{} was removed", member.label())));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::super::frame::{Alarm, Evidence};
    use super::*;

    fn members(ids: &[NodeId]) -> Vec<Member> {
        let member = |id: &NodeId| Member {
            id: *id,
            name: format!("n{id}"),
            peer_urls: Vec::new(),
            client_urls: Vec::new(),
            ..Member::default()
        };
        ids.iter().map(member).collect()
    }

    fn frame(t: u64, (leader, term): (NodeId, u64), of: &[(NodeId, u64, u64)]) -> Frame {
        let standing = |&(id, silent, discarded): &(NodeId, u64, u64)| MemberState {
            id,
            role: if silent > 0 { "silent" } else { "follower" },
            term,
            silent,
            evidence: Evidence {
                discarded,
                ..Evidence::default()
            },
            ..MemberState::default()
        };
        Frame {
            t,
            leader,
            leaderless: if leader == 0 { t } else { 0 },
            term,
            of: of.iter().map(standing).collect(),
            ..Frame::default()
        }
    }

    #[test]
    fn events_are_reported_once_and_in_order() {
        let mut detector = EventDetector::default();
        let all = [(1, 0, 0), (2, 0, 0)];
        let mut alarmed = frame(9000, (2, 7), &all);
        alarmed.alarms.push(Alarm {
            id: 2,
            alarm: "NOSPACE".into(),
        });
        let scenario = [
            (frame(1000, (1, 6), &all), members(&[1, 2])),
            (
                frame(2000, (0, 7), &[(1, 2000, 0), (2, 0, 0)]),
                members(&[1, 2]),
            ),
            (
                frame(2400, (2, 7), &[(1, 2000, 0), (2, 0, 0)]),
                members(&[1, 2]),
            ),
            (
                frame(3000, (2, 7), &[(1, 0, 3), (2, 0, 0)]),
                members(&[1, 2]),
            ),
            (frame(4000, (2, 7), &all), members(&[1, 2, 3])),
            (alarmed, members(&[2, 3])),
            (frame(9500, (2, 7), &all), members(&[2, 3])),
        ];
        let mut reported = Vec::new();
        for (frame, members) in &scenario {
            let events = detector.read(frame, members);
            reported.extend(
                events
                    .into_iter()
                    .map(|event| format!("{}: {}", event.kind, event.text)),
            );
        }
        let expected = [
            "lost: n1 stopped responding",
            "vote: No leader",
            "leader: n2 was elected leader (term 7)",
            "healed: n1 is responding again",
            "healed: n1 discarded 3 uncommitted entries",
            "members: n3 joined as a voter",
            "alarm: NOSPACE alarm raised on n2",
            "members: n1 was removed",
            "alarm: NOSPACE alarm cleared on n2",
        ];
        assert_eq!(reported, expected);
    }

    /// The last event after each of these frames.
    fn last_events(frames: &[Frame]) -> Vec<Option<Event>> {
        let mut detector = EventDetector::default();
        let read = |frame| detector.read(frame, &members(&[1, 2])).pop();
        frames.iter().map(read).collect()
    }

    #[test]
    fn a_leaderless_period_gets_a_duration_only_if_long_enough_to_measure() {
        let all = [(1, 0, 0), (2, 0, 0)];
        let events = last_events(&[
            frame(1000, (1, 6), &all),
            frame(2000, (0, 6), &all),
            frame(68_000, (1, 7), &all),
            frame(68_020, (0, 7), &all),
            frame(68_057, (1, 8), &all),
        ]);
        let detail = |at: usize| events[at].as_ref().unwrap().detail.as_str();
        assert_eq!(detail(2), "No leader was visible for about 66 s.");
        assert_eq!(detail(4), "");
    }

    #[test]
    fn a_silence_without_an_election_is_reported_only_if_it_lasts() {
        let texts = |length: u64| {
            let all = [(1, 0, 0), (2, 0, 0)];
            let silent = frame(2000, (0, 6), &[(1, 2000, 0), (2, 0, 0)]);
            let later = |t| Frame {
                t,
                ..silent.clone()
            };
            let mut detector = EventDetector::default();
            let frames = [
                frame(1000, (1, 6), &all),
                later(2000),
                later(2000 + length),
                later(2020 + length),
                frame(2040 + length, (1, 6), &all),
            ];
            let events = frames
                .iter()
                .flat_map(|it| detector.read(it, &members(&[1, 2])));
            Vec::from_iter(events.map(|it| it.text)).join("; ")
        };
        assert_eq!(texts(400), "");
        assert_eq!(
            texts(1000),
            "n1 stopped responding; No leader; n1 is responding again; n1 is the leader (term 6)"
        );
    }

    #[test]
    fn a_restarted_member_does_not_report_that_the_others_came_back() {
        let events = last_events(&[
            frame(1000, (1, 6), &[(1, 0, 0), (2, 1000, 0)]),
            frame(2000, (1, 6), &[(1, 0, 0), (2, 0, 0)]),
        ]);
        assert_eq!(events, [None, None]);
    }
}
