//! A simulated member: a persistent disk, and a process that can be killed and restarted.

use super::archive::SimBucket;
use super::disk::{Caller, DiskImage, Now, Operation, SimDisk};
use super::env::{WallClock, member};
use super::host::{Host, Work};
use super::knobs::Knobs;
use super::net::{Fabric, HostCrash};
use super::{logs, marks, notes};
use anyhow::{Result, ensure};
use lab_judges::schedule::fault::DiskFault;
use lab_judges::schedule::traps::Trap;
use parking_lot::Mutex;
use quorate::config::Config;
use quorate::env::network::BoxFuture;
use quorate::env::threads::Pause;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicI64, Ordering};
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::sleep;

/// A throttled process runs at the start of each period of this length, as under a cgroup quota.
const PERIOD_US: u64 = 100_000;
/// How often a blocked job checks whether the disk still hangs.
const POLL_INTERVAL: Duration = Duration::from_millis(5);
const TINY_STEP_BYTES: u32 = 1000;

pub(super) struct Member {
    node: usize,
    seed: u64,
    boots: u64,
    disk: SimDisk,
    clock: WallClock,
    /// The value of `--initial-cluster-state`: `new` or `existing`.
    state: &'static str,
    others: Vec<usize>,
    process: Option<Process>,
    rate_per_mille: i64,
    /// The CPU limit, in percent.
    share: Option<u32>,
    /// The members in its `--join`. If there are any, it has no `--initial-cluster`.
    pub(super) contacts: Vec<usize>,
    pub(super) knobs: Knobs,
    pub(super) timer_slack_ms: u32,
    pub(super) counts_work: bool,
}

struct Process {
    host: Host,
    /// Each disk job holds a clone while it waits.
    disk_jobs: Arc<()>,
    stop: watch::Sender<bool>,
    /// The error that the process exited with.
    exit_error: Arc<Mutex<Option<String>>>,
    /// The disk as it was when a trap killed the process.
    left: Arc<Mutex<Option<io::Result<SimDisk>>>>,
}

/// Why a process has ended.
pub(super) enum Exit {
    Clean,
    Failed(String),
    Panicked(String),
    Trapped(Trap),
}

/// Takes a member's network and disk away, and returns the disk of its next boot. With a seed, the machine loses power.
fn crash(
    fabric: &Fabric,
    node: usize,
    disk: &SimDisk,
    boot: u64,
    luck: Option<u64>,
) -> io::Result<SimDisk> {
    fabric.crash_host(
        node,
        luck.map_or(HostCrash::Process, |_| HostCrash::Machine),
    );
    let root = disk.root().with_file_name(format!("n{node}.{boot}"));
    match luck {
        Some(luck) => disk.power_cut(&root, &mut StdRng::seed_from_u64(luck)),
        None => disk.kill(&root),
    }
}

/// Waits for the latency of one disk job, and then for as long as the disk hangs.
fn disk_delay(disk: SimDisk, job: Option<Arc<()>>) -> BoxFuture<'static, ()> {
    Box::pin(async move {
        let usual = disk.pause();
        if !usual.is_zero() {
            sleep(usual).await;
        }
        drop(job);
        while disk.faults().hangs() {
            sleep(POLL_INTERVAL).await;
        }
    })
}

impl Member {
    pub(super) fn new(node: usize, seed: u64, disk: SimDisk, now: Now) -> Self {
        Self {
            node,
            seed,
            boots: 0,
            disk,
            clock: WallClock {
                now,
                offset_ms: Arc::new(AtomicI64::new(0)),
            },
            state: "new",
            others: Vec::new(),
            process: None,
            rate_per_mille: 0,
            share: None,
            contacts: Vec::new(),
            knobs: Knobs::default(),
            timer_slack_ms: 0,
            counts_work: false,
        }
    }

    pub(super) fn set_initial_cluster(&mut self, state: &'static str, others: Vec<usize>) {
        (self.state, self.others) = (state, others);
    }

