//! A run drives clients against a cluster under a schedule of faults, records everything, judges it and writes a
//! report.
//!
//! | file | contents |
//! |---|---|
//! | [`command`] | the command line |
//! | [`plan`] | what to run, and the command that repeats it |
//! | [`load`] | starting and stopping clients and watchers |
//! | [`target_cluster`] | the cluster: controlled by the run, or only its endpoints |
//! | `visit` | a run on a cluster that has other users: its prefix, its login and its cleanup |
//! | `room` | keeps such a run within the cluster's quota |
//! | [`sampler`] | polls every member's status |
//! | [`schedule_runner`] | begins and ends each fault of the schedule when it is due |
//! | [`roll_call`] | asks each member to serve, in and after the last act |
//! | [`fault_applier`] | applies the active faults to links, processes, disks and clocks |
//! | `fault_text` | describes a fault's effect on this cluster |
//! | [`api_faults`] | faults that use the API: membership changes, transfers, slow consumers |
//! | [`machines`] | machines that die for good, and empty ones that join by themselves |
//! | `overload` | clients that exceed the quota or a memory limit |
//! | [`operator`] | disarms the NOSPACE alarm once there is disk space again |
//! | [`final_state`] | each member's state at the end |
//! | [`progress`] | progress output for a terminal or a file |
//! | [`matrix`] | one run for every applicable fault |
//! | [`moving`] | a run whose clients migrate from etcd to Quorate and back |
//! | [`mod@verdict`] | runs the judges, writes the report and prints the verdict |
//!
//! [`run`] uses real processes or endpoints. [`run_on`] works with any cluster, including a simulated one. It spawns
//! tasks on the caller's runtime, uses only tokio's clock, derives all randomness from the plan's seed, and touches no
//! thread, file, signal or terminal.

pub mod api_faults;
pub mod command;
pub mod fault_applier;
mod fault_text;
pub mod final_state;
pub mod load;
pub mod machines;
pub mod matrix;
pub mod moving;
pub mod operator;
mod overload;
pub mod plan;
pub mod progress;
pub mod roll_call;
mod room;
pub mod sampler;
pub mod schedule_runner;
pub mod target_cluster;
pub mod verdict;
mod visit;

use crate::cluster::members::ENDED_BY_ITSELF;
use crate::workload::client::{ClientContext, Members};
use anyhow::{Context as _, Result};
use lab_judges::judge::liveness;
use lab_judges::namespace;
use lab_judges::record::recording::{About, FinalState, MachineLoad, Recording};
use load::Load;
use plan::{Kind, Plan};
use progress::{Progress, Terminal};
use sampler::Sampler;
use schedule_runner::ScheduleRunner;
use std::sync::Arc;
use target_cluster::TargetCluster;

/// Runs the plan and records it. Cluster failures go into the recording, either as errors or for the judges to find.
pub async fn run(plan: &Plan) -> Result<Recording> {
    let mut recording = match &plan.cluster {
        Kind::Endpoints(endpoints) => Box::pin(visit::run(plan, endpoints)).await?,
        _ => {
            let target = TargetCluster::open(plan).await?;
            Box::pin(run_on(target, plan, &mut Terminal::default())).await?
        }
    };
    recording.about.load = machine_load();
    Ok(recording)
}

/// The one-minute load average and the processor count, if the kernel reports them.
pub fn machine_load() -> Option<MachineLoad> {
    let averages = std::fs::read_to_string("/proc/loadavg").ok()?;
    Some(MachineLoad {
        hundredths: averages.split(' ').next()?.replace('.', "").parse().ok()?,
        processors: std::thread::available_parallelism().ok()?.get() as u64,
    })
}

/// Runs the plan on a cluster that is already serving, collects the final states and stops the cluster. The plan's
/// settings for creating a cluster have no effect here.
pub async fn run_on(
    target: TargetCluster,
    plan: &Plan,
    progress: &mut dyn Progress,
) -> Result<Recording> {
    run_with(target, plan, progress, |_| {}).await
}

