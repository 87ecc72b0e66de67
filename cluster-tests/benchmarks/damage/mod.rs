//! `scripts/bench damage`: gives Quorate and etcd the same faults in their files, and counts the outcomes. docs/repair.md
//! describes the method. It must run as root of its own user and mount namespaces.

mod bad_sector;
mod faults;
mod trial;

use anyhow::{Context as _, Result, anyhow, ensure};
use faults::{Fault, PARTS};
use lab_runs::cluster::program::Program;
use nix::sched::{CloneFlags, unshare};
use parking_lot::Mutex;
use quorate_fault_injection::damage::Part;
use rand::SeedableRng as _;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom as _;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use trial::{NODES, Original, Outcome};

const PROGRAMS: [Program; 2] = [Program::Etcd, Program::Quorate];

#[derive(clap::Args)]
pub struct Arguments {
    /// Each round has 30 trials per store: five faults, in three kinds of file, on one and on two members.
    #[arg(long, default_value_t = 2)]
    rounds: usize,
    /// The number of clusters that run side by side.
    #[arg(long, default_value = "3")]
    jobs: std::num::NonZeroUsize,
    /// Chooses the members, files and bytes.
    #[arg(long, default_value_t = 1)]
    seed: u32,
    /// Each run keeps its table and the members' logs in a new directory here.
    #[arg(long, default_value = "target/bench-damage")]
    dir: PathBuf,
}

struct Trial<'a> {
    original: &'a Original,
    seed: u64,
    members: usize,
    part: Part,
    fault: Fault,
}

pub fn run(arguments: &Arguments) -> Result<()> {
    fs::create_dir_all(&arguments.dir)?;
    let dir = tempfile::Builder::new()
        .prefix("run-")
        .tempdir_in(&arguments.dir)?
        .keep();
    println!("Loading both stores. The logs are in {}.", dir.display());
    let originals = side_by_side(&PROGRAMS, PROGRAMS.len(), async |program| {
        let original = Original::load(*program, &dir.join(program.to_string())).await?;
        let control = Trial {
            original: &original,
            seed: 0,
            members: 0,
            part: Part::Log,
            fault: Fault::ReadError,
        };
        ensure!(
            control.run(&dir).await? == Outcome::Healed,
            "{program} fails without any damage"
        );
        Ok(original)
    })?;
    let (mut trials, mut seed) = (Vec::new(), u64::from(arguments.seed) * 1000);
    for members in [1, 2].repeat(arguments.rounds) {
        for (part, _) in PARTS {
            for fault in Fault::all() {
                seed += 1;
                trials.extend(originals.iter().map(|(_, original)| Trial {
                    original,
                    seed,
                    members,
                    part,
                    fault,
                }));
            }
        }
    }
    let results = side_by_side(&trials, arguments.jobs.get(), async |it| it.run(&dir).await)?;
    let table = table(&results);
    println!("\n{table}");
    fs::write(dir.join("table.md"), table)?;
    originals
        .iter()
        .try_for_each(|it| erase_data(&it.1.spec.dir))
}

impl Trial<'_> {
    async fn run(&self, dir: &Path) -> Result<Outcome> {
        let (program, mut random) = (self.original.spec.program, StdRng::seed_from_u64(self.seed));
        let name = format!("{}-{program}", self.seed);
        let mut cluster = self.original.copy_to(&dir.join(&name)).await?;
        let (mut story, mut sectors) = (String::new(), Vec::new());
        for node in Vec::from_iter(NODES.sample(&mut random, self.members)) {
            let (done, sector) =
                self.fault
                    .strike(program, &cluster.data_dir(*node), self.part, &mut random)?;
            story += &format!("; n{node}: {done}");
            sectors.extend(sector);
        }
        let outcome = self.original.judge(&mut cluster).await?;
        println!("{name}: {outcome:?}{story}");
        drop((cluster, sectors));
        erase_data(&dir.join(name))?;
        Ok(outcome)
    }
}

fn erase_data(dir: &Path) -> Result<()> {
    Ok(NODES
        .iter()
        .try_for_each(|it| fs::remove_dir_all(dir.join(lab_runs::cluster::program::name(*it))))?)
}

/// Runs `work` on every task, in parallel. Each thread has its own network namespace, because all copies of a cluster
/// have the same addresses.
fn side_by_side<'t, T: Sync, R: Send>(
    tasks: &'t [T],
    threads: usize,
    work: impl AsyncFn(&T) -> Result<R> + Sync,
) -> Result<Vec<(&'t T, R)>> {
    let (queue, results) = (Mutex::new(tasks.iter()), Mutex::new(Vec::new()));
    let worker = || {
        unshare(CloneFlags::CLONE_NEWNET).context("create a network namespace")?;
        ensure!(
            Command::new("ip")
                .args(["link", "set", "lo", "up"])
                .status()?
                .success(),
            "cannot set up the loopback device"
        );
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_all()
            .build()?;
        for task in std::iter::from_fn(|| queue.lock().next()) {
            // After an error the table would be incomplete, so empty the queue to stop the other threads too.
            let result = runtime
                .block_on(work(task))
                .inspect_err(|_| *queue.lock() = [].iter())?;
            results.lock().push((task, result));
        }
        Ok(())
    };
    std::thread::scope(|scope| {
        let workers = Vec::from_iter((0..threads).map(|_| scope.spawn(worker)));
        workers
            .into_iter()
            .try_for_each(|it| it.join().map_err(|_| anyhow!("a trial panicked"))?)
    })?;
    Ok(results.into_inner())
}

fn table(results: &[(&Trial<'_>, Outcome)]) -> String {
    let mut table = "| damaged members | files | etcd: healed | waiting | exited | wrong | Quorate: healed | waiting | exited | wrong |\n\
        |--:|---|--:|--:|--:|--:|--:|--:|--:|--:|\n".to_owned();
    for members in [1, 2] {
        for (part, name) in PARTS {
            table += &format!("| {members} | {name} |");
            for program in PROGRAMS {
                let row = results.iter().filter(|(it, _)| {
                    (it.members, it.part, it.original.spec.program) == (members, part, program)
                });
                for outcome in [
                    Outcome::Healed,
                    Outcome::Waiting,
                    Outcome::Exited,
                    Outcome::Wrong,
                ] {
                    table += &format!(" {} |", row.clone().filter(|it| it.1 == outcome).count());
                }
            }
            table += "\n";
        }
    }
    table
}
