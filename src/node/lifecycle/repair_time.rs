//! Decides when a running member with a damaged state stops for its repair. No I/O.
//!
//! A stopped member doesn't vote. So it stops only if a repair would help, and if the other members can do without it.

/// What the member can repair its state from.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Remedy {
    /// A peer's state, or its own snapshot and log.
    Known,
    /// The member knows of no copy, but a repair would search more thoroughly, and none has run yet.
    Untried,
    Missing,
}

#[derive(Clone, Copy, Debug)]
pub(super) struct Quorum {
    pub(super) voters: usize,
    /// The other voters that respond.
    pub(super) others: usize,
    pub(super) is_voter: bool,
}

impl Quorum {
    /// Whether to postpone the repair: the quorum needs this member now, but won't once another voter returns.
    fn is_worth_waiting_for(self) -> bool {
        let majority = self.voters / 2 + 1;
        self.is_voter && self.others + 1 == majority && self.voters > majority
    }
}

/// Whether to stop for the repair now. `is_met` means that a read or a write has hit the damage, not just the scrubber.
/// Calls then fail until the repair.
pub(super) fn is_due(remedy: Remedy, is_met: bool, quorum: Quorum) -> bool {
    match remedy {
        Remedy::Known => is_met || !quorum.is_worth_waiting_for(),
        Remedy::Untried => is_met && !quorum.is_worth_waiting_for(),
        Remedy::Missing => false,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn quorum(voters: usize, others: usize) -> Quorum {
        Quorum {
            voters,
            others,
            is_voter: true,
        }
    }

    #[test]
    fn damage_that_nobody_meets_waits_while_the_quorum_needs_the_member() {
        let stops = |voters, others| is_due(Remedy::Known, false, quorum(voters, others));
        assert!(!stops(3, 1) && !stops(5, 2) && !stops(4, 2));
        assert!(stops(3, 2) && stops(5, 3));
        // Waiting wouldn't help. Either the quorum is already lost, or the cluster is too small to have one without
        // this member.
        assert!(stops(3, 0) && stops(1, 0) && stops(2, 1));
        let learner = Quorum {
            is_voter: false,
            ..quorum(3, 1)
        };
        assert!(is_due(Remedy::Known, false, learner));
    }

    #[test]
    fn needed_member_stops_only_for_a_repair_that_will_work() {
        assert!(is_due(Remedy::Known, true, quorum(3, 1)));
        assert!(!is_due(Remedy::Untried, true, quorum(3, 1)));
        assert!(is_due(Remedy::Untried, true, quorum(1, 0)));
        assert!(!is_due(Remedy::Untried, false, quorum(1, 0)));
        assert!(!is_due(Remedy::Missing, true, quorum(3, 2)));
    }
}
