//! Tests the test harness itself: plants one bug at a time, and checks that a judge catches it.
//!
//! `quorate-canaries` is Quorate with the bug that `QUORATE_CANARY` names. The product's `src/base/canary.rs` describes
//! each bug and the incident it reproduces. Each bug gets the workloads and faults that can expose it, and a number of
//! seeds. A bug that no judge catches is a gap in the tests.
//!
//! The first run is a control: the same binary with no bug, under all those workloads and faults. It must pass, or
//! catching a bug proves nothing. With `--sim`, the runs use the simulation ([`crate::hunt`]).

use anyhow::{Context as _, Result, ensure};
use lab_judges::judge::finding::{Finding, Verdict};
use lab_judges::record::recording::Recording;
use lab_judges::workload::Workload;
use lab_runs::run::command;
use lab_runs::run::plan::{Kind, Plan};
use lab_runs::run::target_cluster::canary_binary;
use lab_runs::run::{self, verdict};
use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, Instant};

/// The workloads and faults that expose a canary.
#[derive(Debug)]
pub(crate) struct Hunt {
    pub(crate) canary: &'static str,
    workloads: &'static [Workload],
    nemeses: &'static [&'static str],
    seconds: u64,
    /// Set if the hunt needs a simulated cluster of this size.
    pub(crate) nodes: Option<usize>,
    replicas: Option<usize>,
    /// Operations per second.
    rate: u32,
    /// Whether the hunt needs the archive. Only the simulation has a bucket and a judge for the archive.
    needs_archive: bool,
    /// The flag for the stories that the hunt plays, if any. They have no workloads or faults to choose.
    pub(crate) story: Option<&'static str>,
    /// With `--quick`: the first seed, and the run's length in seconds. If that seed no longer catches the bug, the
    /// following seeds are tried.
    pub(crate) quick: (u64, u64),
}

const fn hunt(
    canary: &'static str,
    workloads: &'static [Workload],
    nemeses: &'static [&'static str],
) -> Hunt {
    Hunt {
        canary,
        workloads,
        nemeses,
        seconds: 20,
        nodes: None,
        replicas: None,
        rate: 400,
        needs_archive: false,
        story: None,
        quick: (1, 5),
    }
}

/// A hunt with a low operation rate, for long-lasting faults where a high rate would only slow down the run.
const fn light_hunt(
    canary: &'static str,
    workloads: &'static [Workload],
    nemeses: &'static [&'static str],
) -> Hunt {
    Hunt {
        rate: 50,
        quick: (5, 5),
        ..hunt(canary, workloads, nemeses)
    }
}

