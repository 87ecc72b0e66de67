//! Runs an operation once to list its file system calls (steps). Then repeats it for each step on a new member, and
//! crashes the member at that step.

use super::Subject;
use super::scenes::{DOES_NOT_START, Scene, SceneRun};
use anyhow::Result;
use futures_util::{StreamExt as _, stream};
use lab_comparisons::erase;
use lab_judges::judge::finding::{Finding, Violation};
use lab_judges::report::text::counted;
use lab_runs::cluster::process;
use lab_runs::run::progress::status_line;
use lab_runs::supervisor::{Failpoint, Step, Supervisor};
use rand::SeedableRng as _;
use rand::rngs::StdRng;
use std::cell::Cell;
use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::time::Duration;
use tokio::time::{Instant, interval, sleep, timeout};

/// An operation is over when the store has made no file system call for this long. This must exceed the 100 ms between
/// etcd's backend commits.
const QUIET: Duration = Duration::from_millis(300);
/// The maximum wait for disk activity to stop after an operation, because some stores never stop writing.
const AFTERMATH_MAX: Duration = Duration::from_secs(3);
/// The delay between the failpoint and the kill. It lets an acknowledgment that doesn't wait for the disk reach the
/// client.
const GRACE: Duration = Duration::from_millis(60);
/// The maximum number of crashes at one kind of step, unless the trial is thorough.
const OCCURRENCES_MAX: usize = 8;
/// A crash scenario stops after this many failed restarts, because each member that hangs on startup costs a minute.
const FAILED_STARTS_MAX: usize = 6;

/// The command-line arguments for the crash tests.
#[derive(Clone, Debug, clap::Args)]
#[group(id = "crashes")]
pub struct Arguments {
    /// Crash at every step, even if it repeats more than eight times, and also fail each step with an I/O error
    #[arg(long)]
    pub thorough: bool,
    /// How many writes a member must miss to be sent a snapshot; adds crashes while it catches up
    #[arg(
        long,
        value_name = "WRITES",
        default_value_t = 0,
        hide_default_value = true
    )]
    pub behind: usize,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum CrashKind {
    Kill,
    PowerCut,
    /// The step fails, the program handles the error, and then the power is cut.
    Error,
}

/// The names that `--only` accepts.
pub fn names() -> [&'static str; 7] {
    Scene::all(0).map(|(_, name, _)| name)
}

/// Reports one finding for each crash scenario. A finding's `evaluated` is the number of steps at which the store was
/// killed.
pub async fn findings(
    subject: &Subject,
    arguments: &Arguments,
    wanted: impl Fn(&str) -> bool,
    mut show: impl FnMut(Finding),
) {
    for (scene, name, during) in Scene::all(arguments.behind) {
        if !wanted(name) {
            continue;
        }
        let promise = format!("It survives a crash during {during}.");
        let impossible = "this kernel or sandbox doesn't let us intercept system calls";
        let excuse = (!Supervisor::is_possible()).then(|| impossible.to_owned());
        show(match excuse.or_else(|| scene.excuse(subject)) {
            Some(why) => Finding::not_applicable(name, &promise, why),
            None => {
                let finding =
                    Box::pin(sweep(scene, (name, &promise), subject, arguments.thorough)).await;
                finding.unwrap_or_else(|error| {
                    Finding::unknown(name, &promise, 0, format!("{error:#}"))
                })
            }
        });
    }
}

