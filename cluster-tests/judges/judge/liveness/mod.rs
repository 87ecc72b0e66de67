//! Checks that the cluster serves during faults that leave a working majority, and after every fault.
//!
//! | judge | what must hold |
//! |---|---|
//! | `liveness-during` | writes don't stall for longer than the nemesis allows, if it sets a limit |
//! | `liveness-recovery` | after a fault, a write is acknowledged within [`RECOVERS_WITHIN`] |
//! | `liveness-deposed` | a leader whose disk hangs is replaced within [`DEPOSED_WITHIN`] |
//! | `liveness-elections` | there are no more leader changes than the nemesis allows, if it sets a limit |
//! | `liveness-members` | in and after the last act, each healthy member serves and catches up |
//! | `liveness-answers` | a call doesn't wait on a member that could answer it |
//!
//! The cluster has recovered from an event once it acknowledges a write that was sent after that event. The probes send
//! a write every 40 or 80 ms, to each member in turn.
//!
//! Bounds are in election timeouts (the maximum of the randomized timeout), which is how operators think of them. On
//! real machines, the startup time of a restarted process is added. Slow disks, links and name servers add the delay
//! that they would cause in a correct cluster. All bounds are generous enough for a busy machine, to avoid false
//! alarms.

mod answers;
mod copies;
mod members;
mod old_disk;

pub use answers::answers;
pub use copies::{LostCopies, NO_COPY, lost_copies, time_without_copy};
pub use members::members;
pub use old_disk::{FORGOTTEN, forking_rollback, had_to_fork};

use super::finding::{Finding, Violation};
use crate::record::recording::Recording;
use crate::record::timeline::Window;
use crate::schedule::fault::{DiskFault, Fault, Scope, Who};
use crate::schedule::nemesis;
use crate::workload::DEADLINE;
use std::collections::BTreeSet;
use std::time::Duration;

/// The number of election timeouts allowed between the end of a fault and the first acknowledged write.
pub const RECOVERS_WITHIN: u64 = 8;
/// The number of election timeouts allowed between a leader's disk hanging and another member becoming leader. The
/// leader notices after one timeout and picks a successor. If that member doesn't take over, the leader picks another
/// after four more timeouts.
pub const DEPOSED_WITHIN: u64 = 8;
/// Microseconds allowed for killed members to restart, if a majority needs them.
pub(super) const START: u64 = 3_000_000;
/// How long a slow round trip can still stretch the election timeout after fast ones have resumed.
const STRETCH_FADES: u64 = 1_000_000;

/// An acknowledged write: (time sent, time acknowledged).
pub type Write = (u64, u64);

/// The acknowledged writes, sorted by the time they were sent.
pub fn acknowledged(recording: &Recording) -> Vec<Write> {
    let writes = recording.operations.iter();
    let mut writes: Vec<Write> = writes
        .filter(|operation| operation.is_acknowledged_write())
        .map(|operation| (operation.invoked, operation.completed))
        .collect();
    writes.sort_unstable();
    writes
}

/// The longest time without an acknowledgement between `from` and `to`, including the gaps at both ends. Only writes
/// that were sent in that period count.
pub fn longest_silence(writes: &[Write], from: u64, to: u64) -> u64 {
    let start = writes.partition_point(|(asked, _)| *asked < from);
    let mut answers: Vec<u64> = writes
        .iter()
        .skip(start)
        .take_while(|(asked, _)| *asked < to)
        .map(|(_, answered)| *answered)
        .filter(|answered| *answered <= to)
        .collect();
    answers.sort_unstable();
    let mut last = from;
    let mut longest = 0;
    for answered in answers {
        longest = longest.max(answered - last);
        last = answered;
    }
    longest.max(to.saturating_sub(last))
}

/// The time from `since` to the first acknowledgement of a write that was sent after it.
pub fn first_acknowledged(writes: &[Write], since: u64) -> Option<u64> {
    let start = writes.partition_point(|(asked, _)| *asked < since);
    let answers = writes.iter().skip(start).map(|(_, answered)| *answered);
    answers.min().map(|answered| answered - since)
}

/// Why the cluster can't recover by itself, if the recording proves that.
pub fn needs_operator(recording: &Recording) -> Option<&'static str> {
    let no_copy = lost_copies(recording).map(|_| NO_COPY);
    no_copy.or_else(|| had_to_fork(recording).then_some(FORGOTTEN))
}

fn happened(recording: &Recording) -> impl Iterator<Item = &Window> {
    let windows = recording.windows.iter();
    windows.filter(|window| window.skipped.is_none() && window.ended > window.began)
}

/// Whether no other fault overlaps this one.
fn is_alone(recording: &Recording, window: &Window) -> bool {
    happened(recording)
        .filter(|other| other.step != window.step)
        .all(|other| other.ended <= window.began || window.ended <= other.began)
}

