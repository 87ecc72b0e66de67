//! Checks that a member doesn't keep a client waiting for an answer that it could give.
//!
//! The client has one endpoint and no retries, so members hold its calls instead of rejecting them. Only simulations record it.

use super::{happened, seconds};
use crate::cluster::link_state::Cut;
use crate::history::recording::Recording;
use crate::history::request::{Kind, PLAIN_KEY, Request};
use crate::history::timeline::Life;
use crate::judge::case::Case;
use crate::judge::clients::{RETRANSMISSION_MAX, life_at};
use crate::judge::finding::{Finding, Violation};
use crate::schedule::fault::{DiskFault, Fault};
use crate::workload::probe::PROBE;
use std::ops::Range;

const JUDGE: &str = "liveness-answers";
const PROMISE: &str = "A call doesn't wait on a member that has applied it, or that serves again.";
/// How long a member can take to notice, in microseconds.
const NOTICE: u64 = 1_000_000;
/// A kill by a trap is recorded at the runner's next turn, so a little after the calls that it has ended.
const RECORDING_DELAY: u64 = 25_000;
/// A member ends a hold 100 ms before the client's deadline of 5 s. A later rejection comes from a peer that the put was relayed
/// to, and leaves no time for another attempt.
const HOLD_MAX: u64 = 4_940_000;
/// A member's own proposals have arrived this long after it was cut off, unless TCP holds them back.
const IN_FLIGHT_MAX: u64 = 500_000;

pub fn answers(case: &Case<'_>) -> Finding {
    let requests = case.recording.requests.iter();
    let puts: Vec<&Request> = requests.filter(|it| it.kind == Kind::PlainPut).collect();
    if puts.is_empty() {
        return Finding::not_applicable(JUDGE, PROMISE, "only the simulation checks this");
    }
    let violations = puts.iter().filter_map(|put| violation(case, put)).collect();
    let summary = format!("{} puts by a client without retries", puts.len());
    Finding::of(JUDGE, PROMISE, puts.len() as u64, summary, violations)
}

fn violation(case: &Case<'_>, put: &Request) -> Option<Violation> {
    let (recording, node, error) = (case.recording, *put.asked.first()?, put.error.as_ref()?);
    let due = put
        .completed
        .checked_sub(NOTICE)
        .filter(|it| *it > put.invoked)?;
    // The connection to a member that was paused or lost power can stay silent, and then the put never arrives.
    let was_off = life_at(
        recording,
        node,
        put.invoked.saturating_sub(RETRANSMISSION_MAX),
    ) == Life::PowerCut;
    let mut lives = recording.lives.iter();
    if was_off
        || lives.any(|it| {
            let silent = match it.life {
                Life::PowerCut => RETRANSMISSION_MAX,
                _ => NOTICE,
            };
            it.node == node
                && (put.invoked.saturating_sub(silent)..=put.completed + RECORDING_DELAY)
                    .contains(&it.at)
        })
    {
        return None;
    }
    let fact = match revision_of(case, put) {
        Some(revision)
            if put.is_timeout() && has_lost_relayed_response(recording, node, put, revision) =>
        {
            None
        }
        Some(revision) => {
            has_applied(recording, node, revision, put.invoked, due).then_some("had applied it")
        }
        // A timeout is the documented answer to a write that was lost on its way.
        None if (got_no_answer(put, node) || was_ended_by_disk(recording, put, node))
            && may_be_lost(recording, put) =>
        {
            None
        }
        None if was_stuck_on_detour(recording, node, put.invoked, due) => None,
        None => serves(recording, node, due, put.completed).then_some("was serving other calls"),
    }?;
    Some(Violation {
        title: format!(
            "A put failed at {} although n{node} {fact}: {error}",
            seconds(put.completed)
        ),
        explanation: format!("it began at {}", seconds(put.invoked)),
        contradicts: format!("n{node} {fact} by {}", seconds(due)),
        at: Some(put.completed),
        ..Violation::default()
    })
}

fn revision_of(case: &Case<'_>, put: &Request) -> Option<i64> {
    let (key, prefix) = (case.log.keys.find(PLAIN_KEY)?, format!("{}:", put.invoked));
    let mut versions = case.log.history(key).iter();
    let version = versions.find(|it| it.value.is_some_and(|it| it.starts_with(&prefix)))?;
    Some(version.revision)
}

/// A member that is replaced gets killed, which ends its calls before they time out.
fn got_no_answer(put: &Request, node: usize) -> bool {
    put.is_timeout() || put.completed - put.invoked > HOLD_MAX || !put.members.contains(&node)
}

