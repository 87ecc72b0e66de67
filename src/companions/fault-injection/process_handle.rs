//! A shared handle for signaling a member's process.
//!
//! Once a process is reaped, its ID can be reused by an unrelated one. So sending a signal and reaping take the same
//! lock.

use anyhow::{Context, Result};
use parking_lot::{Mutex, MutexGuard};
pub use rustix::process::Signal;
use rustix::process::{Pid, kill_process, kill_process_group};
use std::sync::Arc;

/// A child process across restarts. All clones refer to its current instance.
#[derive(Clone, Debug, Default)]
pub struct ProcessHandle(Arc<Mutex<Running>>);

#[derive(Debug, Default)]
struct Running {
    pid: Option<u32>,
    /// Whether it was paused explicitly, as opposed to throttled.
    paused: bool,
    /// The number of active throttles ([`ProcessHandle::throttle`]).
    throttles: usize,
}

impl ProcessHandle {
    /// A handle for a process that is started and reaped elsewhere.
    pub fn of(pid: u32) -> Self {
        let identity = Self::default();
        identity.start(pid);
        identity
    }

    /// The process ID, if the process was started and has not been reaped.
    pub fn pid(&self) -> Option<u32> {
        self.lock().pid
    }

    pub fn is_paused(&self) -> bool {
        self.lock().paused
    }

    /// Records that the process now runs with this ID.
    pub fn start(&self, pid: u32) {
        let mut running = self.lock();
        running.pid = Some(pid);
        running.paused = false;
    }

    /// Calls `look`, which reaps the process if it has exited. No signal is sent during the call.
    pub fn reap<T>(&self, look: impl FnOnce() -> Option<T>) -> Option<T> {
        let mut running = self.lock();
        let end = look();
        if end.is_some() {
            running.pid = None;
            running.paused = false;
        }
        end
    }

    pub fn signal(&self, signal: Signal) -> Result<()> {
        self.lock().signal(signal)
    }

    /// Stops the process with SIGSTOP. Its sockets stay open.
    pub fn pause(&self) -> Result<()> {
        let mut running = self.lock();
        running.signal(Signal::STOP)?;
        running.paused = true;
        Ok(())
    }

    pub fn resume(&self) -> Result<()> {
        let mut running = self.lock();
        running.signal(Signal::CONT)?;
        running.paused = false;
        Ok(())
    }

    /// Adds a throttle. [`ProcessHandle::set_running`] takes effect only while there is at least one.
    pub fn throttle(&self) {
        self.lock().throttles += 1;
    }

    /// Removes a throttle. After the last one, the process continues.
    pub fn unthrottle(&self) {
        let mut running = self.lock();
        running.throttles = running.throttles.saturating_sub(1);
        if running.throttles == 0 {
            running.set_running(true);
        }
    }

    /// Continues or stops a throttled process. Does nothing if it is paused or not running.
    pub fn set_running(&self, runs: bool) {
        let running = self.lock();
        if running.throttles > 0 {
            running.set_running(runs);
        }
    }

    fn lock(&self) -> MutexGuard<'_, Running> {
        self.0.lock()
    }
}

impl Running {
    fn signal(&self, signal: Signal) -> Result<()> {
        let pid = self.pid.context("the process is not running")?;
        let pid = i32::try_from(pid).ok().and_then(Pid::from_raw);
        let pid = pid.context("the process id is out of range")?;
        // A member that is started by a script shares the script's process group.
        let sent = kill_process_group(pid, signal).or_else(|_| kill_process(pid, signal));
        sent.with_context(|| format!("cannot send {signal:?}"))
    }

    fn set_running(&self, runs: bool) {
        let signal = if runs { Signal::CONT } else { Signal::STOP };
        if !self.paused {
            // It fails only if the process has ended.
            drop(self.signal(signal));
        }
    }
}
