//! Tests a user's program: runs it against a cluster under faults, and reports what it saw.
//!
//! ```text
//! program ──> tap ──> proxy ──> member <── a few of the laboratory's clients, for the judges
//! ```
//!
//! | file | contents |
//! |---|---|
//! | `copies` `child` `keeper` | the program's copies, their processes, and the parent that cleans up after each |
//! | [`faults`] | the faults that hit the program |
//! | `check` `secure` | the user's audit; TLS and a user |
//! | `tap` | the program's endpoints, and the faults of its links |
//! | `log` `stream` | record what passes a tap: each connection, and each call |
//! | `frames` `grpc` `http` `gateway` | read HTTP/2's frames and the calls in them, and the same for JSON over HTTP/1 |
//! | `traffic` | what the program sent and received, as data |
//! | `transcript` | each copy's decoded calls, and the faults that hit it |
//! | `truth` | the events and the ends of leases, as the members report them |
//! | `gaps` `hints` | compare the two; find the usual mistakes |
//! | `findings` `mistakes` | prove the program's bugs; decide which fail the run, and show them |
//! | `outcome` | whether the run passed, failed or proves too little |
//! | `view` | the summary, and the report's section |

mod check;
mod child;
mod copies;
pub mod faults;
mod findings;
mod frames;
mod gaps;
mod gateway;
mod grpc;
mod hints;
mod http;
mod keeper;
mod log;
mod mistakes;
mod outcome;
mod secure;
mod stream;
mod tap;
#[cfg(test)]
mod tests;
mod traffic;
mod transcript;
mod truth;
mod view;

pub use keeper::Keeper;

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
use check::Check;
use child::{Ending, Stop};
use copies::Copies;
use faults::ProgramFaults;
use faults::striker::Striker;
use futures_util::future::select_all;
use lab_judges::judge::cause::Cause;
use lab_judges::judge::finding::Finding;
use lab_judges::judge::judge;
use lab_judges::namespace::{self, Namespace};
use lab_judges::record::recorder::Recorder;
use lab_judges::record::recording::Recording;
use lab_judges::report::Report;
use lab_judges::report::verdict::{Overall, breaks_safety, first_things};
use lab_judges::schedule::written::{CALM_MS, duration};
use lab_judges::workload::Workload;
use mistakes::Policy;
use outcome::{Evidence, is_test_runner};
use secure::Secure;
use std::path::Path;
use std::pin::Pin;
use std::time::Duration;
use tap::Taps;
use tokio::signal::unix::{Signal, signal};
use tokio::sync::{oneshot, watch};
use tokio::time::interval;
use view::View;

/// The keys of the laboratory's own clients.
const PREFIX: &str = "quorate-lab/";
/// The value of `--allow` that accepts a copy's exit with an error.
const EXIT: &str = "exit";
const TICK: Duration = Duration::from_millis(50);

/// The command-line arguments that name a program.
#[derive(Clone, Debug, clap::Args)]
#[group(id = "application")]
pub struct Arguments {
    /// Wait until the program exits. Otherwise it gets SIGTERM when the run is over.
    #[arg(long, requires = "command")]
    pub wait: bool,
    /// Run the program N times at once. Each copy gets its number in $QUORATE_COPY, and in place of {copy} in its
    /// arguments. Without --fault, the run picks faults from what the program does.
    #[arg(long, value_name = "N", requires = "command", value_parser = clap::builder::RangedU64ValueParser::<usize>::new().range(1..=32))]
    pub copies: Option<usize>,
    /// Accept a finding about the program. "exit" restarts a copy that exits with an error, as a supervisor would.
    #[arg(long, value_name = "NAME", value_delimiter = ',', requires = "command", value_parser = allowances())]
    pub allow: Vec<String>,
    /// A shell command that runs once the cluster is healed and the program has stopped. The run fails if it does.
    #[arg(long, value_name = "COMMAND", requires = "command")]
    pub check: Option<String>,
    /// The run fails if --check takes longer than this.
    #[arg(long, value_name = "TIME", default_value = "60s", requires = "check", value_parser = duration)]
    pub check_timeout: Duration,
    /// Make the program use TLS and log in. It gets ETCDCTL_CACERT and ETCDCTL_USER.
    #[arg(long, requires = "command")]
    pub secure: bool,
    /// Your program. It gets the cluster's endpoints in ETCDCTL_ENDPOINTS, and the report shows what it saw.
    #[arg(last = true, conflicts_with = "all")]
    pub command: Vec<String>,
}

