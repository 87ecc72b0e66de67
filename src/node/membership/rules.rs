//! Validates membership changes by etcd's rules, in etcd's order.
//!
//! The checks of `--strict-reconfig-check` come first: a change must not cost the cluster its quorum. The checks that
//! the change is valid at all follow. A member counts as *started* once it has published its name. It counts as
//! *connected* from its first response until its connection is lost ([`quorate_raft::PeerTable`]), including the
//! time before the leader was elected.
//!
//! A member that has just frozen still counts as connected. So a change of the voters also needs a [`RollCall`].
//!
//! Replicas are Quorate's own. A demotion is checked like a removal, and so is the first entry of a swap.

use quorate_base::types::NodeId;
use quorate_raft::Member;
use quorate_store::mvcc::{FeatureLevel, feature_level};
use std::collections::BTreeSet;
use std::time::Duration;

/// A member counts as healthy once it has been connected for this long.
const HEALTHY_AFTER: Duration = Duration::from_secs(5);

pub const REPLICAS_MAX: usize = 16;

/// A change that a client asks for.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Reconfiguration {
    /// The caller has generated the id and validated the URLs.
    Add {
        id: NodeId,
        peer_urls: Vec<String>,
        is_learner: bool,
    },
    Remove {
        id: NodeId,
    },
    Update {
        id: NodeId,
        peer_urls: Vec<String>,
    },
    Promote {
        id: NodeId,
    },
    AddReplica {
        id: NodeId,
        peer_urls: Vec<String>,
    },
    /// Makes a voter a replica.
    Demote {
        id: NodeId,
    },
    /// Gives the vote of `old` to the replica `new`, and makes `old` a replica.
    Swap {
        old: NodeId,
        new: NodeId,
    },
}

impl Reconfiguration {
    /// The member that has no vote after this change.
    pub(super) fn leaver(&self) -> Option<NodeId> {
        match *self {
            Self::Remove { id } | Self::Demote { id } | Self::Swap { old: id, .. } => Some(id),
            _ => None,
        }
    }

    /// Fails if members at this feature level might not understand the change.
    pub(super) fn check_level(&self, level: FeatureLevel) -> Result<(), Refused> {
        match self {
            Self::AddReplica { .. } | Self::Demote { .. } | Self::Swap { .. }
                if level < feature_level::REPLICAS =>
            {
                Err(Refused::NeedsUpgrade)
            }
            _ => Ok(()),
        }
    }
}

/// Why a change was rejected. The membership is unchanged.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Refused {
    #[error("member not found")]
    NotFound,
    #[error("member ID already exist")]
    IdExists,
    #[error("Peer URLs already exists")]
    PeerUrlExists,
    #[error("too many learner members in cluster")]
    TooManyLearners,
    #[error("can only promote a learner member")]
    NotLearner,
    #[error("can only promote a learner member which is in sync with leader")]
    LearnerNotReady,
    #[error("re-configuration failed due to not enough started members")]
    NotEnoughStarted,
    #[error("unhealthy cluster")]
    Unhealthy,
    #[error(
        "replicas need feature level 16: upgrade all members, and then run `quorate upgrade finish`"
    )]
    NeedsUpgrade,
    #[error("a cluster can have at most {REPLICAS_MAX} replicas: remove one first")]
    TooManyReplicas,
    #[error("the member is not a voter, so it has no vote to give up")]
    NotVoter,
    #[error("too few voters would remain: promote a replica first")]
    LastVoter,
    #[error("only a replica can take over a vote")]
    NotReplica,
    #[error("the replica cannot take a vote until it is healthy and has caught up")]
    ReplicaNotReady,
    #[error("a new voter is still catching up: wait for it, or swap that member first")]
    SwapInProgress,
}

/// The rules that flags can configure.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Rules {
    /// `--strict-reconfig-check`
    pub is_strict: bool,
    /// `--max-learners`
    pub learners_max: usize,
}

