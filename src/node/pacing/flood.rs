//! Tells a flood from ordinary load, by the writes that arrive on this member and those that are pending.
//!
//! A flood's callers each wait for a reply and then write again, so pacing only slows them down. Ordinary load, such as
//! Kubernetes' heartbeats, arrives at its own rate, so pacing would make its queue grow without end. So a flood begins only
//! with a long queue, and one of two signs:
//!
//! * Writes arrive much faster than they did while the queue was short, which rules out a stall as the cause.
//! * The queue keeps reaching the same length, which is the number of callers.
//!
//! Pacing stops if the queue keeps growing, or if writes time out in it.

use super::usual_rate::UsualRate;
use std::time::Duration;
use tokio::time::Instant;

const WINDOW: Duration = Duration::from_millis(250);
/// A queue is long from this weight on: about 200 small writes, or four of 200 kB.
const LONG_QUEUE: usize = 768 << 10;
/// A queue that reaches a new record length in this many windows counts as growing without end, unlike a flood's.
///
/// The limit leaves room for the few records that a flood sets while its callers start up on a slow machine.
const RECORDS_MAX: u32 = 12;
/// A queue whose peak equals its record length in this many windows is taken to have a fixed number of callers, and so
/// to be a flood.
const LEVEL_WINDOWS: u32 = 8;
/// A write that fails after this long has probably timed out.
const TIMEOUT_MIN: Duration = Duration::from_millis(500);
/// A surge ends once the queue has been short for this long. Even a flood's queue is briefly short at times, because a
/// batch answers many writes at once.
const ENDS_AFTER: Duration = Duration::from_secs(1);

#[derive(Default)]
pub(super) struct FloodDetector {
    window: Option<Window>,
    /// The longest queue in the last complete window.
    pub(super) peak: usize,
    usual: UsualRate,
    surge: Option<Surge>,
}

struct Window {
    begun: Instant,
    peak: usize,
}

/// A time in which the queue is long.
struct Surge {
    begun: Instant,
    last_long: Instant,
    /// `None` while there is no evidence for or against a flood.
    is_flood: Option<bool>,
    /// Writes have exceeded the member's usual rate.
    is_sudden: bool,
    record: usize,
    records: u32,
    /// The number of windows that have equaled the record.
    level: u32,
}

impl Surge {
    fn follow(&mut self, peak: usize) {
        if peak.abs_diff(self.record) <= self.record / 64 {
            self.level = self.level.saturating_add(1);
        } else if peak > self.record {
            (self.record, self.records, self.level) = (peak, self.records + 1, 0);
        }
        if self.level >= LEVEL_WINDOWS {
            (self.is_flood, self.records) = (Some(true), 0);
        } else if self.records >= RECORDS_MAX {
            self.is_flood = Some(false);
        }
    }

    /// Whether the surge is over. It also ends once most of a flood has left, so that the remaining load is judged
    /// afresh.
    fn has_ended(&self, peak: usize, now: Instant) -> bool {
        now - self.last_long >= ENDS_AFTER
            || (self.is_flood == Some(true) && peak < self.record / 8)
    }
}

impl FloodDetector {
    /// Records a write of weight `new`. `pending` is the weight of all pending writes. Returns how long a flood has
    /// lasted, if there is one.
    ///
    /// `slack` multiplies `LONG_QUEUE`, because more writes are pending when members are far apart.
    pub(super) fn observe(
        &mut self,
        new: usize,
        pending: usize,
        slack: usize,
        now: Instant,
    ) -> Option<Duration> {
        if let Some(ended) = self.window.take_if(|it| now - it.begun >= WINDOW) {
            self.learn(&ended, now);
        }
        let window = self.window.get_or_insert(Window {
            begun: now,
            peak: 0,
        });
        window.peak = window.peak.max(pending);
        self.usual.add(new);
        if pending >= LONG_QUEUE * slack {
            let first = Surge {
                begun: now,
                last_long: now,
                is_flood: None,
                is_sudden: false,
                record: 0,
                records: 0,
                level: 0,
            };
            let surge = self.surge.get_or_insert(first);
            surge.last_long = now;
            surge.is_sudden |= self.usual.is_exceeded();
            surge.is_flood = surge.is_flood.or(self.usual.is_exceeded().then_some(true));
        }
        let flood = self.surge.as_ref().filter(|it| it.is_flood == Some(true))?;
        Some(now - flood.begun)
    }

