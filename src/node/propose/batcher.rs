//! The task that takes batches from the scheduler, whenever there is room in flight, and sends them to the leader.

use super::batch::Batch;
use super::in_flight::{Flight, InFlight, Path, Slot};
use super::router::Router;
use super::scheduler::{Opening, Scheduler};
use crate::availability::{AvailabilityWatch, Obstacle};
use crate::replica::Replica;
use parking_lot::Mutex;
use quorate_raft::{FORWARDS_MAX, ForwardCall, LeaderHint, LeaderWatch, Links};
use std::collections::VecDeque;
use std::future::pending;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep_until};

/// How often to check the leader's distance, and whether this member has been cut off while batches are in flight.
const LEADER_CHECK: Duration = Duration::from_millis(250);
/// Maximum number of held batches. Beyond it, commands stay in the queue.
const HELD_MAX: usize = 16;
/// Maximum number of bytes in flight between distant members. This allows 270 MB/s at a round trip of 30 ms.
const IN_FLIGHT_BYTES: usize = 8 << 20;

pub(crate) struct Batcher {
    scheduler: Arc<Mutex<Scheduler>>,
    /// Gets a signal after one of this member's commands was queued.
    arrivals: mpsc::Receiver<()>,
    calls: mpsc::Receiver<ForwardCall>,
    replica: Arc<Replica>,
    router: Router,
    leaders: LeaderWatch,
    in_flight: InFlight,
    /// Batches that `reject_clients` has left with commands that can't be rejected. They go out before any new batch,
    /// because lease checkpoints rely on a leader proposing its commands in order.
    held: VecDeque<Batch>,
    path: Path,
    path_checked: Instant,
}

impl Batcher {
    pub(super) fn new(
        scheduler: Arc<Mutex<Scheduler>>,
        arrivals: mpsc::Receiver<()>,
        calls: mpsc::Receiver<ForwardCall>,
        availability: Arc<AvailabilityWatch>,
        links: Links,
    ) -> Self {
        Self {
            scheduler,
            arrivals,
            calls,
            replica: availability.replica.clone(),
            leaders: availability.replica.leader_watch(),
            router: Router::new(availability, links),
            in_flight: InFlight::default(),
            held: VecDeque::new(),
            path: Path::default(),
            path_checked: Instant::now(),
        }
    }

    /// Runs until every [`super::Proposer`] is dropped.
    pub(crate) async fn run(mut self) {
        // Forwarded batches don't count here, because other members could keep this one busy forever.
        while !self.arrivals.is_closed()
            || self.scheduler.lock().own_commands() + self.held.len() > 0
        {
            let now = Instant::now();
            self.observe(now);
            match self.in_flight.slot(&self.path, now) {
                Slot::Free(opening) => match self
                    .held
                    .pop_front()
                    .or_else(|| self.next_batch(opening, now))
                {
                    Some(batch) => self.in_flight.begin(
                        Flight::of(&batch, opening, now),
                        self.router.clone().propose(batch),
                    ),
                    // The urgent writes were dropped because their callers had left. Loop again without waiting,
                    // because the flood may still have a free slot.
                    None if self.path.has_urgent_beside_flood
                        && !self.scheduler.lock().has_urgent_beside_flood() => {}
                    None => self.wait(true, self.replica.pacing.rest_end(now)).await,
                },
                Slot::At(time) => self.wait(false, Some(time)).await,
                Slot::Taken
                    if self.router.rejects_clients(Obstacle::NoSlot)
                        && self.held.len() < HELD_MAX =>
                {
                    self.reject_clients(now).await;
                }
                Slot::Taken => self.wait(false, None).await,
            }
        }
        // Finish the batches in flight, which can hold commands from other members.
        while !self.in_flight.is_idle() {
            self.wait(false, None).await;
            self.in_flight.follow(self.leaders.hint());
        }
    }

    fn observe(&mut self, now: Instant) {
        let (leader, term) = self.leaders.hint_and_term();
        self.path.sends_in_turn =
            matches!(leader, LeaderHint::Other(it, _) if self.router.sends_in_turn(it, term, now));
        self.in_flight.follow(leader);
        if now - self.path_checked >= LEADER_CHECK {
            self.path_checked = now;
            self.path.distance = self.replica.consensus.write_distance();
            self.path.bytes_max = self.replica.memory.budget().buffer(IN_FLIGHT_BYTES);
            self.replica.pacing.set_distance(self.path.distance);
        }
        self.path.busy_limit = self.replica.pacing.batch_limit(self.in_flight.leads());
        self.path.has_urgent_beside_flood = self.scheduler.lock().has_urgent_beside_flood();
        self.path.is_in_doubt = self.router.is_cut_off() || !self.held.is_empty();
    }

    fn next_batch(&mut self, opening: Opening, now: Instant) -> Option<Batch> {
        // Consume the arrival signal, because this batch covers the commands that it announced.
        self.arrivals.try_recv().ok();
        while self.takes_calls()
            && let Ok(call) = self.calls.try_recv()
        {
            self.receive(call);
        }
        self.scheduler.lock().next_batch(opening, now)
    }

    fn takes_calls(&self) -> bool {
        self.scheduler.lock().forwarded_batches() < FORWARDS_MAX
    }

    fn receive(&self, call: ForwardCall) {
        if call.has_delayed_client {
            self.replica.pacing.report_delayed_client();
        }
        self.scheduler.lock().receive(call);
    }

    /// Rejects queued client commands while this member is cut off and can send no batch. Otherwise they would time out
    /// behind batches that are stuck on a dead link.
    async fn reject_clients(&mut self, now: Instant) {
        let Some(mut batch) = self.next_batch(Opening::default(), now) else {
            return self.wait(true, None).await;
        };
        batch.reject_clients();
        if batch.is_awaited() {
            self.held.push_back(batch);
        }
    }

    /// Waits until a batch completes or leadership may have changed. Can also wait for a new write, or for a time.
    async fn wait(&mut self, for_writes: bool, until: Option<Instant>) {
        let is_idle = for_writes && self.in_flight.is_idle();
        // Once `arrivals` is closed, it is always ready. Listening to it while commands are pending would then spin.
        // With nothing pending, listen anyway, so that the closed channel wakes `run` and lets it end.
        let for_own = (is_idle && until.is_none()) || (for_writes && !self.arrivals.is_closed());
        let for_calls = for_writes && self.takes_calls();
        let timer = async {
            match until {
                Some(time) => sleep_until(time).await,
                None => pending().await,
            }
        };
        tokio::select! {
            biased;
            () = self.in_flight.next_completion() => {}
            _ = self.arrivals.recv(), if for_own => {}
            Some(call) = self.calls.recv(), if for_calls => self.receive(call),
            () = timer => {}
            () = self.leaders.changed(LEADER_CHECK), if !is_idle => {}
        }
    }
}
