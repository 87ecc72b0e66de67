//! Runs many seeds in parallel, each in a new process, with a ledger and a progress line.

use super::args::Run;
use super::ledger::Ledger;
use super::process::{Ended, RunOutput, Simulator};
use super::regressions::Regressions;
use super::summary::Summary;
use anyhow::{Context as _, Result};
use lab_judges::report::text::counted;
use std::collections::BTreeSet;
use std::io::{IsTerminal as _, Write as _};
use std::path::PathBuf;
use std::time::{Duration, Instant};
use tokio::signal::unix::{SignalKind, signal};
use tokio::task::JoinSet;

/// Seeds that are a multiple of this get a long run. That is 5% of them.
const LONG_EVERY: u64 = 20;
/// In an unrestricted sweep, seeds with these remainders modulo `LONG_EVERY` play a story. Only stories restore
/// clusters.
const STORIES: [(u64, &str); 2] = [(7, "--accidents"), (13, "--life-story")];
/// The interval between progress lines when the output is not a terminal.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(30);
const ERASE_LINE: &str = "\r\x1b[2K";
/// The property that a run breaks if repeating it gives a different trace.
pub const DETERMINISM: &str = "determinism";

/// The settings of a sweep.
#[derive(Clone, Debug)]
pub struct Sweep {
    /// The first seed and the exclusive end, if any.
    pub seeds: (u64, Option<u64>),
    pub seconds: u64,
    /// The run length for every twentieth seed, in simulated seconds. 0 disables long runs.
    pub long_seconds: u64,
    pub jobs: usize,
    /// How many times each seed runs. Its trace must be the same every time.
    pub repeat: u64,
    /// No new seed starts after this time.
    pub budget: Option<Duration>,
    /// Arguments for every seed, such as `--nodes 5`.
    pub wishes: Vec<String>,
    /// Whether to stop at the first failure.
    pub until_failure: bool,
    /// Whether to print each run's details, and rerun it even if it is in the ledger.
    pub verbose: bool,
    /// The recordings and reports of failures go here, in one subdirectory per seed.
    pub reports: PathBuf,
    /// The report directory for a single seed. It is written even if the run passes.
    pub report: Option<PathBuf>,
    /// The saved runs, which list the open failures. A sweep counts those failures, but doesn't fail because of them.
    pub regressions: Regressions,
}

/// The result of a sweep.
#[derive(Debug, Default)]
pub struct SweepResult {
    pub runs: u64,
    pub failures: Vec<Summary>,
    /// The number of seeds that weren't run. It is 0 for an open-ended range.
    pub left: usize,
    pub interrupted: bool,
}

/// The state of the progress line.
struct Progress {
    begun: Instant,
    printed: Instant,
    runs: u64,
    /// The simulated seconds run so far. `ahead` is the total for the whole sweep, if it is known.
    seconds: u64,
    ahead: Option<u64>,
    budget: Option<Duration>,
}

impl Sweep {
    pub fn run_of(&self, seed: u64) -> Run {
        let long = self.long_seconds > 0 && seed.is_multiple_of(LONG_EVERY);
        let mut wishes = self.wishes.clone();
        if wishes.is_empty() && !self.verbose {
            let story = STORIES.iter().find(|(at, _)| seed % LONG_EVERY == *at);
            wishes.extend(story.map(|(_, flag)| (*flag).to_owned()));
        }
        Run {
            seed,
            seconds: if long {
                self.long_seconds
            } else {
                self.seconds
            },
            wishes,
        }
    }

    /// Where a seed's recording and report go.
    pub fn report_of(&self, seed: u64) -> PathBuf {
        let usual = || self.reports.join(format!("seed-{seed}"));
        self.report.clone().unwrap_or_else(usual)
    }

    /// How many of the requested seeds this build has already passed.
    pub fn green(&self, ledger: &Ledger) -> usize {
        let (first, end) = self.seeds;
        let asked = |run: &&Run| {
            let within = run.seed >= first && end.is_none_or(|end| run.seed < end);
            within && self.run_of(run.seed) == **run
        };
        ledger.green().iter().filter(asked).count()
    }

