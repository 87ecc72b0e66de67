//! Random requests and watches to a Quorate cluster and to a real etcd. The cluster has three members,
//! and each request goes to any of them, so that what followers forward and read meets etcd too.
//!
//! | module | what it does |
//! |---|---|
//! | [`generate`], `generate_services`, `generate_watch`, `budget` | make steps from a seed |
//! | [`shrink`], [`revisions`] | the shortest list of steps that still differs |
//! | [`stranger`] | the same for any store |
//! | [`users`] | a run of its own: calls of several users |
//!
//! Not compared, because there is no etcd to compare with: RangeStream (3.7), Downgrade (3.5). Observe and Snapshot, the
//! two other streams, have traps of their own.

mod budget;
pub mod generate;
mod generate_services;
mod generate_watch;
pub mod revisions;
pub mod shrink;
pub mod stranger;
#[cfg(feature = "product")]
mod takeover;
pub mod users;

use super::Difference;
use super::call::Answer;
use super::lockstep::{Lockstep, Outcome, Stores};
use super::members::{BRISK, CALM, nodes};
use super::step::Step;
use crate::cluster::program::Program;
use anyhow::{Context, Result, bail, ensure};
use generate::{Area, Generator};
use rand::rngs::StdRng;
use rand::{Rng, SeedableRng};
use revisions::Moved;
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::time::Duration;

/// A run that met fewer kinds of errors than this tested too little.
const ERROR_KINDS_MIN: usize = 9;
/// And one that compared fewer hashes.
const HASHES_MIN: usize = 20;

/// How often the histories are hashed and compared, and at how many random revisions.
const STEPS_A_HASH: usize = 50;
const HASHED_REVISIONS: usize = 5;
/// Of a step, as it is printed.
const LINE_CHARS: usize = 1_000;

/// What a run is told.
#[derive(Clone, Debug)]
pub struct Plan {
    pub requests: usize,
    pub seed: u64,
    /// Compared with etcd: Quorate, or etcd itself, which must not differ from itself.
    pub subject: Program,
    /// None: all.
    pub areas: Vec<Area>,
    /// How long a failing run may be shortened.
    pub shrink: Duration,
    pub dir: PathBuf,
}

/// A step as it was carried out.
#[derive(Clone, Debug)]
struct Done {
    step: Step,
    /// Of the subject: which member was asked.
    member: usize,
    /// The store's revision afterwards.
    revision: i64,
}

/// Sends the requests to both and compares.
///
/// # Errors
/// An answer or a watcher differs; then with the shortest list of steps that shows it.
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

/// One run of the generator. `done` is what was carried out, to the step that failed.
async fn generated(plan: &Plan, dir: &Path, done: &mut Vec<Done>) -> Result<()> {
    let mut lockstep = start(plan, dir, CALM).await?;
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
        let outcome = lockstep.carry_out(&step, member).await;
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
    coverage.heard += lockstep.finish().await?;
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

/// The latest revision (0), the first after the compacted one, random ones between, and some that must
/// be refused. Not the compacted one: etcd refuses it where it is asked for by number, current etcd
/// hashes it.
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

/// Shortens a run whose last step differs.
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

/// Carries steps out on new clusters; how many it took to differ, if they do.
async fn again(plan: &Plan, dir: &Path, steps: &[Done]) -> Result<Option<usize>> {
    let mut lockstep = Box::pin(start(plan, dir, BRISK)).await?;
    let mut moved = Moved::default();
    for (number, done) in (1..).zip(steps) {
        match lockstep
            .carry_out(&moved.translate(&done.step), done.member)
            .await
        {
            Ok(_) => moved.note(done.revision, lockstep.stores().revision),
            Err(error) if error.is::<Difference>() => return Ok(Some(number)),
            // An election in between, say.
            Err(_) => return Ok(None),
        }
    }
    match lockstep.finish().await {
        Err(error) if error.is::<Difference>() => Ok(Some(steps.len())),
        _ => Ok(None),
    }
}

/// A line for each step, cut to `most` characters: some values are long.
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

/// What was met, so that an easy run is not taken for a good one.
#[derive(Debug, Default)]
struct Coverage {
    steps: Counts,
    errors: Counts,
    excused: Counts,
    left_out: Counts,
    /// Revisions, of all watchers together.
    heard: usize,
    /// Equal ones, and equal refusals.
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
            Outcome::Heard(revisions) => self.heard += revisions,
            Outcome::LeftOut(why) => self.left_out.add(*why),
            Outcome::Created(_) => {}
        }
    }

    /// # Errors
    /// It was too little.
    fn report(&self) -> Result<()> {
        self.steps.print("no difference in these steps");
        self.errors.print("errors among them");
        self.excused.print("known exceptions");
        self.left_out.print("left out");
        println!(
            "{} revisions heard by watchers, {} equal hashes, {} equal refusals to hash",
            self.heard, self.hashes, self.refused_hashes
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
