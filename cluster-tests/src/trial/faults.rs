//! Clients work while the store is killed, paused and partitioned. The judges are those of Quorate's own runs.

use super::Subject;
use anyhow::Result;
use lab_judges::feature::Feature;
use lab_judges::judge::cause::Cause;
use lab_judges::judge::finding::{Finding, Verdict, Violation};
use lab_judges::judge::judge;
use lab_judges::record::recording::Recording;
use lab_judges::schedule::Schedule;
use lab_judges::schedule::generate::ScheduleSpec;
use lab_judges::workload::Workload;
use lab_runs::cluster::members::ENDED_BY_ITSELF;
use lab_runs::run::command::{duration, nemeses, now};
use lab_runs::run::plan::{Kind, Plan};
use std::path::{Path, PathBuf};
use std::time::Duration;

const SMALL_CLUSTER_FAULTS: &[&str] = &["kill-all", "power-cut"];
const CLUSTER_FAULTS: &[&str] = &[
    "isolate-leader",
    "kill-leader",
    "pause-leader",
    "bridge",
    "power-cut",
    "kill-followers",
];
/// The time after the last fault. It is long enough to restart, and to see that a lease is overdue.
const QUIET_MS: u64 = 15_000;
/// Scales the judges' time limits to an election timeout of 1.5 s, which suits etcd's defaults.
const TIMEOUT_SCALE: u64 = 5;

/// The command-line arguments for the runs with faults.
#[derive(Clone, Debug, clap::Args)]
#[group(id = "faults")]
pub struct Arguments {
    /// How long a run with faults lasts
    #[arg(long, default_value = "60s", value_parser = duration)]
    pub time: Duration,
    /// The number of runs with faults, which use consecutive seeds
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u64).range(1..))]
    pub repeat: u64,
    /// Which faults (see `quorate-lab list`) [default: kills, power cuts, and with several members, pauses and partitions]
    #[arg(long, value_delimiter = ',', value_name = "FAULTS")]
    pub nemesis: Vec<String>,
    /// Replay the faults of an earlier run, from its schedule.json
    #[arg(long, value_name = "FILE", conflicts_with_all = ["nemesis", "time", "fault_time"])]
    pub schedule: Option<PathBuf>,
    /// How long each fault lasts [default: 3 to 8 seconds]
    #[arg(long, value_parser = duration, value_name = "TIME")]
    pub fault_time: Option<Duration>,
    /// Which workloads (see `quorate-lab list`) [default: all that the store can serve, except users]
    #[arg(
        long,
        value_enum,
        value_delimiter = ',',
        hide_possible_values = true,
        value_name = "WORKLOADS"
    )]
    pub workload: Vec<Workload>,
    /// Operations per second
    #[arg(long, default_value_t = 400)]
    pub rate: u32,
}

impl Arguments {
    pub fn schedule(&self, members: usize, seed: u64) -> Result<Schedule> {
        if let Some(file) = &self.schedule {
            return Schedule::read(file, Some(members));
        }
        let usual = if members < 3 {
            SMALL_CLUSTER_FAULTS
        } else {
            CLUSTER_FAULTS
        };
        let names = match self.nemesis[..] {
            [] => usual.iter().map(|name| (*name).to_owned()).collect(),
            _ => nemeses(&self.nemesis, members)?,
        };
        let mut brief = ScheduleSpec::new(seed, members, self.time.as_secs() * 1000, &names);
        if let Some(ms) = self.fault_time.map(|time| time.as_secs() * 1000) {
            brief.pace.fault_ms = ms..ms + 1;
        }
        let mut schedule = brief.schedule()?;
        if self.workload.is_empty() || self.workload.contains(&Workload::Lease) {
            schedule.ends_ms = schedule.ends_ms.max(schedule.healed_ms() + QUIET_MS);
        }
        Ok(schedule)
    }
}

