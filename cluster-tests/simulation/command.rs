//! The command line of the simulation: one seed, or many.

use super::args::RunArgs;
use super::ledger::{Ledger, Total};
use super::minimize::FailingRun;
use super::process::Simulator;
use super::regressions::{self, Regressions};
use super::summary::Summary;
use super::sweep::{DETERMINISM, Sweep, SweepResult, interruption, is_story};
use anyhow::{Context as _, Result, bail, ensure};
use lab_judges::report::text::counted;
use lab_judges::schedule::marks::MARKS;
use lab_runs::run::command::duration;
use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::thread::available_parallelism;
use std::time::Duration;

/// The command-line arguments of `cluster-tests sim`.
#[derive(Clone, Debug, clap::Args)]
pub struct Arguments {
    /// Run one seed and print its details (with --schedule, defaults to the schedule's seed).
    #[arg(long, conflicts_with = "seeds")]
    seed: Option<u64>,
    /// Run a range of seeds: A..B excludes B, A..=B includes it, and A.. is open-ended and requires --budget.
    #[arg(long, value_parser = seeds)]
    seeds: Option<Seeds>,
    /// Replay the saved runs in cluster-tests/regressions.
    #[arg(long, conflicts_with_all = ["seed", "seeds", "schedule"])]
    regressions: bool,
    /// The simulated length of each run, without the waits for recovery, such as 30s or 5m.
    #[arg(long, default_value = "30s", value_parser = duration)]
    time: Duration,
    /// With --seeds, run every twentieth seed for this long instead.
    #[arg(long, value_parser = duration)]
    long: Option<Duration>,
    /// How many simulator processes run in parallel (default: one per CPU).
    #[arg(long)]
    jobs: Option<usize>,
    /// Run each seed this many times, and fail if the runs aren't identical.
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u64).range(1..))]
    repeat: u64,
    /// A file that records the result of every run. Runs that this build has already passed are skipped, and runs that
    /// failed in any build are repeated first.
    #[arg(long)]
    ledger: Option<PathBuf>,
    /// Don't start new seeds after this much time.
    #[arg(long, value_parser = duration)]
    budget: Option<Duration>,
    /// Stop at the first failure.
    #[arg(long)]
    until_failure: bool,
    /// Save the recording and report in this directory, even if the run passes (default: only failures are saved, in
    /// target/sim/seed-N).
    #[arg(long, conflicts_with = "seeds")]
    report: Option<PathBuf>,
    /// The time limit for shrinking a failing schedule. A sweep shrinks only the first failure of each property. 0
    /// disables shrinking.
    #[arg(long, default_value = "5m", value_parser = duration)]
    shrink_budget: Duration,
    /// The path of the simulator binary (default: the one next to this program).
    #[arg(long)]
    simulator: Option<PathBuf>,
    /// Plant this bug in the members.
    #[arg(long)]
    canary: Option<String>,
    #[command(flatten)]
    args: RunArgs,
}

const REPORTS: &str = "target/sim";
/// A sweep of this many unrestricted seeds must have reached every coverage mark.
const LONG_SWEEP_RUNS: u64 = 800;

/// The first seed and the exclusive end, if any.
type Seeds = (u64, Option<u64>);

/// Parses a range in Rust syntax: "3..7", "3..=7" or "3..".
fn seeds(text: &str) -> Result<Seeds> {
    let (first, end) = text
        .split_once("..")
        .with_context(|| format!("{text:?} are no seeds: 0..100, 0..=99"))?;
    let number = |text: &str| {
        let number: Result<u64, _> = text.parse();
        number.with_context(|| format!("{text:?} is no seed"))
    };
    let first = number(first)?;
    let end = match end.strip_prefix('=') {
        Some(last) => Some(number(last)?.checked_add(1).context("too many seeds")?),
        None if end.is_empty() => None,
        None => Some(number(end)?),
    };
    ensure!(end.is_none_or(|end| first < end), "no seeds: {text}");
    Ok((first, end))
}

impl Arguments {
    fn sweep(&self) -> Result<Sweep> {
        let verbose = self.seeds.is_none();
        let seeds = match (self.seeds, self.seed) {
            (Some(seeds), _) => seeds,
            (None, Some(seed)) => (seed, Some(seed.saturating_add(1))),
            (None, None) => match self.args.recorded()? {
                Some(saved) => (
                    saved.schedule.seed,
                    Some(saved.schedule.seed.saturating_add(1)),
                ),
                None => bail!("which seed? --seed N or --seeds A..B"),
            },
        };
        ensure!(
            seeds.1.is_some() || self.budget.is_some(),
            "seeds without an end want a --budget"
        );
        Ok(Sweep {
            seeds,
            seconds: self.time.as_secs(),
            long_seconds: self.long.filter(|_| !verbose).map_or(0, |it| it.as_secs()),
            jobs: self.jobs(),
            repeat: self.repeat,
            budget: self.budget,
            wishes: self.args.words(),
            until_failure: self.until_failure,
            verbose,
            reports: REPORTS.into(),
            report: self.report.clone(),
            regressions: Regressions::read(Path::new(regressions::DIR))?,
        })
    }