async fn sweep(
    scene: Scene,
    (name, promise): (&str, &str),
    subject: &Subject,
    is_thorough: bool,
) -> Result<Finding> {
    let dir = subject.dir.join(name);
    let supervisor = Box::pin(dry_run(scene, subject, &dir)).await?;
    let steps = supervisor.steps();
    if steps.is_empty() {
        return Ok(Finding::not_applicable(
            name,
            promise,
            "it changed nothing in its data directory",
        ));
    }
    if let Scene::Snapshot(_) = scene {
        let of_the_log = Box::pin(dry_run(Scene::Snapshot(1), subject, &dir))
            .await?
            .steps();
        if steps.iter().all(|step| of_the_log.contains(step)) {
            return Ok(Finding::not_applicable(
                name,
                promise,
                "it caught up without a snapshot; raise --behind",
            ));
        }
    }
    let crash_kinds = [CrashKind::Kill, CrashKind::PowerCut, CrashKind::Error];
    let crash_kinds = &crash_kinds[..if supervisor.has_async_io() {
        1
    } else {
        2 + usize::from(is_thorough)
    }];
    let chosen = choose(
        &steps,
        if is_thorough {
            usize::MAX
        } else {
            OCCURRENCES_MAX
        },
    );
    let total = chosen.len() * crash_kinds.len();
    let crashes = chosen
        .into_iter()
        .flat_map(|it| crash_kinds.iter().map(move |crash_kind| (it, *crash_kind)));
    let failed_starts = Cell::new(0);
    let crashes = crashes.take_while(|_| failed_starts.get() < FAILED_STARTS_MAX);
    let outcomes = stream::iter(crashes).map(async |((at, occurrence), crash_kind)| {
        let failpoint = Failpoint {
            step: steps[at].clone(),
            occurrence,
            fails: crash_kind == CrashKind::Error,
        };
        let dir = dir.join(format!("step-{}-{crash_kind:?}", at + 1).to_lowercase());
        let seed = subject.seed.wrapping_add(at as u64);
        let mut outcome =
            Box::pin(crash(scene, subject, &dir, (failpoint, crash_kind), seed)).await?;
        for violation in &mut outcome.1 {
            failed_starts.set(failed_starts.get() + usize::from(violation.title == DOES_NOT_START));
            let what = match crash_kind {
                CrashKind::Kill => "killed before",
                CrashKind::PowerCut => "power cut before",
                CrashKind::Error => "I/O error and power cut at",
            };
            let place = format!("{what} step {} of {} ({})", at + 1, steps.len(), steps[at]);
            violation.explanation = format!("{place}: {}", violation.explanation);
            violation.contradicts = format!("data and log: {}", dir.display());
        }
        anyhow::Ok((at, outcome))
    });
    let outcomes = outcomes.buffered(subject.jobs).enumerate();
    let outcomes = outcomes.map(|(done, outcome)| {
        status_line(&format!("  {name}: crash {} of {total}", done + 1));
        outcome
    });
    let outcomes: Vec<_> = outcomes.collect().await;
    status_line("");
    let mut finding = tally(name, promise, steps.len(), outcomes);
    if supervisor.has_async_io() {
        finding.summary += "; no power cuts, because it uses asynchronous I/O";
    }
    finding.summary += &format!("\nSteps: {}", kinds(&steps).join(", "));
    Ok(finding)
}

/// The distinct steps, in the order of their first occurrence.
fn kinds(steps: &[Step]) -> Vec<String> {
    let mut seen = BTreeSet::new();
    steps
        .iter()
        .filter(|step| seen.insert(*step))
        .map(Step::to_string)
        .collect()
}

/// Runs the scene without a crash. Returns the supervisor, which has recorded the steps.
async fn dry_run(scene: Scene, subject: &Subject, dir: &Path) -> Result<Supervisor> {
    let mut run = SceneRun::prepare(scene, subject, &dir.join("rehearsal")).await?;
    let supervisor = run.cluster.supervisor(run.victim)?.clone();
    supervisor.begin(None);
    run.perform().await?;
    quiet(&supervisor).await;
    Ok(supervisor)
}

/// Whether the failpoint was hit, and what was wrong afterward.
type Outcome = (bool, Vec<Violation>);

