//! Runs the same load on Quorate and etcd in turn, to produce the figures in docs/performance.md.
//!
//! A [`scenario`] starts a system, puts it under load and returns *figures*. A round runs every scenario on every
//! system back to back, and the systems take turns going first. The report takes each figure's median over the rounds
//! and compares ratios. On a small or busy machine, trust the CPU time per operation: latencies there mostly measure
//! waiting for a core.
//!
//! | module | contents |
//! |---|---|
//! | [`scenario`] | the measurements, with one kind of load per file |
//! | [`setup`] | starts the servers, and measures their CPU time, memory and fsyncs |
//! | [`usage`] | the finer counters for light loads: wake-ups, system calls, packets and bytes |
//! | [`connection`] | the client's bare HTTP/2 connection |
//! | [`certificates`] | mutual TLS for a cluster and its clients |
//! | [`load`], [`open`] | callers in a closed loop, and at a fixed rate |
//! | [`empty`] | the third system: a server that responds immediately, as the ceiling |
//! | [`figures`], [`goals`] | the results and the goals |
//! | [`report`] | the table |
//! | [`damage`] | a benchmark of its own, which counts what becomes of damaged members |

mod certificates;
pub mod connection;
pub mod damage;
pub mod empty;
pub mod figures;
pub mod goals;
pub mod load;
pub mod open;
pub mod report;
pub mod scenario;
pub mod setup;
pub mod usage;

use anyhow::{Context as _, Result, ensure};
use figures::Collection;
use scenario::{EtcdCapacity, Scenario, Size};
use setup::Setup;
use std::fmt;
use std::path::PathBuf;
use std::time::{Duration, Instant};

/// The system under test.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, clap::ValueEnum)]
pub enum System {
    Quorate,
    Etcd,
    /// A server that stores nothing and responds immediately. See [`empty`].
    Empty,
}

impl fmt::Display for System {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str(match self {
            Self::Quorate => "quorate",
            Self::Etcd => "etcd",
            Self::Empty => "empty handler",
        })
    }
}

/// The settings of a benchmark run.
#[derive(Clone, Debug)]
pub struct Plan {
    pub rounds: usize,
    /// The length of each load, after its warm-up.
    pub duration: Duration,
    pub quick: bool,
    pub scenarios: Vec<Scenario>,
    pub systems: Vec<System>,
    /// The etcd binary to compare with. Defaults to the one on the `PATH`.
    pub peer_binary: Option<PathBuf>,
    /// The closed-loop loads to run, as `call:clients`. Empty means all.
    pub loads: Vec<String>,
    /// The sizes of control plane to try. Empty means a search for the largest.
    pub sizes: Vec<Size>,
    pub is_full_length: bool,
    /// The directory for the report and the temporary data.
    pub dir: PathBuf,
}

impl Plan {
    fn setup(&self, system: System, etcd_capacity: EtcdCapacity) -> Setup {
        Setup {
            system,
            binary: match system {
                System::Etcd => self.peer_binary.clone(),
                System::Quorate | System::Empty => None,
            },
            duration: self.duration,
            quick: self.quick,
            loads: self.loads.clone(),
            sizes: self.sizes.clone(),
            is_full_length: self.is_full_length,
            etcd_capacity,
            dir: self.dir.clone(),
        }
    }
}

/// Runs all rounds, prints each figure as it is measured, and writes the table.
///
/// A failed measurement doesn't stop the others, but makes the run fail at the end.
pub async fn run(plan: &Plan) -> Result<()> {
    let begun = Instant::now();
    std::fs::create_dir_all(&plan.dir).context("make the directory")?;
    let mut all = Collection::default();
    let mut etcd_capacity = EtcdCapacity::default();
    if plan.scenarios.contains(&Scenario::Latency) && plan.systems.contains(&System::Etcd) {
        println!("[   0 s] how much etcd carries");
        etcd_capacity = EtcdCapacity::measure(&plan.setup(System::Etcd, etcd_capacity)).await?;
        println!("    {etcd_capacity}");
    }
    for round in 0..plan.rounds {
        for &scenario in &plan.scenarios {
            if round > 0 && scenario.runs_once() {
                continue;
            }
            let mut systems = plan.systems.clone();
            systems.retain(|system| scenario.applies_to(*system));
            if round % 2 == 1 {
                systems.reverse();
            }
            let at_once = match scenario {
                Scenario::Light => systems.len().max(1),
                _ => 1,
            };
            for systems in systems.chunks(at_once) {
                let names = Vec::from_iter(systems.iter().map(System::to_string)).join(" and ");
                println!(
                    "[{:>4} s] round {} of {}: {scenario}: {names}",
                    begun.elapsed().as_secs(),
                    round + 1,
                    plan.rounds
                );
                let setups = systems.iter().map(|it| plan.setup(*it, etcd_capacity));
                // One failed scenario must not discard an hour of results.
                match Box::pin(scenario.measure(&Vec::from_iter(setups))).await {
                    Ok(found) => {
                        for (system, figures) in systems.iter().zip(found) {
                            for figure in figures {
                                match at_once {
                                    1 => println!("    {figure}"),
                                    _ => println!("    {system}: {figure}"),
                                }
                                all.add(*system, figure);
                            }
                        }
                    }
                    Err(error) => {
                        println!("    FAILED: {error:#}");
                        all.fail(format!("{scenario} of {names}: {error:#}"));
                    }
                }
            }
        }
        // Write after every round, so that an interrupted run keeps its completed rounds.
        report::write(plan, &all)?;
    }
    println!("\n{}", report::markdown(plan, &all));
    println!("Written to {}.", plan.dir.join("bench.md").display());
    ensure!(all.failures().is_empty(), "not everything was measured");
    Ok(())
}
