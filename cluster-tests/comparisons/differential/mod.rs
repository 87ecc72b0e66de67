//! Sends random requests and watches to a Quorate cluster and to a real etcd. The cluster has three members, and each
//! request goes to a random one, so followers' forwarding and reads are compared too.
//!
//! | module | contents |
//! |---|---|
//! | [`generate`], `generate_services`, `generate_watch`, `budget` | generate steps from a seed |
//! | [`shrink`], [`revisions`] | find the shortest list of steps that still differs |
//! | [`any_store`] | the same comparison for any store |
//! | [`users`] | a separate run with calls from several users |
//!
//! `RangeStream` (3.7) and `Downgrade` (3.5) are not compared. The streaming calls `Observe` and `Snapshot` are covered
//! by the tests in `traps`.

pub mod any_store;
mod budget;
pub mod generate;
mod generate_services;
mod generate_watch;
pub mod revisions;
pub mod shrink;
#[cfg(feature = "product")]
mod takeover;
pub mod users;

use super::Difference;
use super::call::Answer;
use super::lockstep::{Lockstep, Outcome, Stores};
use super::members::{FAST_TIMERS, SLOW_TIMERS, nodes};
use super::step::Step;
use anyhow::{Context, Result, bail, ensure};
use generate::{Area, Generator};
use lab_runs::cluster::program::Program;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use revisions::Moved;
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::time::Duration;

/// A run fails for lack of coverage if it sees fewer kinds of errors than this.
const ERROR_KINDS_MIN: usize = 9;
/// A run fails for lack of coverage if it compares fewer hashes than this.
const HASHES_MIN: usize = 20;

/// The number of steps between two hash comparisons, and the number of random revisions that each one hashes.
const STEPS_A_HASH: usize = 50;
const HASHED_REVISIONS: usize = 5;
/// The maximum length of a printed step.
const LINE_CHARS: usize = 1_000;

/// The settings of a run.
#[derive(Clone, Debug)]
pub struct Plan {
    pub requests: usize,
    pub seed: u64,
    /// The program to compare with etcd: Quorate, or etcd itself as a control.
    pub subject: Program,
    /// Empty means all areas.
    pub areas: Vec<Area>,
    /// The time limit for shrinking a failing run.
    pub shrink: Duration,
    pub dir: PathBuf,
}

/// A step that was executed.
#[derive(Clone, Debug)]
struct Done {
    step: Step,
    /// The member of the cluster under test that received the step.
    member: usize,
    /// The store's revision afterwards.
    revision: i64,
}

/// Sends the requests to both the cluster under test and etcd, and compares the responses.
///
/// If they differ, the error lists the shortest sequence of steps found that shows the difference.
pub async fn run(plan: &Plan) -> Result<()> {
    if plan.areas == [Area::Users] {
        return Box::pin(users::run(plan)).await;
    }
    let Plan {
        subject,
        seed,
        shrink,
        ..
    } = plan;
    println!("differential: {subject} against etcd, seed {seed}");
    let dir = plan.dir.join("differential");
    let mut done = Vec::new();
    match generated(plan, &dir, &mut done).await {
        Err(error) if error.is::<Difference>() => {
            println!(
                "a difference at step {} of seed {seed}: {error:#}\nlooking for the shortest list of \
                 steps that differs, for at most {} s",
                done.len(),
                shrink.as_secs()
            );
            let steps = shortest(plan, &dir, done).await?;
            let whole = plan.dir.join("difference.txt");
            std::fs::write(&whole, as_text(&steps, usize::MAX)).context("write it down")?;
            bail!(
                "seed {seed} differs: {error:#}\n\n{} steps that differ on new clusters, whole in \
                 {}:\n{}",
                steps.len(),
                whole.display(),
                as_text(&steps, LINE_CHARS)
            )
        }
        other => other,
    }
}

/// Runs the generated steps. `done` collects them, including the one that failed.
async fn generated(plan: &Plan, dir: &Path, done: &mut Vec<Done>) -> Result<()> {
    let mut lockstep = start(plan, dir, SLOW_TIMERS).await?;
    let mut generator = Generator::new(plan.seed, &plan.areas);
    let mut random = StdRng::seed_from_u64(plan.seed ^ 0x4a5b_0001);
    let mut coverage = Coverage::default();
    for number in 1..=plan.requests {
        let step = generator.next_step();
        let member = random.random_range(1..=nodes(plan.subject));
        let revision = lockstep.stores().revision;
        done.push(Done {
            step: step.clone(),
            member,
            revision,
        });
        let outcome = lockstep.execute(&step, member).await;
        let outcome = outcome.with_context(|| format!("step {number} of seed {}", plan.seed))?;
        let stores = lockstep.stores();
        if let Some(last) = done.last_mut() {
            last.revision = stores.revision;
        }
        coverage.count(&step, &outcome);
        generator.learn(&step, &outcome, stores);
        if number % STEPS_A_HASH == 0 {
            for revision in hashed(stores, &mut random) {
                let is_there = lockstep.compare_hash(revision, member).await;
                if is_there.with_context(|| format!("after step {number}"))? {
                    coverage.hashes += 1;
                } else {
                    coverage.refused_hashes += 1;
                }
            }
        }
        if number % 2_000 == 0 {
            println!(
                "{number} steps, revision {}, no difference",
                lockstep.stores().revision
            );
        }
    }
    coverage.received += lockstep.finish().await?;
    #[cfg(feature = "product")]
    if plan.subject == Program::Quorate {
        Box::pin(takeover::check(&lockstep, dir)).await?;
    }
    coverage.report()?;
    lockstep.close()
}

