//! When a member starts an election, and when it lets others start one. Time is a parameter, so the rules can be tested.

use quorate_base::types::NodeId;
use std::time::Duration;
use tokio::time::Instant;

/// Each failed election doubles the wait for the next one, this many times at most.
const DOUBLINGS_MAX: u32 = 3;
/// A peer needs this many round trips to notice a reset, connect again over TLS, and send a heartbeat.
const RECONNECTION_ROUND_TRIPS: u32 = 4;
/// The longest wait for a peer to reconnect. This is etcd's default election timeout, which lease TTLs are sized for.
const RECONNECTION_MAX: Duration = Duration::from_secs(1);

/// How long a peer that seems gone still counts as alive. A firewall may only have reset the connections, so the peer
/// gets time to reconnect before a campaign begins.
///
/// Half of the `configured` timeout is subtracted, because the random wait that follows is at least that long.
pub(super) fn grace(configured: Duration, round_trip: Duration) -> Duration {
    let reconnection = round_trip.saturating_mul(RECONNECTION_ROUND_TRIPS);
    reconnection
        .min(RECONNECTION_MAX)
        .saturating_sub(configured / 2)
}

/// The current timeouts.
#[derive(Clone, Copy, Debug)]
pub(super) struct Timeouts {
    /// `--election-timeout`.
    pub(super) configured: Duration,
    /// The election timeout, extended for the round trip to the leader. If the leader is gone, this is just [`grace`].
    pub(super) leader: Duration,
    /// The [`ElectionTimer::candidate`] is gone, so its election needs no more time.
    pub(super) is_candidate_gone: bool,
    /// The election timeout, extended for the slowest round trip to a peer.
    pub(super) network: Duration,
    /// The network timeout, further extended for the disk writes that an election needs.
    pub(super) election: Duration,
}

#[derive(Debug)]
pub(super) struct ElectionTimer {
    /// The highest term in which this member has voted or heard from a leader.
    term: u64,
    /// The leader of `term`, and when its last heartbeat or entries arrived.
    lease: Option<(NodeId, Instant)>,
    /// The term and time of a leader's last call of any kind.
    last_call: (u64, Instant),
    /// When the last pre-vote round began, or when this member started.
    campaigned: Option<Instant>,
    /// The number of pre-vote rounds since this member last heard from a leader or voted.
    campaigns: u32,
    /// When the last vote became durable.
    voted: Option<Instant>,
    /// When this member first granted a pre-vote after its own last campaign. Later grants don't update this, because a
    /// candidate that can't win could otherwise keep this member from ever campaigning.
    deferred: Option<Instant>,
    /// The member that this member last supported: with a vote, with a pre-vote, or as the successor in a handover.
    candidate: Option<NodeId>,
    /// The term whose leader has begun a handover. That leader never sends another heartbeat, even if its successor
    /// fails.
    released: Option<u64>,
    /// The number of terms that have begun since there was last a leader.
    elections: u32,
    is_saving_vote: bool,
}

impl ElectionTimer {
    pub(super) fn new(term: u64, now: Instant) -> Self {
        Self {
            term,
            lease: None,
            last_call: (term, now),
            campaigned: Some(now),
            campaigns: 0,
            voted: None,
            deferred: None,
            candidate: None,
            released: None,
            elections: 0,
            is_saving_vote: false,
        }
    }

    /// Delays the first campaign of a member that was the leader when it crashed. Its followers wait `timeout` before
    /// their own timers start, so it must wait as long. Otherwise a member that keeps crashing would win every
    /// election.
    pub(super) fn yield_to_followers(&mut self, timeout: Duration) {
        self.campaigned = self.campaigned.map(|at| at + timeout);
    }

    pub(super) fn term(&self) -> u64 {
        self.term
    }

    /// The last known leader of the current term, however long it has been silent.
    pub(super) fn leader(&self) -> Option<NodeId> {
        self.lease.map(|(leader, _)| leader)
    }

    /// When the leader's last heartbeat or entries arrived.
    pub(super) fn heard(&self) -> Option<Instant> {
        self.lease.map(|(_, at)| at)
    }

    pub(super) fn candidate(&self) -> Option<NodeId> {
        self.candidate
    }

