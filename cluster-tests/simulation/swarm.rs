//! Draws a different cluster, load and set of faults for each seed ("swarm testing", Groce et al. 2012). Many runs that
//! each omit most features find more bugs than runs that use a little of everything.
//!
//! Each fault and each setting has its own random stream. So any two can occur together, and adding one doesn't change
//! how the others are drawn.
//!
//! | setting | range |
//! |---|---|
//! | members | 3 (70%), 5 (25%) or 7 |
//! | replicas | one to three in one run in five, unless the faults are given; such a run often destroys machines, and has longer faults |
//! | removals | with `long-absence`, and in one of three other runs with replicas unless the faults are given, a replica is removed after 2 to 7 s of silence, and has to join again |
//! | faults | about three from the catalogue; one run in three adds combinations, and every other one has traps at marks |
//! | pace | usually each fault follows the recovery from the last; one run in ten lingers after its faults |
//! | workloads | two to four, at 20 to 100 operations a second; about one run in four has `users`, which enables auth |
//! | lulls | in seven runs of eight, unless the rate is given, clients send fewer calls while nothing changes, and idle members skip ticks |
//! | links | one data center (up to 6 ms), or in one run in ten, several cities (up to 45 ms) |
//! | disks | 50 us to 5 ms per job, or in one run in ten, up to 25 ms; one in eight has no hard links |
//! | timers | an election timeout of 300 ms, less often 500 or 1000; always 1000 between cities |
//! | snapshots | every 50 to 500 entries; every 10 to 50 in one run in five, and with snapshot faults |
//! | writes | in one run in five, a connection accepts only 100 to 1460 bytes at a time |
//! | values | in one run in four, some have up to 48 kB |
//! | flags | each in about one run in four: state comparisons, scrubbing, the smallest memory limit, undo retention, priorities |
//! | compaction | automatic in one run in four; one in four has a client that undoes accidents |
//! | quotas | in one run in three, unless the workloads are given, a client sets, fills and removes them |
//! | segments | in half of the runs, the Raft log's segments have only 16 to 256 KiB |
//! | versions | in one run in six without replicas, about half of the members start with one of the last release's two feature levels |
//! | `doctor` | in one run in five, the last act kills a member if `doctor` says that one can be lost |
//! | archive | one run in four has one; half of those keep only a few seconds |

use super::archive::ArchiveSettings;
use super::saved::Settings;
use super::world::Setup;
use anyhow::Result;
use lab_judges::schedule::fault::Fault;
use lab_judges::schedule::generate::{Pace, ScheduleSpec};
use lab_judges::schedule::nemesis::{
    self, AT_MARKS, COMBINED, DAMAGE, DIVERGE, EVERY_STATE, LONG_ABSENCE, Nemesis, OVER_QUOTA,
    RUNNING_SNAPSHOT,
};
use lab_judges::schedule::traps;
use lab_judges::schedule::{Replicas, Schedule};
use lab_judges::workload::Workload;
use lab_runs::workload::users::CHEAP_PASSWORDS;
use quorate_store::mvcc::feature_level::{FLOOR, PREVIOUS};
use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};
use std::time::Duration;
use xxhash_rust::xxh3::xxh3_64_with_seed;

/// The one nemesis that can't be simulated. See [`super::simulated_cluster`].
const IMPOSSIBLE: &str = "duplicate";

/// Faults with this prefix need frequent snapshots, because they test nothing if a returning member can catch up from
/// the log.
const AMIDST_SNAPSHOTS: &str = "snapshot-";

/// The faults that a run with replicas adds, each in one of this many runs.
const REPLICA_FAULTS: [(u32, &str); 6] = [
    (3, "destroy-machine"),
    (4, LONG_ABSENCE),
    (6, "destroy-three-machines"),
    (6, "rolling-restart"),
    (8, "kill-amid-pauses"),
    (12, "flapping-slowly"),
];

/// The maximum snapshot rate of the whole cluster. A snapshot takes about 20 ms of CPU, so one every ten entries would
/// dominate a run's cost.
const SNAPSHOTS_A_SECOND: u64 = 4;
/// The entries per second that the probes and the model clients write, in addition to the workloads.
const OTHER_ENTRIES: u64 = 30;

/// A fifth of the shortest heartbeat interval.
const TIMER_SLACK_MS: u32 = 10;

