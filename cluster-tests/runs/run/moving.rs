//! A migration run: `quorate adopt` moves the data from etcd to Quorate and on to another etcd, while clients work and
//! members of both clusters are killed.
//!
//! Clients see a single cluster whose members are replaced, so the judges check the usual properties across both moves:
//! no acknowledged write is lost, no watcher misses or repeats an event, and no lease expires early.

use super::command::{conclude, now};
use super::load::Load;
use super::plan::{Kind, Plan};
use super::target_cluster::{SNAPSHOT_COUNT, TargetCluster};
use super::{final_state, recorded, time_unit};
use crate::cluster::layout::Layout;
use crate::cluster::local::{CLUSTER_TIMEOUT, Cluster, Spec};
use crate::cluster::process::{self, Process};
use crate::cluster::program::{self, Program};
use crate::wait::{Attempt, until, until_ok};
use crate::workload::client::{Client, Members};
use crate::workload::lease::{self, HELD};
use crate::workload::observer;
use crate::workload::users::{self, CHEAP_PASSWORDS, ROOT_AND_PASSWORD};
use anyhow::{Context as _, Result, ensure};
use lab_judges::judge::liveness::{acknowledged, longest_silence};
use lab_judges::record::call::{Act, Call, Range, Txn};
use lab_judges::record::recording::{About, Recording};
use lab_judges::record::timeline::{Life, Window};
use lab_judges::schedule::Schedule;
use lab_judges::schedule::fault::{Change, Fault};
use lab_judges::workload::Workload;
use std::path::{Path, PathBuf};
use std::time::Duration;

/// Members per cluster. In the recording, the numbering continues from one cluster to the next.
const NODES: usize = 3;
const SUCCESSION: [Program; 3] = [Program::Etcd, Program::Quorate, Program::Etcd];
/// How many revisions are written to each cluster between moves.
const REVISIONS: i64 = 500;
/// The number of keys that the operator writes, and then deletes while the new cluster is replicating. They are too
/// many for a single transaction that deletes them one by one.
const BULK: usize = 3000;
const BULK_STEP: usize = 100;
/// The number of the client that holds a lock for the whole run. It is above the workload's client numbers.
const HOLDER: usize = 99;
/// The name of the window in which a migration happens. It isn't in the fault catalogue, so the judges check only
/// safety during it, not liveness.
const MOVE: &str = "move";

/// The command-line arguments of a migration run.
#[derive(Clone, Debug, clap::Args)]
pub struct Arguments {
    /// Operations per second, across all clients.
    #[arg(long, default_value_t = 60)]
    pub rate: u32,
    /// Multiplies the judges' election-timeout-based time limits by this factor. Use it on a busy machine.
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u64).range(1..=100))]
    pub patience: u64,
    /// The seed for the clients' random choices. Reuse a seed to repeat them (default: random).
    #[arg(long)]
    pub seed: Option<u64>,
    /// The directory for the recording and the report (default: target/partition/move-SEED).
    #[arg(long)]
    pub report: Option<PathBuf>,
}

/// Performs the run. Returns true if it passed.
pub async fn run(arguments: &Arguments) -> Result<bool> {
    let plan = plan(arguments);
    println!(
        "from etcd to quorate and back, seed {}, {} workloads, {} operations a second",
        plan.seed,
        plan.workloads.len(),
        plan.rate
    );
    let recording = Box::pin(moved(&plan)).await?;
    for window in &recording.windows {
        let pause = pause(&recording, window) / 1000;
        println!("{}: no key was written for {pause} ms", window.text);
    }
    let usual = PathBuf::from("target/partition").join(format!("move-{}", plan.seed));
    let dir = arguments.report.as_ref().unwrap_or(&usual);
    conclude(&plan, &recording, dir, None)
}

fn plan(arguments: &Arguments) -> Plan {
    let seed = arguments
        .seed
        .unwrap_or_else(|| rand::random_range(0..1_000_000));
    // Leave out compactions. During a migration, an operator must prevent compaction of revisions that the new cluster
    // doesn't have yet.
    let mut workloads = Workload::ALL.to_vec();
    workloads.retain(|workload| *workload != Workload::Compaction);
    let again = format!(
        "scripts/partition move --seed {seed} --rate {} --patience {}",
        arguments.rate, arguments.patience
    );
    Plan {
        cluster: Kind::Etcd,
        nodes: NODES * SUCCESSION.len(),
        workloads,
        lacks: Vec::new(),
        nemeses: Vec::new(),
        schedule: Schedule::default(),
        schedule_file: None,
        seconds: 0,
        rate: arguments.rate,
        timeout_factor: arguments.patience,
        seed,
        upgrade_from: None,
        canary: None,
        data: PathBuf::from("target/partition/data").join(format!("{}-{seed}", std::process::id())),
        started: now(),
        again: Some(again),
    }
}

