use super::super::fault::{Corruption, Store, Who};
use super::*;
use rand::SeedableRng;
use rand::rngs::StdRng;

fn roles(leader: usize, nodes: usize) -> Roles {
    let members: Vec<usize> = (1..=nodes).collect();
    Roles::new(Some(leader), &members, &mut StdRng::seed_from_u64(1))
}

fn cut(shape: Shape, nodes: usize) -> (Roles, LinkStates) {
    let roles = roles(2, nodes);
    let fault = Fault::Partition {
        shape,
        how: Cut::Drop,
    };
    let world = effect(&fault, &roles, 0, 9000).unwrap();
    (roles, world.links)
}

/// The number of members that are connected to `node` in both directions, including itself.
fn reach(links: &LinkStates, roles: &Roles, node: usize) -> usize {
    let both = |other: usize| !links.is_cut(node, other) && !links.is_cut(other, node);
    roles.members().iter().filter(|other| both(**other)).count()
}

#[test]
fn partition_shapes_put_the_leader_on_the_expected_side() {
    for nodes in [3, 5] {
        let (roles, links) = cut(Shape::Minority, nodes);
        assert_eq!(reach(&links, &roles, 2), roles.majority());
        let (roles, links) = cut(Shape::Majority, nodes);
        assert_eq!(reach(&links, &roles, 2), nodes - roles.majority());
        let (roles, links) = cut(Shape::IsolateLeader, nodes);
        assert_eq!(reach(&links, &roles, 2), 1);
    }
}

#[test]
fn quorum_loss_partition_leaves_only_the_hub_connected_to_a_quorum() {
    let (roles, links) = cut(Shape::QuorumLoss, 5);
    let able: Vec<usize> = roles
        .members()
        .iter()
        .copied()
        .filter(|node| reach(&links, &roles, *node) >= roles.majority())
        .collect();
    assert_eq!(able, [roles.follower()]);
    assert_ne!(roles.follower(), 2);
}

#[test]
fn each_ring_member_reaches_a_quorum_but_not_all_members() {
    for (nodes, heard) in [(5, 3), (7, 5)] {
        let (roles, links) = cut(Shape::Ring, nodes);
        for node in 1..=nodes {
            assert_eq!(reach(&links, &roles, node), heard);
        }
    }
}

#[test]
fn half_deaf_partition_leaves_the_leader_one_response_short_of_a_quorum() {
    for nodes in [3, 5] {
        let (roles, links) = cut(Shape::LeaderHalfDeaf, nodes);
        let heard = (1..=nodes)
            .filter(|n| *n != 2 && !links.is_cut(*n, 2))
            .count();
        assert_eq!(heard + 2, roles.majority());
        assert!((1..=nodes).all(|n| n == 2 || !links.is_cut(2, n)));
    }
}

#[test]
fn constrained_partition_isolates_the_hub_before_the_leader() {
    let roles = roles(1, 5);
    let fault = Fault::Partition {
        shape: Shape::Constrained,
        how: Cut::Drop,
    };
    let early = effect(&fault, &roles, 0, 9000).unwrap().links;
    let late = effect(&fault, &roles, 4000, 9000).unwrap().links;
    assert_eq!(reach(&early, &roles, roles.follower()), 1);
    assert_eq!(reach(&early, &roles, 1), 4);
    assert_eq!(reach(&late, &roles, 1), 1);
    assert_eq!(reach(&late, &roles, roles.follower()), 4);
}

#[test]
fn swizzle_isolates_and_reconnects_members_one_at_a_time() {
    let roles = roles(1, 5);
    let open = |at: u64| {
        let links = effect(&Fault::Swizzle, &roles, at, 8000).unwrap().links;
        (1..=5).filter(|n| reach(&links, &roles, *n) > 1).count()
    };
    assert_eq!([open(0), open(2500), open(4500), open(6500)], [4, 3, 4, 5]);
}

