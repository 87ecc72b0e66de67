//! The simulator process. It runs one seed's cluster on one thread, and intercepts libc calls.
//!
//! `cluster-tests sim` starts a new process for every seed. That keeps one seed's state from affecting the next, and
//! turns an abort into a finding with a seed.
#![allow(clippy::print_stdout, reason = "the laboratory talks to a terminal")]

mod self_test;
mod shim;

use anyhow::{Context as _, Result};
use clap::{Parser, Subcommand};
use lab_judges::judge::judge;
use lab_runs::run::plan::Plan;
use lab_runs::run::verdict;
use lab_simulation::accidents;
use lab_simulation::archive::story;
use lab_simulation::args::{self, RunArgs};
use lab_simulation::distance::Distance;
use lab_simulation::marks;
use lab_simulation::process::{self, CANARY, Scratch};
use lab_simulation::run_seed::simulate;
use lab_simulation::summary::Summary;
use lab_simulation::text;
use lab_simulation::trace;
use lab_simulation::world::Setup;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::thread;

/// Members use the same allocator as in production. It also makes a simulation 5% faster.
#[global_allocator]
static ALLOCATOR: tikv_jemallocator::Jemalloc = tikv_jemallocator::Jemalloc;

/// The path of the process's own directory, which is the same string in every process. Members store and send paths in
/// their error messages, so different paths would make two runs of a seed differ.
const ROOT: &str = "/proc/self/cwd";

#[derive(Parser)]
#[command(name = "quorate-sim", version)]
struct CommandLine {
    #[command(subcommand)]
    command: Command,
}

#[derive(Subcommand)]
enum Command {
    /// Run one seed. The last line of output is a JSON summary
    Run(Run),
    /// Check that an idle cluster with high latency between members keeps its leader
    Distance(Distance),
    /// Check that no client starves during a flood of puts or lists
    Fairness {
        #[arg(long, default_value_t = 0)]
        seed: u64,
    },
    /// Check that members with old data and different logs reach the same state, and raise the level after a week
    Upgrade {
        #[arg(long, default_value_t = 0)]
        seed: u64,
    },
    /// Check that leadership reaches the preferred member, unless that keeps failing
    PreferredLeader {
        #[arg(long, default_value_t = 0)]
        seed: u64,
    },
    /// Check that an idle cluster stays within its budget of messages, bytes and wake-ups
    Idle {
        #[arg(long, default_value_t = 0)]
        seed: u64,
    },
    /// Check that the simulator really intercepts libc calls
    SelfTest,
}

#[derive(clap::Args)]
struct Run {
    /// The random seed [default: the seed of --schedule]
    #[arg(long, required_unless_present = "schedule")]
    seed: Option<u64>,
    /// The length of the run, in simulated seconds
    #[arg(long, default_value_t = 30)]
    seconds: u64,
    /// Print the plan and the outcome of the run
    #[arg(long)]
    tell: bool,
    /// Print the members' logs on standard error, with a filter such as `info,openraft=warn`
    #[arg(long)]
    log: Option<String>,
    /// The directory for the recording and the report. Without it, they aren't saved
    #[arg(long)]
    report: Option<PathBuf>,
    /// Save the recording and the report only if the run fails
    #[arg(long, requires = "report")]
    only_failed: bool,
    #[command(flatten)]
    args: RunArgs,
}

fn main() -> Result<ExitCode> {
    // Plant the bug that the environment names, if any. This is used only to test the judges.
    if let Err(unknown) = quorate_base::canary::plant_from_environment() {
        return Ok(quorate::program::fail(&unknown.to_string(), 2));
    }
    quorate_base::mark::observe(marks::reached);
    quorate_base::witness::observe(lab_simulation::notes::record);
    quorate_base::knob::turn_with(lab_simulation::knobs::setting);
    match CommandLine::parse().command {
        Command::SelfTest => self_test::run().map(|()| ExitCode::SUCCESS),
        Command::Run(run) => {
            let seed = run.seed()?;
            // Set up logging on this thread. On the simulation's thread, creating the filter's hash maps would change
            // the iteration order of all later hash maps.
            if let Some(filter) = &run.log {
                lab_simulation::logs::print(filter)?;
            }
            let play = if run.args.life_story || run.args.accidents {
                one_story
            } else {
                one
            };
            seeded(seed, move || play(seed, &run))
        }
        Command::Fairness { seed } => seeded(seed, move || {
            in_scratch(|| {
                lab_simulation::fairness::simulate(seed, ROOT.as_ref(), shim::set_clock)
            })?;
            println!("no client starved: seed {seed}");
            Ok(ExitCode::SUCCESS)
        }),
        Command::Upgrade { seed } => seeded(seed, move || {
            in_scratch(|| lab_simulation::upgrade::simulate(seed, ROOT.as_ref(), shim::set_clock))?;
            println!("upgraded with equal hashes: seed {seed}");
            Ok(ExitCode::SUCCESS)
        }),
        Command::PreferredLeader { seed } => seeded(seed, move || {
            in_scratch(|| {
                lab_simulation::preferred_leader::simulate(seed, ROOT.as_ref(), shim::set_clock)
            })?;
            println!("leadership followed the priorities: seed {seed}");
            Ok(ExitCode::SUCCESS)
        }),
        Command::Idle { seed } => seeded(seed, move || {
            let simulate = || lab_simulation::idle::simulate(seed, ROOT.as_ref(), shim::set_clock);
            println!("{}", in_scratch(simulate)?);
            Ok(ExitCode::SUCCESS)
        }),
        Command::Distance(distance) => seeded(distance.seed, move || {
            let outcome = in_scratch(|| distance.simulate(ROOT.as_ref(), shim::set_clock));
            outcome.with_context(|| format!("{distance:?}"))?;
            println!("kept its leader: {distance:?}");
            Ok(ExitCode::SUCCESS)
        }),
    }
}

