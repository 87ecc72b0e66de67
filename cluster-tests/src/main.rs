//! `cluster-tests`: what the scripts call.
#![allow(clippy::print_stdout, reason = "it talks to a terminal")]

use anyhow::{Context as _, Result};
use clap::{Parser, Subcommand};
use cluster_tests::bench::{self, System, scenario::Scenario};
use cluster_tests::cluster::program::Program;
use cluster_tests::compare::differential::generate::Area;
use cluster_tests::compare::differential::{self, Plan};
use cluster_tests::compare::{ctl, gateway, traps};
use cluster_tests::run::{command, matrix, moving};
use cluster_tests::stress::{self, Story};
use cluster_tests::{canaries, list, quiet_on_a_closed_pipe, script, sim};
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::Duration;
use tikv_jemallocator::Jemalloc;

/// As the product's: a client that allocates slowly makes every server look slow.
#[global_allocator]
static ALLOCATOR: Jemalloc = Jemalloc;

/// The partition laboratory.
#[derive(Parser)]
#[command(name = "cluster-tests", arg_required_else_help = true)]
struct Arguments {
    #[command(subcommand)]
    command: Command,
}

#[derive(Subcommand)]
enum Command {
    /// Quorate and etcd under the same load, in turn.
    Bench(BenchArguments),
    /// The server that does nothing, which the bench measures its client with.
    #[command(hide = true)]
    EmptyHandler { address: String },
    /// The same requests to Quorate and to a real etcd; every answer compared.
    Differential {
        #[arg(long, default_value_t = 20_000)]
        requests: usize,
        /// Repeats a run (default: a random one).
        #[arg(long)]
        seed: Option<u64>,
        /// What is compared with etcd.
        #[arg(long, value_enum, default_value = "quorate")]
        subject: Program,
        /// Only these services, and the KV service.
        #[arg(long, value_enum, value_delimiter = ',')]
        areas: Vec<Area>,
        /// How long a run that failed may be shortened.
        #[arg(long, default_value_t = 300)]
        shrink_seconds: u64,
        /// Where the data goes; in memory it is quicker, and nothing here is about disks.
        #[arg(long, default_value = "target/faults")]
        dir: PathBuf,
    },
    /// The traps of the etcd API, on a real etcd and on Quorate.
    Traps {
        /// Only on this server.
        #[arg(long, value_enum)]
        program: Option<Program>,
        /// Only these, by number.
        #[arg(long, value_delimiter = ',')]
        only: Vec<u32>,
        /// Write etcd's responses to cluster-tests/src/compare/traps/answers.txt.
        #[arg(long, conflicts_with_all = ["program", "only"])]
        record: bool,
    },
    /// The JSON gateway beside a real etcd's.
    Gateway,
    /// The same command lines to our client and to etcdctl, each against its own etcd.
    Ctl {
        /// Only what is about users, with our client on this server.
        #[arg(long, value_enum)]
        users_of: Option<Program>,
    },
    /// Clients at work while links are cut and members die; judges; a report.
    Run {
        #[command(flatten)]
        arguments: command::Arguments,
        /// Every fault that applies, one run each; a matrix.
        #[arg(long, conflicts_with_all = ["schedule", "time", "nemesis"])]
        all: bool,
        /// Of --all.
        #[arg(long, default_value = "20m", value_parser = command::duration)]
        budget: Duration,
    },
    /// Clients that move from an etcd to Quorate and back, by `quorate adopt`, while members are killed.
    Move(moving::Arguments),
    /// Show which faults, workloads, judges and stories there are.
    List,
    /// Judge a recorded run again.
    Check {
        dir: PathBuf,
        /// The other run of a comparison.
        #[arg(long)]
        control: Option<PathBuf>,
    },
    /// Plant bugs, one after the other, until a judge catches each: needs quorate-canaries.
    Canaries(canaries::Arguments),
    /// Tell written stories, and compare with what is recorded.
    Script(script::command::Arguments),
    /// The same in simulated time: seeds, each a cluster, clients and faults of its own, exact.
    Sim(sim::command::Arguments),
    /// Hostile input, watchers that do not read, leases by the thousand, fsyncs counted.
    ///
    /// Kills, power cuts, snapshots and changes of members are nemeses of `run`, and what a Kubernetes
    /// control plane does is a workload of it.
    Faults {
        /// Repeats a run (default: a random one).
        #[arg(long)]
        seed: Option<u64>,
        /// Only these stories.
        #[arg(long, value_enum, value_delimiter = ',')]
        only: Vec<Story>,
        /// On which server; etcd shows that fsync and hostile ask no more than it does.
        #[arg(long, value_enum, default_value = "quorate")]
        program: Program,
        /// How many live while others end.
        #[arg(long, default_value_t = 20_000, value_parser = clap::value_parser!(i64).range(0..200_000))]
        leases: i64,
    },
}