/// Longer than a swap's roll call, so that the judge can tell whether a majority could have answered it.
const REPLACE_AFTER_MS_MIN: u64 = 3000;

const SEGMENT_BYTES_MIN: u32 = 16 << 10;
/// More than the workloads write in a run.
const QUOTA_BYTES: u64 = 6 << 20;

/// Settings that override what the seed would draw.
#[derive(Clone, Debug, Default)]
pub struct Overrides {
    pub nodes: Option<usize>,
    pub replicas: Option<usize>,
    pub workloads: Vec<Workload>,
    pub nemeses: Vec<String>,
    pub rate: Option<u32>,
    pub archive: bool,
}

/// The random streams of one seed.
#[derive(Clone, Copy)]
struct Streams(u64);

impl Streams {
    fn of(self, name: &str) -> StdRng {
        StdRng::seed_from_u64(xxh3_64_with_seed(name.as_bytes(), self.0))
    }

    /// Enables the feature `name` in one of every `runs` runs. If this run has it, returns a random stream for its
    /// details.
    fn one_in(self, runs: u32, name: &str) -> Option<StdRng> {
        let mut random = self.of(name);
        random.random_ratio(1, runs).then_some(random)
    }

    fn has(self, runs: u32, name: &str) -> bool {
        self.one_in(runs, name).is_some()
    }
}

/// Draws a run of `seconds` for `seed`.
pub fn draw(seed: u64, seconds: u64, wishes: &Overrides) -> Result<(Schedule, Settings)> {
    let streams = Streams(seed);
    let nodes = wishes
        .nodes
        .unwrap_or(match streams.of("members").random_range(0..100) {
            0..70 => 3,
            70..95 => 5,
            _ => 7,
        });
    let mut random = streams.of("workloads");
    let count = random.random_range(2..=4);
    let drawn = Workload::ALL.sample(&mut random, count).copied();
    let workloads = or(&wishes.workloads, drawn.collect());
    let mut setup = setup(streams);
    let replicas = replicas(streams, nodes, &setup, wishes)?;
    let nemeses = or(&wishes.nemeses, nemeses(streams, nodes, replicas.is_some()));
    let rate = wishes
        .rate
        .unwrap_or(streams.of("rate").random_range(20..=100));
    setup.archive =
        (wishes.archive || streams.has(4, "archive")).then(|| ArchiveSettings::draw(seed));
    // A run whose workloads were given explicitly is meant to test those, so it gets no quota client.
    setup.has_quota_client = wishes.workloads.is_empty() && streams.has(3, "quotas");
    setup.flags = flags(streams, &nemeses, &workloads);
    if nemeses.iter().any(|it| it == LONG_ABSENCE) {
        setup.flags.push("--remove-after=2s".to_owned());
    } else if wishes.nemeses.is_empty()
        && let Some(mut random) = replicas.and(streams.one_in(3, "remove-after"))
    {
        let seconds = random.random_range(2..8);
        setup.flags.push(format!("--remove-after={seconds}s"));
    }
    let is_steady = wishes.rate.is_some() || streams.has(8, "steady");
    setup.has_lulls = !is_steady;
    setup.timer_slack_ms = if is_steady { 0 } else { TIMER_SLACK_MS };
    suit_faults(&mut setup, &nemeses, streams);
    let members = nodes + replicas.map_or(0, |it| it.count);
    let entries = (u64::from(rate) / 2 + OTHER_ENTRIES) * members as u64;
    setup.snapshot_count = setup.snapshot_count.max(entries / SNAPSHOTS_A_SECOND);
    let spec = ScheduleSpec {
        simulated: true,
        replicas,
        pace: pace(streams, replicas),
        election_timeout: Duration::from_millis(setup.election_ms),
        last_act: true,
        ..ScheduleSpec::new(seed, nodes, seconds * 1000, &nemeses)
    };
    let schedule = spec.schedule()?;
    // Replicas need the newest feature level.
    if replicas.is_none() {
        setup.old_levels = old_levels(streams, nodes);
    }
    if let Some(mut random) = streams.one_in(4, "priorities") {
        setup.priorities =
            Vec::from_iter((1..=members).map(|node| (node, random.random_range(-1..=2))));
    }
    setup.flags.extend(limits(streams, &schedule));
    let settings = Settings {
        workloads,
        rate,
        setup,
    };
    Ok((schedule, settings))
}