async fn moved(plan: &Plan) -> Result<Recording> {
    let [first, others @ ..] = SUCCESSION;
    let mut here = Stage::new(first, 0, &plan.data)?;
    here.start().await?;
    here.wait_serving().await?;
    let mut load = Load::new(Members::new(here.members()), plan).await?;
    load.begin(plan);
    let holder = Client::new(&load.context, "lease", HOLDER, Duration::ZERO);
    load.clients.spawn(lease::hold(holder));
    let mut operator = Client::new(&load.context, "operator", 0, Duration::ZERO);
    fill(&mut operator).await;
    let mut errors = Vec::new();
    for (number, program) in (1..).zip(others) {
        written(&load).await?;
        let next = Stage::new(program, number, &plan.data)?;
        here = Box::pin(migrate(&load, &mut operator, here, next)).await?;
    }
    written(&load).await?;

    let recorder = load.recorder().clone();
    let healed = recorder.notes().windows.iter().map(|w| w.ended).max();
    let stopped = load.stop_clients(&mut errors).await;
    let before = here.first;
    let target = here.into_target()?;
    // The watchers keep the node numbers of the first cluster's members, although they now watch the last cluster.
    let watchers: Vec<usize> = (1..=NODES).collect();
    load.caught_up(target.revision().await?, &watchers).await?;
    load.stop_watchers(&mut errors).await;
    let mut final_states = final_state::look(&target, &[], 0, &mut errors).await;
    for member in &mut final_states {
        member.node += before;
    }
    let about = About {
        server: target.server().await,
        election_timeout_ms: time_unit(&target, plan).await,
        duration: recorder.now(),
        healed: healed.unwrap_or(0),
        stopped,
        ..About::default()
    };
    target.close(&mut errors).await;
    let about = About {
        trouble: errors,
        ..about
    };
    let mut recording = recorded(plan, &load.context, about, final_states);
    let lost = locks_lost(&recording);
    if lost != 0 {
        let words = format!("a lock whose lease was renewed all the time was lost {lost} times");
        recording.about.trouble.push(words);
    }
    Ok(recording)
}

/// The longest time in the window without an acknowledged write.
fn pause(recording: &Recording, window: &Window) -> u64 {
    longest_silence(&acknowledged(recording), window.began, window.ended)
}

/// How many times the permanently held lock had to be acquired again.
fn locks_lost(recording: &Recording) -> usize {
    let taken = recording.operations.iter().filter(|operation| {
        let Call::Txn(txn) = &operation.call else {
            return false;
        };
        let mut acts = txn.then.iter();
        operation.is_ok()
            && acts.any(|act| matches!(act, Act::Put { key, .. } if key.starts_with(HELD)))
    });
    taken.count().saturating_sub(1)
}

/// Waits until the first watcher has received `REVISIONS` more revisions.
async fn written(load: &Load) -> Result<()> {
    let first = observer(1).name;
    let until = load.recorder().watcher_revision(&first) + REVISIONS;
    wait_for_revision(load, &first, until).await
}

async fn wait_for_revision(load: &Load, watcher: &str, revision: i64) -> Result<()> {
    let what = format!("{watcher} to be told of revision {revision}");
    until(what, CLUSTER_TIMEOUT * 2, async || {
        match load.recorder().watcher_revision(watcher) {
            told if told >= revision => Attempt::Ready(()),
            told => Attempt::NotYet(format!("it was told up to {told}")),
        }
    })
    .await
}

/// Retries a call until it succeeds. Earlier attempts may also have taken effect.
async fn retry(operator: &mut Client, call: impl Fn(u32) -> Call) {
    for attempt in 0.. {
        if operator.call(call(attempt)).await.is_some() || operator.context.is_over() {
            return;
        }
    }
}

/// Makes the cluster realistic: writes many keys and compacts some history.
async fn fill(operator: &mut Client) {
    for from in (0..BULK).step_by(BULK_STEP) {
        retry(operator, |attempt| {
            let put = |number: usize| Act::Put {
                key: format!("bulk/{number:04}"),
                value: format!("{number}-{attempt}"),
                lease: 0,
            };
            Call::Txn(Txn {
                then: (from..from + BULK_STEP).map(put).collect(),
                ..Txn::default()
            })
        })
        .await;
    }
    retry(operator, |_| Call::Compact { revision: 20 }).await;
}

