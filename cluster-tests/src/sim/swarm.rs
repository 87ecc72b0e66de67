//! Draws a different cluster, load and set of faults for each seed ("swarm testing", Groce et al. 2012). Many runs that
//! each omit most features find more bugs than runs that use a little of everything.
//!
//! | setting | range |
//! |---|---|
//! | members | 3 (70%), 5 (25%) or 7 |
//! | faults | one to four from the catalogue, with random length and density; one run in four adds combinations |
//! | workloads | two to four, at 30 to 120 operations a second; about one run in four has `users`, which enables auth |
//! | links | one data center (up to 6 ms), or in one run in eight, several cities (up to 45 ms) |
//! | disks | 50 us to 5 ms per job, or in one run in ten, up to 25 ms |
//! | timers | an election timeout of 300 ms, less often 500 or 1000; always 1000 between cities |
//! | snapshots | every 50 to 500 entries; every 10 to 50 in one run in five, and with snapshot faults |
//! | snapshot rate | at most six a second in the whole cluster |
//! | writes | in one run in five, a connection accepts only 100 to 1460 bytes at a time |
//! | checks | in one run in four, members compare their states every few seconds |
//! | half-broken | every fourth seed from 1001 on also has one of the slow and half-broken faults |
//! | archive | every fourth seed (3, 7, 11, ...) has one; half of those keep only a few seconds |

use super::archive::ArchiveSettings;
use super::world::Setup;
use crate::run::plan::{Kind, Plan};
use crate::schedule::generate::{Pace, ScheduleSpec};
use crate::schedule::nemesis::{self, COMBINED, KILL_FOLLOWERS};
use crate::workload::Workload;
use crate::workload::users::CHEAP_PASSWORDS;
use anyhow::Result;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use rand::{Rng, SeedableRng};
use std::path::{Path, PathBuf};
use std::time::Duration;

/// The one nemesis that can't be simulated. See [`super::simulated_cluster`].
const IMPOSSIBLE: &str = "duplicate";
/// A run draws at most one nemesis with this prefix, so that the majority is never lost permanently.
const DAMAGE: &str = "damage";

/// Faults with this prefix need frequent snapshots, because they test nothing if a returning member can catch up from
/// the log.
const AMIDST_SNAPSHOTS: &str = "snapshot-";

/// The maximum snapshot rate of the whole cluster. A snapshot takes about 20 ms of CPU, so one every ten entries would
/// dominate a run's cost.
const SNAPSHOTS_A_SECOND: usize = 6;

/// Settings that override what the seed would draw.
#[derive(Clone, Debug, Default)]
pub struct Overrides {
    pub nodes: Option<usize>,
    pub workloads: Vec<Workload>,
    pub nemeses: Vec<String>,
    pub rate: Option<u32>,
    pub archive: bool,
}

/// Draws a run of `seconds` for `seed`. The members' real files go under `root`.
pub fn draw(seed: u64, seconds: u64, wishes: &Overrides, root: &Path) -> Result<(Plan, Setup)> {
    // Use a different random sequence from the schedule, which has the same seed.
    let mut random = StdRng::seed_from_u64(seed ^ 0x5377_6172_6d21);
    let drawn = match random.random_range(0..100) {
        0..70 => 3,
        70..95 => 5,
        _ => 7,
    };
    let nodes = wishes.nodes.unwrap_or(drawn);
    let drawn = few(&Workload::ALL, 2..=4, &mut random);
    let workloads = or(&wishes.workloads, drawn);
    let mut drawn = nemeses(nodes, &mut random);
    if seed.is_multiple_of(8) {
        drawn.push(KILL_FOLLOWERS.to_owned());
    }
    drawn.extend(half_broken(seed));
    if seed >= 1000 && seed % 4 == 2 {
        drawn.retain(|name| !name.starts_with(DAMAGE));
        drawn.push(nemesis::REPAIRS[usize::from(seed % 8 == 2)].to_owned());
    }
    if seed >= 1000 && seed % 32 == 4 {
        drawn = vec![nemesis::DIVERGE.to_owned()];
    }
    if seed >= 1000 && seed % 32 == 20 {
        drawn = vec![crate::schedule::kind::BOUNCE.to_owned()];
    }
    let nemeses = or(&wishes.nemeses, drawn);
    let rate = wishes.rate.unwrap_or(random.random_range(30..=120));
    let mut setup = setup(seed, nodes, root, &mut random);
    // Decide from the seed's number instead of a random draw. An extra draw would change the behavior of the seeds that
    // serve as regression tests.
    setup.archive = (wishes.archive || seed % 4 == 3).then(|| ArchiveSettings::draw(seed));
    if nemeses
        .iter()
        .any(|name| nemesis::REPAIRS.contains(&name.as_str()))
    {
        setup.flags.push("--scrub-interval=1s".to_owned());
    }
    if nemeses.iter().any(|name| name == nemesis::DIVERGE) {
        setup
            .flags
            .retain(|it| !it.starts_with("--corrupt-check-time"));
        setup.flags.push("--corrupt-check-time=1s".to_owned());
        // Catching up through a snapshot would undo the fault.
        setup.snapshot_count = 500;
    }
    if workloads.contains(&Workload::Users) {
        setup.flags.push(CHEAP_PASSWORDS.to_owned());
    }
    if nemeses
        .iter()
        .any(|name| name.starts_with(AMIDST_SNAPSHOTS))
    {
        // A member that was away for two seconds must need a snapshot, even at the lowest write rate.
        setup.snapshot_count = random.random_range(10..=50);
    }
    let entries = usize::try_from(rate)? * nodes;
    let least = u64::try_from(entries / SNAPSHOTS_A_SECOND)?;
    setup.snapshot_count = setup.snapshot_count.max(least);
    let brief = ScheduleSpec {
        simulated: true,
        pace: pace(&mut random),
        election_timeout: Duration::from_millis(setup.election_ms),
        last_act: true,
        ..ScheduleSpec::new(seed, nodes, seconds * 1000, &nemeses)
    };
    let schedule = brief.schedule()?;
    let plan = Plan {
        cluster: Kind::Simulation,
        nodes,
        workloads,
        lacks: Vec::new(),
        nemeses,
        schedule,
        schedule_file: None,
        seconds,
        rate,
        seed,
        timeout_factor: 1,
        upgrade_from: None,
        canary: None,
        data: PathBuf::new(),
        started: String::new(),
        again: Some(format!("cluster-tests sim --seed {seed} --time {seconds}s")),
    };
    Ok((plan, setup))
}