    /// Records a failed write. A timeout rules out a flood.
    ///
    /// When writes time out, even the queue of ordinary load stops growing. Its steady length would otherwise be
    /// mistaken for a flood.
    pub(super) fn note_failure(&mut self, waited: Duration) {
        if let Some(surge) = self.surge.as_mut().filter(|_| waited >= TIMEOUT_MIN) {
            (surge.is_flood, surge.level) = (Some(false), 0);
        }
    }

    fn learn(&mut self, ended: &Window, now: Instant) {
        self.peak = ended.peak;
        self.surge.take_if(|it| it.has_ended(ended.peak, now));
        if let Some(surge) = &mut self.surge {
            surge.follow(ended.peak);
        }
        self.usual
            .end_period(now - ended.begun, self.is_queue_long());
    }

    /// Whether there is a flood that has exceeded the member's usual rate.
    ///
    /// Only then can a connection that keeps its usual rate be ruled out as the source. Otherwise the flood may come
    /// from a connection that was already writing as fast as it could.
    pub(super) fn is_sudden_flood(&self) -> bool {
        self.surge
            .as_ref()
            .is_some_and(|it| it.is_sudden && it.is_flood == Some(true))
    }

    pub(super) fn is_queue_long(&self) -> bool {
        self.surge.is_some()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::ops::Range;

    const STEP: Duration = Duration::from_millis(10);
    const TIMED_OUT_BEYOND: usize = 30_000;
    const WRITE: usize = 4 << 10;

    /// Runs for two minutes. In each step, the member serves 100 writes, half as many while it paces them, and none
    /// during `stall`. `arrivals` gets the step and the number of pending writes. Returns for how many steps the writes
    /// were paced, and how many are left.
    fn run(stall: Range<u32>, arrivals: impl Fn(u32, usize) -> usize) -> (u32, usize) {
        let (mut detector, start) = (FloodDetector::default(), Instant::now());
        let (mut pending, mut paced) = (0, 0);
        for step in 0..12_000 {
            let new = arrivals(step, pending);
            pending += new;
            let is_paced = detector
                .observe(new * WRITE, pending * WRITE, 1, start + STEP * step)
                .is_some();
            paced += u32::from(is_paced);
            if pending > TIMED_OUT_BEYOND {
                pending = TIMED_OUT_BEYOND;
                detector.note_failure(TIMEOUT_MIN);
            }
            if !stall.contains(&step) {
                pending = pending.saturating_sub(if is_paced { 50 } else { 100 });
            }
        }
        (paced, pending)
    }

    #[test]
    fn steady_load_is_never_paced_even_after_a_stall() {
        for rate in [10, 55, 90] {
            for steps in [0, 10, 100, 2000] {
                assert_eq!(run(2000..2000 + steps, |_, _| rate), (0, 0));
            }
        }
        let failover = run(2000..2100, |step, _| if step < 2000 { 60 } else { 90 });
        assert_eq!(failover, (0, 0));
    }

    #[test]
    fn steady_load_that_begins_with_a_stall_is_soon_let_through() {
        for rate in [55, 70, 90] {
            let (paced, left) = run(0..100, |_, _| rate);
            assert!(paced <= 325 && left == 0, "{rate}: {paced}, {left}");
        }
    }

    #[test]
    fn more_callers_on_a_saturated_member_are_a_flood() {
        let (paced, _) = run(
            0..0,
            |step, pending| if step < 6000 { 150 } else { 1700 } - pending,
        );
        assert!((5700..6000).contains(&paced), "{paced}");
    }

    #[test]
    fn callers_that_wait_for_their_replies_are_paced_even_if_they_start_slowly() {
        let (paced, _) = run(0..0, |step, pending| match step.checked_sub(2000) {
            Some(since) => (10 * since as usize).min(1700) - pending,
            None => 5,
        });
        assert!(paced > 9950, "{paced}");
    }
}
