//! Checks that a member relies on nothing that a power cut could take away.
//!
//! When a member acknowledges something, the simulation can *rehearse* a power cut: it checks what would be left on the
//! disk, without stopping the member.

use super::finding::{Finding, Violation};
use crate::record::recording::Recording;
use crate::record::timeline::{Fact, Promised};

pub(super) const JUDGE: &str = "durability-synced";
const PROMISE: &str = "What a member has acknowledged would survive a power cut at that moment.";
/// The maximum number of violations to report.
const SHOWN: usize = 5;

pub fn judge(recording: &Recording) -> Finding {
    let (mut rehearsals, mut violations) = (0, Vec::new());
    for note in &recording.notes {
        let Fact::Rehearsed { what, is_kept } = note.fact else {
            continue;
        };
        rehearsals += 1;
        if is_kept || violations.len() == SHOWN {
            continue;
        }
        let what = match what {
            Promised::Entry(index) => format!("its log up to entry {index}"),
            Promised::Vote(term) => format!("its vote in term {term}"),
            Promised::State => "its new state".to_owned(),
        };
        violations.push(Violation {
            title: format!("n{} relied on {what}, which was not durable", note.node),
            explanation: "a file or a name that it needs had not been synced".to_owned(),
            contradicts: "nothing is acknowledged before it is on disk".to_owned(),
            at: Some(note.at),
            ..Violation::default()
        });
    }
    if rehearsals == 0 {
        return Finding::not_applicable(JUDGE, PROMISE, "only the simulation checks this");
    }
    let summary = format!("{rehearsals} power cuts were rehearsed");
    Finding::of(JUDGE, PROMISE, rehearsals, summary, violations)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::judge::finding::Verdict;
    use crate::record::timeline::Note;

    #[test]
    fn one_broken_promise_fails_the_run() {
        let verdict = |kept: &[bool]| {
            let note = |&is_kept| Note {
                at: 1,
                node: 2,
                fact: Fact::Rehearsed {
                    what: Promised::Entry(7),
                    is_kept,
                },
            };
            let recording = Recording {
                notes: kept.iter().map(note).collect(),
                ..Recording::default()
            };
            judge(&recording).verdict
        };
        assert_eq!(verdict(&[]), Verdict::NotApplicable);
        assert_eq!(verdict(&[true]), Verdict::Passed);
        assert_eq!(verdict(&[true, false]), Verdict::Failed);
    }
}
