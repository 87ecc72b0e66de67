//! The timeouts for a peer, derived from `--election-timeout` and the measured round trip.

use quorate_base::canary::{Canary, planted};
use std::time::Duration;

/// An election timeout covers this many round trips. One heartbeat is in flight at a time, so the newest response can
/// be two round trips old. The rest is a margin.
const ROUND_TRIPS: u32 = 4;
/// The upper limit when the election timeout is extended for a slow link.
pub(crate) const STRETCH_MAX: Duration = Duration::from_secs(5);

#[derive(Clone, Copy, Debug)]
pub struct LinkTimes {
    election: Duration,
    /// How long a call waits for a connection.
    pub connect_timeout: Duration,
    /// A connection in use that has received nothing for this long sends a ping.
    pub keep_alive_interval: Duration,
}

impl LinkTimes {
    /// HTTP/2's timeout for a ping response. It only serves to free resources, and must cover a full flow-control
    /// window on a slow link. The caller's [watchdog](super::watchdog) detects a dead link much sooner.
    pub const PING_TIMEOUT: Duration = Duration::from_secs(180);

    pub fn from_election_timeout(election: Duration) -> Self {
        Self {
            election,
            connect_timeout: election * 2,
            keep_alive_interval: (election * 2).max(Duration::from_millis(500)),
        }
    }

    /// Tolerates half a minute of silence.
    pub(super) fn patient(self) -> Self {
        Self {
            election: self.election.max(2 * STRETCH_MAX),
            ..self
        }
    }

    /// The election timeout, extended for a peer with this round trip.
    pub(crate) fn election_timeout(&self, round_trip: Duration) -> Duration {
        // Planted bug: timeouts are fixed.
        if planted(Canary::SlowIsDead) {
            return self.election;
        }
        let stretched = round_trip.saturating_mul(ROUND_TRIPS);
        stretched.min(STRETCH_MAX).max(self.election)
    }

    /// How long a connection can receive nothing before it is considered suspect, and before it is considered dead.
    pub(super) fn silence_limits(&self, round_trip: Duration) -> (Duration, Duration) {
        let timeout = self.election_timeout(round_trip);
        let dead = (timeout * 3).max(Duration::from_secs(1));
        let ping = self.keep_alive_interval;
        (ping + timeout, ping + dead)
    }
}
