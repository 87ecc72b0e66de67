//! The worker's end of the command queue: forms batches and sends them to the leader.

use super::batch::Batch;
use super::in_flight::InFlight;
use super::intake::Intake;
use super::router::Router;
use crate::availability::AvailabilityWatch;
use quorate_raft::{LeaderWatch, Links};
use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

/// How often to poll for a new leader. A member whose disk hangs gets no notification of one.
const LEADER_CHECK: Duration = Duration::from_millis(250);
/// Maximum number of held batches. Beyond it, commands stay in the queue.
const HELD_MAX: usize = 16;

pub(crate) struct Batcher {
    intake: Intake,
    router: Router,
    leaders: LeaderWatch,
    in_flight: InFlight,
    /// What is left of batches whose clients were rejected. These wait their turn, because lease checkpoints rely on a leader
    /// proposing its commands in order.
    held: VecDeque<Batch>,
    was_last_large: bool,
}

impl Batcher {
    pub(super) fn new(intake: Intake, availability: Arc<AvailabilityWatch>, links: Links) -> Self {
        Self {
            intake,
            leaders: availability.replica.leader_watch(),
            router: Router::new(availability, links),
            in_flight: InFlight::default(),
            held: VecDeque::new(),
            was_last_large: false,
        }
    }

    /// Runs until every [`super::Proposer`] is dropped.
    pub(crate) async fn run(mut self) {
        loop {
            self.in_flight.follow(self.leaders.hint());
            if !self.in_flight.has_free_slot() {
                self.wait_for_slot().await;
                continue;
            }
            let next = match self.held.pop_front() {
                None => self.intake.next(self.in_flight.leads()).await,
                held => held,
            };
            let Some(batch) = next else {
                break;
            };
            self.was_last_large = batch.is_large();
            // The wait for a batch can be long, so the leader may have changed.
            self.in_flight.follow(self.leaders.hint());
            self.in_flight.begin(self.router.clone().propose(batch));
        }
        // Finish the batches in flight, which can hold commands from other members.
        while !self.in_flight.is_idle() {
            self.wait_for_event().await;
            self.in_flight.follow(self.leaders.hint());
        }
    }

    /// Like [`Self::wait_for_event`], but small commands needn't wait behind the large batches that are in flight.
    async fn let_small_ones_pass(&mut self) {
        tokio::select! {
            // A member that has just become the leader must propose its commands in order.
            biased;
            () = self.in_flight.next_completion() => {}
            () = self.leaders.changed(LEADER_CHECK) => {}
            Some(batch) = self.intake.next_small() => self.in_flight.overtake(self.router.clone().propose(batch)),
        }
    }

    /// Like [`Self::wait_for_event`], but a member that is cut off keeps rejecting the commands in its queue. Otherwise they
    /// would time out behind batches that are stuck on a dead link.
    async fn wait_for_slot(&mut self) {
        if self.was_last_large
            && self.in_flight.can_overtake()
            && self.held.is_empty()
            && !self.router.is_cut_off()
        {
            return self.let_small_ones_pass().await;
        }
        if !self.router.is_cut_off() || self.held.len() >= HELD_MAX {
            return self.wait_for_event().await;
        }
        tokio::select! {
            () = self.in_flight.next_completion() => {}
            () = self.leaders.changed(LEADER_CHECK) => {}
            Some(mut batch) = self.intake.next(false) => {
                if self.router.is_cut_off() {
                    batch.reject_clients();
                }
                if batch.is_awaited() {
                    self.held.push_back(batch);
                }
            }
        }
    }

    /// Waits until a batch completes or leadership may have changed.
    async fn wait_for_event(&mut self) {
        tokio::select! {
            () = self.in_flight.next_completion() => {}
            () = self.leaders.changed(LEADER_CHECK) => {}
        }
    }
}
