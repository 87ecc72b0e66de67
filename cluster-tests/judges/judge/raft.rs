//! Checks Raft's properties against the members' status, which is sampled ten times a second.
//!
//! | judge | property (Ongaro's thesis, figure 3.2, and what follows from it) |
//! |---|---|
//! | `raft-one-leader` | Election Safety: at most one leader per term, and a restarted leader must be reelected |
//! | `raft-terms-rise` | a member's term never decreases, even across restarts |
//! | `raft-order` | purged <= applied <= committed; members store all applied entries, and leaders all committed ones |
//! | `raft-progress` | the commit index, applied index and revision never decrease while a process runs |
//! | `raft-leader-settles` | leadership stops moving after the last fault, even if the cluster can't serve |
//!
//! A restarted member relearns its commit index and reapplies entries, so progress is checked separately for each
//! process lifetime. The term is stored on disk, so it is checked across restarts.

use super::finding::{Finding, Violation};
use crate::record::recording::Recording;
use crate::record::timeline::Sample;
use crate::schedule::fault::{DiskFault, Fault};
use std::collections::BTreeMap;

/// The maximum number of violations to report.
const SHOWN: usize = 5;
/// The maximum number of terms with a leader after the last fault. It allows for seven members that each hand over
/// leadership twice: once for a repair, and once when they stop.
const LAST_TERMS_MAX: usize = 20;

fn finding(
    judge: &str,
    promise: &str,
    recording: &Recording,
    summary: String,
    mut violations: Vec<Violation>,
) -> Finding {
    let samples = recording.samples.len() as u64;
    if samples == 0 {
        return Finding::not_applicable(judge, promise, "no member's status was sampled");
    }
    violations.truncate(SHOWN);
    Finding::of(judge, promise, samples, summary, violations)
}

fn violation(sample: &Sample, title: String, contradicts: String) -> Violation {
    Violation {
        explanation: format!(
            "n{} reported this {}.{:03} s into the run, as {} in term {}",
            sample.node,
            sample.at / 1_000_000,
            sample.at / 1000 % 1000,
            sample.role,
            sample.term
        ),
        title,
        contradicts,
        at: Some(sample.at),
        ..Violation::default()
    }
}

fn leads(sample: &Sample) -> bool {
    sample.role == "leader"
}

pub fn one_leader(recording: &Recording) -> Finding {
    let mut leaders: BTreeMap<u64, &Sample> = BTreeMap::new();
    let mut violations = Vec::new();
    let mut followed: BTreeMap<usize, u64> = BTreeMap::new();
    for sample in &recording.samples {
        if !leads(sample) {
            followed.insert(sample.node, sample.term);
            continue;
        }
        // With `term_lags`, a new leader reports the previous term until its first entry is applied.
        let before = followed.get(&sample.node).copied().unwrap_or(u64::MAX);
        if sample.term_lags && sample.term <= before {
            continue;
        }
        let first = *leaders.entry(sample.term).or_insert(sample);
        if first.member != sample.member {
            violations.push(violation(
                sample,
                format!(
                    "Two leaders in term {}: n{} and n{}",
                    sample.term, first.node, sample.node
                ),
                format!("n{} was the leader in term {}", first.node, first.term),
            ));
        } else if first.boot != sample.boot && !sample.term_lags {
            // A restarted leader must not resume its term, because it no longer knows which entries it reported to
            // clients as committed.
            violations.push(violation(
                sample,
                format!(
                    "n{} restarted and resumed leading term {} without an election",
                    sample.node, sample.term
                ),
                format!(
                    "it was the leader in term {} before the restart",
                    first.term
                ),
            ));
        }
    }
    finding(
        "raft-one-leader",
        "Each term has at most one leader, and a restarted leader must be reelected.",
        recording,
        format!("{} terms with exactly one leader", leaders.len()),
        violations,
    )
}

/// Whether the member's disk was replaced with an old image between two of its samples.
fn was_rolled_back(recording: &Recording, before: &Sample, after: &Sample) -> bool {
    recording.windows.iter().any(|it| {
        it.fault == Fault::OldDisk
            && it.struck.contains(&after.node)
            && before.at <= it.ended
            && it.began <= after.at
    })
}

