//! System calls as failpoints. A [`Supervisor`] sees every call with which a member changes its data directory, before
//! the kernel does. It can list these steps, stop at one, delay or fail them, and undo unsynced writes.
//!
//! | file | idea |
//! |---|---|
//! | `seccomp` | how the kernel hands us the calls |
//! | `calls` | which calls, and what each does to which file |
//! | `unsynced` | the writes that a power cut could lose |

mod calls;
mod seccomp;
#[cfg(test)]
mod tests;
mod unsynced;

use anyhow::{Context as _, Result};
use calls::{Call, Effect};
use lab_judges::schedule::fault::DiskFault;
use parking_lot::Mutex;
use quorate_fault_injection::process::{Process, Spawner};
use rand::rngs::StdRng;
use seccomp::Listener;
use std::fmt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};
use unsynced::Unsynced;

/// A kind of call on a file. Numbers in the file's name are replaced by `*`, because they differ between runs.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Step {
    pub call: &'static str,
    pub file: String,
}

impl Step {
    fn of(call: &Call) -> Self {
        let path = call.path.to_string_lossy();
        let words = path.split_inclusive(|c: char| !c.is_alphanumeric());
        let file = words.map(|word| match word.contains(|c: char| c.is_ascii_digit()) {
            true => format!("*{}", word.trim_start_matches(char::is_alphanumeric)),
            false => word.to_owned(),
        });
        Self {
            call: call.name,
            file: file.collect(),
        }
    }
}

impl fmt::Display for Step {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let file = if self.file.is_empty() {
            "."
        } else {
            &self.file
        };
        write!(formatter, "{} {file}", self.call)
    }
}

/// Makes a step fail or hang on its `occurrence`th execution, counted from 1.
#[derive(Clone, Debug)]
pub struct Failpoint {
    pub step: Step,
    pub occurrence: usize,
    /// If true, the call fails with `EIO`. If false, it hangs, and so do all later calls.
    pub fails: bool,
}

/// Supervises one member, across its restarts.
#[derive(Clone, Debug)]
pub struct Supervisor(Arc<Mutex<State>>);

#[derive(Debug, Default)]
struct State {
    disk_fault: Option<DiskFault>,
    /// Recorded only after [`Supervisor::begin`].
    steps: Option<Vec<Step>>,
    failpoint: Option<Failpoint>,
    is_hit: bool,
    unsynced: Unsynced,
    has_async_io: bool,
}

/// A call that has not been answered yet.
struct Waiting {
    id: u64,
    call: Call,
    since: Instant,
    fails: bool,
}

impl Supervisor {
    /// Supervises `process` from its next start on. `data` must be canonical.
    pub fn attach(process: &mut Process, data: PathBuf) -> Result<Self> {
        let filtered = Spawner::new(|| Listener::install(&calls::numbers()));
        let (spawner, listener) = filtered.context("cannot intercept system calls")?;
        process.set_spawner(spawner);
        let state = Arc::default();
        let supervisor = Self(Arc::clone(&state));
        let thread = std::thread::Builder::new().name("supervisor".to_owned());
        thread.spawn(move || serve(&listener, &data, &state))?;
        Ok(supervisor)
    }

    /// Whether supervision works here. It needs Linux 5.8, and some sandboxes forbid it.
    pub fn is_possible() -> bool {
        let release = std::fs::read_to_string("/proc/sys/kernel/osrelease").unwrap_or_default();
        let version: Vec<u32> = release.split('.').take(2).flat_map(str::parse).collect();
        version >= vec![5, 8] && Spawner::new(|| Listener::install(&[])).is_ok()
    }

    pub fn set_disk_fault(&self, disk_fault: Option<DiskFault>) {
        self.0.lock().disk_fault = disk_fault;
    }

    /// Starts a new list of steps, and replaces the failpoint.
    pub fn begin(&self, failpoint: Option<Failpoint>) {
        let mut state = self.0.lock();
        (state.steps, state.failpoint, state.is_hit) = (Some(Vec::new()), failpoint, false);
    }

    /// The steps since [`Supervisor::begin`].
    pub fn steps(&self) -> Vec<Step> {
        self.0.lock().steps.clone().unwrap_or_default()
    }

