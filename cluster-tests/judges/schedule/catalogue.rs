//! The list of all nemeses. The names come from Jepsen and the literature.

use super::fault::{Change, Corruption, DiskFault, Fault, Interruption, Scope, Shape, Store, Who};
use super::half_broken;
use super::kind::{
    AT_MARKS, DIVERGE, EVERY_STATE, Expectation, Nemesis, OVER_QUOTA, REPAIRS, RUNNING_SNAPSHOT,
    StepPattern,
};
use crate::record::timeline::Window;
use quorate_fault_injection::links::link_state::{Cut, LinkState};
use rand::RngExt;
use rand::rngs::StdRng;
use std::ops::Range;

const SERVES: Expectation = Expectation {
    serves_within: Some(8),
    elections_max: None,
    excuse: None,
};
const NO_MAJORITY: Expectation = may_be_unavailable("no majority is running");
const CORRUPT: Expectation = may_be_unavailable("the CORRUPT alarm rejects writes");
const NO_LINKS: Expectation = may_be_unavailable("no majority stays connected");
const NO_LARGE_PACKETS: Expectation = may_be_unavailable("no link can carry a large entry");
const NO_SPACE: Expectation = may_be_unavailable("no majority has space, so NOSPACE is right");
const NO_ROOM: Expectation = may_be_unavailable("the data exceeds the quota, so NOSPACE is right");
const NO_CANDIDATE: Expectation = may_be_unavailable(
    "of five or more members only the hub reaches a majority, and its log is too old to win",
);

const fn may_be_unavailable(excuse: &'static str) -> Expectation {
    Expectation {
        serves_within: None,
        excuse: Some(excuse),
        ..SERVES
    }
}

fn partition(shape: Shape) -> Fault {
    Fault::Partition {
        shape,
        how: Cut::Drop,
    }
}

/// A partition that randomly either drops packets, like a failed switch, or resets connections, like a firewall.
fn drop_or_reset(shape: Shape, random: &mut StdRng) -> Fault {
    let how = if random.random() {
        Cut::Drop
    } else {
        Cut::Reset
    };
    Fault::Partition { shape, how }
}

const fn nemesis(
    name: &'static str,
    expects: Expectation,
    make: fn(&mut StdRng) -> Fault,
) -> Nemesis {
    Nemesis {
        name,
        nodes_min: 3,
        expects,
        leader: false,
        real: true,
        lasts_ms: None,
        pattern: StepPattern::Single,
        make,
    }
}

const fn half_broken(
    name: &'static str,
    expects: Expectation,
    make: fn(&mut StdRng) -> Fault,
) -> Nemesis {
    let mut nemesis = nemesis(name, expects, make);
    nemesis.pattern = StepPattern::WithKill;
    nemesis
}

const fn freezing(
    name: &'static str,
    expects: Expectation,
    make: fn(&mut StdRng) -> Fault,
) -> Nemesis {
    let mut nemesis = nemesis(name, expects, make);
    nemesis.pattern = StepPattern::Repeated;
    nemesis
}

/// Allows the nemesis in a cluster of one member.
const fn allows_one_member(mut nemesis: Nemesis) -> Nemesis {
    nemesis.nodes_min = 1;
    nemesis
}

const fn needs_five_members(mut nemesis: Nemesis) -> Nemesis {
    nemesis.nodes_min = 5;
    nemesis
}

const fn at_leader(mut nemesis: Nemesis) -> Nemesis {
    nemesis.leader = true;
    nemesis
}

const fn simulated(mut nemesis: Nemesis) -> Nemesis {
    nemesis.real = false;
    nemesis
}

const fn lasting(mut nemesis: Nemesis, ms: Range<u64>) -> Nemesis {
    nemesis.lasts_ms = Some(ms);
    nemesis
}

const fn few_elections(mut nemesis: Nemesis, most: u32) -> Nemesis {
    nemesis.expects.elections_max = Some(most);
    nemesis
}

