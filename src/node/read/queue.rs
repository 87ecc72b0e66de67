//! The queue of the readers' thread. A read waits there until its caller's deadline, unless the queue is stuck.
//!
//! With a fixed timeout, a burst of lists would fail together, be retried together, and never let the queue drain.

use crate::NodeError;
use quorate_base::env::Worker;
use quorate_base::telemetry::metrics::Counter;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{Instant, timeout_at};

#[derive(Clone, Copy)]
pub(super) struct Wait {
    pub(super) deadline: Option<Instant>,
    /// The read fails after a whole period of this length in which no read has finished.
    pub(super) stall_timeout: Duration,
}

pub(super) struct ReadQueue {
    worker: Worker,
    finished: Arc<Counter>,
}

impl ReadQueue {
    pub(super) fn new(worker: Worker) -> Self {
        Self {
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
        let mut outcome = pin!(self.run_untimed(read));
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

    /// Queues 20 reads of `each` seconds. Returns how many succeed, and the seconds until all have returned.
    async fn burst(each: u64, deadline: Option<u64>) -> (usize, u64) {
        let (seconds, begun) = (Duration::from_secs, Instant::now());
        let queue = queue_taking(seconds(each));
        let deadline = deadline.map(|it| begun + seconds(it));
        let wait = Wait {
            deadline,
            stall_timeout: seconds(5),
        };
        let outcomes = join_all((0..20).map(|_| queue.run(|| (), wait))).await;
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
