//! Checks the roll calls: each member of a healthy, connected majority must serve and catch up.

use super::{RECOVERS_WITHIN, START, happened, seconds};
use crate::judge::finding::{Finding, Violation};
use crate::record::recording::Recording;
use crate::record::roll_call::{Duty, RollCallAnswer};
use crate::schedule::nemesis::TRUST_DOCTOR;

const JUDGE: &str = "liveness-members";
const PROMISE: &str =
    "Each member of a healthy majority serves writes, reads, renewals and watches, and catches up.";
/// The round trips that catching up can take. A new leader searches for the end of a follower's log, and may then have
/// to offer and send a snapshot.
const CATCH_UP_ROUND_TRIPS: u64 = 12;

pub fn members(recording: &Recording) -> Finding {
    if recording.roll_calls.is_empty() {
        return Finding::not_applicable(JUDGE, PROMISE, "the run had no last act");
    }
    let (excused, judged): (Vec<_>, Vec<_>) = recording
        .roll_calls
        .iter()
        .partition(|it| is_late(recording, it) && is_excused(recording, it));
    let mut late: Vec<_> = judged.iter().filter(|it| is_late(recording, it)).collect();
    // The summary shows only the first violation, so start with those that a broken link can't explain.
    late.sort_by_key(|it| lacks_link_to_leader(recording, it));
    let violations = late.iter().map(|it| violation(recording, it)).collect();
    let slowest = judged.iter().map(|it| it.ended - it.asked).max();
    let summary = format!(
        "{} duties; {} more were excused, because the member had no link to the leader",
        judged.len(),
        excused.len()
    );
    Finding::of(JUDGE, PROMISE, judged.len() as u64, summary, violations)
        .with_margin(format!("slowest member {}", seconds(slowest.unwrap_or(0))))
}

/// The time limit for one check of a roll call. It includes the time for members to start, and for slow syncs and name
/// lookups to finish after their fault has ended.
fn limit(recording: &Recording) -> u64 {
    let aftermath = happened(recording).map(|it| {
        let aftermath = it.fault.aftermath_ms() * 1000;
        // A fault adds time only if its slow syncs or lookups can overlap a roll call. That includes the second roll
        // call, because the last act can keep a fault active until then.
        let mut calls = recording.roll_calls.iter();
        aftermath * u64::from(calls.any(|call| call.asked <= it.ended + aftermath))
    });
    RECOVERS_WITHIN * recording.election_timeout_us() + START + aftermath.max().unwrap_or(0)
}

fn is_late(recording: &Recording, answer: &RollCallAnswer) -> bool {
    let limit = limit(recording) + distance(recording, answer);
    answer.error.is_some() || answer.ended - answer.asked > limit
}

/// The extra time allowed for catching up, if the last act has left a slow link between the member and a leader outside
/// the core (the healed majority).
fn distance(recording: &Recording, answer: &RollCallAnswer) -> u64 {
    let leader = outside_leader(recording, answer).filter(|_| answer.duty == Duty::Converge);
    let at = answer.asked + limit(recording);
    let links = recording.links.iter().rfind(|it| it.at <= at);
    let ways = links.iter().flat_map(|it| &it.ways);
    let own = ways.filter(|(from, to, _)| {
        leader.is_some_and(|it| [(*from, *to), (*to, *from)].contains(&(it, answer.node)))
    });
    CATCH_UP_ROUND_TRIPS * own.map(|it| it.2.delay_ms * 1000).sum::<u64>()
}

/// Whether a late duty is excused because the member has no working link to a leader outside the core. Raft sends
/// entries only from the leader, so the member can't catch up while that leader keeps its quorum. Quorate must still
/// serve on that member through a peer. etcd can't, so all its duties are excused.
fn is_excused(recording: &Recording, answer: &RollCallAnswer) -> bool {
    (answer.duty == Duty::Converge || !recording.about.server.starts_with("quorate"))
        && lacks_link_to_leader(recording, answer)
}

/// The node that leads when the time limit runs out. `None` if it is part of the healed majority (`answer.core`).
fn outside_leader(recording: &Recording, answer: &RollCallAnswer) -> Option<usize> {
    let at = answer.asked + limit(recording);
    let samples = recording.samples.iter().filter(|it| it.at <= at);
    let others = answer.core.iter().filter(|node| **node != answer.node);
    let peers = others.filter_map(|node| samples.clone().rfind(|it| it.node == *node));
    // Use the best-informed peer, because other members of the core can lack a link to the leader too.
    let peer = peers.max_by_key(|it| (it.term, it.leader != 0, it.at));
    let leader = peer.and_then(|peer| recording.samples.iter().find(|it| it.member == peer.leader));
    leader
        .map(|it| it.node)
        .filter(|it| !answer.core.contains(it))
}

