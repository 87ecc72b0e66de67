//! After a restore by hand, decides which restore attempt a member supports, and when it joins that attempt. No I/O.
//!
//! Safety doesn't depend on this, because attempts never mix. The rules only keep members from ending up in different
//! attempts.

use quorate_base::types::NodeId;
use quorate_raft::RestoreAttempt;
use std::collections::BTreeMap;
use std::time::Duration;

/// How long a majority waits for the other members before it proposes an attempt. A member that is left out becomes a
/// latecomer, which can't join while there is no leader.
const GRACE: Duration = Duration::from_secs(1);
/// A proposal that has found no majority for this long can be replaced. Its supporters may be gone.
const OVERDUE: Duration = Duration::from_secs(5);

/// A member that has restored the same backup.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Standing {
    pub incarnation: u64,
    pub attempt: Option<RestoreAttempt>,
    pub has_joined: bool,
    /// It has writes from after this restore, and no operator has agreed to lose them.
    pub has_writes: bool,
}

/// This member and those that answer.
pub(super) type Standings = BTreeMap<NodeId, Standing>;

#[derive(Debug, PartialEq, Eq)]
pub(super) enum Step {
    Propose {
        round: u64,
        founders: BTreeMap<NodeId, u64>,
    },
    Support(RestoreAttempt),
    Join(RestoreAttempt),
    /// Wait for the operator, because a new attempt would drop the given member's writes.
    AwaitChoice(NodeId),
    Wait,
}

/// `size` is the number of initial members. `waited` is how long a majority of them has been answering without having
/// joined an attempt. It restarts after each step that this member takes.
pub(super) fn decide(me: NodeId, all: &Standings, size: usize, waited: Duration) -> Step {
    let Some(own) = all.get(&me) else {
        return Step::Wait;
    };
    let attempts = || all.values().filter_map(|it| it.attempt.as_ref());
    let offers = || attempts().filter(|it| it.members.get(&me) == Some(&own.incarnation));
    let is_agreed = |attempt: &&RestoreAttempt| {
        let mut supporters = all
            .values()
            .filter(|it| it.attempt.as_ref() == Some(attempt));
        supporters.clone().count() > size / 2 || supporters.any(|it| it.has_joined)
    };
    if let Some(agreed) = offers().filter(is_agreed).max() {
        return Step::Join(agreed.clone());
    }
    let undecided = || all.iter().filter(|it| !it.1.has_joined);
    if let Some((node, _)) = all.iter().find(|it| it.1.has_writes)
        && undecided().count() > size / 2
    {
        return Step::AwaitChoice(*node);
    }
    if let Some(best) = offers().max()
        && own
            .attempt
            .as_ref()
            .is_none_or(|own| own < best && waited >= OVERDUE)
    {
        return Step::Support(best.clone());
    }
    let founders = BTreeMap::from_iter(undecided().map(|(node, it)| (*node, it.incarnation)));
    let patience = match undecided().any(|it| it.1.attempt.is_some()) {
        // The others get time to settle on the best proposal first.
        true => 2 * OVERDUE,
        false if founders.len() < size => GRACE,
        false => Duration::ZERO,
    };
    if founders.len() <= size / 2 || founders.keys().next() != Some(&me) || waited < patience {
        return Step::Wait;
    }
    let round = attempts()
        .map(|it| it.round.saturating_add(1))
        .max()
        .unwrap_or(0);
    Step::Propose { round, founders }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Lets the members in `present` take turns for some seconds. They don't see the others.
    fn run(all: &mut Standings, present: &[NodeId], seconds: u64) {
        let mut acted = BTreeMap::new();
        for (now, me) in (0..seconds).flat_map(|now| present.iter().map(move |me| (now, *me))) {
            let mut seen = all.clone();
            seen.retain(|node, _| present.contains(node));
            let waited = Duration::from_secs(now - acted.get(&me).unwrap_or(&0));
            let step = decide(me, &seen, all.len(), waited);
            let own = all.get_mut(&me).unwrap();
            (own.attempt, own.has_joined) = match step {
                _ if own.has_joined => continue,
                Step::Wait | Step::AwaitChoice(_) => continue,
                Step::Join(attempt) => (Some(attempt), true),
                Step::Support(attempt) => (Some(attempt), false),
                Step::Propose { round, founders } => (
                    Some(RestoreAttempt {
                        round,
                        id: own.incarnation,
                        origin: 1,
                        members: founders,
                    }),
                    false,
                ),
            };
            acted.insert(me, now);
        }
    }

    fn restored(incarnation: u64) -> Standing {
        Standing {
            incarnation,
            attempt: None,
            has_joined: false,
            has_writes: false,
        }
    }

    fn cluster(size: u64) -> Standings {
        (1..=size).map(|node| (node, restored(node))).collect()
    }

    /// The ID of the attempt that each member has joined, or 0.
    fn joined(all: &Standings) -> Vec<u64> {
        let id = |it: &Standing| {
            it.attempt
                .as_ref()
                .filter(|_| it.has_joined)
                .map_or(0, |it| it.id)
        };
        all.values().map(id).collect()
    }

    #[test]
    fn it_takes_a_majority_and_leaves_the_rest_to_claim() {
        let mut all = cluster(4);
        run(&mut all, &[2, 3], 60);
        assert_eq!(joined(&all), [0; 4]);
        run(&mut all, &[2, 3, 4], 4);
        run(&mut all, &[1, 2, 3, 4], 60);
        assert_eq!(joined(&all), [0, 2, 2, 2]);
    }

    #[test]
    fn proposal_is_replaced_if_its_other_founder_never_returns() {
        let mut all = cluster(3);
        run(&mut all, &[2, 1], 2);
        assert!(all[&1].attempt.is_some() && all[&2].attempt.is_none());
        run(&mut all, &[1, 3], 20);
        assert_eq!(joined(&all), [1, 0, 1]);
    }

    #[test]
    fn competing_proposals_end_in_one_attempt() {
        let mut all = cluster(3);
        run(&mut all, &[3, 1], 2);
        run(&mut all, &[3, 2], 2);
        run(&mut all, &[1, 2, 3], 60);
        assert_eq!(joined(&all), [0, 2, 2]);
    }

    #[test]
    fn second_attempt_waits_for_a_choice_if_the_first_has_writes() {
        let mut all = cluster(3);
        run(&mut all, &[1, 2], 4);
        all.get_mut(&1).unwrap().has_writes = true;
        all.insert(2, restored(22));
        run(&mut all, &[1, 2, 3], 60);
        assert_eq!(joined(&all), [1, 0, 0]);
    }

    #[test]
    fn founder_that_is_restored_again_never_rejoins_its_attempt() {
        let mut all = cluster(3);
        run(&mut all, &[1, 2], 4);
        all.insert(2, restored(22));
        run(&mut all, &[1, 2], 60);
        assert_eq!(joined(&all), [1, 0, 0]);
        run(&mut all, &[1, 2, 3], 4);
        assert_eq!(joined(&all), [1, 22, 22]);
    }
}
