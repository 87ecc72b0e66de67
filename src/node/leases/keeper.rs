//! What the leader knows of the time of leases, for as long as its term lasts.

use crate::canary::{Canary, planted};
use crate::lease::{Ended, LeaseClock, LeaseTime, Left, Renewal};
use crate::mvcc::{LeaseChange, Store};
use crate::node::NodeMeters;
use crate::types::{Lease, LeaseId, LeaseMark};
use parking_lot::Mutex;
use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::Notify;
use tokio::time::Instant;

/// How often a quorum confirms the leader while there are leases.
const CONFIRM_INTERVAL: Duration = Duration::from_millis(250);
/// A lost quorum that stopped the clock for this long restarts it. This is etcd's election timeout, after which its leader
/// steps down. A shorter outage only pauses the clock, or a flapping quorum would keep abandoned leases alive forever.
const RESTART_AFTER: Duration = Duration::from_secs(1);

/// What a client asks about a lease.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Question {
    Renew(LeaseId),
    /// How much is left.
    Look(LeaseId),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Answer {
    /// There is no such lease.
    Gone,
    /// Its time is over and it is being revoked: ask again.
    Ending,
    Alive(Left),
}

pub(super) struct Keeper {
    /// `None` while this member does not lead.
    term: Mutex<Option<Term>>,
    /// Real time is counted from here.
    origin: Instant,
    /// There is a change for the expiry task to look at.
    changed: Notify,
    meters: Arc<NodeMeters>,
}

/// The leases of one term.
struct Term {
    number: u64,
    clock: LeaseClock,
    time: LeaseTime,
    /// The lease time at which the latest confirmed round began. Only what was due by then is acted on, because a revoke
    /// that is proposed without a quorum could commit when the quorum returns.
    confirmed_until: Duration,
    /// The quorum was seen to be missing since the last confirmation.
    has_lost_quorum: bool,
    election: Duration,
    /// What it listens to.
    store: Arc<Store>,
}

impl Term {
    /// Records that a quorum confirmed a round that began at the lease time `began`.
    fn confirm(&mut self, began: Duration, real: Duration) {
        let stopped = self.time.confirm(real);
        self.confirmed_until = self.confirmed_until.max(began);
        if std::mem::take(&mut self.has_lost_quorum) && stopped >= RESTART_AFTER {
            tracing::info!(
                leases = self.clock.len(),
                ?stopped,
                "quorum is back; restarted lease timers"
            );
            self.clock.restart(self.time.at(real), self.election);
        }
    }

    /// The real time at which the next round must begin; `None` without leases.
    fn next_round(&self) -> Option<Duration> {
        let routine = self.time.confirmed() + CONFIRM_INTERVAL;
        // Anything due earlier only waits for revokes or checkpoints that are under way.
        let due = self.clock.next().filter(|at| *at > self.confirmed_until);
        let next = due.map_or(routine, |at| self.time.real(at).min(routine));
        (!self.clock.is_empty()).then_some(next)
    }
}

impl Drop for Term {
    fn drop(&mut self) {
        self.store.lease_feed().stop_listening();
    }
}

/// This member does not lead, or no longer in the term that was meant.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct NotLeading;

/// Questions as they were received: the term in which, and what is known so far.
pub(super) struct Received {
    pub(super) term: u64,
    /// In lease time.
    at: Duration,
    /// One a question; `None` for one that only looks.
    pub(super) renewals: Vec<Option<Renewal>>,
}

/// What is to be done now.
pub(super) struct Due {
    pub(super) ended: Vec<Ended>,
    pub(super) marks: Vec<LeaseMark>,
    /// When a quorum must next confirm the leader.
    pub(super) next_round: Option<Instant>,
}

impl Keeper {
    pub(super) fn new(meters: Arc<NodeMeters>) -> Self {
        Self {
            term: Mutex::new(None),
            origin: Instant::now(),
            changed: Notify::new(),
            meters,
        }
    }

    fn real(&self) -> Duration {
        self.origin.elapsed()
    }

    /// Starts the clock for a term. `leases` were read from `store` after its feed was listened to.
    pub(super) fn begin_term(
        &self,
        number: u64,
        store: Arc<Store>,
        leases: &[Lease],
        election: Duration,
    ) {
        let mut clock = LeaseClock::default();
        let real = self.real();
        let time = LeaseTime::new(real, CONFIRM_INTERVAL + election);
        for lease in leases {
            clock.inherited(lease, time.at(real), election);
        }
        *self.term.lock() = Some(Term {
            number,
            clock,
            time,
            confirmed_until: Duration::ZERO,
            has_lost_quorum: false,
            election,
            store,
        });
    }

    pub(super) fn end_term(&self) {
        *self.term.lock() = None;
    }

