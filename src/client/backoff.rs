//! How long to pause before the next attempt.
//!
//! A pause is an eighth of the time that the attempts have been failing. Doubling would be simpler, but could make a
//! short outage last twice as long for the caller.

use quorate_base::env::Randomness;
use std::time::Duration;
use tokio::time::Instant;

/// With jitter, the shortest pause averages about 25 ms, which is the pause of etcd's client.
pub(super) const SHORTEST: Duration = Duration::from_millis(32);
pub(super) const LONGEST: Duration = Duration::from_secs(1);
/// Pauses between calls stay short for this long, so that they don't prolong a leader election.
const ELECTION: Duration = Duration::from_secs(2);
const FRACTION: u32 = 8;
/// A failure this long after the last pause belongs to a new outage.
const NEW_OUTAGE: Duration = Duration::from_secs(10);

/// The pauses of one retry loop.
#[derive(Clone, Copy)]
pub struct Backoff {
    shortest: Duration,
    longest: Duration,
    /// How long the pauses stay at `shortest`.
    grace: Duration,
    /// A pause is the time since the first failure, divided by this.
    fraction: u32,
    /// When the first and the latest attempt failed.
    outage: Option<(Instant, Instant)>,
}

/// The pauses between calls that the cluster can't serve.
impl Default for Backoff {
    fn default() -> Self {
        Self::of_calls(LONGEST)
    }
}

impl Backoff {
    pub(super) fn between(shortest: Duration, longest: Duration) -> Self {
        Self {
            shortest,
            longest: longest.max(shortest),
            grace: Duration::ZERO,
            fraction: FRACTION,
            outage: None,
        }
    }

    pub(super) fn of_calls(longest: Duration) -> Self {
        Self {
            grace: ELECTION,
            ..Self::between(SHORTEST, longest)
        }
    }

    /// The pauses of a caller that keeps losing a race against other clients. They do double, because every attempt
    /// slows the others down.
    pub(super) fn of_conflicts() -> Self {
        Self {
            fraction: 1,
            ..Self::between(SHORTEST, LONGEST)
        }
    }

    /// The pause after an attempt that has just failed. Jitter shortens it by up to half.
    pub fn next(&mut self, randomness: &dyn Randomness) -> Duration {
        let now = Instant::now();
        let ongoing = self.outage.filter(|(_, latest)| now - *latest < NEW_OUTAGE);
        let first = ongoing.map_or(now, |(first, _)| first);
        self.outage = Some((first, now));
        let full = (now - first).saturating_sub(self.grace) / self.fraction;
        let full = full.clamp(self.shortest, self.longest);
        let jitter = u32::try_from(randomness.next_u64() % 512).unwrap_or_default();
        full - full * jitter / 1024
    }

    /// Call this after a success.
    pub(super) fn reset(&mut self) {
        self.outage = None;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_base::env::clock::SystemRandomness;
    use std::collections::BTreeSet;
    use tokio::time::sleep;

    #[tokio::test(start_paused = true)]
    async fn pauses_are_short_during_an_election_and_then_grow_with_jitter() {
        let (mut backoff, began) = (Backoff::default(), Instant::now());
        let mut late = BTreeSet::new();
        while began.elapsed() < 60 * LONGEST {
            let (pause, outage) = (backoff.next(&SystemRandomness), began.elapsed());
            assert!(pause >= SHORTEST / 2 && pause <= LONGEST);
            assert!(pause <= SHORTEST || (outage > ELECTION && pause < outage / FRACTION));
            late.extend((outage > 10 * LONGEST).then_some(pause));
            sleep(pause).await;
        }
        assert!(late.len() > 20 && late.iter().all(|it| *it >= LONGEST / 2));
        sleep(NEW_OUTAGE).await;
        assert!(backoff.next(&SystemRandomness) <= SHORTEST);
    }
}