const fn archive_hunt(canary: &'static str, nemeses: &'static [&'static str]) -> Hunt {
    Hunt {
        rate: 100,
        needs_archive: true,
        ..hunt(canary, &[Workload::Register, Workload::Set], nemeses)
    }
}

const fn repair_hunt(canary: &'static str) -> Hunt {
    Hunt {
        quick: (3, 5),
        ..hunt(canary, &[Workload::Set], &["damage-majority"])
    }
}

/// A hunt for a bug that only the simulation's judges can see.
const fn simulated_hunt(canary: &'static str, nemeses: &'static [&'static str]) -> Hunt {
    Hunt {
        nodes: Some(3),
        ..light_hunt(canary, &[Workload::Register], nemeses)
    }
}

/// A hunt on three voters and two replicas.
const fn replica_hunt(canary: &'static str, nemeses: &'static [&'static str]) -> Hunt {
    Hunt {
        replicas: Some(2),
        quick: (1, 1),
        ..simulated_hunt(canary, nemeses)
    }
}

const fn life_story_hunt(canary: &'static str) -> Hunt {
    Hunt {
        needs_archive: true,
        story: Some("--life-story"),
        ..hunt(canary, &[], &[])
    }
}

/// The highest operation rate that is worth its CPU time in a simulation.
const SIMULATED_RATE: u32 = 400;
const QUICK_RATE: u32 = 100;

pub(crate) const HUNTS: &[Hunt] = &[
    // This bug appears when a client reads from a different member than it wrote to.
    hunt("stale-read", &[Workload::Register], &["isolate-follower"]),
    // A leader keeps serving reads after it is isolated or resumes from a pause.
    hunt(
        "lease-read-without-bound",
        &[Workload::Register],
        &["isolate-leader", "pause-leader"],
    ),
    // This bug appears only if every member loses some unsynced writes.
    Hunt {
        seconds: 30,
        quick: (2, 5),
        ..hunt(
            "acknowledge-before-fsync",
            &[Workload::Register, Workload::Set],
            &["power-cut"],
        )
    },
    // Restarted members report an older term.
    hunt("vote-not-durable", &[Workload::Register], &["kill-all"]),
    // The rate is high enough that the follower needs a snapshot while its watchers stay connected.
    Hunt {
        rate: 2000,
        quick: (2, 5),
        ..hunt(
            "watch-over-snapshot-gap",
            &[Workload::Watch, Workload::Register, Workload::Append],
            &["isolate-follower"],
        )
    },
    hunt(
        "watch-duplicate-on-resume",
        &[Workload::Watch],
        &["kill-one"],
    ),
    hunt("txn-not-atomic-in-watch", &[Workload::Watch], &["kill-one"]),
    hunt("watch-header-ahead", &[Workload::Watch], &["kill-one"]),
    hunt("prev-kv-of-latest", &[Workload::Watch], &["kill-one"]),
    hunt(
        "compaction-loses-delete",
        &[Workload::Compaction],
        &["kill-one"],
    ),
    // Snapshots and compactions flush the state, so a killed member has saved state to resume from.
    Hunt {
        seconds: 30,
        ..hunt(
            "revision-reused-after-crash",
            &[Workload::Register, Workload::Compaction],
            &["kill-one", "crash-loop"],
        )
    },
    hunt(
        "lease-expiry-by-local-clock",
        &[Workload::Lease],
        &["isolate-follower"],
    ),
    // The leader keeps its term through this fault.
    hunt(
        "lease-clock-ignores-outage",
        &[Workload::Lease],
        &["kill-followers"],
    ),
    // Only commands in the same batch can be swapped, so the rate is high.
    Hunt {
        rate: 2000,
        ..hunt(
            "apply-order-swapped",
            &[Workload::Register, Workload::Set],
            &["isolate-follower"],
        )
    },
    // This workload deletes ranges.
    hunt(
        "non-deterministic-apply",
        &[Workload::Watch],
        &["isolate-follower"],
    ),
    // This bug appears only if the link fails after a batch has reached the leader.
    Hunt {
        seconds: 30,
        rate: 2000,
        quick: (5, 5),
        ..hunt(
            "unknown-proposal-retried",
            &[Workload::Append, Workload::Register, Workload::Set],
            &["flapping", "flapping-leader", "kill-leader"],
        )
    },
    Hunt {
        quick: (41, 5),
        ..hunt(
            "proposed-again-early",
            &[Workload::Register, Workload::Set],
            &["kill-leader", "isolate-leader"],
        )
    },
    hunt(
        "stale-batch-applied",
        &[Workload::Register, Workload::Set],
        &["bounce"],
    )
    .first_seed(3),
    // A lagging follower checks commands against outdated permissions before it forwards them.
    Hunt {
        quick: (10, 5),
        ..hunt(
            "rights-at-door-only",
            &[Workload::Users],
            &["slow-sync-follower"],
        )
    },
    hunt("token-outlives-user", &[Workload::Users], &["kill-one"]),
    // The rate is high enough that the follower needs a snapshot.
    Hunt {
        rate: 2000,
        quick: (2, 5),
        ..hunt(
            "snapshot-without-rights",
            &[Workload::Users, Workload::Register],
            &["isolate-follower"],
        )
    },
    // A leader that is partitioned still appends to its log for a moment.
    archive_hunt("archive-uncommitted", &["isolate-leader"]).first_seed(7),
    archive_hunt("archive-skips-at-takeover", &["kill-leader"]).first_seed(6),
    // This bug appears in the cluster that is restored after the run.
    archive_hunt("archive-line-reused", &["kill-one"]),
    life_story_hunt("archive-stop-skips-rest"),
    life_story_hunt("archive-trusts-listing").first_seed(4),
    Hunt {
        story: Some("--accidents"),
        ..life_story_hunt("histories-mix")
    },
    light_hunt("slow-is-dead", &[Workload::Register], &["slow-sync-all"]),
    light_hunt(
        "unreachable-leader-stays",
        &[Workload::Register],
        &["closed-port-leader"],
    )
    .first_seed(76),
    light_hunt(
        "stale-after-relay",
        &[Workload::Serializable, Workload::Register],
        &["lost-packets-follower"],
    )
    .first_seed(12),
    repair_hunt("repair-forgets-vote").first_seed(7),
    repair_hunt("repair-ends-early").first_seed(12),
    repair_hunt("repair-never-resumes").first_seed(11),
    simulated_hunt("held-call-never-released", &["isolate-follower"]),
    light_hunt(
        "stays-cut-off",
        &[Workload::Register],
        &["isolate-follower"],
    ),
    Hunt {
        rate: QUICK_RATE,
        ..simulated_hunt("reply-waits-for-leader", &["follower-deaf"]).first_seed(11)
    },
    // Only some seeds ask `doctor`.
    simulated_hunt("doctor-counts-everyone", &["kill-one"]).first_seed(16),
    light_hunt("cleanup-hits-retry", &[Workload::Lock], &["pause-leader"]),
    light_hunt("wins-without-key", &[Workload::Lock], &["pause-leader"]),
    Hunt {
        nodes: Some(3),
        quick: (2, 8),
        ..light_hunt("leaving-needs-room", &[Workload::Lock], &["over-quota"])
    },
    Hunt {
        nodes: Some(5),
        rate: 20,
        quick: (1, 15),
        ..hunt(
            "repair-from-diverged",
            &[Workload::Set],
            &["damage-silently"],
        )
    },
    // A replica must be cut off together with the leader.
    replica_hunt("replica-confirms-read", &["isolate-leader"]).first_seed(2),
    replica_hunt("swap-in-one-entry", &["destroy-machine"]),
    // The swap must fall due while the other follower is paused.
    replica_hunt("swap-skips-roll-call", &["kill-amid-pauses"]).first_seed(12),
];

/// The command-line arguments of `canaries`.
#[derive(Clone, Debug, clap::Args)]
pub struct Arguments {
    /// Run only these canaries (default: all canaries, and a control run with no bug).
    #[arg(long, value_delimiter = ',')]
    pub only: Vec<String>,
    /// The maximum number of seeds to try per canary (default: 4, or 25 with --sim).
    #[arg(long)]
    pub seeds: Option<u64>,
    /// The first seed to try.
    #[arg(long, default_value_t = 1)]
    pub seed: u64,
    /// Run in the simulator instead of on a real cluster. Requires quorate-sim.
    #[arg(long)]
    pub sim: bool,
    /// The simulated time for each seed.
    #[arg(long, default_value = "20s", value_parser = command::duration, requires = "sim")]
    pub time: Duration,
    /// The number of simulations to run in parallel.
    #[arg(long, default_value_t = 2, requires = "sim")]
    pub jobs: usize,
    /// Choose workloads and faults randomly from the seed, instead of using each canary's own.
    #[arg(long, requires = "sim")]
    pub swarm: bool,
    /// Use three members and the shortest runs that are known to catch each bug, and only every fourth control run,
    /// so that a debug build is fast enough.
    #[arg(long, requires = "sim", conflicts_with_all = ["swarm", "seed", "time"])]
    pub quick: bool,
}

impl Hunt {
    const fn first_seed(mut self, seed: u64) -> Self {
        self.quick.0 = seed;
        self
    }

    /// The simulator's flags for this hunt's workloads and faults.
    pub(crate) fn sim_arguments(&self, is_quick: bool) -> Vec<String> {
        if let Some(story) = self.story {
            return vec![story.to_owned()];
        }
        let workloads: Vec<&str> = self.workloads.iter().map(|it| it.name()).collect();
        let pairs = [
            ("--workload", workloads.join(",")),
            ("--nemesis", self.nemeses.join(",")),
            (
                "--rate",
                self.rate
                    .min(if is_quick { QUICK_RATE } else { SIMULATED_RATE })
                    .to_string(),
            ),
        ];
        let words = pairs.into_iter().map(|(flag, of)| [flag.to_owned(), of]);
        let archive = self.needs_archive.then(|| "--archive".to_owned());
        let replicas = self.replicas.map(|it| format!("--replicas={it}"));
        words.flatten().chain(archive).chain(replicas).collect()
    }
}

impl Arguments {
    fn seeds(&self) -> u64 {
        self.seeds.unwrap_or(if self.sim { 25 } else { 4 })
    }
}

/// The result for one canary.
struct Row {
    canary: &'static str,
    outcome: Outcome,
    /// The total time of all its runs.
    took: Duration,
    seed: u64,
    again: String,
}

enum Outcome {
    /// The judges that caught it, and the time of the first violation in seconds, if known.
    Caught(Vec<String>, Option<f64>),
    /// The control run found nothing.
    Clean,
    Missed,
}

/// Runs the control and every canary. Returns true if the control passed and every canary was caught.
pub async fn run(arguments: &Arguments) -> Result<bool> {
    if arguments.sim {
        let hunt = crate::hunt::Hunt {
            only: arguments.only.clone(),
            seeds: (arguments.seed, arguments.seeds()),
            seconds: arguments.time.as_secs(),
            jobs: arguments.jobs,
            swarm: arguments.swarm,
            quick: arguments.quick,
        };
        return hunt.run().await;
    }
    known_to(&canaries_of(&canary_binary()?)?, &arguments.only)?;
    let mut rows = Vec::new();
    if arguments.only.is_empty() {
        rows.push(control(arguments.seed).await?);
    }
    let wanted = |hunt: &&Hunt| {
        arguments.only.is_empty() || arguments.only.iter().any(|name| name == hunt.canary)
    };
    for hunt in HUNTS.iter().filter(wanted) {
        if hunt.needs_archive || hunt.nodes.is_some() {
            println!("{}: skipped, because it needs --sim", hunt.canary);
            ensure!(arguments.only.is_empty(), "pass --sim");
            continue;
        }
        let row = hunt_down(hunt, arguments).await?;
        println!("{}", row.line());
        rows.push(row);
    }
    println!("\n| canary | caught by | shows after | its runs took | seed |");
    println!("|---|---|---|---|---|");
    for row in &rows {
        println!("{}", row.line());
    }
    println!();
    for row in &rows {
        println!("{}: {}", row.canary, row.again);
    }
    Ok(rows.iter().all(Row::is_well))
}

/// Checks that the binary's canaries match the hunts, and that every name in `only` exists.
pub(crate) fn known_to(binary: &BTreeSet<String>, only: &[String]) -> Result<()> {
    let ours: BTreeSet<String> = HUNTS.iter().map(|hunt| hunt.canary.to_owned()).collect();
    ensure!(
        *binary == ours,
        "the binary knows {binary:?}, and here are hunts for {ours:?}"
    );
    for name in only {
        ensure!(ours.contains(name), "there is no canary {name:?}: {ours:?}");
    }
    Ok(())
}

/// Lists a binary's canaries, from the error that it prints for an unknown name.
pub(crate) fn canaries_of(binary: &Path) -> Result<BTreeSet<String>> {
    let output = Command::new(binary)
        .arg("--version")
        .env("QUORATE_CANARY", "?")
        .output()
        .with_context(|| format!("run {}", binary.display()))?;
    let sentence = String::from_utf8_lossy(&output.stderr).into_owned();
    let (_, names) = sentence
        .split_once("the canaries are")
        .with_context(|| format!("{} names no canaries: {sentence}", binary.display()))?;
    Ok(names.split_whitespace().map(str::to_owned).collect())
}

/// Runs the workloads and faults of all hunts together, with no bug planted.
async fn control(seed: u64) -> Result<Row> {
    let workloads: BTreeSet<Workload> = HUNTS.iter().flat_map(|it| it.workloads).copied().collect();
    let nemeses: BTreeSet<&str> = HUNTS.iter().flat_map(|it| it.nemeses).copied().collect();
    let arguments = command::Arguments {
        workload: workloads.into_iter().collect(),
        nemesis: nemeses.into_iter().map(str::to_owned).collect(),
        time: None,
        // An empty name plants nothing.
        canary: Some(String::new()),
        ..of_quorate(seed)
    };
    let begun = Instant::now();
    let (plan, outcome) = one_run("none", &arguments).await?;
    Ok(Row {
        canary: "none",
        outcome: outcome.unwrap_or(Outcome::Clean),
        took: begun.elapsed(),
        seed,
        again: plan.command(),
    })
}

/// Tries seeds until the canary is caught or the seeds run out.
async fn hunt_down(hunt: &Hunt, wanted: &Arguments) -> Result<Row> {
    let begun = Instant::now();
    let mut row = Row {
        canary: hunt.canary,
        outcome: Outcome::Missed,
        took: Duration::ZERO,
        seed: wanted.seed,
        again: String::new(),
    };
    for seed in wanted.seed..wanted.seed + wanted.seeds().max(1) {
        let arguments = command::Arguments {
            workload: hunt.workloads.to_vec(),
            nemesis: hunt.nemeses.iter().map(|it| (*it).to_owned()).collect(),
            time: Some(Duration::from_secs(hunt.seconds)),
            rate: Some(hunt.rate),
            canary: Some(hunt.canary.to_owned()),
            ..of_quorate(seed)
        };
        println!("\n{}, seed {seed}", hunt.canary);
        let (plan, outcome) = one_run(hunt.canary, &arguments).await?;
        row.seed = seed;
        row.again = plan.command();
        if let Some(caught) = outcome {
            row.outcome = caught;
            break;
        }
    }
    row.took = begun.elapsed();
    Ok(row)
}

/// The default arguments of `run`: three Quorate members.
fn of_quorate(seed: u64) -> command::Arguments {
    command::Arguments {
        cluster: Kind::Quorate,
        nodes: 3,
        replicas: None,
        workload: Vec::new(),
        nemesis: Vec::new(),
        time: None,
        fault: Vec::new(),
        rate: None,
        seed: Some(seed),
        schedule: None,
        report: None,
        control: None,
        patience: 1,
        upgrade_from: None,
        canary: None,
        packets: false,
    }
}

/// Records and judges one run. Returns the failure that was found, if any.
async fn one_run(name: &str, arguments: &command::Arguments) -> Result<(Plan, Option<Outcome>)> {
    let plan = command::plan(arguments)?;
    println!("{}", plan.schedule);
    let dir = PathBuf::from("target/partition").join(format!("canary-{name}-{}", plan.seed));
    let recording = Box::pin(run::run(&plan)).await?;
    recording.save(&dir, false)?;
    let judged = tokio::task::block_in_place(|| verdict::conclude(&recording, &dir, None))?;
    verdict::print(&recording, &judged);
    // In the control run, an undecided judge counts as a failure too.
    let counts = match arguments.canary.as_deref() {
        Some("") => Verdict::fails_run,
        _ => Verdict::is_violation,
    };
    let outcome = found(&judged.findings, &recording, counts);
    verdict::erase_data(&plan)?;
    Ok((plan, outcome))
}

/// Returns the judges that caught the bug. An error in the run itself, such as a member that doesn't restart, also
/// counts.
fn found(
    findings: &[Finding],
    recording: &Recording,
    counts: fn(Verdict) -> bool,
) -> Option<Outcome> {
    let failed = findings.iter().filter(|it| counts(it.verdict));
    let mut judges: Vec<String> = failed.clone().map(|it| it.judge.clone()).collect();
    if let (true, Some(trouble)) = (judges.is_empty(), recording.about.trouble.first()) {
        judges.push(format!("the run itself: {}", first_line(trouble)));
    }
    let shown = failed.flat_map(|it| &it.violations).filter_map(|it| it.at);
    #[allow(clippy::cast_precision_loss, reason = "microseconds of a minute")]
    let shown = shown.min().map(|at| at as f64 / 1e6);
    (!judges.is_empty()).then_some(Outcome::Caught(judges, shown))
}

fn first_line(text: &str) -> String {
    text.lines()
        .next()
        .unwrap_or_default()
        .chars()
        .take(100)
        .collect()
}

impl Row {
    fn is_well(&self) -> bool {
        match self.outcome {
            Outcome::Caught(..) => self.canary != "none",
            Outcome::Clean => true,
            Outcome::Missed => false,
        }
    }

    /// Formats a row of the table.
    fn line(&self) -> String {
        let (judges, shown) = match &self.outcome {
            Outcome::Caught(judges, shown) => {
                let shown = shown.map_or_else(String::new, |at| format!("{at:.1} s"));
                (judges.join(", "), shown)
            }
            Outcome::Clean => ("nobody, as it must be".to_owned(), String::new()),
            Outcome::Missed => ("**nobody**".to_owned(), String::new()),
        };
        let (canary, took, seed) = (self.canary, self.took.as_secs(), self.seed);
        format!("| `{canary}` | {judges} | {shown} | {took} s | {seed} |")
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use lab_judges::schedule::nemesis;

    #[test]
    fn every_canary_has_one_hunt_with_valid_fault_names() {
        let mut seen = BTreeSet::new();
        for hunt in HUNTS {
            assert!(seen.insert(hunt.canary), "{} twice", hunt.canary);
            for name in hunt.nemeses {
                assert!(nemesis::find(name).is_some(), "{}: {name}", hunt.canary);
            }
            let arguments = command::Arguments {
                nemesis: hunt.nemeses.iter().map(|it| (*it).to_owned()).collect(),
                ..of_quorate(1)
            };
            let has_faults = || !command::plan(&arguments).unwrap().schedule.steps.is_empty();
            assert!(hunt.story.is_some() || hunt.nodes.is_some() || has_faults());
        }
        assert!(seen.len() >= 12);
    }

    #[test]
    fn a_run_error_counts_as_catching_the_canary_even_if_no_judge_fails() {
        let mut recording = Recording::default();
        let passed = Finding::passed("watch-unique", "", 1, "");
        let failed = |verdict| verdict == Verdict::Failed;
        assert!(found(std::slice::from_ref(&passed), &recording, failed).is_none());
        let unknown = [Finding::unknown("linearizable", "", 1, "")];
        assert!(found(&unknown, &recording, failed).is_none());
        assert!(found(&unknown, &recording, Verdict::fails_run).is_some());
        recording.about.trouble = vec!["n1 does not come back\nits log".to_owned()];
        let Some(Outcome::Caught(judges, None)) = found(&[passed], &recording, failed) else {
            panic!()
        };
        assert_eq!(judges, ["the run itself: n1 does not come back"]);
        let row = |canary, outcome| Row {
            canary,
            outcome,
            took: Duration::from_secs(21),
            seed: 3,
            again: String::new(),
        };
        assert!(!row("none", Outcome::Caught(Vec::new(), None)).is_well());
        assert!(!row("stale-read", Outcome::Missed).is_well());
        let line = row(
            "x",
            Outcome::Caught(vec!["a".into(), "b".into()], Some(2.04)),
        )
        .line();
        assert_eq!(line, "| `x` | a, b | 2.0 s | 21 s | 3 |");
    }
}