/// The time until which this is the only active fault. That is the fault's end, unless its nemesis also kills a member
/// partway through, in which case it is the time of the kill.
fn alone_until(recording: &Recording, window: &Window) -> Option<u64> {
    if !is_half_broken(window) || is_alone(recording, window) {
        return is_alone(recording, window).then_some(window.ended);
    }
    let others = happened(recording).filter(|it| it.step != window.step && window.began < it.ended);
    others
        .map(|it| it.began)
        .min()
        .filter(|began| window.began < *began)
}

/// When a member outside this fault first stops to repair damage that an earlier fault left. The stop counts as a
/// second fault during `window`, even if the earlier fault has long ended.
///
/// Damage that the member already knew of when `window` began doesn't count.
fn stop_for_repair(recording: &Recording, window: &Window) -> Option<u64> {
    let damages = happened(recording).filter(|it| it.fault.damages().is_some());
    let damaged = damages
        .filter(|it| it.began < window.began)
        .flat_map(|it| &it.struck)
        .filter(|node| !window.struck.contains(node));
    let stops = damaged.filter_map(|node| {
        let own = || recording.samples.iter().filter(|it| it.node == *node);
        let before = own().rfind(|it| it.at <= window.began);
        if before.is_some_and(|it| it.knows_damage) {
            return None;
        }
        let mut steps = own().zip(own().skip(1));
        let stop = steps.find(|(last, next)| {
            window.began <= last.at && last.boot != next.boot && last.repairs < next.repairs
        });
        stop.map(|(last, _)| last.at)
    });
    stops.min()
}

fn is_half_broken(window: &Window) -> bool {
    nemesis::find(&window.nemesis).is_some_and(nemesis::Nemesis::is_half_broken)
}

/// The time that slow disks or links add to a bound. `None` if they are too slow for the probes' deadline.
fn slowness(window: &Window) -> Option<u64> {
    let delay = Duration::from_millis(window.fault.delay_ms());
    match window.fault {
        _ if !is_half_broken(window) => Some(0),
        Fault::Disk {
            who: Who::Follower, ..
        }
        | Fault::LargeValues {
            scope: Scope::Follower,
            ..
        } => Some(0),
        Fault::Disk { who: Who::All, .. } if delay > DEADLINE => None,
        _ => Some(window.fault.delay_ms() * 1000),
    }
}

fn in_timeouts(us: u64, timeout: u64) -> String {
    let tenths = us * 10 / timeout.max(1);
    format!("{}.{} election timeouts", tenths / 10, tenths % 10)
}

pub(super) fn seconds(us: u64) -> String {
    format!("{}.{:02} s", us / 1_000_000, us / 10_000 % 100)
}

/// The longest stall allowed during a window: in election timeouts, and in microseconds including allowances. `None` if
/// there is no limit.
fn serves(window: &Window, timeout: u64) -> Option<(u64, u64)> {
    if window.nemesis == nemesis::LAST_ACT {
        // The remaining majority was under a fault just before this window, so its members may need to restart.
        return Some((RECOVERS_WITHIN, RECOVERS_WITHIN * timeout + START));
    }
    let nemesis = nemesis::find(&window.nemesis)?;
    let within = u64::from(nemesis.expects.serves_within?);
    Some((within, within * timeout + slowness(window)?))
}

/// Whether a member that the fault spares had just been restarted, and hadn't begun to answer yet.
fn is_still_starting(recording: &Recording, window: &Window) -> bool {
    let has_answered = |node: usize, since: u64| {
        let mut samples = recording.samples.iter();
        samples.any(|it| it.node == node && (since..=window.began).contains(&it.at))
    };
    happened(recording).any(|earlier| {
        matches!(
            earlier.fault,
            Fault::Kill { .. } | Fault::PowerCut { .. } | Fault::Stutter { .. }
        ) && (earlier.ended..earlier.ended + START).contains(&window.began)
            && earlier
                .struck
                .iter()
                .any(|node| !window.struck.contains(node) && !has_answered(*node, earlier.ended))
    })
}

/// The extra time allowed if slow links healed just before the fault. Slow links stretch the election timeout to four
/// round trips, and only new responses from the leader shrink it again. So a follower's timeout and the next campaign
/// can each still take the stretched time.
fn stretch_left(recording: &Recording, window: &Window) -> u64 {
    let recent = window.began.saturating_sub(STRETCH_FADES)..=window.began;
    let changes = recording.links.windows(2);
    let before = changes.filter(|it| recent.contains(&it[1].at));
    let delays_ms = before.flat_map(|it| &it[0].ways).map(|it| it.2.delay_ms);
    let round_trip = 2000 * delays_ms.max().unwrap_or(0);
    2 * (4 * round_trip).saturating_sub(recording.election_timeout_us())
}