fn lacks_link_to_leader(recording: &Recording, answer: &RollCallAnswer) -> bool {
    let at = answer.asked + limit(recording);
    let Some(leader) = outside_leader(recording, answer) else {
        return false;
    };
    let links = recording.links.iter().rfind(|it| it.at <= at);
    links.iter().flat_map(|it| &it.ways).any(|(from, to, way)| {
        [(*from, *to), (*to, *from)].contains(&(leader, answer.node))
            && (way.cut.is_some() || way.largest.is_some())
    })
}

fn follows_doctor(recording: &Recording, answer: &RollCallAnswer) -> bool {
    let mut kills = recording
        .windows
        .iter()
        .filter(|it| it.nemesis == TRUST_DOCTOR);
    kills.any(|it| (it.began..it.ended).contains(&answer.asked))
}

fn violation(recording: &Recording, answer: &RollCallAnswer) -> Violation {
    let core: Vec<String> = answer.core.iter().map(|node| format!("n{node}")).collect();
    let outcome = answer.error.as_deref().unwrap_or("then it did");
    let aside = match lacks_link_to_leader(recording, answer) {
        true => ", which has no link to the leader,",
        false if follows_doctor(recording, answer) => ", after a kill that doctor called safe,",
        false => "",
    };
    Violation {
        title: format!(
            "n{}{aside} did not {} for {}: {outcome}",
            answer.node,
            answer.duty.text(),
            seconds(answer.ended - answer.asked)
        ),
        explanation: format!(
            "{} were healthy and connected from {} on",
            core.join(", "),
            seconds(answer.asked)
        ),
        contradicts: format!("a limit of {}", seconds(limit(recording))),
        at: Some(answer.asked),
        ..Violation::default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::judge::finding::Verdict;
    use crate::record::recording::About;
    use crate::record::timeline::{LinkChange, Sample};
    use quorate_fault_injection::links::link_state::{Cut, LinkState};

    /// n3 leads, and n1 takes this long for a duty.
    fn answered(duty: Duty, took_ms: u64, error: Option<&str>) -> Recording {
        let sample = |node: usize| Sample {
            node,
            member: node as u64,
            leader: 3,
            ..Sample::default()
        };
        Recording {
            about: About {
                server: "quorate 0.3.0".to_owned(),
                election_timeout_ms: 300,
                ..About::default()
            },
            samples: [1, 2, 3].map(sample).to_vec(),
            roll_calls: vec![RollCallAnswer {
                core: vec![1, 2],
                node: 1,
                duty,
                asked: 1000,
                ended: 1000 + took_ms * 1000,
                error: error.map(str::to_owned),
            }],
            ..Recording::default()
        }
    }

    #[test]
    fn only_catching_up_with_a_distant_leader_gets_more_time() {
        let verdict = |duty, took_ms, from| {
            let mut recording = answered(duty, took_ms, None);
            let slow = LinkState {
                delay_ms: 100,
                ..LinkState::default()
            };
            recording.links = vec![LinkChange {
                at: 0,
                ways: vec![(from, 1, slow)],
            }];
            members(&recording).verdict
        };
        assert_eq!(verdict(Duty::Converge, 6500, 3), Verdict::Passed);
        assert_eq!(verdict(Duty::Converge, 6700, 3), Verdict::Failed);
        assert_eq!(verdict(Duty::Converge, 6500, 2), Verdict::Failed);
        assert_eq!(verdict(Duty::Write, 6500, 3), Verdict::Failed);
    }

    #[test]
    fn one_late_or_failing_member_fails_the_run() {
        for duty in Duty::ALL {
            let verdict = |ms, error| members(&answered(duty, ms, error)).verdict;
            assert_eq!(verdict(5300, None), Verdict::Passed);
            assert_eq!(verdict(5500, None), Verdict::Failed);
            assert_eq!(verdict(100, Some("no leader")), Verdict::Failed);
        }
    }

    #[test]
    fn leader_is_known_although_a_second_member_is_cut_off_from_it() {
        let verdict = |term| {
            let mut recording = answered(Duty::Converge, 9000, Some("no answer"));
            recording.roll_calls[0].core.push(4);
            recording.samples.push(Sample {
                at: 1,
                node: 4,
                member: 4,
                term,
                ..Sample::default()
            });
            let ways = vec![(3, 1, LinkState::cut(Cut::Drop))];
            recording.links.push(LinkChange { at: 0, ways });
            members(&recording).verdict
        };
        assert_eq!(verdict(0), Verdict::Passed);
        assert_eq!(verdict(1), Verdict::Failed, "that leader's term is over");
    }

    #[test]
    fn cut_link_to_the_leader_excuses_only_catching_up() {
        let verdict = |duty, from, to| {
            let mut recording = answered(duty, 9000, Some("no answer"));
            let ways = vec![(from, to, LinkState::cut(Cut::Drop))];
            recording.links.push(LinkChange { at: 0, ways });
            members(&recording).verdict
        };
        assert_eq!(verdict(Duty::Converge, 3, 1), Verdict::Passed);
        assert_eq!(verdict(Duty::Converge, 3, 2), Verdict::Failed);
        assert_eq!(verdict(Duty::Write, 3, 1), Verdict::Failed);
    }
}