/// Like [`run_on`], but `extend` can add clients to the load when it has begun.
pub async fn run_with(
    target: TargetCluster,
    plan: &Plan,
    progress: &mut dyn Progress,
    extend: impl FnOnce(&mut Load),
) -> Result<Recording> {
    let target = Arc::new(target);
    let members = Members::new(target.client_urls().await);
    let mut load = Load::new(members.clone(), plan).await?;
    let recorder = load.recorder().clone();
    let sampler = Sampler::start(&target, &recorder).await?;
    load.begin(plan);
    extend(&mut load);
    progress.begin(&recorder, sampler.leader(), plan.schedule.ends_ms);

    let mut runner = ScheduleRunner::new(&target, &load.watching, sampler, plan.seed);
    let election_timeout_ms = time_unit(&target, plan).await;
    runner.set_time_unit(election_timeout_ms);
    let watchers = &mut load.watchers;
    let interrupted = runner.run(&plan.schedule, watchers, progress).await;
    let mut errors = runner.take_errors();

    let healed = recorder.notes().windows.iter().map(|w| w.ended).max();
    let stopped = load.stop_clients(&mut errors).await;
    progress.say("clients have stopped; waiting for members and watchers to catch up");
    let caught_up = async {
        let latest = target.revision().await.context("the last revision")?;
        let nodes: Vec<usize> = members.all().into_iter().map(|(node, _)| node).collect();
        load.caught_up(latest, &nodes).await
    };
    let caught_up = caught_up.await;
    errors.extend(caught_up.as_ref().err().map(|error| format!("{error:#}")));
    load.stop_watchers(&mut errors).await;
    // On a shared cluster, read the final state at the last watched revision. Other clients keep writing, and the
    // judges can't check a revision that no watcher has reached.
    let is_shared = namespace::current().is_some();
    let at = if is_shared && caught_up.is_ok() {
        load.last_watched()
    } else {
        0
    };
    let final_states = final_state::look(&target, &plan.lacks, at, &mut errors).await;
    runner.sampler.stop(&mut errors).await;
    progress.end();
    let duration = recorder.now();
    let about = About {
        server: target.server().await,
        cannot: target.limits().await,
        election_timeout_ms,
        duration,
        healed: healed.unwrap_or(0),
        stopped,
        interrupted,
        ..About::default()
    };
    target.close(&mut errors).await;
    let about = About {
        trouble: errors,
        ..about
    };
    let mut recording = recorded(plan, &load.context, about, final_states);
    if let Some(time) = liveness::time_without_copy(&recording) {
        // Drop the errors of faults that began while the majority may have had no intact state. Some faults, such as a
        // membership change, need a working cluster.
        let windows = recording.windows.iter();
        for window in windows.filter(|it| time.contains(&it.began)) {
            let prefix = format!("step {}, ", window.step);
            recording
                .about
                .trouble
                .retain(|it| !it.starts_with(&prefix));
        }
    }
    if let Some(cause) = liveness::needs_operator(&recording) {
        // A cluster that needs an operator can't be examined at the end, so drop the run's errors. But keep those about
        // unexpected exits, because the members must stay up even then.
        let about = &mut recording.about;
        about.trouble.retain(|it| it.contains(ENDED_BY_ITSELF));
        about
            .cannot
            .push(format!("Liveness was not judged: {cause}."));
    }
    Ok(recording)
}

/// The unit of the liveness bounds, in milliseconds.
async fn time_unit(target: &TargetCluster, plan: &Plan) -> u64 {
    let timeout_factor = u32::try_from(plan.timeout_factor).unwrap_or(u32::MAX);
    let unit = target.election_timeout().await * timeout_factor;
    u64::try_from(unit.as_millis()).unwrap_or(u64::MAX)
}

/// Combines the recorder's notes and the plan's metadata into a recording.
fn recorded(
    plan: &Plan,
    context: &ClientContext,
    about: About,
    final_states: Vec<FinalState>,
) -> Recording {
    let notes = std::mem::take(&mut *context.recorder.notes());
    let mut operations = notes.operations;
    operations.sort_by_key(|operation| operation.completed);
    Recording {
        notes: Vec::new(),
        about: About {
            laboratory: format!("cluster-tests {}", env!("CARGO_PKG_VERSION")),
            cluster: plan.cluster.to_string(),
            nodes: plan.nodes,
            seed: plan.seed,
            workloads: plan.workloads.iter().map(|w| w.name().to_owned()).collect(),
            lacks: plan.lacks.clone(),
            nemeses: plan.nemeses.clone(),
            command: plan.command(),
            started: plan.started.clone(),
            carrier: plan.carrier().to_owned(),
            canary: plan.canary.clone().unwrap_or_default(),
            ..about
        },
        schedule: plan.schedule.clone(),
        operations,
        watches: notes.watches,
        requests: notes.requests,
        roll_calls: notes.roll_calls,
        windows: notes.windows,
        links: notes.links,
        lives: notes.lives,
        samples: notes.samples,
        final_states,
    }
}
