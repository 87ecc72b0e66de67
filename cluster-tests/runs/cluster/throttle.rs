//! Limits CPU use without cgroups or root: the process runs for part of every 100 ms and is stopped for the rest.
//!
//! Unlike a kernel quota, this stops the process at the end of its share even if it slept, so its timers are late too.
//! That models an overloaded machine rather than a slow one.

use quorate_fault_injection::process_handle::ProcessHandle;
use std::time::Duration;
use tokio::task::JoinHandle;
use tokio::time::{MissedTickBehavior, interval, sleep};

/// The length of one run-and-stop cycle.
const CYCLE: Duration = Duration::from_millis(100);

/// Throttles a process, even across restarts. When it is dropped, the process runs freely unless it is paused.
#[derive(Debug)]
#[must_use = "throttling ends when this is dropped"]
pub struct Throttle {
    identity: ProcessHandle,
    task: JoinHandle<()>,
}

impl Throttle {
    /// Lets the process run for `percent` (1 to 99) of the time.
    pub fn new(identity: ProcessHandle, percent: u32) -> Self {
        let part = CYCLE * percent.clamp(1, 99) / 100;
        identity.throttle();
        let held = identity.clone();
        let task = tokio::spawn(async move {
            let mut cycles = interval(CYCLE);
            // Don't make up for cycles that an overloaded machine missed.
            cycles.set_missed_tick_behavior(MissedTickBehavior::Delay);
            loop {
                cycles.tick().await;
                held.set_running(true);
                sleep(part).await;
                held.set_running(false);
            }
        });
        Self { identity, task }
    }
}

impl Drop for Throttle {
    fn drop(&mut self) {
        self.task.abort();
        self.identity.unthrottle();
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cluster::process::{self, Process, cpu_time};
    use crate::wait::{Attempt, until};

    /// The state letter in `/proc/PID/stat`. `T` means stopped.
    fn state(process: &mut Process) -> char {
        let stat = format!("/proc/{}/stat", process.pid().unwrap());
        let stat = std::fs::read_to_string(stat).unwrap();
        stat.rsplit_once(") ").unwrap().1.chars().next().unwrap()
    }

    async fn comes_to(process: &mut Process, stands: bool) {
        until(
            "the process to run or stop",
            Duration::from_secs(5),
            async || match state(process) {
                state if (state == 'T') == stands => Attempt::Ready(()),
                state => Attempt::NotYet(state.to_string()),
            },
        )
        .await
        .unwrap();
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn throttle_limits_cpu_use_until_it_is_dropped() {
        let dir = tempfile::tempdir().unwrap();
        let arguments = vec!["-c".into(), "while :; do :; done".into()];
        let mut process = process::new("/bin/sh".into(), arguments, dir.path().join("log"));
        process.start().unwrap();
        let throttle = process::throttle(&process, 20);
        comes_to(&mut process, true).await;
        comes_to(&mut process, false).await;
        let before = cpu_time(&mut process).unwrap();
        let clock = std::time::Instant::now();
        // A CPU share can only be measured over time, so this has to sleep.
        sleep(10 * CYCLE).await;
        let used = cpu_time(&mut process).unwrap() - before;
        assert!(used < clock.elapsed() / 2, "{used:?}");
        // A paused process stays paused when its throttle ends.
        process.pause().unwrap();
        comes_to(&mut process, true).await;
        drop(throttle);
        assert_eq!(state(&mut process), 'T');
        process.resume().unwrap();
        comes_to(&mut process, false).await;
        let throttle = process::throttle(&process, 1);
        comes_to(&mut process, true).await;
        drop(throttle);
        comes_to(&mut process, false).await;
    }
}
