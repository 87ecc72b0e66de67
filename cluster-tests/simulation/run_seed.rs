//! Runs one seed's cluster, clients and schedule, and records the run.

use super::world::{Setup, World};
use super::{
    archive, channels, go_client, logs, notes, plain_client, quitter, quota_client, undo_client,
};
use anyhow::{Context as _, Result, bail};
use lab_judges::judge::finding::Finding;
use lab_judges::judge::liveness::{had_to_fork, lost_copies};
use lab_judges::record::recording::Recording;
use lab_judges::schedule::fault::Fault;
use lab_judges::workload::Workload;
use lab_runs::cluster::controlled::ControlledCluster;
use lab_runs::cluster::members::wait_serving;
use lab_runs::run::load::Load;
use lab_runs::run::machines::add_replicas;
use lab_runs::run::plan::Plan;
use lab_runs::run::progress::Silent;
use lab_runs::run::run_with;
use lab_runs::run::target_cluster::TargetCluster;
use parking_lot::Mutex;
use std::sync::Arc;
use std::time::Duration;

/// The run fails if the cluster doesn't start within this time, before any fault.
const BOOTSTRAP_TIMEOUT: Duration = Duration::from_secs(20);
/// A run counts as hung if it exceeds its schedule by this much, and by [`STEP_OVERTIME_MS`] for each step.
const OVERTIME_MS: u64 = 400_000;
/// The overtime for each step, which can wait for a recovery. A membership change waits much longer in a cluster that
/// has lost every copy of its state.
const STEP_OVERTIME_MS: u64 = 15_000;

/// The result of one seed's run.
#[derive(Debug)]
pub struct Outcome {
    pub recording: Recording,
    /// The archive judge's finding, if the run had an archive. That judge needs the bucket, which isn't in the
    /// recording.
    pub archive: Option<Finding>,
    pub trace: u64,
    pub events: u64,
    /// Simulated microseconds.
    pub simulated_us: u64,
}

fn time_limit_us(plan: &Plan) -> u64 {
    let waits = plan.schedule.steps.iter().map(|step| match step.fault {
        Fault::Members { .. } | Fault::Destroy { .. } => OVERTIME_MS,
        _ => STEP_OVERTIME_MS,
    });
    let waits_ms: u64 = waits.sum();
    (plan.schedule.ends_ms + waits_ms + OVERTIME_MS) * 1000
}

async fn bootstrap(cluster: &mut dyn ControlledCluster, plan: &Plan) -> Result<()> {
    let nodes = cluster.nodes();
    wait_serving(cluster, &nodes, BOOTSTRAP_TIMEOUT).await?;
    add_replicas(cluster, plan.schedule.replicas.map_or(0, |it| it.count)).await
}

/// Runs the plan on this thread. A process can run only one simulation, because it takes over the process's randomness,
/// clocks and network.
pub fn simulate(plan: &Plan, setup: Setup, set_clock: fn(u64)) -> Result<Outcome> {
    let mut world = World::new(setup, set_clock)?;
    channels::connect_through(Arc::new(world.network()))?;
    let result: Arc<Mutex<Option<Result<Recording>>>> = Arc::default();
    let (place, plan_of_it) = (result.clone(), plan.clone());
    let mut cluster: Box<dyn ControlledCluster> = Box::new(world.cluster());
    let (network, padding_max) = (Arc::new(world.network()), world.setup().padding_bytes_max);
    let has_undo_client = world.setup().has_undo_client;
    let compaction_s = world.setup().auto_compaction_s;
    let (has_lulls, has_quota_client) = (world.setup().has_lulls, world.setup().has_quota_client);
    let has_quitter = plan.workloads.contains(&Workload::Lock);
    let bucket = world.bucket().map(|it| it.for_operator(plan.seed));
    let extend = move |load: &mut Load| {
        logs::run_is_at(load.recorder().now());
        let context = &load.context;
        if has_lulls {
            context.tempo.allow_lulls();
        }
        load.clients
            .spawn(go_client::work(network, context.clone()));
        load.clients
            .spawn(plain_client::work(context.clone(), padding_max));
        if has_undo_client {
            load.clients.spawn(undo_client::work(context.clone()));
        }
        if has_quota_client {
            load.clients.spawn(quota_client::work(context.clone()));
        }
        if has_quitter {
            load.clients.spawn(quitter::work(context.clone()));
        }
        if let Some(bucket) = bucket {
            load.clients
                .spawn(archive::ask_for_base(context.clone(), bucket));
        }
    };
    world.set_laboratory(async move {
        let recording = match bootstrap(cluster.as_mut(), &plan_of_it).await {
            Ok(()) => run_with(TargetCluster::of(cluster), &plan_of_it, &mut Silent, extend).await,
            Err(error) => Err(error.context("the cluster does not come up")),
        };
        *place.lock() = Some(recording);
    });
    let limit_us = time_limit_us(plan);
    while !world.tick()? {
        if world.now() > limit_us {
            bail!(
                "the run did not end: {} s were planned, it is at {} s",
                plan.schedule.ends_ms / 1000,
                world.now() / 1_000_000
            );
        }
    }
    let recording = result.lock().take();
    let mut recording = recording.context("the laboratory left nothing")??;
    recording.notes = notes::take();
    recording.about.auto_compaction_ms = compaction_s.map(|it| it * 1000);
    recording.about.has_old_level = !world.setup().old_levels.is_empty();
    recording.about.latency_max = Some(world.setup().latency_us.1);
    let losses = world.fabric().first_losses().into_iter();
    recording.about.first_losses = losses
        .map(|at| at.saturating_sub(logs::run_began_us()))
        .collect();
    let ending = world.take_ending();
    let whole = (world.trace().hash(), world.trace().events());
    let (trace, events) = ending.as_ref().map_or(whole, |ending| ending.trace);
    let ending = ending.filter(|_| !had_to_fork(&recording));
    let archive = ending.map(|ending| match lost_copies(&recording) {
        // A cluster that has lost every copy has stopped for good, so its archive can't be expected to catch up.
        Some(lost) => archive::last_copy::judge(&world, &lost),
        None => archive::judge(&mut world, &recording, ending),
    });
    if let Err(panic) = world.check_panics() {
        recording.about.trouble.push(panic.to_string());
    }
    Ok(Outcome {
        archive: archive.transpose()?,
        recording,
        trace,
        events,
        simulated_us: world.now(),
    })
}