async fn start(plan: &Plan, dir: &Path, timers: &[&str]) -> Result<Lockstep> {
    Lockstep::start(plan.subject, nodes(plan.subject), dir, timers).await
}

/// The revisions to hash: the latest (0), the first after the compacted one, random ones in between, and some that must
/// be rejected. The compacted revision is omitted, because etcd versions differ on whether they hash it.
fn hashed(stores: &Stores, random: &mut StdRng) -> Vec<i64> {
    let Stores {
        revision,
        compacted,
        ..
    } = *stores;
    let mut all = vec![0, -1, compacted + 1, revision + 1, compacted - 1];
    let between = compacted + 1..=revision;
    if !between.is_empty() {
        all.extend((0..HASHED_REVISIONS).map(|_| random.random_range(between.clone())));
    }
    all
}

/// Shrinks a run whose last step differs.
async fn shortest(plan: &Plan, dir: &Path, done: Vec<Done>) -> Result<Vec<Done>> {
    let dir = dir.with_extension("shrink");
    let fails = async |steps: &[Done]| {
        let differs = again(plan, &dir, steps).await?;
        if let Some(needed) = differs {
            println!("{needed} steps still differ");
        }
        Ok(differs)
    };
    let steps = shrink::shrink(done, plan.shrink, fails).await?;
    super::erase(&dir)?;
    Ok(steps)
}

/// Replays steps on new clusters. If the clusters' responses differ, returns the number of steps up to that point.
async fn again(plan: &Plan, dir: &Path, steps: &[Done]) -> Result<Option<usize>> {
    let mut lockstep = Box::pin(start(plan, dir, FAST_TIMERS)).await?;
    let mut moved = Moved::default();
    for (number, done) in (1..).zip(steps) {
        match lockstep
            .execute(&moved.translate(&done.step), done.member)
            .await
        {
            Ok(_) => moved.note(done.revision, lockstep.stores().revision),
            Err(error) if error.is::<Difference>() => return Ok(Some(number)),
            // Other errors, such as an election, don't count as a difference.
            Err(_) => return Ok(None),
        }
    }
    match lockstep.finish().await {
        Err(error) if error.is::<Difference>() => Ok(Some(steps.len())),
        _ => Ok(None),
    }
}

/// Formats one line per step, truncated to `most` characters because some values are long.
fn as_text(steps: &[Done], most: usize) -> String {
    let lines = steps.iter().map(|done| {
        let Done {
            step,
            member,
            revision,
        } = done;
        let line = format!("member {member}, revision {revision} after it: {step:?}");
        line.chars().take(most).collect::<String>()
    });
    lines.collect::<Vec<_>>().join("\n")
}

/// What the run covered, so that a trivial run isn't mistaken for a good one.
#[derive(Debug, Default)]
struct Coverage {
    steps: Counts,
    errors: Counts,
    excused: Counts,
    left_out: Counts,
    /// Revisions received, summed over all watchers.
    received: usize,
    /// How many hashes matched, and how many hash requests both stores rejected.
    hashes: usize,
    refused_hashes: usize,
}

#[derive(Debug, Default)]
struct Counts(BTreeMap<String, usize>);

impl Counts {
    fn add(&mut self, what: impl Into<String>) {
        *self.0.entry(what.into()).or_default() += 1;
    }

    fn print(&self, title: &str) {
        println!("{title}:");
        for (what, count) in &self.0 {
            println!("  {count:>6} x {what}");
        }
    }
}

impl Coverage {
    fn count(&mut self, step: &Step, outcome: &Outcome) {
        self.steps.add(step.kind());
        match outcome {
            Outcome::Answered(answer, excuse) => {
                if let Answer::Error(code, text) = answer.as_ref() {
                    self.errors.add(format!("{code:?}: {text}"));
                }
                if let Some(why) = excuse {
                    self.excused.add(*why);
                }
            }
            Outcome::Received(revisions) => self.received += revisions,
            Outcome::LeftOut(why) => self.left_out.add(*why),
            Outcome::Created(_) => {}
        }
    }

    /// Prints what was compared. Fails if the run covered too few kinds of errors or too few hashes.
    fn report(&self) -> Result<()> {
        self.steps.print("no difference in these steps");
        self.errors.print("errors among them");
        self.excused.print("known exceptions");
        self.left_out.print("left out");
        println!(
            "{} revisions heard by watchers, {} equal hashes, {} equal refusals to hash",
            self.received, self.hashes, self.refused_hashes
        );
        let kinds = self.errors.0.len();
        ensure!(
            kinds >= ERROR_KINDS_MIN,
            "only {kinds} kinds of errors: this run tested too little"
        );
        ensure!(
            self.hashes >= HASHES_MIN && self.refused_hashes > 0,
            "too few hashes were compared"
        );
        Ok(())
    }
}
