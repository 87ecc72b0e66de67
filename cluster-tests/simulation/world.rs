//! The driver, which runs outside all hosts and advances their time.
//!
//! In each tick, it delivers the network traffic that is due, runs every host in a seeded order, and executes the
//! test harness's orders. The harness is host 0, and each member's host has its node number.

use super::archive::{ArchiveSettings, Ending, SimBucket};
use super::config_of;
use super::disk::{DiskImage, Now, SimDisk};
use super::host::{Host, TICK, Work};
use super::knobs::Knobs;
use super::logs;
use super::member::{Exit, Member};
use super::net::{Fabric, HostNetwork};
use super::roster::{Order, Ordered, Roster};
use super::simulated_cluster::SimulatedCluster;
use super::trace::Trace;
use anyhow::{Context as _, Result, bail, ensure};
use lab_judges::record::timeline::Life;
use lab_judges::schedule::effect::Skew;
use lab_judges::schedule::fault::DiskFault;
use lab_runs::cluster::controlled::Transition;
use quorate::config::Config;
use quorate::env::Disk;
use rand::rngs::StdRng;
use rand::seq::SliceRandom;
use rand::{RngExt, SeedableRng};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::atomic::Ordering;
use std::time::Duration;
use tokio::sync::oneshot;

/// A cluster's configuration. Each seed draws its own.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "kebab-case")]
pub struct Setup {
    /// A saved run stores `seed` and `nodes` in its schedule instead.
    #[serde(skip)]
    pub seed: u64,
    #[serde(skip)]
    pub nodes: usize,
    /// The minimum and maximum one-way latency of a healthy link.
    pub latency_us: (u64, u64),
    /// The base latency of a disk job, and the maximum jitter on top of it.
    pub disk_us: (u64, u64),
    pub snapshot_count: u64,
    /// The members' heartbeat interval and election timeout. 0 omits the flag.
    pub heartbeat_ms: u64,
    pub election_ms: u64,
    /// The most bytes that one write to a connection accepts. `None` accepts all that fit.
    pub piece_bytes_max: Option<usize>,
    pub lacks_hard_links: bool,
    /// The most bytes of padding that the client without retries adds to a value.
    pub padding_bytes_max: u64,
    /// Whether a client has accidents and undoes them.
    pub has_undo_client: bool,
    /// Whether a client sets and fills quotas.
    pub has_quota_client: bool,
    /// Whether clients send fewer calls while nothing changes.
    pub has_lulls: bool,
    /// How many ticks in a row a member can skip while it has no traffic and no disk job. Its timers are that much late.
    pub timer_slack_ms: u32,
    /// The size of the Raft log's segments. `None` is the usual one.
    pub segment_bytes: Option<u32>,
    /// Some initial members, and the feature level that they report. Each of their restarts may upgrade them.
    pub old_levels: Vec<(usize, u32)>,
    /// Some members, and their `--leader-priority`.
    pub priorities: Vec<(usize, i32)>,
    /// The retention of periodic compactions.
    pub auto_compaction_s: Option<u64>,
    /// Additional flags for the members.
    pub flags: Vec<String>,
    pub archive: Option<ArchiveSettings>,
    /// Whether [`World::work`] is available.
    #[serde(skip)]
    pub counts_work: bool,
    /// The directory for the members' real files, on an in-memory file system.
    #[serde(skip)]
    pub root: PathBuf,
}

pub struct World {
    setup: Setup,
    fabric: Fabric,
    now: Now,
    /// The microseconds that passed without ticks.
    skipped: u64,
    trace: Trace,
    random: StdRng,
    roster: Roster,
    members: BTreeMap<usize, Member>,
    laboratory: Option<Host>,
    disks: BTreeMap<usize, DiskFault>,
    /// Each clock skew, with the time at which it began.
    clocks: BTreeMap<usize, (Skew, u64)>,
    had_true_clocks: bool,
    /// The first panic of a member.
    panic: Option<String>,
    bucket: Option<SimBucket>,
    /// The images for [`Order::RollBack`], by node.
    images: BTreeMap<usize, DiskImage>,
    /// How many directories have been made for disks and their images. It keeps their names apart.
    directories: usize,
    /// Sets the simulated time for libc's clocks, in nanoseconds.
    set_clock: fn(u64),
}