#[test]
fn overlapping_faults_keep_the_worse_state() {
    let roles = roles(1, 3);
    let pause = Fault::Pause { who: Who::Leader };
    let kill = Fault::Kill { who: Who::Leader };
    let pause = effect(&pause, &roles, 0, 100).unwrap();
    let both = pause.and(effect(&kill, &roles, 0, 100).unwrap());
    assert_eq!(both.life(1), Life::Down);
    assert_eq!(both.life(2), Life::Up);
}

#[test]
fn overlapping_disk_and_clock_faults_keep_the_worse_values() {
    let roles = roles(1, 3);
    let disk = |trouble| {
        let who = Who::Leader;
        effect(&Fault::Disk { who, trouble }, &roles, 0, 100).unwrap()
    };
    let both = disk(DiskFault::Slow { ms: 5 }).and(disk(DiskFault::Hang));
    assert_eq!(both.disks, BTreeMap::from([(1, DiskFault::Hang)]));
    let clock = |offset_ms, rate_per_mille| {
        let fault = Fault::Clock {
            who: Who::Leader,
            offset_ms,
            rate_per_mille,
        };
        effect(&fault, &roles, 0, 100).unwrap()
    };
    let both = clock(500, -20).and(clock(-3000, 10));
    let worst = Skew {
        offset_ms: -3000,
        rate_per_mille: -20,
    };
    assert_eq!(both.clocks, BTreeMap::from([(1, worst)]));
    assert!(both.lives.is_empty() && both.links.is_clear());
}

#[test]
fn member_is_down_while_its_files_are_damaged() {
    let fault = Fault::Damage {
        who: Who::Follower,
        what: Store::Log,
        how: Corruption::Flip,
    };
    let roles = roles(1, 3);
    let world = effect(&fault, &roles, 50, 100).unwrap();
    assert_eq!(
        world.lives,
        BTreeMap::from([(roles.follower(), Life::Down)])
    );
}

#[test]
fn partition_shape_rest_leaves_only_a_random_majority_connected() {
    let (roles, links) = cut(Shape::Rest, 5);
    for node in roles.quorum() {
        assert_eq!(reach(&links, &roles, *node), 3);
    }
    for node in roles.rest() {
        assert_eq!(reach(&links, &roles, *node), 1);
    }
}

#[test]
fn rolling_restart_restarts_the_leader_last() {
    let roles = roles(3, 3);
    let down: Vec<Vec<usize>> = [0, 1500, 3000, 6000]
        .into_iter()
        .map(|at| {
            let world = effect(&Fault::RollingRestart, &roles, at, 9000).unwrap();
            world.lives.into_keys().collect()
        })
        .collect();
    assert_eq!(down.iter().map(Vec::len).collect::<Vec<_>>(), [1, 0, 1, 1]);
    assert_eq!(down.last().unwrap(), &[3]);
}

#[test]
fn catch_up_is_interrupted_later_in_each_round() {
    let roles = roles(2, 3);
    let fault = Fault::CatchUp {
        away_ms: 1000,
        rate: 50_000,
        after_ms: 100,
        down_ms: 400,
        strikes: Interruption::Receiver,
    };
    let at = |ms: u64| effect(&fault, &roles, ms, 9000).unwrap();
    let follower = roles.follower();
    assert!(at(0).links.is_cut(2, follower));
    assert!(!at(1050).links.is_cut(2, follower));
    assert_eq!(at(1050).links.link(2, follower).rate, Some(50_000));
    assert_eq!(at(1099).life(follower), Life::Up);
    assert_eq!(at(1100).life(follower), Life::Down);
    // The second round begins after 1500 ms, and gives the follower 200 ms to catch up.
    assert_eq!(at(1500 + 1199).life(follower), Life::Up);
    assert_eq!(at(1500 + 1200).life(follower), Life::Down);
    assert_eq!(at(1500 + 1200).life(2), Life::Up);
}