/// A member stops when its disk fails, or to repair damage, which it can find at any later time. That also ends its calls
/// before they time out.
fn was_ended_by_disk(recording: &Recording, put: &Request, node: usize) -> bool {
    put.error
        .as_ref()
        .is_some_and(|it| it.ends_with("server stopped"))
        && happened(recording).any(|it| {
            let until = match it.fault {
                Fault::Disk {
                    trouble: DiskFault::WriteError | DiskFault::SyncError | DiskFault::ReadError,
                    ..
                } => it.ended,
                Fault::DamageRunning { .. } | Fault::BadSector | Fault::Diverge => u64::MAX,
                _ => return false,
            };
            it.struck.contains(&node) && (it.began..=until).contains(&put.completed)
        })
}

/// A member that is cut off relays a put through a peer. If the link to a peer drops everything, the put can arrive only after
/// healing, and the peer's rejection then leaves no time for another attempt.
fn was_stuck_on_detour(recording: &Recording, node: usize, invoked: u64, due: u64) -> bool {
    let mut own = recording.samples.iter().filter(|it| it.node == node);
    let first = recording.links.partition_point(|it| it.at <= invoked);
    let changes = recording.links.iter().skip(first.saturating_sub(1));
    let mut changes = changes.take_while(|it| it.at < due);
    let was_cut_off = own
        .rfind(|it| it.at <= invoked)
        .is_some_and(|it| it.is_cut_off);
    was_cut_off
        && first > 0
        && changes.all(|change| {
            let mut ways = change.ways.iter();
            ways.any(|(from, _, way)| *from == node && way.cut == Some(Cut::Drop))
        })
}

/// Whether a fault lasted during the put, or had hit a link or a member so recently that TCP could still be backing off.
fn may_be_lost(recording: &Recording, put: &Request) -> bool {
    let recent = put.invoked.saturating_sub(RETRANSMISSION_MAX)..=put.completed;
    happened(recording).any(|it| it.began <= put.completed && put.invoked <= it.ended)
        || recording.links.iter().any(|it| recent.contains(&it.at))
        || recording.lives.iter().any(|it| recent.contains(&it.at))
}

/// A relayed call has no stamp, so only its response tells its outcome. After a cut, TCP can hold that back for seconds.
/// On a detour, it comes from the leader through a peer, so either hop can lose it.
fn has_lost_relayed_response(
    recording: &Recording,
    node: usize,
    put: &Request,
    revision: i64,
) -> bool {
    let own = || recording.samples.iter().filter(|it| it.node == node);
    let around = [
        own().rfind(|it| it.at <= put.invoked),
        own().find(|it| it.at > put.invoked),
    ];
    let first = recording.links.partition_point(|it| it.at <= put.invoked);
    let changes = recording.links.iter().skip(first.saturating_sub(1));
    let mut changes = changes.take_while(|it| it.at < put.completed);
    let applied = recording.samples.iter().find(|it| it.revision >= revision);
    // After that, the response has left the peer.
    let during = put.invoked..applied.map_or(put.completed, |it| it.at + NOTICE);
    let has_led = |peer: usize| {
        let mut samples = recording.samples.iter();
        samples.any(|it| it.node == peer && it.role == "leader" && during.contains(&it.at))
    };
    let is_detour = took_detour(recording, node, put.invoked, revision);
    let is_cut = changes.any(|change| {
        let is_first_hop = |from| is_detour && change.at < during.end && has_led(from);
        (change.ways.iter())
            .any(|(from, to, way)| way.cut.is_some() && (*to == node || is_first_hop(*from)))
    });
    let peer_fell_silent = (recording.lives.iter())
        .any(|it| matches!(it.life, Life::PowerCut | Life::Paused) && during.contains(&it.at));
    (is_detour || around.into_iter().flatten().any(|it| it.relays))
        && (is_cut || peer_fell_silent || has_leader_hung(recording, &during))
}

/// Whether a member led with a hung disk during this time, and the disk still hung at its end. Its last entries can be committed
/// by its successor, but it can't learn that, and so can't respond.
fn has_leader_hung(recording: &Recording, during: &Range<u64>) -> bool {
    let hangs = |fault: &Fault| {
        matches!(
            fault,
            Fault::Disk {
                trouble: DiskFault::Hang,
                ..
            }
        )
    };
    happened(recording)
        .filter(|it| hangs(&it.fault) && it.ended >= during.end)
        .any(|hang| {
            let hung = hang.began.max(during.start)..during.end;
            (recording.samples.iter()).any(|it| {
                it.role == "leader" && hang.struck.contains(&it.node) && hung.contains(&it.at)
            })
        })
}

