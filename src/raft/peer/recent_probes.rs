//! What the recent probes say about the link to a peer. Only the diagnosis uses this, and no timeout depends on it.

use quorate_proto::peer::LinkCondition;
use std::collections::VecDeque;
use std::time::Duration;
use tokio::time::Instant;

/// There is one probe per second.
const PROBES_KEPT: usize = 30;
/// A link is slow if this many of the kept round trips in a row exceed the heartbeat interval.
const SLOW_IN_A_ROW: usize = 4;
/// TCP resends a lost packet after at least this long.
const SPIKE: Duration = Duration::from_millis(200);
/// A link is also slow if this many of the kept round trips are spikes.
const SPIKES_MIN: usize = 4;
const ERROR_CHARS_MAX: usize = 160;

#[derive(Debug, Default)]
pub(super) struct RecentProbes {
    /// Newest first.
    round_trips: VecDeque<Duration>,
    /// When the link broke, and the latest reason.
    failure: Option<(Instant, String)>,
    /// The bytes from the peer up to the last probe, and whether any arrived since the one before.
    received: (u64, bool),
    port_closed: Option<Instant>,
}

impl RecentProbes {
    pub(super) fn record(&mut self, outcome: Result<Duration, &str>, received: u64, now: Instant) {
        // New bytes count only if the previous probe had already failed. Otherwise they may have arrived before the
        // link broke, and don't show that the peer is still alive.
        self.received = (
            received,
            self.failure.is_some() && received > self.received.0,
        );
        match outcome {
            // The first response after an outage includes the time to connect.
            Ok(_) if self.failure.take().is_some() => {}
            Ok(round_trip) => {
                self.round_trips.truncate(PROBES_KEPT - 1);
                self.round_trips.push_front(round_trip);
            }
            Err(error) => {
                let since = self.failure.as_ref().map_or(now, |(since, _)| *since);
                self.failure = Some((since, error.chars().take(ERROR_CHARS_MAX).collect()));
            }
        }
    }

    pub(super) fn note_port(&mut self, is_closed: bool, now: Instant) -> bool {
        let before = self.port_closed;
        self.port_closed = is_closed.then(|| before.unwrap_or(now));
        is_closed && before.is_none()
    }

    /// The default value means that the link is healthy.
    pub(super) fn condition(&self, heartbeat: Duration, now: Instant) -> LinkCondition {
        let millis = |time: Duration| u64::try_from(time.as_millis()).unwrap_or(u64::MAX);
        let (since, error) = self.failure.clone().unzip();
        LinkCondition {
            has_stopped: false,
            peer: 0,
            reversed_ms: self.port_closed.map(|since| millis(now - since)),
            failing_ms: since.map(|since| millis(now - since)),
            error: error.unwrap_or_default(),
            is_heard: since.is_some() && self.received.1,
            slow_ms: self.slow_round_trip(heartbeat).map_or(0, millis),
            spikes: self.spikes(heartbeat).count() as u64,
        }
    }

    fn spikes(&self, heartbeat: Duration) -> impl Iterator<Item = Duration> {
        self.round_trips
            .iter()
            .copied()
            .filter(move |it| *it > SPIKE.max(heartbeat))
    }

    fn slow_round_trip(&self, heartbeat: Duration) -> Option<Duration> {
        let median = |mut slow: Vec<Duration>, least| {
            slow.sort_unstable();
            (slow.len() >= least).then(|| slow[slow.len() / 2])
        };
        let kept = Vec::from_iter(self.round_trips.iter().copied());
        let mut runs = kept.split(|it| *it <= heartbeat);
        let spikes = self.spikes(heartbeat).collect();
        runs.find_map(|run| median(run.to_vec(), SLOW_IN_A_ROW))
            .or_else(|| median(spikes, SPIKES_MIN))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const HEARTBEAT: Duration = Duration::from_millis(50);

    fn slow_ms(round_trips: &[u64]) -> u64 {
        let (mut history, now) = (RecentProbes::default(), Instant::now());
        for ms in round_trips {
            history.record(Ok(Duration::from_millis(*ms)), 0, now);
        }
        history.condition(HEARTBEAT, now).slow_ms
    }

    #[test]
    fn link_is_slow_after_a_lasting_delay_or_repeated_spikes() {
        assert_eq!(slow_ms(&[1, 1900, 1, 80, 80, 80]), 0);
        assert_eq!(slow_ms(&[80, 80, 80, 80, 1, 1]), 80);
        let lossy = [210, 1, 1].repeat(4);
        assert_eq!(slow_ms(&lossy), 210);
        assert_eq!(slow_ms(&[lossy, vec![1; 20]].concat()), 0);
    }

    #[test]
    fn peer_counts_as_heard_only_if_bytes_arrive_during_the_failure() {
        let (mut history, now) = (RecentProbes::default(), Instant::now());
        let heard = [100, 100, 200].map(|received| {
            history.record(Err("refused"), received, now);
            history.condition(HEARTBEAT, now).is_heard
        });
        assert_eq!(heard, [false, false, true]);
        history.record(Ok(HEARTBEAT), 300, now);
        assert_eq!(history.condition(HEARTBEAT, now), LinkCondition::default());
    }
}