    fn jobs(&self) -> usize {
        self.jobs
            .unwrap_or_else(|| available_parallelism().map_or(1, usize::from))
    }
}

/// Runs the requested seeds. Returns true if every run passed and no earlier failure is unresolved. At least one seed
/// must have passed, either now or according to the ledger.
pub async fn run(arguments: &Arguments) -> Result<bool> {
    let simulator = Simulator::find(arguments.simulator.as_deref(), arguments.canary.as_deref())?;
    if arguments.regressions {
        let saved = Regressions::read(Path::new(regressions::DIR))?;
        return saved.replay(&simulator, arguments.jobs()).await;
    }
    let sweep = arguments.sweep()?;
    let mut ledger = Ledger::open(arguments.ledger.as_deref(), &simulator.build)?;
    let before = sweep.green(&ledger);
    if !sweep.verbose {
        introduce(&sweep, &simulator, &ledger);
    }
    let swept = sweep.run(&simulator, &mut ledger).await?;
    if !arguments.shrink_budget.is_zero() && !swept.interrupted {
        let mut interruption = std::pin::pin!(interruption()?);
        // A story has no schedule to shrink.
        for failure in firsts(&swept.failures)
            .into_iter()
            .filter(|it| !is_story(&it.wishes))
        {
            tokio::select! {
                shrunk = Box::pin(shrink(arguments, &sweep, &simulator, failure)) => shrunk?,
                () = &mut interruption => {
                    println!("the shrinking was interrupted");
                    break;
                }
            }
        }
    }
    if !sweep.verbose {
        sum_up(&sweep, &swept, &ledger, before);
    }
    let green = swept.failures.is_empty() && ledger.owed().is_empty();
    let any = swept.runs > 0 || before > 0;
    let lacks_marks = sweep.wishes.is_empty() && lacks_marks(&ledger.here);
    if lacks_marks {
        println!("FAILED: a sweep of {LONG_SWEEP_RUNS} seeds or more must reach every mark");
    }
    Ok(green && any && !swept.interrupted && !lacks_marks)
}

fn unreached(total: &Total) -> Vec<&'static str> {
    let marks = MARKS.iter().copied();
    marks
        .filter(|mark| !total.marks.contains_key(*mark))
        .collect()
}

fn lacks_marks(total: &Total) -> bool {
    total.runs >= LONG_SWEEP_RUNS && !unreached(total).is_empty()
}

fn introduce(sweep: &Sweep, simulator: &Simulator, ledger: &Ledger) {
    let (first, end) = sweep.seeds;
    let seeds = match end {
        Some(end) => format!("seeds {first} to {}", end - 1),
        None => format!("seeds from {first} on"),
    };
    println!(
        "{seeds}, {} s each, {} at a time; build {}",
        sweep.seconds, sweep.jobs, simulator.build
    );
    let (here, ever) = (ledger.here.runs, ledger.ever.runs);
    if ever > 0 {
        println!(
            "the ledger has {} of this build; {} of other builds count for nothing here",
            counted(here, "run", "runs"),
            ever - here
        );
    }
    let owed = ledger.owed().len() as u64;
    if owed > 0 {
        println!(
            "first of all {} that failed earlier and was not green since",
            counted(owed, "run", "runs")
        );
    }
}

/// The first failure of each property.
fn firsts(failures: &[Summary]) -> Vec<&Summary> {
    let mut properties = BTreeSet::new();
    let new = failures
        .iter()
        .filter(|it| properties.insert(it.property().map(str::to_owned)));
    new.collect()
}

async fn shrink(
    arguments: &Arguments,
    sweep: &Sweep,
    simulator: &Simulator,
    failure: &Summary,
) -> Result<()> {
    if failure.property() == Some(DETERMINISM) {
        println!(
            "seed {} is not exact: there is nothing to hold on to for shrinking",
            failure.seed
        );
        return Ok(());
    }
    if failure.wishes != sweep.wishes {
        println!(
            "seed {} was owed, and asked for otherwise: to shrink it, {}",
            failure.seed,
            failure.run().again(simulator.canary.as_deref())
        );
        return Ok(());
    }
    let failing = FailingRun {
        simulator,
        args: &arguments.args,
        failure,
        dir: sweep.report_of(failure.seed),
        budget: arguments.shrink_budget,
    };
    failing.shrink().await
}