    /// Runs `work` on the leases of the term `number` (or of the present one, if none is given),
    /// after the latest changes of leases have been entered. `work` also gets the lease time.
    fn in_term<T>(
        &self,
        number: Option<u64>,
        work: impl FnOnce(&mut Term, Duration) -> T,
    ) -> Result<T, NotLeading> {
        let mut term = self.term.lock();
        let real = self.real();
        let Some(present) = term.as_mut() else {
            return Err(NotLeading);
        };
        if number.is_some_and(|number| number != present.number) {
            return Err(NotLeading);
        }
        let Some(changes) = present.store.lease_feed().take() else {
            tracing::warn!("too many lease changes at once; restarting lease timers");
            *term = None;
            self.changed.notify_one();
            return Err(NotLeading);
        };
        // No rounds run without leases, so the first lease must not find the time stopped.
        // Planted: the time never stops.
        if present.clock.is_empty() || planted(Canary::LeaseClockIgnoresOutage) {
            present.time.confirm(real);
        }
        let now = present.time.at(real);
        for change in changes {
            match change {
                LeaseChange::Granted(lease) => present.clock.granted(&lease, now),
                LeaseChange::Gone(id) => present.clock.gone(id),
            }
        }
        Ok(work(present, now))
    }

    /// Records renewals. They count once a quorum has confirmed the term, and the marks that they
    /// found were taken back.
    pub(super) fn receive(&self, questions: &[Question]) -> Result<Received, NotLeading> {
        self.in_term(None, |term, now| Received {
            term: term.number,
            at: now,
            renewals: questions
                .iter()
                .map(|question| match question {
                    Question::Renew(id) => Some(term.clock.renew(*id, now)),
                    Question::Look(_) => None,
                })
                .collect(),
        })
    }

    /// The answers, once a quorum has confirmed a round that began after the questions were received.
    pub(super) fn answers(
        &self,
        questions: &[Question],
        received: &Received,
    ) -> Result<Vec<Answer>, NotLeading> {
        let answers = self.in_term(Some(received.term), |term, _| {
            let real = self.real();
            term.confirm(received.at, real);
            let now = term.time.at(real);
            let answer =
                |(question, renewal): (&Question, &Option<Renewal>)| match (question, renewal) {
                    (_, Some(Renewal::Unknown)) => Answer::Gone,
                    (_, Some(Renewal::Ending)) => Answer::Ending,
                    (_, Some(Renewal::Renewed { ttl, mark })) => {
                        if let Some(mark) = mark {
                            term.clock.unmarked(mark);
                        }
                        let (seconds, ttl) = (*ttl, *ttl);
                        Answer::Alive(Left { seconds, ttl })
                    }
                    (Question::Look(id) | Question::Renew(id), None) => {
                        let left = term.clock.left(*id, now);
                        left.map_or(Answer::Gone, Answer::Alive)
                    }
                };
            questions
                .iter()
                .zip(&received.renewals)
                .map(answer)
                .collect::<Vec<_>>()
        })?;
        let renewed = |renewal: &&Option<Renewal>| matches!(renewal, Some(Renewal::Renewed { .. }));
        let renewed = received.renewals.iter().filter(renewed).count();
        self.meters.leases_renewed.add(renewed as u64);
        Ok(answers)
    }

    /// What is to be done in `term`: at most so many revokes and marks.
    pub(super) fn due(
        &self,
        term: u64,
        revokes_max: usize,
        marks_max: usize,
    ) -> Result<Due, NotLeading> {
        self.in_term(Some(term), |term, _| Due {
            ended: term.clock.take_ended(term.confirmed_until, revokes_max),
            marks: term.clock.take_marks(term.confirmed_until, marks_max),
            next_round: term.next_round().map(|at| self.origin + at),
        })
    }

    /// Records that no quorum answers the leader of `term`.
    pub(super) fn lost_quorum(&self, term: u64) {
        // After the term there is no clock to restart.
        self.in_term(Some(term), |term, _| term.has_lost_quorum = true)
            .ok();
    }

    pub(super) fn revoked(&self) {
        self.meters.leases_expired.increment();
    }

    /// A revoke failed: the lease is looked at again after `pause`.
    pub(super) fn not_revoked(&self, term: u64, ended: &Ended, pause: Duration) {
        // After the term there is nothing to try again.
        self.in_term(Some(term), |term, now| {
            term.clock.not_revoked(ended, now + pause, now);
        })
        .ok();
    }

    /// When leases end, as far as this member knows.
    pub(super) fn ends(&self, leases: &[Lease]) -> HashMap<LeaseId, Duration> {
        let ends = self.in_term(None, |term, _| {
            let end = |lease: &Lease| Some((lease.id, term.clock.end(lease.id)?));
            leases.iter().filter_map(end).collect()
        });
        ends.unwrap_or_default()
    }

    /// How many leases there are, as far as this member knows.
    pub(super) fn kept(&self) -> usize {
        self.in_term(None, |term, _| term.clock.len()).unwrap_or(0)
    }

    /// Wakes the expiry task. Called on the applying thread too.
    pub(super) fn wake(&self) {
        self.changed.notify_one();
    }

    /// Returns when the expiry task should look again.
    pub(super) async fn woken(&self) {
        self.changed.notified().await;
    }
}
