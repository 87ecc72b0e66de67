//! Runs the same load on Quorate and etcd in turn, to produce the figures in docs/performance.md.
//!
//! A [`scenario`] starts a system, puts it under load and returns *figures*. A round runs every scenario on every
//! system back to back, and the systems take turns going first. The report takes each figure's median over the rounds
//! and compares ratios. On a small or busy machine, trust the CPU time per operation: latencies there mostly measure
//! waiting for a core.
//!
//! | module | contents |
//! |---|---|
//! | [`plan`], [`system`] | what a run measures, and on which systems |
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
#![allow(clippy::print_stdout, reason = "the laboratory talks to a terminal")]
#![cfg_attr(test, allow(clippy::unwrap_used, reason = "a test may panic"))]

mod certificates;
pub mod connection;
pub mod damage;
pub mod empty;
pub mod figures;
pub mod goals;
pub mod load;
pub mod open;
pub mod plan;
pub mod report;
pub mod scenario;
pub mod setup;
pub mod system;
pub mod usage;

use anyhow::{Context as _, Result, ensure};
use figures::Collection;
use plan::Plan;
use scenario::Scenario;
use std::time::Instant;
use system::{EtcdCapacity, System};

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