/// The cluster as its leader sees it.
pub(super) struct Situation<'a> {
    pub members: &'a [Member],
    /// The leader itself.
    pub me: NodeId,
    /// How long a member has been connected; `None` if it is not.
    pub connected_for: &'a dyn Fn(NodeId) -> Option<Duration>,
    /// Whether a member's disk hangs. Such a member stays connected, but can't store an entry.
    pub has_hung_disk: &'a dyn Fn(NodeId) -> bool,
    /// Whether a learner has at least 90% of the leader's log.
    pub is_ready: &'a dyn Fn(NodeId) -> bool,
    /// Whether a member is healthy and has caught up, so that a quorum could rely on it right now.
    pub can_vote: &'a dyn Fn(NodeId) -> bool,
    /// The members that clients see as voters, but that are still learners in Raft.
    pub added_voters: &'a [NodeId],
}

/// The members that must answer the leader right before a change.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct RollCall {
    pub asked: BTreeSet<NodeId>,
    pub needed: usize,
    /// The result if too few answer.
    pub refusal: Refused,
}

impl Rules {
    /// The roll call that `change` needs, if any. A change of the voters commits only with a majority of the new
    /// voters, and all later writes wait behind it. `voters` comes from Raft, so it lacks added members that are still
    /// catching up.
    pub(super) fn roll_call(
        self,
        change: &Reconfiguration,
        mut voters: BTreeSet<NodeId>,
        now: &Situation<'_>,
    ) -> Option<RollCall> {
        let refusal = match change {
            // Nobody may be watching a swap, so no flag turns its roll call off.
            Reconfiguration::Swap { old, .. } if voters.remove(old) => Refused::Unhealthy,
            _ if !self.is_strict => return None,
            Reconfiguration::Remove { id } | Reconfiguration::Demote { id }
                if voters.remove(id) =>
            {
                Refused::Unhealthy
            }
            // If this roll call fails, blame the learner, because a majority of the current voters has just confirmed
            // the leader.
            Reconfiguration::Promote { id } if voters.insert(*id) => Refused::LearnerNotReady,
            _ => return None,
        };
        let needed = quorum(voters.len());
        voters.retain(|id| !(now.has_hung_disk)(*id));
        Some(RollCall {
            asked: voters,
            needed,
            refusal,
        })
    }

    /// Checks a change against the rules. `vetted` skips the health checks of a change that takes the previous
    /// leader's vote. That leader knew which members were connected, and has already done them.
    pub(super) fn check(
        self,
        change: &Reconfiguration,
        now: &Situation<'_>,
        vetted: bool,
    ) -> Result<(), Refused> {
        match change {
            Reconfiguration::Add {
                id,
                peer_urls,
                is_learner,
            } => {
                if self.is_strict {
                    now.may_add(*is_learner)?;
                }
                if now.member(*id).is_some() {
                    return Err(Refused::IdExists);
                }
                now.urls_are_free(*id, peer_urls)?;
                let learners = now
                    .members
                    .iter()
                    .filter(|it| it.is_learner && !it.is_replica);
                if *is_learner && learners.count() >= self.learners_max {
                    return Err(Refused::TooManyLearners);
                }
                Ok(())
            }
            Reconfiguration::Remove { id } => {
                if self.is_strict {
                    now.may_remove(*id, vetted)?;
                }
                let member = now.member(*id).ok_or(Refused::NotFound)?;
                // No flag turns this off. Removals keep to etcd's errors, which its clients know.
                if !member.is_learner && now.can_spare_vote(*id).is_err() {
                    return Err(Refused::NotEnoughStarted);
                }
                Ok(())
            }
            Reconfiguration::Update { id, peer_urls } => {
                now.member(*id).ok_or(Refused::NotFound)?;
                now.urls_are_free(*id, peer_urls)
            }
            Reconfiguration::Promote { id } => {
                let member = now.member(*id).ok_or(Refused::NotFound)?;
                if !member.is_learner {
                    return Err(Refused::NotLearner);
                }
                if !(now.is_ready)(*id) || (self.is_strict && (now.has_hung_disk)(*id)) {
                    return Err(Refused::LearnerNotReady);
                }
                // The learner counts as started.
                let voters = now.voters().count() + 1;
                if self.is_strict && now.started() + 1 < quorum(voters) {
                    return Err(Refused::NotEnoughStarted);
                }
                Ok(())
            }
            // A replica doesn't change the quorum, and is needed most while a voter is down.
            Reconfiguration::AddReplica { id, peer_urls } => {
                if now.member(*id).is_some() {
                    return Err(Refused::IdExists);
                }
                now.urls_are_free(*id, peer_urls)?;
                now.has_room_for_replica()
            }
            Reconfiguration::Demote { id } => {
                now.can_spare_vote(*id)?;
                now.has_room_for_replica()?;
                match self.is_strict {
                    true => now.may_remove(*id, vetted),
                    false => Ok(()),
                }
            }
            Reconfiguration::Swap { old, new } => now.may_swap(*old, *new, vetted),
        }
    }
}

