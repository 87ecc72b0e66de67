//! How long a renewal waits for the leader. The client must be able to try another member before the lease expires.
//!
//! Waiting until this member counts as cut off isn't enough. With flapping links or a long election timeout, that can
//! take too long.

use std::time::Duration;
use tokio::time::Instant;

/// The normal wait. A renewal rarely writes anything, so one that takes this long has probably hit a broken link.
const FULL: Duration = Duration::from_secs(3);
/// The wait just after a full wait has run out. A rejected client can pick this member again, and a lease of 10 s
/// wouldn't survive two full waits.
const BRIEF: Duration = Duration::from_millis(500);
/// The minimum wait after this member is elected. A new leader answers only after its first commit, which may have to
/// wait for a follower to catch up.
const AFTER_ELECTION: Duration = Duration::from_secs(1);
/// How often a waiting renewal recomputes its time limit.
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
    /// Whether this is a follower whose long election timeout makes it slow to notice a broken link. Its wait must not
    /// grow with that timeout, because leases don't last any longer.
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

/// The link to the leader, on a follower that has been cut off before.
#[derive(Clone, Copy)]
pub(super) struct RestoredLink {
    pub(super) since: Instant,
    /// How long nothing has arrived from the leader. A link that is only busy still delivers something.
    pub(super) silence: Duration,
    /// The usual time between two heartbeats. Unlike the election timeout, it doesn't grow after a late response.
    pub(super) pace: Duration,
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

    /// Shortens the limit if the links have proved faster than they seemed. One late response after an outage briefly
    /// stretches the election timeout, and that must not keep a renewal waiting here until its lease expires.
    pub(super) fn shortened(self, seen: Situation, now: Instant) -> Self {
        let is_leader = self.is_for_leader;
        let wait = Situation { is_leader, ..seen }.wait(self.is_brief);
        let at = self.at.min(now.max(self.began + wait));
        Self { at, ..self }
    }

    /// Whether the link has failed again soon after an outage. The first outage has already used up part of the lease,
    /// so the renewal can't wait until the second one is detected.
    pub(super) fn meets_relapse(self, link: RestoredLink) -> bool {
        self.began < link.since + FULL && link.silence > BRIEF + link.pace
    }

    /// Extends the limit if this member has become the leader meanwhile, because no other member could answer sooner.
    /// The renewal then gets a leader's full wait, and at least `AFTER_ELECTION` from now.
    pub(super) fn extended(self, seen: Situation, now: Instant) -> Option<Self> {
        let missing = (now + AFTER_ELECTION).saturating_duration_since(self.began + FULL);
        let again = RenewalWait::default().limit(seen, self.began + missing);
        (seen.is_leader && !self.is_for_leader && again.at > self.at).then_some(again)
    }
}

#[derive(Default)]
pub(super) struct RenewalWait {
    /// Until when renewals get the brief wait. This period must end, or a leader that is merely slow could never answer
    /// in time.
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
    fn renewal_ends_early_only_if_a_link_that_has_just_returned_falls_silent() {
        let start = Instant::now();
        for (began, silence, pace, expected) in [
            (300, 601, 100, true),
            (3999, 601, 100, true),
            (300, 600, 100, false),
            (300, 900, 700, false),
            (4000, 2000, 100, false),
        ] {
            let (since, silence, pace) = (start + ms(1000), ms(silence), ms(pace));
            let limit = RenewalWait::default().limit(seen(1000, 5000, false), start + ms(began));
            let link = RestoredLink {
                since,
                silence,
                pace,
            };
            assert_eq!(limit.meets_relapse(link), expected, "{began} {silence:?}");
        }
    }

    #[test]
    fn wait_is_extended_once_and_only_on_a_member_that_was_elected_meanwhile() {
        let (wait, now) = (RenewalWait::default(), Instant::now());
        let limit = wait.limit(seen(1000, 1000, false), now);
        assert!(limit.extended(seen(1000, 2000, false), limit.at).is_none());
        for (election, expected) in [(1000, 4000), (2000, 7000)] {
            let seen = seen(1000, election, true);
            let extended = limit.extended(seen, limit.at).unwrap();
            assert_eq!(extended.shortened(seen, limit.at).at, now + ms(expected));
            assert!(extended.extended(seen, extended.at).is_none());
        }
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