/// All nemeses.
pub const CATALOGUE: &[Nemesis] = &[
    nemesis("minority", SERVES, |random| {
        drop_or_reset(Shape::Minority, random)
    }),
    at_leader(nemesis("majority", SERVES, |random| {
        drop_or_reset(Shape::Majority, random)
    })),
    at_leader(nemesis("isolate-leader", SERVES, |random| {
        drop_or_reset(Shape::IsolateLeader, random)
    })),
    few_elections(
        nemesis("isolate-follower", SERVES, |random| {
            drop_or_reset(Shape::IsolateFollower, random)
        }),
        2,
    ),
    needs_five_members(nemesis("ring", SERVES, |_| partition(Shape::Ring))),
    at_leader(nemesis("bridge", SERVES, |_| partition(Shape::Bridge))),
    at_leader(nemesis("quorum-loss", SERVES, |_| {
        partition(Shape::QuorumLoss)
    })),
    at_leader(nemesis("constrained", NO_CANDIDATE, |_| {
        partition(Shape::Constrained)
    })),
    few_elections(nemesis("chained", SERVES, |_| partition(Shape::Chained)), 2),
    at_leader(nemesis("dangling", SERVES, |_| partition(Shape::Dangling))),
    at_leader(nemesis("leader-deaf", SERVES, |_| {
        partition(Shape::LeaderDeaf)
    })),
    at_leader(nemesis("leader-mute", SERVES, |_| {
        partition(Shape::LeaderMute)
    })),
    at_leader(nemesis("leader-half-deaf", SERVES, |_| {
        partition(Shape::LeaderHalfDeaf)
    })),
    few_elections(
        nemesis("follower-deaf", SERVES, |_| partition(Shape::FollowerDeaf)),
        2,
    ),
    few_elections(
        nemesis("follower-mute", SERVES, |_| partition(Shape::FollowerMute)),
        2,
    ),
    few_elections(
        nemesis("flapping", SERVES, |random| Fault::Flapping {
            shape: Shape::IsolateFollower,
            cut_ms: random.random_range(100..1500),
            open_ms: random.random_range(100..1000),
        }),
        3,
    ),
    at_leader(nemesis("flapping-leader", SERVES, |random| {
        Fault::Flapping {
            shape: Shape::IsolateLeader,
            cut_ms: random.random_range(100..1500),
            open_ms: random.random_range(300..1000),
        }
    })),
    nemesis("swizzle", NO_LINKS, |_| Fault::Swizzle),
    nemesis("kill-one", SERVES, |_| Fault::Kill { who: Who::One }),
    at_leader(nemesis("kill-leader", SERVES, |_| Fault::Kill {
        who: Who::Leader,
    })),
    at_leader(nemesis("kill-majority", NO_MAJORITY, |_| Fault::Kill {
        who: Who::Majority,
    })),
    // This tests an outage without an election: the leader survives, so it can keep its term. The outage is longer than
    // the TTL of the lease that the workload keeps renewing.
    at_leader(lasting(
        nemesis("kill-followers", NO_MAJORITY, |_| Fault::Kill {
            who: Who::Followers,
        }),
        9000..11_000,
    )),
    allows_one_member(at_leader(nemesis("kill-all", NO_MAJORITY, |_| {
        Fault::Kill { who: Who::All }
    }))),
    nemesis("crash-loop", SERVES, |random| Fault::CrashLoop {
        who: Who::One,
        every_ms: random.random_range(900..2500),
    }),
    allows_one_member(at_leader(nemesis("power-cut", NO_MAJORITY, |_| {
        Fault::PowerCut { who: Who::All }
    }))),
    at_leader(nemesis("pause-leader", SERVES, |_| Fault::Pause {
        who: Who::Leader,
    })),
    few_elections(
        nemesis("pause-follower", SERVES, |_| Fault::Pause {
            who: Who::Follower,
        }),
        2,
    ),
    at_leader(nemesis("rolling-restart", SERVES, |_| {
        Fault::RollingRestart
    })),
    nemesis("slow", SERVES, |random| Fault::Degrade {
        scope: Scope::All,
        quality: LinkState {
            delay_ms: random.random_range(5..40),
            ..LinkState::default()
        },
    }),
    nemesis("jitter", SERVES, |random| Fault::Degrade {
        scope: Scope::All,
        quality: LinkState {
            delay_ms: 1,
            jitter_ms: random.random_range(10..60),
            ..LinkState::default()
        },
    }),
    nemesis("lossy", SERVES, |random| Fault::Degrade {
        scope: Scope::All,
        quality: LinkState {
            loss_per_mille: random.random_range(2..20),
            ..LinkState::default()
        },
    }),
    nemesis("thin", SERVES, |random| Fault::Degrade {
        scope: Scope::Follower,
        quality: LinkState {
            rate: Some(random.random_range(20_000..200_000)),
            ..LinkState::default()
        },
    }),
    at_leader(nemesis("mtu", SERVES, |_| Fault::Degrade {
        scope: Scope::Leader,
        quality: LinkState {
            largest: Some(500),
            ..LinkState::default()
        },
    })),
    nemesis("half-open", SERVES, |_| Fault::Partition {
        shape: Shape::IsolateLeader,
        how: Cut::NewOnly,
    }),
    nemesis("grow-and-shrink", SERVES, |_| Fault::Members {
        change: Change::GrowAndShrink,
    }),
    nemesis("replace", SERVES, |_| Fault::Members {
        change: Change::Replace,
    }),
    at_leader(nemesis("remove-leader", SERVES, |_| Fault::Members {
        change: Change::RemoveLeader,
    })),
    at_leader(nemesis("transfer", SERVES, |random| Fault::Transfer {
        every_ms: random.random_range(300..900),
    })),
    at_leader(simulated(nemesis("bounce", SERVES, |random| {
        Fault::Bounce {
            delay_ms: random.random_range(200..400),
        }
    }))),
    nemesis("cpu", SERVES, |random| Fault::Throttle {
        who: Who::Follower,
        percent: random.random_range(10..40),
    }),
    at_leader(nemesis("cpu-leader", SERVES, |random| Fault::Throttle {
        who: Who::Leader,
        percent: random.random_range(10..40),
    })),
    nemesis("slow-consumers", SERVES, |_| Fault::SlowConsumers {
        watchers: 16,
    }),
    // Each round of `Fault::CatchUp` takes about three seconds or more, because the member must stay away long enough
    // to need a snapshot.
    lasting(
        nemesis("snapshot-kill", SERVES, |random| {
            catch_up(Interruption::Receiver, random)
        }),
        8000..14_000,
    ),
    lasting(
        nemesis("snapshot-power-cut", SERVES, |random| {
            catch_up(Interruption::PowerOfReceiver, random)
        }),
        8000..14_000,
    ),
    lasting(
        nemesis("snapshot-cut", SERVES, |random| {
            catch_up(Interruption::Link, random)
        }),
        8000..14_000,
    ),
    // With three members, the sender is down and the receiver has only part of a snapshot, so there is no majority.
    at_leader(lasting(
        nemesis("snapshot-kill-sender", NO_MAJORITY, |random| {
            catch_up(Interruption::Sender, random)
        }),
        8000..14_000,
    )),
    nemesis("disk-slow", SERVES, |random| Fault::Disk {
        who: Who::One,
        trouble: DiskFault::Slow {
            ms: random.random_range(10..200),
        },
    }),
    // Leadership moves once. The old leader must not take it back when its disk recovers after ten seconds.
    few_elections(
        at_leader(lasting(
            nemesis("disk-hang", SERVES, |_| Fault::Disk {
                who: Who::Leader,
                trouble: DiskFault::Hang,
            }),
            10_000..12_000,
        )),
        2,
    ),
    simulated(nemesis("disk-read-error", SERVES, |_| Fault::Disk {
        who: Who::One,
        trouble: DiskFault::ReadError,
    })),
    nemesis("disk-write-error", SERVES, |_| Fault::Disk {
        who: Who::One,
        trouble: DiskFault::WriteError,
    }),
    nemesis("disk-sync-error", SERVES, |_| Fault::Disk {
        who: Who::One,
        trouble: DiskFault::SyncError,
    }),
    nemesis("disk-full", SERVES, |_| Fault::Disk {
        who: Who::One,
        trouble: DiskFault::Full,
    }),
    simulated(nemesis("damage-log", SERVES, |random| {
        damage(Store::Log, random)
    })),
    simulated(nemesis("damage-state", SERVES, |random| {
        damage(Store::State, random)
    })),
    simulated(nemesis("damage-snapshot", SERVES, |random| {
        damage(Store::Snapshot, random)
    })),
    nemesis(REPAIRS[0], SERVES, |random| Fault::Damage {
        who: Who::One,
        what: Store::ALL[random.random_range(0..Store::ALL.len())],
        how: Corruption::ALL[random.random_range(0..Corruption::ALL.len())],
    }),
    lasting(
        at_leader(nemesis(REPAIRS[1], NO_MAJORITY, |random| {
            let what = [Store::Log, Store::State, Store::Log, Store::SmallFiles]
                [random.random_range(0..4)];
            let how = match what {
                // Only flip a bit in a log. If a majority loses the ends of its logs, the cluster can't repair itself
                // and has to wait for an operator.
                Store::Log => Corruption::Flip,
                _ => Corruption::ALL[random.random_range(0..Corruption::ALL.len())],
            };
            Fault::Damage {
                who: Who::Majority,
                what,
                how,
            }
        })),
        2000..3000,
    ),
    lasting(
        simulated(nemesis(DIVERGE, CORRUPT, |_| Fault::Diverge)),
        12_000..13_000,
    ),
    simulated(nemesis("damage-running", SERVES, |random| {
        Fault::DamageRunning {
            what: Store::ALL[random.random_range(0..Store::ALL.len())],
            how: Corruption::ALL[random.random_range(0..Corruption::ALL.len())],
        }
    })),
    simulated(nemesis(RUNNING_SNAPSHOT, SERVES, |random| {
        Fault::DamageRunning {
            what: Store::Snapshot,
            how: Corruption::ALL[random.random_range(0..Corruption::ALL.len())],
        }
    })),
    simulated(nemesis("damage-sector", SERVES, |_| Fault::BadSector)),
    lasting(
        simulated(nemesis(EVERY_STATE, NO_MAJORITY, |_| Fault::Damage {
            who: Who::All,
            what: Store::State,
            how: Corruption::Flip,
        })),
        300..600,
    ),
    simulated(nemesis("damage-old-disk", SERVES, |_| Fault::OldDisk)),
    simulated(nemesis(OVER_QUOTA, NO_ROOM, |_| Fault::OverQuota)),
    simulated(nemesis("greedy-clients", SERVES, |_| Fault::Greedy)),
    Nemesis {
        pattern: StepPattern::Traps,
        ..simulated(nemesis(AT_MARKS, SERVES, |_| Fault::Kill { who: Who::One }))
    },
    simulated(nemesis("defragment", SERVES, |_| Fault::Defragment)),
    simulated(nemesis("clock-jump", SERVES, |random| Fault::Clock {
        who: Who::One,
        offset_ms: random.random_range(-3_600_000..3_600_000),
        rate_per_mille: 0,
    })),
    simulated(nemesis("clock-rate", SERVES, |random| Fault::Clock {
        who: Who::One,
        offset_ms: 0,
        rate_per_mille: random.random_range(-50..50),
    })),
    simulated(nemesis("duplicate", SERVES, |random| Fault::Degrade {
        scope: Scope::All,
        quality: LinkState {
            duplicate_per_mille: random.random_range(5..100),
            ..LinkState::default()
        },
    })),
    simulated(nemesis("reorder", SERVES, |random| Fault::Degrade {
        scope: Scope::All,
        quality: LinkState {
            reorder_per_mille: random.random_range(5..100),
            ..LinkState::default()
        },
    })),
    // Faults that slow down or half break a cluster. Except for the freezes, a member is also killed while each one
    // lasts.
    at_leader(half_broken("slow-sync-leader", SERVES, |random| {
        half_broken::slow_sync(Who::Leader, random)
    })),
    half_broken("slow-sync-follower", SERVES, |random| {
        half_broken::slow_sync(Who::Follower, random)
    }),
    half_broken("slow-sync-all", SERVES, |random| {
        half_broken::slow_sync(Who::All, random)
    }),
    at_leader(half_broken("thin-link-leader", SERVES, |random| {
        half_broken::thin_link(Scope::Leader, random)
    })),
    half_broken("thin-link-follower", SERVES, |random| {
        half_broken::thin_link(Scope::Follower, random)
    }),
    half_broken("thin-link-all", SERVES, |random| {
        half_broken::thin_link(Scope::All, random)
    }),
    at_leader(half_broken("closed-port-leader", SERVES, |_| {
        half_broken::closed_port(Scope::Leader)
    })),
    half_broken("closed-port-follower", SERVES, |_| {
        half_broken::closed_port(Scope::Follower)
    }),
    half_broken("closed-port-all", NO_LINKS, |_| {
        half_broken::closed_port(Scope::All)
    }),
    at_leader(half_broken("lost-packets-leader", SERVES, |random| {
        half_broken::lost_packets(Scope::Leader, random)
    })),
    half_broken("lost-packets-follower", SERVES, |random| {
        half_broken::lost_packets(Scope::Follower, random)
    }),
    half_broken("lost-packets-all", NO_LARGE_PACKETS, |random| {
        half_broken::lost_packets(Scope::All, random)
    }),
    at_leader(freezing("freeze-leader", SERVES, |_| Fault::Pause {
        who: Who::Leader,
    })),
    freezing("freeze-follower", SERVES, |_| Fault::Pause {
        who: Who::Follower,
    }),
    freezing("freeze-all", NO_MAJORITY, |_| Fault::Pause {
        who: Who::All,
    }),
    simulated(at_leader(half_broken(
        "low-space-leader",
        SERVES,
        |random| half_broken::low_space(Who::Leader, random),
    ))),
    simulated(half_broken("low-space-follower", SERVES, |random| {
        half_broken::low_space(Who::Follower, random)
    })),
    simulated(half_broken("low-space-all", NO_SPACE, |random| {
        half_broken::low_space(Who::All, random)
    })),
    at_leader(half_broken("expired-cert-leader", SERVES, |_| {
        half_broken::expired_certificate(Scope::Leader)
    })),
    half_broken("expired-cert-follower", SERVES, |_| {
        half_broken::expired_certificate(Scope::Follower)
    }),
    half_broken("expired-cert-all", SERVES, |_| {
        half_broken::expired_certificate(Scope::All)
    }),
    simulated(at_leader(half_broken(
        "slow-dns-leader",
        SERVES,
        |random| half_broken::slow_dns(Scope::Leader, random),
    ))),
    simulated(half_broken("slow-dns-follower", SERVES, |random| {
        half_broken::slow_dns(Scope::Follower, random)
    })),
    simulated(half_broken("slow-dns-all", SERVES, |random| {
        half_broken::slow_dns(Scope::All, random)
    })),
];