    pub(super) fn is_saving_vote(&self) -> bool {
        self.is_saving_vote
    }

    /// Restarts the timer, because a heartbeat or entries have arrived, or because this member is the leader. Entries
    /// can still arrive after a handover was announced, but they don't cancel the handover.
    pub(super) fn renew(&mut self, term: u64, leader: NodeId, now: Instant) {
        if self.released == Some(term) {
            self.record_call(term, now);
        } else if term >= self.term {
            *self = Self {
                lease: Some((leader, now)),
                campaigned: None,
                is_saving_vote: self.is_saving_vote,
                ..Self::new(term, now)
            };
        }
    }

    /// Records a call from a leader that is neither a heartbeat nor an append. It doesn't delay an election.
    pub(super) fn record_call(&mut self, term: u64, now: Instant) {
        if term >= self.term {
            self.last_call = (term, now);
        }
    }

    /// How long the leader of `term` has been silent, or `None` if the last recorded call isn't from that term.
    pub(super) fn silence(&self, term: u64, now: Instant) -> Option<Duration> {
        (self.last_call.0 == term).then(|| now - self.last_call.1)
    }

    /// The leader of `term` is transferring leadership. If its successor fails, this member campaigns.
    ///
    /// Only the first request counts. A leader that must go repeats it for as long as it leads, and would otherwise hold
    /// off every campaign while its successor can't get the last entries.
    pub(super) fn release(&mut self, term: u64, successor: NodeId, now: Instant) {
        if term == self.term && self.released != Some(term) {
            (self.lease, self.voted) = (None, Some(now));
            (self.candidate, self.released) = (Some(successor), Some(term));
        }
    }

    /// Whether this leader's handover has failed: neither the successor nor any other member has taken over in time.
    pub(super) fn has_handover_failed(&self, timeouts: Timeouts, now: Instant) -> bool {
        self.released == Some(self.term)
            && self.deadline(timeouts, 2000).is_some_and(|at| at <= now)
    }

    pub(super) fn begin_vote(&mut self, term: u64, candidate: NodeId) {
        (self.is_saving_vote, self.candidate) = (true, Some(candidate));
        if term > self.term {
            (self.term, self.lease, self.campaigns) = (term, None, 0);
            self.elections = self.elections.saturating_add(1);
        }
    }

    pub(super) fn end_vote(&mut self, now: Instant) {
        debug_assert!(self.is_saving_vote, "no vote is being saved");
        self.is_saving_vote = false;
        if self.lease.is_none() {
            self.voted = Some(now);
        }
    }

    pub(super) fn campaign(&mut self, now: Instant) {
        (self.campaigned, self.voted, self.deferred) = (Some(now), None, None);
        self.campaigns = self.campaigns.saturating_add(1);
    }

    /// Records that this member has granted a pre-vote. It then waits for the candidate's real vote request, because
    /// campaigning now would split the vote.
    pub(super) fn defer(&mut self, candidate: NodeId, now: Instant) {
        self.candidate = Some(candidate);
        self.deferred.get_or_insert(now);
    }

    /// Whether a pre-vote request that arrives now was in flight at the same time as this member's own. Only this
    /// member's first pre-vote round counts, because a member that can't win could otherwise block every other
    /// candidate.
    pub(super) fn has_crossed(&self, round_trip: Duration, now: Instant) -> bool {
        let is_recent = |at: Instant| now - at <= round_trip;
        self.campaigns == 1 && self.campaigned.is_some_and(is_recent)
    }

    /// Whether the leader was active too recently for this member to vote for a replacement.
    pub(super) fn follows(&self, timeout: Duration, now: Instant) -> bool {
        self.lease.is_some_and(|(_, at)| now - at < timeout)
    }

    /// Whether `candidate` is the leader that this member follows, and has since been deposed. A deposed leader has
    /// seen a later term, so its `term` is at least two ahead. A leader that only restarted is exactly one ahead.
    pub(super) fn is_deposed_leader(&self, candidate: NodeId, term: u64) -> bool {
        self.leader() == Some(candidate) && term.saturating_sub(self.term) > 1
    }