/// A member that is cut off proposes nothing, so a put that was applied meanwhile went through a peer. That includes a put
/// that the member had been holding since before.
fn took_detour(recording: &Recording, node: usize, invoked: u64, revision: i64) -> bool {
    let samples = recording.samples.iter();
    let own = samples.clone().filter(|it| it.node == node);
    let applied = samples.clone().find(|it| it.revision >= revision);
    let since = applied.map_or(0, |it| it.at.saturating_sub(IN_FLIGHT_MAX));
    let sent = own.clone().rfind(|it| it.at <= invoked.max(since));
    sent.zip(applied).is_some_and(|(sent, applied)| {
        sent.is_cut_off
            && own
                .filter(|it| (sent.at..=applied.at).contains(&it.at))
                .all(|it| it.is_cut_off)
    })
}

/// A member that gets an entry in a snapshot doesn't learn its outcome.
fn has_applied(recording: &Recording, node: usize, revision: i64, from: u64, by: u64) -> bool {
    let own = || recording.samples.iter().filter(|it| it.node == node);
    let (before, then) = (
        own().rfind(|it| it.at <= from),
        own().rfind(|it| it.at <= by),
    );
    before.zip(then).is_some_and(|(before, then)| {
        then.revision >= revision && then.snapshots_installed == before.snapshots_installed
    })
}