fn replicas(
    streams: Streams,
    nodes: usize,
    setup: &Setup,
    wishes: &Overrides,
) -> Result<Option<Replicas>> {
    // Larger clusters cost too much, and the probes would visit each member too rarely.
    let most = 7_usize.saturating_sub(nodes).min(3);
    let drawn = (streams.one_in(5, "replicas"))
        .filter(|_| wishes.nemeses.is_empty() && most > 0)
        .map(|mut it| it.random_range(1..=most));
    let replicas = Replicas::of(wishes.replicas.or(drawn), &wishes.nemeses)?;
    Ok(replicas.map(|it| Replicas {
        replace_after_ms: (5 * setup.election_ms).max(REPLACE_AFTER_MS_MIN),
        ..it
    }))
}

/// Adjusts settings that would keep one of the run's faults from testing much.
fn suit_faults(setup: &mut Setup, nemeses: &[String], streams: Streams) {
    let has = |prefix: &str| nemeses.iter().any(|name| name.starts_with(prefix));
    if has(DIVERGE) {
        // Make snapshots rare, because catching up through a snapshot would undo the fault.
        setup.snapshot_count = 500;
    } else if has(AMIDST_SNAPSHOTS)
        || focus(streams, nemeses).is_some_and(|it| it != traps::REPAIRS)
    {
        // A member that was away for two seconds must need a snapshot, even at the lowest write rate.
        setup.snapshot_count = setup.snapshot_count.min(10 + setup.snapshot_count % 40);
        setup.has_lulls = false;
    } else if has(RUNNING_SNAPSHOT) {
        // There must be a snapshot, and the next one must not replace it before the damage is found.
        setup.snapshot_count = 100 + setup.snapshot_count % 50;
    }
    if has(EVERY_STATE) && !streams.has(4, "whole-log") {
        // Make members purge their logs, because a member that has its whole log just replays it.
        setup.segment_bytes = Some(SEGMENT_BYTES_MIN);
        setup.snapshot_count = setup.snapshot_count.min(40);
        setup.padding_bytes_max = setup
            .padding_bytes_max
            .max(2 * u64::from(SEGMENT_BYTES_MIN));
        if streams.has(2, "archive-as-last-copy") {
            setup.archive = Some(ArchiveSettings::draw(streams.0));
        }
    }
}

fn old_levels(streams: Streams, nodes: usize) -> Vec<(usize, u32)> {
    let Some(mut random) = streams.one_in(6, "versions") else {
        return Vec::new();
    };
    let old = Vec::from_iter((1..=nodes).filter(|_| random.random()));
    // A cluster of the last release can be at either level.
    let level = if random.random() { FLOOR } else { PREVIOUS };
    old.into_iter().map(|node| (node, level)).collect()
}

/// The flags for memory and quota limits that are low enough for the schedule's faults to reach.
fn limits(streams: Streams, schedule: &Schedule) -> Vec<String> {
    let (mut flags, has) = (Vec::new(), |fault| schedule.faults().any(|it| *it == fault));
    if has(Fault::Greedy) || streams.has(4, "memory") {
        flags.push(format!("--memory-limit-bytes={}", 64 << 20));
    }
    if has(Fault::OverQuota) {
        // Add room for what other faults write, because nothing would free space if one of them exceeded the quota.
        let others = schedule.steps.iter().map(|step| match step.fault {
            Fault::LargeValues { bytes, .. } => bytes * (step.for_ms / 5000 + 2),
            Fault::Greedy => 2 << 20,
            _ => 0,
        });
        let bytes = QUOTA_BYTES + others.sum::<u64>();
        flags.push(format!("--quota-backend-bytes={bytes}"));
    }
    flags
}

/// The fault is drawn in one of this many runs. Faults that take long are rare.
fn rarity(nemesis: &Nemesis) -> u32 {
    match nemesis.name {
        AT_MARKS => 2,
        OVER_QUOTA => 40,
        // Drawn often, because it has sixteen variants that each reach different code.
        "damage-running" => 8,
        // Drawn often, because it rarely has an effect. A snapshot shares most of its files with the state, and the
        // next snapshot may replace the damaged one before the damage is found.
        RUNNING_SNAPSHOT => 7,
        // No other fault reaches the repair code of these two. They run less often than they are drawn, because a run
        // keeps only one kind of damage.
        EVERY_STATE => 12,
        DIVERGE => 24,
        // More frequent than the other long faults (`is_half_broken`), because only this one makes members raise
        // NOSPACE and clear it themselves.
        "low-space-all" => 60,
        _ if nemesis.is_half_broken() => 150,
        _ if nemesis.lasts_ms.as_ref().is_some_and(|it| it.start >= 8000) => 40,
        _ => 18,
    }
}

