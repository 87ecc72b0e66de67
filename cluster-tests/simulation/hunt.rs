//! Measures how many simulated seeds it takes until a judge catches each planted bug (canary).
//!
//! [`crate::canaries`] does the same with real processes, and each bug gets the same workloads and faults as there.
//! Everything else, from cluster size to disk speed, is drawn from the seed. With `--swarm`, workloads and faults are
//! drawn too, which shows how many seeds a normal sweep would need.
//!
//! A bug counts as caught only when a judge finds a violation. Hangs, crashes, runs with nothing to judge, undecided
//! judges and open failures don't count. As a control, every run that caught a bug is repeated without the bug, and must pass.

use super::args::Run;
use super::process::{RunOutput, Simulator};
use super::regressions::{self, Regressions};
use super::summary::Summary;
use crate::canaries::{HUNTS, canaries_of, known_to};
use anyhow::{Context as _, Result};
use std::collections::{BTreeMap, VecDeque};
use std::path::Path;
use std::time::Instant;
use tokio::task::JoinSet;

/// The settings of a hunt.
#[derive(Clone, Debug)]
pub struct Hunt {
    /// The canaries to hunt. Empty means all.
    pub only: Vec<String>,
    /// The first seed, and the maximum number of seeds for each canary.
    pub seeds: (u64, u64),
    /// The simulated length of each run.
    pub seconds: u64,
    /// The number of concurrent processes.
    pub jobs: usize,
    /// Whether to draw workloads and faults from the seed, instead of using the canary's.
    pub swarm: bool,
    /// Whether to use three members, and each canary's own first seed and length.
    pub quick: bool,
}

/// The result for one canary.
#[derive(Debug)]
struct Row {
    canary: &'static str,
    catch: Option<Catch>,
    /// The number of seeds that were run.
    seeds: u64,
    simulated_ms: u64,
    cpu_ms: u64,
    /// The errors of runs that left nothing to judge.
    odd: Vec<String>,
}

#[derive(Debug)]
struct Catch {
    run: Run,
    judges: Vec<String>,
    /// The simulated time of the first violation, if the judge reports one.
    shown_ms: Option<u64>,
}

impl Hunt {
    /// Prints the table; true if every canary was caught and every control passed.
    pub async fn run(&self) -> Result<bool> {
        let simulator = Simulator::healthy(None)?;
        known_to(&canaries_of(simulator.path())?, &self.only)?;
        let begun = Instant::now();
        let rows = self.hunt(&simulator).await?;
        println!("\n| canary | caught by | seeds | shows after | simulated | processor |");
        println!("|---|---|---|---|---|---|");
        for row in &rows {
            println!("{}", row.line());
        }
        println!();
        for row in &rows {
            if let Some(catch) = &row.catch {
                println!("{}: {}", row.canary, catch.run.again(Some(row.canary)));
            }
        }
        let failures = self.control(&simulator, &rows).await?;
        let escaped = rows.iter().filter(|row| row.catch.is_none()).count();
        println!(
            "{} of {} canaries were caught within {} seeds; {failures} controls failed; {} s",
            rows.len() - escaped,
            rows.len(),
            self.seeds.1,
            begun.elapsed().as_secs()
        );
        Ok(escaped == 0 && failures == 0)
    }

    /// Hunts the canaries in parallel. Returns the rows in the order of `HUNTS`.
    async fn hunt(&self, simulator: &Simulator) -> Result<Vec<Row>> {
        let wanted = |name: &str| self.only.is_empty() || self.only.iter().any(|it| it == name);
        let mut waiting: VecDeque<usize> = (0..HUNTS.len())
            .filter(|at| wanted(HUNTS[*at].canary))
            .collect();
        let mut running = JoinSet::new();
        let mut rows = BTreeMap::new();
        let open = Regressions::read(Path::new(regressions::DIR))?;
        loop {
            while running.len() < self.jobs.max(1)
                && let Some(at) = waiting.pop_front()
            {
                let (hunt, simulator, open) = (self.clone(), simulator.clone(), open.clone());
                running.spawn(async move { (at, hunt.hunt_down(&simulator, &open, at).await) });
            }
            let Some(ended) = running.join_next().await else {
                return Ok(rows.into_values().collect());
            };
            let (at, row) = ended.context("a hunt's task")?;
            println!("{}", row.line());
            for odd in &row.odd {
                println!("  {odd}");
            }
            rows.insert(at, row);
        }
    }

    /// Runs seeds until one catches the canary.
    async fn hunt_down(&self, simulator: &Simulator, open: &Regressions, at: usize) -> Row {
        let mut row = Row {
            canary: HUNTS[at].canary,
            catch: None,
            seeds: 0,
            simulated_ms: 0,
            cpu_ms: 0,
            odd: Vec::new(),
        };
        let simulator = simulator.planted(HUNTS[at].canary);
        let (first, count) = self.seeds;
        let first = if self.quick { HUNTS[at].quick.0 } else { first };
        for seed in first..first.saturating_add(count.max(1)) {
            let run = self.run_of(at, seed);
            row.seeds += 1;
            let summary = match simulator.run(&run, &RunOutput::default()).await {
                Ok((summary, _)) => summary,
                Err(error) => {
                    row.odd.push(format!("seed {seed}: {error:#}"));
                    continue;
                }
            };
            if summary.simulated_ms == 0 {
                let why = summary.failed.join("; ");
                row.odd.push(format!("seed {seed}: {why}"));
            }
            row.simulated_ms += summary.simulated_ms;
            row.cpu_ms += summary.cpu_ms;
            let judges = caught_by(&summary);
            if !judges.is_empty() && open.known(&summary).is_none() {
                row.catch = Some(Catch {
                    run,
                    judges,
                    shown_ms: summary.shown_ms,
                });
                break;
            }
        }
        row
    }

