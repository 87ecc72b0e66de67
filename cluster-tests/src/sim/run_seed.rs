//! One seed: a cluster, clients, a schedule; a recording of it all.

use super::world::{Setup, World};
use super::{archive, channels};
use crate::cluster::controlled::ControlledCluster;
use crate::cluster::members::wait_serving;
use crate::history::recording::Recording;
use crate::judge::finding::Finding;
use crate::run::plan::Plan;
use crate::run::progress::Silent;
use crate::run::run_on;
use crate::run::target_cluster::TargetCluster;
use anyhow::{Context as _, Result, bail};
use parking_lot::Mutex;
use std::sync::Arc;
use std::time::Duration;

/// A cluster that does not come up without any fault has failed.
const FOUNDING_PATIENCE: Duration = Duration::from_secs(20);
/// A run that takes so much longer than its schedule hangs.
const OVERTIME_MS: u64 = 120_000;

/// What a seed's run left.
#[derive(Debug)]
pub struct Outcome {
    pub recording: Recording,
    /// If the run had an archive. This judge needs the bucket, which a recording lacks.
    pub archive: Option<Finding>,
    pub trace: u64,
    pub events: u64,
    /// Simulated microseconds.
    pub simulated_us: u64,
}

/// Runs the plan in this thread. One simulation a process: randomness, clocks and the network of the
/// process are its own from here on.
///
/// # Errors
/// The cluster does not come up, or the run does not end.
pub fn simulate(plan: &Plan, setup: Setup, tell_time: fn(u64)) -> Result<Outcome> {
    let mut world = World::new(setup, tell_time)?;
    channels::connect_through(Arc::new(world.network()))?;
    let result: Arc<Mutex<Option<Result<Recording>>>> = Arc::default();
    let (place, plan_of_it) = (result.clone(), plan.clone());
    let mut cluster: Box<dyn ControlledCluster> = Box::new(world.cluster());
    world.set_laboratory(async move {
        let nodes = cluster.nodes();
        let recording = match wait_serving(cluster.as_mut(), &nodes, FOUNDING_PATIENCE).await {
            Ok(()) => run_on(TargetCluster::of(cluster), &plan_of_it, &mut Silent).await,
            Err(error) => Err(error.context("the cluster does not come up")),
        };
        *place.lock() = Some(recording);
    });
    let limit_us = (plan.schedule.ends_ms + OVERTIME_MS) * 1000;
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
    let recording = recording.context("the laboratory left nothing")??;
    let ending = world.take_ending();
    let whole = (world.trace().hash(), world.trace().events());
    let (trace, events) = ending.as_ref().map_or(whole, |ending| ending.trace);
    let archive = ending.map(|ending| archive::judge(&mut world, &recording, ending));
    Ok(Outcome {
        archive: archive.transpose()?,
        recording,
        trace,
        events,
        simulated_us: world.now(),
    })
}
