//! The verdict on a run with a program. It passes only if the program worked with the cluster through every fault.

use super::check::Check;
use super::child::{Ending, Stop};
use super::traffic::Traffic;
use lab_judges::judge::finding::{Finding, Verdict};
use lab_judges::report::text::counted;
use lab_judges::report::verdict::{Overall, breaks_safety, leaves_safety_open};

/// The words by which a test suite's command is recognized.
const TEST_WORDS: [&str; 9] = [
    "test", "tests", "ctest", "jest", "nextest", "pytest", "rspec", "unittest", "vitest",
];

/// What a run has shown.
#[derive(Clone, Copy)]
pub(super) struct Evidence<'a> {
    pub(super) traffic: &'a Traffic,
    pub(super) ending: Ending,
    /// When each fault began.
    pub(super) faults: &'a [u64],
    /// The number of faults in the schedule.
    pub(super) planned: usize,
    /// The result of `--check`, if it ran.
    pub(super) check: Option<Check>,
    pub(super) findings: &'a [Finding],
    /// Whether a finding about the program fails the run.
    pub(super) has_mistake: bool,
    /// Whether the run promises to look for such findings.
    pub(super) needs_transcript: bool,
    /// Whether something went wrong with the run itself, such as a fault that couldn't be injected.
    pub(super) has_trouble: bool,
    /// Whether the program is probably meant to end by itself.
    pub(super) may_be_cut_off: bool,
}

impl Evidence<'_> {
    /// The verdict, and a sentence that explains it, if the summary needs one.
    pub(super) fn verdict(self) -> (Overall, String) {
        let overall = match () {
            () if self.has_mistake || self.findings.iter().any(breaks_safety) => Overall::Failed,
            () if self.ending.stop == Some(Stop::Interrupted) => Overall::Troubled,
            () if !self.ending.is_success() => Overall::Failed,
            () if self.check.is_some_and(|it| it != Check::Passed) => Overall::Failed,
            () if let Some(doubt) = self.doubt() => return (Overall::Vacuous, format!(" {doubt}")),
            () if self.findings.iter().any(leaves_safety_open) => Overall::Undecided,
            () if self.has_trouble => Overall::Troubled,
            () if self.findings.iter().all(|it| it.verdict != Verdict::Passed) => Overall::Vacuous,
            () => Overall::Passed,
        };
        (overall, String::new())
    }

    /// Why the program's success means nothing.
    fn doubt(self) -> Option<String> {
        let Traffic {
            calls, watchers, ..
        } = self.traffic;
        let closed = watchers.iter().map(|it| it.closed.unwrap_or(u64::MAX));
        let Some(last_use) = calls.iter().map(|it| it.ended).chain(closed).max() else {
            return Some("It made no call at the endpoints in ETCDCTL_ENDPOINTS.".to_owned());
        };
        if watchers.is_empty() && calls.iter().all(|it| it.error.is_some()) {
            return Some("None of its calls succeeded.".to_owned());
        }
        if self.needs_transcript && self.traffic.transcript.is_incomplete {
            return Some(
                "Some of its traffic could not be recorded, so no finding could be proven."
                    .to_owned(),
            );
        }
        let until = last_use.min(self.ending.at);
        let met = self.faults.iter().filter(|began| **began < until).count();
        if met < self.planned {
            let planned = counted(self.planned as u64, "fault", "faults");
            return Some(format!(
                "It met {met} of {planned} while it was using the cluster."
            ));
        }
        match self.ending.status {
            None => Some("Its result is unknown. If it ends by itself, add --wait.".to_owned()),
            Some(status) if self.may_be_cut_off && !status.success() => Some(
                "It looks like a test suite that was cut off. Add --wait, or --time if it is a service.".to_owned(),
            ),
            Some(_) => None,
        }
    }
}

