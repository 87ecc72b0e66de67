//! Checks that the run proved something. A run in which nothing could go wrong is vacuous, and fails.
//!
//! | judge | what must have happened |
//! |---|---|
//! | `coverage-faults` | every requested and supported fault was injected, and targeted leaders were replaced |
//! | `coverage-judges` | each workload's judge had something to judge |
//! | `coverage-load` | all workloads and members had load; writes succeeded before and during survivable faults |

use super::finding::{Finding, Violation};
use super::liveness::{acknowledged, longest_silence};
use crate::feature::Feature;
use crate::record::recording::Recording;
use crate::record::timeline::Window;
use crate::schedule::fault::{DiskFault, Fault, Who};
use crate::schedule::nemesis;
use crate::workload::PROBE;
use std::collections::{BTreeMap, BTreeSet};

/// The minimum number of acknowledged writes before the first fault.
pub const CALM_WRITES: usize = 50;
/// The minimum number of acknowledged writes during a fault that leaves a majority.
pub const FAULT_WRITES: usize = 10;
/// The minimum number of successful operations for each workload.
const WORKLOAD_ANSWERS: usize = 10;
/// A leader must be replaced if a fault hits it for more than this many election timeouts.
const REPLACED_AFTER: u64 = 8;

#[expect(clippy::needless_pass_by_value, reason = "callers format it for this")]
fn vacuous(title: String, explanation: &str) -> Violation {
    Violation::new(&title, explanation)
}

fn happened(recording: &Recording) -> impl Iterator<Item = &Window> {
    recording
        .windows
        .iter()
        .filter(|window| window.skipped.is_none())
}

/// Whether the fault forces a leader out. A leader that is only slow, has a wrong clock or hasn't noticed damage can
/// stay.
fn deposes(fault: &Fault, election_timeout_us: u64) -> bool {
    match fault {
        // Followers can wait two timeouts for a silent leader, and then need time to elect another.
        Fault::Flapping { cut_ms, .. } => cut_ms * 1000 > 3 * election_timeout_us,
        Fault::Throttle { .. } | Fault::Clock { .. } | Fault::DamageRunning { .. } => false,
        // No member is running to notice.
        Fault::Pause { who: Who::All } => false,
        Fault::Disk { trouble, .. } => trouble.deposes(),
        _ => true,
    }
}

/// The faults that hit a leader for long enough to force an election.
fn deposing(recording: &Recording) -> Vec<&Window> {
    let long = REPLACED_AFTER * recording.election_timeout_us();
    happened(recording)
        .filter(|window| {
            window
                .leader
                .is_some_and(|leader| window.struck.contains(&leader))
        })
        .filter(|window| window.ended - window.began > long)
        .filter(|window| deposes(&window.fault, recording.election_timeout_us()))
        // Skip a fault that overlaps faults on other members, because no majority may be left to elect a successor.
        .filter(|window| others_struck(recording, window).next().is_none())
        .collect()
}

/// The faults that hit other members while this one lasted.
fn others_struck<'a>(
    recording: &'a Recording,
    window: &'a Window,
) -> impl Iterator<Item = &'a Window> {
    happened(recording).filter(|it| {
        it.struck.iter().any(|node| !window.struck.contains(node))
            && it.began < window.ended
            && window.began < it.ended
    })
}

pub fn faults(recording: &Recording) -> Finding {
    const JUDGE: &str = "coverage-faults";
    const PROMISE: &str = "The faults took effect.";
    if recording.schedule.steps.is_empty() {
        return Finding::not_applicable(JUDGE, PROMISE, "no faults were asked for");
    }
    let mut violations = Vec::new();
    let asked: BTreeSet<&str> = recording
        .schedule
        .steps
        .iter()
        .map(|s| s.nemesis.as_str())
        .collect();
    let struck: BTreeSet<&str> = happened(recording).map(|w| w.nemesis.as_str()).collect();
    let impossible: BTreeSet<&str> = recording
        .windows
        .iter()
        .filter(|window| window.skipped.is_some())
        .map(|window| window.nemesis.as_str())
        .collect();
    for name in asked
        .iter()
        .filter(|name| !struck.contains(*name) && !impossible.contains(*name))
    {
        violations.push(vacuous(
            format!("{name} never struck"),
            "the run ended before its turn came",
        ));
    }
    if struck.is_empty() {
        violations.push(vacuous(
            "no fault struck".to_owned(),
            "this cluster can have none of those that were asked for",
        ));
    }
    let deposed = deposing(recording);
    let terms: BTreeSet<u64> = recording
        .samples
        .iter()
        .filter(|sample| sample.role == "leader")
        .map(|sample| sample.term)
        .collect();
    // A store without Raft has no terms, and in a single-member cluster no other member can become leader.
    if !deposed.is_empty() && terms.len() < 2 && !terms.contains(&0) && recording.about.nodes > 1 {
        violations.push(vacuous(
            format!(
                "a leader was struck {} times and never replaced",
                deposed.len()
            ),
            "the same member led throughout, so the faults had no effect",
        ));
    }
    let aimed = asked
        .iter()
        .any(|name| nemesis::find(name).is_some_and(|n| n.leader));
    if aimed && happened(recording).all(|window| window.leader.is_none()) {
        violations.push(vacuous(
            "no leader was known when a fault was aimed at it".to_owned(),
            "somebody else was struck in its place",
        ));
    }
    let summary = format!(
        "{} faults of {} kinds; {} of them had to depose a leader; {} terms led{}",
        happened(recording).count(),
        struck.len(),
        deposed.len(),
        terms.len(),
        if impossible.is_empty() {
            String::new()
        } else {
            let names: Vec<&str> = impossible.into_iter().collect();
            format!("; impossible here: {}", names.join(", "))
        }
    );
    let evaluated = recording.windows.len() as u64;
    Finding::of(JUDGE, PROMISE, evaluated, summary, violations)
}

