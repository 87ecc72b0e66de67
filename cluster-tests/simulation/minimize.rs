//! Shrinks a failing run's schedule, by running the simulator on smaller candidates to see if they still break the same
//! property.

use super::args::{Run, RunArgs};
use super::process::{RunOutput, Simulator};
use super::saved::{SavedRun, Settings};
use super::schedule_reducer::{Case, RECOVERY_MS, Reducer};
use super::summary::{Summary, is_coverage};
use anyhow::{Context as _, Result};
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

/// The time kept after the last fault when shrinking a failure other than liveness. It is short, because those failures
/// don't depend on recovery.
const SHORT_RECOVERY_MS: u64 = 1000;
/// The file with the current candidate, next to the report.
const TRIED: &str = "shrinking.json";
const SHRUNK: &str = "shrunk.json";
/// The subdirectory for the smallest run's recording and report.
const SHRUNK_DIR: &str = "shrunk";

/// A failed run and its inputs.
#[derive(Debug)]
pub struct FailingRun<'a> {
    pub simulator: &'a Simulator,
    pub args: &'a RunArgs,
    pub failure: &'a Summary,
    /// The directory of its report.
    pub dir: PathBuf,
    /// The time limit for shrinking.
    pub budget: Duration,
}

impl FailingRun<'_> {
    /// Shrinks the schedule and prints the result. Saves `shrunk.json`, and the recording and report of its run.
    pub async fn shrink(&self) -> Result<()> {
        let Some(property) = self.failure.property() else {
            return Ok(());
        };
        let seed = self.failure.seed;
        if is_coverage(property) {
            println!("seed {seed} proves too little ({property}): less of it proves no more");
            return Ok(());
        }
        println!("shrinking seed {seed}, which breaks {property}");
        std::fs::create_dir_all(&self.dir).context("a place for what is left")?;
        let (schedule, settings) = self.args.draw(seed, self.failure.asked_seconds)?;
        let whole = Case {
            schedule,
            workloads: settings.workloads,
            setup: settings.setup,
        };
        let begun = Instant::now();
        let mut tries = Tries::new(self, property);
        if !tries.fails(&whole).await? {
            println!(
                "  its schedule, given as a file, does not break it again: {}",
                self.simulator_says(begun)
            );
            return Ok(());
        }
        let reducer = Reducer {
            recovery_ms: if property.starts_with("liveness") {
                RECOVERY_MS
            } else {
                SHORT_RECOVERY_MS
            },
        };
        println!("  {whole}: the whole of it");
        let mut ask = async |case: &Case| tries.fails(case).await;
        let smallest = reducer.reduce(whole, &mut ask).await?;
        let over = if begun.elapsed() >= self.budget {
            "; the time for it was over, it may become smaller"
        } else {
            ""
        };
        println!(
            "  {smallest}: what is left, after {} tries in {} s{over}",
            tries.count,
            begun.elapsed().as_secs()
        );
        std::fs::remove_file(self.dir.join(TRIED)).unwrap_or_default();
        self.report_smallest(&smallest).await
    }

    fn simulator_says(&self, begun: Instant) -> &'static str {
        if begun.elapsed() >= self.budget {
            "there was no time for it"
        } else {
            "the simulation is not exact, which is a finding of its own"
        }
    }

    /// Reruns the smallest case to produce its recording and report.
    async fn report_smallest(&self, smallest: &Case) -> Result<()> {
        let file = self.dir.join(SHRUNK);
        let run = self.save(smallest, &file)?;
        let output = RunOutput {
            lines: true,
            report: Some(self.dir.join(SHRUNK_DIR)),
            only_failed: false,
        };
        let (summary, lines) = self.simulator.run(&run, &output).await?;
        for line in lines {
            println!("  {line}");
        }
        if summary.events == 0 {
            // The simulator died before it printed the command that reproduces the run.
            for why in &summary.failed {
                println!("  {why}");
            }
            println!("  again:   {}", run.again(self.simulator.canary.as_deref()));
        }
        println!("  schedule: {}", file.display());
        Ok(())
    }

    /// Saves the case with its settings, and returns the run that replays the file.
    fn save(&self, case: &Case, file: &Path) -> Result<Run> {
        let (seed, seconds) = (self.failure.seed, self.failure.asked_seconds);
        let settings = Settings {
            workloads: case.workloads.clone(),
            rate: self.args.draw(seed, seconds)?.1.rate,
            setup: case.setup.clone(),
        };
        let saved = SavedRun {
            settings: Some(settings),
            schedule: case.schedule.clone(),
            ..SavedRun::default()
        };
        saved.write(file)?;
        let args = RunArgs {
            schedule: Some(file.to_owned()),
            ..RunArgs::default()
        };
        Ok(Run {
            seed,
            seconds,
            wishes: args.words(),
        })
    }
}

/// Caches the result of each candidate, so that none runs twice.
struct Tries<'a> {
    failing: &'a FailingRun<'a>,
    property: &'a str,
    until: Instant,
    known: BTreeMap<String, bool>,
    count: usize,
}

impl<'a> Tries<'a> {
    fn new(failing: &'a FailingRun<'a>, property: &'a str) -> Self {
        Self {
            failing,
            property,
            until: Instant::now() + failing.budget,
            known: BTreeMap::new(),
            count: 0,
        }
    }

    /// Whether the case breaks the same property. Once the budget is spent, untried cases count as passing.
    async fn fails(&mut self, case: &Case) -> Result<bool> {
        let key = format!("{case:?}");
        if let Some(known) = self.known.get(&key) {
            return Ok(*known);
        }
        if Instant::now() >= self.until {
            return Ok(false);
        }
        let file = self.failing.dir.join(TRIED);
        let run = self.failing.save(case, &file)?;
        let simulator = self.failing.simulator;
        let (summary, _) = simulator.run(&run, &RunOutput::default()).await?;
        self.count += 1;
        let fails = summary.broken.iter().any(|one| one == self.property);
        if fails && self.count > 1 {
            println!("  {case}: still ({} tries)", self.count);
        }
        self.known.insert(key, fails);
        Ok(fails)
    }
}
