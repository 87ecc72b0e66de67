//! Decides when the next batch can be sent.
//!
//! Between near members, a leader has one entry in flight, because larger entries cost less CPU time per write. Between
//! distant members, a write would then wait half a round trip for its turn. So more batches are sent, evenly spaced.
//! The spacing itself costs a millisecond or two, so the first light entries go without it.

use super::batch::Batch;
use super::link_check::TURN_WAIT;
use super::scheduler::Opening;
use quorate_base::env::tasks::TaskSet;
use quorate_raft::LeaderHint;
use std::collections::BTreeMap;
use std::future::{Future, pending};
use std::time::Duration;
use tokio::task::JoinError;
use tokio::time::Instant;

/// Maximum number of batches in flight from a follower to the leader. More than one is allowed because commands that
/// wait behind an unanswered batch miss the leader's next entry. With 64 callers, an entry holds 21 commands at a limit
/// of one, and 27 at a limit of four (`docs/decisions.md`).
const FORWARDS_AT_ONCE: usize = 4;
/// The number of small batches that a follower can send past large ones, or past a flood.
const OVERTAKERS_MAX: usize = 4;
/// If a flood's writes cost this much in one entry, the leader reserves the next entry for waiting urgent writes.
const HEAVY_COST: usize = 128 << 10;
/// Members count as distant from this round trip on.
const DISTANT: Duration = Duration::from_millis(3);
/// Each millisecond of distance allows one more batch in flight, up to these numbers. Followers get fewer, because they
/// all share the leader's [`quorate_raft::FORWARDS_MAX`].
const EXTRA_ENTRIES_MAX: u32 = 32;
const EXTRA_FORWARDS_MAX: u32 = 16;
/// For each of those extra entries, a leader can also have this many light entries in flight.
const LIGHT_PER_EXTRA: usize = 2;
/// The allowance for light entries ends once an entry has been in flight for this many round trips. The links may be
/// broken, and writes can be rejected safely only while they are still queued.
const OVERDUE_ROUND_TRIPS: u32 = 4;
/// Maximum number of batches that can wait for former leaders before new batches are held back.
const FORMER_LEADER_BATCHES_MAX: usize = 16 + (1 + LIGHT_PER_EXTRA) * EXTRA_ENTRIES_MAX as usize;

/// What is known about the way from this member to a quorum.
#[derive(Clone, Copy, Default)]
pub(super) struct Path {
    /// How long a write travels on the network.
    pub(super) distance: Duration,
    /// Once this many bytes are in flight, the extra slots for distant members take only small batches.
    pub(super) bytes_max: usize,
    /// See [`crate::pacing::Pacing::batch_limit`].
    pub(super) busy_limit: Option<usize>,
    /// Urgent writes are queued, and so are those of a flood.
    pub(super) has_urgent_beside_flood: bool,
    /// The member is cut off, or has just been. It then sends few batches, because a command can be rejected safely
    /// only while it is unsent.
    pub(super) is_in_doubt: bool,
    /// A batch was lost recently, so the batches in flight are sent one at a time.
    pub(super) sends_in_turn: bool,
}

impl Path {
    /// Whether a batch behind `count` others would wait too long for its turn. If so, its commands should stay queued
    /// and join a later batch.
    fn has_long_line(&self, count: usize) -> bool {
        let waiting = u32::try_from(count.saturating_sub(1)).unwrap_or(u32::MAX);
        self.sends_in_turn && self.distance.saturating_mul(waiting) > TURN_WAIT
    }
}

#[derive(Debug, PartialEq, Eq)]
pub(super) enum Slot {
    Free(Opening),
    /// A slot opens at this time.
    At(Instant),
    /// A batch must complete first.
    Taken,
}

