//! One seed's result as a single line, for the terminal and the ledger.

use super::args::Run;
use super::world::World;
use lab_judges::judge::finding::Finding;
use lab_judges::judge::liveness::{acknowledged, needs_operator, recovered};
use lab_judges::record::operation::Outcome;
use lab_judges::record::recording::Recording;
use lab_judges::record::timeline::Window;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};

/// The result of one seed's run. A sweep adds up the counters.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, rename_all = "kebab-case")]
pub struct Summary {
    pub seed: u64,
    /// The requested length, in simulated seconds.
    pub asked_seconds: u64,
    pub passed: bool,
    /// Messages from the judges that failed, and other errors of the run.
    pub failed: Vec<String>,
    pub trace: String,
    pub events: u64,
    pub simulated_ms: u64,
    /// The judges that found a violation. Undecided judges aren't included.
    pub violated: Vec<String>,
    /// The time of the first violation within the run, if a judge reports one.
    pub shown_ms: Option<u64>,
    pub nodes: usize,
    pub workloads: Vec<String>,
    pub nemeses: Vec<String>,
    pub faults: u64,
    pub operations: u64,
    pub acknowledged: u64,
    pub watch_events: u64,
    pub terms_led: u64,
    pub snapshots_installed: u64,
    /// The CPU time of the simulator process.
    pub cpu_ms: u64,
    pub slowest_recovery_ms: u64,
    /// The command-line arguments that override what the seed would draw.
    pub wishes: Vec<String>,
    /// The simulator's build. See [`super::process::Simulator`].
    pub build: String,
    /// The properties that were violated: the names of judges, and the kinds of other errors. Two runs that violate the
    /// same property count as the same failure.
    pub broken: Vec<String>,
    /// Injected faults, by nemesis.
    pub struck: BTreeMap<String, u64>,
    /// Faults that can't be simulated, by nemesis.
    pub impossible: BTreeMap<String, u64>,
    /// How often each coverage mark was reached.
    pub marks: BTreeMap<String, u64>,
    /// The descriptions of a failed run's faults.
    pub fault_texts: BTreeSet<String>,
    /// The open failure that explains why this run failed. Such a run doesn't fail a sweep.
    pub known: Option<String>,
    /// Why its cluster could not recover by itself, if the recording proves that.
    pub excuse: Option<String>,
}

/// Classifies an error by its first clause, with numbers replaced by `#`.
pub fn kind(trouble: &str) -> String {
    let first = trouble.split([':', ';']).next().unwrap_or_default();
    let mut kind = String::new();
    for character in first.chars() {
        if !character.is_ascii_digit() {
            kind.push(character);
        } else if !kind.ends_with('#') {
            kind.push('#');
        }
    }
    kind
}

/// Whether this is a coverage check. Failing one means that the run proved too little, not that it found a bug.
pub fn is_coverage(property: &str) -> bool {
    property.starts_with("coverage")
}

impl Summary {
    /// The result of a story, and its text with the verdict.
    pub(super) fn of_story(
        judge: &str,
        world: &World,
        played: anyhow::Result<()>,
        mut lines: Vec<String>,
    ) -> (Self, Vec<String>) {
        let played = world.check_panics().and(played);
        let mut summary = Self {
            seed: world.setup().seed,
            passed: played.is_ok(),
            trace: format!("{:016x}", world.trace().hash()),
            events: world.trace().events(),
            simulated_ms: world.simulated_ms(),
            nodes: world.setup().nodes,
            ..Self::default()
        };
        match played {
            Ok(()) => lines.push(format!("PASSED, with the trace {}", summary.trace)),
            Err(error) => {
                lines.push(format!("FAILED: {error:#}"));
                summary.failed.clone_from(&lines);
                (summary.violated, summary.broken) =
                    (vec![judge.to_owned()], vec![judge.to_owned()]);
            }
        }
        (summary, lines)
    }

    /// The property that represents the failure: the first one that isn't a coverage check. If there are only coverage
    /// checks, the first of those.
    pub fn property(&self) -> Option<&str> {
        let mut broken = self.broken.iter().map(String::as_str);
        let first = self.broken.first().map(String::as_str);
        broken.find(|one| !is_coverage(one)).or(first)
    }

    /// Simulated cluster-seconds per CPU-second.
    pub fn speed(&self) -> f64 {
        #[allow(clippy::cast_precision_loss, reason = "only for display")]
        let ratio = self.simulated_ms as f64 / self.cpu_ms.max(1) as f64;
        ratio
    }