pub fn terms_rise(recording: &Recording) -> Finding {
    let mut last: BTreeMap<usize, &Sample> = BTreeMap::new();
    let mut violations = Vec::new();
    for sample in &recording.samples {
        if let Some(before) = last.insert(sample.node, sample)
            // A replica that was removed for its silence joins again as a new member.
            && sample.member == before.member
            && sample.term < before.term
            && !was_rolled_back(recording, before, sample)
        {
            violations.push(violation(
                sample,
                format!("n{} went back to an earlier term", sample.node),
                format!("n{} had already reached term {}", before.node, before.term),
            ));
        }
    }
    let highest = recording.samples.iter().map(|sample| sample.term).max();
    finding(
        "raft-terms-rise",
        "A member's term never decreases, even after a crash.",
        recording,
        format!("the highest term was {}", highest.unwrap_or(0)),
        violations,
    )
}

pub fn order(recording: &Recording) -> Finding {
    let has_damage = recording.windows.iter().any(|it| {
        it.fault.damages().is_some()
            || matches!(
                it.fault,
                Fault::Disk {
                    trouble: DiskFault::ReadError,
                    ..
                }
            )
    });
    let mut violations = Vec::new();
    for (at, sample) in recording.samples.iter().enumerate() {
        let mut check = |fine: bool, words: &str| {
            if !fine {
                violations.push(violation(
                    sample,
                    format!("n{} {words}", sample.node),
                    format!(
                        "purged {}, applied {}, committed {}, last entry {}",
                        sample.purged, sample.applied, sample.committed, sample.last_log
                    ),
                ));
            }
        };
        check(
            sample.purged <= sample.applied,
            "purged entries it had not applied",
        );
        check(
            sample.applied <= sample.committed || commits(&recording.samples, at),
            "applied uncommitted entries",
        );
        check(
            sample.applied <= sample.last_log.max(sample.snapshot)
                || installs(&recording.samples, at),
            "applied entries that are in neither its log nor its snapshot",
        );
        // Without this check, an automatic repair would hide a bug that loses data in a crash.
        check(
            sample.repairs == 0 || has_damage,
            "had to repair files that no fault had damaged",
        );
        // A follower's commit index can be ahead of its log.
        check(
            !leads(sample) || sample.committed <= sample.last_log,
            "was the leader but lacked committed entries",
        );
    }
    finding(
        "raft-order",
        "Log entries are committed before they are applied, and applied before they are purged.",
        recording,
        format!(
            "{} samples from {} members",
            recording.samples.len(),
            members(recording)
        ),
        violations,
    )
}

/// Whether the member's next sample shows the applied entries as committed. A member reads its applied index from its state,
/// but its commit index from openraft's metrics, which are published a moment later.
fn commits(samples: &[Sample], at: usize) -> bool {
    let sample = &samples[at];
    let next = samples[at + 1..].iter().find(|it| it.node == sample.node);
    next.is_some_and(|it| it.boot == sample.boot && it.committed >= sample.applied)
}

/// Whether the sample at index `at` was taken during a snapshot installation. The state is replaced first and the log a
/// moment later, and on a busy machine several samples can fall in between.
///
/// The evidence is the member's next sample with a different log or snapshot. It must count more installed snapshots
/// than the member had before it entered this state, and its snapshot must cover this sample's applied index. If the
/// member restarts first, this sample is accepted, and the new process's samples are checked instead.
fn installs(samples: &[Sample], at: usize) -> bool {
    let (earlier, later) = samples.split_at(at);
    let Some((sample, later)) = later.split_first() else {
        return false;
    };
    let own = |other: &&Sample| other.node == sample.node;
    let stage = |it: &Sample| (it.boot, it.applied, it.last_log, it.snapshot);
    let mut before = earlier.iter().rev().filter(own);
    let before = before.find(|it| stage(it) != stage(sample));
    let counted = before
        .filter(|before| before.boot == sample.boot)
        .map_or(0, |before| before.snapshots_installed);
    // A higher `snapshots_installed` doesn't show that the installation is over, because the counter rises after the
    // state is replaced but before the log is.
    let is_same = |next: &&Sample| {
        (next.boot, next.last_log, next.snapshot) == (sample.boot, sample.last_log, sample.snapshot)
    };
    later
        .iter()
        .filter(own)
        .find(|next| !is_same(next))
        .is_none_or(|next| {
            next.boot != sample.boot
                || (next.snapshots_installed > counted && next.snapshot >= sample.applied)
        })
}

