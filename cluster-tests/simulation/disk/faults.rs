//! Disk faults: errors, lack of space and latency. The driver switches them on and off. They belong to the disk, so
//! they survive a restart.

use parking_lot::{Mutex, MutexGuard};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::time::Duration;
use xxhash_rust::xxh3::xxh3_64_with_seed;

/// Simulated microseconds since the run began. The driver advances it.
pub type Now = Arc<AtomicU64>;

/// Linux error numbers.
pub const EIO: i32 = 5;
pub const ENOSPC: i32 = 28;
const ENODATA: i32 = 61;
pub const EDQUOT: i32 = 122;

/// Mixed into the seed, so that the choice among a fault's forms has its own random stream.
const FORMS: u64 = 0x666f_726d;

/// The first sector of a table is unreadable.
#[derive(Clone, Copy, Debug)]
pub(super) struct BadSector {
    /// Identifies the table, which keeps its inode across boots.
    pub(super) inode: u64,
    /// Reads fail if they start below this offset. It can be past the end of the sector, because the page cache reads a
    /// whole folio (several pages) at once.
    pub(super) end: i64,
    pub(super) errno: i32,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Operation {
    /// Reading a file or directory.
    Read,
    /// Writing a file or changing a name.
    Write,
    /// Syncing a file or directory.
    Sync,
}

/// The source of the calls that a fault affects.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Caller {
    /// Calls through `quorate::env::Disk`: the log, small files and snapshots.
    Member,
    /// RocksDB. Its calls are affected only in the simulator binary, which intercepts libc.
    Engine,
}

#[derive(Debug, Default)]
struct Failing {
    /// The number of upcoming calls that fail.
    next: u64,
    /// The probability that any other call fails.
    chance: f64,
}

/// The faults of one disk.
#[derive(Debug)]
pub struct DiskFaults {
    seed: u64,
    state: Mutex<State>,
}

#[derive(Debug)]
struct State {
    random: StdRng,
    /// Chooses the form that a fault takes. It has its own stream, so that a new form changes no other choice of a seed.
    forms: StdRng,
    failing: BTreeMap<(Caller, Operation), Failing>,
    /// RocksDB's call count for each file name. Counting per file keeps faults deterministic: calls on one file are
    /// sequential, but threads reach different files in any order.
    calls: BTreeMap<String, u64>,
    /// How many more bytes the engine can write. `None` means no limit.
    engine_space: Option<u64>,
    /// The free space plus what the engine and the ballast hold, if the engine gets back what they free.
    ceiling: Option<u64>,
    /// Whether the limit is a quota.
    is_quota: bool,
    base: Duration,
    jitter: Duration,
    hangs: bool,
    lacks_hard_links: bool,
    bad_sector: Option<BadSector>,
    was_damaged: bool,
}

impl DiskFaults {
    /// Starts without faults.
    pub fn new(seed: u64) -> Self {
        Self {
            seed,
            state: Mutex::new(State {
                random: StdRng::seed_from_u64(seed),
                forms: StdRng::seed_from_u64(seed ^ FORMS),
                failing: BTreeMap::new(),
                calls: BTreeMap::new(),
                engine_space: None,
                ceiling: None,
                is_quota: false,
                base: Duration::ZERO,
                jitter: Duration::ZERO,
                hangs: false,
                lacks_hard_links: false,
                bad_sector: None,
                was_damaged: false,
            }),
        }
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock()
    }

    /// Makes the next `times` calls of this kind fail with `EIO`. As on Linux, a failed sync loses the unsynced data,
    /// and the next sync succeeds.
    ///
    /// When two compactions run at once, the order of the engine's calls can depend on its threads. Use
    /// [`Self::fail_often`] if the run must be repeatable.
    pub fn fail_next(&self, caller: Caller, operation: Operation, times: u64) {
        super::syncs::arm();
        let mut state = self.lock();
        state.failing.entry((caller, operation)).or_default().next = times;
    }

    /// Each call of this kind fails with `EIO`, with a probability `chance` in 0..=1.
    pub fn fail_often(&self, caller: Caller, operation: Operation, chance: f64) {
        super::syncs::arm();
        let mut state = self.lock();
        let failing = state.failing.entry((caller, operation)).or_default();
        failing.chance = chance.clamp(0.0, 1.0);
    }

    /// Sets how many more bytes the engine can write before it gets `ENOSPC` or `EDQUOT`. Removing files frees no space
    /// without a [ceiling](Self::set_ceiling), as if another program took it at once.
    pub(super) fn set_engine_space(&self, bytes: Option<u64>, is_quota: bool) {
        super::syncs::arm();
        let mut state = self.lock();
        (state.engine_space, state.ceiling, state.is_quota) = (bytes, None, is_quota);
    }

    pub(super) fn set_ceiling(&self, bytes: u64) {
        self.lock().ceiling = Some(bytes);
    }

