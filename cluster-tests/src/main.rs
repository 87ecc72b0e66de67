//! `cluster-tests`, the program that the scripts call.
#![allow(clippy::print_stdout, reason = "it talks to a terminal")]

use anyhow::{Context as _, Result};
use clap::{Parser, Subcommand};
use cluster_tests::quiet_on_a_closed_pipe;
use lab_benchmarks::{self as bench, scenario::Scenario, system::System};
use lab_comparisons::differential::generate::Area;
use lab_comparisons::differential::{self, Plan};
use lab_comparisons::{ctl, gateway, traps};
use lab_runs::cluster::program::Program;
use lab_runs::run::command;
use lab_runs::stress::{self, StressScenario};
use lab_runs::{list, partition};
use lab_simulation::{self as sim, canaries};
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::Duration;
use tikv_jemallocator::Jemalloc;

/// The same allocator as the product's, because a client that allocates slowly makes every server look slow.
#[global_allocator]
static ALLOCATOR: Jemalloc = Jemalloc;

/// Tests Quorate clusters under network partitions and other faults.
#[derive(Parser)]
#[command(name = "cluster-tests", arg_required_else_help = true)]
struct Arguments {
    #[command(subcommand)]
    command: Command,
}

#[derive(Subcommand)]
enum Command {
    /// Benchmark Quorate and etcd in turn under the same load.
    Bench(BenchArguments),
    /// Give Quorate and etcd the same faults in their files, and count the outcomes. Run it as `scripts/bench damage`.
    BenchDamage(bench::damage::Arguments),
    /// Run a no-op server, which the benchmark uses to measure its own client's overhead.
    #[command(hide = true)]
    EmptyHandler { address: String },
    /// Send the same requests to Quorate and to a real etcd, and compare every response.
    Differential {
        #[arg(long, default_value_t = 20_000)]
        requests: usize,
        /// The random seed, to reproduce an earlier run (default: a random seed).
        #[arg(long)]
        seed: Option<u64>,
        /// The server to compare with etcd.
        #[arg(long, value_enum, default_value = "quorate")]
        subject: Program,
        /// Test only these services, in addition to the KV service.
        #[arg(long, value_enum, value_delimiter = ',')]
        areas: Vec<Area>,
        /// The maximum number of seconds to spend shrinking a failed run.
        #[arg(long, default_value_t = 300)]
        shrink_seconds: u64,
        /// The directory for the servers' data. An in-memory file system is faster, and this test doesn't depend on
        /// disks.
        #[arg(long, default_value = "target/faults")]
        dir: PathBuf,
    },
    /// Check known pitfalls of the etcd API on a real etcd and on Quorate.
    Traps {
        /// Run only on this server.
        #[arg(long, value_enum)]
        program: Option<Program>,
        /// Run only the traps with these numbers.
        #[arg(long, value_delimiter = ',')]
        only: Vec<u32>,
        /// Write etcd's responses to cluster-tests/comparisons/traps/answers.txt.
        #[arg(long, conflicts_with_all = ["program", "only"])]
        record: bool,
    },
    /// Compare Quorate's JSON gateway with a real etcd's.
    Gateway,
    /// Run the same commands with our client and with etcdctl, each against its own etcd, and compare the output.
    Ctl {
        /// Compare only the commands for users and roles, with our client connected to this server.
        #[arg(long, value_enum)]
        users_of: Option<Program>,
    },
    #[command(flatten)]
    Partition(partition::Command),
    /// List the available faults, workloads, judges and scripted scenarios.
    List {
        /// List the faults of scripts/simulate instead.
        #[arg(long)]
        simulation: bool,
    },
    /// Judge a recorded run again.
    Check {
        dir: PathBuf,
        /// The directory of a control run to compare this run with.
        #[arg(long)]
        control: Option<PathBuf>,
    },
    /// Plant bugs one at a time, and check that a judge catches each. Requires quorate-canaries.
    Canaries(canaries::Arguments),
    /// Run deterministic simulations. Each seed determines its own cluster, clients and faults.
    Sim(Box<sim::command::Arguments>),
    /// Run stress tests: hostile input, watchers that don't read, thousands of leases, and fsync counts.
    ///
    /// Use `run` for kills, power failures, snapshots and membership changes, and for the workload that imitates a
    /// Kubernetes control plane.
    Faults {
        /// The random seed, to reproduce an earlier run (default: a random seed).
        #[arg(long)]
        seed: Option<u64>,
        /// Run only these scenarios.
        #[arg(long, value_enum, value_delimiter = ',')]
        only: Vec<StressScenario>,
        /// The server to test. Running on etcd shows that the fsync and hostile scenarios require no more than etcd
        /// provides.
        #[arg(long, value_enum, default_value = "quorate")]
        program: Program,
        /// The number of leases that stay alive while other leases expire.
        #[arg(long, default_value_t = 20_000, value_parser = clap::value_parser!(i64).range(0..200_000))]
        leases: i64,
    },
}