/// The faults that need a cluster with replicas.
pub const WITH_REPLICAS: &[Nemesis] = &[
    nemesis("destroy-machine", SERVES, |random| Fault::Destroy {
        machines: 1,
        cuts_power: random.random(),
    }),
    nemesis("destroy-three-machines", SERVES, |random| Fault::Destroy {
        machines: 3,
        cuts_power: random.random(),
    }),
    lasting(
        nemesis("kill-amid-pauses", NO_MAJORITY, |random| Fault::Stutter {
            pause_ms: random.random_range(160..260),
            run_ms: random.random_range(40..80),
        }),
        6500..8000,
    ),
    // Each cut is long enough to cost a voter its vote, and the fault lasts for at least three cuts.
    lasting(
        nemesis("flapping-slowly", SERVES, |random| Fault::Flapping {
            shape: Shape::IsolateFollower,
            cut_ms: random.random_range(6000..7000),
            open_ms: random.random_range(500..6000),
        }),
        33_000..40_000,
    ),
    // Long enough for a simulated voter to lose its vote, and then to be removed.
    lasting(
        nemesis(LONG_ABSENCE, SERVES, |random| {
            drop_or_reset(Shape::IsolateFollower, random)
        }),
        11_000..14_000,
    ),
];

pub const LONG_ABSENCE: &str = "long-absence";

