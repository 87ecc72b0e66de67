//! Tests a user's program: runs it against a cluster under faults, and reports what it saw.
//!
//! ```text
//! program ──> tap ──> proxy ──> member <── a few of the laboratory's clients, for the judges
//! ```
//!
//! | file | contents |
//! |---|---|
//! | `child` | the program's process |
//! | `tap` | the program's endpoints, and the faults of its links |
//! | `frames` `grpc` `gateway` | read what passes a tap: HTTP/2's frames, the calls in them, and JSON over HTTP/1 |
//! | `traffic` | what the program sent and received, as data |
//! | `transcript` | each copy's decoded calls, and the faults that hit it |
//! | `truth` | the events and the ends of leases, as the members report them |
//! | `gaps` `hints` | compare the two; find the usual mistakes |
//! | `outcome` | whether the run passed, failed or proves too little |
//! | `view` | the summary, and the report's section |

mod child;
mod frames;
mod gaps;
mod gateway;
mod grpc;
mod hints;
mod outcome;
mod tap;
#[cfg(test)]
mod tests;
mod traffic;
mod transcript;
mod truth;
mod view;

use crate::cluster::program::which;
use crate::cluster::store::shell_line;
use crate::cluster::warden::STOP_SIGNALS;
use crate::partition::Inconclusive;
use crate::run::plan::Plan;
use crate::run::progress::{Progress, Terminal};
use crate::run::sampler::Leadership;
use crate::run::target_cluster::TargetCluster;
use crate::run::{self, machine_load, verdict};
use anyhow::{Context as _, Result};
use child::Ending;
use futures_util::future::select_all;
use lab_judges::judge::cause::Cause;
use lab_judges::judge::finding::Finding;
use lab_judges::judge::judge;
use lab_judges::namespace::{self, Namespace};
use lab_judges::record::recorder::Recorder;
use lab_judges::record::recording::Recording;
use lab_judges::report::Report;
use lab_judges::report::verdict::{Overall, breaks_safety, first_things};
use outcome::{Evidence, is_test_runner};
use std::path::Path;
use std::pin::Pin;
use std::time::Duration;
use tap::Taps;
use tokio::signal::unix::signal;
use tokio::sync::{oneshot, watch};
use tokio::time::{interval, sleep};
use view::View;

/// The keys of the laboratory's own clients.
const PREFIX: &str = "quorate-lab/";
const TICK: Duration = Duration::from_millis(50);

/// The command-line arguments that name a program.
#[derive(Clone, Debug, clap::Args)]
#[group(id = "application")]
pub struct Arguments {
    /// Wait until the program exits. Otherwise it gets SIGTERM when the run is over.
    #[arg(long, requires = "command")]
    pub wait: bool,
    /// Your program. It gets the cluster's endpoints in ETCDCTL_ENDPOINTS, and the report shows what it saw.
    #[arg(last = true, conflicts_with = "all")]
    pub command: Vec<String>,
}

/// Runs the program under the plan's faults. Returns whether it passed, or [`Inconclusive`] if it neither passed nor
/// failed. `is_timed` means that the user chose when the program is stopped.
pub async fn run(arguments: &Arguments, plan: &Plan, is_timed: bool, dir: &Path) -> Result<bool> {
    let name = arguments.command.first().context("no program")?;
    which(name).with_context(|| format!("{name} is not an executable file"))?;
    let mut signals = Vec::new();
    for kind in STOP_SIGNALS {
        signals.push(signal(kind).context("listen for signals")?);
    }
    let target = TargetCluster::open(plan).await?;
    namespace::set(Some(Namespace {
        prefix: PREFIX.to_owned(),
        first_revision: 1,
    }));
    let members = target.client_urls().await;
    let taps = Taps::open(&members, plan.seed).await?;
    let (begun, recorder) = oneshot::channel();
    let (end, ended) = watch::channel(false);
    let mut progress = UntilEnded {
        terminal: Terminal::without_status_line(),
        ended,
        ends_ms: plan.schedule.ends_ms,
    };
    // The cluster must outlive the program, so make the schedule endless, and end the run when the program ends.
    let mut endless = plan.clone();
    endless.schedule.ends_ms = u64::from(u32::MAX);
    let cluster = run::run_with(target, &endless, &mut progress, |load| {
        begun.send(load.recorder().clone()).unwrap_or_default();
    });
    let program = async {
        let recorder: Recorder = recorder.await.context("the run did not begin")?;
        let (endpoints, recording) = (taps.endpoints(), taps.record(&recorder));
        let truth = truth::Follower::start(&members, &recorder)?;
        let signaled = select_all(signals.iter_mut().map(|it| Box::pin(it.recv())));
        let stop = async {
            tokio::select! {
                _ = signaled => child::Stop::Interrupted,
                () = is_over(plan, &recorder), if !arguments.wait => child::Stop::TimeIsUp,
            }
        };
        let ending = child::run(&arguments.command, &endpoints, stop, &recorder).await?;
        anyhow::Ok((ending, recording.end(ending.at), truth.end()))
    };
    let program = async {
        let outcome = Box::pin(program).await;
        end.send_replace(true);
        outcome
    };
    let (recording, program) = tokio::join!(Box::pin(cluster), program);
    let (mut recording, (ending, traffic, truth)) = (recording?, program?);
    recording.schedule.ends_ms = plan.schedule.ends_ms;
    recording.about.namespace = namespace::current();
    recording.about.load = machine_load();
    recording.about.interrupted = !is_complete(&recording, ending);
    let view = View::new(&traffic, &truth, ending, plan.nodes);
    let (overall, is_safe) =
        tokio::task::block_in_place(|| conclude(arguments, is_timed, &recording, &view, dir))?;
    match is_safe {
        true => verdict::erase_data(plan)?,
        false => println!("data and logs of the members: {}", plan.data.display()),
    }
    match overall {
        Overall::Passed => Ok(true),
        Overall::Failed => Ok(false),
        Overall::Undecided | Overall::Vacuous | Overall::Troubled => Err(Inconclusive.into()),
    }
}