/// Makes `new` follow `old`, and then cuts the clients over to it. Returns `new`.
async fn migrate(
    load: &Load,
    operator: &mut Client,
    mut old: Stage,
    mut new: Stage,
) -> Result<Stage> {
    let recorder = load.recorder();
    let began = recorder.now();
    if new.spec.program == Program::Etcd {
        restore(&old, &new).await?;
    }
    // Start `adopt` before the new cluster. It waits for the cluster, and keeps the snapshot's leases alive.
    let mut follower = adopt(&old, &new, &[])?;
    follower.start()?;
    new.start().await?;
    wait_for_output(&mut follower, "behind").await?;
    let deleted = new.first / NODES;
    retry(operator, |_| {
        Call::Txn(Txn::delete(Range::prefix(format!("bulk/{deleted}"))))
    })
    .await;
    for node in 1..=NODES {
        old.kill(node, load).await?;
        new.kill(node, load).await?;
    }
    // The cutover copies users and roles when it starts, so block auth changes.
    let _auth_guard = load.context.auth_lock.lock().await;
    let mut cut_over = adopt(&old, &new, &["--cut-over", "--keep-leases=10m"])?;
    cut_over.start()?;
    // The cutover process takes over from the first `adopt` process, which then exits.
    process::exit_status(&mut follower, CLUSTER_TIMEOUT).await?;
    wait_for_output(&mut cut_over, "the new cluster has everything").await?;
    users::move_to(&load.context.members, new.members()).await?;
    let text = format!("from {} to {}", old.spec.program, new.spec.program);
    let struck = old.members().into_iter().map(|(node, _)| node).collect();
    old.end(load);
    // The cutover process renews every lease until it exits, so the migration isn't over until then.
    let status = process::exit_status(&mut cut_over, CLUSTER_TIMEOUT).await?;
    ensure!(status.success(), "the cut-over ended with {status}");
    let window = Window {
        step: new.first / NODES,
        nemesis: MOVE.to_owned(),
        fault: Fault::Members {
            change: Change::Replace,
        },
        text,
        began,
        ended: recorder.now(),
        leader: None,
        struck,
        skipped: None,
    };
    recorder.notes().windows.push(window);
    Ok(new)
}

/// Creates a `quorate adopt` process without starting it. Its output goes to its log.
fn adopt(old: &Stage, new: &Stage, flags: &[&str]) -> Result<Process> {
    let (from, to) = (old.endpoints(), new.endpoints());
    let mut words = vec!["--user", ROOT_AND_PASSWORD, "adopt", "--from", &from];
    words.extend(["--to", &to]);
    words.extend(flags);
    let log = new.spec.dir.join(format!("adopt{}.log", flags.concat()));
    Ok(process::new(
        Program::Quorate.binary()?,
        words.into_iter().map(str::to_owned).collect(),
        log,
    ))
}

/// Waits until the process has printed `words`.
async fn wait_for_output(process: &mut Process, words: &str) -> Result<()> {
    let said = until(
        format!("`quorate adopt` to say {words:?}"),
        CLUSTER_TIMEOUT * 2,
        async || {
            // Check this before reading the log, so that the log is complete if the process has exited.
            let runs = process.exit_status().is_none();
            let said = std::fs::read_to_string(process.log()).unwrap_or_default();
            match said.contains(words) {
                true => Attempt::Ready(Ok(())),
                false if runs => Attempt::NotYet(said),
                false => Attempt::Ready(Err(said)),
            }
        },
    );
    let said = said.await?;
    said.map_err(|said| anyhow::anyhow!("`quorate adopt` has ended, and said: {said}"))
}

