//! Excuses the violations that follow from a fork: a second history that a rolled-back disk has caused, and that no
//! member could prevent.
//!
//! The two histories also disagree about responses from before the rollback, so the time of a violation doesn't show
//! whether the fork caused it. Instead, the run is judged again as if it had ended at the rollback. Violations in that
//! shorter run aren't excused.

use super::case::Case;
use super::cause::Cause;
use super::finding::Finding;
use super::{JUDGES, journal, liveness, synced};
use crate::record::operation::Outcome;
use crate::record::recording::Recording;

const CUT: &str = "the recording ends here";
/// These judges look at what each member did by itself, so a second history explains none of their findings.
const UNAFFECTED: [&str; 2] = [synced::JUDGE, journal::JUDGE];

/// Replaces each failed finding with the violations from before the rollback, or marks it as not applicable if there
/// are none. `rolled_back` is when the rollback began.
pub(super) fn excuse(recording: &Recording, rolled_back: u64, findings: &mut [Finding]) {
    let earlier = violations_before(recording, rolled_back);
    let is_doubtful = |it: &Finding| it.verdict.fails_run() && !UNAFFECTED.contains(&&*it.judge);
    for finding in findings.iter_mut().filter(|it| is_doubtful(it)) {
        *finding = match earlier.iter().find(|it| it.judge == finding.judge) {
            Some(unexplained) => unexplained.clone(),
            None => Finding::not_applicable(&finding.judge, &finding.promise, liveness::FORGOTTEN),
        };
    }
}

/// The findings with violations in the part of the run before `end`. Their indexes of operations and watches refer to
/// the whole recording.
fn violations_before(recording: &Recording, end: u64) -> Vec<Finding> {
    let part = until(recording, end);
    let case = Case::new(&part);
    let mut findings = Vec::from_iter(JUDGES.iter().flat_map(|judge| judge(&case)));
    findings.retain(|it| it.verdict.is_violation() && Cause::of(it) != Cause::Coverage);
    let operations = positions(&recording.operations, |it| it.invoked < end);
    let watches = positions(&recording.watches, |it| it.opened < end);
    for violation in findings.iter_mut().flat_map(|it| &mut it.violations) {
        let named = violation.operations.iter_mut();
        named
            .chain(&mut violation.offender)
            .for_each(|it| *it = operations[*it]);
        if let Some((stream, _)) = &mut violation.watch {
            *stream = watches[*stream];
        }
    }
    findings
}

fn positions<T>(items: &[T], is_kept: impl Fn(&T) -> bool) -> Vec<usize> {
    Vec::from_iter((0..items.len()).filter(|at| is_kept(&items[*at])))
}

/// What would have been recorded if the run had been interrupted at `end`.
fn until(recording: &Recording, end: u64) -> Recording {
    let mut part = recording.clone();
    part.operations.retain(|it| it.invoked < end);
    for open in part.operations.iter_mut().filter(|it| it.completed >= end) {
        (open.completed, open.outcome) = (end, Outcome::Unknown(CUT.to_owned()));
    }
    part.watches.retain(|it| it.opened < end);
    for watch in &mut part.watches {
        watch.told.retain(|it| it.at < end);
        if watch.ended.as_ref().is_none_or(|it| it.0 >= end) {
            watch.ended = Some((end, CUT.to_owned()));
        }
    }
    part.requests.retain(|it| it.completed < end);
    part.roll_calls.retain(|it| it.ended < end);
    part.windows.retain(|it| it.began < end);
    for window in &mut part.windows {
        window.ended = window.ended.min(end);
    }
    part.links.retain(|it| it.at < end);
    part.lives.retain(|it| it.at < end);
    part.samples.retain(|it| it.at < end);
    part.notes.retain(|it| it.at < end);
    part.final_states.clear();
    let about = &mut part.about;
    (about.healed, about.stopped, about.duration) = (end, end, end);
    about.interrupted = true;
    part
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::judge::model_store::ModelStore;

    /// The failures that aren't excused if the read in step `stale_step` is stale. The disk is rolled back just before
    /// step 3.
    fn unexplained(stale_step: u32) -> Vec<Finding> {
        let (mut store, mut rolled_back) = (ModelStore::new(), 0);
        for step in 1..=4 {
            if step == 3 {
                rolled_back = store.now;
            }
            let earlier = store.get("register.1", "register/a");
            store.put("register.1", "register/a", &step.to_string());
            let later = store.get("register.1", "register/a");
            if step == stale_step {
                let operations = &mut store.recording.operations;
                operations[later].outcome = operations[earlier].outcome.clone();
            }
        }
        let case = Case::new(&store.recording);
        let mut findings = Vec::from_iter(JUDGES.iter().flat_map(|judge| judge(&case)));
        let is_stale = |it: &Finding| it.verdict.fails_run() && Cause::of(it) == Cause::StaleRead;
        assert!(findings.iter().any(is_stale));
        excuse(&store.recording, rolled_back, &mut findings);
        findings.retain(|it| it.verdict.fails_run());
        findings
    }

    #[test]
    fn fork_excuses_a_stale_read_only_after_the_rollback() {
        assert_eq!(unexplained(4), []);
        let earlier = unexplained(2);
        assert!(earlier.iter().any(|it| Cause::of(it) == Cause::StaleRead));
    }
}
