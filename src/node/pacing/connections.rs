//! Tells quiet connections from busy ones, and notices when a quiet one is delayed.

use super::flood::FloodDetector;
use super::usual_rate::UsualRate;
use quorate_base::fair_queue::QUANTUM;
use std::collections::BTreeMap;
use std::ops::Range;
use std::time::Duration;
use tokio::time::Instant;

/// The minimum weight of a write, because a shorter one takes about as much work as one of this size.
const WEIGHT_MIN: usize = 4 << 10;
/// A connection is quiet if it has at most this many pending writes, and together they fit into one scheduler turn. It
/// is also quiet if its writes weigh less than half of the average connection's, so that a short stall doesn't make it
/// part of a flood.
const QUIET_WRITES_MAX: usize = 4;
/// A connection is also quiet once this many small writes have arrived `SPACED_BY` apart. A flood's writes come in
/// bursts.
const SPACED_WRITES: u32 = 8;
const SPACED_BY: Duration = Duration::from_millis(5);
/// A flood uses all of its connections within this time, so a connection that starts later isn't part of it.
const FLOOD_STARTS_WITHIN: Duration = Duration::from_millis(500);
/// How long a connection stays marked as busy. Even a flood sometimes has no pending writes, because a batch answers
/// many at once.
const BUSY_FOR: Duration = Duration::from_secs(1);
/// The same load keeps more writes pending over a longer distance. So the threshold for a long queue doubles at this
/// many milliseconds of distance, triples at twice as many, and so on.
const NEAR_MILLIS: u128 = 20;
/// A write is delayed if it takes this long, beyond its time on the network.
const DELAYED_AFTER: Duration = Duration::from_millis(10);
/// How long a delayed connection is remembered. It must exceed the two seconds between the leadership renewals of
/// Kubernetes' controllers.
pub(super) const REMEMBERED_FOR: Duration = Duration::from_secs(3);

/// The kind of connection that a write comes from.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Sender {
    Quiet,
    /// It has many writes pending, but they are ordinary load.
    Busy,
    Flood,
}

#[derive(Default)]
pub(super) struct Connections {
    loads: BTreeMap<u64, Load>,
    swept: Option<Instant>,
    /// The weight of all pending writes.
    weight: usize,
    pub(super) flood: FloodDetector,
    /// How long a write travels on the network.
    pub(super) distance: Duration,
    /// The last two quiet connections that were delayed, and when, the latest first.
    ///
    /// One isn't enough. A client that floods the member with lists can also send a few slow writes, and those must not
    /// hide another client's delay.
    delayed: [Option<(u64, Instant)>; 2],
    /// The connection that last began to write in the middle of a flood. It counts as delayed at once, because its
    /// writes could pile up and make it look busy before the first one has ended.
    latecomer: Option<(u64, Instant)>,
    /// Until this time, a flood is known to come from connections that exceed their usual rates.
    explained_until: Option<Instant>,
}

#[derive(Default)]
struct Load {
    writes: usize,
    weight: usize,
    busy_until: Option<Instant>,
    last_write: Option<Instant>,
    /// Rises with each well-spaced write, and falls with any other.
    spaced: u32,
    usual: UsualRate,
    /// Whether the connection keeps its usual rate while other connections flood the member. It then counts as quiet,
    /// however high that rate is.
    is_bystander: bool,
}

impl Load {
    fn add(&mut self, weight: usize, now: Instant) {
        (self.writes, self.weight) = (self.writes + 1, self.weight + weight);
        self.usual.add(weight);
        let is_spaced = self
            .last_write
            .replace(now)
            .is_none_or(|it| now - it >= SPACED_BY);
        self.spaced = match is_spaced && weight == WEIGHT_MIN {
            true => (self.spaced + 1).min(2 * SPACED_WRITES),
            false => self
                .spaced
                .saturating_sub(u32::try_from(weight / WEIGHT_MIN).unwrap_or(u32::MAX)),
        };
    }

    fn note_weight(&mut self, busy_weight: usize, now: Instant) {
        if self.spaced >= SPACED_WRITES || self.is_bystander {
            self.busy_until = None;
        } else if (self.writes > QUIET_WRITES_MAX || self.weight > QUANTUM)
            && self.weight >= busy_weight
        {
            self.busy_until = Some(now + BUSY_FOR);
        }
    }

    fn is_busy(&self, now: Instant) -> bool {
        self.busy_until > Some(now)
    }
}

impl Connections {
    /// How many times more writes than usual are in flight, because of the distance.
    pub(super) fn slack(&self) -> usize {
        1 + usize::try_from(self.distance.as_millis() / NEAR_MILLIS).unwrap_or(0)
    }

    /// The weight above which a connection can count as busy.
    fn busy_weight(&self) -> usize {
        self.weight.max(self.flood.peak) / (2 * self.loads.len().max(1))
    }