/// Prints the totals of this sweep and of this build.
fn sum_up(sweep: &Sweep, swept: &SweepResult, ledger: &Ledger, before: usize) {
    let failed = swept.failures.len() as u64;
    println!(
        "{} passed, {failed} failed; {before} were green before",
        swept.runs - failed
    );
    if sweep.repeat > 1 {
        let differ = swept.failures.iter();
        let differ = differ.filter(|it| it.broken.iter().any(|one| one == DETERMINISM));
        println!(
            "each was run {} times: {} of them were not the same every time",
            sweep.repeat,
            differ.count()
        );
    }
    if ledger.here.runs > 0 {
        println!("{}", ledger.here);
    }
    let by_name = |what: &str, times: &BTreeMap<String, u64>| {
        let words = times.iter().map(|(name, times)| format!("{name} {times}"));
        if !times.is_empty() {
            println!("{what}: {}", words.collect::<Vec<_>>().join(", "));
        }
    };
    by_name("faults", &ledger.here.struck);
    by_name("faults that cannot be simulated", &ledger.here.impossible);
    by_name("runs that reached each mark", &ledger.here.marks);
    let unreached = unreached(&ledger.here);
    if ledger.here.runs > 0 && !unreached.is_empty() {
        println!("marks that no run reached: {}", unreached.join(", "));
    }
    by_name(
        "runs that met an open failure, and don't count as failed",
        &ledger.here.known,
    );
    by_name("runs that needed an operator", &ledger.here.excused);
    if ledger.ever.runs > ledger.here.runs {
        println!("with other builds: {}", ledger.ever);
    }
    if swept.left > 0 {
        let why = if swept.interrupted {
            "somebody interrupted"
        } else if swept.failures.is_empty() {
            "the time was over"
        } else {
            "after the failure, or the time was over"
        };
        let left = counted(swept.left as u64, "seed", "seeds");
        println!("not run: {left}, {why}");
    } else if swept.interrupted {
        println!("interrupted");
    }
    if swept.runs == 0 && before == 0 {
        println!("no seed was run: this says nothing");
    }
    let owed = ledger.owed().iter().filter(|_| ledger.is_kept());
    for (run, failure) in owed {
        println!(
            "owed: seed {} ({})",
            run.seed,
            failure.property().unwrap_or("it did not pass")
        );
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use clap::Parser;

    #[derive(Parser)]
    struct Cli {
        #[command(flatten)]
        arguments: Arguments,
    }

    fn line(text: &str) -> Result<Arguments> {
        let line = Cli::try_parse_from(format!("sim {text}").split(' '))?;
        Ok(line.arguments)
    }

    #[test]
    fn seed_ranges_use_rust_syntax() {
        assert_eq!(seeds("3..7").unwrap(), (3, Some(7)));
        assert_eq!(seeds("3..=7").unwrap(), (3, Some(8)));
        assert_eq!(seeds("3..").unwrap(), (3, None));
        for none in ["3", "7..7", "7..=6", "a..b", "..4", ""] {
            assert!(seeds(none).is_err(), "{none}");
        }
    }

    #[test]
    fn seed_arguments_select_a_single_verbose_run_or_a_sweep() {
        let one = line("--seed 7 --time 5m --nodes 5")
            .unwrap()
            .sweep()
            .unwrap();
        assert_eq!(
            (one.seeds, one.seconds, one.verbose),
            ((7, Some(8)), 300, true)
        );
        assert_eq!(one.wishes, ["--nodes", "5"]);
        assert_eq!(one.report_of(7), PathBuf::from("target/sim/seed-7"));
        let many = line("--seeds 0..40 --long 300s --jobs 3").unwrap();
        let many = many.sweep().unwrap();
        assert!(!many.verbose && many.jobs == 3);
        assert_eq!(many.run_of(20).seconds, 300);
        assert!(is_story(&many.run_of(27).wishes) && many.run_of(28).wishes.is_empty());
        assert!(
            line("--seed 27")
                .unwrap()
                .sweep()
                .unwrap()
                .run_of(27)
                .wishes
                .is_empty()
        );
        assert_eq!(many.run_of(21).seconds, 30);
        assert!(line("--seeds 0..").unwrap().sweep().is_err());
        assert!(line("--seeds 0.. --budget 5m").unwrap().sweep().is_ok());
        assert!(line("").is_err() || line("").unwrap().sweep().is_err());
        assert!(line("--seed 1 --seeds 0..4").is_err());
    }

    #[test]
    fn only_a_long_sweep_fails_for_a_mark_that_it_has_not_reached() {
        let total = |runs, marks: &[&str]| Total {
            runs,
            marks: marks.iter().map(|it| ((*it).to_owned(), 1)).collect(),
            ..Total::default()
        };
        assert!(lacks_marks(&total(LONG_SWEEP_RUNS, &MARKS[1..])));
        assert!(!lacks_marks(&total(LONG_SWEEP_RUNS - 1, &MARKS[1..])));
        assert!(!lacks_marks(&total(LONG_SWEEP_RUNS, MARKS)));
    }

    #[test]
    fn only_the_first_failure_of_each_property_is_selected() {
        let failed = |seed, broken: &[&str]| Summary {
            seed,
            broken: broken.iter().map(|it| (*it).to_owned()).collect(),
            ..Summary::default()
        };
        let failures = [
            failed(1, &["append"]),
            failed(2, &["coverage-load", "append"]),
            failed(3, &["coverage-load"]),
            failed(4, &["lock", "append"]),
        ];
        let seeds: Vec<u64> = firsts(&failures).iter().map(|it| it.seed).collect();
        assert_eq!(seeds, [1, 3, 4]);
    }
}
