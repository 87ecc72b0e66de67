//! Checks that no key stays in a lock's queue for a caller that has given up.
//!
//! It looks only at [`BLOCKED_QUEUE`], where no call ever wins. In other queues, a call can win just as its caller gives
//! up, and its member can't know that.

use super::case::Case;
use super::finding::{Finding, Violation};
use crate::record::call::{Answer, Call, Range, Txn, queue_key};
use crate::record::operation::Operation;
use crate::record::timeline::Life;
use crate::schedule::fault::{DiskFault, Fault};
use crate::workload::{BLOCKED_QUEUE, LEAVING_STEPS, Workload};
use std::collections::BTreeMap;

pub const JUDGE: &str = "lock-left";
const PROMISE: &str = "No key stays in a lock's queue for a caller that has given up.";
/// The time to leave after a fault, in microseconds. A member waits ten seconds for a write that the fault has lost.
const AFTER_FAULT: u64 = 15_000_000;
/// The laboratory can record a fault this much later than it strikes.
const RECORDING_DELAY: u64 = 500_000;
const SHOWN: usize = 3;

/// The calls with one lease, and their numbers.
type Round<'a> = Vec<(usize, &'a Operation)>;

pub fn judge(case: &Case<'_>) -> Finding {
    let (mut rounds, mut reads) = (BTreeMap::<i64, Round<'_>>::new(), Vec::new());
    let (delete, mut deletes) = (Txn::delete(Range::one(BLOCKED_QUEUE)), Vec::new());
    for (number, operation) in case.of(Workload::Lock) {
        match (&operation.call, operation.answer()) {
            (Call::Acquire { name, lease, .. }, _) if name == BLOCKED_QUEUE => {
                rounds.entry(*lease).or_default().push((number, operation));
            }
            (Call::Range(range), Some((_, Answer::Range(found))))
                if range.key.starts_with(BLOCKED_QUEUE) =>
            {
                reads.push((number, operation.invoked, found));
            }
            (Call::Txn(txn), _) if *txn == delete => deletes.push(operation),
            _ => {}
        }
    }
    let (mut judged, mut violations) = (0, Vec::new());
    for (lease, round) in &rounds {
        let mut due = reads
            .iter()
            .filter(|it| is_due(case, round, &deletes, it.1))
            .peekable();
        judged += u64::from(due.peek().is_some());
        // A key on another lease is about to expire.
        if let Some((read, at, _)) = due.find(|it| it.2.kvs.iter().any(|pair| pair.lease == *lease))
        {
            let key = queue_key(BLOCKED_QUEUE, *lease);
            let why = format!("{key} was still in the queue, after its calls had ended");
            violations.push(Violation {
                operations: round.iter().map(|it| it.0).chain([*read]).collect(),
                offender: Some(*read),
                key: Some(key),
                at: Some(*at),
                ..Violation::new("A key outlived its caller", why)
            });
        }
    }
    if judged == 0 {
        return Finding::not_applicable(JUDGE, PROMISE, "no caller gave up in time to be judged");
    }
    violations.truncate(SHOWN);
    let summary = format!("{judged} callers gave up, and kept their leases");
    Finding::of(JUDGE, PROMISE, judged, summary, violations)
}

/// Whether the round's key must be gone by `now`. `deletes` are all deletes that pace a member.
fn is_due(case: &Case<'_>, round: &Round<'_>, deletes: &[&Operation], now: u64) -> bool {
    let calls = || round.iter().map(|it| it.1);
    let began = calls().map(|it| it.invoked).min().unwrap_or(0);
    let ended = calls().map(|it| it.completed).max().unwrap_or(0);
    let (recording, time) = (case.recording, began..now + RECORDING_DELAY);
    let is_called = |node| calls().any(|call| call.node == node);
    let faults = || {
        case.windows()
            .filter(|it| it.began < time.end && it.fault != Fault::OverQuota)
    };
    let lives = || recording.lives.iter().filter(|it| it.at < time.end);
    let links = recording
        .links
        .iter()
        .map(|it| it.at)
        .filter(|at| *at < time.end);
    let last_change = links.chain(lives().map(|it| it.at)).max().unwrap_or(0);
    if now < ended || calls().any(Operation::is_ok) {
        return false;
    }
    if now
        > faults()
            .map(|it| it.ended)
            .fold(ended.max(last_change), u64::max)
            + AFTER_FAULT
    {
        // A member that stops forgets its calls, and the last release's feature levels have no record of them.
        let has_stopped = lives().any(|it| {
            matches!(it.life, Life::Down | Life::PowerCut | Life::Gone)
                && it.at >= began
                && is_called(it.node)
        });
        let may_have_stopped = has_stopped || faults().any(|it| can_restart_a_member(&it.fault));
        return !(may_have_stopped && recording.about.has_old_level);
    }
    // Before that, a key is due only if its members have committed enough writes, and nothing could have lost theirs.
    let has_kept_pace = |node| {
        let own = deletes
            .iter()
            .filter(|it| it.node == node && it.invoked >= ended && it.completed <= now);
        own.take_while(|it| it.is_ok()).count() >= LEAVING_STEPS
    };
    calls().all(|it| has_kept_pace(it.node))
        && last_change < began
        && faults().all(|it| it.ended < began || (it.began < began && is_steady(&it.fault)))
        && !(recording.samples.iter()).any(|it| {
            (it.relays || it.is_cut_off || it.knows_damage)
                && time.contains(&it.at)
                && is_called(it.node)
        })
}

/// Whether a member that commits writes during this fault loses none.
fn is_steady(fault: &Fault) -> bool {
    matches!(
        fault,
        Fault::Partition { .. }
            | Fault::Kill { .. }
            | Fault::PowerCut { .. }
            | Fault::Pause { .. }
            | Fault::Defragment
            | Fault::Nothing
    )
}

/// Whether a member can stop serving within its process, at any time after this fault has begun.
fn can_restart_a_member(fault: &Fault) -> bool {
    match fault {
        Fault::Disk { trouble, .. } => !matches!(
            trouble,
            DiskFault::Slow { .. } | DiskFault::NearlyFull { .. }
        ),
        _ => matches!(
            fault,
            Fault::Damage { .. }
                | Fault::DamageRunning { .. }
                | Fault::BadSector
                | Fault::OldDisk
                | Fault::Diverge
                | Fault::Members { .. }
        ),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::judge::model_store::ModelStore;
    use crate::record::recording::Recording;
    use crate::record::timeline::LifeChange;

    /// A caller gives up, and reads the queue after this many deletes and this much time.
    fn read_after(deletes: usize, after: u64, is_withdrawn: bool) -> Recording {
        let mut store = ModelStore::new();
        let (name, lease, value) = (BLOCKED_QUEUE.to_owned(), 7, None);
        store.unknown("lock.9", Call::Acquire { name, lease, value }, true);
        if is_withdrawn {
            store.delete("member", &queue_key(BLOCKED_QUEUE, lease));
        }
        for _ in 0..deletes {
            store.delete("lock.9", BLOCKED_QUEUE);
        }
        store.now += after;
        store.call(
            "lock.9",
            Call::Range(Range::prefix(format!("{BLOCKED_QUEUE}/"))),
        );
        store.end()
    }

    fn verdict(recording: &Recording) -> (u64, usize) {
        let finding = judge(&Case::new(recording));
        (finding.evaluated, finding.violations.len())
    }

    #[test]
    fn flags_a_key_that_stays_for_longer_than_leaving_takes() {
        assert_eq!(verdict(&read_after(LEAVING_STEPS, 0, true)), (1, 0));
        assert_eq!(verdict(&read_after(LEAVING_STEPS, 0, false)), (1, 1));
        assert_eq!(verdict(&read_after(LEAVING_STEPS - 1, 0, false)), (0, 0));
        assert_eq!(verdict(&read_after(0, AFTER_FAULT, false)), (1, 1));
    }

    #[test]
    fn only_the_death_of_its_own_member_at_an_old_level_excuses_a_key_for_good() {
        for (node, has_old_level, after, expected) in [
            (1, true, 2 * AFTER_FAULT, 0),
            (1, false, 2 * AFTER_FAULT, 1),
            (2, true, 0, 0),
            (2, true, 2 * AFTER_FAULT, 1),
        ] {
            let mut recording = read_after(LEAVING_STEPS, after, false);
            recording.about.has_old_level = has_old_level;
            let (at, life) = (2000, Life::Down);
            recording.lives.push(LifeChange { at, node, life });
            assert_eq!(verdict(&recording).1, expected, "{node} {after}");
        }
    }
}
