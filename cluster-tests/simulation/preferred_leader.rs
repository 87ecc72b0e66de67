//! Leadership reaches the preferred member after faults, and stays away from one that keeps failing.

use super::channels;
use super::upgrade::{commit_at_leader, inspect};
use super::world::{Setup, World};
use anyhow::{Result, ensure};
use lab_runs::cluster::link_state::{Cut, LinkState, LinkStates};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{Instant, sleep};

const NODES: [usize; 3] = [1, 2, 3];
const PREFERRED: usize = 3;
const SECOND_CHOICE: usize = 2;
/// The time allowed for a handover, beyond the wait that the manual states.
const SLACK_SECONDS: u64 = 8;
/// How long the failing member runs between failures. It exceeds the initial wait before a handover.
const UPTIME: Duration = Duration::from_secs(10);
const FAILURES: usize = 4;

/// Runs in this thread, with the members' files under `root`.
pub fn simulate(seed: u64, root: &Path, set_clock: fn(u64)) -> Result<()> {
    let setup = Setup {
        seed,
        nodes: NODES.len(),
        latency_us: (100, 2000),
        snapshot_count: 10_000,
        priorities: vec![(1, -1), (PREFERRED, 5)],
        root: root.to_owned(),
        ..Setup::default()
    };
    let mut world = World::new(setup, set_clock)?;
    channels::connect_through(Arc::new(world.network()))?;
    world.run(comes_to_lead(PREFERRED, 5))??;

    // The preferred member keeps failing, so it must not get the leadership back in between. Only its first failure
    // then causes an election, as in a cluster without priorities.
    world.kill(PREFERRED, false)?;
    world.run(comes_to_lead(SECOND_CHOICE, 15))??;
    let term = world.run(inspect(SECOND_CHOICE))??.term;
    for _ in 1..FAILURES {
        world.start(PREFERRED)?;
        world.run(async { sleep(UPTIME).await })?;
        world.kill(PREFERRED, false)?;
        world.run(async { sleep(UPTIME / 10).await })?;
    }
    let last = world.run(inspect(SECOND_CHOICE))??.term;
    ensure!(
        last == term,
        "the failing member caused {} elections",
        last - term
    );
    world.start(PREFERRED)?;
    world.run(comes_to_lead(PREFERRED, 15))??;

    let mut links = LinkStates::clear();
    for other in [1, 2] {
        links.worsen(PREFERRED, other, &LinkState::cut(Cut::Drop));
        links.worsen(other, PREFERRED, &LinkState::cut(Cut::Drop));
    }
    world.fabric().set_links(&links);
    world.run(commit_at_leader(vec![1, 2]))??;
    world.fabric().set_links(&LinkStates::clear());
    // Either member can have won the election, and each leader counts the wait from its own start.
    world.run(comes_to_lead(SECOND_CHOICE, 15))??;
    world.run(comes_to_lead(PREFERRED, 45))??;
    world.check_exits()?;
    world.check_panics()
}

/// Writes until `node` leads. `wait` is in seconds.
async fn comes_to_lead(node: usize, wait: u64) -> Result<()> {
    let deadline = Instant::now() + Duration::from_secs(wait + SLACK_SECONDS);
    while commit_at_leader(NODES.into()).await? != node {
        ensure!(
            Instant::now() < deadline,
            "n{node} doesn't lead after its wait of {wait} s"
        );
        sleep(Duration::from_millis(200)).await;
    }
    Ok(())
}
