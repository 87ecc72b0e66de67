//! Runs periodic checks in one task. `src/node/upkeep/table.rs` lists them.
//!
//! A check runs at its full pace only while it has a cause: entries were applied since its last run, the member is
//! behind or has no leader, or the check itself has seen something. A check that has to wait continues as a job. It
//! holds up no other check, and doesn't start again before it has ended.

use futures_util::StreamExt;
use futures_util::future::BoxFuture;
use futures_util::stream::FuturesUnordered;
use quorate_raft::{Status, Stopwatch, Ticker};
use std::future::pending;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::{Instant, sleep_until};

/// The idle period of the checks that clients depend on. An idle member wakes up for its checks only this often, so
/// other idle periods should be multiples of it.
pub(crate) const PULSE: Duration = Duration::from_millis(250);
pub(crate) const SECOND: Duration = Duration::from_secs(1);

pub(crate) struct Facts<S = Status> {
    /// Raft's status when the check began.
    pub(crate) status: Arc<S>,
    /// How long the process has run since this check last began. An idle wait counts as one period, so that a symptom
    /// that has just appeared doesn't seem older.
    pub(crate) passed: Duration,
    /// How long ago the check was due.
    pub(crate) late: Duration,
}

pub(crate) trait Check<S = Status>: Send {
    /// Must not block. Work on files belongs on a `Worker`.
    fn check(&mut self, facts: &Facts<S>) -> impl Future<Output = ()> + Send;

    /// The longest that the next check can wait if nothing else happens. Zero keeps the check at its full pace.
    fn patience(&self) -> Duration {
        Duration::MAX
    }
}

/// A [`Check`] of any type.
trait AnyCheck<'a, S>: Send {
    /// Returns the check and its patience.
    fn run(self: Box<Self>, facts: Facts<S>) -> BoxFuture<'a, (Boxed<'a, S>, Duration)>;
}

type Boxed<'a, S> = Box<dyn AnyCheck<'a, S> + 'a>;

impl<'a, S: Send + Sync + 'a, C: Check<S> + 'a> AnyCheck<'a, S> for C {
    fn run(mut self: Box<Self>, facts: Facts<S>) -> BoxFuture<'a, (Boxed<'a, S>, Duration)> {
        Box::pin(async move {
            self.check(&facts).await;
            let patience = self.patience();
            (self as Boxed<'a, S>, patience)
        })
    }
}

struct Call<F>(F);

impl<S: Send + Sync, F: FnMut() + Send> Check<S> for Call<F> {
    async fn check(&mut self, _: &Facts<S>) {
        self.0();
    }
}

struct Job<'a>(BoxFuture<'a, ()>);

impl<S: Send + Sync> Check<S> for Job<'_> {
    async fn check(&mut self, _: &Facts<S>) {
        self.0.as_mut().await;
        pending::<()>().await;
    }
}

pub(crate) struct Row<'a, S = Status> {
    period: Duration,
    idle_period: Duration,
    /// `None` while it runs.
    check: Option<Boxed<'a, S>>,
    due: Instant,
    has_cause: bool,
    stopwatch: Stopwatch,
}

impl<'a, S: Send + Sync + 'a> Row<'a, S> {
    /// Checks once per `period` while there is a cause, and otherwise once per `idle_period`. The first check comes at
    /// once, unless the period is over a second.
    pub(crate) fn new(period: Duration, idle_period: Duration, check: impl Check<S> + 'a) -> Self {
        Self {
            period,
            idle_period: idle_period.max(period),
            check: Some(Box::new(check)),
            due: Instant::now() + Some(period).filter(|it| *it > SECOND).unwrap_or_default(),
            has_cause: false,
            stopwatch: Stopwatch::start(period),
        }
    }

    /// For a check that is only a quick function.
    pub(crate) fn call(period: Duration, idle: Duration, call: impl FnMut() + Send + 'a) -> Self {
        Self::new(period, idle, Call(call))
    }

    /// For work that starts once, and then keeps its own time.
    pub(crate) fn job(job: impl Future<Output = ()> + Send + 'a) -> Self {
        Self::new(SECOND, SECOND, Job(Box::pin(job)))
    }

    fn note_cause(&mut self, ticker: Ticker) {
        if !std::mem::replace(&mut self.has_cause, true) && self.period < self.idle_period {
            self.due = self.due.min(ticker.next(self.period));
        }
    }

    fn pause(&self, patience: Duration) -> Duration {
        match self.has_cause {
            true => self.period,
            false if patience >= self.idle_period => self.idle_period,
            false => {
                let periods = patience.as_nanos() / self.period.as_nanos().max(1);
                self.period * u32::try_from(periods.max(1)).unwrap_or(1)
            }
        }
    }
}

