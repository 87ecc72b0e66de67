//! The open loop: requests arrive at a fixed rate, whether or not earlier ones have completed.
//!
//! Latency counts from when a request was due, not from when it was sent. So a server that stalls for a second is
//! charged for every request that was due meanwhile (this corrects coordinated omission, as wrk2 does). A dedicated
//! thread keeps time, because the runtime's timers have only millisecond resolution.

use super::load::{Caller, Outcome};
use anyhow::{Context as _, Result};
use std::time::{Duration, Instant};
use tokio::sync::mpsc;
use tokio::task::JoinSet;

/// All requests in one slot are due at the same time.
const SLOT: Duration = Duration::from_micros(250);

/// The rate and duration of an open loop.
#[derive(Clone, Copy, Debug)]
pub struct Arrivals {
    pub per_second: f64,
    pub duration: Duration,
}

/// The results of an open loop.
#[derive(Debug)]
pub struct OpenOutcome {
    pub outcome: Outcome,
    /// Requests that were due.
    pub offered: u64,
    /// Requests that were due but never sent, because all callers were busy.
    pub unsent: u64,
}

/// Runs the open loop. The number of callers limits the requests in flight.
pub async fn open_loop<C: Caller>(callers: Vec<C>, arrivals: Arrivals) -> Result<OpenOutcome> {
    let (due, queue) = mpsc::unbounded_channel();
    let clock = std::thread::spawn(move || keep_time(arrivals, &due));
    let seen = ask(callers, queue).await;
    drop(clock.join());
    seen
}

/// Sends requests as they become due, until the queue closes.
async fn ask<C: Caller>(
    mut idle: Vec<C>,
    mut queue: mpsc::UnboundedReceiver<(Instant, u64)>,
) -> Result<OpenOutcome> {
    let most = idle.len();
    let mut busy: JoinSet<(C, Instant, std::result::Result<(), tonic::Status>)> = JoinSet::new();
    let mut all = OpenOutcome {
        outcome: Outcome::new()?,
        offered: 0,
        unsent: 0,
    };
    let start = Instant::now();
    let mut last_answer = start;
    let mut ended = false;
    while !ended || !busy.is_empty() {
        tokio::select! {
            biased;
            Some(answered) = busy.join_next(), if !busy.is_empty() => {
                let (caller, due, answer) = answered.context("a caller")?;
                idle.push(caller);
                let now = Instant::now();
                match answer {
                    Ok(()) => {
                        all.outcome.record(now - due);
                        all.outcome.gap = all.outcome.gap.max(now - last_answer);
                        last_answer = now;
                    }
                    Err(status) => all.outcome.fail(&status),
                }
            }
            slot = queue.recv(), if !ended => match slot {
                None => ended = true,
                Some((due, count)) => {
                    all.offered += count;
                    for _ in 0..count {
                        match idle.pop() {
                            None => all.unsent += 1,
                            Some(mut caller) => {
                                busy.spawn(async move {
                                    let answer = caller.call().await;
                                    (caller, due, answer)
                                });
                            }
                        }
                    }
                }
            },
        }
    }
    debug_assert_eq!(idle.len(), most);
    all.outcome.wall = start.elapsed();
    Ok(all)
}

/// Sends each slot's due time and request count to `due`.
fn keep_time(arrivals: Arrivals, due: &mpsc::UnboundedSender<(Instant, u64)>) {
    let start = Instant::now();
    let mut told = 0;
    let mut slot = 0_u32;
    loop {
        let at = SLOT * slot;
        if at >= arrivals.duration {
            return;
        }
        std::thread::sleep((start + at).saturating_duration_since(Instant::now()));
        let until_now = whole(arrivals.per_second * (at + SLOT).as_secs_f64());
        if until_now > told && due.send((start + at, until_now - told)).is_err() {
            return;
        }
        told = until_now;
        slot += 1;
    }
}

/// Converts a count to an integer. The cast is safe, because counts are non-negative and far below 2^52.
#[allow(
    clippy::cast_possible_truncation,
    clippy::cast_sign_loss,
    reason = "see above"
)]
fn whole(count: f64) -> u64 {
    count as u64
}

#[cfg(test)]
mod tests {
    use super::*;
    use tonic::Status;

    /// A caller that always succeeds immediately.
    struct Answered;

    impl Caller for Answered {
        async fn call(&mut self) -> std::result::Result<(), Status> {
            Ok(())
        }
    }

    /// A caller that always fails.
    struct Refused;

    impl Caller for Refused {
        async fn call(&mut self) -> std::result::Result<(), Status> {
            Err(Status::unavailable("no"))
        }
    }

    fn callers<C>(count: usize, caller: fn() -> C) -> Vec<C> {
        std::iter::repeat_with(caller).take(count).collect()
    }

    #[tokio::test]
    async fn every_due_request_is_counted() {
        let arrivals = Arrivals {
            per_second: 1000.0,
            duration: Duration::from_millis(100),
        };
        let seen = open_loop(callers(200, || Answered), arrivals)
            .await
            .unwrap();
        assert_eq!((seen.offered, seen.unsent), (100, 0));
        assert_eq!(seen.outcome.latencies_us.len(), 100);
        let seen = open_loop(callers(200, || Refused), arrivals).await.unwrap();
        assert_eq!((seen.offered, seen.outcome.failed()), (100, 100));
    }

    /// A request that became due during a stall is charged for the wait.
    #[tokio::test]
    async fn latency_counts_from_when_a_request_was_due() {
        let (due, queue) = mpsc::unbounded_channel();
        let a_second_ago = Instant::now().checked_sub(Duration::from_secs(1));
        due.send((a_second_ago.unwrap(), 5)).unwrap();
        drop(due);
        let seen = ask(callers(3, || Answered), queue).await.unwrap();
        assert_eq!(
            (seen.offered, seen.unsent),
            (5, 2),
            "only three requests can be in flight"
        );
        assert_eq!(seen.outcome.latencies_us.len(), 3);
        assert!(seen.outcome.latencies_us.min() >= 999_000);
    }
}