fn allowances() -> clap::builder::PossibleValuesParser {
    clap::builder::PossibleValuesParser::new(findings::NAMES.into_iter().chain([EXIT]))
}

/// Runs the program under the plan's faults and its own. Returns whether it passed, or [`Inconclusive`] if it neither
/// passed nor failed. `is_timed` means that the user chose when the program is stopped.
pub async fn run(
    arguments: &Arguments,
    (plan, faults): (&Plan, &ProgramFaults),
    is_timed: bool,
    dir: &Path,
) -> Result<bool> {
    let name = arguments.command.first().context("no program")?;
    let name = name.replace(copies::PLACEHOLDER, "1");
    which(&name).with_context(|| format!("{name} is not an executable file"))?;
    let mut signals = Vec::new();
    for kind in STOP_SIGNALS {
        signals.push(signal(kind).context("listen for signals")?);
    }
    // With this workload in the plan, the members hash passwords cheaply. It isn't run.
    let mut opened = plan.clone();
    (opened.workloads).extend(arguments.secure.then_some(Workload::Users));
    let target = TargetCluster::open(&opened).await?;
    let members = target.client_urls().await;
    let secure = match arguments.secure {
        true => Some(Box::pin(Secure::set_up(&members, tap::host(&members)?)).await?),
        false => None,
    };
    namespace::set(Some(Namespace {
        prefix: PREFIX.to_owned(),
        first_revision: 1,
    }));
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
        let setting = Setting {
            arguments,
            plan,
            faults,
            members: &members,
            secure: secure.as_ref(),
            recorder: &recorder,
        };
        setting.exercise(&mut signals).await
    };
    let program = async {
        let outcome = Box::pin(program).await;
        end.send_replace(true);
        outcome
    };
    let (recording, program) = tokio::join!(Box::pin(cluster), program);
    let (mut recording, (ending, traffic, truth, aftermath)) = (recording?, program?);
    recording.schedule.ends_ms = plan.schedule.ends_ms;
    recording.about.namespace = namespace::current();
    recording.about.load = machine_load();
    recording.about.interrupted = !is_complete(&recording, ending);
    let view = View::new(&traffic, &truth, ending, plan.nodes, Policy::of(arguments));
    let (overall, is_safe) = tokio::task::block_in_place(|| {
        conclude(arguments, is_timed, &recording, (&view, &aftermath), dir)
    })?;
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

/// A cluster that is ready for the program.
struct Setting<'a> {
    arguments: &'a Arguments,
    plan: &'a Plan,
    faults: &'a ProgramFaults,
    members: &'a [(usize, String)],
    secure: Option<&'a Secure>,
    recorder: &'a Recorder,
}

/// What the verdict needs besides the traffic.
struct Aftermath {
    /// When the faults that hit the program began, and how many it should have met.
    strikes: Vec<u64>,
    owed: usize,
    check: Option<Check>,
}