/// Whether a command looks like `cargo test` or `./run-tests.sh`. From outside, a suite that dies of SIGTERM can't be
/// told from a service that does.
pub(super) fn is_test_runner(command: &[String]) -> bool {
    let names = command.iter().take(3).filter(|it| !it.contains(' '));
    let names = names.filter_map(|it| it.rsplit('/').next());
    let mut words = names.flat_map(|it| it.split(|it: char| !it.is_alphanumeric()));
    words.any(|it| TEST_WORDS.contains(&it))
}

#[cfg(test)]
mod tests {
    use super::super::traffic::{Call, Error, Watcher};
    use super::*;
    use std::os::unix::process::ExitStatusExt as _;
    use std::process::ExitStatus;

    fn call(ended: u64, error: Option<Error>) -> Traffic {
        let call = Call {
            ended,
            error,
            ..Call::default()
        };
        Traffic {
            calls: vec![call],
            ..Traffic::default()
        }
    }

    #[test]
    fn run_passes_only_if_the_program_used_the_cluster_through_every_fault() {
        use Overall::{Failed, Passed, Troubled, Undecided, Vacuous};
        let (busy, early, silent) = (call(25, None), call(15, None), Traffic::default());
        let refused = call(25, Some(Error::open("Unavailable")));
        let watching = Traffic {
            watchers: vec![Watcher::default()],
            ..Traffic::default()
        };
        let mut unrecorded = call(25, None);
        unrecorded.transcript.is_incomplete = true;
        let passed = Finding::passed("set", "", 1, "");
        let open = [Finding {
            verdict: Verdict::Unknown,
            ..passed.clone()
        }];
        let ending = |at, stop, status: Option<i32>| Ending {
            at,
            stop,
            status: status.map(ExitStatus::from_raw),
            copy: None,
        };
        let (time, sigterm) = (Some(Stop::TimeIsUp), Some(15));
        let good = Evidence {
            traffic: &busy,
            ending: ending(30, time, sigterm),
            faults: &[10, 20],
            planned: 2,
            check: None,
            findings: &[passed],
            has_mistake: false,
            needs_transcript: true,
            has_trouble: false,
            may_be_cut_off: false,
        };
        let with = |traffic| Evidence { traffic, ..good };
        let ended = |ending| Evidence { ending, ..good };
        let but = |change: fn(&mut Evidence<'_>)| {
            let mut evidence = good;
            change(&mut evidence);
            evidence
        };
        let suite = but(|it| it.may_be_cut_off = true);
        let cases = [
            (good, Passed),
            (with(&watching), Passed),
            (with(&silent), Vacuous),
            (with(&early), Vacuous),
            (with(&refused), Vacuous),
            (with(&unrecorded), Vacuous),
            (ended(ending(15, None, Some(0))), Vacuous),
            (ended(ending(30, time, None)), Vacuous),
            (ended(ending(30, None, Some(1 << 8))), Failed),
            (
                ended(ending(30, Some(Stop::Interrupted), sigterm)),
                Troubled,
            ),
            (suite, Vacuous),
            (
                Evidence {
                    ending: ending(30, None, Some(0)),
                    ..suite
                },
                Passed,
            ),
            (Evidence { planned: 3, ..good }, Vacuous),
            (but(|it| (it.has_mistake, it.planned) = (true, 3)), Failed),
            (but(|it| it.findings = &[]), Vacuous),
            (
                Evidence {
                    findings: &open,
                    ..good
                },
                Undecided,
            ),
            (but(|it| it.has_trouble = true), Troubled),
        ];
        for (number, (evidence, expected)) in cases.into_iter().enumerate() {
            assert_eq!(evidence.verdict().0, expected, "case {number}");
        }
    }

    #[test]
    fn test_suites_are_recognized_by_their_command() {
        let is_runner =
            |words: &[&str]| is_test_runner(&Vec::from_iter(words.iter().map(ToString::to_string)));
        assert!(is_runner(&["cargo", "test"]) && is_runner(&["./run-tests.sh"]));
        assert!(is_runner(&["python3", "-m", "pytest", "-x"]));
        assert!(!is_runner(&["target/test/latest-service"]));
        assert!(!is_runner(&["sh", "-c", "while test -e go; do work; done"]));
    }
}
