//! Binds a fault's roles to nodes when the fault begins.

use super::fault::Who;
use quorate_fault_injection::links::link_state::LinkStates;
use rand::RngExt;
use rand::rngs::StdRng;
use rand::seq::{IndexedRandom, SliceRandom};

/// The role assignment of one fault.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Roles {
    /// `None` if there was no leader when the fault began. The first member in `order` then takes the role.
    pub leader: Option<usize>,
    /// All members, the leader first, the others in an order drawn from the seed.
    order: Vec<usize>,
    /// All members in an order drawn from the seed; the leader can be anywhere.
    drawn: Vec<usize>,
    /// The member that [`Who::One`] means, if it isn't drawn.
    target: Option<usize>,
    /// Replicas that have no role, each with the member whose link faults it shares.
    neighbors: Vec<(usize, usize)>,
}

impl Roles {
    /// # Panics
    /// If `members` is empty.
    pub fn new(leader: Option<usize>, members: &[usize], random: &mut StdRng) -> Self {
        assert!(!members.is_empty(), "a cluster has members");
        let mut order: Vec<usize> = members.to_vec();
        order.shuffle(random);
        let drawn = order.clone();
        if let Some(leader) = leader {
            order.sort_by_key(|node| *node != leader);
        }
        Self {
            leader,
            order,
            drawn,
            target: None,
            neighbors: Vec::new(),
        }
    }

    /// Puts most replicas beside a random member, as if in the same rack. A partition then takes them along with that
    /// member. The other replicas reach every side.
    #[must_use]
    pub fn with_replicas(mut self, replicas: &[usize], random: &mut StdRng) -> Self {
        for &replica in replicas {
            if random.random_ratio(7, 8) {
                let member = self.order.choose(random);
                self.neighbors.extend(member.map(|it| (replica, *it)));
            }
        }
        self
    }

    /// Extends the faults of the members' links to the replicas beside them.
    pub fn extend_to_replicas(&self, links: &LinkStates) -> LinkStates {
        let rack = |member: usize| {
            let beside = self.neighbors.iter().filter(move |it| it.1 == member);
            beside.map(|it| it.0).chain([member])
        };
        let mut all = LinkStates::clear();
        for (from, to, link) in links.faulty_links() {
            for (from, to) in rack(from).flat_map(|a| rack(to).map(move |b| (a, b))) {
                all.worsen(from, to, link);
            }
        }
        all
    }

    /// Keeps these nodes out of the random majority, as long as there are enough others.
    #[must_use]
    pub fn excluding_from_quorum(mut self, nodes: impl Fn(usize) -> bool) -> Self {
        self.drawn.sort_by_key(|node| nodes(*node));
        self
    }

    /// Aims the faults for one member or one follower at `target`, if it is a member.
    #[must_use]
    pub fn aimed_at(mut self, target: Option<usize>) -> Self {
        self.target = target.filter(|it| self.order.contains(it));
        self.order[1..].sort_by_key(|node| Some(*node) != target);
        self
    }

    /// Makes the first node the leader, and keeps the others in the given order.
    ///
    /// # Panics
    /// If `order` is empty.
    pub fn in_order(order: Vec<usize>) -> Self {
        assert!(!order.is_empty(), "a cluster has members");
        let leader = order.first().copied();
        Self {
            leader,
            drawn: order.clone(),
            order,
            target: None,
            neighbors: Vec::new(),
        }
    }

    pub fn members(&self) -> &[usize] {
        &self.order
    }

    /// The leader, or its stand-in if there was none.
    pub fn first(&self) -> usize {
        self.order.first().copied().unwrap_or(1)
    }

    /// All but the leader.
    pub fn others(&self) -> &[usize] {
        self.order.get(1..).unwrap_or_default()
    }

    /// The follower that the fault targets: the first member after the leader.
    pub fn follower(&self) -> usize {
        self.others()
            .first()
            .copied()
            .unwrap_or_else(|| self.first())
    }