    /// Counts a new write.
    pub(super) fn begin(&mut self, id: u64, cost: usize, now: Instant) -> Sender {
        if self.swept.is_none_or(|at| now - at > BUSY_FOR) {
            let period = now - self.swept.replace(now).unwrap_or(now);
            // Keep idle connections longer while the queue is long. A connection's usual rate is learned only while the
            // queue is short, so a forgotten rate couldn't be learned again.
            let is_queue_long = self.flood.is_queue_long();
            let kept_for = if is_queue_long {
                REMEMBERED_FOR
            } else {
                BUSY_FOR
            };
            self.loads.retain(|_, load| {
                load.usual.end_period(period, is_queue_long);
                load.writes > 0
                    || load.is_busy(now)
                    || load.last_write.is_some_and(|it| now - it < kept_for)
            });
        }
        let weight = cost.max(WEIGHT_MIN);
        self.weight += weight;
        let flood_age = self.flood.observe(weight, self.weight, self.slack(), now);
        let busy_weight = self.busy_weight();
        let load = self.loads.entry(id).or_default();
        if load.last_write.is_none() && weight <= QUANTUM && flood_age > Some(FLOOD_STARTS_WITHIN) {
            self.latecomer = Some((id, now));
        }
        load.add(weight, now);
        load.is_bystander = self.explained_until > Some(now) && !load.usual.is_exceeded();
        load.note_weight(busy_weight, now);
        let is_busy = load.is_busy(now);
        if is_busy && self.flood.is_sudden_flood() && load.usual.is_exceeded() {
            self.explained_until = Some(now + BUSY_FOR);
            // Forget its usual rate. Pacing could slow it to that rate, and it would then be mistaken for a bystander.
            load.usual = UsualRate::default();
        }
        // A busy connection no longer counts as delayed, because a client must not be slowed down to protect itself.
        for delayed in &mut self.delayed {
            delayed.take_if(|it| is_busy && it.0 == id);
        }
        match (is_busy, flood_age) {
            (false, _) => Sender::Quiet,
            (true, None) => Sender::Busy,
            (true, Some(_)) => Sender::Flood,
        }
    }

    pub(super) fn end(&mut self, id: u64, cost: usize, span: Range<Instant>) {
        let (weight, busy_weight) = (cost.max(WEIGHT_MIN), self.busy_weight());
        let Some(load) = self.loads.get_mut(&id) else {
            return;
        };
        load.note_weight(busy_weight, span.end);
        if !load.is_busy(span.end) && span.end - span.start > DELAYED_AFTER + self.distance {
            let other = self.delayed.into_iter().flatten().find(|it| it.0 != id);
            self.delayed = [Some((id, span.end)), other];
        }
        (load.writes, load.weight) = (load.writes - 1, load.weight - weight);
        self.weight -= weight;
    }

    /// A quiet connection that was delayed recently.
    pub(super) fn delayed(&self, now: Instant) -> Option<u64> {
        self.all_delayed(now).next()
    }

    /// Whether a connection other than `id` was delayed recently.
    pub(super) fn has_other_delayed(&self, id: u64, now: Instant) -> bool {
        self.all_delayed(now).any(|it| it != id)
    }

    fn all_delayed(&self, now: Instant) -> impl Iterator<Item = u64> {
        let all = self.delayed.into_iter().flatten().chain(self.latecomer);
        all.filter_map(move |(id, at)| (now - at < REMEMBERED_FOR).then_some(id))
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
    fn own_slow_writes_do_not_hide_the_delay_of_another_connection() {
        let (mut all, mut now) = (Connections::default(), Instant::now());
        write(&mut all, 1, &[100], &mut now);
        assert!(!all.has_other_delayed(1, now));
        write(&mut all, 2, &[100], &mut now);
        for _ in 0..20 {
            write(&mut all, 1, &[100], &mut now);
            assert!(all.has_other_delayed(1, now));
        }
        now += REMEMBERED_FOR;
        write(&mut all, 1, &[100], &mut now);
        assert!(!all.has_other_delayed(1, now));
    }

    #[test]
    fn time_on_the_network_is_no_delay() {
        let mut all = Connections {
            distance: SLOW,
            ..Connections::default()
        };
        assert!(!write(&mut all, 1, &[100], &mut Instant::now()));
    }

    #[test]
    fn heartbeats_are_not_part_of_a_flood_beside_them() {
        let (mut all, now) = (Connections::default(), Instant::now());
        for _ in 0..2000 {
            all.begin(1, 300, now);
        }
        assert_eq!(all.begin(1, 300, now), Sender::Flood);
        assert!((0..100).all(|_| all.begin(2, 900, now) == Sender::Quiet));
    }

    #[test]
    fn connection_that_keeps_its_usual_rate_is_never_part_of_a_flood() {
        let (mut all, mut now) = (Connections::default(), Instant::now());
        for _ in 0..100 {
            write(&mut all, 1, &[900; 150], &mut now);
            write(&mut all, 2, &[900; 10], &mut now);
        }
        // The second connection begins a flood, whose callers keep 300 writes pending.
        for _ in 0..300 {
            all.begin(2, 20_000, now);
        }
        for _ in 0..15 {
            write(&mut all, 2, &[20_000; 100], &mut now);
        }
        for _ in 0..20 {
            // Pacing has slowed the flood (connection 2) to less than its former rate. A stall piles up the steady
            // writes of connection 1.
            assert!((0..5).all(|_| all.begin(2, 900, now) == Sender::Flood));
            assert!((0..600).all(|_| all.begin(1, 900, now) == Sender::Quiet));
            for _ in 0..600 {
                all.end(1, 900, now..now + SLOW);
            }
            now += 8 * SLOW;
            assert_eq!(all.delayed(now), Some(1));
        }
    }

    #[test]
    fn quiet_client_recovers_after_its_writes_have_piled_up_in_a_wide_flood() {
        let (mut all, mut now) = (Connections::default(), Instant::now());
        for call in 0..5000 {
            all.begin(10 + call % 200, 300, now);
        }
        assert_eq!(all.delayed(now), None);
        now += 6 * SLOW;
        assert_eq!([(); 25].map(|()| all.begin(1, 300, now))[24], Sender::Flood);
        assert_eq!(all.delayed(now), Some(1));
        let spaced = Vec::from_iter(
            (1..=SPACED_WRITES).map(|it| all.begin(1, 300, now + 4 * SPACED_BY * it)),
        );
        assert_eq!(spaced.last(), Some(&Sender::Quiet));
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
