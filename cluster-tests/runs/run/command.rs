//! The command line of a run.

use super::plan::{Kind, Plan, invocation, usual_workloads};
use super::verdict;
use crate::application;
use crate::application::faults::ProgramFaults;
use crate::cluster::store::shell_line;
use anyhow::{Result, bail, ensure};
use lab_judges::feature::Feature;
use lab_judges::record::recording::Recording;
use lab_judges::schedule::generate::ScheduleSpec;
use lab_judges::schedule::nemesis::{self, COMBINED, FOR_PROGRAMS};
use lab_judges::schedule::written;
pub use lab_judges::schedule::written::duration;
use lab_judges::schedule::{Replicas, Schedule};
use lab_judges::workload::Workload;
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

const TIME: Duration = Duration::from_secs(60);
/// The default length of a run that picks faults for a program. With its last fault, it stays under a minute.
const TIME_WITH_PICKS: Duration = Duration::from_secs(40);
const NEMESES: [&str; 5] = [
    "isolate-leader",
    "kill-leader",
    "bridge",
    "pause-leader",
    COMBINED,
];
const RATE: u32 = 400;
/// The workloads that run alongside a user's program. They only need to give the judges something to check.
const WORKLOADS_BESIDE_PROGRAM: [Workload; 3] =
    [Workload::Register, Workload::Set, Workload::Watch];
const RATE_BESIDE_PROGRAM: u32 = 40;
/// About how long it takes to start the members, to stop them, and to judge a run.
const OVERHEAD_SECONDS: u64 = 5;

/// The command-line arguments of a run.
#[derive(Clone, Debug, clap::Args)]
pub struct Arguments {
    /// The cluster to test: quorate, etcd (for comparison), or endpoints:host:port,... for a running cluster.
    #[arg(long, default_value = "quorate")]
    pub cluster: Kind,
    /// The number of members: 3 or 5.
    #[arg(long, default_value_t = 3)]
    pub nodes: usize,
    /// The number of replicas that join before the first fault (default: 2 if a fault needs replicas, otherwise 0).
    #[arg(long, conflicts_with = "schedule", value_parser = clap::builder::RangedU64ValueParser::<usize>::new().range(..=4))]
    pub replicas: Option<usize>,
    /// The workloads to run (default: all).
    #[arg(long, value_enum, value_delimiter = ',')]
    pub workload: Vec<Workload>,
    /// The faults to inject: a list of names, "all" for every fault that the cluster supports, or "none" (default:
    /// isolate-leader,kill-leader,bridge,pause-leader,combined, or with --copies the faults that hit your program).
    #[arg(long, value_delimiter = ',')]
    pub nemesis: Vec<String>,
    /// A fault at a time that you choose, such as 'isolate-leader at 5s for 10s', 'slow-links by 200ms' or 'freeze-copy 2'. Can be repeated.
    #[arg(long, conflicts_with_all = ["nemesis", "schedule"])]
    pub fault: Vec<String>,
    /// The length of the run, such as 60s or 5m. It is extended until every fault has occurred and can be judged (default: 60s,
    /// 40s with --copies, or 5 s past the last --fault).
    #[arg(long, value_parser = duration)]
    pub time: Option<Duration>,
    /// Operations per second, across the laboratory's clients (default: 400, or 40 beside your program).
    #[arg(long)]
    pub rate: Option<u32>,
    /// Multiplies the judges' election-timeout-based time limits by this factor. Use it on a busy machine.
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u64).range(1..=100))]
    pub patience: u64,
    /// The random seed. Reuse a seed to repeat a run (default: random).
    #[arg(long)]
    pub seed: Option<u64>,
    /// A recorded schedule file to use instead of generating a schedule from the seed.
    #[arg(long)]
    pub schedule: Option<PathBuf>,
    /// The directory for the recording and the report (default: target/partition/CLUSTER-SEED).
    #[arg(long)]
    pub report: Option<PathBuf>,
    /// The directory of a run to compare with (default: the other server's run with the same seed).
    #[arg(long)]
    pub control: Option<PathBuf>,
    /// An older binary to start the members with. Each member is upgraded when a fault restarts it.
    #[arg(long)]
    pub upgrade_from: Option<PathBuf>,
    /// The name of a deliberate bug to enable. Runs the quorate-canaries binary.
    #[arg(long)]
    pub canary: Option<String>,
    /// Ignored, and accepted only for compatibility with older scripts. Links always go through proxies.
    #[arg(long, hide = true)]
    pub packets: bool,
}