const CLIENT_PORT: u16 = 2379;
const PEER_PORT: u16 = 2380;

fn url(node: usize, port: u16) -> String {
    format!("http://10.0.0.{node}:{port}")
}

pub fn client_url(node: usize) -> String {
    url(node, CLIENT_PORT)
}

pub fn peer_url(node: usize) -> String {
    url(node, PEER_PORT)
}

/// The node that has this peer URL.
pub fn node_of(peer_url: &str) -> Result<usize> {
    let host = peer_url.strip_prefix("http://10.0.0.");
    let host = host.and_then(|rest| rest.split(':').next());
    let node = host.and_then(|host| host.parse().ok());
    node.with_context(|| format!("{peer_url} is nobody's in the simulation"))
}

/// Copies a real directory onto a simulated disk. The copy is durable, like the result of a restore.
fn copy_onto(disk: &SimDisk, from: &Path, to: &Path) -> Result<()> {
    for entry in std::fs::read_dir(from)? {
        let entry = entry?;
        let (from, to) = (entry.path(), to.join(entry.file_name()));
        if from.is_dir() {
            disk.create_dir_all(&to)?;
            copy_onto(disk, &from, &to)?;
        } else {
            let file = disk.create(&to)?;
            file.write_all_at(&std::fs::read(from)?, 0)?;
            file.sync()?;
        }
    }
    Ok(disk.sync_dir(to)?)
}

impl World {
    /// Creates the world, and starts the cluster's initial members.
    pub fn new(mut setup: Setup, set_clock: fn(u64)) -> Result<Self> {
        setup
            .flags
            .extend(setup.archive.map(|_| "--archive-start-empty".to_owned()));
        let trace = Trace::default();
        let mut random = StdRng::seed_from_u64(setup.seed);
        let (least, most) = setup.latency_us;
        let fabric = Fabric::new(random.random(), least..=most, trace.clone());
        if let Some(bytes) = setup.piece_bytes_max {
            fabric.set_piece_bytes_max(bytes);
        }
        let now = Now::default();
        let bucket = |archive| SimBucket::new(archive, setup.seed, now.clone(), trace.clone());
        let mut world = Self {
            fabric,
            bucket: setup.archive.map(bucket),
            had_true_clocks: true,
            panic: None,
            now,
            skipped: 0,
            trace,
            random,
            roster: Roster::default(),
            members: BTreeMap::new(),
            laboratory: None,
            disks: BTreeMap::new(),
            clocks: BTreeMap::new(),
            images: BTreeMap::new(),
            directories: 0,
            set_clock,
            setup,
        };
        let initial_members: Vec<usize> = (1..=world.setup.nodes).collect();
        world.roster.lock().enlisted = world.setup.nodes;
        for node in &initial_members {
            world.prepare_member(*node)?;
            world
                .member(*node)?
                .set_initial_cluster("new", initial_members.clone());
        }
        for node in initial_members {
            world.start(node)?;
        }
        Ok(world)
    }

    pub fn trace(&self) -> &Trace {
        &self.trace
    }

    /// Microseconds since the simulation began.
    pub fn now(&self) -> u64 {
        self.now.load(Ordering::Relaxed)
    }

    /// The milliseconds that were simulated, as opposed to skipped.
    pub(super) fn simulated_ms(&self) -> u64 {
        (self.now() - self.skipped) / 1000
    }

    /// The work of all members since they started. Fails if one isn't running.
    pub fn work(&self) -> Result<Work> {
        let mut sum = Work::default();
        for (node, member) in &self.members {
            let work = member.work();
            let work = work.with_context(|| format!("n{node} isn't counting its work"))?;
            sum.wake_ups += work.wake_ups;
            sum.polls += work.polls;
        }
        Ok(sum)
    }

    /// The network as the test harness sees it.
    pub fn network(&self) -> HostNetwork {
        HostNetwork::new(&self.fabric, 0)
    }

    pub fn cluster(&self) -> SimulatedCluster {
        let election_timeout = Duration::from_millis(self.setup.election_ms);
        SimulatedCluster::new(
            self.roster.clone(),
            self.fabric.clone(),
            election_timeout,
            self.bucket.clone(),
        )
    }

    pub(super) fn fabric(&self) -> &Fabric {
        &self.fabric
    }

    pub(super) fn setup(&self) -> &Setup {
        &self.setup
    }

