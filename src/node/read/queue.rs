//! The queue of the readers' thread. A read waits there until its caller's deadline, unless the queue is stuck.
//!
//! With a fixed timeout, a burst of lists would fail together, be retried together, and never let the queue drain.
//!
//! Clients share the thread's time. A read is queued with an estimated cost, and its client is charged for any excess
//! afterward. A client that sends one read at a time has nothing queued by then, and so can't be charged. Its next
//! estimate is raised instead.
//!
//! A flood of lists can also starve a quiet client's writes of CPU time. The thread then rests between the flood's
//! lists.

use crate::NodeError;
use crate::pacing::Pacing;
use parking_lot::{Condvar, Mutex};
use quorate_base::env::Worker;
use quorate_base::env::threads::time_waited_for_cpu;
use quorate_base::fair_queue::{FairQueue, Flow, QUANTUM};
use quorate_base::telemetry::metrics::Counter;
use std::collections::BTreeMap;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::oneshot;
use tokio::time::{Instant, timeout_at};

/// The estimate for a read with a small limit. It goes first if its client has no other read queued.
pub(super) const PAGE_COST: usize = QUANTUM / 8;
/// The estimate for any other read.
pub(crate) const LIST_COST: usize = 2 * QUANTUM;
/// Converts the time that a read took into its cost. One turn in the fair queue is worth about a millisecond.
const COST_PER_MICROSECOND: usize = QUANTUM / 1000;
/// The most that one read is charged, so that a client isn't penalized for a hung disk.
const CHARGED_MICROSECONDS_MAX: u128 = 1_000_000;
/// The queue's capacity. It exceeds the limit on waiting reads, because canceled reads stay queued until their turn.
const QUEUED_MAX: usize = 32_768;
const REMEMBERED_MAX: usize = 4096;
const REMEMBERED_FOR: Duration = Duration::from_secs(10);
const REST_MAX: Duration = Duration::from_millis(200);

type Job = Box<dyn FnOnce() + Send>;
/// A read, and whether its client's [account](crate::accounts) shows a flood.
type Read = (Kind, bool, Job);
/// A client, and the estimated cost of its read. Including the estimate means that a client's cheap pages and its
/// expensive lists are measured separately.
pub(super) type Kind = (Flow, usize);

#[derive(Default)]
struct Queued {
    reads: FairQueue<Read>,
    /// How many of the reads belong to floods.
    of_floods: usize,
    /// The cost and the end of the last read of each kind, if it exceeded its estimate.
    measured: BTreeMap<Kind, (usize, Instant)>,
    /// The thread's total time spent waiting for a CPU, as of the end of the last read. It is measured only to compute
    /// the pause that paces a flood, so it is `None` if that read wasn't paced.
    waited: Option<Duration>,
}

struct Shared {
    queued: Mutex<Queued>,
    /// Ends a rest early.
    arrived: Condvar,
    /// `None` if there is no thread that could rest.
    pacing: Option<Arc<Pacing>>,
}

impl Queued {
    fn push(&mut self, (kind, is_flood, job): Read) {
        // Use the measured cost of the client's last read, but cap it, because this read may be cheaper. The cap limits
        // its wait to about two passes through the queue.
        let average = self.reads.cost() / self.reads.len().max(1);
        let cost = match self.measured.get(&kind) {
            Some(&(cost, at)) if at.elapsed() < REMEMBERED_FOR => {
                cost.min(LIST_COST.max(2 * average))
            }
            _ => kind.1,
        };
        self.of_floods += usize::from(is_flood);
        self.reads.push(&kind.0, cost, (kind, is_flood, job));
    }

    /// Whether only floods are waiting: either every connection in the queue has several reads there, or the last read
    /// and all queued reads belong to floods.
    ///
    /// The second case includes an empty queue after a flood's read. If sending is slower than reading, the flood's
    /// other lists wait elsewhere, not in this queue.
    fn has_only_floods(&self, follows_flood: bool) -> bool {
        self.reads.has_several_in_each_flow()
            || (follows_flood && self.of_floods == self.reads.len())
    }

    fn pop(&mut self) -> Option<(usize, Read)> {
        let (cost, read) = self.reads.pop(usize::MAX)?;
        self.of_floods -= usize::from(read.1);
        Some((cost, read))
    }

