//! A life story: clusters live one after another at the same addresses, with the same archive.
//!
//! Each cluster, called a *life*, starts empty, from a manual restore or from an automatic one. It takes writes, may be
//! parked for weeks, and then loses all its disks. Meanwhile clocks jump, retention deletes, and the bucket misbehaves.
//! After each life, restores are compared with a ledger of all writes.
//!
//! | file | idea |
//! |---|---|
//! | `birth` `life` | how a cluster starts; what happens to it until it is lost |
//! | `latecomers` | a member that is restored late, or returns with its old disk |
//! | `ledger` `clock` | every state that each cluster had; what the members' clocks showed |
//! | `contents` | what the bucket holds, according to a complete listing of its names |
//! | `rules` | which answers to a restore are right, and when a refusal is wrong |
//! | `restores` | asks for restores, and applies those rules |

mod birth;
mod clock;
mod contents;
mod latecomers;
mod ledger;
mod life;
mod restores;
mod rules;

use super::quirks::Quirks;
use super::restore::Restorer;
use super::{ArchiveSettings, SimBucket};
use crate::channels;
use crate::disk::DiskImage;
use crate::summary::Summary;
use crate::world::{Setup, World};
use anyhow::{Context as _, Result};
use lab_judges::schedule::seconds;
use ledger::Ledger;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use restores::Answers;
use std::fmt::Display;
use std::path::{Path, PathBuf};
use std::sync::Arc;

/// The name of the judge in a summary.
const JUDGE: &str = "life-story";
const DAY_MS: u64 = 24 * 3600 * 1000;

struct Story {
    world: World,
    bucket: SimBucket,
    restorer: Restorer,
    random: StdRng,
    root: PathBuf,
    nodes: usize,
    has_bad_bucket: bool,
    has_clock_steps: bool,
    /// How many times the members have got new disks.
    disks: usize,
    /// An image of member 3's disk from the cluster's previous life. It can come back after the restore.
    lost_disk: Option<DiskImage>,
    ledger: Ledger,
    /// The restores that succeeded after the last life.
    answers: Answers,
    lines: Vec<String>,
}

/// Plays the story of `seed` on this thread, with the members' files under `root`. Returns its result and its text.
pub fn play(seed: u64, root: &Path, set_clock: fn(u64)) -> Result<(Summary, Vec<String>)> {
    let mut story = Story::draw(seed, root, set_clock)?;
    let played = story.play_lives();
    Ok(Summary::of_story(JUDGE, &story.world, played, story.lines))
}

impl Story {
    fn draw(seed: u64, root: &Path, set_clock: fn(u64)) -> Result<Self> {
        let mut random = StdRng::seed_from_u64(seed ^ 0x4c69_6665);
        let (has_bad_bucket, has_clock_steps) = (random.random_bool(0.5), random.random_bool(0.4));
        let nodes = if random.random_bool(0.5) { 1 } else { 3 };
        let mut archive = ArchiveSettings {
            interval_ms: 200,
            keep_s: pick(&[Some(2), Some(DAY_MS / 1000), None], &mut random),
            failures_percent: 0,
            quirks: Quirks::default(),
        };
        if has_bad_bucket {
            archive.failures_percent = random.random_range(0..=5);
            archive.quirks = Quirks::draw(&mut random);
        }
        let setup = Setup {
            seed,
            nodes: 0,
            latency_us: (100, 1000),
            disk_us: (200, 1000),
            snapshot_count: 10_000,
            heartbeat_ms: 50,
            election_ms: 300,
            archive: Some(archive),
            root: root.to_owned(),
            ..Setup::default()
        };
        let mut world = World::new(setup, set_clock)?;
        // Keep the contents of responses out of the trace. A member that waits to restore itself returns errors that
        // name its data directory, and that path differs between runs.
        world.fabric().trace_only_times_of_responses();
        // The first tick switches libc's clocks to the simulated time, which the restorer's runtime needs too.
        world.tick()?;
        channels::connect_through(Arc::new(world.network()))?;
        let bucket = world.bucket().context("the story has no bucket")?.clone();
        Ok(Self {
            restorer: Restorer::new(Arc::new(bucket.for_operator(!seed)), root)?,
            world,
            bucket,
            random,
            root: root.to_owned(),
            nodes,
            has_bad_bucket,
            has_clock_steps,
            disks: 0,
            lost_disk: None,
            ledger: Ledger::default(),
            answers: Answers::default(),
            lines: vec![format!(
                "seed {seed}: a cluster of {nodes} with {}",
                archive.describe()
            )],
        })
    }

    fn play_lives(&mut self) -> Result<()> {
        for _ in 0..self.random.random_range(3..=4) {
            let fate = self.draw_fate();
            self.begin_life(fate)?;
            self.live(fate)?;
            self.check_restores()?;
            self.pause()?;
            self.maybe_step_clocks()?;
        }
        Ok(())
    }

    /// Adds a line to the story. It starts with the same time as the members' log lines.
    fn tell(&mut self, what: impl Display) {
        let now = seconds(self.world.now() / 1000);
        self.lines.push(format!("{now:>12} s  {what}"));
    }
}

fn pick<T: Copy>(choices: &[T], random: &mut StdRng) -> T {
    choices[random.random_range(0..choices.len())]
}