    pub(super) fn bucket(&self) -> Option<&SimBucket> {
        self.bucket.as_ref()
    }

    pub(super) fn take_ending(&self) -> Option<Ending> {
        self.roster.lock().ending.take()
    }

    /// Whether every member's clock has been correct throughout the run.
    pub(super) fn had_true_clocks(&self) -> bool {
        self.had_true_clocks
    }

    /// Starts a new cluster of one member, whose data directory `restore` makes. Returns its number.
    pub(super) fn bootstrap_alone(
        &mut self,
        restore: impl FnOnce(&Config) -> Result<()>,
    ) -> Result<usize> {
        self.roster.lock().enlisted += 1;
        let node = self.roster.lock().enlisted;
        self.prepare_member(node)?;
        self.member(node)?.set_initial_cluster("new", vec![node]);
        self.restore_member(node, restore)?;
        self.start(node)?;
        Ok(node)
    }

    /// Fills the empty disk of a member with the data directory that `restore` makes.
    pub(super) fn restore_member(
        &self,
        node: usize,
        restore: impl FnOnce(&Config) -> Result<()>,
    ) -> Result<()> {
        let member = self.members.get(&node).context("there is no such node")?;
        // Restore into a real directory and copy the result, because the operator's environment has a real disk.
        let config = Config {
            data_dir: self.setup.root.join(format!("restored-n{node}")),
            ..self.config(node, member)?
        };
        restore(&config)?;
        copy_onto(member.disk(), &config.data_dir, member.disk().root())?;
        Ok(std::fs::remove_dir_all(&config.data_dir)?)
    }

    /// Kills all members, and replaces them with the initial members of a cluster of `nodes`. They have the same
    /// addresses and empty disks under `root`, and aren't started yet.
    pub(super) fn replace_members(
        &mut self,
        nodes: usize,
        flags: Vec<String>,
        root: PathBuf,
    ) -> Result<()> {
        self.kill_all()?;
        self.members.clear();
        (self.setup.nodes, self.setup.flags, self.setup.root) = (nodes, flags, root);
        self.roster.lock().enlisted = nodes;
        for node in 1..=nodes {
            self.prepare_member(node)?;
            self.member(node)?
                .set_initial_cluster("new", (1..=nodes).collect());
        }
        Ok(())
    }

    /// Adds a machine with an empty disk, whose member lists these `others`.
    pub(super) fn add_machine(&mut self, node: usize, others: Vec<usize>) -> Result<()> {
        let enlisted = self.roster.lock().enlisted;
        self.roster.lock().enlisted = enlisted.max(node);
        self.prepare_member(node)?;
        self.member(node)?.set_initial_cluster("new", others);
        Ok(())
    }

    pub(super) fn running(&self) -> Vec<usize> {
        Vec::from_iter(self.roster.lock().running.iter().copied())
    }

    /// The members that have exited with an error or a panic.
    pub(super) fn exits(&self) -> BTreeMap<usize, String> {
        self.roster.lock().ended.clone()
    }

    pub(super) fn image_of(&mut self, node: usize) -> Result<DiskImage> {
        self.directories += 1;
        let dir = self.setup.root.join(format!("image-{}", self.directories));
        Ok(self.member(node)?.disk().image(&dir)?)
    }

    pub(super) fn go_back_to(&mut self, node: usize, image: &DiskImage) -> Result<()> {
        self.member(node)?.go_back_to(image)
    }

    /// Kills an initial member, and gives it an empty disk.
    pub(super) fn wipe(&mut self, node: usize) -> Result<()> {
        self.kill(node, false)?;
        let others = self.member(node)?.others().to_vec();
        self.prepare_member(node)?;
        self.member(node)?.set_initial_cluster("new", others);
        Ok(())
    }

    pub(super) fn kill_all(&mut self) -> Result<()> {
        let nodes: Vec<usize> = self.members.keys().copied().collect();
        nodes
            .into_iter()
            .try_for_each(|node| self.kill(node, false))
    }

    /// Asks all members to shut down, like SIGTERM.
    pub(super) fn stop_all(&self) {
        self.members.values().for_each(Member::stop);
    }

    pub(super) fn has_running_members(&self) -> bool {
        self.members.values().any(Member::runs)
    }