    /// The runs to do: earlier failures first, then the seeds that this build hasn't passed. It is an iterator because
    /// the range can be endless.
    fn waiting<'a>(&'a self, ledger: &Ledger) -> impl Iterator<Item = Run> + use<'a> {
        let (first, end) = self.seeds;
        let asked = (first..end.unwrap_or(u64::MAX)).map(|seed| self.run_of(seed));
        let (mut owed, mut known) = (BTreeSet::new(), BTreeSet::new());
        if !self.verbose {
            owed = ledger.owed().keys().cloned().collect();
            known = ledger.green().union(&owed).cloned().collect();
        }
        let new = asked.filter(move |run| !known.contains(run));
        owed.into_iter().chain(new)
    }

    /// Runs the earlier failures, and all seeds that this build hasn't passed.
    pub async fn run(&self, simulator: &Simulator, ledger: &mut Ledger) -> Result<SweepResult> {
        let mut progress = Progress::new(self.budget);
        let mut waiting = self.waiting(ledger);
        if self.seeds.1.is_some() {
            let all = self.waiting(ledger).map(|run| run.seconds);
            progress.ahead = Some(all.sum());
        }
        let mut running: JoinSet<(Run, Result<Ended>)> = JoinSet::new();
        let mut swept = SweepResult::default();
        let mut interruption = std::pin::pin!(interruption()?);
        loop {
            let late = progress.is_late();
            let enough = late || (self.until_failure && !swept.failures.is_empty());
            while running.len() < self.jobs.max(1) && !enough {
                let Some(run) = waiting.next() else { break };
                let (sweep, simulator) = (self.clone(), simulator.clone());
                running.spawn(async move {
                    let outcome = sweep.repeated(&simulator, &run).await;
                    (run, outcome)
                });
            }
            let ended = tokio::select! {
                ended = running.join_next() => ended,
                () = &mut interruption => {
                    swept.interrupted = true;
                    break;
                }
            };
            let Some(ended) = ended else { break };
            let (run, outcome) = ended.context("a seed's task")?;
            let (mut summary, lines) = outcome?;
            if let Some(earlier) = ledger.earlier_trace(&run) {
                compare(&mut summary, "an earlier run", earlier, None);
            }
            if !self.verbose && simulator.canary.is_none() {
                summary.known = self.regressions.known(&summary);
            }
            end_progress();
            for line in lines {
                println!("{line}");
            }
            swept.runs += 1;
            progress.runs += 1;
            progress.seconds += run.seconds;
            ledger.add(&summary)?;
            if !summary.passed && summary.known.is_none() {
                self.print_failure(&summary, simulator);
                swept.failures.push(summary);
            }
            if !self.verbose {
                progress.print(ledger, swept.failures.len());
            }
        }
        end_progress();
        if self.seeds.1.is_some() {
            swept.left = running.len() + waiting.count();
        }
        running.shutdown().await;
        Ok(swept)
    }

    /// Executes a run `repeat` times. Returns the first outcome, marked as failed if a later one differs.
    async fn repeated(&self, simulator: &Simulator, run: &Run) -> Result<Ended> {
        let output = RunOutput {
            lines: self.verbose,
            report: Some(self.report_of(run.seed)),
            only_failed: self.report.is_none(),
        };
        let (mut first, mut lines) = simulator.run(run, &output).await?;
        let trace = first.trace.clone();
        for again in 2..=self.repeat {
            let (other, _) = simulator.run(run, &RunOutput::default()).await?;
            let which = format!("run {again}");
            if !compare(&mut first, &which, &other.trace, Some(other.events)) {
                break;
            }
            first.cpu_ms += other.cpu_ms;
            first.simulated_ms += other.simulated_ms;
            if again == self.repeat && self.verbose {
                lines.push(format!("  {again} runs have the trace {trace}"));
            }
        }
        Ok((first, lines))
    }

    fn print_failure(&self, failure: &Summary, simulator: &Simulator) {
        let run = failure.run();
        if self.verbose && failure.broken.iter().all(|it| it != DETERMINISM) && failure.events > 0 {
            return;
        }
        println!("seed {} FAILED", failure.seed);
        for why in &failure.failed {
            println!("  {why}");
        }
        println!("  again:   {}", run.again(simulator.canary.as_deref()));
        let report = self.report_of(run.seed).join("report.html");
        // If only determinism failed, this run wrote no report, and any file there is from another run.
        let wrote = failure.broken.iter().any(|it| it != DETERMINISM);
        if wrote && failure.events > 0 && report.is_file() {
            println!("  report:  {}", report.display());
        }
    }
}

/// Resolves at SIGINT or SIGTERM. Simulators have their own process groups, so Ctrl-C doesn't reach them. After the
/// first call, those signals no longer end this process, so any long-running work must also wait on this future.
pub(super) fn interruption() -> Result<impl Future<Output = ()>> {
    let mut interrupted = signal(SignalKind::interrupt()).context("wait for signals")?;
    let mut terminated = signal(SignalKind::terminate()).context("wait for signals")?;
    Ok(async move {
        tokio::select! {
            _ = interrupted.recv() => {}
            _ = terminated.recv() => {}
        }
    })
}

pub fn is_story(wishes: &[String]) -> bool {
    STORIES
        .iter()
        .any(|(_, flag)| wishes.iter().any(|it| it == flag))
}

/// Returns whether two runs of one seed are identical. If not, marks the first as failed.
fn compare(first: &mut Summary, which: &str, trace: &str, events: Option<u64>) -> bool {
    let same = first.trace == trace && events.is_none_or(|events| events == first.events);
    if !same {
        let events = events.map_or_else(String::new, |events| format!(" of {events} events"));
        let (seed, seconds, wishes) = (first.seed, first.asked_seconds, first.wishes.join(" "));
        first.failed.push(format!(
            "{DETERMINISM}: this run has the trace {} of {} events, {which} has {trace}{events}; to see where \
             they part, compare what two runs write: QUORATE_SIM_TRACE=FILE quorate-sim run --seed {seed} \
             --seconds {seconds} {wishes}",
            first.trace, first.events
        ));
        first.broken.push(DETERMINISM.to_owned());
        first.passed = false;
    }
    same
}

