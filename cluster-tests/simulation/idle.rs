//! Gives an idle minute a budget of messages, bytes, wake-ups and task polls.
//!
//! The counts don't depend on the machine or on optimization, so the budget can be tight. Lower it when they fall.

use super::channels;
use super::world::{Setup, World};
use anyhow::{Result, ensure};
use lab_runs::cluster::members::wait_serving;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::oneshot;

const NODES: [usize; 3] = [1, 2, 3];
const BOOTSTRAP_TIMEOUT: Duration = Duration::from_secs(60);
/// The wait before counting starts, because a new cluster first raises its feature level, publishes its members and
/// counts its keys.
const SETTLING_SECONDS: u64 = 10;
const SECONDS: u64 = 60;

/// The most that three members may use together in a second.
const BUDGET: [(&str, u64); 4] = [
    ("messages", 79),
    ("bytes", 720),
    ("wake-ups", 106),
    ("task polls", 285),
];

/// Runs in this thread, with the members' files under `root`. Returns the counts as text.
pub fn simulate(seed: u64, root: &Path, set_clock: fn(u64)) -> Result<String> {
    let setup = Setup {
        seed,
        nodes: NODES.len(),
        latency_us: (0, 1000),
        snapshot_count: 10_000,
        counts_work: true,
        root: root.to_owned(),
        ..Setup::default()
    };
    let mut world = World::new(setup, set_clock)?;
    channels::connect_through(Arc::new(world.network()))?;
    let ((sender, mut started), mut cluster) = (oneshot::channel(), world.cluster());
    world.set_laboratory(async move {
        drop(sender.send(wait_serving(&mut cluster, &NODES, BOOTSTRAP_TIMEOUT).await));
    });
    while !world.tick()? {}
    started.try_recv()??;
    let before = counts_after(&mut world, SETTLING_SECONDS)?;
    let after = counts_after(&mut world, SECONDS)?;
    let (mut texts, mut is_within_budget) = (Vec::new(), true);
    for ((name, budget), (before, after)) in BUDGET.into_iter().zip(before.into_iter().zip(after)) {
        let used = (after - before) / SECONDS;
        ensure!(used > 0, "no {name} were counted");
        is_within_budget &= used <= budget;
        texts.push(format!("{used} of {budget} {name}"));
    }
    let text = format!("an idle second takes {}", texts.join(", "));
    ensure!(is_within_budget, "over budget: {text}");
    Ok(text)
}

/// Lets time pass, and returns the totals in the order of [`BUDGET`].
fn counts_after(world: &mut World, seconds: u64) -> Result<[u64; 4]> {
    let end = world.now() + seconds * 1_000_000;
    while world.now() < end {
        world.tick()?;
    }
    world.check_panics()?;
    let (messages, bytes) = world.fabric().sent_among_members();
    let work = world.work()?;
    Ok([messages, bytes, work.wake_ups, work.polls])
}
