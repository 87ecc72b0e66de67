//! How long a renewal waits for the leader. Its client must move on to another member while the lease lasts, even if this one
//! doesn't count as cut off: its links may keep failing and returning, or its election timeout may be long.

use std::time::Duration;
use tokio::time::Instant;

/// A renewal rarely writes anything, so one that takes this long has probably met a broken link.
const FULL: Duration = Duration::from_secs(3);
/// A rejected client can pick this member again, and a lease of 10 s doesn't last for two full waits.
const BRIEF: Duration = Duration::from_millis(500);
/// How often a waiting renewal checks whether its limit still fits.
const REVIEW_INTERVAL: Duration = Duration::from_millis(250);

#[derive(Clone, Copy)]
pub(super) struct Situation {
    /// `--election-timeout`.
    pub(super) configured: Duration,
    /// How long an election can take with the current links and disks.
    pub(super) election: Duration,
    pub(super) is_leader: bool,
}

impl Situation {
    /// A long election timeout makes a follower slow to notice a broken link, but it makes no lease longer.
    fn notices_late(self) -> bool {
        self.configured * 3 > FULL && !self.is_leader
    }

    fn wait(self, is_brief: bool) -> Duration {
        let stretch = self.election.saturating_sub(self.configured) * 3;
        match (self.notices_late(), is_brief) {
            (false, _) => FULL.max(self.election * 3),
            (true, false) => FULL + stretch,
            (true, true) => BRIEF + stretch,
        }
    }
}

/// A follower's return from being cut off.
#[derive(Clone, Copy)]
pub(super) struct Reconnection {
    pub(super) at: Instant,
    /// What a write needs for the distances and the disks. Unlike a round trip, a late response doesn't stretch this.
    pub(super) write_time: Duration,
}

#[derive(Clone, Copy)]
pub(super) struct Limit {
    pub(super) at: Instant,
    is_brief: bool,
    began: Instant,
    is_for_leader: bool,
}

impl Limit {
    pub(super) fn next_review(self, now: Instant) -> Instant {
        self.at.min(now + REVIEW_INTERVAL)
    }

    /// The earlier limit that applies if the links have proved quicker than they seemed. One late response after a cut
    /// stretches the election timeout only for a moment, and must not keep a renewal here for the rest of its lease.
    pub(super) fn shortened(self, seen: Situation, now: Instant) -> Self {
        let is_leader = self.is_for_leader;
        let wait = Situation { is_leader, ..seen }.wait(self.is_brief);
        let at = self.at.min(now.max(self.began + wait));
        Self { at, ..self }
    }

    /// The earlier limit that applies on a follower that has only just reconnected. Its links may well fail again, and the
    /// outage has already used up part of the lease.
    pub(super) fn after(self, reconnection: Reconnection) -> Self {
        if self.began >= reconnection.at + FULL {
            return self;
        }
        let at = self.began.max(reconnection.at) + BRIEF + reconnection.write_time * 3;
        Self {
            at: self.at.min(at),
            is_brief: self.is_brief || at < self.at,
            ..self
        }
    }

    /// The later limit that applies if this member has been elected meanwhile. No other member could answer sooner, so
    /// the renewal waits as long as if it had been sent to the leader.
    pub(super) fn extended(self, seen: Situation) -> Option<Self> {
        let again = RenewalWait::default().limit(seen, self.began);
        (seen.is_leader && !self.is_for_leader && again.at > self.at).then_some(again)
    }
}

#[derive(Default)]
pub(super) struct RenewalWait {
    /// Brief waits must end, or a leader that is only slow could never answer in time.
    brief_until: Option<Instant>,
}

impl RenewalWait {
    pub(super) fn limit(&self, seen: Situation, now: Instant) -> Limit {
        let is_brief = seen.notices_late() && self.brief_until.is_some_and(|until| now < until);
        Limit {
            at: now + seen.wait(is_brief),
            is_brief,
            began: now,
            is_for_leader: seen.is_leader,
        }
    }

    pub(super) fn ran_out(&mut self, limit: Limit) {
        if !limit.is_brief {
            self.brief_until = Some(limit.at + FULL);
        }
    }

    pub(super) fn was_answered(&mut self) {
        self.brief_until = None;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const fn ms(count: u64) -> Duration {
        Duration::from_millis(count)
    }

    fn seen(configured: u64, election: u64, is_leader: bool) -> Situation {
        Situation {
            configured: ms(configured),
            election: ms(election),
            is_leader,
        }
    }

    #[test]
    fn only_a_follower_with_a_long_timeout_shortens_its_waits() {
        for (seen, expected) in [
            (seen(300, 300, false), [3000; 5]),
            (seen(1000, 2000, false), [6000; 5]),
            (seen(2500, 2500, true), [7500; 5]),
            (seen(2500, 2500, false), [3000, 500, 500, 500, 3000]),
            (seen(2500, 3500, false), [6000, 3500, 6000, 3500, 6000]),
        ] {
            let (mut wait, mut now) = (RenewalWait::default(), Instant::now());
            for expected in expected {
                let limit = wait.limit(seen, now);
                assert_eq!(limit.at - now, ms(expected));
                wait.ran_out(limit);
                now = limit.at + ms(500);
            }
        }
    }

    #[test]
    fn stretched_wait_lasts_only_while_the_links_stay_slow() {
        let now = Instant::now();
        let limit = RenewalWait::default().limit(seen(1000, 3000, false), now);
        for (election, waited, expected) in [
            (3000, 500, 9000),
            (4000, 500, 9000),
            (1000, 500, 3000),
            (1000, 4000, 4000),
        ] {
            let limit = limit.shortened(seen(1000, election, false), now + ms(waited));
            assert_eq!(limit.at - now, ms(expected), "{election} {waited}");
        }
    }

    #[test]
    fn wait_is_brief_for_three_seconds_after_a_reconnection() {
        let at = Instant::now() + ms(1000);
        for (began, write_time, expected) in [
            (at - ms(700), 0, 1200),
            (at + ms(2999), 0, 500),
            (at + ms(100), 400, 1700),
            (at + ms(100), 9000, 15_000),
            (at + ms(3000), 0, 15_000),
        ] {
            let write_time = ms(write_time);
            let limit = RenewalWait::default().limit(seen(1000, 5000, false), began);
            let limit = limit.after(Reconnection { at, write_time });
            assert_eq!(limit.at - began, ms(expected));
        }
    }

    #[test]
    fn wait_is_extended_once_and_only_on_a_member_that_was_elected_meanwhile() {
        let (wait, now) = (RenewalWait::default(), Instant::now());
        let limit = wait.limit(seen(1000, 1000, false), now);
        assert!(limit.extended(seen(1000, 2000, false)).is_none());
        assert!(limit.extended(seen(1000, 1000, true)).is_none());
        let extended = limit.extended(seen(1000, 2000, true)).unwrap();
        assert_eq!(extended.at, now + ms(6000));
        assert!(extended.extended(seen(1000, 3000, true)).is_none());
    }

    #[test]
    fn answer_restores_the_full_wait_even_if_a_brief_one_runs_out_later() {
        let (mut wait, seen) = (RenewalWait::default(), seen(2500, 2500, false));
        let full = wait.limit(seen, Instant::now());
        wait.ran_out(full);
        let brief = wait.limit(seen, full.at);
        wait.was_answered();
        wait.ran_out(brief);
        assert_eq!(wait.limit(seen, brief.at).at, brief.at + FULL);
    }
}
