//! A simulated host: software on its own runtime, whose time the driver controls.
//!
//! Each host is a turmoil simulation with one node: a current-thread runtime whose clock advances only on a tick.
//! Skipping a host's ticks pauses it, like SIGSTOP. When it resumes, its clock jumps before any task runs, as a
//! kernel's does. A fast clock gets an occasional extra tick. A crash drops the runtime with all its tasks.

use std::future::Future;
use std::time::Duration;
use tokio::sync::mpsc;

/// The simulation's time step.
pub const TICK: Duration = Duration::from_millis(1);
/// Longer than any run.
const FOR_EVER: Duration = Duration::from_secs(1 << 30);

pub struct Host {
    sim: turmoil::Sim<'static>,
    jumps: mpsc::UnboundedSender<Duration>,
    /// The ticks skipped since the host last ran.
    missed: u32,
    /// How far its clock is ahead, in thousandths of a tick.
    ahead: i64,
    /// The clock's drift, in thousandths. Positive means too fast.
    rate_per_mille: i64,
    ended: bool,
}

impl Host {
    /// Spawns `software` on the host's runtime. It first runs in the first tick.
    pub fn start(
        name: &str,
        seed: u64,
        software: impl Future<Output = ()> + Send + 'static,
    ) -> Self {
        Self::with(name, seed, async move {
            let software = tokio::spawn(software);
            // Propagate a panic to `tick`, which reports it.
            if let Err(error) = software.await {
                std::panic::resume_unwind(error.into_panic());
            }
        })
    }

    /// Starts software that isn't `Send`. Such a host must never be paused.
    pub fn with(name: &str, seed: u64, software: impl Future<Output = ()> + 'static) -> Self {
        let mut sim = turmoil::Builder::new()
            .tick_duration(TICK)
            .simulation_duration(FOR_EVER)
            .rng_seed(seed)
            .build();
        let (jumps, mut queue) = mpsc::unbounded_channel();
        sim.client(name, async move {
            // This task is in the local set, so it runs before the runtime's other tasks.
            let mut software = std::pin::pin!(software);
            loop {
                tokio::select! {
                    biased;
                    Some(missed) = queue.recv() => tokio::time::advance(missed).await,
                    () = &mut software => return Ok(()),
                }
            }
        });
        Self {
            sim,
            jumps,
            missed: 0,
            ahead: 0,
            rate_per_mille: 0,
            ended: false,
        }
    }

    /// Runs one tick. Returns whether the software has ended, or an error if it panicked.
    pub fn tick(&mut self) -> Result<bool, String> {
        if self.ended {
            return Ok(true);
        }
        if self.missed > 0 {
            // This can't fail, because the receiver lives as long as the software.
            self.jumps.send(TICK * self.missed).unwrap_or_default();
            self.missed = 0;
            // The jump ends the step that it happens in, so it needs one of its own.
            self.ahead += 1000;
        }
        self.ahead += 1000 + self.rate_per_mille;
        while self.ahead >= 1000 && !self.ended {
            self.ahead -= 1000;
            self.ended = self.sim.step().map_err(|error| error.to_string())?;
        }
        Ok(self.ended)
    }

    /// Skips a tick unless its timers would be more than `slack_ms` late. Returns whether it did.
    pub fn doze(&mut self, slack_ms: u32) -> bool {
        // Skipped ticks don't drift.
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
        let mut host = Host::start("n1", 1, async { tokio::time::sleep(TICK * 1000).await });
        assert_eq!(host.tick(), Ok(false));
        let end = (1..2000).find(|_| !host.doze(10) && host.tick().unwrap());
        assert!((1000..=1011).contains(&end.unwrap()), "{end:?}");
    }
}