    pub fn is_hit(&self) -> bool {
        self.0.lock().is_hit
    }

    /// Whether the member has set up `io_uring` or Linux AIO. If so, its syncs can't be observed, so a simulated power
    /// cut discards none of its data.
    pub fn has_async_io(&self) -> bool {
        self.0.lock().has_async_io
    }

    /// Undoes a random part of the member's unsynced writes. The member must be down.
    pub fn cut_power(&self, random: &mut StdRng) -> Result<()> {
        Ok(self.0.lock().unsynced.cut_power(random)?)
    }
}

/// Answers calls until the process and its spawner are gone.
fn serve(listener: &Listener, data: &Path, state: &Mutex<State>) {
    let mut waiting: Vec<Waiting> = Vec::new();
    while let Ok(next) = listener.next(if waiting.is_empty() { -1 } else { 1 }) {
        if let Some(notification) = next {
            match Call::of(&notification, data) {
                None => listener.answer(notification.id, None),
                Some(call) => waiting.push(Waiting {
                    id: notification.id,
                    fails: state.lock().count(&call),
                    since: Instant::now(),
                    call,
                }),
            }
        }
        let mut state = state.lock();
        let due: Vec<Waiting> = waiting.extract_if(.., |it| state.is_due(it)).collect();
        for one in due {
            let errno = one.fails.then_some(libc::EIO).or(state.error(&one.call));
            if errno.is_none() {
                state.note(&one.call);
            }
            listener.answer(one.id, errno);
        }
    }
}

impl State {
    /// Records the step. Returns true if the failpoint makes it fail.
    fn count(&mut self, call: &Call) -> bool {
        let Some(steps) = self
            .steps
            .as_mut()
            .filter(|_| call.effect != Effect::AsyncIo)
        else {
            return false;
        };
        let step = Step::of(call);
        let failpoint = self.failpoint.as_mut();
        let failpoint = failpoint.filter(|it| it.step == step && !self.is_hit);
        steps.push(step);
        failpoint.is_some_and(|failpoint| {
            failpoint.occurrence -= 1;
            self.is_hit = failpoint.occurrence == 0;
            self.is_hit && failpoint.fails
        })
    }

    fn is_due(&self, waiting: &Waiting) -> bool {
        match self.disk_fault {
            _ if self.is_hit && self.failpoint.as_ref().is_some_and(|it| !it.fails) => false,
            Some(DiskFault::Hang) => false,
            Some(DiskFault::Slow { ms }) if matches!(waiting.call.name, "write" | "sync") => {
                waiting.since.elapsed() >= Duration::from_millis(ms)
            }
            _ => true,
        }
    }

    fn error(&self, call: &Call) -> Option<libc::c_int> {
        let grows = |end| call.handle.metadata().is_ok_and(|file| end > file.len());
        match (self.disk_fault?, call.effect) {
            (DiskFault::WriteError, Effect::Write { .. } | Effect::DurableWrite)
            | (DiskFault::SyncError, Effect::Sync | Effect::DurableWrite) => Some(libc::EIO),
            (DiskFault::Full, Effect::Allocate) => Some(libc::ENOSPC),
            (DiskFault::Full, Effect::Write { offset, bytes }) => {
                grows(offset.saturating_add(bytes)).then_some(libc::ENOSPC)
            }
            _ => None,
        }
    }

    /// Tracks the effect of a call that is about to run.
    fn note(&mut self, call: &Call) {
        self.has_async_io |= call.effect == Effect::AsyncIo;
        let unsynced = &mut self.unsynced;
        let noted = match call.effect {
            _ if self.has_async_io => return unsynced.sync_all(),
            Effect::SyncAll => return unsynced.sync_all(),
            Effect::Write { offset, bytes } => unsynced.write(&call.handle, offset, bytes),
            Effect::Sync | Effect::DurableWrite | Effect::Truncate => unsynced.sync(&call.handle),
            Effect::Allocate | Effect::Name | Effect::AsyncIo => return,
        };
        // A missing file means that its process was killed. After any other error, we no longer know what is unsynced,
        // so treat everything as synced.
        if noted.is_err_and(|error| error.kind() != std::io::ErrorKind::NotFound) {
            unsynced.sync_all();
        }
    }
}
