//! The queue of the readers' thread. A read waits there until its caller's deadline, unless the queue is stuck.
//!
//! With a fixed timeout, a burst of lists would fail together, be retried together, and never let the queue drain.

use crate::NodeError;
use quorate_base::env::Worker;
use quorate_base::telemetry::metrics::Counter;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::Semaphore;
use tokio::time::{Instant, timeout_at};

/// This many new reads are enough to keep the thread busy. The rest wait where repeated reads can pass them.
const NEW_READS_MAX: usize = 16;

#[derive(Clone, Copy)]
pub(super) struct Wait {
    pub(super) deadline: Option<Instant>,
    /// The read fails after a whole period of this length in which no read has finished.
    pub(super) stall_timeout: Duration,
    /// Whether the read has waited before. It then holds memory or a turn that others are waiting for, so it goes first.
    pub(super) is_repeated: bool,
}

pub(super) struct ReadQueue {
    new_reads: Semaphore,
    worker: Worker,
    finished: Arc<Counter>,
}

impl ReadQueue {
    pub(super) fn new(worker: Worker) -> Self {
        Self {
            new_reads: Semaphore::new(NEW_READS_MAX),
            worker,
            finished: Arc::default(),
        }
    }

    pub(super) async fn run_untimed<T: Send + 'static>(
        &self,
        read: impl FnOnce() -> T + Send + 'static,
    ) -> Result<T, NodeError> {
        let finished = self.finished.clone();
        let counted = move || {
            let outcome = read();
            finished.increment();
            outcome
        };
        self.worker
            .run(counted)
            .await
            .map_err(|_| NodeError::Stopped)
    }

    /// A read that has timed out or is cancelled is skipped when its turn comes.
    pub(super) async fn run<T: Send + 'static>(
        &self,
        read: impl FnOnce() -> T + Send + 'static,
        wait: Wait,
    ) -> Result<T, NodeError> {
        let mut outcome = pin!(async {
            let _permit = match wait.is_repeated {
                true => None,
                false => self.new_reads.acquire().await.ok(),
            };
            self.run_untimed(read).await
        });
        loop {
            let (before, check) = (self.finished.value(), Instant::now() + wait.stall_timeout);
            let end = wait.deadline.filter(|it| *it <= check);
            match timeout_at(end.unwrap_or(check), &mut outcome).await {
                Err(_) if end.is_none() && self.finished.value() != before => {}
                outcome => return outcome?,
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures_util::future::join_all;

    fn queue_taking(each: Duration) -> ReadQueue {
        ReadQueue::new(Worker::paused(Arc::new(move || {
            Box::pin(tokio::time::sleep(each))
        })))
    }

    fn wait(deadline: Option<Instant>, is_repeated: bool) -> Wait {
        Wait {
            deadline,
            stall_timeout: Duration::from_secs(5),
            is_repeated,
        }
    }

    #[tokio::test(start_paused = true)]
    async fn repeated_read_passes_new_ones() {
        let queue = queue_taking(Duration::from_secs(1));
        let reads = (0..20).map(|number| queue.run(Instant::now, wait(None, number == 19)));
        let times = Vec::from_iter(join_all(reads).await.into_iter().map(Result::unwrap));
        assert!(times[19] < times[NEW_READS_MAX]);
    }

    /// Queues 20 reads of `each` seconds. Returns how many succeed, and the seconds until all have returned.
    async fn burst(each: u64, deadline: Option<u64>) -> (usize, u64) {
        let (seconds, begun) = (Duration::from_secs, Instant::now());
        let queue = queue_taking(seconds(each));
        let deadline = deadline.map(|it| begun + seconds(it));
        let outcomes = join_all((0..20).map(|_| queue.run(|| (), wait(deadline, false)))).await;
        (outcomes.iter().flatten().count(), begun.elapsed().as_secs())
    }

    #[tokio::test(start_paused = true)]
    async fn reads_wait_in_a_moving_queue_until_their_deadline() {
        assert_eq!(burst(2, None).await, (20, 40));
        assert_eq!(burst(2, Some(13)).await, (6, 13));
    }

    #[tokio::test(start_paused = true)]
    async fn reads_time_out_on_a_hung_disk() {
        assert_eq!(burst(3600, None).await, (0, 5));
    }
}