fn tally(
    name: &str,
    promise: &str,
    steps: usize,
    outcomes: Vec<Result<(usize, Outcome)>>,
) -> Finding {
    let (crashes, mut failed) = (outcomes.len(), 0);
    let (mut hit, mut violations, mut failure) = (BTreeSet::new(), Vec::<Violation>::new(), None);
    for outcome in outcomes {
        match outcome {
            Err(error) => failure = Some(format!("{error:#}")),
            Ok((at, (is_hit, wrong))) => {
                hit.extend(is_hit.then_some(at));
                failed += usize::from(!wrong.is_empty());
                for violation in wrong {
                    if violations
                        .iter()
                        .all(|other| other.title != violation.title)
                    {
                        violations.push(violation);
                    }
                }
            }
        }
    }
    let all = counted(steps as u64, "step", "steps");
    let summary = match hit.len() {
        1 if steps == 1 => "killed at its only step".to_owned(),
        count if count == steps => format!("killed at each of {all}"),
        count => format!("killed at {count} of {all}"),
    };
    let evaluated = hit.len() as u64;
    match failure {
        _ if failed > 0 => Finding::failed(name, promise, evaluated, violations)
            .with_margin(format!("in {failed} of {crashes} crashes")),
        Some(failure) => Finding::unknown(name, promise, evaluated, failure),
        None if hit.is_empty() => {
            Finding::unknown(name, promise, 0, "its steps differ in every run")
        }
        None => Finding::passed(name, promise, evaluated, summary),
    }
}

/// Selects the steps to crash at, as a position in `steps` and the occurrence of that kind of step. Takes up to `most`
/// of each kind, evenly spread.
fn choose(steps: &[Step], most: usize) -> Vec<(usize, usize)> {
    let mut kinds: BTreeMap<&Step, Vec<usize>> = BTreeMap::new();
    for (at, step) in steps.iter().enumerate() {
        kinds.entry(step).or_default().push(at);
    }
    let mut chosen = Vec::new();
    for positions in kinds.values() {
        let (last, count) = (positions.len() - 1, positions.len().min(most));
        let spread = (0..count).map(|nth| nth * last / (count - 1).max(1));
        chosen.extend(spread.map(|nth| (positions[nth], nth + 1)));
    }
    chosen.sort_unstable();
    chosen
}

async fn crash(
    scene: Scene,
    subject: &Subject,
    dir: &Path,
    (failpoint, crash_kind): (Failpoint, CrashKind),
    seed: u64,
) -> Result<Outcome> {
    let mut run = SceneRun::prepare(scene, subject, dir).await?;
    let supervisor = run.cluster.supervisor(run.victim)?.clone();
    supervisor.begin(Some(failpoint));
    let performed = async {
        // The operation may fail after an I/O error. Writes that were already acknowledged still count.
        drop(run.perform().await);
        quiet(&supervisor).await;
    };
    let hit = async {
        let mut ticks = interval(Duration::from_millis(5));
        while !supervisor.is_hit() {
            ticks.tick().await;
        }
        sleep(if crash_kind == CrashKind::Error {
            QUIET
        } else {
            GRACE
        })
        .await;
    };
    tokio::select! {
        () = performed => {}
        () = hit => {}
    }
    let victim = run.victim;
    process::kill(run.cluster.member(victim)?);
    if crash_kind != CrashKind::Kill {
        supervisor.cut_power(&mut StdRng::seed_from_u64(seed))?;
    }
    let is_hit = supervisor.is_hit();
    supervisor.begin(None);
    let wrong = run.check(subject).await?;
    drop(run);
    if wrong.is_empty() {
        erase(dir)?;
    }
    Ok((is_hit, wrong))
}

async fn quiet(supervisor: &Supervisor) {
    let settled = async {
        let (mut steps, mut since) = (0, Instant::now());
        let mut ticks = interval(QUIET / 10);
        while since.elapsed() < QUIET {
            ticks.tick().await;
            let now = supervisor.steps().len();
            if now != steps {
                (steps, since) = (now, Instant::now());
            }
        }
    };
    timeout(AFTERMATH_MAX, settled).await.unwrap_or_default();
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn crash_points_are_sampled_evenly_from_each_kind_of_step() {
        let calls = ["write", "write", "write", "write", "write", "sync"];
        let steps = calls.map(|call| Step {
            call,
            file: String::new(),
        });
        assert_eq!(choose(&steps, 3), [(0, 1), (2, 3), (4, 5), (5, 1)]);
        assert_eq!(choose(&steps, usize::MAX).len(), 6);
    }
}
