//! Simulates an operator whose mistakes, such as cloning or rolling back a disk, fork the cluster's history. Two or
//! three such accidents happen in a row, between partitions and power cuts.
//!
//! Such accidents lose acknowledged writes, so the usual judges don't apply. Two rules remain. A member must not exit,
//! unless it is a duplicate or was replaced. And a member that serves must have every key that was ever seen on its
//! disk.

use super::channels;
use super::disk::DiskImage;
use super::summary::Summary;
use super::world::{Setup, World, client_url};
use anyhow::{Context as _, Result, ensure};
use bytes::Bytes;
use lab_judges::schedule::seconds;
use lab_runs::cluster::link_state::{Cut, LinkStates};
use lab_runs::cluster::members::ClusterMembers;
use lab_runs::metrics::page_over;
use object_store::memory::InMemory;
use quorate::env::Network as _;
use quorate_directory::restore::{Restore, restore};
use quorate_proto::etcdserverpb::SnapshotRequest;
use rand::rngs::StdRng;
use rand::seq::{IndexedRandom, SliceRandom};
use rand::{RngExt, SeedableRng};
use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Display;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{Instant, sleep};

/// The name of the judge in a summary.
const JUDGE: &str = "accidents";
const MEMBERS: [usize; 3] = [1, 2, 3];
/// The clone of member `n` runs on machine `n + CLONES`.
const CLONES: usize = 3;
/// Long enough for an election, a move or a restore.
const PATIENCE: Duration = Duration::from_secs(6);
const CALL_TIMEOUT: Duration = Duration::from_millis(700);
/// The error messages with which a member is allowed to exit.
const DISMISSALS: [&str; 4] = [
    "is already running",
    "permanently removed",
    "already been bootstrapped",
    "must restore the same backup",
];

type Keys = BTreeSet<Bytes>;

struct Story {
    world: World,
    random: StdRng,
    root: PathBuf,
    /// For each machine, the keys that its disk knows to be committed.
    kept: BTreeMap<usize, Keys>,
    /// Images of disks that may be put back, each with its member and its committed keys.
    shelf: Vec<(usize, DiskImage, Keys)>,
    writes: u32,
    /// Whether the first accident is still in progress. Only until it ends is a majority known to share one history.
    is_first: bool,
    lines: Vec<String>,
}

/// Plays the story of `seed` on this thread, with the members' files under `root`. Returns its result and its text.
pub fn play(seed: u64, root: &Path, set_clock: fn(u64)) -> Result<(Summary, Vec<String>)> {
    let mut random = StdRng::seed_from_u64(seed ^ 0x466f_726b);
    let setup = Setup {
        seed,
        nodes: MEMBERS.len(),
        latency_us: (100, 1000),
        disk_us: (200, 1000),
        snapshot_count: if random.random() { 10 } else { 10_000 },
        heartbeat_ms: 50,
        election_ms: 300,
        root: root.to_owned(),
        ..Setup::default()
    };
    let mut world = World::new(setup, set_clock)?;
    world.fabric().trace_only_times_of_responses();
    world.tick()?;
    channels::connect_through(Arc::new(world.network()))?;
    let mut story = Story {
        world,
        random,
        root: root.to_owned(),
        kept: BTreeMap::new(),
        shelf: Vec::new(),
        writes: 0,
        is_first: true,
        lines: Vec::new(),
    };
    let played = story.play_accidents();
    Ok(Summary::of_story(JUDGE, &story.world, played, story.lines))
}

impl Story {
    fn play_accidents(&mut self) -> Result<()> {
        self.must_write(1)?;
        let count = self.random.random_range(2..=3);
        for left in (0..count).rev() {
            let mut roles = MEMBERS;
            roles.shuffle(&mut self.random);
            // `--force-new-cluster` leaves a single member, so it can only be the last accident.
            match self.random.random_range(0..if left == 0 { 6 } else { 5 }) {
                0 | 1 => self.roll_back(roles)?,
                2 => self.clone_machines(roles[0])?,
                3 => self.restore_twice(roles)?,
                4 => self.bring_back_a_disk(roles[0])?,
                _ => self.force(roles)?,
            }
            self.is_first = false;
            self.disturb(roles)?;
            self.start(&MEMBERS)?;
            self.write(roles[1])?;
        }
        Ok(())
    }

    fn roll_back(&mut self, [rolled, down, survivor]: [usize; 3]) -> Result<()> {
        self.shelve(rolled)?;
        self.kill(&[down])?;
        self.must_write(survivor)?;
        self.kill(&[rolled, survivor])?;
        self.put_back(self.shelf.len() - 1, rolled)?;
        self.start(&[rolled, down])?;
        self.must_write(down)?;
        self.start(&[survivor])?;
        self.must_write(rolled)
    }