fn nemeses(nodes: usize, random: &mut StdRng) -> Vec<String> {
    let all = nemesis::fitting(nodes, true).filter(|one| one.is_drawn() && one.name != IMPOSSIBLE);
    let all: Vec<String> = all.map(|one| one.name.to_owned()).collect();
    let mut drawn = few(&all, 1..=4, random);
    let mut damages = 0;
    drawn.retain(|name| {
        damages += usize::from(name.starts_with(DAMAGE));
        !name.starts_with(DAMAGE) || damages == 1
    });
    if one_in(4, random) {
        drawn.push(COMBINED.to_owned());
    }
    drawn
}

/// Draws a slow or half-broken fault for some seeds. It uses a separate random stream, so that all other seeds keep
/// their behavior.
fn half_broken(seed: u64) -> Option<String> {
    if seed < 1000 || seed % 4 != 1 {
        return None;
    }
    let all = nemesis::CATALOGUE.iter().filter(|one| one.is_half_broken());
    let names: Vec<&str> = all.map(|one| one.name).collect();
    let name = names.choose(&mut StdRng::seed_from_u64(seed ^ 0x536c_6f77));
    name.map(|name| (*name).to_owned())
}

fn pace(random: &mut StdRng) -> Pace {
    match random.random_range(0..10) {
        0..6 => Pace::default(),
        6..9 => Pace {
            fault_ms: 1500..4000,
            pause_ms: 300..1500,
        },
        _ => Pace {
            fault_ms: 6000..15_000,
            pause_ms: 1000..3000,
        },
    }
}

fn setup(seed: u64, nodes: usize, root: &Path, random: &mut StdRng) -> Setup {
    let between_cities = one_in(8, random);
    let least = if between_cities {
        random.random_range(3000..25_000)
    } else {
        random.random_range(50..500)
    };
    let more = random.random_range(50..5000) * if between_cities { 4 } else { 1 };
    let (heartbeat_ms, election_ms) = match random.random_range(0..10) {
        _ if between_cities => (100, 1000),
        0..7 => (50, 300),
        7..9 => (50, 500),
        _ => (100, 1000),
    };
    let slowness = if one_in(10, random) { 5 } else { 1 };
    let snapshot_count = if one_in(5, random) {
        random.random_range(10..50)
    } else {
        random.random_range(50..=500)
    };
    let piece_bytes_max = one_in(5, random).then(|| random.random_range(100..=1460));
    let mut flags = Vec::new();
    if one_in(4, random) {
        let seconds = random.random_range(2..10);
        flags.push(format!("--corrupt-check-time={seconds}s"));
    }
    Setup {
        seed,
        nodes,
        latency_us: (least, least + more),
        disk_us: (
            random.random_range(50..2000) * slowness,
            random.random_range(50..3000) * slowness,
        ),
        snapshot_count,
        heartbeat_ms,
        election_ms,
        piece_bytes_max,
        flags,
        archive: None,
        root: root.to_owned(),
    }
}

fn one_in(count: u32, random: &mut StdRng) -> bool {
    random.random_ratio(1, count)
}

fn few<T: Clone>(all: &[T], count: std::ops::RangeInclusive<usize>, random: &mut StdRng) -> Vec<T> {
    let count = random.random_range(count);
    all.choose_multiple(random, count).cloned().collect()
}

fn or<T: Clone>(wished: &[T], drawn: Vec<T>) -> Vec<T> {
    if wished.is_empty() {
        drawn
    } else {
        wished.to_vec()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::BTreeSet;

    #[test]
    fn seeds_give_varied_and_valid_runs() {
        let mut names = BTreeSet::new();
        let mut sizes = BTreeSet::new();
        let mut closed = 0;
        for seed in 0..2000 {
            let draw = || draw(seed, 30, &Overrides::default(), Path::new("/"));
            let (plan, setup) = draw().unwrap();
            assert_eq!(plan.schedule, draw().unwrap().0.schedule);
            assert!(!plan.schedule.steps.is_empty());
            assert!(plan.schedule.last_act.is_some());
            assert!(setup.election_ms >= 5 * setup.heartbeat_ms);
            let damages = plan.nemeses.iter().filter(|name| name.starts_with(DAMAGE));
            assert!(damages.count() <= 1);
            closed += u32::from(plan.workloads.contains(&Workload::Users));
            sizes.insert(plan.nodes);
            names.extend(plan.nemeses);
        }
        assert_eq!(sizes, BTreeSet::from([3, 5, 7]));
        // Clusters with and without auth must both be common.
        assert!((300..1000).contains(&closed), "{closed}");
        let all = nemesis::names().into_iter();
        let missing: Vec<&str> = all.filter(|name| !names.contains(*name)).collect();
        assert_eq!(missing, [IMPOSSIBLE]);
    }
}