pub fn progress(recording: &Recording) -> Finding {
    let mut last: BTreeMap<(usize, u32), &Sample> = BTreeMap::new();
    let mut violations = Vec::new();
    for sample in &recording.samples {
        let Some(before) = last.insert((sample.node, sample.boot), sample) else {
            continue;
        };
        let fell = [
            ("commit index", before.committed > sample.committed),
            ("applied index", before.applied > sample.applied),
            ("revision", before.revision > sample.revision),
        ];
        for (what, _) in fell.iter().filter(|(_, fell)| *fell) {
            violations.push(violation(
                sample,
                format!("n{}'s {what} went backward", sample.node),
                format!(
                    "previously committed {}, applied {}, revision {}",
                    before.committed, before.applied, before.revision
                ),
            ));
        }
    }
    finding(
        "raft-progress",
        "A running member's commit index, applied index, and revision never decrease.",
        recording,
        format!(
            "{} process lifetimes across {} members",
            last.len(),
            members(recording)
        ),
        violations,
    )
}

fn members(recording: &Recording) -> usize {
    let nodes: std::collections::BTreeSet<usize> =
        recording.samples.iter().map(|sample| sample.node).collect();
    nodes.len()
}

pub fn leader_settles(recording: &Recording) -> Finding {
    const JUDGE: &str = "raft-leader-settles";
    const PROMISE: &str = "Leadership stops moving once the faults have ended.";
    let Some(healed) = recording.windows.iter().map(|it| it.ended).max() else {
        return Finding::not_applicable(JUDGE, PROMISE, "no fault was recorded");
    };
    let leaders = (recording.samples.iter()).filter(|it| it.role == "leader" && it.at > healed);
    let terms: BTreeMap<u64, &Sample> = leaders.map(|it| (it.term, it)).collect();
    let summary = format!("{} terms led after the last fault", terms.len());
    let excess = terms.values().nth(LAST_TERMS_MAX).map(|sample| {
        violation(
            sample,
            summary.clone(),
            format!("at most {LAST_TERMS_MAX} allowed"),
        )
    });
    finding(JUDGE, PROMISE, recording, summary, Vec::from_iter(excess))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::judge::finding::Verdict;

    fn sample(at: u64, node: usize, role: &str, term: u64) -> Sample {
        Sample {
            at,
            node,
            member: node as u64,
            role: role.to_owned(),
            term,
            last_log: 10,
            committed: 9,
            applied: 8,
            purged: 5,
            revision: 7,
            ..Sample::default()
        }
    }

    fn recording(samples: Vec<Sample>) -> Recording {
        Recording {
            samples,
            ..Recording::default()
        }
    }

    #[test]
    fn leadership_may_keep_moving_only_during_faults() {
        let verdict = |ended| {
            let terms = (1..=100).map(|term| sample(term, 1, "leader", term));
            let mut recording = recording(terms.collect());
            recording.windows.push(crate::record::timeline::Window {
                step: 0,
                nemesis: "diverge".to_owned(),
                fault: Fault::Diverge,
                text: String::new(),
                began: 0,
                ended,
                leader: None,
                struck: Vec::new(),
                skipped: None,
            });
            leader_settles(&recording).verdict
        };
        assert_eq!([80, 79].map(verdict), [Verdict::Passed, Verdict::Failed]);
    }

    #[test]
    fn flags_two_leaders_only_in_the_same_term() {
        let good = recording(vec![
            sample(1, 1, "leader", 1),
            sample(2, 2, "follower", 1),
            // Two leaders at once, in different terms: the old one doesn't know yet that it was deposed.
            sample(3, 2, "leader", 2),
            sample(4, 1, "leader", 1),
        ]);
        assert_eq!(one_leader(&good).verdict, Verdict::Passed);
        let bad = recording(vec![sample(1, 1, "leader", 4), sample(2, 2, "leader", 4)]);
        let finding = one_leader(&bad);
        assert_eq!(finding.verdict, Verdict::Failed);
        assert_eq!(
            finding.violations[0].title,
            "Two leaders in term 4: n1 and n2"
        );
    }

    #[test]
    fn restarted_leader_must_be_reelected() {
        let restarted = |term| Sample {
            boot: 1,
            ..sample(2, 1, "leader", term)
        };
        let led = sample(1, 1, "leader", 4);
        let again = recording(vec![led.clone(), restarted(5)]);
        assert_eq!(one_leader(&again).verdict, Verdict::Passed);
        let finding = one_leader(&recording(vec![led, restarted(4)]));
        assert_eq!(finding.verdict, Verdict::Failed);
        assert_eq!(
            finding.violations[0].title,
            "n1 restarted and resumed leading term 4 without an election"
        );
    }

    #[test]
    fn leader_with_a_lagging_term_is_checked_once_its_term_increases() {
        let lagging = |at, node, role, term| Sample {
            term_lags: true,
            ..sample(at, node, role, term)
        };
        let mut samples = vec![
            lagging(1, 1, "follower", 1),
            lagging(2, 1, "leader", 2),
            lagging(2, 2, "follower", 2),
            // n2 is elected in term 3, but reports that term only after it has applied an entry.
            lagging(3, 2, "leader", 2),
            lagging(4, 2, "leader", 3),
        ];
        assert_eq!(
            one_leader(&recording(samples.clone())).verdict,
            Verdict::Passed
        );
        samples.extend([lagging(5, 3, "follower", 2), lagging(6, 3, "leader", 3)]);
        assert_eq!(one_leader(&recording(samples)).verdict, Verdict::Failed);
    }

    #[test]
    fn term_must_survive_a_restart() {
        let restarted_member = Sample {
            boot: 1,
            applied: 0,
            committed: 0,
            revision: 1,
            ..sample(2, 1, "follower", 3)
        };
        let good = recording(vec![sample(1, 1, "leader", 3), restarted_member.clone()]);
        assert_eq!(terms_rise(&good).verdict, Verdict::Passed);
        assert_eq!(progress(&good).verdict, Verdict::Passed);
        let bad = recording(vec![sample(1, 1, "leader", 4), restarted_member]);
        assert_eq!(terms_rise(&bad).verdict, Verdict::Failed);
    }

    #[test]
    fn flags_indexes_that_are_out_of_order() {
        assert_eq!(
            order(&recording(vec![sample(1, 1, "leader", 1)])).verdict,
            Verdict::Passed
        );
        let ahead = |change: fn(&mut Sample)| {
            let mut sample = sample(1, 1, "leader", 1);
            change(&mut sample);
            order(&recording(vec![sample])).verdict
        };
        assert_eq!(ahead(|s| s.purged = 9), Verdict::Failed);
        assert_eq!(ahead(|s| s.applied = 10), Verdict::Failed);
        assert_eq!(ahead(|s| s.committed = 11), Verdict::Failed);
        assert_eq!(
            ahead(|s| {
                s.committed = 11;
                s.role = "learner".to_owned();
            }),
            Verdict::Passed
        );
    }

    #[test]
    fn applied_entries_must_be_in_the_log_or_a_snapshot() {
        let life = |looks: &[(u64, u64, u64)]| {
            let looks = looks.iter().enumerate();
            let samples = looks.map(|(at, (applied, snapshot, installed))| Sample {
                committed: 20,
                applied: *applied,
                snapshot: *snapshot,
                snapshots_installed: *installed,
                ..sample(at as u64, 1, "follower", 1)
            });
            order(&recording(samples.collect())).verdict
        };
        assert_eq!(
            life(&[(10, 0, 0), (20, 20, 1), (20, 20, 1)]),
            Verdict::Passed
        );
        assert_eq!(
            life(&[(10, 0, 0), (20, 5, 0), (20, 5, 1), (20, 5, 1), (20, 20, 1)]),
            Verdict::Passed
        );
        // The state has been replaced, but the log hasn't yet.
        assert_eq!(
            life(&[(10, 0, 0), (20, 5, 0), (20, 20, 1)]),
            Verdict::Passed
        );
        assert_eq!(
            life(&[(10, 0, 0), (20, 5, 1), (20, 20, 1)]),
            Verdict::Passed
        );
        assert_eq!(
            life(&[(10, 0, 0), (20, 5, 0), (20, 5, 0), (20, 20, 1)]),
            Verdict::Passed
        );
        // No snapshot was installed, or it doesn't cover the applied index.
        assert_eq!(
            life(&[(10, 0, 0), (20, 5, 0), (20, 20, 0)]),
            Verdict::Failed
        );
        assert_eq!(
            life(&[(10, 0, 0), (20, 5, 0), (20, 19, 1)]),
            Verdict::Failed
        );
        assert_eq!(
            life(&[(10, 9, 1), (20, 9, 1), (20, 20, 1)]),
            Verdict::Failed
        );
    }

    #[test]
    fn revision_must_not_decrease_while_a_process_runs() {
        let back = Sample {
            revision: 6,
            ..sample(2, 1, "follower", 1)
        };
        let bad = recording(vec![sample(1, 1, "follower", 1), back]);
        assert_eq!(progress(&bad).verdict, Verdict::Failed);
    }

    #[test]
    fn without_samples_there_is_nothing_to_judge() {
        assert_eq!(
            one_leader(&Recording::default()).verdict,
            Verdict::NotApplicable
        );
    }
}
