//! Checks how votes move between voters and replicas.
//!
//! | judge | what must hold |
//! |---|---|
//! | `votes-count` | only an operator changes the number of votes |
//! | `votes-move` | a spare takes a dead voter's vote soon after `--replace-after`, and not before |
//! | `votes-stay` | no vote moves without a fault or in a rolling restart, and at most two move on a flapping link |
//! | `votes-entries` | an entry changes at most one voter, and a demotion leaves a majority that can answer |
//! | `votes-reads` | a linearizable read needs a majority of the voters, however many replicas are in reach |
//!
//! The last two look at the cause of a lost write or a stale read instead of waiting for one, which would take a second
//! fault within milliseconds. They need the simulation's exact times.

mod moves;
mod quorums;

use super::finding::{Finding, Violation};
use super::liveness::{bound, seconds};
use super::voters::Voters;
use crate::record::recording::Recording;
use crate::record::timeline::{Life, Window};
use crate::schedule::fault::{DiskFault, Fault};

/// The maximum number of violations to report.
const SHOWN: usize = 5;
/// How long a swap's roll call can take, with a margin.
const ROLL_CALL: u64 = 2_500_000;
/// A sample has the time of its request, so it can show what happened this much later.
const SAMPLE_DELAY: u64 = 250_000;
const FLAPPING_SWAPS_MAX: usize = 2;

/// What a check found: how often it was evaluated, a summary, and the violations.
type Checked = (usize, String, Vec<Violation>);
type Check = fn(&Recording, &Voters) -> Checked;

const CHECKS: [(&str, &str, Check); 5] = [
    (
        "votes-count",
        "The number of votes changes only when an operator changes it.",
        count,
    ),
    (
        "votes-move",
        "A spare takes a dead voter's vote soon after the timeout, and not before.",
        moves::check,
    ),
    (
        "votes-stay",
        "No vote moves without a fault or in a rolling restart, and at most two move on a flapping link.",
        stay,
    ),
    (
        "votes-entries",
        "A log entry changes at most one voter, and a swap begins only if a majority of the other voters can answer.",
        quorums::entries,
    ),
    (
        "votes-reads",
        "A replica's answer never confirms a read.",
        quorums::reads,
    ),
];

pub fn judge(recording: &Recording) -> Vec<Finding> {
    let voters = Voters::of(recording);
    let judge = |(judge, promise, check): (&str, &str, Check)| {
        if recording.schedule.replicas.is_none() {
            return Finding::not_applicable(judge, promise, "the cluster had no replicas");
        }
        let (evaluated, summary, mut violations) = check(recording, &voters);
        if evaluated == 0 {
            return Finding::not_applicable(judge, promise, summary);
        }
        violations.truncate(SHOWN);
        Finding::of(judge, promise, evaluated as u64, summary, violations)
    };
    CHECKS.map(judge).into()
}

fn violation(at: u64, title: String, contradicts: String) -> Violation {
    Violation {
        title,
        explanation: format!("it happened {} into the run", seconds(at)),
        contradicts,
        at: Some(at),
        ..Violation::default()
    }
}

fn happened(recording: &Recording) -> impl Iterator<Item = &Window> {
    recording.windows.iter().filter(|it| it.skipped.is_none())
}

/// Whether an operator was changing the membership. The change can show in the next sample too.
fn is_operated(recording: &Recording, at: u64) -> bool {
    happened(recording).any(|it| {
        matches!(it.fault, Fault::Members { .. })
            && (it.began.saturating_sub(SAMPLE_DELAY)..=it.ended + SAMPLE_DELAY).contains(&at)
    })
}

/// Whether a fault before `at` may have left damage, which can take the member out at any time.
fn may_be_damaged(recording: &Recording, node: usize, at: u64) -> bool {
    happened(recording).any(|it| {
        let fails_reads = matches!(
            it.fault,
            Fault::Disk {
                trouble: DiskFault::ReadError,
                ..
            }
        );
        (fails_reads || it.fault.damages().is_some()) && it.began <= at && it.struck.contains(&node)
    })
}

/// The time by which every member must have recovered from the fault.
fn recovered_at(recording: &Recording, window: &Window) -> u64 {
    window.ended + bound(window, recording.election_timeout_us())
}

fn count(recording: &Recording, voters: &Voters) -> Checked {
    let (mut votes, mut violations) = (recording.schedule.nodes, Vec::new());
    for change in voters.changes() {
        if change.votes != votes && !is_operated(recording, change.at) {
            violations.push(violation(
                change.at,
                format!("The number of votes went from {votes} to {}", change.votes),
                "no operator was changing the membership".to_owned(),
            ));
        }
        votes = change.votes;
    }
    let memberships = voters.changes().len();
    (
        memberships,
        format!("{memberships} memberships"),
        violations,
    )
}

fn stay(recording: &Recording, voters: &Voters) -> Checked {
    let is_gone = |node: usize, at: u64| {
        let mut lives = recording.lives.iter();
        lives.any(|it| it.node == node && it.life == Life::Gone && it.at <= at + SAMPLE_DELAY)
    };
    let swaps = Vec::from_iter(voters.losses().filter(|it| !is_operated(recording, it.0)));
    let (mut flaps, mut violations) = (Vec::new(), Vec::new());
    for &(at, node) in &swaps {
        if is_gone(node, at) || may_be_damaged(recording, node, at) {
            continue;
        }
        // Neither a quick restart nor another machine's death is a reason to take this member's vote.
        let causes = happened(recording).filter(|it| {
            !matches!(it.fault, Fault::RollingRestart | Fault::Destroy { .. })
                && (it.began..=recovered_at(recording, it) + ROLL_CALL).contains(&at)
        });
        let contradicts = match Vec::from_iter(causes)[..] {
            [] => "no fault had kept it silent for that long".to_owned(),
            [only] if matches!(only.fault, Fault::Flapping { .. }) => {
                flaps.push(only.step);
                if flaps.iter().filter(|it| **it == only.step).count() <= FLAPPING_SWAPS_MAX {
                    continue;
                }
                format!("at most {FLAPPING_SWAPS_MAX} swaps while {}", only.text)
            }
            _ => continue,
        };
        violations.push(violation(
            at,
            format!("n{node} lost its vote needlessly"),
            contradicts,
        ));
    }
    let summary = format!(
        "{} swaps, {} of them on a flapping link",
        swaps.len(),
        flaps.len()
    );
    (voters.changes().len(), summary, violations)
}

#[cfg(test)]
mod tests;