/// Performs the run. Returns true if it passed.
pub async fn run(arguments: &Arguments, program: &application::Arguments) -> Result<bool> {
    let has_program = !program.command.is_empty();
    let mut own = arguments.clone();
    let faults = ProgramFaults::take(&mut own.fault, &mut own.nemesis, program.copies)?;
    ensure!(
        has_program || faults.is_empty(),
        "these faults hit your own program: name that after --"
    );
    // A recorded schedule has only the cluster's faults, and its own length.
    if !faults.is_empty() && own.schedule.is_none() {
        let usual = faults.picks().then_some(TIME_WITH_PICKS);
        let least = Duration::from_millis(faults.ends_ms());
        own.time = Some(own.time.or(usual).unwrap_or_default().max(least));
    }
    let mut plan = match has_program {
        true => plan_beside_program(&own)?,
        false => plan(arguments)?,
    };
    if has_program || !arguments.fault.is_empty() {
        plan.again = Some(typed_again(arguments.seed.is_none().then_some(plan.seed)));
    }
    let mut names = plan.schedule.names().into_iter();
    if let Some(name) = names.find(|name| FOR_PROGRAMS.iter().any(|it| it.name == name)) {
        ensure!(
            has_program,
            "{name} is a fault for your own program: name that after --"
        );
    }
    let dir = arguments
        .report
        .clone()
        .unwrap_or_else(|| verdict::default_dir(&plan));
    println!(
        "{} of {}, seed {}, {} workloads, {} operations a second",
        plan.cluster,
        plan.nodes,
        plan.seed,
        plan.workloads.len(),
        plan.rate
    );
    println!("{faults}{}", plan.schedule);
    let seconds = plan.schedule.ends_ms / 1000 + OVERHEAD_SECONDS;
    match program.wait {
        true => println!("The run lasts until the program exits."),
        false => {
            println!("This takes about {seconds} s, and longer if the cluster is slow to recover.");
        }
    }
    if has_program {
        let is_timed = arguments.time.is_some();
        return Box::pin(application::run(program, (&plan, &faults), is_timed, &dir)).await;
    }
    let recording = Box::pin(super::run(&plan)).await?;
    let control = arguments.control.clone().or_else(|| control_of(&plan));
    conclude(&plan, &recording, &dir, control.as_deref())
}

/// The command line as the user typed it, plus `--seed` if `seed` is set.
fn typed_again(seed: Option<u64>) -> String {
    let seed = seed.map(|it| format!(" --seed {it}")).unwrap_or_default();
    let words = Vec::from_iter(std::env::args().skip(2));
    format!("{}{seed} {}", invocation(), shell_line(&words))
}

/// Saves and judges a recording, and prints the verdict. Returns true if it passed.
pub(super) fn conclude(
    plan: &Plan,
    recording: &Recording,
    dir: &Path,
    control: Option<&Path>,
) -> Result<bool> {
    recording.save(dir, false)?;
    let judged = tokio::task::block_in_place(|| verdict::conclude(recording, dir, control))?;
    verdict::print(recording, &judged);
    let passed = judged.passed(recording);
    if passed {
        verdict::erase_data(plan)?;
    } else if plan.data.exists() {
        println!("data and logs of the members: {}", plan.data.display());
    }
    Ok(passed)
}

/// Judges a saved recording again. Returns true if it passed.
pub fn check(dir: &Path, control: Option<&Path>) -> Result<bool> {
    let recording = Recording::load(dir)?;
    let judged = verdict::conclude(&recording, dir, control)?;
    verdict::print(&recording, &judged);
    Ok(judged.passed(&recording))
}

/// The directory of the other server's run (etcd's or Quorate's) with the same seed, if there is one.
fn control_of(plan: &Plan) -> Option<PathBuf> {
    let other = match plan.cluster {
        Kind::Quorate => Kind::Etcd,
        Kind::Etcd => Kind::Quorate,
        Kind::Endpoints(_) | Kind::Command(_) | Kind::Simulation => return None,
    };
    let dir = verdict::default_dir(&Plan {
        cluster: other,
        ..plan.clone()
    });
    dir.join("about.json").is_file().then_some(dir)
}

/// Builds a plan from the arguments.
pub fn plan(arguments: &Arguments) -> Result<Plan> {
    // The final liveness test takes members down, which is impossible in an external cluster.
    plan_with(arguments, !matches!(arguments.cluster, Kind::Endpoints(_)))
}

fn plan_beside_program(arguments: &Arguments) -> Result<Plan> {
    ensure!(
        !matches!(arguments.cluster, Kind::Endpoints(_)),
        "a program needs a cluster that the laboratory starts: use --cluster quorate or etcd"
    );
    let mut arguments = arguments.clone();
    arguments.rate.get_or_insert(RATE_BESIDE_PROGRAM);
    if arguments.workload.is_empty() {
        arguments.workload = WORKLOADS_BESIDE_PROGRAM.to_vec();
    }
    let plan = plan_with(&arguments, false)?;
    Ok(Plan {
        lacks: confined(&plan.workloads)?,
        ..plan
    })
}