/// Whether the member had acknowledged a probe by `from`, and every later one until `to`.
fn serves(recording: &Recording, node: usize, from: u64, to: u64) -> bool {
    let operations = recording.operations.iter();
    let mut probes =
        operations.filter(|it| it.workload == PROBE && it.node == node && it.call.writes());
    let last = probes.clone().rfind(|it| it.completed <= from);
    last.is_some_and(|it| it.is_ok() && it.completed + NOTICE > from)
        && probes.all(|it| it.is_ok() || !(from..=to).contains(&it.invoked))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cluster::link_state::LinkState;
    use crate::history::timeline::{LifeChange, LinkChange, Sample, Window};
    use crate::schedule::fault::Who;

    #[test]
    fn rejection_counts_as_a_timeout_only_after_any_hold_has_ended() {
        let is_late = |completed| {
            let put = Request {
                kind: Kind::PlainPut,
                invoked: 0,
                completed,
                asked: vec![3],
                attempts: 1,
                dialed: Vec::new(),
                members: vec![1, 2, 3],
                error: Some("Unavailable".to_owned()),
            };
            got_no_answer(&put, 3)
        };
        assert!(is_late(4_970_000) && !is_late(4_915_000));
    }

    #[test]
    fn put_took_a_detour_only_if_its_member_was_cut_off_until_it_was_applied() {
        for (cut_off, expected) in [(0..9, true), (3..9, false), (0..4, false)] {
            let mut recording = Recording::default();
            recording.samples.extend((0..9).map(|at| Sample {
                at,
                node: 3,
                revision: (at >= 5).into(),
                is_cut_off: cut_off.contains(&at),
                ..Sample::default()
            }));
            assert_eq!(took_detour(&recording, 3, 2, 1), expected, "{cut_off:?}");
        }
    }

    /// n1 leads, and applies a put of n3 after two seconds.
    fn is_lost_on_detour(cut_off_from: u64, fault: impl Fn(&mut Recording)) -> bool {
        let mut recording = Recording::default();
        for at in (0..5_000_000).step_by(100_000) {
            recording
                .samples
                .extend([(1, "leader"), (3, "follower")].map(|(node, role)| Sample {
                    at,
                    node,
                    role: role.to_owned(),
                    revision: (at >= 2_000_000).into(),
                    is_cut_off: node == 3 && at >= cut_off_from,
                    ..Sample::default()
                }));
        }
        fault(&mut recording);
        has_lost_relayed_response(&recording, 3, &put_at_n3(0, 5_000_000), 1)
    }

    fn put_at_n3(invoked: u64, completed: u64) -> Request {
        Request {
            kind: Kind::PlainPut,
            invoked,
            completed,
            asked: vec![3],
            attempts: 1,
            dialed: Vec::new(),
            members: vec![1, 2, 3],
            error: None,
        }
    }

    #[test]
    fn only_a_members_own_failing_disk_or_damage_explains_that_it_has_stopped() {
        let is_explained = |fault, struck, completed, error: &str| {
            let mut recording = Recording::default();
            recording.windows.push(Window {
                step: 0,
                nemesis: String::new(),
                fault,
                text: String::new(),
                began: 10,
                ended: 20,
                leader: None,
                struck: vec![struck],
                skipped: None,
            });
            let put = Request {
                error: Some(error.to_owned()),
                ..put_at_n3(0, completed)
            };
            was_ended_by_disk(&recording, &put, 3)
        };
        let stopped = "Unavailable: etcdserver: server stopped";
        let disk = |trouble| Fault::Disk {
            who: Who::One,
            trouble,
        };
        let failing = || disk(DiskFault::WriteError);
        assert!(is_explained(failing(), 3, 15, stopped));
        assert!(!is_explained(failing(), 3, 15, "Unavailable"));
        assert!(!is_explained(failing(), 3, 9, stopped));
        assert!(!is_explained(failing(), 3, 21, stopped));
        assert!(!is_explained(failing(), 2, 15, stopped));
        assert!(!is_explained(disk(DiskFault::Hang), 3, 15, stopped));
        assert!(is_explained(Fault::BadSector, 3, 21, stopped));
        assert!(!is_explained(Fault::BadSector, 3, 9, stopped));
        assert!(!is_explained(Fault::BadSector, 2, 21, stopped));
    }

    #[test]
    fn put_is_stuck_on_a_detour_only_while_a_link_from_its_member_drops_everything() {
        let is_stuck = |is_cut_off, from, healed| {
            let mut recording = Recording::default();
            recording.samples.push(Sample {
                node: 3,
                is_cut_off,
                ..Sample::default()
            });
            let cut = vec![(from, 2, LinkState::cut(Cut::Drop))];
            for (at, ways) in [(5, cut), (healed, Vec::new())] {
                recording.links.push(LinkChange { at, ways });
            }
            was_stuck_on_detour(&recording, 3, 10, 20)
        };
        assert!(is_stuck(true, 3, 25));
        assert!(!is_stuck(false, 3, 25) && !is_stuck(true, 1, 25) && !is_stuck(true, 3, 15));
    }

    #[test]
    fn detour_can_lose_a_response_between_the_leader_and_the_peer() {
        let is_lost = |cut_off_from, from, to| {
            is_lost_on_detour(cut_off_from, |it| {
                let ways = vec![(from, to, LinkState::cut(Cut::Drop))];
                it.links.push(LinkChange {
                    at: 2_000_000,
                    ways,
                });
            })
        };
        assert!(is_lost(0, 1, 2));
        assert!(!is_lost(0, 2, 1) && !is_lost(u64::MAX, 1, 2));
    }

    #[test]
    fn relayed_put_loses_its_response_only_to_a_lasting_hang_of_the_leaders_disk() {
        let is_lost = |struck, began, ended| {
            is_lost_on_detour(0, |it| {
                it.windows.push(Window {
                    step: 0,
                    nemesis: String::new(),
                    fault: Fault::Disk {
                        who: Who::One,
                        trouble: DiskFault::Hang,
                    },
                    text: String::new(),
                    began,
                    ended,
                    leader: None,
                    struck: vec![struck],
                    skipped: None,
                });
            })
        };
        assert!(is_lost(1, 1_000_000, 6_000_000));
        assert!(!is_lost(2, 1_000_000, 6_000_000), "a follower's disk hung");
        assert!(!is_lost(1, 1_000_000, 2_500_000), "it could still respond");
        assert!(!is_lost(1, 3_100_000, 6_000_000), "it was overdue");
    }

    #[test]
    fn held_put_can_lose_its_response_with_a_peer_that_falls_silent() {
        let is_lost = |cut_off_from, life, at| {
            is_lost_on_detour(cut_off_from, |it| {
                it.lives.push(LifeChange { at, node: 2, life });
            })
        };
        for life in [Life::PowerCut, Life::Paused] {
            assert!(is_lost(1_000_000, life, 2_100_000));
            assert!(!is_lost(1_800_000, life, 2_100_000), "it was proposed");
            assert!(!is_lost(1_000_000, life, 3_100_000), "it was overdue");
        }
        assert!(!is_lost(1_000_000, Life::Down, 2_100_000));
    }

    #[test]
    fn response_counts_as_lost_only_if_a_relaying_member_was_cut_off_meanwhile() {
        let is_lost = |relays, to, cut_at| {
            let mut recording = Recording::default();
            recording.samples.push(Sample {
                node: 3,
                relays,
                ..Sample::default()
            });
            for (at, ways) in [
                (cut_at, vec![(1, to, LinkState::cut(Cut::Drop))]),
                (cut_at + 30, Vec::new()),
            ] {
                recording.links.push(LinkChange { at, ways });
            }
            has_lost_relayed_response(&recording, 3, &put_at_n3(100, 150), 1)
        };
        assert!(is_lost(true, 3, 90) && is_lost(true, 3, 101));
        assert!(!is_lost(false, 3, 90) && !is_lost(true, 2, 90));
        assert!(!is_lost(true, 3, 60) && !is_lost(true, 3, 150));
    }
}