    pub fn majority(&self) -> usize {
        self.order.len() / 2 + 1
    }

    /// A random majority.
    pub fn quorum(&self) -> &[usize] {
        self.drawn.get(..self.majority()).unwrap_or_default()
    }

    /// All but [`Roles::quorum`].
    pub fn rest(&self) -> &[usize] {
        self.drawn.get(self.majority()..).unwrap_or_default()
    }

    /// The members that `who` selects.
    pub fn who(&self, who: Who) -> Vec<usize> {
        match who {
            Who::Leader => vec![self.first()],
            Who::Follower => vec![self.follower()],
            Who::One if let Some(target) = self.target => vec![target],
            // Pick any member, including the leader. A fixed position in `order` would be either always or never the
            // leader. So use the randomly chosen follower's number as a seed for a position in the sorted list.
            Who::One => {
                let mut sorted = self.order.clone();
                sorted.sort_unstable();
                // The factor must share no divisor with any cluster size.
                let at = self.follower() * 67 % sorted.len();
                sorted.get(at).copied().into_iter().collect()
            }
            Who::Majority => self.order.iter().copied().take(self.majority()).collect(),
            Who::Followers => {
                let count = self.order.len() + 1 - self.majority();
                self.others().iter().copied().take(count).collect()
            }
            Who::All => self.order.clone(),
            Who::Rest => self.rest().to_vec(),
            Who::Node(node) => vec![node],
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use rand::SeedableRng;
    use std::collections::BTreeSet;

    #[test]
    fn target_gets_the_roles_of_one_member_and_of_the_follower() {
        for seed in 0..20 {
            let roles = Roles::new(Some(2), &[1, 2, 3, 4], &mut StdRng::seed_from_u64(seed));
            assert_eq!(roles.clone().aimed_at(Some(9)), roles);
            let aimed = roles.aimed_at(Some(4));
            let chosen = [Who::Leader, Who::Follower, Who::One].map(|who| aimed.who(who));
            assert_eq!(chosen, [[2], [4], [4]]);
        }
    }

    #[test]
    fn replica_is_cut_off_together_with_its_neighbor() {
        use quorate_fault_injection::links::link_state::Cut;
        let mut roles = Roles::in_order(vec![1, 2, 3]);
        roles.neighbors = vec![(4, 1), (5, 3)];
        let links = roles.extend_to_replicas(&LinkStates::cut([(1, 2), (1, 3)], Cut::Drop));
        let cut = Vec::from_iter(links.faulty_links().map(|it| (it.0, it.1)));
        assert_eq!(cut, [(1, 2), (1, 3), (1, 5), (4, 2), (4, 3), (4, 5)]);
    }

    #[test]
    fn spared_member_is_kept_out_of_the_quorum() {
        let members: Vec<usize> = (1..=5).collect();
        for seed in 0..20 {
            let roles = Roles::new(Some(2), &members, &mut StdRng::seed_from_u64(seed));
            let roles = roles.excluding_from_quorum(|node| node == 3);
            assert!(roles.rest().contains(&3));
            assert_eq!(roles.quorum().len(), 3);
        }
    }

    #[test]
    fn members_are_split_into_a_random_quorum_and_the_rest() {
        let members: Vec<usize> = (1..=5).collect();
        let mut without_leader = 0;
        for seed in 0..40 {
            let roles = Roles::new(Some(2), &members, &mut StdRng::seed_from_u64(seed));
            assert_eq!(roles.first(), 2);
            assert_eq!((roles.quorum().len(), roles.rest().len()), (3, 2));
            let all: BTreeSet<usize> = roles.quorum().iter().chain(roles.rest()).copied().collect();
            assert_eq!(all.len(), 5);
            without_leader += usize::from(!roles.quorum().contains(&2));
        }
        assert!((5..35).contains(&without_leader), "{without_leader} of 40");
    }
}