fn nemeses(streams: Streams, nodes: usize, has_replicas: bool) -> Vec<String> {
    let all = nemesis::fitting(nodes, true).filter(|it| it.name != IMPOSSIBLE);
    let mut drawn: Vec<&str> = all
        .filter(|it| streams.has(rarity(it), it.name))
        .map(|it| it.name)
        .collect();
    for (runs, name) in REPLICA_FAULTS {
        if has_replicas && streams.has(runs, name) && !drawn.contains(&name) {
            drawn.push(name);
        }
    }
    match focus(streams, &drawn) {
        Some(traps::TRANSFERS) if !drawn.contains(&"isolate-follower") => {
            drawn.push("isolate-follower");
        }
        Some(traps::REPAIRS) => {
            drawn.retain(|name| !name.starts_with(DAMAGE));
            drawn.extend(
                ["damage-log", "damage-any", "damage-state"].choose(&mut streams.of("focus")),
            );
        }
        _ => {}
    }
    // Keep only one kind of damage. Two kinds could destroy the last copy, which no store survives.
    let damages: Vec<&str> = drawn
        .extract_if(.., |name| name.starts_with(DAMAGE))
        .collect();
    let has_steps = drawn.iter().any(|name| *name != AT_MARKS);
    drawn.extend(damages.choose(&mut streams.of(DAMAGE)));
    if !has_steps || streams.has(3, COMBINED) {
        drawn.push(COMBINED);
    }
    drawn.into_iter().map(str::to_owned).collect()
}

fn focus(streams: Streams, nemeses: &[impl AsRef<str>]) -> Option<&'static str> {
    traps::focus(streams.0).filter(|_| nemeses.iter().any(|it| it.as_ref() == AT_MARKS))
}

fn flags(streams: Streams, nemeses: &[String], workloads: &[Workload]) -> Vec<String> {
    let mut flags = Vec::new();
    if nemeses.iter().any(|name| name == DIVERGE) {
        flags.push("--corrupt-check-time=1s".to_owned());
    } else if let Some(mut random) = streams.one_in(4, "corrupt-check") {
        flags.push(format!(
            "--corrupt-check-time={}s",
            random.random_range(2..10)
        ));
    }
    let has_damage = nemeses.iter().any(|name| name.starts_with(DAMAGE));
    if streams.has(if has_damage { 2 } else { 8 }, "scrub") {
        flags.push("--scrub-interval=1s".to_owned());
    }
    if let Some(mut random) = streams.one_in(4, "undo") {
        flags.push(format!("--undo-retention={}s", random.random_range(2..20)));
    }
    if workloads.contains(&Workload::Users) {
        flags.push(CHEAP_PASSWORDS.to_owned());
    }
    flags
}

fn pace(streams: Streams, replicas: Option<Replicas>) -> Pace {
    let awaits_recovery = !streams.has(4, "hasty");
    Pace {
        fault_ms: if streams.has(8, "long-faults") {
            6000..15_000
        } else if let Some(replicas) = replicas {
            // Faults end before, during and after a swap.
            replicas.replace_after_ms / 2..2 * replicas.replace_after_ms
        } else {
            300..3000
        },
        pause_ms: if awaits_recovery { 20..300 } else { 100..1500 },
        awaits_recovery,
        lingers: streams.has(10, "lingers"),
        trusts_doctor: streams.has(5, "doctor"),
    }
}

