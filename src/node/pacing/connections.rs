//! Tells quiet connections from busy ones, and notices when a quiet one is delayed.

use quorate_base::fair_queue::QUANTUM;
use std::collections::BTreeMap;
use std::ops::Range;
use std::time::Duration;
use tokio::time::Instant;

/// A connection is busy if it has more pending writes than this, or if they cost more than one turn.
const QUIET_WRITES_MAX: usize = 4;
/// A flood has no pending writes at times, because a batch answers many at once.
const BUSY_FOR: Duration = Duration::from_secs(1);
const DELAYED_AFTER: Duration = Duration::from_millis(10);
/// Kubernetes' controllers renew their leadership every two seconds.
pub(super) const REMEMBERED_FOR: Duration = Duration::from_secs(3);

#[derive(Default)]
pub(super) struct Connections {
    loads: BTreeMap<u64, Load>,
    swept: Option<Instant>,
    /// The quiet connection that was last delayed, and when.
    delayed: Option<(u64, Instant)>,
}

#[derive(Default)]
struct Load {
    writes: usize,
    cost: usize,
    busy_until: Option<Instant>,
}

impl Load {
    fn is_busy(&mut self, now: Instant) -> bool {
        if self.writes > QUIET_WRITES_MAX || self.cost > QUANTUM {
            self.busy_until = Some(now + BUSY_FOR);
        }
        self.busy_until > Some(now)
    }
}

impl Connections {
    /// Counts a new write. Returns whether its connection is busy.
    pub(super) fn begin(&mut self, id: u64, cost: usize, now: Instant) -> bool {
        if self.swept.is_none_or(|at| now - at > BUSY_FOR) {
            self.swept = Some(now);
            self.loads
                .retain(|_, load| load.writes > 0 || load.is_busy(now));
        }
        let load = self.loads.entry(id).or_default();
        (load.writes, load.cost) = (load.writes + 1, load.cost + cost);
        let is_busy = load.is_busy(now);
        // A client must not be slowed down for its own sake.
        self.delayed.take_if(|delayed| is_busy && delayed.0 == id);
        is_busy
    }

    pub(super) fn end(&mut self, id: u64, cost: usize, span: Range<Instant>) {
        let Some(load) = self.loads.get_mut(&id) else {
            return;
        };
        if !load.is_busy(span.end) && span.end - span.start > DELAYED_AFTER {
            self.delayed = Some((id, span.end));
        }
        (load.writes, load.cost) = (load.writes - 1, load.cost - cost);
    }

    pub(super) fn delayed(&self, now: Instant) -> Option<u64> {
        let (id, at) = self.delayed?;
        (now - at < REMEMBERED_FOR).then_some(id)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SLOW: Duration = Duration::from_millis(100);

    /// Returns whether a client counts as delayed afterward.
    fn write(all: &mut Connections, id: u64, costs: &[usize], now: &mut Instant) -> bool {
        let span = *now..*now + SLOW;
        for cost in costs {
            all.begin(id, *cost, span.start);
        }
        for cost in costs {
            all.end(id, *cost, span.clone());
        }
        *now = span.end;
        all.delayed(*now).is_some()
    }

    #[test]
    fn lone_flood_delays_nobody() {
        let (mut all, mut now) = (Connections::default(), Instant::now());
        write(&mut all, 1, &[100], &mut now);
        for costs in [&[100; 50][..], &[100], &[200_000], &[100; 2]].repeat(10) {
            assert!(!write(&mut all, 1, costs, &mut now));
        }
    }

    #[test]
    fn delayed_client_is_remembered_for_a_while() {
        let (mut all, mut now) = (Connections::default(), Instant::now());
        assert!(write(&mut all, 1, &[100], &mut now));
        assert!(write(&mut all, 2, &[100; 50], &mut now));
        now += REMEMBERED_FOR;
        assert!(!write(&mut all, 2, &[100; 50], &mut now));
        assert_eq!(all.loads.len(), 1);
        now += BUSY_FOR;
        assert!(write(&mut all, 2, &[100], &mut now));
    }
}