pub fn during(recording: &Recording) -> Finding {
    const JUDGE: &str = "liveness-during";
    const PROMISE: &str = "The cluster accepts writes as long as a majority can communicate.";
    let timeout = recording.election_timeout_us();
    let writes = acknowledged(recording);
    let mut violations = Vec::new();
    let (mut judged, mut too_short, mut overlapping) = (0, 0, 0);
    let mut worst: Option<(u64, &Window)> = None;
    for window in happened(recording) {
        let Some((within, bound)) = serves(window, timeout) else {
            continue;
        };
        let until = alone_until(recording, window);
        let lacks_data = old_disk::needs_lost_log(recording, window)
            || copies::spares_no_copy(recording, window);
        let Some(until) = until.filter(|_| !lacks_data) else {
            overlapping += 1;
            continue;
        };
        let until = until.min(stop_for_repair(recording, window).unwrap_or(until));
        let bound = bound
            + START * u64::from(is_still_starting(recording, window))
            + stretch_left(recording, window);
        if until - window.began <= bound {
            too_short += 1;
            continue;
        }
        let silence = longest_silence(&writes, window.began, until);
        judged += 1;
        if worst.is_none_or(|(longest, _)| silence > longest) {
            worst = Some((silence, window));
        }
        if silence > bound {
            violations.push(Violation {
                title: format!(
                    "No write was acknowledged for {} during {}",
                    seconds(silence),
                    window.nemesis
                ),
                explanation: format!(
                    "{}; a majority could communicate, so writes should not stall for more than \
                     {within} election timeouts",
                    window.text
                ),
                contradicts: format!("a limit of {within} election timeouts ({})", seconds(bound)),
                at: Some(window.began),
                ..Violation::default()
            });
        }
    }
    let summary = format!(
        "{judged} faults that left a working majority; {too_short} more were not judged, because they were \
         shorter than the allowed stall, and {overlapping} because they met another fault"
    );
    let Some((silence, window)) = worst else {
        return Finding::not_applicable(JUDGE, PROMISE, summary);
    };
    let margin = format!(
        "longest write stall {} ({}), during {}",
        seconds(silence),
        in_timeouts(silence, timeout),
        window.nemesis
    );
    Finding::of(JUDGE, PROMISE, judged, summary, violations).with_margin(margin)
}

/// The time allowed for recovery from a fault, in microseconds.
pub fn bound(window: &Window, timeout: u64) -> u64 {
    let restarts = window.fault.restarts() || window.nemesis == nemesis::LAST_ACT;
    let aftermath_ms = if is_half_broken(window) {
        window.fault.aftermath_ms()
    } else {
        0
    };
    RECOVERS_WITHIN * timeout + aftermath_ms * 1000 + if restarts { START } else { 0 }
}

/// The time from the end of a fault to the next acknowledged write, or `Some(None)` if there was none. Returns `None`
/// if no recovery is required: another fault is active, the next fault or an interruption comes within the bound, or the
/// clients have stopped.
pub fn recovered(recording: &Recording, writes: &[Write], window: &Window) -> Option<Option<u64>> {
    let others = || happened(recording).filter(|other| other.step != window.step);
    let under_another = others().any(|it| it.began <= window.ended && window.ended < it.ended);
    if under_another || recording.about.stopped <= window.ended {
        return None;
    }
    let took = first_acknowledged(writes, window.ended);
    // If the run was interrupted, it counts as ended at its last request. After that, the clients only wait for their
    // responses, and send nothing that could show a recovery.
    let calls = recording.operations.iter().map(|it| it.invoked);
    let interruption = (recording.about.interrupted).then(|| calls.fold(window.ended, u64::max));
    let next = others().map(|other| other.began).chain(interruption);
    let quiet = next
        .filter(|began| *began >= window.ended)
        .min()
        .map_or(u64::MAX, |began| began - window.ended);
    let is_cut_short = quiet < bound(window, recording.election_timeout_us());
    (!is_cut_short || took.is_some_and(|took| took <= quiet)).then_some(took)
}