/// Waits until the last fault has ended, and then for the rest of the planned time.
async fn is_over(plan: &Plan, recorder: &Recorder) {
    let (schedule, mut ticks) = (&plan.schedule, interval(TICK));
    let has_healed = || {
        let windows = &recorder.notes().windows;
        let mut windows = windows.iter();
        let has_begun = |step| windows.clone().any(|it| it.step == step);
        (0..schedule.steps.len()).all(has_begun)
            && windows.all(|it| it.skipped.is_some() || it.ended > it.began)
    };
    while !has_healed() {
        ticks.tick().await;
    }
    let rest = schedule.ends_ms.saturating_sub(schedule.healed_ms());
    sleep(Duration::from_millis(rest)).await;
}

/// Whether the program lasted through the whole schedule.
fn is_complete(recording: &Recording, ending: Ending) -> bool {
    ending.stop == Some(child::Stop::TimeIsUp) || ending.at / 1000 >= recording.schedule.ends_ms
}

/// The judges' findings.
///
/// `disturbance` is set if the program changed the keys of the laboratory's own clients, or removed their history. A
/// failure then proves nothing, so if any judge fails, all findings become not applicable.
fn findings(recording: &Recording, disturbance: Option<&str>) -> Vec<Finding> {
    let mut findings = judge(recording);
    // Drop the coverage findings, because the laboratory's own load is deliberately light.
    findings.retain(|it| Cause::of(it) != Cause::Coverage);
    if let Some(what) = disturbance.filter(|_| findings.iter().any(|it| it.verdict.fails_run())) {
        for it in &mut findings {
            *it = Finding::not_applicable(&it.judge, &it.promise, format!("the program {what}"));
        }
    }
    findings
}

/// Writes the report, and prints the summary. Returns the verdict, and whether the cluster was safe.
fn conclude(
    arguments: &Arguments,
    is_timed: bool,
    recording: &Recording,
    view: &View<'_>,
    dir: &Path,
) -> Result<(Overall, bool)> {
    recording.save(dir, false)?;
    let (about, disturbance) = (&recording.about, view.traffic.disturbance);
    let findings = findings(recording, disturbance);
    let struck = recording.windows.iter().filter(|it| it.skipped.is_none());
    let (overall, doubt) = Evidence {
        traffic: view.traffic,
        ending: view.ending,
        faults: &Vec::from_iter(struck.map(|it| it.began)),
        planned: recording.schedule.steps.len(),
        findings: &findings,
        has_trouble: !about.trouble.is_empty(),
        may_be_cut_off: !is_timed && is_test_runner(&arguments.command),
    }
    .verdict();
    let first = first_things(&findings, about);
    let remark = disturbance
        .map(|what| format!("The program {what}, which can get in the way of the judges."));
    let report = Report {
        overall,
        sentence: format!("{first} {}.{doubt}", view.ending),
        facts: vec![
            ("Your program", shell_line(&arguments.command)),
            (
                "Cluster",
                format!("{}; {} members", about.server, about.nodes),
            ),
            ("Remark", remark.unwrap_or_default()),
            ("Trouble", about.trouble.join("\n")),
            ("Repeat", about.command.clone()),
        ],
        findings: &findings,
        control: None,
        run: Some(recording),
        program: Some(view.html(recording)),
        more: serde_json::json!({"about": about, "program": view.json()}),
    };
    println!("{}: {}", overall.word(), report.sentence);
    for finding in findings.iter().filter(|it| it.verdict.fails_run()) {
        println!("  {}: {}", finding.judge, finding.title());
    }
    for (name, fact) in &report.facts[2..4] {
        fact.lines().for_each(|it| println!("  {name}: {it}"));
    }
    view.lines().iter().for_each(|it| println!("  {it}"));
    println!("again:   {}", about.command);
    println!("report:  {}", report.write(dir)?.display());
    Ok((overall, !findings.iter().any(breaks_safety)))
}

/// Prints the faults as they begin, and ends the run when the program has ended.
struct UntilEnded {
    terminal: Terminal,
    ended: watch::Receiver<bool>,
    ends_ms: u64,
}

impl Progress for UntilEnded {
    fn begin(&mut self, recorder: &Recorder, leader: watch::Receiver<Leadership>, _: u64) {
        self.terminal.begin(recorder, leader, self.ends_ms);
    }

    /// Prints nothing, because the run's messages are about the laboratory's own clients, not the program.
    fn say(&mut self, _: &str) {}

    fn end(&mut self) {
        self.terminal.end();
    }

    fn interruption(&self) -> Pin<Box<dyn Future<Output = ()>>> {
        let mut ended = self.ended.clone();
        Box::pin(async move { drop(ended.wait_for(|it| *it).await) })
    }
}