#[derive(clap::Args)]
struct BenchArguments {
    /// What Quorate is compared with.
    #[arg(long, value_enum, default_value = "etcd")]
    peer: Peer,
    /// Another etcd than the one on the path.
    #[arg(long)]
    peer_bin: Option<PathBuf>,
    #[arg(long, default_value_t = 3)]
    rounds: usize,
    /// Of each load.
    #[arg(long, default_value_t = 5)]
    seconds: u64,
    /// Three minutes: one round of the loads that are soon told.
    #[arg(long, conflicts_with_all = ["rounds", "seconds"])]
    quick: bool,
    /// Only these.
    #[arg(long, value_enum, value_delimiter = ',')]
    only: Vec<Scenario>,
    /// Of the scenario `load` only those, by call and clients: put:64, get:256.
    #[arg(long, value_delimiter = ',')]
    loads: Vec<String>,
    /// Where the table goes.
    #[arg(long, default_value = "target/bench")]
    dir: PathBuf,
}

impl BenchArguments {
    fn plan(self) -> bench::Plan {
        let quick = self.quick;
        bench::Plan {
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
            ExitCode::FAILURE
        }
    }
}

/// What a run that did not pass is to the shell.
fn passed(passed: bool) -> Result<()> {
    anyhow::ensure!(passed, "the run did not pass");
    Ok(())
}

#[expect(clippy::too_many_lines, reason = "one arm for each command")]
fn run(arguments: Arguments) -> Result<()> {
    let runtime = tokio::runtime::Builder::new_multi_thread()
        .worker_threads(2)
        .enable_all()
        .build();
    let runtime = runtime.context("start the runtime")?;
    match arguments.command {
        Command::Run {
            arguments,
            all,
            budget,
        } => passed(if all {
            runtime.block_on(Box::pin(matrix::run(&arguments, budget)))?
        } else {
            runtime.block_on(Box::pin(command::run(&arguments)))?
        }),
        Command::Move(arguments) => passed(runtime.block_on(Box::pin(moving::run(&arguments)))?),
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
        Command::Script(arguments) => passed(script::command::run(&arguments, runtime.handle())?),
        Command::List => {
            print!(
                "{}",
                list::text(Some(Path::new(concat!(
                    env!("CARGO_MANIFEST_DIR"),
                    "/scripts"
                ))))?
            );
            Ok(())
        }
        Command::Check { dir, control } => passed(command::check(&dir, control.as_deref())?),
        Command::Bench(arguments) => {
            drop(runtime);
            one_thread()?.block_on(Box::pin(bench::run(&arguments.plan())))
        }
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
                dir: "target/faults".into(),
            };
            let all = only.is_empty();
            let stories = if all { &Story::ALL[..] } else { &only };
            runtime.block_on(Box::pin(stress::run(&plan, stories)))
        }
    }
}

/// The client shares the machine with the servers that it measures.
fn one_thread() -> Result<tokio::runtime::Runtime> {
    let mut builder = tokio::runtime::Builder::new_current_thread();
    builder.enable_all().build().context("start the runtime")
}

/// Short enough to be typed again.
fn random_seed() -> u64 {
    rand::random_range(0..1_000_000)
}