impl Setting<'_> {
    /// Runs the copies under their faults, and then the user's check.
    async fn exercise(
        &self,
        signals: &mut [Signal],
    ) -> Result<(Ending, traffic::Traffic, truth::Truth, Aftermath)> {
        let Self {
            arguments,
            plan,
            members,
            recorder,
            ..
        } = *self;
        let (count, tls) = (
            arguments.copies.unwrap_or(1),
            self.secure.map(|it| &it.acceptor),
        );
        let taps = Taps::open(members, count, tls, (plan.seed, recorder)).await?;
        let truth = truth::Follower::start(members, recorder)?;
        let variables = |endpoints: &String| {
            let mut variables = self.secure.map(Secure::variables).unwrap_or_default();
            variables.push(("ETCDCTL_ENDPOINTS", endpoints.clone()));
            variables.push(("ETCD_ENDPOINTS", endpoints.clone()));
            variables.push(("QUORATE_COPIES", count.to_string()));
            variables
        };
        let each = taps.endpoints.iter().map(variables).collect();
        let restarts = arguments.allow.iter().any(|it| it == EXIT);
        let copies = Copies::new(&arguments.command, each, restarts, &taps.log, recorder);
        let scene = (&taps, &truth, recorder);
        let striker = Striker::new((self.faults, plan.seed), &copies, scene, members)?;
        let mut signaled = select_all(signals.iter_mut().map(|it| Box::pin(it.recv())));
        let suffer = async {
            let rest = plan
                .schedule
                .ends_ms
                .saturating_sub(plan.schedule.healed_ms());
            let own = Box::pin(striker.run(plan.schedule.ends_ms));
            tokio::join!(own, self.heal(rest));
            if arguments.wait {
                std::future::pending::<()>().await;
            }
        };
        let stop = async {
            tokio::select! {
                _ = &mut signaled => Stop::Interrupted,
                () = suffer => Stop::TimeIsUp,
            }
        };
        let mut ending = Box::pin(copies.run(stop)).await?;
        let (strikes, owed) = striker.owed();
        drop(striker);
        let (traffic, truth) = (taps.log.lock().end(ending.at), truth.end());
        let mut check = None;
        if let Some(line) = arguments.check.as_ref().filter(|_| ending.is_success()) {
            let checked = async {
                self.heal(CALM_MS).await;
                Check::run(
                    line,
                    arguments.check_timeout,
                    &variables(&taps.endpoints[0]),
                )
                .await
            };
            tokio::select! {
                _ = signaled => ending.stop = Some(Stop::Interrupted),
                checked = checked => check = Some(checked?),
            }
        }
        let aftermath = Aftermath {
            strikes,
            owed,
            check,
        };
        Ok((ending, traffic, truth, aftermath))
    }

    /// Waits until the cluster's last fault has been over for `calm_ms`.
    async fn heal(&self, calm_ms: u64) {
        let is_calm = || {
            let windows = &self.recorder.notes().windows;
            let has_begun = |step| windows.iter().any(|it| it.step == step);
            let healed = windows.iter().map(|it| it.ended).max().unwrap_or(0);
            (0..self.plan.schedule.steps.len()).all(has_begun)
                && (windows.iter()).all(|it| it.skipped.is_some() || it.ended > it.began)
                && self.recorder.now() >= healed + calm_ms * 1000
        };
        let mut ticks = interval(TICK);
        while !is_calm() {
            ticks.tick().await;
        }
    }
}

/// Whether the program lasted through the whole schedule.
fn is_complete(recording: &Recording, ending: Ending) -> bool {
    ending.stop == Some(Stop::TimeIsUp) || ending.at / 1000 >= recording.schedule.ends_ms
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
    (view, aftermath): (&View<'_>, &Aftermath),
    dir: &Path,
) -> Result<(Overall, bool)> {
    recording.save(dir, false)?;
    let (about, disturbance) = (&recording.about, view.traffic.disturbance);
    let findings = findings(recording, disturbance);
    let struck = recording.windows.iter().filter(|it| it.skipped.is_none());
    let (overall, doubt) = Evidence {
        traffic: view.traffic,
        ending: view.ending,
        faults: &Vec::from_iter(struck.map(|it| it.began).chain(aftermath.strikes.clone())),
        planned: recording.schedule.steps.len() + aftermath.owed,
        check: aftermath.check,
        findings: &findings,
        has_mistake: view.mistakes.failure().is_some(),
        needs_transcript: arguments.copies.is_some(),
        has_trouble: !about.trouble.is_empty(),
        may_be_cut_off: !is_timed && is_test_runner(&arguments.command),
    }
    .verdict();
    let mut first = first_things(&findings, about);
    let is_safe = !findings.iter().any(breaks_safety);
    // If the cluster broke a promise, the program's mistake can be a consequence.
    if let Some(mistake) = view.mistakes.failure().filter(|_| is_safe) {
        let cluster = first.replacen("Safety", "The cluster's safety", 1);
        first = format!("{mistake} {cluster}");
    }
    let remark = disturbance
        .map(|what| format!("The program {what}, which can get in the way of the judges."));
    let checked = aftermath.check.map(|it| format!(" {it}."));
    let checked = checked.unwrap_or_default();
    let report = Report {
        overall,
        sentence: format!("{first} {}.{checked}{doubt}", view.ending),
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
    Ok((overall, is_safe))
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