    /// Fails if a member has exited with an error or a panic.
    pub(super) fn check_exits(&self) -> Result<()> {
        match self.roster.lock().ended.first_key_value() {
            Some((node, why)) => bail!("n{node} exited: {why}"),
            None => Ok(()),
        }
    }

    /// Fails if a member has ever panicked. Unlike other exits, a panic counts even if a fault caused it or the member
    /// has restarted since.
    pub(super) fn check_panics(&self) -> Result<()> {
        match &self.panic {
            Some(panic) => bail!("{panic}"),
            None => Ok(()),
        }
    }

    /// Lets time pass without any ticks, so that days cost nothing. No member can be running.
    pub(super) fn skip(&mut self, ms: u64) -> Result<()> {
        ensure!(!self.has_running_members(), "members are still running");
        self.now.fetch_add(ms * 1000, Ordering::Relaxed);
        self.skipped += ms * 1000;
        self.tick().map(drop)
    }

    /// Runs `work` on the test harness's host until it completes. Its connections are closed afterward.
    pub(super) fn run<T: 'static>(&mut self, work: impl Future<Output = T> + 'static) -> Result<T> {
        let (sender, mut done) = oneshot::channel();
        self.set_laboratory(async move { drop(sender.send(work.await)) });
        while !self.tick()? {}
        self.laboratory = None;
        Ok(done.try_recv()?)
    }

    /// Sets the future that the test harness's host runs. The simulation is done when it completes.
    pub fn set_laboratory(&mut self, software: impl Future<Output = ()> + 'static) {
        self.laboratory = Some(Host::start_local(software));
    }

    /// Runs one tick. Returns true once the test harness is done.
    pub fn tick(&mut self) -> Result<bool> {
        let step = u64::try_from(TICK.as_micros()).unwrap_or(u64::MAX);
        let now = self.now.fetch_add(step, Ordering::Relaxed) + step;
        (self.set_clock)(now.saturating_mul(1000));
        logs::set_time(now);
        self.fabric.tick(now);
        self.turn_clocks(now);
        let mut order: Vec<usize> = self.members.keys().copied().chain([0]).collect();
        order.shuffle(&mut self.random);
        let mut done = false;
        for host in order {
            if host == 0 {
                let Some(laboratory) = &mut self.laboratory else {
                    continue;
                };
                let ticked = laboratory.tick();
                done = ticked.map_err(|why| anyhow::anyhow!("the laboratory failed: {why}"))?;
            } else {
                self.tick_member(host, now)?;
            }
        }
        for Ordered { order, done } in self.roster.take_orders() {
            // The caller may have dropped the receiver.
            drop(done.send(self.execute(order)));
        }
        Ok(done)
    }

    fn tick_member(&mut self, node: usize, now: u64) -> Result<()> {
        let Some(member) = self.members.get_mut(&node) else {
            return Ok(());
        };
        let Some(exit) = member.tick(now, &self.fabric)? else {
            return Ok(());
        };
        let mut state = self.roster.lock();
        state.running.remove(&node);
        match exit {
            Exit::Clean => {}
            Exit::Failed(why) => drop(state.ended.insert(node, why)),
            Exit::Panicked(why) => {
                self.panic.get_or_insert(format!("n{node} {why}"));
                state.ended.insert(node, why);
            }
            Exit::Trapped(trap) => state.trapped.push((node, trap)),
        }
        Ok(())
    }

    fn member(&mut self, node: usize) -> Result<&mut Member> {
        let member = self.members.get_mut(&node);
        member.with_context(|| format!("there is no node {node}"))
    }

    /// Makes the member's state diverge, unless another member's state is an unconfirmed copy.
    ///
    /// When members compare states, such a copy and its source count as one. So the intact states might not form a
    /// majority, and the cluster would need an operator.
    fn diverge(&mut self, node: usize) -> Result<String> {
        let retired = self.roster.lock().retired.clone();
        let copy = self.members.iter().find(|(other, member)| {
            **other != node && !retired.contains(other) && member.disk().has_unconfirmed_copy()
        });
        match copy {
            Some((other, _)) => Ok(format!(
                "it was spared, because n{other}'s copied state is unconfirmed"
            )),
            None => self.member(node)?.disk().diverge(),
        }
    }

    fn execute(&mut self, order: Order) -> Result<String> {
        match order {
            Order::Transition(transition) => self.change_life(transition)?,
            Order::Enlist(node) => self.prepare_member(node)?,
            Order::Introduce(node, others) => {
                self.member(node)?.set_initial_cluster("existing", others);
            }
            Order::Contact(node, contacts) => self.member(node)?.contacts = contacts,
            Order::Start(node) => self.start(node)?,
            Order::Kill(node) => self.kill(node, false)?,
            Order::Retire(node) => {
                self.kill(node, false)?;
                self.roster.lock().retired.insert(node);
            }
            Order::Stop(node) => self.member(node)?.stop(),
            Order::Disks(disks) => self.set_disks(disks),
            Order::Clocks(clocks) => self.set_clocks(clocks),
            Order::Diverge(node) => return self.diverge(node),
            Order::KeepImages => {
                for node in Vec::from_iter(self.members.keys().copied()) {
                    let image = self.image_of(node)?;
                    self.images.insert(node, image);
                }
            }
            Order::RollBack(node) => {
                let Some(image) = self.images.remove(&node) else {
                    return Ok("there was nothing to damage".to_owned());
                };
                self.go_back_to(node, &image)?;
                return Ok("the image is from before the first fault".to_owned());
            }
            Order::SpoilSector(node) => {
                let mut random = StdRng::seed_from_u64(self.random.random());
                return self.member(node)?.disk().spoil_sector(&mut random);
            }
            Order::Damage(node, part, damage) => {
                let mut random = StdRng::seed_from_u64(self.random.random());
                let done = self.member(node)?.disk().damage(part, damage, &mut random);
                return Ok(done.unwrap_or_else(|| "there was nothing to damage".to_owned()));
            }
        }
        Ok(String::new())
    }

    fn prepare_member(&mut self, node: usize) -> Result<()> {
        self.directories += 1;
        let machine = self
            .setup
            .root
            .join(format!("machine-{}", self.directories));
        let root = machine.join(format!("n{node}.0"));
        let seed = self.random.random();
        let number = u64::try_from(node).unwrap_or(0);
        let disk = SimDisk::new(&root, seed, number, self.now.clone(), self.trace.clone())?;
        let (base, jitter) = self.setup.disk_us;
        disk.faults()
            .set_latency(Duration::from_micros(base), Duration::from_micros(jitter));
        disk.faults()
            .set_lacks_hard_links(self.setup.lacks_hard_links);
        let mut member = Member::new(node, seed, disk, self.now.clone());
        member.timer_slack_ms = self.setup.timer_slack_ms;
        member.counts_work = self.setup.counts_work;
        member.knobs = Knobs {
            feature_level: (self.setup.old_levels.iter())
                .find_map(|(old, level)| (*old == node).then_some(*level)),
            segment_bytes: self.setup.segment_bytes,
            step_bytes: None,
        };
        self.members.insert(node, member);
        Ok(())
    }

    fn config(&self, node: usize, member: &Member) -> Result<Config> {
        let cluster: Vec<String> = member
            .others()
            .iter()
            .map(|other| format!("n{other}={}", peer_url(*other)))
            .collect();
        let mut words = vec![
            format!("--name=n{node}"),
            format!("--data-dir={}", member.disk().root().display()),
            format!("--listen-client-urls={}", client_url(node)),
            format!("--advertise-client-urls={}", client_url(node)),
            format!("--listen-peer-urls={}", peer_url(node)),
            format!("--initial-advertise-peer-urls={}", peer_url(node)),
            format!("--snapshot-count={}", self.setup.snapshot_count),
        ];
        if member.contacts.is_empty() {
            words.push(format!("--initial-cluster={}", cluster.join(",")));
            words.push(format!("--initial-cluster-state={}", member.state()));
        } else {
            let contacts = Vec::from_iter(member.contacts.iter().map(|it| peer_url(*it)));
            words.push(format!("--join={}", contacts.join(",")));
        }
        for (flag, ms) in [
            ("heartbeat-interval", self.setup.heartbeat_ms),
            ("election-timeout", self.setup.election_ms),
        ] {
            words.extend((ms > 0).then(|| format!("--{flag}={ms}")));
        }
        if let Some(seconds) = self.setup.auto_compaction_s {
            words.push(format!("--auto-compaction-retention={seconds}s"));
        }
        let priority = self.setup.priorities.iter().find(|it| it.0 == node);
        words.extend(priority.map(|it| format!("--leader-priority={}", it.1)));
        words.extend(self.setup.flags.iter().cloned());
        words.extend(self.setup.archive.iter().flat_map(ArchiveSettings::flags));
        let mut config = config_of(&words)?;
        // Don't let members that start empty check the bucket first. The bucket is unreliable from the first moment, so
        // it could delay the cluster's start, from which a run's faults are timed.
        config.founds_unchecked = config.archive_start_empty;
        Ok(config)
    }

    /// The member's next start runs the current release.
    pub(super) fn upgrade(&mut self, node: usize) -> Result<()> {
        self.member(node)?.knobs.feature_level = None;
        Ok(())
    }

    pub(super) fn start(&mut self, node: usize) -> Result<()> {
        self.start_with(node, |_| {})
    }

    /// `adjust` changes the settings for this start only.
    pub(super) fn start_with(
        &mut self,
        node: usize,
        adjust: impl FnOnce(&mut Config),
    ) -> Result<()> {
        let member = self.members.get(&node).context("there is no such node")?;
        let mut config = self.config(node, member)?;
        adjust(&mut config);
        let is_old = member.has_booted() && member.knobs.feature_level.is_some();
        if is_old && self.random.random_ratio(2, 3) {
            self.upgrade(node)?;
        }
        let (fabric, bucket) = (self.fabric.clone(), self.bucket.clone());
        self.member(node)?.boot(&fabric, config, bucket);
        let mut state = self.roster.lock();
        state.ended.remove(&node);
        state.running.insert(node);
        Ok(())
    }

    /// Kills a member's process. With `power`, the machine loses power too.
    pub(super) fn kill(&mut self, node: usize, power: bool) -> Result<()> {
        let fabric = self.fabric.clone();
        self.member(node)?.kill(&fabric, power)?;
        let mut state = self.roster.lock();
        state.running.remove(&node);
        state.ended.remove(&node);
        Ok(())
    }

    fn change_life(&mut self, transition: Transition) -> Result<()> {
        let Transition { node, is, .. } = transition;
        if transition.starts() {
            self.start(node)?;
        }
        let member = self.member(node)?;
        match is {
            Life::Up => member.set_share(None),
            Life::Slowed(percent) => member.set_share(Some(percent)),
            Life::Paused => member.set_share(Some(0)),
            // Power the machine on if it had lost power, because the judges expect a member that is down to refuse
            // connections.
            Life::Down => {
                self.kill(node, false)?;
                self.fabric.power_on(node);
            }
            Life::Gone => self.kill(node, false)?,
            Life::PowerCut => self.kill(node, true)?,
        }
        Ok(())
    }

    fn set_disks(&mut self, disks: BTreeMap<usize, DiskFault>) {
        for (node, member) in &mut self.members {
            let (was, is) = (self.disks.get(node), disks.get(node));
            if was != is {
                member.set_disk(is.copied(), self.setup.disk_us);
            }
        }
        self.disks = disks;
    }

    pub(super) fn set_clocks(&mut self, clocks: BTreeMap<usize, Skew>) {
        self.had_true_clocks &= clocks.is_empty();
        let now = self.now();
        let begun = |node: &usize, skew: &Skew| match self.clocks.get(node) {
            Some((known, since)) if known == skew => *since,
            _ => now,
        };
        let clocks = clocks
            .into_iter()
            .map(|(node, skew)| (node, (skew, begun(&node, &skew))));
        self.clocks = clocks.collect();
        for (node, member) in &mut self.members {
            let rate = self
                .clocks
                .get(node)
                .map_or(0, |(skew, _)| skew.rate_per_mille);
            member.set_clock_rate(rate);
        }
        self.turn_clocks(now);
    }

    /// Updates the offsets of skewed wall clocks, which drift further with every tick.
    fn turn_clocks(&mut self, now: u64) {
        if self.clocks.is_empty() && self.members.values().all(Member::is_punctual) {
            return;
        }
        for (node, member) in &mut self.members {
            let offset = self.clocks.get(node).map_or(0, |(skew, since)| {
                let since_ms = i64::try_from((now - since) / 1000).unwrap_or(0);
                skew.offset_ms + since_ms * skew.rate_per_mille / 1000
            });
            member.set_offset(offset);
        }
    }
}
