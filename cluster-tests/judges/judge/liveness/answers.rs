//! Checks that a member doesn't keep a client waiting for an answer that it could give.
//!
//! The client has one endpoint and never retries. So a member that can't serve it *holds* the call: it keeps the call
//! waiting instead of rejecting it. Only simulations have this client.

use super::{happened, seconds};
use crate::judge::case::Case;
use crate::judge::clients::{RETRANSMISSION_MAX, life_at};
use crate::judge::finding::{Finding, Violation};
use crate::record::recording::Recording;
use crate::record::request::{Kind, PLAIN_KEY, Request};
use crate::record::timeline::Life;
use crate::schedule::fault::{DiskFault, Fault};
use crate::workload::PROBE;

const JUDGE: &str = "liveness-answers";
const PROMISE: &str = "A call doesn't wait on a member that has applied it, or that serves again.";
/// How long a member can take to notice that it can now answer a call that it has kept waiting, in microseconds.
const NOTICE: u64 = 1_000_000;
/// How late a kill by a trap can be recorded. The runner records it on its next turn, a little after the kill has ended
/// the member's calls.
const RECORDING_DELAY: u64 = 25_000;
/// A put that fails later than this counts as a timeout, even if its error is a rejection.
///
/// The member's own rejections come earlier, because it stops holding a call 150 ms before the client's deadline of 5
/// s. A later one comes from a peer that the put was relayed to, and leaves no time for another attempt.
const HOLD_MAX: u64 = 4_940_000;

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
        Some(revision) => {
            has_applied(recording, node, revision, put.invoked, due).then_some("had applied it")
        }
        // A timeout is the documented answer to a write that was lost on its way.
        None if (got_no_answer(put, node) || was_ended_by_disk(recording, put, node))
            && may_be_lost(recording, put) =>
        {
            None
        }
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

/// Whether the put timed out. A put also counts if its member was replaced meanwhile, because killing that member ends
/// its calls before they can time out.
fn got_no_answer(put: &Request, node: usize) -> bool {
    put.is_timeout() || put.completed - put.invoked > HOLD_MAX || !put.members.contains(&node)
}

/// Whether the put ended before its timeout because the member stopped. A member stops when its disk fails. It also
/// stops to repair damage, which it can find at any time after the fault.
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

/// Whether a fault lasted during the put, or had hit a link or a member so recently that TCP could still be backing off.
fn may_be_lost(recording: &Recording, put: &Request) -> bool {
    let recent = put.invoked.saturating_sub(RETRANSMISSION_MAX)..=put.completed;
    happened(recording).any(|it| it.began <= put.completed && put.invoked <= it.ended)
        || recording.links.iter().any(|it| recent.contains(&it.at))
        || recording.lives.iter().any(|it| recent.contains(&it.at))
}

/// Whether the member had applied `revision` by the time `by`.
///
/// False if it installed a snapshot after `from`. The put's entry may have been in that snapshot, and then the member
/// doesn't know the put's outcome and can't answer.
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

/// Whether the member was serving from `from` to `to`: it acknowledged a probe's write shortly before `from`, and no
/// probe's write in that period failed.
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
    use crate::record::timeline::Window;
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
}
