//! Slows a flood down while it delays a quiet client.
//!
//! A fair queue lets a quiet client go first, but it still waits for the work in flight, and full batches take long.
//! Small batches cost throughput, so they are used only while a quiet client is being delayed, and never for ordinary
//! load ([`flood`]).
//!
//! Each member notices when a write from a quiet connection is slow ([`connections`]), and says so in the batches that it
//! forwards. The leader then limits what a flood can put into one entry ([`entry_limit`]), and returns a part of
//! that limit with its replies.

mod connections;
mod entry_limit;
mod flood;
mod usual_rate;

pub(crate) use connections::Sender;
use connections::{Connections, REMEMBERED_FOR};
use entry_limit::EntryLimit;
use parking_lot::Mutex;
use std::time::Duration;
use tokio::time::Instant;

#[derive(Default)]
pub(crate) struct Pacing(Mutex<State>);

#[derive(Default)]
struct State {
    connections: Connections,
    /// When a follower last reported a delayed client.
    reported: Option<Instant>,
    entries: EntryLimit,
    rest_end: Option<Instant>,
    from_leader: Option<usize>,
}

/// Counts a write toward its connection until it is dropped.
pub(crate) struct PendingWrite<'p> {
    pacing: &'p Pacing,
    connection: u64,
    cost: usize,
    begun: Instant,
    pub(crate) sender: Sender,
    /// The write has neither timed out nor been canceled.
    pub(crate) is_answered: bool,
}

impl Drop for PendingWrite<'_> {
    fn drop(&mut self) {
        let span = self.begun..Instant::now();
        let connections = &mut self.pacing.0.lock().connections;
        if !self.is_answered {
            connections.flood.note_failure(span.end - span.start);
        }
        connections.end(self.connection, self.cost, span);
    }
}

impl Pacing {
    pub(crate) fn begin_write(&self, connection: u64, cost: usize) -> PendingWrite<'_> {
        let begun = Instant::now();
        let sender = self.0.lock().connections.begin(connection, cost, begun);
        PendingWrite {
            pacing: self,
            connection,
            cost,
            begun,
            sender,
            is_answered: false,
        }
    }

    /// Whether a quiet client of this member was delayed recently.
    pub(crate) fn has_delayed_client(&self) -> bool {
        self.0.lock().connections.delayed(Instant::now()).is_some()
    }

    pub(crate) fn report_delayed_client(&self) {
        self.0.lock().reported = Some(Instant::now());
    }

    pub(crate) fn is_needed(&self) -> bool {
        self.has_delayed_client()
            || self
                .0
                .lock()
                .reported
                .is_some_and(|at| at.elapsed() < REMEMBERED_FOR)
    }

    /// Whether to pace this connection. The connection is exempt if it is this member's only delayed client, because
    /// pacing would then slow down the very client that it protects.
    pub(crate) fn applies_to(&self, connection: u64) -> bool {
        let (is_needed, now) = (self.is_needed(), Instant::now());
        let connections = &self.0.lock().connections;
        match connections.delayed(now) {
            Some(_) => connections.has_other_delayed(connection, now),
            None => is_needed,
        }
    }

    /// The maximum cost of a flood's commands in this member's next batch. `None` means no limit.
    pub(crate) fn batch_limit(&self, leads: bool) -> Option<usize> {
        match leads {
            true if self.rest_end(Instant::now()).is_some() => Some(0),
            true => self.is_needed().then(|| self.0.lock().entries.next()),
            false => {
                let state = self.0.lock();
                // A distant follower needs more in flight to get its share.
                Some(state.from_leader?.saturating_mul(state.connections.slack()))
            }
        }
    }

    /// The time until which the leader proposes nothing for a flood, if that is after `now`.
    pub(crate) fn rest_end(&self, now: Instant) -> Option<Instant> {
        self.0.lock().rest_end.filter(|it| *it > now)
    }

    /// Learns from an entry that the leader has applied. Returns the limit for the followers' batches.
    pub(crate) fn measure_entry(&self, busy_cost: usize, took: Duration) -> Option<usize> {
        self.is_needed().then(|| {
            let State {
                entries, rest_end, ..
            } = &mut *self.0.lock();
            if busy_cost > 0 {
                *rest_end = Some(Instant::now() + entries.rest_after(busy_cost, took));
                entries.measure(busy_cost, took);
            }
            entries.for_followers()
        })
    }

    pub(crate) fn set_distance(&self, distance: Duration) {
        self.0.lock().connections.distance = distance;
    }

    pub(crate) fn follow(&self, batch_limit: Option<usize>) {
        self.0.lock().from_leader = batch_limit;
    }
}
