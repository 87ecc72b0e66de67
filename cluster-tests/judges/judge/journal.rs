//! Checks what members report about elections and discarded entries, in their log lines and on their web pages, against
//! what really happened.
//!
//! A member polls the others once a second, so it can miss an event. It must never invent one, or report one twice.

use super::finding::{Finding, Violation};
use crate::record::recording::Recording;
use crate::record::timeline::{Fact, Note};
use std::collections::{BTreeMap, BTreeSet};

pub(super) const JUDGE: &str = "raft-journal";
const PROMISE: &str = "Members report only elections and discarded entries that really happened.";
/// The maximum number of violations to report.
const SHOWN: usize = 5;

pub fn judge(recording: &Recording) -> Finding {
    let notes = &recording.notes;
    let elected = BTreeSet::from_iter(notes.iter().filter_map(|note| match note.fact {
        Fact::Elected { leader, term } => Some((leader, term)),
        _ => None,
    }));
    let nodes = BTreeMap::from_iter(recording.samples.iter().map(|it| (it.member, it.node)));
    let name = |member: u64| {
        nodes
            .get(&member)
            .map_or(format!("{member:x}"), |it| format!("n{it}"))
    };
    // Counts of entries. `truncated` is keyed by node, and `reported` by (reporting node, node that it reports on).
    let mut truncated = BTreeMap::<usize, u64>::new();
    let mut reported = BTreeMap::<(usize, usize), u64>::new();
    let (mut leaders, mut discards, mut violations) = (0, 0, Vec::new());
    for note in notes {
        match note.fact {
            Fact::Elected { .. }
            | Fact::Voter { .. }
            | Fact::Demoting { .. }
            | Fact::Rehearsed { .. } => {}
            Fact::Truncated { entries } => *truncated.entry(note.node).or_default() += entries,
            Fact::ReportedLeader { leader, term } => {
                leaders += 1;
                if !elected.contains(&(leader, term)) {
                    let claim = format!("{} leads term {term}", name(leader));
                    violations.push(violation(note, &claim, "it never won that term".to_owned()));
                }
            }
            Fact::ReportedDiscard { member, entries } => {
                // The recording doesn't know which node a member ran on if it was never sampled.
                let Some(node) = nodes.get(&member) else {
                    continue;
                };
                discards += 1;
                let total = reported.entry((note.node, *node)).or_default();
                *total += entries;
                let real = truncated.get(node).copied().unwrap_or(0);
                if *total > real {
                    let claim = format!("n{node} discarded {total} entries in all");
                    violations.push(violation(note, &claim, format!("it had discarded {real}")));
                }
            }
        }
    }
    if leaders + discards == 0 {
        return Finding::not_applicable(JUDGE, PROMISE, "only simulations record members' reports");
    }
    violations.truncate(SHOWN);
    let summary = format!("{leaders} reports of a leader, {discards} of discarded entries");
    Finding::of(JUDGE, PROMISE, leaders + discards, summary, violations)
}

fn violation(note: &Note, claim: &str, contradicts: String) -> Violation {
    Violation {
        title: "A member reported an event that did not happen".to_owned(),
        explanation: format!("n{} reported that {claim}, but {contradicts}", note.node),
        contradicts,
        at: Some(note.at),
        ..Violation::default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::judge::finding::Verdict::{self, Failed, Passed};
    use crate::record::timeline::Sample;

    /// Node 2 has the member ID 20.
    fn verdict(facts: &[(usize, Fact)]) -> Verdict {
        let notes = facts.iter().map(|&(node, fact)| Note { at: 0, node, fact });
        let sample = Sample {
            node: 2,
            member: 20,
            ..Sample::default()
        };
        let recording = Recording {
            notes: notes.collect(),
            samples: vec![sample],
            ..Recording::default()
        };
        judge(&recording).verdict
    }

    #[test]
    fn a_reported_leader_must_have_won_that_term() {
        let (leader, term) = (20, 3);
        let won = (2, Fact::Elected { leader, term });
        let report = |leader, term| (1, Fact::ReportedLeader { leader, term });
        assert_eq!(verdict(&[won, report(20, 3)]), Passed);
        assert_eq!(verdict(&[won, report(20, 2)]), Failed);
        assert_eq!(verdict(&[won, report(10, 3)]), Failed);
    }

    #[test]
    fn each_member_can_report_a_real_discard_once() {
        let cut = |node| (node, Fact::Truncated { entries: 4 });
        let member = 20;
        let report = |node, entries| (node, Fact::ReportedDiscard { member, entries });
        assert_eq!(verdict(&[cut(2), report(1, 4), report(3, 3)]), Passed);
        assert_eq!(verdict(&[cut(2), report(1, 4), report(1, 4)]), Failed);
        assert_eq!(verdict(&[cut(3), report(1, 4)]), Failed);
        assert_eq!(verdict(&[report(1, 4), cut(2)]), Failed);
    }
}