/// Executes the runs, and saves their recordings in `report`. Returns the findings, and the recording that they refer
/// to.
pub async fn run(
    subject: &Subject,
    arguments: &Arguments,
    report: &Path,
) -> Result<(Vec<Finding>, Option<Recording>)> {
    let asked = if arguments.workload.is_empty() {
        Workload::OPEN
    } else {
        &arguments.workload
    };
    let possible =
        |workload: &&Workload| Feature::excuse(workload.needs(), &subject.lacks).is_none();
    let workloads: Vec<Workload> = asked.iter().filter(possible).copied().collect();
    let mut runs = Vec::new();
    for seed in (0..arguments.repeat).map(|number| subject.seed.wrapping_add(number)) {
        let schedule = arguments.schedule(subject.members, seed)?;
        let name = format!("faults-{seed}");
        let plan = Plan {
            cluster: Kind::Command(subject.store.clone()),
            nodes: subject.members,
            workloads: workloads.clone(),
            lacks: subject.lacks.clone(),
            nemeses: schedule.names(),
            schedule,
            schedule_file: arguments.schedule.clone(),
            seconds: arguments.time.as_secs(),
            rate: arguments.rate,
            timeout_factor: TIMEOUT_SCALE,
            seed,
            upgrade_from: None,
            canary: None,
            data: subject.dir.join(&name),
            started: now(),
            again: Some(super::command::again(subject.seed)),
        };
        let recording = match Box::pin(lab_runs::run::run(&plan)).await {
            Ok(recording) => recording,
            Err(error) => {
                let (mut findings, recording) = merge(runs);
                findings.push(completed(&[format!("{error:#}")]));
                return Ok((findings, recording));
            }
        };
        recording.save(&report.join(name), true)?;
        runs.push((
            tokio::task::block_in_place(|| findings(&recording)),
            recording,
        ));
    }
    Ok(merge(runs))
}

/// The judges' findings, and the problems of the run itself.
pub fn findings(recording: &Recording) -> Vec<Finding> {
    let mut findings = judge(recording);
    let errors = recording.about.trouble.iter().cloned();
    let errors =
        errors.chain((recording.about.interrupted).then(|| "it was interrupted".to_owned()));
    let (exits, others): (Vec<_>, Vec<_>) = errors.partition(|it| it.contains(ENDED_BY_ITSELF));
    let exits = exits
        .into_iter()
        .map(|it| Violation::new("A member exits by itself", it));
    findings.push(Finding::of(
        "stays-up",
        "No member exits by itself.",
        1,
        "",
        exits.collect(),
    ));
    findings.push(completed(&others));
    // Omit the margin of a judge that failed, because a margin only says how close a pass was.
    for finding in findings.iter_mut().filter(|it| it.verdict.fails_run()) {
        finding.margin = None;
    }
    // Requirements that come from the test harness, not from the store's promises, are shown but don't affect the
    // verdict.
    for finding in findings
        .iter_mut()
        .filter(|it| Cause::of(it) == Cause::Remark)
    {
        if finding.verdict.fails_run() {
            finding.verdict = Verdict::Known;
        }
    }
    findings
}

fn completed(errors: &[String]) -> Finding {
    let (name, promise) = ("coverage-run", "The run was completed.");
    match errors {
        [] => Finding::passed(name, promise, 1, ""),
        _ => Finding::unknown(name, promise, 1, errors.join("; ")),
    }
}

/// Keeps each judge's worst finding across all runs. Also returns the recording of the first run with a broken promise,
/// or of the first run if there is none.
fn merge(mut runs: Vec<(Vec<Finding>, Recording)>) -> (Vec<Finding>, Option<Recording>) {
    let count = runs.len();
    if count == 0 {
        return (Vec::new(), None);
    }
    let is_broken = |findings: &[Finding]| findings.iter().any(Finding::is_broken_promise);
    let (mut merged, recording) =
        runs.remove(runs.iter().position(|it| is_broken(&it.0)).unwrap_or(0));
    for finding in &mut merged {
        let others = runs.iter().flat_map(|(findings, _)| findings);
        let others: Vec<&Finding> = others.filter(|it| it.judge == finding.judge).collect();
        let failed = others
            .iter()
            .copied()
            .chain([&*finding])
            .filter(|it| it.verdict.is_violation())
            .count();
        if let Some(worse) = others
            .iter()
            .filter(|it| it.verdict.fails_run() && it.verdict > finding.verdict)
            .max_by_key(|it| it.verdict)
        {
            *finding = (*worse).clone();
            // Drop the references to operations, which are in another recording.
            for violation in &mut finding.violations {
                *violation = Violation::new(&violation.title, violation.explanation.clone());
            }
        }
        if count > 1 && failed > 0 {
            finding.margin = Some(format!("in {failed} of {count} runs"));
        }
    }
    (merged, Some(recording))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn interrupted_run_is_not_conclusive() {
        for is_interrupted in [false, true] {
            let mut recording = Recording::default();
            recording.about.interrupted = is_interrupted;
            let findings = findings(&recording);
            let run = findings.iter().find(|it| it.judge == "coverage-run");
            assert_eq!(run.unwrap().verdict.fails_run(), is_interrupted);
        }
    }
}