#[derive(clap::Args)]
struct BenchArguments {
    /// The server to compare Quorate with.
    #[arg(long, value_enum, default_value = "etcd")]
    peer: Peer,
    /// The etcd binary to use instead of the one on the PATH.
    #[arg(long)]
    peer_bin: Option<PathBuf>,
    #[arg(long, default_value_t = 3)]
    rounds: usize,
    /// How many seconds to run each load.
    #[arg(long, default_value_t = 5)]
    seconds: u64,
    /// Run one round of only the short scenarios, which takes about three minutes.
    #[arg(long, conflicts_with_all = ["rounds", "seconds"])]
    quick: bool,
    /// Run only these scenarios.
    #[arg(long, value_enum, value_delimiter = ',')]
    only: Vec<Scenario>,
    /// In the `load` scenario, run only these loads, given as CALL:CLIENTS (for example put:64,get:256). In `light`, they are
    /// CALL:RATE or `idle`.
    #[arg(long, value_delimiter = ',')]
    loads: Vec<String>,
    /// In the `control-plane` scenario, try only these numbers of nodes, given as [STORE:]NODES (for example
    /// 4000,quorate:12000).
    #[arg(long, value_delimiter = ',')]
    nodes: Vec<bench::system::Size>,
    /// Run each of --nodes for twenty minutes instead of three.
    #[arg(long, requires = "nodes", conflicts_with = "quick")]
    full_length: bool,
    /// The directory for the table of results.
    #[arg(long, default_value = "target/bench")]
    dir: PathBuf,
}

impl BenchArguments {
    fn plan(self) -> bench::plan::Plan {
        let quick = self.quick;
        bench::plan::Plan {
            rounds: if quick { 1 } else { self.rounds },
            duration: Duration::from_secs(if quick { 2 } else { self.seconds }),
            quick,
            scenarios: match self.only[..] {
                [] if quick => Scenario::QUICK.to_vec(),
                [] => Scenario::ALL.to_vec(),
                _ => self.only,
            },
            systems: match self.peer {
                Peer::Etcd => vec![System::Quorate, System::Etcd, System::Empty],
                Peer::None => vec![System::Quorate, System::Empty],
            },
            peer_binary: self.peer_bin,
            loads: self.loads,
            sizes: self.nodes,
            is_full_length: self.full_length,
            dir: self.dir,
        }
    }
}

#[derive(Clone, Copy, clap::ValueEnum)]
enum Peer {
    Etcd,
    None,
}

fn main() -> ExitCode {
    quiet_on_a_closed_pipe();
    match run(Arguments::parse()) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("cluster-tests: {error:#}");
            ExitCode::from(cluster_tests::trial::command::Exit::of(&error) as u8)
        }
    }
}

/// Turns a failed run into an error, which sets the exit code.
fn passed(passed: bool) -> Result<()> {
    anyhow::ensure!(passed, "the run did not pass");
    Ok(())
}

fn two_threads() -> Result<tokio::runtime::Runtime> {
    let mut builder = tokio::runtime::Builder::new_multi_thread();
    builder
        .worker_threads(2)
        .enable_all()
        .build()
        .context("start the runtime")
}

fn run(arguments: Arguments) -> Result<()> {
    let runtime = two_threads()?;
    match arguments.command {
        Command::Partition(command) => command.run(&runtime),
        Command::Canaries(arguments) => {
            let caught = runtime.block_on(Box::pin(canaries::run(&arguments)))?;
            anyhow::ensure!(
                caught,
                "a canary was not caught, or something that is none was"
            );
            Ok(())
        }
        Command::Sim(arguments) => {
            let passed = runtime.block_on(Box::pin(sim::command::run(&arguments)))?;
            anyhow::ensure!(passed, "not every seed passed");
            Ok(())
        }
        Command::List { simulation } => {
            print!("{}", list::text(simulation)?);
            Ok(())
        }
        Command::Check { dir, control } => passed(command::check(&dir, control.as_deref())?),
        Command::Bench(arguments) => {
            drop(runtime);
            one_thread()?.block_on(Box::pin(bench::run(&arguments.plan())))
        }
        Command::BenchDamage(arguments) => bench::damage::run(&arguments),
        Command::EmptyHandler { address } => {
            drop(runtime);
            one_thread()?.block_on(bench::empty::serve(&address))
        }
        Command::Differential {
            requests,
            seed,
            subject,
            areas,
            shrink_seconds,
            dir,
        } => {
            let seed = seed.unwrap_or_else(random_seed);
            let plan = Plan {
                requests,
                seed,
                subject,
                areas,
                shrink: Duration::from_secs(shrink_seconds),
                dir,
            };
            runtime.block_on(Box::pin(differential::run(&plan)))
        }
        Command::Gateway => runtime.block_on(Box::pin(gateway::run(Path::new("target/faults")))),
        Command::Ctl { users_of } => {
            let dir = Path::new("target/faults");
            runtime.block_on(Box::pin(ctl::run(dir, users_of)))
        }
        Command::Traps { record: true, .. } => {
            runtime.block_on(Box::pin(traps::record(Path::new("target/faults/traps"))))
        }
        Command::Traps { program, only, .. } => {
            let both = vec![Program::Etcd, Program::Quorate];
            let programs = program.map_or(both, |program| vec![program]);
            let dir = Path::new("target/faults/traps");
            runtime.block_on(Box::pin(traps::run(dir, &programs, &only)))
        }
        Command::Faults {
            seed,
            only,
            program,
            leases,
        } => {
            let plan = stress::Plan {
                program,
                seed: seed.unwrap_or_else(random_seed),
                leases,
                // Use one directory per server, because the suite runs these tests on Quorate and on etcd at the same
                // time.
                dir: format!("target/faults/{program}").into(),
            };
            let all = only.is_empty();
            let stories = if all { &StressScenario::ALL[..] } else { &only };
            runtime.block_on(Box::pin(stress::run(&plan, stories)))
        }
    }
}

/// A single-threaded runtime, because the client shares the machine with the servers that it measures.
fn one_thread() -> Result<tokio::runtime::Runtime> {
    let mut builder = tokio::runtime::Builder::new_current_thread();
    builder.enable_all().build().context("start the runtime")
}

/// A seed that is short enough to retype.
fn random_seed() -> u64 {
    rand::random_range(0..1_000_000)
}