/// Restores each new etcd member from a snapshot of the old cluster. Unlike Quorate, etcd can't import the data through
/// its Raft log.
async fn restore(old: &Stage, new: &Stage) -> Result<()> {
    let dir = &new.spec.dir;
    let (file, log) = (dir.join("snapshot.db"), dir.join("snapshot.log"));
    let file = file.display().to_string();
    let (_, endpoint) = old.members().pop().context("no members")?;
    let save = ["--user", ROOT_AND_PASSWORD, "--endpoints", &endpoint];
    let save = save.into_iter().chain(["snapshot", "save", &file]);
    let save = save
        .chain(["--format", "etcd"])
        .map(str::to_owned)
        .collect();
    let quorate = Program::Quorate.binary()?;
    process::run(quorate, save, log.clone(), CLUSTER_TIMEOUT).await?;
    let url = |node| (new.spec.program).peer_url(new.spec.layout, node, new.spec.wiring);
    let initial_cluster = (1..=NODES).map(|node| format!("{}={}", program::name(node), url(node)));
    let initial_cluster = initial_cluster.collect::<Vec<_>>().join(",");
    for node in 1..=NODES {
        let data = dir.join(program::name(node)).display().to_string();
        let restore = [
            ["--name", &program::name(node)],
            ["--data-dir", &data],
            ["--initial-cluster", &initial_cluster],
            ["--initial-advertise-peer-urls", &url(node)],
        ];
        let restore = restore.concat().into_iter().map(str::to_owned);
        let words = ["snapshot", "restore", &file].map(str::to_owned);
        let words = words.into_iter().chain(restore).collect();
        let etcdutl = Program::Etcd.binary()?.with_file_name("etcdutl");
        process::run(etcdutl, words, log.clone(), CLUSTER_TIMEOUT).await?;
    }
    Ok(())
}

/// One of the successive clusters.
struct Stage {
    spec: Spec,
    /// The offset of its member numbers in the recording.
    first: usize,
    cluster: Option<Cluster>,
}

impl Stage {
    fn new(program: Program, number: usize, data: &Path) -> Result<Self> {
        let dir = data.join(format!("{number}-{program}"));
        std::fs::create_dir_all(&dir).context("make the directory")?;
        let mut spec = Spec::new(program, NODES, Layout::claim()?, dir);
        let flags = ["--snapshot-count", SNAPSHOT_COUNT, CHEAP_PASSWORDS];
        let flags = flags.iter().chain(program.timers());
        spec.flags = flags.map(|flag| (*flag).to_owned()).collect();
        Ok(Self {
            spec,
            first: number * NODES,
            cluster: None,
        })
    }

    async fn start(&mut self) -> Result<()> {
        self.cluster = Some(Cluster::start(self.spec.clone()).await?);
        Ok(())
    }

    fn cluster(&mut self) -> Result<&mut Cluster> {
        self.cluster.as_mut().context("it is not started")
    }

    async fn wait_serving(&mut self) -> Result<()> {
        let all: Vec<usize> = (1..=NODES).collect();
        self.cluster()?.wait_serving(&all, CLUSTER_TIMEOUT).await
    }

    /// The members' numbers in the recording, with their client URLs.
    fn members(&self) -> Vec<(usize, String)> {
        let nodes = 1..=NODES;
        let url = |node| self.spec.layout.client_url(node);
        nodes.map(|node| (self.first + node, url(node))).collect()
    }

    fn endpoints(&self) -> String {
        let urls: Vec<String> = self.members().into_iter().map(|(_, url)| url).collect();
        urls.join(",")
    }

    /// Kills a member, starts it again, and waits until it serves.
    async fn kill(&mut self, node: usize, load: &Load) -> Result<()> {
        let number = self.first + node;
        let url = self.spec.layout.client_url(node);
        let member = self.cluster()?.member(node)?;
        member.kill();
        load.recorder().life(number, Life::Down);
        member.start()?;
        load.recorder().life(number, Life::Up);
        let what = format!("n{number} to serve again");
        until_ok(what, CLUSTER_TIMEOUT, async || users::log_in(&url).await).await?;
        Ok(())
    }

    /// Stops the cluster after its clients have moved away.
    fn end(self, load: &Load) {
        for (node, _) in self.members() {
            load.recorder().life(node, Life::Gone);
        }
        drop(self.cluster);
    }

    fn into_target(self) -> Result<TargetCluster> {
        let cluster = self.cluster.context("it is not started")?;
        Ok(TargetCluster::of(Box::new(cluster)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use lab_judges::judge::model_store::ModelStore;

    #[test]
    fn reacquired_lock_counts_as_lost() {
        let mut store = ModelStore::new();
        let mut take = |id: i64| {
            let act = Act::Put {
                key: format!("{HELD}/{id:x}"),
                value: String::new(),
                lease: id,
            };
            let txn = Txn {
                then: vec![act],
                ..Txn::default()
            };
            store.call("lease.holder", Call::Txn(txn));
            locks_lost(&store.recording)
        };
        assert_eq!([take(1), take(2)], [0, 1]);
    }
}