    pub(super) fn state(&self) -> &'static str {
        self.state
    }

    pub(super) fn others(&self) -> &[usize] {
        &self.others
    }

    pub(super) fn disk(&self) -> &SimDisk {
        &self.disk
    }

    pub(super) fn has_booted(&self) -> bool {
        self.boots > 0
    }

    pub(super) fn runs(&self) -> bool {
        self.process.is_some()
    }

    pub(super) fn boot(&mut self, fabric: &Fabric, config: Config, bucket: Option<SimBucket>) {
        self.boots += 1;
        // Use a different seed for each boot, or the member would draw the same election timeouts again.
        let seed = self
            .seed
            .wrapping_add(self.boots.wrapping_mul(0x9e37_79b9_7f4a_7c15));
        // Members must reach the same state whether or not they write a batch in steps.
        let has_tiny_steps: bool = StdRng::seed_from_u64(seed).random();
        self.knobs.step_bytes = has_tiny_steps.then_some(TINY_STEP_BYTES);
        let disk = self.disk.clone();
        let disk_jobs = Arc::new(());
        let jobs = Arc::downgrade(&disk_jobs);
        let pause: Pause = Arc::new(move || disk_delay(disk.clone(), jobs.upgrade()));
        let mut env = member(
            fabric,
            self.node,
            seed,
            self.clock.clone(),
            Arc::new(self.disk.clone()),
            pause,
        );
        env.bucket = bucket.map(|bucket| Arc::new(bucket) as _);
        let (stop, stopping) = watch::channel(false);
        let exit_error = Arc::new(Mutex::new(None));
        let error_slot = exit_error.clone();
        let software = async move {
            if let Err(error) =
                quorate::server::serve_keeping_revisions(config, env, stopping).await
            {
                *error_slot.lock() = Some(format!("{error:#}"));
            }
        };
        let mut host = match self.counts_work {
            true => Host::start_counting(software),
            false => Host::start(software),
        };
        host.set_clock_rate(self.rate_per_mille);
        fabric.power_on(self.node);
        self.share = None;
        self.process = Some(Process {
            host,
            disk_jobs,
            stop,
            exit_error,
            left: Arc::default(),
        });
    }

    /// Runs one tick. If the process has ended, this cleans up after it and says why.
    pub(super) fn tick(&mut self, now: u64, fabric: &Fabric) -> Result<Option<Exit>> {
        let share = self.share.map_or(100, u64::from);
        let Some(process) = self.process.as_mut() else {
            return Ok(None);
        };
        if now % PERIOD_US >= PERIOD_US * share / 100 {
            process.host.miss();
            return Ok(None);
        }
        let is_idle = !fabric.take_news(self.node) && Arc::strong_count(&process.disk_jobs) == 1;
        if is_idle && process.host.doze(self.timer_slack_ms) {
            return Ok(None);
        }
        let _turn = logs::Turn::of(self.node);
        let kill = || -> marks::Kill {
            let (fabric, disk, left) = (fabric.clone(), self.disk.clone(), process.left.clone());
            let (node, boots) = (self.node, self.boots);
            Box::new(move || *left.lock() = Some(crash(&fabric, node, &disk, boots + 1, None)))
        };
        let tick = || notes::with_disk(&self.disk, || self.knobs.during(|| process.host.tick()));
        let exit = match marks::with_traps(kill, tick) {
            (_, Some(trap)) => Exit::Trapped(trap),
            (Ok(false), None) => return Ok(None),
            (Err(panic), None) => Exit::Panicked(panic),
            (Ok(true), None) => match process.exit_error.lock().take() {
                Some(error) => Exit::Failed(error),
                None if *process.stop.borrow() => Exit::Clean,
                None => Exit::Failed(
                    "it stopped without an error, as if permanently removed".to_owned(),
                ),
            },
        };
        self.kill(fabric, false)?;
        Ok(Some(exit))
    }

    pub(super) fn work(&self) -> Option<Work> {
        self.process.as_ref()?.host.work()
    }

    /// Kills the process if it is running, and passes its files to the next boot. With `power`, the machine loses power too,
    /// and unsynced data is lost.
    pub(super) fn kill(&mut self, fabric: &Fabric, power: bool) -> Result<()> {
        if !power && self.process.is_none() {
            return Ok(());
        }
        self.boots += 1;
        let next = match self.process.as_ref().and_then(|it| it.left.lock().take()) {
            Some(left) => {
                // A trap has already crashed the host. Crash it again, because the process ran until the end of that
                // tick, and may have listened or dialed.
                fabric.crash_host(self.node, HostCrash::Process);
                left
            }
            None => {
                let luck = power.then_some(self.seed ^ self.boots);
                crash(fabric, self.node, &self.disk, self.boots, luck)
            }
        };
        let old = std::mem::replace(&mut self.disk, next?);
        // Drop the process before removing its old root directory, because its destructors still write there.
        drop(self.process.take());
        old.remove_root()?;
        Ok(())
    }

    /// Replaces the disk of a member that is down.
    pub(super) fn go_back_to(&mut self, image: &DiskImage) -> Result<()> {
        ensure!(!self.runs(), "n{} is still running", self.node);
        self.boots += 1;
        let root = self
            .disk
            .root()
            .with_file_name(format!("n{}.{}", self.node, self.boots));
        let next = self.disk.go_back_to(image, &root)?;
        Ok(std::mem::replace(&mut self.disk, next).remove_root()?)
    }

    /// Requests a graceful shutdown, like SIGTERM.
    pub(super) fn stop(&self) {
        if let Some(process) = &self.process {
            process.stop.send_replace(true);
        }
    }

    /// Sets the CPU limit. `None` removes it, and 0 pauses the process.
    pub(super) fn set_share(&mut self, percent: Option<u32>) {
        self.share = percent;
    }

    pub(super) fn set_clock_rate(&mut self, per_mille: i64) {
        self.rate_per_mille = per_mille;
        if let Some(process) = &mut self.process {
            process.host.set_clock_rate(per_mille);
        }
    }

    pub(super) fn set_offset(&mut self, ms: i64) {
        self.clock.offset_ms.store(ms, Ordering::Relaxed);
    }

    pub(super) fn is_punctual(&self) -> bool {
        self.clock.offset_ms.load(Ordering::Relaxed) == 0
    }

    /// Sets or clears the disk's fault. `usual_us` is the base latency and jitter of a healthy disk.
    pub(super) fn set_disk(&mut self, disk_fault: Option<DiskFault>, usual_us: (u64, u64)) {
        let us = Duration::from_micros;
        self.disk.heal();
        let disk = self.disk.faults();
        disk.set_latency(us(usual_us.0), us(usual_us.1));
        let fail = |operation| {
            for caller in [Caller::Member, Caller::Engine] {
                disk.fail_often(caller, operation, 1.0);
            }
        };
        match disk_fault {
            None => {}
            Some(DiskFault::Slow { ms }) => {
                disk.set_latency(Duration::from_millis(ms), us(usual_us.1));
            }
            Some(DiskFault::NearlyFull { free_mib }) => self.disk.nearly_fill(free_mib << 20),
            Some(DiskFault::ReadError) => fail(Operation::Read),
            Some(DiskFault::WriteError) => fail(Operation::Write),
            Some(DiskFault::SyncError) => fail(Operation::Sync),
            Some(DiskFault::Full) => self.disk.fill(),
            Some(DiskFault::Hang) => disk.hang(),
        }
    }
}
