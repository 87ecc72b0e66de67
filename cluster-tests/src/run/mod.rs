//! A run: a cluster, clients, a schedule of faults; a recording of it all; the judges; a report.
//!
//! | file | idea |
//! |---|---|
//! | [`command`] | the command line |
//! | [`plan`] | what to run, and the command that repeats it |
//! | [`load`] | clients and watchers, and how they come to rest |
//! | [`target_cluster`] | the cluster: controlled by the run, or only its endpoints |
//! | [`sampler`] | asks every member for its state, all the time |
//! | [`schedule_runner`] | begins and ends each fault of the schedule when it is due |
//! | [`fault_applier`] | changes links, processes, disks and clocks to what the present faults need |
//! | `fault_text` | what a fault does to this cluster, in words |
//! | [`api_faults`] | faults made by calls: members, transfers, consumers that do not read |
//! | [`operator`] | what an operator does: alarms about space are disarmed when there is space |
//! | [`final_state`] | each member's state at the end |
//! | [`progress`] | on a terminal, in a file, or none |
//! | [`matrix`] | every fault that applies, one run each |
//! | [`moving`] | a run whose clients move from an etcd to Quorate, and back |
//! | [`mod@verdict`] | judges, report, and what the terminal says at the end |
//!
//! [`run`] is a run on real processes or endpoints. What it does there, [`run_on`] does on any
//! cluster, a simulated one among them: it spawns on the runtime that it is called on, knows no time but
//! tokio's, chooses from the plan's seed alone, and touches no thread, file, signal or terminal.

pub mod api_faults;
pub mod command;
pub mod fault_applier;
mod fault_text;
pub mod final_state;
pub mod load;
pub mod matrix;
pub mod moving;
pub mod operator;
pub mod plan;
pub mod progress;
pub mod sampler;
pub mod schedule_runner;
pub mod target_cluster;
pub mod verdict;

use crate::history::recording::{About, FinalState, Recording};
use crate::workload::client::{ClientContext, Members};
use anyhow::{Context as _, Result};
use load::Load;
use plan::Plan;
use progress::{Progress, Terminal};
use sampler::Sampler;
use schedule_runner::ScheduleRunner;
use std::sync::Arc;
use target_cluster::TargetCluster;

/// Runs the plan and records it. What goes wrong with the cluster is in the recording, as trouble or
/// for the judges to find.
///
/// # Errors
/// The cluster does not come up.
pub async fn run(plan: &Plan) -> Result<Recording> {
    let target = TargetCluster::open(plan).await?;
    Box::pin(run_on(target, plan, &mut Terminal::default())).await
}

/// Runs the plan on a cluster that serves, to its end, and ends the cluster: clients, watchers, the
/// schedule, the final states. Of the plan only what is to be done counts, not what the cluster is made of.
///
/// # Errors
/// The members cannot be sampled, because one of them is no node.
pub async fn run_on(
    target: TargetCluster,
    plan: &Plan,
    progress: &mut dyn Progress,
) -> Result<Recording> {
    let target = Arc::new(target);
    let members = Members::new(target.client_urls().await);
    let mut load = Load::new(members.clone(), plan).await?;
    let recorder = load.recorder().clone();
    let sampler = Sampler::start(&target, &recorder).await?;
    load.begin(plan);
    progress.begin(&recorder, sampler.leader(), plan.schedule.ends_ms);

    let mut runner = ScheduleRunner::new(&target, &load.watching, sampler, plan.seed);
    let watchers = &mut load.watchers;
    let interrupted = runner.run(&plan.schedule, watchers, progress).await;
    let mut trouble = runner.take_trouble();

    let healed = recorder.notes().windows.iter().map(|w| w.ended).max();
    let stopped = load.stop_clients(&mut trouble).await;
    progress.say("clients have stopped; waiting for members and watchers to catch up");
    let caught_up = async {
        let latest = target.revision().await.context("the last revision")?;
        let nodes: Vec<usize> = members.all().into_iter().map(|(node, _)| node).collect();
        load.caught_up(latest, &nodes).await
    };
    if let Err(error) = caught_up.await {
        trouble.push(format!("{error:#}"));
    }
    load.stop_watchers(&mut trouble).await;
    let final_states = final_state::look(&target, &plan.lacks, &mut trouble).await;
    runner.sampler.stop().await;
    progress.end();
    let duration = recorder.now();
    let about = About {
        server: target.server().await,
        cannot: target.limits().await,
        election_timeout_ms: time_unit(&target, plan).await,
        duration,
        healed: healed.unwrap_or(0),
        stopped,
        interrupted,
        ..About::default()
    };
    target.close(&mut trouble).await;
    let about = About { trouble, ..about };
    Ok(recorded(plan, &load.context, about, final_states))
}

/// What bounds in time are counted in, in milliseconds.
async fn time_unit(target: &TargetCluster, plan: &Plan) -> u64 {
    let patience = u32::try_from(plan.patience).unwrap_or(u32::MAX);
    let unit = target.election_timeout().await * patience;
    u64::try_from(unit.as_millis()).unwrap_or(u64::MAX)
}

/// Everything that was noted, with what the plan says of the run.
fn recorded(
    plan: &Plan,
    context: &ClientContext,
    about: About,
    final_states: Vec<FinalState>,
) -> Recording {
    let notes = std::mem::take(&mut *context.recorder.notes());
    let mut operations = notes.operations;
    operations.sort_by_key(|operation| operation.completed);
    Recording {
        about: About {
            laboratory: format!("cluster-tests {}", env!("CARGO_PKG_VERSION")),
            cluster: plan.cluster.to_string(),
            nodes: plan.nodes,
            seed: plan.seed,
            workloads: plan.workloads.iter().map(|w| w.name().to_owned()).collect(),
            lacks: plan.lacks.clone(),
            nemeses: plan.nemeses.clone(),
            command: plan.command(),
            started: plan.started.clone(),
            carrier: plan.carrier().to_owned(),
            is_upgrade: plan.upgrade_from.is_some(),
            canary: plan.canary.clone().unwrap_or_default(),
            ..about
        },
        schedule: plan.schedule.clone(),
        operations,
        watches: notes.watches,
        windows: notes.windows,
        links: notes.links,
        lives: notes.lives,
        samples: notes.samples,
        final_states,
    }
}
