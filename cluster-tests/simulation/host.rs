//! A simulated host: software on its own runtime, whose time the driver controls.
//!
//! Each host is a current-thread runtime whose clock advances only on a tick.
//! Skipping a host's ticks pauses it, like SIGSTOP. When it resumes, its clock jumps before any task runs, as a
//! kernel's does. A fast clock gets an occasional extra tick. A crash drops the runtime with all its tasks.

use std::cell::RefCell;
use std::future::{Future, poll_fn};
use std::sync::Once;
use std::task::Poll;
use std::time::Duration;
use tokio::runtime::{Builder, Runtime};
use tokio::task::{JoinHandle, LocalSet};

/// The simulation's time step.
pub const TICK: Duration = Duration::from_millis(1);

thread_local! {
    /// The first panic of the current tick.
    static PANIC: RefCell<Option<String>> = const { RefCell::new(None) };
}

/// Installs a hook that records panics, because any panic ends a real member. tokio would only drop the task, and the
/// rest of a simulated member would keep running.
fn notice_panics() {
    static HOOK: Once = Once::new();
    HOOK.call_once(|| {
        let report = std::panic::take_hook();
        std::panic::set_hook(Box::new(move |panic| {
            PANIC.set(PANIC.take().or(Some(panic.to_string().replace('\n', " "))));
            report(panic);
        }));
    });
}

/// How much a host's tasks have run.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Work {
    /// The ticks in which a timer or a message made any task run.
    pub wake_ups: u64,
    pub polls: u64,
}

pub struct Host {
    runtime: Runtime,
    local: LocalSet,
    /// `None` once the software has ended.
    software: Option<JoinHandle<()>>,
    /// The ticks skipped since the host last ran.
    missed: u32,
    /// How far its clock is ahead, in thousandths of a tick.
    ahead: i64,
    /// The clock's drift, in thousandths. Positive means too fast.
    rate_per_mille: i64,
    /// `None` unless it is counted.
    work: Option<Work>,
}

impl Host {
    /// Spawns `software` on the host's runtime. It first runs in the first tick.
    pub fn start(software: impl Future<Output = ()> + Send + 'static) -> Self {
        let mut host = Self::new(None);
        host.software = Some(host.runtime.spawn(software));
        host
    }

    /// Like [`Self::start`], but counts the host's [`Work`]. That makes ticks slower.
    pub fn start_counting(software: impl Future<Output = ()> + Send + 'static) -> Self {
        let mut host = Self::new(Some(Work::default()));
        host.software = Some(host.runtime.spawn(software));
        host
    }

    /// Starts software that isn't `Send`.
    pub fn start_local(software: impl Future<Output = ()> + 'static) -> Self {
        let mut host = Self::new(None);
        host.software = Some(host.local.spawn_local(software));
        host
    }

    fn new(work: Option<Work>) -> Self {
        notice_panics();
        let mut builder = Builder::new_current_thread();
        if work.is_some() {
            builder.event_interval(1).global_queue_interval(u32::MAX);
        }
        let runtime = builder.enable_time().start_paused(true).build();
        Self {
            runtime: runtime.expect("a runtime without I/O needs nothing from the system"),
            local: LocalSet::new(),
            software: None,
            missed: 0,
            ahead: 0,
            rate_per_mille: 0,
            work,
        }
    }

    pub fn work(&self) -> Option<Work> {
        self.work
    }

    /// Runs all tasks that are ready, and counts their polls. tokio's own count is an unstable feature.
    ///
    /// The runtime polls the future in `block_on` after each poll of a task, so that future can do the counting. It
    /// stops when the empty task `marker` has run. `marker` is last in the global queue, so it runs only when no other
    /// task is ready.
    fn count_work(&mut self) {
        let Some(work) = &mut self.work else { return };
        let (marker, mut turns) = (self.runtime.spawn(async {}), 0);
        self.runtime.block_on(poll_fn(|context| {
            if marker.is_finished() {
                return Poll::Ready(());
            }
            turns += 1;
            context.waker().wake_by_ref();
            Poll::Pending
        }));
        work.polls += turns - 1;
        work.wake_ups += u64::from(turns > 1);
    }

    /// Runs one tick. Returns whether the software has ended, or an error if any of its tasks panicked.
    pub fn tick(&mut self) -> Result<bool, String> {
        // Ignore panics from between ticks. They come from a killed member's destructors, which a real process wouldn't
        // run.
        PANIC.take();
        self.ahead += 1000 + self.rate_per_mille;
        while self.ahead >= 1000 && self.software.is_some() {
            self.ahead -= 1000;
            self.count_work();
            let missed = TICK * std::mem::take(&mut self.missed);
            // A paused clock advances only when no task can run, so the sleep ends after all the work of this tick.
            self.local.block_on(&self.runtime, async {
                if !missed.is_zero() {
                    tokio::time::advance(missed).await;
                }
                tokio::time::sleep(TICK).await;
            });
            if let Some(panic) = PANIC.take() {
                return Err(panic);
            }
            self.software.take_if(|it| it.is_finished());
        }
        Ok(self.software.is_none())
    }

    /// Skips a tick unless that would make the host's timers more than `slack_ms` late. Returns whether it was skipped.
    pub fn doze(&mut self, slack_ms: u32) -> bool {
        // A host with a drifting clock never dozes, because the drift isn't applied to skipped ticks.
        let dozes = self.missed < slack_ms && self.rate_per_mille == 0;
        self.missed += u32::from(dozes);
        dozes
    }

    /// Skips a tick.
    pub fn miss(&mut self) {
        self.missed = self.missed.saturating_add(1);
    }

    /// Makes the clock run this many thousandths too fast, or too slow if negative.
    pub fn set_clock_rate(&mut self, per_mille: i64) {
        self.rate_per_mille = per_mille.clamp(-900, 1000);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn dozing_delays_a_timer_by_the_slack_but_does_not_slow_the_clock() {
        let mut host = Host::start(async { tokio::time::sleep(TICK * 1000).await });
        assert_eq!(host.tick(), Ok(false));
        let end = (1..2000).find(|_| !host.doze(10) && host.tick().unwrap());
        assert!((1000..=1011).contains(&end.unwrap()), "{end:?}");
    }

    #[test]
    fn timers_that_expire_together_share_a_wake_up() {
        let mut host = Host::start_counting(async {
            for period in [10, 10, 25] {
                tokio::spawn(async move {
                    loop {
                        tokio::time::sleep(TICK * period).await;
                    }
                });
            }
            std::future::pending::<()>().await;
        });
        for _ in 0..105 {
            assert_eq!(host.tick(), Ok(false));
        }
        let (wake_ups, polls) = (1 + 10 + 2, 4 + 10 + 10 + 4);
        assert_eq!(host.work(), Some(Work { wake_ups, polls }));
    }

    #[test]
    fn panic_of_a_detached_task_fails_the_host() {
        let mut host = Host::start(async {
            tokio::spawn(async { panic!("out of order") });
            std::future::pending::<()>().await;
        });
        let error = host.tick().unwrap_err();
        assert!(error.contains("out of order"), "{error}");
    }
}