impl Progress {
    fn new(budget: Option<Duration>) -> Self {
        Self {
            begun: Instant::now(),
            printed: Instant::now(),
            runs: 0,
            seconds: 0,
            ahead: None,
            budget,
        }
    }

    fn is_late(&self) -> bool {
        self.budget
            .is_some_and(|budget| self.begun.elapsed() >= budget)
    }

    /// Estimates the time until the last seed or the end of the budget.
    fn left(&self) -> Option<Duration> {
        let elapsed = self.begun.elapsed();
        let budget = self.budget.map(|budget| budget.saturating_sub(elapsed));
        let seeds = self.ahead.map(|ahead| {
            let left = ahead.saturating_sub(self.seconds);
            #[allow(clippy::cast_precision_loss, reason = "a guess")]
            let ratio = left as f64 / self.seconds.max(1) as f64;
            elapsed.mul_f64(ratio)
        });
        match (budget, seeds) {
            (Some(budget), Some(seeds)) => Some(budget.min(seeds)),
            (budget, seeds) => budget.or(seeds),
        }
    }

    fn print(&mut self, ledger: &Ledger, failures: usize) {
        let mut out = std::io::stdout();
        let terminal = out.is_terminal();
        if !terminal && self.printed.elapsed() < PROGRESS_INTERVAL {
            return;
        }
        self.printed = Instant::now();
        let left = self
            .left()
            .map_or_else(String::new, |left| format!(", {} left", minutes(left)));
        let line = format!(
            "{}, {failures} failed, {:.1} cluster-seconds a CPU-second, {}{left}",
            counted(self.runs, "run", "runs"),
            ledger.here.speed(),
            minutes(self.begun.elapsed())
        );
        let written = if terminal {
            write!(out, "{ERASE_LINE}{line}").and_then(|()| out.flush())
        } else {
            writeln!(out, "{line}")
        };
        written.unwrap_or_default();
    }
}

/// Formats a duration as "2:05".
fn minutes(time: Duration) -> String {
    let seconds = time.as_secs();
    format!("{}:{:02}", seconds / 60, seconds % 60)
}

fn end_progress() {
    let mut out = std::io::stdout();
    if out.is_terminal() {
        write!(out, "{ERASE_LINE}").unwrap_or_default();
        out.flush().unwrap_or_default();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn sweep(seeds: (u64, Option<u64>)) -> Sweep {
        Sweep {
            seeds,
            seconds: 30,
            long_seconds: 300,
            jobs: 1,
            repeat: 1,
            budget: None,
            wishes: Vec::new(),
            until_failure: false,
            verbose: false,
            reports: PathBuf::from("target/sim"),
            report: None,
            regressions: Regressions::default(),
        }
    }

    #[test]
    fn every_twentieth_seed_is_long() {
        let sweep = sweep((0, Some(2000)));
        let ledger = Ledger::open(None, "a").unwrap();
        let runs: Vec<Run> = sweep.waiting(&ledger).collect();
        assert_eq!(runs.len(), 2000);
        assert_eq!(runs.iter().filter(|run| run.seconds == 300).count(), 100);
    }

    #[test]
    fn failed_seeds_run_first_and_passed_seeds_are_skipped() {
        let mut ledger = Ledger::open(None, "a").unwrap();
        let sweep = sweep((1, Some(6)));
        for (seed, passed) in [(2, true), (4, false), (77, false)] {
            let run = sweep.run_of(seed);
            let summary = Summary {
                seed,
                asked_seconds: run.seconds,
                passed,
                build: "a".to_owned(),
                ..Summary::default()
            };
            ledger.add(&summary).unwrap();
        }
        let seeds: Vec<u64> = sweep.waiting(&ledger).map(|run| run.seed).collect();
        assert_eq!(seeds, [4, 77, 1, 3, 5]);
        assert_eq!(sweep.green(&ledger), 1);
        let others = Sweep {
            seeds: (3, None),
            ..sweep.clone()
        };
        assert_eq!(others.green(&ledger), 0);
        let verbose = Sweep {
            verbose: true,
            ..sweep
        };
        let seeds: Vec<u64> = verbose.waiting(&ledger).map(|run| run.seed).collect();
        assert_eq!(seeds, [1, 2, 3, 4, 5]);
    }

    #[test]
    fn differing_traces_break_determinism() {
        let run = || Summary {
            passed: true,
            trace: "aa".to_owned(),
            events: 5,
            ..Summary::default()
        };
        let mut first = run();
        assert!(compare(&mut first, "run 2", "aa", Some(5)) && first.passed);
        assert!(!compare(&mut first, "run 2", "ab", Some(5)));
        assert!(first.failed[0].contains("aa") && first.failed[0].contains("ab"));
        assert_eq!((first.passed, first.property()), (false, Some(DETERMINISM)));
        assert!(!compare(&mut run(), "run 2", "aa", Some(6)));
    }
}