/// One batch in flight.
pub(super) struct Flight {
    begun: Instant,
    bytes: usize,
    busy_cost: usize,
    has_internal: bool,
    is_large: bool,
    /// Whether the batch is small and has no commands from other members. A leader allows more such batches in flight.
    ///
    /// Other members' commands are excluded, because their replies would take memory that this member hasn't reserved.
    is_light: bool,
    /// Whether this is a small batch that overtakes large ones. It takes no regular slot, so that small batches can't
    /// keep large ones waiting.
    overtakes: bool,
}

impl Flight {
    pub(super) fn of(batch: &Batch, opening: Opening, now: Instant) -> Self {
        Self {
            begun: now,
            bytes: batch.bytes(),
            busy_cost: batch.busy_cost,
            has_internal: batch.has_internal,
            is_large: batch.is_large(),
            is_light: !batch.is_large() && !batch.has_forwarded(),
            overtakes: opening.is_small,
        }
    }
}

/// Counts batches per leader. A former leader responds if it transferred leadership, but never if it was cut off.
/// Either way, its batches keep waiting and don't count against the limit for the new leader.
pub(super) struct InFlight {
    /// The last known leader.
    leader: LeaderHint,
    /// The tasks of all batches. Each returns the number of its batch.
    batches: TaskSet<u64>,
    /// The batches for the last known leader, by number.
    current: BTreeMap<u64, Flight>,
    last_number: u64,
    /// What a flood's writes have cost in the last batch.
    last_busy_cost: usize,
}

impl Default for InFlight {
    fn default() -> Self {
        Self {
            leader: LeaderHint::Unknown,
            batches: TaskSet::new(),
            current: BTreeMap::new(),
            last_number: 0,
            last_busy_cost: 0,
        }
    }
}

impl InFlight {
    /// Notices a change of leader. An unknown leader is not a change, because the same one may return.
    pub(super) fn follow(&mut self, leader: LeaderHint) {
        if leader != self.leader && leader != LeaderHint::Unknown {
            self.leader = leader;
            self.current.clear();
        }
    }

    pub(super) fn leads(&self) -> bool {
        self.leader == LeaderHint::Me
    }

    pub(super) fn slot(&mut self, path: &Path, now: Instant) -> Slot {
        while let Some(done) = self.batches.try_join_next() {
            self.complete(done);
        }
        let (regular, overtakers, extra_max) = match self.leader {
            LeaderHint::Me => (1, 0, EXTRA_ENTRIES_MAX),
            LeaderHint::Other(..) => (FORWARDS_AT_ONCE, OVERTAKERS_MAX, EXTRA_FORWARDS_MAX),
            LeaderHint::Unknown => (1, 0, 0),
        };
        let count = self.current.len();
        // A retry can reorder a leader's batches. Internal commands must stay in order, so only one batch in flight may
        // have them.
        let skips_internal = self.leads() && self.sum(|it| it.has_internal.into()) > 0;
        if self.batches.len() - count > FORMER_LEADER_BATCHES_MAX
            || (path.is_in_doubt && count >= regular)
            || path.has_long_line(count)
        {
            return Slot::Taken;
        }
        let free = |is_small, busy_limit| {
            Slot::Free(Opening {
                is_small,
                skips_internal,
                busy_limit,
            })
        };
        let overtaking = self.sum(|it| it.overtakes.into());
        // Send urgent writes in a batch of their own if possible. The leader paces a forwarded batch as a whole, so a
        // flood's writes in the same batch would delay them.
        if path.has_urgent_beside_flood && overtaking < overtakers {
            return free(true, None);
        }
        if count - overtaking < regular {
            // Urgent writes that have waited behind one heavy entry get the next entry to themselves, without the
            // flood.
            let goes_apart =
                self.leads() && path.has_urgent_beside_flood && self.last_busy_cost >= HEAVY_COST;
            return free(
                false,
                path.busy_limit.map(|it| if goes_apart { 0 } else { it }),
            );
        }
        if let Some(due) = self.extra_slot(path.distance, regular, extra_max, now) {
            // A paced flood gets no more in flight than it would have in the regular slots.
            let left = |limit: usize| {
                limit.min(
                    limit
                        .saturating_mul(regular)
                        .saturating_sub(self.sum(|it| it.busy_cost)),
                )
            };
            return match now < due {
                true => Slot::At(due),
                false => free(
                    self.sum(|it| it.bytes) >= path.bytes_max,
                    path.busy_limit.map(left),
                ),
            };
        }
        match overtaking < overtakers && self.sum(|it| it.is_large.into()) > 0 {
            true => free(true, None),
            false => Slot::Taken,
        }
    }