fn writes_needed(recording: &Recording, window: &Window) -> usize {
    // One write is enough if a disk is slow throughout the window. A kill can then make the quorum depend on that disk,
    // and each write takes seconds.
    let is_slowed = happened(recording).any(|it| {
        matches!(
            it.fault,
            Fault::Disk {
                trouble: DiskFault::Slow { .. },
                ..
            }
        ) && it.began < window.began
            && window.ended < it.ended
    });
    // One write is also enough if another nemesis or another trap overlaps this fault, because there may be no majority
    // for most of the window.
    let is_shared = others_struck(recording, window)
        .any(|it| it.nemesis != window.nemesis || it.nemesis == nemesis::AT_MARKS);
    if is_slowed || is_shared {
        1
    } else {
        FAULT_WRITES
    }
}

pub fn load(recording: &Recording) -> Finding {
    const JUDGE: &str = "coverage-load";
    const PROMISE: &str = "Clients were busy throughout.";
    let mut violations = Vec::new();
    let writes = acknowledged(recording);
    let answered_in = |from: u64, to: u64| {
        let inside = writes
            .iter()
            .filter(|(asked, answered)| *asked >= from && *answered <= to);
        inside.count()
    };
    let first = recording.windows.iter().map(|window| window.began).min();
    let calm = answered_in(0, first.unwrap_or(recording.about.stopped));
    if calm < CALM_WRITES {
        violations.push(vacuous(
            format!("only {calm} writes before the first fault"),
            "clients that never worked prove nothing",
        ));
    }
    let bound = |n: u32| u64::from(n) * recording.election_timeout_us();
    for window in happened(recording) {
        let expects =
            nemesis::find(&window.nemesis).and_then(|nemesis| nemesis.expects.serves_within);
        let Some(within) = expects else { continue };
        let inside = answered_in(window.began, window.ended);
        // The liveness judge checks that the cluster served. This only checks that there was enough load.
        let served = longest_silence(&writes, window.began, window.ended) <= bound(within);
        let needed = writes_needed(recording, window);
        if served && window.ended - window.began > bound(within) && inside < needed {
            violations.push(vacuous(
                format!("only {inside} writes during {}", window.nemesis),
                "too few to show anything",
            ));
        }
    }
    let mut by_workload: BTreeMap<&str, usize> = BTreeMap::new();
    let mut by_node: BTreeMap<usize, usize> = BTreeMap::new();
    for operation in &recording.operations {
        *by_node.entry(operation.node).or_default() += 1;
        if operation.is_ok() {
            *by_workload.entry(operation.workload.as_str()).or_default() += 1;
        }
    }
    for workload in recording
        .about
        .workloads
        .iter()
        .map(String::as_str)
        .chain((!recording.about.lacks.contains(&Feature::Put)).then_some(PROBE))
    {
        let answers = by_workload.get(workload).copied().unwrap_or(0);
        if answers < WORKLOAD_ANSWERS {
            violations.push(vacuous(
                format!("{workload} had {answers} answers"),
                "too few to show anything",
            ));
        }
    }
    for node in (1..=recording.about.nodes).filter(|node| !by_node.contains_key(node)) {
        violations.push(vacuous(
            format!("n{node} was never asked"),
            "clients go to every member",
        ));
    }
    let summary = format!(
        "{} operations, {} writes acknowledged, {} workloads, {} members",
        recording.operations.len(),
        writes.len(),
        recording.about.workloads.len(),
        by_node.len()
    );
    let evaluated = recording.operations.len() as u64;
    Finding::of(JUDGE, PROMISE, evaluated, summary, violations)
}

/// The main judge of each workload.
const MAIN_JUDGES: &[(&str, &str)] = &[
    ("register", "linearizable"),
    ("set", "set"),
    ("bank", "revisions"),
    ("append", "append"),
    ("watch", "watch-reliable"),
    ("lease", "lease-late"),
    ("lock", "lock-fenced"),
    ("compaction", "compaction"),
    ("serializable", "serializable"),
    ("kubernetes", "revisions"),
    ("users", "rights"),
];

/// Fails if a workload ran but gave its judge nothing to check.
pub fn judges(recording: &Recording, findings: &[Finding]) -> Finding {
    const JUDGE: &str = "coverage-judges";
    const PROMISE: &str = "Every workload gave its judge something to check.";
    if recording.about.interrupted {
        return Finding::not_applicable(JUDGE, PROMISE, "the run was interrupted");
    }
    let asked = &recording.about.workloads;
    let due = MAIN_JUDGES
        .iter()
        .filter(|(workload, _)| asked.iter().any(|asked| asked == workload));
    let (mut evaluated, mut violations) = (0, Vec::new());
    for (workload, judge) in due {
        evaluated += 1;
        let finding = findings.iter().find(|finding| finding.judge == *judge);
        if finding.is_none_or(|finding| finding.evaluated == 0) {
            violations.push(vacuous(
                format!("{judge} had nothing to judge, though {workload} ran"),
                "a property that was never looked at was not shown to hold",
            ));
        }
    }
    if evaluated == 0 {
        return Finding::not_applicable(JUDGE, PROMISE, "no workloads were asked for");
    }
    let summary = format!("the judges of {evaluated} workloads");
    Finding::of(JUDGE, PROMISE, evaluated, summary, violations)
}

#[cfg(test)]
mod tests;