    fn clone_machines(&mut self, rebooted: usize) -> Result<()> {
        self.kill(&MEMBERS)?;
        let clones = MEMBERS.map(|it| it + CLONES);
        for node in MEMBERS {
            self.world.add_machine(node + CLONES, clones.to_vec())?;
            self.shelve(node)?;
            self.put_back(self.shelf.len() - 1, node + CLONES)?;
        }
        self.start(&clones)?;
        self.must_write(clones[0])?;
        self.start(&MEMBERS)?;
        self.must_write(rebooted)?;
        self.kill(&[rebooted, rebooted + CLONES])?;
        self.start(&[rebooted + CLONES])?;
        self.idle(PATIENCE)?;
        self.start(&[rebooted])?;
        self.must_write(rebooted)?;
        // Keep the clone's disk, because a later accident can put it into the original's machine.
        self.shelve(rebooted + CLONES)?;
        self.kill(&clones)
    }

    fn restore_twice(&mut self, [first, second, late]: [usize; 3]) -> Result<()> {
        let Some(backup) = self.back_up(first)? else {
            return Ok(());
        };
        self.shelve(late)?;
        self.kill(&MEMBERS)?;
        self.restore(&[first, second], &backup)?;
        ensure!(self.write(first)?, "the restored members don't serve");
        if self.random.random() {
            self.restore(&[second, late], &backup)?;
            ensure!(
                !self.write(late)?,
                "a second restore serves, although n{first} has newer writes"
            );
            if self.random.random() {
                self.keep_own_data([second, late])?;
            }
        }
        Ok(())
    }

    /// Restarts two waiting members with the code that they print.
    fn keep_own_data(&mut self, nodes: [usize; 2]) -> Result<()> {
        let (network, url) = (self.world.network(), client_url(nodes[1]));
        let page = self.world.run(async move {
            let address = url.trim_start_matches("http://");
            page_over(network.connect(address).await?, address, "/readyz").await
        })??;
        let mut words = page.split_whitespace();
        let code = words.find_map(|it| it.strip_prefix("--keep-own-data="));
        let code = code.with_context(|| format!("n{} waits without a code: {page}", nodes[1]))?;
        self.kill(&nodes)?;
        self.tell(format!("{nodes:?} start with --keep-own-data={code}"));
        for node in nodes {
            self.world
                .start_with(node, |it| it.keep_own_data = vec![code.to_owned()])?;
        }
        ensure!(self.write(nodes[1])?, "the members still wait");
        Ok(())
    }

    fn bring_back_a_disk(&mut self, node: usize) -> Result<()> {
        self.shelve(node)?;
        self.must_write(node)?;
        let at = self.random.random_range(0..self.shelf.len());
        let owner = self.shelf[at].0;
        self.put_back(at, owner)?;
        self.start(&[owner])
    }

    fn force(&mut self, [survivor, ..]: [usize; 3]) -> Result<()> {
        self.kill(&MEMBERS)?;
        self.tell(format!("n{survivor} starts with --force-new-cluster"));
        self.world
            .start_with(survivor, |it| it.force_new_cluster = true)?;
        self.write(survivor).map(drop)
    }

    fn disturb(&mut self, mut roles: [usize; 3]) -> Result<()> {
        roles.shuffle(&mut self.random);
        let [struck, writer, other] = roles;
        match self.random.random_range(0..3) {
            0 => {
                self.tell(format!("n{struck} is cut off"));
                let links = [writer, other]
                    .into_iter()
                    .flat_map(|it| [(it, struck), (struck, it)]);
                self.world
                    .fabric()
                    .set_links(&LinkStates::cut(links, Cut::Drop));
                self.write(writer)?;
                self.world.fabric().set_links(&LinkStates::clear());
            }
            1 => {
                self.tell(format!("n{struck} loses power"));
                self.world.kill(struck, true)?;
                // After a power cut, a member may forget which of its entries are committed. That is a documented
                // limit.
                self.kept.remove(&struck);
            }
            _ => {}
        }
        Ok(())
    }

    fn tell(&mut self, what: impl Display) {
        let now = seconds(self.world.now() / 1000);
        self.lines.push(format!("{now:>12} s  {what}"));
    }

    fn idle(&mut self, time: Duration) -> Result<()> {
        self.world.run(async move { sleep(time).await })
    }

    fn start(&mut self, nodes: &[usize]) -> Result<()> {
        self.check_exits()?;
        let running = self.world.running();
        for node in nodes.iter().filter(|it| !running.contains(it)) {
            self.tell(format!("n{node} starts"));
            self.world.start(*node)?;
        }
        Ok(())
    }

    fn kill(&mut self, nodes: &[usize]) -> Result<()> {
        self.check_exits()?;
        self.tell(format!("{nodes:?} are killed"));
        nodes.iter().try_for_each(|it| self.world.kill(*it, false))
    }