    /// The time at which the distance allows a batch beyond the `regular` ones. `None` if it allows no more.
    fn extra_slot(
        &self,
        distance: Duration,
        regular: usize,
        extra_max: u32,
        now: Instant,
    ) -> Option<Instant> {
        if distance < DISTANT {
            return None;
        }
        let (_, last) = self.current.last_key_value()?;
        let extra = u32::try_from(distance.as_millis()).map_or(extra_max, |it| it.min(extra_max));
        let (_, first) = self.current.first_key_value()?;
        let is_overdue = now - first.begun > distance * OVERDUE_ROUND_TRIPS;
        let light_max = usize::from(self.leads() && !is_overdue) * LIGHT_PER_EXTRA * extra as usize;
        let light = self.sum(|it| it.is_light.into()).min(light_max);
        let has_room = self.current.len() - light < regular + extra as usize;
        has_room.then(|| match last.is_light && light < light_max {
            true => last.begun,
            // Without the spacing, a burst would take all slots at once, and the next write would wait a round trip.
            false => last.begun + distance / extra,
        })
    }

    fn sum(&self, size: fn(&Flight) -> usize) -> usize {
        self.current.values().map(size).sum()
    }

    /// Whether no batch is in flight to the current leader.
    pub(super) fn is_idle(&self) -> bool {
        self.current.is_empty()
    }

    pub(super) fn begin(
        &mut self,
        flight: Flight,
        carried: impl Future<Output = ()> + Send + 'static,
    ) {
        self.last_number += 1;
        self.last_busy_cost = flight.busy_cost;
        let number = self.last_number;
        self.current.insert(number, flight);
        self.batches.spawn(async move {
            carried.await;
            number
        });
    }

    /// Waits until a batch completes. Never returns if none is in flight.
    pub(super) async fn next_completion(&mut self) {
        match self.batches.join_next().await {
            Some(done) => self.complete(done),
            None => pending().await,
        }
    }

