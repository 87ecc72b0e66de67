//! The leader's in-memory lease timers, which last for one term.

use crate::NodeMeters;
use parking_lot::Mutex;
use quorate_base::canary::{Canary, planted};
use quorate_base::types::{Lease, LeaseId, LeaseMark};
use quorate_store::lease::{Ended, LeaseClock, LeaseTime, Left, Renewal};
use quorate_store::mvcc::{LeaseChange, Store};
use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::SeqCst};
use std::time::Duration;
use tokio::sync::Notify;
use tokio::time::Instant;

/// How often a quorum confirms the leader while there are leases.
const CONFIRM_INTERVAL: Duration = Duration::from_millis(250);
/// Heartbeats that are older than this can't stand in for a quorum round.
const HEARTBEAT_AGE_MAX: Duration = Duration::from_millis(100);
/// If a loss of quorum stops the lease clock for at least this long, all lease timers restart. This is etcd's election
/// timeout, after which its leader steps down. A shorter outage only pauses the timers, because otherwise a flapping
/// quorum would keep abandoned leases alive forever.
const RESTART_AFTER: Duration = Duration::from_secs(1);

/// What a client asks about a lease.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Question {
    Renew(LeaseId),
    /// Asks for the remaining TTL.
    TimeLeft(LeaseId),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum LeaseStatus {
    /// There is no such lease.
    Gone,
    /// The lease has expired and is being revoked, or the answer depends on unapplied entries. The caller must ask again.
    Ending,
    Alive(Left),
}

pub(super) struct Keeper {
    /// `None` while this member does not lead.
    term: Mutex<Option<Term>>,
    /// The newest term in which the clock was started.
    begun: AtomicU64,
    /// The instant from which real time is measured.
    epoch: Instant,
    /// Wakes the expiry task.
    changed: Notify,
    meters: Arc<NodeMeters>,
}