    /// Gives the engine the space that the bytes `held` leave below the ceiling, if there is one.
    pub(super) fn recount(&self, held: impl FnOnce() -> u64) {
        let ceiling = self.lock().ceiling;
        if let Some(left) = ceiling.map(|it| it.saturating_sub(held())) {
            self.lock().engine_space = Some(left);
        }
    }

    /// Whether a fault takes the rarer of its two forms.
    pub(super) fn takes_other_form(&self) -> bool {
        self.lock().forms.random_ratio(1, 3)
    }

    /// Uses up `bytes` of the free space for real files.
    pub(super) fn spend(&self, bytes: u64) -> io::Result<()> {
        let spent = self.lock().spend(bytes);
        spent.map_err(io::Error::from_raw_os_error)
    }

    /// The engine's space as the file system reports it, which leaves out a quota.
    pub(super) fn engine_space(&self) -> Option<u64> {
        let state = self.lock();
        state.engine_space.filter(|_| !state.is_quota)
    }

    /// From now on every job takes `base` and up to `jitter` more.
    pub fn set_latency(&self, base: Duration, jitter: Duration) {
        let mut state = self.lock();
        (state.base, state.jitter) = (base, jitter);
    }

    pub fn set_lacks_hard_links(&self, lacks: bool) {
        self.lock().lacks_hard_links = lacks;
    }

    pub(super) fn lacks_hard_links(&self) -> bool {
        self.lock().lacks_hard_links
    }

    /// Makes the first sector of the file with this inode unreadable, for as long as the file exists.
    pub(super) fn set_bad_sector(&self, inode: u64) {
        super::syncs::arm();
        let end = if self.takes_other_form() {
            16 << 10
        } else {
            512
        };
        let errno = if self.takes_other_form() {
            ENODATA
        } else {
            EIO
        };
        self.lock().bad_sector = Some(BadSector { inode, end, errno });
    }

    pub(super) fn bad_sector(&self) -> Option<BadSector> {
        self.lock().bad_sector
    }

    pub(super) fn note_damage(&self) {
        self.lock().was_damaged = true;
    }

    pub(super) fn was_damaged(&self) -> bool {
        self.lock().was_damaged
    }

    /// Blocks all operations until the disk is healed.
    pub fn hang(&self) {
        self.lock().hangs = true;
    }

    pub fn hangs(&self) -> bool {
        self.lock().hangs
    }

    /// Clears errors, the space limit and hangs. The latency is unchanged.
    pub fn end(&self) {
        let mut state = self.lock();
        state.failing.clear();
        (state.engine_space, state.ceiling) = (None, None);
        state.hangs = false;
    }

    /// The latency of a job that starts now, ignoring hangs.
    pub fn pause(&self) -> Duration {
        let mut state = self.lock();
        let jitter_us = u64::try_from(state.jitter.as_micros()).unwrap_or(u64::MAX);
        let jitter = match jitter_us {
            0 => 0,
            most => state.random.random_range(0..=most),
        };
        state.base + Duration::from_micros(jitter)
    }

    /// Decides whether a call by the member fails.
    pub(super) fn inject(&self, operation: Operation) -> io::Result<()> {
        let state = &mut *self.lock();
        let Some(failing) = state.failing.get_mut(&(Caller::Member, operation)) else {
            return Ok(());
        };
        let fails =
            failing.takes_one() || failing.chance > 0.0 && state.random.random_bool(failing.chance);
        if fails {
            return Err(io::Error::from_raw_os_error(EIO));
        }
        Ok(())
    }

    /// Decides whether the engine's call on the file `name` fails, and returns the `errno` if so. `bytes` is the size
    /// of a write.
    pub(super) fn inject_engine(
        &self,
        operation: Operation,
        name: &str,
        bytes: u64,
    ) -> Result<(), i32> {
        let state = &mut *self.lock();
        if let Some(failing) = state.failing.get_mut(&(Caller::Engine, operation)) {
            if failing.takes_one() {
                return Err(EIO);
            }
            if failing.chance > 0.0 {
                let calls = state.calls.entry(name.to_owned()).or_default();
                *calls += 1;
                let drawn = xxh3_64_with_seed(name.as_bytes(), self.seed ^ calls.rotate_left(20));
                if StdRng::seed_from_u64(drawn).random_bool(failing.chance) {
                    return Err(EIO);
                }
            }
        }
        state.spend(bytes)
    }
}

impl State {
    fn spend(&mut self, bytes: u64) -> Result<(), i32> {
        if let Some(space) = &mut self.engine_space {
            let errno = if self.is_quota { EDQUOT } else { ENOSPC };
            *space = space.checked_sub(bytes).ok_or(errno)?;
        }
        Ok(())
    }
}

impl Failing {
    fn takes_one(&mut self) -> bool {
        let takes = self.next > 0;
        self.next = self.next.saturating_sub(1);
        takes
    }
}