/// Whether `id` got its vote in a swap whose second entry is still missing.
pub(super) fn awaits_swap(id: NodeId, members: &[Member], added_voters: &[NodeId]) -> bool {
    let mut swaps = members.iter().filter_map(|it| it.lost_vote);
    added_voters.contains(&id) && swaps.any(|it| it.to == id)
}

pub(super) fn quorum(voters: usize) -> usize {
    voters / 2 + 1
}

impl Situation<'_> {
    fn member(&self, id: NodeId) -> Option<&Member> {
        self.members.iter().find(|member| member.id == id)
    }

    fn voters(&self) -> impl Iterator<Item = &Member> {
        self.members.iter().filter(|member| !member.is_learner)
    }

    /// Voters that have started.
    fn started(&self) -> usize {
        let started = self.voters().filter(|member| !member.name.is_empty());
        started.count()
    }

    /// Whether a member has been connected long enough, or is this leader.
    fn is_healthy(&self, id: NodeId) -> bool {
        id == self.me || (self.connected_for)(id).is_some_and(|since| since >= HEALTHY_AFTER)
    }

    fn healthy(&self) -> usize {
        self.voters().filter(|it| self.is_healthy(it.id)).count()
    }

    pub(super) fn has_healthy_majority(&self) -> bool {
        self.healthy() >= quorum(self.voters().count())
    }

    fn may_add(&self, is_learner: bool) -> Result<(), Refused> {
        let voters = self.voters().count();
        // A sole member can always add a second. After a restore, that is how the cluster grows back to its size.
        if voters == 1 && self.started() == 1 {
            return Ok(());
        }
        if !is_learner && self.started() < quorum(voters + 1) {
            return Err(Refused::NotEnoughStarted);
        }
        if self.healthy() < quorum(voters + 1) {
            return Err(Refused::Unhealthy);
        }
        Ok(())
    }

    fn may_remove(&self, id: NodeId, vetted: bool) -> Result<(), Refused> {
        let leaver = self.member(id);
        if leaver.is_some_and(|member| member.is_learner) {
            return Ok(());
        }
        let stay = || self.voters().filter(|member| member.id != id);
        let started = stay().filter(|member| !member.name.is_empty()).count();
        if started < quorum(stay().count()) {
            return Err(Refused::NotEnoughStarted);
        }
        let can_store = || stay().filter(|member| !(self.has_hung_disk)(member.id));
        // Even a vetted removal needs this check, because a disk can have hung since.
        if leaver.is_some() && can_store().count() < quorum(stay().count()) {
            return Err(Refused::Unhealthy);
        }
        let is_down = id != self.me && (self.connected_for)(id).is_none();
        if vetted || is_down || leaver.is_none() {
            return Ok(());
        }
        let others = self.voters().count().saturating_sub(1);
        let storing = can_store().filter(|member| self.is_healthy(member.id));
        if self.healthy() < 2 + others / 2 || storing.count() < quorum(others) {
            return Err(Refused::Unhealthy);
        }
        Ok(())
    }

    fn has_room_for_replica(&self) -> Result<(), Refused> {
        match self.members.iter().filter(|it| it.is_replica).count() < REPLICAS_MAX {
            true => Ok(()),
            false => Err(Refused::TooManyReplicas),
        }
    }

    fn can_lose_vote(&self, id: NodeId) -> Result<(), Refused> {
        if self.member(id).ok_or(Refused::NotFound)?.is_learner {
            return Err(Refused::NotVoter);
        }
        let stays = |it: &Member| it.id != id && !self.added_voters.contains(&it.id);
        match self.voters().any(stays) {
            true => Ok(()),
            false => Err(Refused::LastVoter),
        }
    }

    /// Fails if Raft would be down to one voter once `leaver` has lost its vote. A single disk would then acknowledge
    /// writes, although clients see several voters.
    pub(super) fn keeps_two_voters(&self, leaver: NodeId) -> Result<(), Refused> {
        let in_raft = || {
            self.voters()
                .filter(|it| !self.added_voters.contains(&it.id))
        };
        if in_raft().count() > 2 || in_raft().all(|it| it.id != leaver) {
            return Ok(());
        }
        match self.added_voters {
            [] => Err(Refused::LastVoter),
            _ => Err(Refused::SwapInProgress),
        }
    }

    /// Whether the cluster can have one vote less, that of `id`.
    fn can_spare_vote(&self, id: NodeId) -> Result<(), Refused> {
        self.can_lose_vote(id)?;
        // An operator may ask for a cluster with a single vote.
        match self.voters().count() {
            ..=2 => Ok(()),
            _ => self.keeps_two_voters(id),
        }
    }

    /// The roll call checks the remaining voters.
    fn may_swap(&self, old: NodeId, new: NodeId, vetted: bool) -> Result<(), Refused> {
        self.can_lose_vote(old)?;
        if !self.member(new).ok_or(Refused::NotFound)?.is_replica {
            return Err(Refused::NotReplica);
        }
        self.keeps_two_voters(old)?;
        // Each unfinished swap leaves Raft a voter short, so they run one at a time.
        let is_awaited = |id: &NodeId| awaits_swap(*id, self.members, self.added_voters);
        if !self.added_voters.contains(&old) && self.added_voters.iter().any(is_awaited) {
            return Err(Refused::SwapInProgress);
        }
        match vetted || (self.can_vote)(new) {
            true => Ok(()),
            false => Err(Refused::ReplicaNotReady),
        }
    }

    fn urls_are_free(&self, id: NodeId, peer_urls: &[String]) -> Result<(), Refused> {
        let mut others = self.members.iter().filter(|member| member.id != id);
        let taken = others.any(|other| other.peer_urls.iter().any(|url| peer_urls.contains(url)));
        if taken {
            return Err(Refused::PeerUrlExists);
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    //! etcd's test tables, by the number of members and how many of them are started or connected.

    use super::*;

    const STRICT: Rules = Rules {
        is_strict: true,
        learners_max: 1,
    };
    const LOOSE: Rules = Rules {
        is_strict: false,
        ..STRICT
    };

    fn member(id: NodeId, is_started: bool) -> Member {
        Member {
            id,
            name: if is_started {
                format!("n{id}")
            } else {
                String::new()
            },
            peer_urls: vec![format!("http://n{id}:2380")],
            ..Member::default()
        }
    }

    fn learner(id: NodeId) -> Member {
        Member {
            is_learner: true,
            ..member(id, true)
        }
    }

    /// Members 1 to `count`, of which the first `started` have started.
    fn members(count: u64, started: u64) -> Vec<Member> {
        (1..=count).map(|id| member(id, id <= started)).collect()
    }

    /// Member 1 leads, and the members in `connected` have been connected for a minute.
    fn check(
        rules: Rules,
        members: &[Member],
        connected: &[NodeId],
        change: &Reconfiguration,
    ) -> Result<(), Refused> {
        let situation = Situation {
            members,
            me: 1,
            connected_for: &|id| connected.contains(&id).then_some(Duration::from_secs(60)),
            has_hung_disk: &|_| false,
            is_ready: &|id| id != 9,
            can_vote: &|id| id != 9,
            added_voters: &[],
        };
        rules.check(change, &situation, false)
    }

    fn add(id: NodeId, is_learner: bool) -> Reconfiguration {
        Reconfiguration::Add {
            id,
            peer_urls: vec![format!("http://n{id}:2380")],
            is_learner,
        }
    }

    fn remove(id: NodeId) -> Reconfiguration {
        Reconfiguration::Remove { id }
    }

    #[test]
    fn member_add_is_rejected_if_it_would_lose_the_quorum() {
        assert_eq!(check(STRICT, &members(1, 1), &[], &add(8, false)), Ok(()));
        let refused = Err(Refused::NotEnoughStarted);
        assert_eq!(check(STRICT, &members(2, 1), &[2], &add(8, false)), refused);
        assert_eq!(
            check(STRICT, &members(3, 2), &[2, 3], &add(8, false)),
            refused
        );
        assert_eq!(check(LOOSE, &members(2, 1), &[2], &add(8, false)), Ok(()));
        let unhealthy = Err(Refused::Unhealthy);
        assert_eq!(
            check(STRICT, &members(3, 3), &[2], &add(8, false)),
            unhealthy
        );
        assert_eq!(
            check(STRICT, &members(3, 3), &[2], &add(8, true)),
            unhealthy
        );
        assert_eq!(
            check(STRICT, &members(3, 3), &[2, 3], &add(8, false)),
            Ok(())
        );
        assert_eq!(
            check(STRICT, &members(5, 5), &[2, 3, 4], &add(8, true)),
            Ok(())
        );
    }

    #[test]
    fn member_is_healthy_after_five_seconds_of_connection() {
        let three = members(3, 3);
        let after = |seconds| {
            let situation = Situation {
                members: &three,
                me: 1,
                connected_for: &|_| Some(Duration::from_secs(seconds)),
                has_hung_disk: &|_| false,
                is_ready: &|_| true,
                can_vote: &|id| id != 9,
                added_voters: &[],
            };
            STRICT.check(&add(8, false), &situation, false)
        };
        assert_eq!(after(4), Err(Refused::Unhealthy));
        assert_eq!(after(5), Ok(()));
    }

    #[test]
    fn member_remove_is_rejected_if_it_would_lose_the_quorum() {
        let refused = Err(Refused::NotEnoughStarted);
        assert_eq!(check(STRICT, &members(1, 1), &[], &remove(1)), refused);
        assert_eq!(check(LOOSE, &members(1, 1), &[], &remove(1)), refused);
        assert_eq!(check(STRICT, &members(2, 1), &[], &remove(1)), refused);
        assert_eq!(check(STRICT, &members(2, 2), &[2], &remove(1)), Ok(()));
        assert_eq!(
            check(STRICT, &members(3, 3), &[2], &remove(3)),
            Ok(()),
            "a member that is down can be removed"
        );
        let unhealthy = Err(Refused::Unhealthy);
        assert_eq!(check(STRICT, &members(3, 3), &[2], &remove(2)), unhealthy);
        assert_eq!(check(STRICT, &members(3, 3), &[2], &remove(1)), unhealthy);
        assert_eq!(check(STRICT, &members(3, 3), &[2, 3], &remove(1)), Ok(()));
        let mut with_learner = members(3, 3);
        with_learner.push(learner(4));
        assert_eq!(check(STRICT, &with_learner, &[], &remove(4)), Ok(()));
        assert_eq!(
            check(STRICT, &members(2, 2), &[7], &remove(7)),
            Err(Refused::NotFound)
        );
    }

    #[test]
    fn removal_must_not_make_the_quorum_depend_on_a_hung_disk() {
        let with_hung_n3 = |count, change| {
            let situation = Situation {
                members: &members(count, count),
                me: 1,
                connected_for: &|_| Some(HEALTHY_AFTER),
                has_hung_disk: &|id| id == 3,
                is_ready: &|_| true,
                can_vote: &|id| id != 9,
                added_voters: &[],
            };
            STRICT.check(&change, &situation, false)
        };
        assert_eq!(with_hung_n3(3, remove(1)), Err(Refused::Unhealthy));
        assert_eq!(with_hung_n3(3, remove(2)), Err(Refused::Unhealthy));
        assert_eq!(with_hung_n3(3, remove(3)), Ok(()));
        assert_eq!(with_hung_n3(3, add(8, false)), Ok(()));
        assert_eq!(with_hung_n3(4, remove(2)), Ok(()));
    }

    #[test]
    fn neither_a_vetted_removal_nor_a_promotion_counts_on_a_hung_disk() {
        let mut four = members(3, 3);
        four.push(learner(4));
        let check = |hung, change| {
            let situation = Situation {
                members: &four,
                me: 1,
                connected_for: &|_| Some(HEALTHY_AFTER),
                has_hung_disk: &|id| id == hung,
                is_ready: &|_| true,
                can_vote: &|id| id != 9,
                added_voters: &[],
            };
            STRICT.check(&change, &situation, true)
        };
        assert_eq!(check(3, remove(2)), Err(Refused::Unhealthy));
        assert_eq!(check(4, remove(2)), Ok(()));
        let promote = || Reconfiguration::Promote { id: 4 };
        assert_eq!(check(4, promote()), Err(Refused::LearnerNotReady));
        assert_eq!(check(3, promote()), Ok(()));
    }

    #[test]
    fn only_a_change_of_rafts_voters_needs_answers_from_their_new_majority() {
        let situation = Situation {
            members: &members(6, 6),
            me: 1,
            connected_for: &|_| Some(HEALTHY_AFTER),
            has_hung_disk: &|id| id == 5,
            is_ready: &|_| true,
            can_vote: &|id| id != 9,
            added_voters: &[],
        };
        let roll_call = |rules: Rules, change| {
            let call = rules.roll_call(&change, (1..=5).collect(), &situation)?;
            Some((Vec::from_iter(call.asked), call.needed))
        };
        assert_eq!(roll_call(STRICT, remove(1)), Some((vec![2, 3, 4], 3)));
        assert_eq!(roll_call(STRICT, remove(5)), Some((vec![1, 2, 3, 4], 3)));
        let promote = Reconfiguration::Promote { id: 7 };
        assert_eq!(roll_call(STRICT, promote), Some((vec![1, 2, 3, 4, 7], 4)));
        assert_eq!(roll_call(STRICT, remove(6)), None, "6 doesn't vote yet");
        assert_eq!(roll_call(STRICT, add(8, false)), None);
        assert_eq!(roll_call(LOOSE, remove(1)), None);
    }

    fn replica(id: NodeId) -> Member {
        Member {
            is_replica: true,
            ..learner(id)
        }
    }

    #[test]
    fn replicas_have_their_own_limit_and_can_be_added_while_a_voter_is_down() {
        let mut all = members(3, 3);
        all.extend((10..25).map(replica));
        let add_replica = Reconfiguration::AddReplica {
            id: 30,
            peer_urls: vec!["http://n30:2380".to_owned()],
        };
        let demote = Reconfiguration::Demote { id: 3 };
        assert_eq!(check(STRICT, &all, &[2], &add_replica), Ok(()));
        assert_eq!(check(STRICT, &all, &[2], &demote), Ok(()));
        assert_eq!(check(STRICT, &all, &[2, 3], &add(8, true)), Ok(()));
        all.push(replica(25));
        for change in [add_replica, demote] {
            assert_eq!(
                check(STRICT, &all, &[2], &change),
                Err(Refused::TooManyReplicas)
            );
            assert_eq!(
                change.check_level(feature_level::PREVIOUS),
                Err(Refused::NeedsUpgrade)
            );
        }
        let swap = Reconfiguration::Swap { old: 3, new: 10 };
        assert_eq!(check(STRICT, &all, &[2], &swap), Ok(()));
    }

    #[test]
    fn a_vote_moves_only_from_a_voter_to_a_ready_replica() {
        let mut all = members(3, 3);
        all.extend([learner(4), replica(5), replica(9)]);
        let swap =
            |all: &[Member], old, new| check(LOOSE, all, &[], &Reconfiguration::Swap { old, new });
        assert_eq!(swap(&all, 3, 5), Ok(()));
        assert_eq!(swap(&all, 5, 5), Err(Refused::NotVoter));
        assert_eq!(swap(&all, 3, 3), Err(Refused::NotReplica));
        assert_eq!(swap(&all, 3, 4), Err(Refused::NotReplica));
        assert_eq!(swap(&all, 3, 7), Err(Refused::NotFound));
        assert_eq!(swap(&all, 3, 9), Err(Refused::ReplicaNotReady));
        assert_eq!(swap(&all[2..], 3, 5), Err(Refused::LastVoter));
        let demote = Reconfiguration::Demote { id: 2 };
        assert_eq!(check(STRICT, &all, &[2], &demote), Err(Refused::Unhealthy));
    }

    #[test]
    fn swaps_run_one_at_a_time_and_always_call_the_roll() {
        let mut all = members(5, 5);
        all.extend([replica(6), replica(7)]);
        all[5].lost_vote = Some(quorate_raft::LostVote {
            to: 3,
            at_ms: 0,
            is_automatic: true,
        });
        let halfway = Situation {
            members: &all,
            me: 1,
            connected_for: &|_| Some(HEALTHY_AFTER),
            has_hung_disk: &|_| false,
            is_ready: &|_| true,
            can_vote: &|_| true,
            added_voters: &[3],
        };
        let swap = |old| Reconfiguration::Swap { old, new: 7 };
        assert_eq!(
            LOOSE.check(&swap(2), &halfway, false),
            Err(Refused::SwapInProgress)
        );
        assert_eq!(LOOSE.check(&swap(3), &halfway, false), Ok(()));
        let call = LOOSE
            .roll_call(&swap(3), (1..=3).collect(), &halfway)
            .unwrap();
        assert_eq!((Vec::from_iter(call.asked), call.needed), (vec![1, 2], 2));
    }

    #[test]
    fn no_vote_moves_if_one_disk_would_then_acknowledge_writes() {
        // The outcomes of a swap, a replacement and a demotion of `old`.
        let outcomes = |votes, added_voters: &[NodeId], old| {
            let mut all = members(votes, votes);
            all.push(replica(8));
            let now = Situation {
                members: &all,
                me: 1,
                connected_for: &|_| Some(HEALTHY_AFTER),
                has_hung_disk: &|_| false,
                is_ready: &|_| true,
                can_vote: &|_| true,
                added_voters,
            };
            [
                LOOSE.check(&Reconfiguration::Swap { old, new: 8 }, &now, true),
                now.keeps_two_voters(old),
                LOOSE.check(&Reconfiguration::Demote { id: old }, &now, true),
            ]
        };
        assert_eq!(outcomes(3, &[3], 2), [Err(Refused::SwapInProgress); 3]);
        assert_eq!(outcomes(3, &[3], 3), [Ok(()); 3], "the newcomer can fail");
        assert_eq!(outcomes(3, &[], 2), [Ok(()); 3]);
        assert_eq!(outcomes(4, &[4], 2), [Ok(()); 3]);
        let too_few = Err(Refused::LastVoter);
        assert_eq!(outcomes(2, &[], 2), [too_few, too_few, Ok(())]);
    }

    #[test]
    fn removal_waits_for_a_newcomer_if_one_disk_would_then_acknowledge_writes() {
        for rules in [STRICT, LOOSE] {
            let removal = |votes, added_voters: &[NodeId], id| {
                let now = Situation {
                    members: &members(votes, votes),
                    me: 1,
                    connected_for: &|_| Some(HEALTHY_AFTER),
                    has_hung_disk: &|_| false,
                    is_ready: &|_| true,
                    can_vote: &|_| true,
                    added_voters,
                };
                rules.check(&remove(id), &now, false)
            };
            let refused = Err(Refused::NotEnoughStarted);
            assert_eq!(removal(3, &[3], 2), refused);
            assert_eq!(removal(4, &[3, 4], 2), refused);
            assert_eq!(removal(2, &[2], 1), refused);
            assert_eq!(removal(3, &[3], 3), Ok(()), "the newcomer can go");
            assert_eq!(removal(2, &[2], 2), Ok(()));
            assert_eq!(removal(4, &[4], 2), Ok(()));
            assert_eq!(removal(2, &[], 2), Ok(()));
        }
    }

    #[test]
    fn invalid_changes_are_rejected_with_or_without_the_strict_check() {
        let mut four = members(3, 3);
        four.push(learner(4));
        for rules in [STRICT, LOOSE] {
            let check = |change: &Reconfiguration| check(rules, &four, &[2, 3, 4], change);
            assert_eq!(check(&add(2, false)), Err(Refused::IdExists));
            assert_eq!(check(&add(8, true)), Err(Refused::TooManyLearners));
            let elsewhere = |id, url: &str| Reconfiguration::Update {
                id,
                peer_urls: vec![url.to_owned()],
            };
            assert_eq!(check(&elsewhere(7, "http://new:1")), Err(Refused::NotFound));
            assert_eq!(
                check(&elsewhere(2, "http://n3:2380")),
                Err(Refused::PeerUrlExists)
            );
            assert_eq!(check(&elsewhere(2, "http://n2:2380")), Ok(()));
            let again = Reconfiguration::Add {
                id: 8,
                peer_urls: vec!["http://n4:2380".to_owned()],
                is_learner: false,
            };
            assert_eq!(check(&again), Err(Refused::PeerUrlExists));
            let promote = |id| Reconfiguration::Promote { id };
            assert_eq!(check(&promote(2)), Err(Refused::NotLearner));
            assert_eq!(check(&promote(7)), Err(Refused::NotFound));
            assert_eq!(check(&promote(4)), Ok(()));
        }
        four.push(learner(9));
        let not_ready = check(
            STRICT,
            &four,
            &[2, 3, 9],
            &Reconfiguration::Promote { id: 9 },
        );
        assert_eq!(not_ready, Err(Refused::LearnerNotReady));
    }
}