    /// Discounts a period in which this process was paused.
    pub(super) fn discount(&mut self, pause: Duration, now: Instant) {
        let lease = self.lease.as_mut().map(|(_, at)| at);
        let waits = [&mut self.campaigned, &mut self.voted, &mut self.deferred];
        let waits = waits.into_iter().flatten();
        for at in waits.chain(lease).chain([&mut self.last_call.1]) {
            *at = now.min(*at + pause);
        }
    }

    /// When to start the next pre-vote round. Each wait is scaled by the random fraction `per_mille`, so that members
    /// start at different times. Returns `None` while a vote is being saved, because a slow disk must not cause a new
    /// election.
    pub(super) fn deadline(&self, timeouts: Timeouts, per_mille: u32) -> Option<Instant> {
        let after = |at: Option<Instant>, wait: Duration| Some(at? + wait * per_mille / 1000);
        let lease_end = self.lease.map(|(_, at)| at + timeouts.leader);
        let backoff = 1 << self.elections.saturating_sub(1).min(DOUBLINGS_MAX);
        let for_candidate = |wait: Duration| match timeouts.is_candidate_gone {
            true => timeouts.configured,
            false => wait,
        };
        let deadlines = [
            after(lease_end, timeouts.configured),
            after(self.campaigned, timeouts.network),
            after(self.deferred, for_candidate(timeouts.election)),
            after(self.voted, for_candidate(timeouts.election * backoff)),
        ];
        let latest = deadlines.into_iter().flatten().max();
        latest.filter(|_| !self.is_saving_vote)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const fn ms(count: u64) -> Duration {
        Duration::from_millis(count)
    }

    const SLOW_DISKS: Timeouts = Timeouts {
        configured: ms(300),
        leader: ms(300),
        is_candidate_gone: false,
        network: ms(300),
        election: ms(1000),
    };

    /// A follower of member 1 in term 5, and the time of its last heartbeat.
    fn follower() -> (ElectionTimer, Instant) {
        let now = Instant::now();
        let mut timer = ElectionTimer::new(5, now);
        timer.renew(5, 1, now);
        (timer, now)
    }

    fn wait(timer: &ElectionTimer, from: Instant) -> Option<Duration> {
        Some(timer.deadline(SLOW_DISKS, 1000)? - from)
    }

    #[test]
    fn leader_that_restarts_at_once_campaigns_no_sooner_than_its_followers() {
        let (follower, crashed) = follower();
        let mut restarted = ElectionTimer::new(5, crashed);
        restarted.yield_to_followers(SLOW_DISKS.configured);
        assert_eq!(wait(&restarted, crashed), wait(&follower, crashed));
    }

    #[test]
    fn only_the_leader_itself_can_show_that_it_was_deposed() {
        let (timer, _) = follower();
        assert!(timer.is_deposed_leader(1, 7));
        assert!(!timer.is_deposed_leader(1, 6));
        assert!(!timer.is_deposed_leader(1, 3));
        assert!(!timer.is_deposed_leader(2, 7));
    }

    #[test]
    fn slow_disks_do_not_delay_the_detection_of_a_dead_leader() {
        let (timer, now) = follower();
        assert_eq!(timer.deadline(SLOW_DISKS, 500), Some(now + ms(450)));
        assert_eq!(wait(&timer, now), Some(ms(600)));
        assert!(timer.follows(ms(300), now + ms(299)));
        assert!(!timer.follows(ms(300), now + ms(300)));
    }

    #[test]
    fn neither_a_deposed_leader_nor_a_read_delays_an_election() {
        let (mut timer, now) = follower();
        timer.renew(4, 2, now + ms(200));
        timer.record_call(5, now + ms(200));
        assert_eq!(wait(&timer, now), Some(ms(600)));
        assert_eq!(timer.silence(5, now + ms(250)), Some(ms(50)));
    }

    #[test]
    fn failed_elections_back_off_until_there_is_a_leader() {
        let (mut timer, now) = follower();
        let waits = (6..12).map(|term| {
            timer.begin_vote(term, 2);
            assert_eq!(wait(&timer, now), None);
            timer.end_vote(now);
            wait(&timer, now).unwrap().as_secs()
        });
        assert_eq!(waits.collect::<Vec<_>>(), [1, 2, 4, 8, 8, 8]);
        timer.renew(11, 2, now);
        assert_eq!(wait(&timer, now), Some(ms(600)));
    }

    #[test]
    fn gone_leader_gets_time_to_reconnect_only_if_it_is_distant() {
        let (timer, now) = follower();
        let earliest_campaigns = [1, 30, 150, 2000].map(|round_trip| {
            let timeouts = Timeouts {
                leader: grace(SLOW_DISKS.configured, ms(round_trip)),
                ..SLOW_DISKS
            };
            timer.deadline(timeouts, 500).unwrap() - now
        });
        assert_eq!(earliest_campaigns, [150, 150, 600, 1000].map(ms));
    }

    #[test]
    fn late_entries_do_not_take_back_a_handover() {
        let (mut timer, heard) = follower();
        timer.release(5, 2, heard);
        let (due, late) = (wait(&timer, heard), heard + ms(900));
        timer.renew(5, 1, late);
        assert_eq!(wait(&timer, heard), due);
        assert!(!timer.follows(ms(300), late));
        assert_eq!(timer.silence(5, late), Some(Duration::ZERO));

        timer.renew(6, 2, late);
        assert!(timer.follows(ms(300), late));
    }

    #[test]
    fn repeated_handover_does_not_delay_a_campaign() {
        let (mut timer, heard) = follower();
        timer.release(5, 2, heard);
        let due = wait(&timer, heard);
        for successor in [2, 3] {
            timer.release(5, successor, heard + ms(900));
            assert_eq!(wait(&timer, heard), due);
        }
    }

    #[test]
    fn leader_gives_up_on_a_handover_only_after_every_follower_could_have_campaigned() {
        let (mut timer, began) = follower();
        let failed =
            |timer: &ElectionTimer, after| timer.has_handover_failed(SLOW_DISKS, began + after);
        timer.defer(3, began);
        assert!(!failed(&timer, ms(60_000)), "there is no handover");

        timer.renew(5, 1, began);
        timer.release(5, 2, began);
        assert!(!failed(&timer, ms(1999)));
        assert!(failed(&timer, ms(2000)));

        timer.defer(3, began + ms(900));
        assert!(!failed(&timer, ms(2000)), "a follower is campaigning");
        assert!(failed(&timer, ms(2900)));

        timer.begin_vote(6, 3);
        timer.end_vote(began + ms(1000));
        assert!(!failed(&timer, ms(60_000)), "its term has ended");
    }

    #[test]
    fn wait_for_a_candidate_is_not_stretched_once_it_is_gone() {
        let ways_to_yield: [fn(&mut ElectionTimer, Instant); 3] = [
            |timer, now| timer.release(5, 2, now),
            |timer, now| timer.defer(2, now),
            |timer, now| {
                timer.begin_vote(6, 2);
                timer.end_vote(now);
            },
        ];
        let gone = Timeouts {
            is_candidate_gone: true,
            ..SLOW_DISKS
        };
        for give_way in ways_to_yield {
            let (mut timer, heard) = follower();
            let now = heard + ms(400);
            give_way(&mut timer, now);
            assert_eq!(timer.candidate(), Some(2));
            assert_eq!(wait(&timer, now), Some(ms(1000)));
            assert_eq!(timer.deadline(gone, 1000), Some(now + ms(300)));
        }
    }

    #[test]
    fn failed_pre_votes_do_not_back_off() {
        let (mut timer, now) = follower();
        for round in 1..20 {
            let at = now + ms(600) * round;
            timer.campaign(at);
            assert_eq!(wait(&timer, at), Some(ms(300)));
            assert_eq!(timer.has_crossed(ms(5), at + ms(1)), round == 1);
        }
    }

    #[test]
    fn other_candidates_delay_a_campaign_only_once() {
        let (mut timer, now) = follower();
        (0..20).for_each(|round| timer.defer(2, now + ms(400) + ms(200) * round));
        assert_eq!(wait(&timer, now), Some(ms(1400)));
    }

    #[test]
    fn time_spent_paused_does_not_count_toward_the_election_timeout() {
        let (mut timer, now) = follower();
        let woken = now + ms(4050);
        timer.discount(ms(4000), woken);
        assert_eq!(wait(&timer, woken), Some(ms(550)));
        assert_eq!(timer.silence(5, woken), Some(ms(50)));
    }
}