/// Runs the checks until it is dropped. `look` returns the status, and whether it needs attention. Any change of
/// `applied` is a cause for every check.
pub(crate) async fn run<'a, S: Send + Sync + 'a>(
    mut rows: Vec<Row<'a, S>>,
    ticker: Ticker,
    mut applied: watch::Receiver<u64>,
    look: impl Fn() -> (S, bool),
) {
    let mut jobs = FuturesUnordered::new();
    loop {
        let waiting = rows.iter().filter(|it| it.check.is_some());
        let due = waiting.map(|it| it.due).min();
        let is_any_idle = rows.iter().any(|it| !it.has_cause);
        tokio::select! {
            biased;
            Some((number, (check, patience))) = jobs.next() => {
                let row: &mut Row<'a, S> = &mut rows[number];
                (row.check, row.due) = (Some(check), ticker.next(row.pause(patience)));
            }
            Ok(()) = applied.changed(), if is_any_idle => {
                rows.iter_mut().for_each(|it| it.note_cause(ticker));
            }
            () = sleep_until(due.unwrap_or_else(Instant::now)), if due.is_some() => {
                applied.mark_unchanged();
                let ((status, is_unsettled), now) = (look(), Instant::now());
                let status = Arc::new(status);
                for (number, row) in rows.iter_mut().enumerate() {
                    if let Some(check) = row.check.take_if(|_| row.due <= now) {
                        let late = now - row.due;
                        let passed = row.stopwatch.lap().min(row.period + late);
                        let job = check.run(Facts { status: status.clone(), passed, late });
                        jobs.push(async move { (number, job.await) });
                        row.has_cause = false;
                    }
                    if is_unsettled {
                        row.note_cause(ticker);
                    }
                }
            }
            else => return,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use parking_lot::Mutex;
    use tokio::time::{sleep, timeout};

    const fn ms(count: u64) -> Duration {
        Duration::from_millis(count)
    }

    struct Recorder<'a> {
        begun: Instant,
        /// When each check began, and its `passed`.
        runs: &'a Mutex<Vec<(u128, u128)>>,
        takes: Duration,
        patience: Duration,
    }

    impl Check<()> for Recorder<'_> {
        async fn check(&mut self, facts: &Facts<()>) {
            let run = (self.begun.elapsed().as_millis(), facts.passed.as_millis());
            self.runs.lock().push(run);
            sleep(self.takes).await;
        }

        fn patience(&self) -> Duration {
            self.patience
        }
    }

    #[derive(Default)]
    struct Story {
        writes_at: &'static [u64],
        is_unsettled: bool,
        takes: Duration,
        patience: Option<Duration>,
    }

    impl Story {
        /// The runs of a check with periods of 100 ms and a second, beside a check that hangs.
        async fn runs(self, until: u64) -> Vec<(u128, u128)> {
            let (begun, runs, applied) = (Instant::now(), Mutex::default(), watch::Sender::new(0));
            let recorder = Recorder {
                begun,
                runs: &runs,
                takes: self.takes,
                patience: self.patience.unwrap_or(Duration::MAX),
            };
            let rows = vec![Row::job(pending()), Row::new(ms(100), SECOND, recorder)];
            let look = || ((), self.is_unsettled);
            let checks = run(rows, Ticker::start(), applied.subscribe(), look);
            let writes = async {
                for at in self.writes_at {
                    sleep_until(begun + ms(*at)).await;
                    applied.send_replace(*at);
                }
            };
            let (ended, ()) = tokio::join!(timeout(ms(until), checks), writes);
            assert!(ended.is_err());
            runs.into_inner()
        }

        async fn times(self, until: u64) -> Vec<u128> {
            Vec::from_iter(self.runs(until).await.into_iter().map(|it| it.0))
        }
    }

    #[tokio::test(start_paused = true)]
    async fn idle_wait_counts_as_one_period() {
        let runs = Story::default().runs(2050).await;
        assert_eq!(runs, [(0, 0), (1000, 100), (2000, 100)]);
    }

    #[tokio::test(start_paused = true)]
    async fn every_write_is_followed_by_a_check_within_a_period() {
        let story = Story {
            writes_at: &[310, 320, 410, 1250],
            ..Story::default()
        };
        assert_eq!(story.times(2050).await, [0, 400, 500, 1000, 1300, 2000]);
    }

    #[tokio::test(start_paused = true)]
    async fn unsettled_member_is_checked_at_full_pace() {
        let story = Story {
            is_unsettled: true,
            ..Story::default()
        };
        assert_eq!(story.times(350).await, [0, 100, 200, 300]);
    }

    #[tokio::test(start_paused = true)]
    async fn check_waits_no_longer_than_its_patience() {
        for (patience, expected) in [(0, vec![0, 100, 200, 300, 400]), (250, vec![0, 200, 400])] {
            let story = Story {
                patience: Some(ms(patience)),
                ..Story::default()
            };
            assert_eq!(story.times(450).await, expected);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn slow_check_never_overlaps_itself_and_misses_no_write() {
        let story = Story {
            writes_at: &[10],
            takes: ms(250),
            ..Story::default()
        };
        assert_eq!(story.times(1050).await, [0, 300, 1000]);
    }
}