    pub fn run(&self) -> Run {
        Run {
            seed: self.seed,
            seconds: self.asked_seconds,
            wishes: self.wishes.clone(),
        }
    }

    pub fn of(
        recording: &Recording,
        findings: &[Finding],
        trace: u64,
        events: u64,
        simulated_us: u64,
    ) -> Self {
        let about = &recording.about;
        let failing = findings.iter().filter(|one| one.verdict.fails_run());
        let mut failed: Vec<String> = failing
            .map(|one| format!("{}: {}", one.judge, one.summary))
            .collect();
        failed.extend(about.trouble.iter().cloned());
        let failing = findings.iter().filter(|one| one.verdict.fails_run());
        let mut broken: Vec<String> = failing.map(|one| one.judge.clone()).collect();
        broken.extend(about.trouble.iter().map(|trouble| kind(trouble)));
        broken.dedup();
        let by_nemesis = |whether: fn(&Window) -> bool| {
            let mut count: BTreeMap<String, u64> = BTreeMap::new();
            for window in recording.windows.iter().filter(|window| whether(window)) {
                *count.entry(window.nemesis.clone()).or_default() += 1;
            }
            count
        };
        let leaders = recording.samples.iter().filter(|s| s.role == "leader");
        let terms: BTreeSet<u64> = leaders.map(|sample| sample.term).collect();
        let installed = |node: usize| {
            let of_it = recording.samples.iter().filter(|s| s.node == node);
            of_it.map(|sample| sample.snapshots_installed).max()
        };
        let nodes: BTreeSet<usize> = recording.samples.iter().map(|s| s.node).collect();
        let told = recording.watches.iter();
        let done = recording.windows.iter().filter(|w| w.skipped.is_none());
        let answered = recording
            .operations
            .iter()
            .filter(|operation| matches!(operation.outcome, Outcome::Ok { .. }));
        Self {
            seed: about.seed,
            passed: failed.is_empty(),
            fault_texts: done
                .clone()
                .filter(|_| !failed.is_empty())
                .map(|it| it.text.clone())
                .collect(),
            failed,
            trace: format!("{trace:016x}"),
            events,
            simulated_ms: simulated_us / 1000,
            violated: violated(findings).map(|one| one.judge.clone()).collect(),
            shown_ms: shown_ms(findings),
            nodes: about.nodes,
            workloads: about.workloads.clone(),
            nemeses: about.nemeses.clone(),
            faults: done.count() as u64,
            operations: recording.operations.len() as u64,
            acknowledged: answered.count() as u64,
            watch_events: told.map(|stream| stream.events().count() as u64).sum(),
            terms_led: terms.len() as u64,
            snapshots_installed: nodes.into_iter().filter_map(installed).sum(),
            slowest_recovery_ms: slowest_recovery(recording) / 1000,
            broken,
            excuse: needs_operator(recording).map(str::to_owned),
            struck: by_nemesis(|window| window.skipped.is_none()),
            impossible: by_nemesis(|window| window.skipped.is_some()),
            ..Self::default()
        }
    }
}

fn violated(findings: &[Finding]) -> impl Iterator<Item = &Finding> {
    findings.iter().filter(|one| one.verdict.is_violation())
}

fn shown_ms(findings: &[Finding]) -> Option<u64> {
    let violations = violated(findings).flat_map(|one| &one.violations);
    violations.filter_map(|it| it.at).min().map(|at| at / 1000)
}

/// The longest time from the end of a fault to an acknowledged write, in microseconds.
fn slowest_recovery(recording: &Recording) -> u64 {
    let writes = acknowledged(recording);
    let over = recording.windows.iter().filter(|w| w.skipped.is_none());
    let took = over.filter_map(|window| recovered(recording, &writes, window)?);
    took.max().unwrap_or(0)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn same_failure_maps_to_the_same_property() {
        let of = |broken: &[&str]| Summary {
            broken: broken.iter().map(|one| (*one).to_owned()).collect(),
            ..Summary::default()
        };
        assert_eq!(of(&["coverage-load", "append"]).property(), Some("append"));
        assert_eq!(of(&["coverage-load"]).property(), Some("coverage-load"));
        assert_eq!(of(&[]).property(), None);
        let ended = |node: u32| kind(&format!("n{node} has ended by itself; panicked at {node}"));
        assert_eq!(ended(1), "n# has ended by itself");
        assert_eq!(ended(1), ended(12));
    }
}