    fn charge(&mut self, kind: Kind, paid: usize, cost: usize) {
        self.reads.charge(&kind.0, cost.saturating_sub(paid));
        self.measured.remove(&kind);
        if cost > kind.1 {
            if self.measured.len() >= REMEMBERED_MAX {
                self.measured.clear();
            }
            self.measured.insert(kind, (cost, Instant::now()));
        }
    }
}

#[derive(Clone, Copy)]
pub(super) struct Wait {
    pub(super) flow: Flow,
    pub(super) cost: usize,
    pub(super) is_flood: bool,
    pub(super) deadline: Option<Instant>,
    /// The read fails after a whole period of this length in which no read has finished.
    pub(super) stall_timeout: Duration,
}

pub(super) struct ReadQueue {
    worker: Worker,
    shared: Arc<Shared>,
    finished: Arc<Counter>,
}

impl ReadQueue {
    pub(super) fn new(worker: Worker, pacing: Arc<Pacing>) -> Self {
        Self {
            shared: Arc::new(Shared {
                queued: Mutex::default(),
                arrived: Condvar::new(),
                pacing: worker.has_thread().then_some(pacing),
            }),
            worker,
            finished: Arc::default(),
        }
    }

    pub(super) async fn run_untimed<T: Send + 'static>(
        &self,
        read: impl FnOnce() -> T + Send + 'static,
        kind: Kind,
        is_flood: bool,
    ) -> Result<T, NodeError> {
        let finished = self.finished.clone();
        let (sender, receiver) = oneshot::channel();
        let job: Job = Box::new(move || {
            if !sender.is_closed() {
                let outcome = read();
                finished.increment();
                // The caller may have left meanwhile.
                sender.send(outcome).ok();
            }
        });
        if self.shared.queued.lock().reads.len() >= QUEUED_MAX {
            return Err(NodeError::TooManyRequests);
        }
        self.shared.queued.lock().push((kind, is_flood, job));
        self.shared.arrived.notify_one();
        // The thread picks a read only when it is free, so that a later one can overtake.
        let shared = self.shared.clone();
        self.worker.post(move || run_next(&shared));
        receiver.await.map_err(|_| NodeError::Stopped)
    }

    /// A read that has timed out or is cancelled is skipped when its turn comes.
    pub(super) async fn run<T: Send + 'static>(
        &self,
        read: impl FnOnce() -> T + Send + 'static,
        wait: Wait,
    ) -> Result<T, NodeError> {
        let mut outcome = pin!(self.run_untimed(read, (wait.flow, wait.cost), wait.is_flood));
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

fn run_next(
    Shared {
        queued,
        arrived,
        pacing,
    }: &Shared,
) {
    let Some((paid, (kind, is_flood, job))) = queued.lock().pop() else {
        return;
    };
    let may_rest = (is_flood || paid >= LIST_COST)
        && pacing.as_ref().is_some_and(|it| it.applies_to(kind.0[2]));
    let waited_before = may_rest.then(time_waited_for_cpu).flatten();
    let begun = Instant::now();
    job();
    let took = begun.elapsed();
    let micros = took.as_micros().min(CHARGED_MICROSECONDS_MAX);
    let cost = usize::try_from(micros).unwrap_or(0) * COST_PER_MICROSECOND;
    let waited_after = may_rest.then(time_waited_for_cpu).flatten();
    let mut queued = queued.lock();
    queued.charge(kind, paid, cost);
    let waited_last = std::mem::replace(&mut queued.waited, waited_after);
    if let Some((before, after)) = waited_before.zip(waited_after) {
        let work = took.saturating_sub(after.saturating_sub(before));
        // Also count the wait for a CPU between the previous read and this one. A small read finishes before it can be
        // preempted, so the wait during the read alone wouldn't show that CPUs are scarce.
        let waited = after.saturating_sub(waited_last.unwrap_or(before));
        let rest = rest_after(work, waited, is_flood);
        arrived.wait_while_for(&mut queued, |it| it.has_only_floods(is_flood), rest);
    }
}

/// How long to rest after a read that `waited` for a CPU. If a CPU was free, resting would help nobody. The rest is
/// capped at a multiple of the read's own work, so that a busy neighboring process can't slow lists down much further.
fn rest_after(work: Duration, waited: Duration, is_flood: bool) -> Duration {
    let rest_per_work = if is_flood { 20 } else { 10 };
    (waited * 16).min(work * rest_per_work).min(REST_MAX)
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures_util::future::join_all;

    fn queue_taking(each: Duration) -> ReadQueue {
        ReadQueue::new(
            Worker::paused(Arc::new(move || Box::pin(tokio::time::sleep(each)))),
            Arc::default(),
        )
    }

    /// Queues 20 reads of `each` seconds. Returns how many succeed, and the seconds until all have returned.
    async fn burst(each: u64, deadline: Option<u64>) -> (usize, u64) {
        let (seconds, begun) = (Duration::from_secs, Instant::now());
        let queue = queue_taking(seconds(each));
        let deadline = deadline.map(|it| begun + seconds(it));
        let wait = Wait {
            flow: [0; 3],
            cost: LIST_COST,
            is_flood: false,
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

    #[tokio::test(start_paused = true)]
    async fn more_connections_get_no_larger_share() {
        let (queue, begun) = (queue_taking(Duration::from_secs(1)), Instant::now());
        let flows = (0..50).map(|it| [0, 1, it]).chain([[0, 2, 0]; 5]);
        let ends =
            join_all(flows.map(|it| queue.run_untimed(Instant::now, (it, LIST_COST), false))).await;
        assert!((ends[54].unwrap() - begun).as_secs() <= 11);
    }

    #[test]
    fn thread_rests_only_if_processors_are_scarce_and_only_floods_wait() {
        let millis = Duration::from_millis;
        let rests = [(10, 0), (10, 1), (10, 80), (500, 400)]
            .map(|(work, waited)| rest_after(millis(work), millis(waited), false));
        assert_eq!(rests, [0, 16, 100, 200].map(millis));
        assert_eq!(rest_after(millis(1), millis(80), true), millis(20));
        let mut queued = Queued::default();
        assert!(!queued.has_only_floods(false));
        for (id, rests) in [(1, false), (1, true), (2, false), (2, true)] {
            queued.push((([0, 0, id], LIST_COST), false, Box::new(|| ())));
            assert_eq!(queued.has_only_floods(false), rests);
        }
    }

    #[test]
    fn rest_after_a_flood_lasts_until_another_read_arrives() {
        let mut queued = Queued::default();
        assert!(queued.has_only_floods(true));
        for (id, is_flood) in [(1, true), (2, false)] {
            queued.push((([0, 0, id], PAGE_COST), is_flood, Box::new(|| ())));
            assert_eq!(queued.has_only_floods(true), is_flood);
        }
        while queued.pop().is_some() {}
        assert!(queued.has_only_floods(true));
    }

    const QUIET: Kind = ([0, 0, 99], PAGE_COST);

    /// Runs 1,000 reads of 50 sequential listers. Each costs `cost`.
    fn listers(cost: usize) -> Queued {
        let mut queued = Queued::default();
        for id in 0..50 {
            queued.push((([0, 0, id], PAGE_COST), false, Box::new(|| ())));
        }
        for _ in 0..1000 {
            serve(&mut queued, cost);
        }
        queued
    }

    /// Runs one read, which its client then repeats.
    fn serve(queued: &mut Queued, cost: usize) -> Kind {
        let (paid, (kind, _, job)) = queued.pop().unwrap();
        queued.charge(kind, paid, cost);
        queued.push((kind, false, job));
        kind
    }

    #[tokio::test(start_paused = true)]
    async fn page_overtakes_sequential_listers_even_after_a_long_list() {
        let mut queued = listers(20 * QUANTUM);
        queued.charge((QUIET.0, LIST_COST), LIST_COST, 1000 * QUANTUM);
        queued.push((QUIET, false, Box::new(|| ())));
        assert_eq!(serve(&mut queued, 0), QUIET);
    }

    #[tokio::test(start_paused = true)]
    async fn one_slow_page_delays_the_next_by_only_a_few_passes() {
        let mut queued = listers(4 * QUANTUM);
        queued.charge(QUIET, PAGE_COST, 1000 * QUANTUM);
        queued.push((QUIET, false, Box::new(|| ())));
        assert!((0..150).any(|_| serve(&mut queued, 4 * QUANTUM) == QUIET));
    }

    #[tokio::test(start_paused = true)]
    async fn client_with_two_queued_reads_gets_an_even_share() {
        let mut queued = listers(20 * QUANTUM);
        queued.push((QUIET, false, Box::new(|| ())));
        queued.push((QUIET, false, Box::new(|| ())));
        let turns = (0..5100).filter(|_| serve(&mut queued, 20 * QUANTUM) == QUIET);
        assert!((90..=115).contains(&turns.count()));
    }
}