    fn complete(&mut self, done: Result<u64, JoinError>) {
        match done {
            Ok(number) => drop(self.current.remove(&number)),
            // Batch tasks are never aborted, so this one panicked.
            Err(panicked) => std::panic::resume_unwind(panicked.into_panic()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_base::types::NodeId;
    use quorate_raft::MemberNode;
    use tokio::sync::oneshot;

    fn other(node: NodeId) -> LeaderHint {
        LeaderHint::Other(node, MemberNode::default())
    }

    impl InFlight {
        fn has_free_slot(&mut self) -> bool {
            self.slot(&Path::default(), Instant::now()) != Slot::Taken
        }
    }

    const MILLISECOND: Duration = Duration::from_millis(1);
    const FAR: Path = Path {
        distance: Duration::from_millis(30),
        bytes_max: 1000,
        busy_limit: None,
        has_urgent_beside_flood: false,
        is_in_doubt: false,
        sends_in_turn: false,
    };

    fn light_flight(now: Instant) -> Flight {
        Flight::of(&Batch::new(now), Opening::default(), now)
    }

    fn flight(now: Instant) -> Flight {
        Flight {
            is_light: false,
            ..light_flight(now)
        }
    }

    #[tokio::test]
    async fn distant_leader_sends_light_entries_at_once_and_keeps_slots_for_after_a_burst() {
        for (leader, path, expected) in [
            (LeaderHint::Me, FAR, (60, 31)),
            (LeaderHint::Me, Path::default(), (1, 0)),
            (other(2), FAR, (FORWARDS_AT_ONCE, 16)),
        ] {
            let (mut in_flight, start) = (InFlight::default(), Instant::now());
            in_flight.follow(leader);
            let mut now = start;
            loop {
                match in_flight.slot(&path, now) {
                    Slot::Free(_) => in_flight.begin(light_flight(now), pending()),
                    Slot::At(time) => now = time,
                    Slot::Taken => break,
                }
            }
            let flights = in_flight.current.values();
            let at_once = flights.filter(|it| it.begun == start).count();
            assert_eq!((at_once, in_flight.current.len() - at_once), expected);
            in_flight.follow(other(3));
            assert!(in_flight.has_free_slot());
        }
    }

    #[tokio::test]
    async fn light_entries_get_no_more_slots_than_others_while_commits_are_stuck() {
        let (mut in_flight, now) = (InFlight::default(), Instant::now());
        in_flight.follow(LeaderHint::Me);
        (0..31).for_each(|_| in_flight.begin(light_flight(now), pending()));
        assert_ne!(in_flight.slot(&FAR, now + FAR.distance * 2), Slot::Taken);
        assert_eq!(in_flight.slot(&FAR, now + FAR.distance * 5), Slot::Taken);
    }

    #[tokio::test]
    async fn distant_leader_spreads_its_entries_over_one_round_trip() {
        let (mut in_flight, mut now) = (InFlight::default(), Instant::now());
        in_flight.follow(LeaderHint::Me);
        in_flight.begin(flight(now), pending());
        assert_eq!(
            in_flight.slot(
                &Path {
                    is_in_doubt: true,
                    ..FAR
                },
                now
            ),
            Slot::Taken
        );
        for _ in 0..30 {
            assert_eq!(in_flight.slot(&FAR, now), Slot::At(now + MILLISECOND));
            now += MILLISECOND;
            assert_eq!(in_flight.slot(&FAR, now), Slot::Free(Opening::default()));
            in_flight.begin(flight(now), pending());
        }
        assert_eq!(in_flight.slot(&FAR, now), Slot::Taken);
        in_flight.follow(other(2));
        assert!(
            in_flight.has_free_slot(),
            "the lost entries must not block the next leader's"
        );
    }

    #[tokio::test]
    async fn follower_that_sends_in_turn_lines_up_fewer_batches_the_farther_it_is() {
        for (millis, expected) in [(1, FORWARDS_AT_ONCE), (60, 3), (600, 2)] {
            let (mut in_flight, now) = (InFlight::default(), Instant::now());
            in_flight.follow(other(2));
            let path = Path {
                distance: MILLISECOND * millis,
                sends_in_turn: true,
                ..FAR
            };
            while in_flight.slot(&path, now) != Slot::Taken {
                in_flight.begin(flight(now), pending());
            }
            assert_eq!(in_flight.current.len(), expected);
        }
    }

    #[tokio::test]
    async fn extra_entries_share_the_limits_and_keep_internal_commands_in_order() {
        let (mut in_flight, now) = (InFlight::default(), Instant::now());
        in_flight.follow(LeaderHint::Me);
        in_flight.begin(
            Flight {
                bytes: 1000,
                busy_cost: 70,
                has_internal: true,
                ..flight(now)
            },
            pending(),
        );
        let path = Path {
            busy_limit: Some(100),
            ..FAR
        };
        let rest = Opening {
            is_small: true,
            skips_internal: true,
            busy_limit: Some(30),
        };
        assert_eq!(in_flight.slot(&path, now + MILLISECOND), Slot::Free(rest));
    }

    #[tokio::test]
    async fn follower_sends_urgent_writes_apart_from_a_flood_without_starving_it() {
        let (mut in_flight, now) = (InFlight::default(), Instant::now());
        in_flight.follow(other(2));
        let path = Path {
            has_urgent_beside_flood: true,
            ..Path::default()
        };
        let small = Opening {
            is_small: true,
            ..Opening::default()
        };
        for _ in 0..OVERTAKERS_MAX {
            assert_eq!(in_flight.slot(&path, now), Slot::Free(small));
            in_flight.begin(Flight::of(&Batch::new(now), small, now), pending());
        }
        assert_eq!(in_flight.slot(&path, now), Slot::Free(Opening::default()));
    }

    #[tokio::test]
    async fn leader_alternates_between_urgent_writes_and_a_heavy_flood() {
        let (mut in_flight, now) = (InFlight::default(), Instant::now());
        in_flight.follow(LeaderHint::Me);
        for (busy_cost, has_urgent_beside_flood, busy_limit, expected) in [
            (HEAVY_COST, true, Some(100), Some(0)),
            (0, true, Some(100), Some(100)),
            (HEAVY_COST, false, Some(100), Some(100)),
            (HEAVY_COST, true, None, None),
        ] {
            in_flight.begin(
                Flight {
                    busy_cost,
                    ..flight(now)
                },
                async {},
            );
            in_flight.next_completion().await;
            let path = Path {
                busy_limit,
                has_urgent_beside_flood,
                ..Path::default()
            };
            let opening = Opening {
                busy_limit: expected,
                ..Opening::default()
            };
            assert_eq!(in_flight.slot(&path, now), Slot::Free(opening));
        }
    }

    /// Starts a batch that completes when the returned sender is used or dropped.
    fn begin(in_flight: &mut InFlight) -> oneshot::Sender<()> {
        assert!(in_flight.has_free_slot());
        let (answer, answered) = oneshot::channel();
        in_flight.begin(flight(Instant::now()), async { drop(answered.await) });
        answer
    }

    fn fill(in_flight: &mut InFlight) -> Vec<oneshot::Sender<()>> {
        let mut answers = Vec::new();
        while in_flight.has_free_slot() {
            answers.push(begin(in_flight));
        }
        answers
    }

    #[tokio::test]
    async fn leader_has_one_batch_in_flight_and_a_follower_has_several() {
        let mut in_flight = InFlight::default();
        assert_eq!(fill(&mut in_flight).len(), 1, "no leader yet");
        in_flight.follow(LeaderHint::Me);
        let mut own = fill(&mut in_flight);
        assert_eq!(own.len(), 1);
        drop(own.pop());
        while !in_flight.has_free_slot() {
            in_flight.next_completion().await;
        }
        in_flight.follow(other(2));
        let mut forwarded = fill(&mut in_flight);
        assert_eq!(forwarded.len(), FORWARDS_AT_ONCE);
        drop(forwarded.pop());
        while !in_flight.has_free_slot() {
            in_flight.next_completion().await;
        }
        assert_eq!(fill(&mut in_flight).len(), 1, "one slot is free again");
    }

    #[tokio::test]
    async fn batches_for_former_leaders_block_new_ones_only_beyond_the_limit() {
        let mut in_flight = InFlight::default();
        let mut answers = Vec::new();
        let mut eras = 0;
        loop {
            eras += 1;
            in_flight.follow(other(eras));
            // Losing the leader frees no slot, because the same leader may return.
            in_flight.follow(LeaderHint::Unknown);
            let more = fill(&mut in_flight);
            if more.is_empty() {
                break;
            }
            answers.extend(more);
        }
        assert!(answers.len() > FORMER_LEADER_BATCHES_MAX);
        assert!(answers.len() <= FORMER_LEADER_BATCHES_MAX + FORWARDS_AT_ONCE);
        assert!(in_flight.is_idle(), "all batches belong to former leaders");
        answers.truncate(FORMER_LEADER_BATCHES_MAX);
        while !in_flight.has_free_slot() {
            in_flight.next_completion().await;
        }
    }
}
