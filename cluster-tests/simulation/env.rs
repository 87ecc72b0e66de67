//! The `Env` of a simulated member.

use super::disk::Now;
use super::net::{Fabric, HostNetwork};
use object_store::ObjectStore;
use parking_lot::Mutex;
use quorate::env::network::BoxFuture;
use quorate::env::threads::{Job, Joiner, Pause};
use quorate::env::{Clock, Disk, Env, Randomness, Threads, Worker};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicI64, Ordering};

/// The start of every simulation, in seconds since 1970: 2100-01-01. RocksDB's threads wait for their deadlines on the
/// real clock, so a date this late keeps their timers from firing.
pub const EPOCH_S: u64 = 4_102_444_800;

/// A member's wall clock.
#[derive(Clone, Debug)]
pub struct WallClock {
    pub now: Now,
    /// The clock's offset from the true simulated time.
    pub offset_ms: Arc<AtomicI64>,
}

impl Clock for WallClock {
    fn unix_ms(&self) -> u64 {
        let true_ms = EPOCH_S * 1000 + self.now.load(Ordering::Relaxed) / 1000;
        true_ms.saturating_add_signed(self.offset_ms.load(Ordering::Relaxed))
    }
}

/// Seeded randomness, with a different sequence for every boot.
struct Seeded(Mutex<StdRng>);

impl Randomness for Seeded {
    fn next_u64(&self) -> u64 {
        let mut random = self.0.lock();
        random.random()
    }
}

/// Runs every job on the host's thread, after the disk's latency.
struct Inline {
    pause: Pause,
    log: Worker,
}

impl Threads for Inline {
    fn worker(&self, _: &str) -> io::Result<Worker> {
        Ok(Worker::paused(self.pause.clone()))
    }

    fn is_inline(&self) -> bool {
        true
    }

    fn later(&self, job: Job) {
        self.log.post(job);
    }

    fn spawn(&self, name: &str, _: Job) -> io::Result<Joiner> {
        let why = format!("there are no threads in a simulation, yet {name} was asked for");
        Err(io::Error::other(why))
    }

    fn runtime(&self, name: &str, future: BoxFuture<'static, ()>) -> io::Result<()> {
        if !matches!(name, "archive" | "archive-check" | "restore") {
            let why = format!("a simulated member has one runtime, yet {name} was asked for");
            return Err(io::Error::other(why));
        }
        tokio::spawn(future);
        Ok(())
    }
}

/// The environment for a restore, which runs outside the simulated hosts and uses real files.
pub(super) fn operator(bucket: Arc<dyn ObjectStore>) -> Env {
    let pause: Pause = Arc::new(|| Box::pin(std::future::ready(())));
    Env {
        threads: Arc::new(Inline {
            log: Worker::paused(pause.clone()),
            pause,
        }),
        bucket: Some(bucket),
        ..Env::real()
    }
}

/// The environment for one boot of the member `node`.
pub fn member(
    fabric: &Fabric,
    node: usize,
    seed: u64,
    clock: WallClock,
    disk: Arc<dyn Disk>,
    pause: Pause,
) -> Env {
    Env {
        network: Arc::new(HostNetwork::new(fabric, node)),
        disk,
        clock: Arc::new(clock),
        randomness: Arc::new(Seeded(Mutex::new(StdRng::seed_from_u64(seed)))),
        threads: Arc::new(Inline {
            log: Worker::paused(pause.clone()),
            pause,
        }),
        bucket: None,
    }
}