    fn shelve(&mut self, node: usize) -> Result<()> {
        let (image, keys) = (self.world.image_of(node)?, self.kept.get(&node).cloned());
        self.tell(format!("image {} is taken of n{node}", self.shelf.len()));
        self.shelf
            .push(((node - 1) % CLONES + 1, image, keys.unwrap_or_default()));
        Ok(())
    }

    fn put_back(&mut self, at: usize, node: usize) -> Result<()> {
        self.tell(format!("n{node} gets image {at}"));
        self.world.kill(node, false)?;
        let (_, image, keys) = &self.shelf[at];
        self.kept.insert(node, keys.clone());
        self.world.go_back_to(node, image)
    }

    /// Returns `None` if the member doesn't serve.
    fn back_up(&mut self, node: usize) -> Result<Option<PathBuf>> {
        if !self.write(node)? {
            return Ok(None);
        }
        let cluster = self.world.cluster();
        let bytes = self.world.run(async move {
            let mut client = cluster.client(node, PATIENCE)?;
            let mut pieces = client
                .maintenance
                .snapshot(SnapshotRequest {})
                .await?
                .into_inner();
            let mut bytes = Vec::new();
            while let Some(piece) = pieces.message().await? {
                bytes.extend(piece.blob);
            }
            anyhow::Ok(bytes)
        })??;
        let file = self.root.join(format!("backup-{}", self.writes));
        std::fs::write(&file, bytes)?;
        Ok(Some(file))
    }

    fn restore(&mut self, nodes: &[usize], backup: &Path) -> Result<()> {
        self.tell(format!("{nodes:?} are restored"));
        let env = super::env::operator(Arc::new(InMemory::new()));
        for node in nodes {
            self.world.wipe(*node)?;
            self.kept.remove(node);
            self.world.restore_member(*node, |config| {
                let plan = Restore {
                    backup: backup.to_owned(),
                    config: config.clone(),
                    skip_hash_check: false,
                    is_without_auth: false,
                    bump_revision: 0,
                };
                restore(&plan, &env, &mut |_| Ok(())).map(drop)
            })?;
        }
        self.start(nodes)
    }

    fn must_write(&mut self, node: usize) -> Result<()> {
        let is_written = self.write(node)?;
        ensure!(
            is_written || !self.is_first,
            "n{node} doesn't serve, although a majority has its history"
        );
        Ok(())
    }

    /// Writes a few keys through a member, and then checks all members. Returns whether the writes succeeded.
    fn write(&mut self, node: usize) -> Result<bool> {
        let (first, count) = (
            self.writes,
            *[1, 3, 25].choose(&mut self.random).context("no count")?,
        );
        self.writes += count;
        let cluster = self.world.cluster();
        let is_written = self.world.run(async move {
            let until = Instant::now() + PATIENCE;
            for key in first..first + count {
                while cluster
                    .client(node, CALL_TIMEOUT)?
                    .put(format!("k{key}"), "")
                    .await
                    .is_err()
                {
                    if Instant::now() > until {
                        return anyhow::Ok(false);
                    }
                    sleep(Duration::from_millis(100)).await;
                }
            }
            Ok(true)
        })??;
        self.tell(format!(
            "{count} writes through n{node} {}",
            if is_written { "succeed" } else { "fail" }
        ));
        self.check_exits()?;
        self.world
            .running()
            .into_iter()
            .try_for_each(|it| self.check_keys(it))?;
        Ok(is_written)
    }

    fn check_keys(&mut self, node: usize) -> Result<()> {
        let cluster = self.world.cluster();
        let read = self.world.run(async move {
            let (revision, pairs) = cluster.client(node, CALL_TIMEOUT)?.dump(0).await?;
            let own = cluster.observer(node)?.observe(false, CALL_TIMEOUT).await?;
            // Wait for the member to save its committed log position in `member/committed`, which it does a moment
            // later.
            sleep(Duration::from_millis(250)).await;
            anyhow::Ok((
                own.revision >= revision,
                Keys::from_iter(pairs.into_iter().map(|it| it.key)),
            ))
        })?;
        let Ok((is_applied, keys)) = read else {
            return Ok(());
        };
        let kept = self.kept.entry(node).or_default();
        let lost = Vec::from_iter(kept.difference(&keys));
        ensure!(
            lost.is_empty(),
            "n{node} serves without {lost:?}, which it had committed"
        );
        if is_applied {
            *kept = keys;
        }
        Ok(())
    }

    fn check_exits(&self) -> Result<()> {
        for (node, why) in self.world.exits() {
            ensure!(
                DISMISSALS.iter().any(|it| why.contains(it)),
                "n{node} exited: {why}"
            );
        }
        Ok(())
    }
}