fn setup(streams: Streams) -> Setup {
    let (between_cities, mut links) = (streams.has(10, "cities"), streams.of("links"));
    let least = links.random_range(if between_cities {
        3000..25_000
    } else {
        50..500
    });
    let more = links.random_range(50..5000) * if between_cities { 4 } else { 1 };
    let (heartbeat_ms, election_ms) = match streams.of("timers").random_range(0..20) {
        _ if between_cities => (100, 1000),
        0..16 => (50, 300),
        16..19 => (50, 500),
        _ => (100, 1000),
    };
    let (slowness, mut disk) = (
        if streams.has(10, "slow-disk") { 5 } else { 1 },
        streams.of("disk"),
    );
    let snapshot_count = match streams.one_in(5, "many-snapshots") {
        Some(mut random) => random.random_range(10..50),
        None => streams.of("snapshots").random_range(50..=500),
    };
    Setup {
        latency_us: (least, least + more),
        disk_us: (
            disk.random_range(50..2000) * slowness,
            disk.random_range(50..3000) * slowness,
        ),
        snapshot_count,
        heartbeat_ms,
        election_ms,
        piece_bytes_max: streams
            .one_in(5, "pieces")
            .map(|mut it| it.random_range(100..=1460)),
        lacks_hard_links: streams.has(8, "hard-links"),
        padding_bytes_max: streams
            .one_in(4, "values")
            .map_or(0, |mut it| it.random_range(4000..48_000)),
        has_undo_client: streams.has(4, "undo-client"),
        segment_bytes: streams
            .one_in(2, "segments")
            .map(|mut it| SEGMENT_BYTES_MIN << it.random_range(0..5)),
        auto_compaction_s: streams
            .one_in(4, "auto-compaction")
            .map(|mut it| it.random_range(8..16)),
        ..Setup::default()
    }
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

    fn drawn(seed: u64) -> (Schedule, Settings) {
        draw(seed, 30, &Overrides::default()).unwrap()
    }

    #[test]
    fn seeds_give_varied_and_valid_runs() {
        let (mut names, mut sizes) = (BTreeSet::new(), BTreeSet::new());
        for seed in 0..1500 {
            let (schedule, settings) = drawn(seed);
            assert!(!schedule.steps.is_empty() && schedule.last_act.is_some());
            assert!(settings.setup.election_ms >= 5 * settings.setup.heartbeat_ms);
            let damages = schedule
                .steps
                .iter()
                .filter(|it| it.fault.damages().is_some());
            assert!(BTreeSet::from_iter(damages.map(|it| (it.at_ms, &it.nemesis))).len() <= 1);
            let saved = serde_json::to_string(&settings).unwrap();
            assert_eq!(settings, serde_json::from_str(&saved).unwrap());
            sizes.insert(schedule.nodes);
            names.extend(schedule.names());
        }
        assert_eq!(drawn(7), drawn(7));
        assert_eq!(sizes, BTreeSet::from([3, 5, 7]));
        let all = nemesis::names().into_iter();
        let all = all.chain(nemesis::WITH_REPLICAS.iter().map(|it| it.name));
        let missing: Vec<&str> = all.filter(|name| !names.contains(*name)).collect();
        assert_eq!(missing, [IMPOSSIBLE]);
    }

    #[test]
    fn every_feature_meets_every_other() {
        let runs = (0..1500).map(|seed| {
            let (
                schedule,
                Settings {
                    setup, workloads, ..
                },
            ) = drawn(seed);
            let names = schedule.names();
            let has_flag = |flag: &str| setup.flags.iter().any(|it| it.starts_with(flag));
            [
                names
                    .iter()
                    .filter_map(|it| nemesis::find(it))
                    .any(Nemesis::is_half_broken),
                names
                    .iter()
                    .any(|it| nemesis::REPAIRS.contains(&it.as_str())),
                names.iter().any(|it| it == DIVERGE),
                !schedule.traps.is_empty(),
                setup.archive.is_some(),
                setup.padding_bytes_max > 0,
                has_flag("--memory-limit"),
                has_flag("--undo-retention"),
                workloads.contains(&Workload::Users),
                setup.has_undo_client,
                setup.auto_compaction_s.is_some(),
                !setup.old_levels.is_empty(),
                schedule.last_act.is_some_and(|it| it.trusts_doctor),
            ]
        });
        let runs: Vec<[bool; 13]> = runs.collect();
        // The two kinds of damage exclude each other.
        let pairs = (0..13).flat_map(|a| (0..a).map(move |b| (a, b)));
        for (a, b) in pairs.filter(|pair| *pair != (2, 1)) {
            assert!(runs.iter().any(|has| has[a] && has[b]), "{a} and {b}");
            assert!(runs.iter().any(|has| !has[a] && has[b]), "{b} without {a}");
        }
    }
}