const SILENCE: &str = "silence-";
const SLOW_LINKS: &str = "slow-links";

/// The faults that also hit the links between a user's program and the members (`cluster-tests/runs/application/`). A
/// schedule includes them only if the user asks for them by name.
pub const FOR_PROGRAMS: &[Nemesis] = &[
    at_leader(nemesis("silence-leader", SERVES, |_| {
        partition(Shape::IsolateLeader)
    })),
    nemesis("silence-follower", SERVES, |_| {
        partition(Shape::IsolateFollower)
    }),
    nemesis(SLOW_LINKS, SERVES, |_| Fault::Degrade {
        scope: Scope::All,
        quality: LinkState {
            delay_ms: 100,
            ..LinkState::default()
        },
    }),
];

/// What a fault does to the links between a tested program and `nodes`.
pub fn program_links(window: &Window, nodes: &[usize]) -> Vec<(usize, LinkState)> {
    let (nodes, state) = match &window.fault {
        _ if window.nemesis.starts_with(SILENCE) => (&window.struck[..], LinkState::cut(Cut::Drop)),
        Fault::Degrade { quality, .. } if window.nemesis == SLOW_LINKS => (nodes, quality.clone()),
        _ => return Vec::new(),
    };
    nodes.iter().map(|node| (*node, state.clone())).collect()
}

fn catch_up(strikes: Interruption, random: &mut StdRng) -> Fault {
    Fault::CatchUp {
        away_ms: random.random_range(2000..3500),
        rate: random.random_range(30_000..1_000_000),
        after_ms: random.random_range(40..400),
        down_ms: random.random_range(300..1200),
        strikes,
    }
}

fn damage(what: Store, random: &mut StdRng) -> Fault {
    let how = if random.random() {
        Corruption::Flip
    } else {
        Corruption::Truncate
    };
    let who = Who::One;
    Fault::Damage { who, what, how }
}
