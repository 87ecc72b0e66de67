//! As which process a member runs: what all those agree on who signal it.
//!
//! A process id is a stranger's as soon as its process has been reaped. So signals are sent, and
//! ends are taken note of, under one lock.

use anyhow::{Context, Result};
use parking_lot::{Mutex, MutexGuard};
pub use rustix::process::Signal;
use rustix::process::{Pid, kill_process, kill_process_group};
use std::sync::Arc;

/// A child process that comes and goes; every copy shows which one it is now.
#[derive(Clone, Debug, Default)]
pub struct Identity(Arc<Mutex<Running>>);

#[derive(Debug, Default)]
struct Running {
    pid: Option<u32>,
    /// It was paused, not only throttled.
    paused: bool,
    /// How many hold it back ([`Identity::throttle`]).
    throttles: usize,
}

impl Identity {
    /// Of a process that is started and reaped elsewhere.
    pub fn of(pid: u32) -> Self {
        let identity = Self::default();
        identity.start(pid);
        identity
    }

    /// Its process id, if it runs and has not been reaped.
    pub fn pid(&self) -> Option<u32> {
        self.lock().pid
    }

    pub fn is_paused(&self) -> bool {
        self.lock().paused
    }

    /// It runs, as this.
    pub fn start(&self, pid: u32) {
        let mut running = self.lock();
        running.pid = Some(pid);
        running.paused = false;
    }

    /// Looks whether it has ended, and reaps it then; it gets no signal meanwhile.
    pub fn reap<T>(&self, look: impl FnOnce() -> Option<T>) -> Option<T> {
        let mut running = self.lock();
        let end = look();
        if end.is_some() {
            running.pid = None;
            running.paused = false;
        }
        end
    }

    /// # Errors
    /// It does not run.
    pub fn signal(&self, signal: Signal) -> Result<()> {
        self.lock().signal(signal)
    }

    /// It stands still, its sockets stay open.
    ///
    /// # Errors
    /// It does not run.
    pub fn pause(&self) -> Result<()> {
        let mut running = self.lock();
        running.signal(Signal::STOP)?;
        running.paused = true;
        Ok(())
    }

    /// # Errors
    /// It does not run.
    pub fn resume(&self) -> Result<()> {
        let mut running = self.lock();
        running.signal(Signal::CONT)?;
        running.paused = false;
        Ok(())
    }

    /// From here on [`Identity::turn`] is obeyed.
    pub fn throttle(&self) {
        self.lock().throttles += 1;
    }

    /// One throttle less; without any it runs on.
    pub fn unthrottle(&self) {
        let mut running = self.lock();
        running.throttles = running.throttles.saturating_sub(1);
        if running.throttles == 0 {
            running.turn(true);
        }
    }

    /// A throttled process runs or stands, unless it was paused or does not run.
    pub fn turn(&self, runs: bool) {
        let running = self.lock();
        if running.throttles > 0 {
            running.turn(runs);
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

    fn turn(&self, runs: bool) {
        let signal = if runs { Signal::CONT } else { Signal::STOP };
        if !self.paused {
            // It fails only if the process has ended.
            drop(self.signal(signal));
        }
    }
}