/// Checks that the workloads can run on a cluster that has other clients. Returns the features that they must not use
/// there.
fn confined(workloads: &[Workload]) -> Result<Vec<Feature>> {
    if let Some(workload) = workloads.iter().find(|it| !Workload::CONFINED.contains(it)) {
        bail!(
            "the workload `{}` affects the whole cluster, so it cannot run on endpoints, or beside a program",
            workload.name()
        );
    }
    // These calls would read beyond the run's prefix.
    Ok(vec![Feature::Hashes, Feature::LeaseList])
}

fn plan_with(arguments: &Arguments, last_act: bool) -> Result<Plan> {
    let seed = arguments
        .seed
        .unwrap_or_else(|| rand::random_range(0..1_000_000));
    let nodes = match &arguments.cluster {
        Kind::Endpoints(endpoints) => endpoints.nodes().count(),
        _ => arguments.nodes,
    };
    ensure!(
        (1..=9).contains(&nodes),
        "clusters have 1 to 9 members, not {nodes}"
    );
    let workloads = if arguments.workload.is_empty() {
        usual_workloads(&arguments.cluster, arguments.upgrade_from.is_some()).to_vec()
    } else {
        arguments.workload.clone()
    };
    let lacks = match arguments.cluster {
        Kind::Endpoints(_) => confined(&workloads)?,
        _ => Vec::new(),
    };
    let mut names = match arguments.nemesis[..] {
        [] => NEMESES.map(str::to_owned).to_vec(),
        _ => arguments.nemesis.clone(),
    };
    let seconds = arguments.time.unwrap_or(TIME).as_secs();
    let schedule = match &arguments.schedule {
        Some(file) => Schedule::read(file, Some(nodes))?,
        None if arguments.fault.is_empty() => {
            let nemeses = nemeses(&names, nodes)?;
            let brief = ScheduleSpec::new(seed, nodes, seconds * 1000, &nemeses);
            let replicas = Replicas::of(arguments.replicas, &nemeses)?;
            ScheduleSpec {
                replicas,
                last_act,
                ..brief
            }
            .schedule()?
        }
        None => {
            let total_ms = arguments.time.map_or(0, |_| seconds * 1000);
            let mut schedule = written::schedule(&arguments.fault, seed, nodes, total_ms)?;
            names = schedule.names();
            schedule.replicas = Replicas::of(arguments.replicas, &names)?;
            schedule
        }
    };
    ensure!(
        schedule.replicas.is_none()
            || (arguments.cluster == Kind::Quorate && arguments.upgrade_from.is_none()),
        "replicas need --cluster quorate, without --upgrade-from"
    );
    let data =
        PathBuf::from("target/partition/data").join(format!("{}-{seed}", std::process::id()));
    Ok(Plan {
        cluster: arguments.cluster.clone(),
        nodes,
        workloads,
        lacks,
        nemeses: names,
        schedule,
        schedule_file: arguments.schedule.clone(),
        seconds,
        rate: arguments.rate.unwrap_or(RATE),
        timeout_factor: arguments.patience,
        seed,
        upgrade_from: arguments.upgrade_from.clone(),
        canary: arguments.canary.clone(),
        data,
        started: now(),
        again: None,
    })
}

/// Validates the fault names, and expands `all` and `none`.
pub fn nemeses(names: &[String], nodes: usize) -> Result<Vec<String>> {
    match names {
        [one] if one == "none" => Ok(Vec::new()),
        [one] if one == "all" => {
            let names = nemesis::fitting(nodes, false).map(|nemesis| nemesis.name.to_owned());
            Ok(names.chain([COMBINED.to_owned()]).collect())
        }
        names => {
            // Reject only unknown names. If a fault exists only in the simulation, the run reports that and skips it.
            for name in names
                .iter()
                .filter(|it| *it != COMBINED && nemesis::find(it).is_none())
            {
                nemesis::injectable(name)?;
            }
            Ok(names.to_vec())
        }
    }
}

/// The current UTC time in RFC 3339 format.
pub fn now() -> String {
    let since = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH);
    let seconds = since.map_or(0, |since| since.as_secs());
    let (days, rest) = (seconds / 86_400, seconds % 86_400);
    // Howard Hinnant's civil_from_days, for days after 1970.
    let shifted = days + 719_468;
    let era = shifted / 146_097;
    let day_of_era = shifted % 146_097;
    let year_of_era =
        (day_of_era - day_of_era / 1460 + day_of_era / 36_524 - day_of_era / 146_096) / 365;
    let day_of_year = day_of_era - (365 * year_of_era + year_of_era / 4 - year_of_era / 100);
    let month = (5 * day_of_year + 2) / 153;
    let day = day_of_year - (153 * month + 2) / 5 + 1;
    let month = if month < 10 { month + 3 } else { month - 9 };
    let year = year_of_era + era * 400 + u64::from(month <= 2);
    format!(
        "{year:04}-{month:02}-{day:02}T{:02}:{:02}:{:02}Z",
        rest / 3600,
        rest / 60 % 60,
        rest % 60
    )
}