    fn run_of(&self, at: usize, seed: u64) -> Run {
        let mut wishes = if self.swarm && HUNTS[at].story.is_none() {
            Vec::new()
        } else {
            HUNTS[at].sim_arguments(self.quick)
        };
        let (mut nodes, mut seconds) = (HUNTS[at].nodes, self.seconds);
        if self.quick && HUNTS[at].story.is_none() {
            (nodes, seconds) = (nodes.or(Some(3)), HUNTS[at].quick.1);
        }
        if let Some(nodes) = nodes {
            wishes.extend(["--nodes".to_owned(), nodes.to_string()]);
        }
        Run {
            seed,
            seconds,
            wishes,
        }
    }

    /// Repeats the runs that caught a bug, without the bug; with `quick`, every fourth. Returns how many of them fail.
    async fn control(&self, simulator: &Simulator, rows: &[Row]) -> Result<usize> {
        let mut waiting: Vec<Run> = rows
            .iter()
            .filter_map(|row| Some(row.catch.as_ref()?.run.clone()))
            .collect();
        waiting.sort();
        waiting.dedup();
        if self.quick {
            waiting = waiting.into_iter().step_by(4).collect();
        }
        let all = waiting.len();
        let mut running = JoinSet::new();
        let mut failures = 0;
        loop {
            while running.len() < self.jobs.max(1)
                && let Some(run) = waiting.pop()
            {
                let simulator = simulator.clone();
                running.spawn(async move {
                    let ended = simulator.run(&run, &RunOutput::default()).await;
                    (ended.map(|(summary, _)| summary), run)
                });
            }
            let Some(ended) = running.join_next().await else {
                println!(
                    "control: {} of {all} runs pass with nothing planted",
                    all - failures
                );
                return Ok(failures);
            };
            let (outcome, run) = ended.context("a control's task")?;
            let why = match outcome {
                Ok(summary) if summary.passed => continue,
                Ok(summary) => summary.failed,
                Err(error) => vec![format!("{error:#}")],
            };
            failures += 1;
            println!("control FAILED: {}", run.again(None));
            for why in why {
                println!("  {why}");
            }
        }
    }
}

/// The judges that found a violation. Coverage failures, such as too little load or missing faults, don't count.
fn caught_by(summary: &Summary) -> Vec<String> {
    let found = summary.violated.iter();
    found
        .filter(|judge| !judge.starts_with("coverage"))
        .cloned()
        .collect()
}

impl Row {
    /// Formats the table row.
    fn line(&self) -> String {
        let (judges, shown) = match &self.catch {
            None => ("**nobody**".to_owned(), String::new()),
            Some(catch) => (
                catch.judges.join(", "),
                catch.shown_ms.map_or_else(String::new, seconds),
            ),
        };
        let (simulated, cpu) = (seconds(self.simulated_ms), seconds(self.cpu_ms));
        let (canary, seeds) = (self.canary, self.seeds);
        format!("| `{canary}` | {judges} | {seeds} | {shown} | {simulated} | {cpu} |")
    }
}

#[allow(clippy::cast_precision_loss, reason = "only for display")]
fn seconds(ms: u64) -> String {
    format!("{:.1} s", ms as f64 / 1000.0)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn coverage_failure_does_not_count_as_catching_the_planted_bug() {
        let of = |judges: &[&str]| Summary {
            violated: judges.iter().map(|it| (*it).to_owned()).collect(),
            ..Summary::default()
        };
        assert!(caught_by(&of(&[])).is_empty());
        assert!(caught_by(&of(&["coverage-faults"])).is_empty());
        assert_eq!(
            caught_by(&of(&["coverage-faults", "durability"])),
            ["durability"]
        );
    }

    #[test]
    fn row_shows_the_result_and_the_command_to_reproduce_it() {
        let run = Run {
            seed: 4,
            seconds: 20,
            wishes: vec!["--workload".to_owned(), "set".to_owned()],
        };
        let mut row = Row {
            canary: "stale-read",
            catch: None,
            seeds: 25,
            simulated_ms: 600_000,
            cpu_ms: 40_500,
            odd: Vec::new(),
        };
        assert_eq!(
            row.line(),
            "| `stale-read` | **nobody** | 25 |  | 600.0 s | 40.5 s |"
        );
        assert_eq!(
            run.again(Some("stale-read")),
            "scripts/simulate --seed 4 --time 20s --workload set --canary stale-read"
        );
        row.catch = Some(Catch {
            run,
            judges: vec!["real-time".to_owned()],
            shown_ms: Some(2340),
        });
        assert!(row.line().contains("| real-time | 25 | 2.3 s |"));
    }
}
