//! Faults that leave a cluster slow or half-broken, and the schedule steps for each.
//!
//! Sizes are drawn log-uniformly, so that each order of magnitude is as likely as any other.

use super::Step;
use super::fault::{DiskFault, Fault, Scope, Shape, Who};
use super::nemesis::Nemesis;
use quorate_fault_injection::links::link_state::{Cut, LinkState};
use rand::RngExt;
use rand::rngs::StdRng;
use std::ops::RangeInclusive;

/// The default `--max-request-bytes`, minus 1 KiB for the key.
const VALUE_BYTES_MAX: u64 = (3 << 19) - 1024;
const BYTES_PER_MEGABIT: u64 = 125_000;
/// How long the cluster is observed under the fault before the kill, and again after the restart. It covers a settling
/// time, a request deadline and a margin.
const PHASE_MS: u64 = 10_000;
/// A downtime that outlasts two timers: a lease's TTL, and the time for which a member that is low on disk space waits
/// for offline voters.
const LONG_DOWN_MS: u64 = 13_000;
/// The time between two freezes, once the cluster has recovered.
const PAUSE_MS: u64 = 1000;

pub fn log_uniform(range: RangeInclusive<u64>, random: &mut StdRng) -> u64 {
    let (least, most) = range.into_inner();
    // Rejection sampling needs no floating point, so every machine draws the same values.
    loop {
        let size = random.random_range(least..=most);
        if random.random_range(0..size) < least {
            return size;
        }
    }
}

pub(super) fn slow_sync(who: Who, random: &mut StdRng) -> Fault {
    let ms = log_uniform(1..=2000, random);
    let trouble = DiskFault::Slow { ms };
    Fault::Disk { who, trouble }
}

/// A low-bandwidth link. Half of the time, the values have the maximum request size, because large values suffer most.
pub(super) fn thin_link(scope: Scope, random: &mut StdRng) -> Fault {
    let rate = log_uniform(BYTES_PER_MEGABIT..=64 * BYTES_PER_MEGABIT, random);
    let bytes = if random.random() {
        VALUE_BYTES_MAX
    } else {
        log_uniform(10_000..=VALUE_BYTES_MAX, random)
    };
    let quality = LinkState {
        rate: Some(rate),
        ..LinkState::default()
    };
    Fault::LargeValues {
        scope,
        quality,
        bytes,
    }
}

pub(super) fn closed_port(scope: Scope) -> Fault {
    let how = Cut::Closed;
    let shape = match scope {
        Scope::Leader => Shape::LeaderPort,
        Scope::Follower => Shape::FollowerPort,
        Scope::All => {
            let quality = LinkState::cut(how);
            return Fault::Degrade { scope, quality };
        }
    };
    Fault::Partition { shape, how }
}

/// Drops large packets. The fault puts its own large values, so that a packet is lost soon, whatever the workloads
/// write.
pub(super) fn lost_packets(scope: Scope, random: &mut StdRng) -> Fault {
    let largest = log_uniform(500..=9000, random);
    let quality = LinkState {
        largest: usize::try_from(largest).ok(),
        ..LinkState::default()
    };
    let bytes = log_uniform(2 * largest..=100_000, random);
    Fault::LargeValues {
        scope,
        quality,
        bytes,
    }
}

/// Leaves less free disk space than the 32 MiB that every member keeps in reserve.
pub(super) fn low_space(who: Who, random: &mut StdRng) -> Fault {
    let free_mib = log_uniform(12..=31, random);
    let trouble = DiskFault::NearlyFull { free_mib };
    Fault::Disk { who, trouble }
}

pub(super) fn expired_certificate(scope: Scope) -> Fault {
    let quality = LinkState::cut(Cut::NewRefused);
    Fault::Degrade { scope, quality }
}

/// Delays name lookups by 1 to 10 s. For comparison, a resolver waits 5 s for an unresponsive name server before it
/// tries the next one.
pub(super) fn slow_dns(scope: Scope, random: &mut StdRng) -> Fault {
    let quality = LinkState {
        lookup_ms: log_uniform(1000..=10_000, random),
        ..LinkState::default()
    };
    Fault::Degrade { scope, quality }
}

/// Steps for three phases: only the fault, the fault with a member down, and the fault after that member has restarted.
/// Faults that cause longer delays get longer phases.
pub(super) fn with_kill(nemesis: &Nemesis, at_ms: u64, random: &mut StdRng) -> Vec<Step> {
    let fault = (nemesis.make)(random);
    let alone_ms = PHASE_MS + fault.delay_ms();
    let down_ms = if random.random_ratio(2, 3) {
        LONG_DOWN_MS
    } else {
        random.random_range(300..2000)
    };
    let back_ms = PHASE_MS + fault.aftermath_ms();
    let who = if random.random_ratio(2, 3) {
        Who::Leader
    } else {
        Who::Follower
    };
    vec![
        step(nemesis, at_ms, alone_ms + down_ms + back_ms, fault),
        Step {
            awaits_recovery: false,
            ..step(nemesis, at_ms + alone_ms, down_ms, Fault::Kill { who })
        },
    ]
}

/// Three steps, each between 0.3 and 8 s long.
pub(super) fn repeated(nemesis: &Nemesis, mut at_ms: u64, random: &mut StdRng) -> Vec<Step> {
    let mut steps = Vec::new();
    for _ in 0..3 {
        let for_ms = log_uniform(300..=8000, random);
        steps.push(step(nemesis, at_ms, for_ms, (nemesis.make)(random)));
        at_ms += for_ms + PAUSE_MS;
    }
    steps
}

fn step(nemesis: &Nemesis, at_ms: u64, for_ms: u64, fault: Fault) -> Step {
    Step {
        at_ms,
        for_ms,
        nemesis: nemesis.name.to_owned(),
        fault,
        awaits_recovery: true,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::schedule::generate::generate;
    use rand::SeedableRng;

    #[test]
    fn each_order_of_magnitude_is_drawn_about_as_often() {
        let mut random = StdRng::seed_from_u64(1);
        let mut counts = [0; 3];
        for _ in 0..900 {
            counts[log_uniform(10..=9999, &mut random).ilog10() as usize - 1] += 1;
        }
        assert!(
            counts.iter().all(|it| (240..360).contains(it)),
            "{counts:?}"
        );
    }

    #[test]
    fn a_short_run_leaves_time_before_the_kill_and_after_the_restart() {
        for seed in 0..20 {
            let schedule = generate(seed, 3, 5000, &["thin-link-all".to_owned()]).unwrap();
            let [thin, kill] = schedule.steps.as_slice() else {
                panic!("{schedule}");
            };
            assert!(matches!(kill.fault, Fault::Kill { .. }));
            assert!(kill.at_ms >= thin.at_ms + thin.fault.delay_ms() + PHASE_MS);
            assert!(kill.ends_ms() + PHASE_MS <= thin.ends_ms());
        }
    }
}