fn seeded(
    seed: u64,
    simulation: impl FnOnce() -> Result<ExitCode> + Send + 'static,
) -> Result<ExitCode> {
    shim::seed(seed);
    // Use a new thread, because this one may already hold state that was seeded from the kernel's randomness.
    thread::Builder::new()
        .name("simulation".to_owned())
        .spawn(simulation)
        .context("start the simulation's thread")?
        .join()
        .unwrap_or_else(|_| anyhow::bail!("the simulation panicked"))
}

impl Run {
    fn seed(&self) -> Result<u64> {
        let recorded =
            || -> Result<Option<u64>> { Ok(self.args.recorded()?.map(|it| it.schedule.seed)) };
        match self.seed {
            Some(seed) => Ok(seed),
            None => recorded()?.context("which seed?"),
        }
    }

    /// Builds the plan, including the command that reproduces the run.
    fn plan(&self, seed: u64, root: &Path) -> Result<(Plan, Setup)> {
        let (mut plan, setup) = self.args.plan(seed, self.seconds, root)?;
        plan.canary = canary();
        plan.again = Some(self.again(seed));
        Ok((plan, setup))
    }

    fn again(&self, seed: u64) -> String {
        let again = args::Run {
            seed,
            seconds: self.seconds,
            wishes: self.args.words(),
        };
        again.again(canary().as_deref())
    }
}

fn canary() -> Option<String> {
    std::env::var(CANARY).ok().filter(|name| !name.is_empty())
}

/// Runs a simulation whose members have their files in [`ROOT`].
fn in_scratch<T>(simulation: impl FnOnce() -> Result<T>) -> Result<T> {
    let files = Scratch(process::scratch(std::process::id()));
    std::fs::create_dir_all(&files.0).context("a place for the members' files")?;
    let before = std::env::current_dir()?;
    trace::open_dump();
    std::env::set_current_dir(&files.0)?;
    let outcome = simulation();
    shim::clock_off();
    std::env::set_current_dir(before)?;
    outcome
}

fn one(seed: u64, run: &Run) -> Result<ExitCode> {
    let (plan, setup) = run.plan(seed, ROOT.as_ref())?;
    if run.tell {
        for line in text::plan(&plan, &setup) {
            println!("{line}");
        }
    }
    let outcome = in_scratch(|| simulate(&plan, setup, shim::set_clock))?;
    let recording = &outcome.recording;
    let mut findings = judge(recording);
    findings.extend(outcome.archive);
    let (trace, events) = (outcome.trace, outcome.events);
    let mut summary = Summary::of(recording, &findings, trace, events, outcome.simulated_us);
    summary.asked_seconds = run.seconds;
    let report = match &run.report {
        Some(dir) if !(run.only_failed && summary.passed) => {
            recording.save(dir, false)?;
            Some(verdict::conclude(recording, dir, None)?.report)
        }
        _ => None,
    };
    summary.cpu_ms = cpu_time_ms();
    if run.tell {
        for line in text::outcome(recording, &findings, &summary, report.as_deref()) {
            println!("{line}");
        }
    }
    conclude(summary)
}

fn one_story(seed: u64, run: &Run) -> Result<ExitCode> {
    let play = if run.args.accidents {
        accidents::play
    } else {
        story::play
    };
    let played = in_scratch(|| play(seed, ROOT.as_ref(), shim::set_clock));
    let (mut summary, lines) = played?;
    (summary.asked_seconds, summary.cpu_ms) = (run.seconds, cpu_time_ms());
    if run.tell {
        println!("{}\nagain:   {}", lines.join("\n"), run.again(seed));
    }
    conclude(summary)
}

fn conclude(mut summary: Summary) -> Result<ExitCode> {
    summary.marks = marks::counts();
    println!("{}", serde_json::to_string(&summary)?);
    Ok(if summary.passed {
        ExitCode::SUCCESS
    } else {
        ExitCode::FAILURE
    })
}

/// The CPU time that this process has used.
fn cpu_time_ms() -> u64 {
    use nix::sys::resource::{UsageWho, getrusage};
    let Ok(usage) = getrusage(UsageWho::RUSAGE_SELF) else {
        return 0;
    };
    let ms = |time: nix::sys::time::TimeVal| time.tv_sec() * 1000 + time.tv_usec() / 1000;
    u64::try_from(ms(usage.user_time()) + ms(usage.system_time())).unwrap_or(0)
}