pub fn recovery(recording: &Recording) -> Finding {
    const JUDGE: &str = "liveness-recovery";
    const PROMISE: &str = "The cluster accepts writes again soon after each fault ends.";
    let timeout = recording.election_timeout_us();
    let writes = acknowledged(recording);
    let mut violations = Vec::new();
    let mut judged = 0;
    let mut worst: Option<(u64, &Window)> = None;
    for window in happened(recording) {
        let Some(took) = recovered(recording, &writes, window) else {
            continue;
        };
        let bound = bound(window, timeout);
        judged += 1;
        let longest = took.unwrap_or(u64::MAX);
        if worst.is_none_or(|(worst, _)| longest > worst) {
            worst = Some((longest, window));
        }
        if took.is_none_or(|took| took > bound) {
            let took = took.map_or("never recovered".to_owned(), |took| {
                format!("took {} to recover", seconds(took))
            });
            violations.push(Violation {
                title: format!("After {}, the cluster {took}", window.nemesis),
                explanation: format!(
                    "{}; once the fault ended, the cluster had {} to acknowledge a write",
                    window.text,
                    seconds(bound)
                ),
                contradicts: format!("a write acknowledged within {}", seconds(bound)),
                at: Some(window.ended),
                ..Violation::default()
            });
        }
    }
    let Some((longest, window)) = worst else {
        return Finding::not_applicable(JUDGE, PROMISE, "no fault to recover from");
    };
    let finding = Finding::of(
        JUDGE,
        PROMISE,
        judged,
        format!("{judged} recoveries"),
        violations,
    );
    if longest == u64::MAX {
        return finding;
    }
    finding.with_margin(format!(
        "slowest recovery {} ({}), after {}",
        seconds(longest),
        in_timeouts(longest, timeout),
        window.nemesis
    ))
}

/// Checks that a leader whose disk hangs is replaced. Such a leader can't acknowledge writes, but it can still send
/// heartbeats, which would prevent an election. The other judges check that it does no harm when the disk recovers.
pub fn deposed(recording: &Recording) -> Finding {
    const JUDGE: &str = "liveness-deposed";
    const PROMISE: &str = "A leader whose disk hangs is replaced.";
    let bound = DEPOSED_WITHIN * recording.election_timeout_us();
    let mut violations = Vec::new();
    let mut judged = 0;
    let mut slowest = 0;
    for window in happened(recording).filter(|window| is_alone(recording, window)) {
        let hangs = matches!(
            window.fault,
            Fault::Disk {
                trouble: DiskFault::Hang,
                ..
            }
        );
        let Some(leader) = window
            .leader
            .filter(|leader| window.struck.contains(leader))
        else {
            continue;
        };
        // The leader waits one election timeout for its disk, and slow links that have only just healed can still
        // stretch that timeout. This happens in the last act, which keeps slow links from earlier faults.
        let bound = bound + stretch_left(recording, window) / 2;
        if !hangs || window.ended - window.began < bound {
            continue;
        }
        judged += 1;
        let within = |at: u64| (window.began..=window.ended).contains(&at);
        let mut samples = recording.samples.iter();
        let next = samples.find(|s| s.role == "leader" && s.node != leader && within(s.at));
        let took = next.map(|sample| sample.at - window.began);
        slowest = slowest.max(took.unwrap_or(0));
        if took.is_none_or(|took| took > bound) {
            let took = took.map_or("never replaced".to_owned(), |took| {
                format!("not replaced for {}", seconds(took))
            });
            violations.push(Violation {
                title: format!("Leader n{leader} had a hung disk and was {took}"),
                explanation: window.text.clone(),
                contradicts: format!("a new leader within {}", seconds(bound)),
                at: Some(window.began),
                ..Violation::default()
            });
        }
    }
    if judged == 0 {
        return Finding::not_applicable(JUDGE, PROMISE, "no leader's disk hung long enough");
    }
    let summary = format!("{judged} leaders whose disk hung");
    Finding::of(JUDGE, PROMISE, judged, summary, violations)
        .with_margin(format!("slowest failover {}", seconds(slowest)))
}

pub fn elections(recording: &Recording) -> Finding {
    const JUDGE: &str = "liveness-elections";
    const PROMISE: &str = "A member that cannot win an election does not disrupt the leader.";
    let mut violations = Vec::new();
    let mut judged = 0;
    let mut most = 0;
    for window in happened(recording).filter(|window| is_alone(recording, window)) {
        let Some(allowed) = nemesis::find(&window.nemesis).and_then(|n| n.expects.elections_max)
        else {
            continue;
        };
        judged += 1;
        let terms: BTreeSet<u64> = recording
            .samples
            .iter()
            .filter(|s| s.role == "leader" && (window.began..=window.ended).contains(&s.at))
            .map(|s| s.term)
            .collect();
        let changes = terms.len().saturating_sub(1);
        most = most.max(changes);
        if changes > allowed as usize {
            violations.push(Violation {
                title: format!("{changes} leader changes during {}", window.nemesis),
                explanation: window.text.clone(),
                contradicts: format!("at most {allowed} allowed; terms with a leader: {terms:?}"),
                at: Some(window.began),
                ..Violation::default()
            });
        }
    }
    if judged == 0 {
        return Finding::not_applicable(JUDGE, PROMISE, "no fault had a limit on leader changes");
    }
    let summary = format!(
        "{judged} faults that should not disrupt the leader; at most {most} leader changes per fault"
    );
    Finding::of(JUDGE, PROMISE, judged, summary, violations)
}

#[cfg(test)]
mod tests;