/// The leases of one term.
struct Term {
    number: u64,
    clock: LeaseClock,
    time: LeaseTime,
    /// The lease time at which the latest confirmed round began. Only leases that expired by then are revoked or
    /// checkpointed, because a revoke that is proposed without a quorum could commit when the quorum returns.
    confirmed_until: Duration,
    /// Whether the quorum was lost at some point since the last confirmation.
    has_lost_quorum: bool,
    election: Duration,
    /// The store whose lease feed this term subscribes to.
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
        // Work that was due before the last confirmed round needs no new round. It is only waiting for revokes or
        // checkpoints in flight.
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

/// This member is not the leader, or no longer in the expected term.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct NotLeading;

/// Questions that the leader has recorded, but that no quorum has confirmed yet.
pub(super) struct Received {
    pub(super) term: u64,
    /// When they were recorded, in lease time.
    at: Duration,
    /// One for each question, `None` for those that are not renewals.
    pub(super) renewals: Vec<Option<Renewal>>,
}

/// The work that is due now.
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
            begun: AtomicU64::new(0),
            epoch: Instant::now(),
            changed: Notify::new(),
            meters,
        }
    }

    fn real(&self) -> Duration {
        self.epoch.elapsed()
    }

    /// Starts the clock for a term. The caller must subscribe to the lease feed of `store` before it reads `leases`.
    pub(super) fn begin_term(
        &self,
        number: u64,
        store: Arc<Store>,
        leases: &[Lease],
        election: Duration,
    ) {
        self.begun.fetch_max(number, SeqCst);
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

    pub(super) fn has_begun(&self, term: u64) -> bool {
        self.begun.load(SeqCst) >= term
    }

    pub(super) fn count_renewals(&self, answers: &[LeaseStatus]) {
        let renewed = answers
            .iter()
            .filter(|it| matches!(it, LeaseStatus::Alive(_)));
        self.meters.leases_renewed.add(renewed.count() as u64);
    }

    pub(super) fn end_term(&self) {
        *self.term.lock() = None;
    }

    /// Applies pending lease changes, then runs `work` with the term's leases and the lease time. Fails unless the
    /// current term is `number`, if one is given.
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
        // Quorum rounds don't run while there are no leases. Advance the lease time here instead, so that it isn't
        // stopped when the first lease is granted. Planted bug: the lease time never stops.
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

    /// Records renewals. They may be acknowledged only after their checkpoints have been cleared in the log, and a
    /// quorum has confirmed the term.
    pub(super) fn receive(&self, questions: &[Question]) -> Result<Received, NotLeading> {
        self.in_term(None, |term, now| Received {
            term: term.number,
            at: now,
            renewals: questions
                .iter()
                .map(|question| match question {
                    Question::Renew(id) => Some(term.clock.renew(*id, now)),
                    Question::TimeLeft(_) => None,
                })
                .collect(),
        })
    }

    /// Builds the answers. Call this only after a quorum has confirmed the term since the questions were asked.
    ///
    /// `is_fresh` means that every member of that quorum confirmed the term after `receive`. That isn't so if an asking
    /// follower's own request counted as a confirmation. The lease time advances only if `is_fresh` is set.
    pub(super) fn answers(
        &self,
        questions: &[Question],
        received: &Received,
        is_fresh: bool,
    ) -> Result<Vec<LeaseStatus>, NotLeading> {
        debug_assert_eq!(
            questions.len(),
            received.renewals.len(),
            "`received` must belong to these questions"
        );
        let answers = self.in_term(Some(received.term), |term, _| {
            let real = self.real();
            if is_fresh {
                term.confirm(received.at, real);
            }
            let now = term.time.at(real);
            let answer =
                |(question, renewal): (&Question, &Option<Renewal>)| match (question, renewal) {
                    // The lease has appeared since the renewal arrived, so the caller must ask again. A follower can
                    // acknowledge a grant before this member has applied it.
                    (Question::Renew(id), Some(Renewal::Unknown))
                        if term.clock.end(*id).is_some() =>
                    {
                        LeaseStatus::Ending
                    }
                    (_, Some(Renewal::Unknown)) => LeaseStatus::Gone,
                    (_, Some(Renewal::Ending)) => LeaseStatus::Ending,
                    (_, Some(Renewal::Renewed { ttl, mark })) => {
                        if let Some(mark) = mark {
                            term.clock.unmarked(mark);
                        }
                        let (seconds, ttl) = (*ttl, *ttl);
                        LeaseStatus::Alive(Left { seconds, ttl })
                    }
                    (Question::TimeLeft(id) | Question::Renew(id), None) => {
                        let left = term.clock.left(*id, now);
                        left.map_or(LeaseStatus::Gone, LeaseStatus::Alive)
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

    /// Like [`Self::answers`], but for use while committed entries are still unapplied. Only successful renewals are
    /// answered, because any other answer depends on those entries. The lease time stays stopped, because other
    /// renewals may be held up.
    pub(super) fn early_answers(&self, received: &Received) -> Vec<LeaseStatus> {
        let answer = |renewal: &Option<Renewal>| match *renewal {
            Some(Renewal::Renewed { ttl, mark: None }) => {
                self.meters.leases_renewed.increment();
                LeaseStatus::Alive(Left { seconds: ttl, ttl })
            }
            _ => LeaseStatus::Ending,
        };
        received.renewals.iter().map(answer).collect()
    }

    /// Takes the work that is due in `term`: at most `revokes_max` leases to revoke and `marks_max` leases to
    /// checkpoint.
    pub(super) fn due(
        &self,
        term: u64,
        revokes_max: usize,
        marks_max: usize,
    ) -> Result<Due, NotLeading> {
        self.in_term(Some(term), |term, _| Due {
            ended: term.clock.take_ended(term.confirmed_until, revokes_max),
            marks: term.clock.take_marks(term.confirmed_until, marks_max),
            next_round: term.next_round().map(|at| self.epoch + at),
        })
    }

    /// Counts the heartbeats that were sent at `sent`, and that a quorum has answered, as a round. Returns false if
    /// they are too old, or if a lease has just expired.
    pub(super) fn confirm_by_heartbeats(&self, term: u64, sent: Instant) -> bool {
        let confirmed = self.in_term(Some(term), |term, now| {
            let began = term.time.at(sent - self.epoch);
            let next = term.clock.next().filter(|at| *at > term.confirmed_until);
            let suffices = sent.elapsed() <= HEARTBEAT_AGE_MAX && next.is_none_or(|at| at > now);
            if suffices {
                term.confirm(began, self.real());
            }
            suffices
        });
        confirmed.unwrap_or(false)
    }

    /// Records that no quorum answers the leader of `term`.
    pub(super) fn lost_quorum(&self, term: u64) {
        // This fails if the term has ended, in which case there are no timers to restart.
        self.in_term(Some(term), |term, _| term.has_lost_quorum = true)
            .ok();
    }

    pub(super) fn revoked(&self) {
        self.meters.leases_expired.increment();
    }

    /// Schedules another attempt to revoke the lease after `pause`.
    pub(super) fn not_revoked(&self, term: u64, ended: &Ended, pause: Duration) {
        // This fails if the term has ended, in which case there is nothing to retry.
        self.in_term(Some(term), |term, now| {
            term.clock.not_revoked(ended, now + pause, now);
        })
        .ok();
    }

    /// The expiry times of `leases`. Empty unless this member is the leader.
    pub(super) fn ends(&self, leases: &[Lease]) -> HashMap<LeaseId, Duration> {
        let ends = self.in_term(None, |term, _| {
            let end = |lease: &Lease| Some((lease.id, term.clock.end(lease.id)?));
            leases.iter().filter_map(end).collect()
        });
        ends.unwrap_or_default()
    }

    /// The number of leases on the leader, and 0 on other members.
    pub(super) fn kept(&self) -> usize {
        self.in_term(None, |term, _| term.clock.len()).unwrap_or(0)
    }

    /// Wakes the expiry task. The apply thread calls this too.
    pub(super) fn wake(&self) {
        self.changed.notify_one();
    }

    /// Waits until the expiry task has new work to check.
    pub(super) async fn woken(&self) {
        self.changed.notified().await;
    }
}
