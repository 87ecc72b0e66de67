//! A run that moves: from an etcd to Quorate, and on to another etcd, by `quorate adopt`, while clients work and members of
//! both clusters are killed.
//!
//! To the clients it is one cluster whose members make way for others, so the judges hold what they always hold, over both
//! moves: nothing acknowledged is lost, no watcher misses or doubles an event, no lease ends early.

use super::command::{conclude, now};
use super::load::Load;
use super::plan::{Kind, Plan};
use super::target_cluster::{SNAPSHOT_COUNT, TargetCluster};
use super::{final_state, recorded, time_unit};
use crate::cluster::layout::Layout;
use crate::cluster::local::{Cluster, PATIENCE, Spec};
use crate::cluster::process::{self, Process};
use crate::cluster::program::{self, Program};
use crate::history::call::{Act, Call, Range, Txn};
use crate::history::recording::{About, Recording};
use crate::history::timeline::{Life, Window};
use crate::judge::liveness::longest_silence;
use crate::schedule::Schedule;
use crate::schedule::fault::{Change, Fault};
use crate::wait::{Look, until, until_ok};
use crate::workload::client::{Client, Members};
use crate::workload::lease::{self, HELD};
use crate::workload::users::{self, CHEAP_PASSWORDS, ROOT_AND_PASSWORD};
use crate::workload::{Workload, observer};
use anyhow::{Context as _, Result, ensure};
use std::path::{Path, PathBuf};
use std::time::Duration;

/// Of each cluster. In the recording the members of later ones are numbered on.
const NODES: usize = 3;
const SUCCESSION: [Program; 3] = [Program::Etcd, Program::Quorate, Program::Etcd];
/// Written on each cluster between two moves.
const REVISIONS: i64 = 500;
/// Keys that an operator writes, and deletes while another cluster follows: more than one transaction may name.
const BULK: usize = 3000;
const BULK_STEP: usize = 100;
/// The number of the client that holds a lock all the time, behind those of the workload.
const HOLDER: usize = 99;
/// The name of what is no nemesis of the catalogue: while it lasts nothing is demanded but safety.
const MOVE: &str = "move";

/// What can be asked for.
#[derive(Clone, Debug, clap::Args)]
pub struct Arguments {
    /// Operations a second, all clients together.
    #[arg(long, default_value_t = 60)]
    pub rate: u32,
    /// Bounds in time are so many times as long: for a machine that does other work too.
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u64).range(1..=100))]
    pub patience: u64,
    /// Repeats what the clients drew (default: a random one).
    #[arg(long)]
    pub seed: Option<u64>,
    /// Where recording and report go (default: target/partition/move-SEED).
    #[arg(long)]
    pub report: Option<PathBuf>,
}

/// Runs it; true if it passed.
///
/// # Errors
/// A cluster does not come up, or does not take over.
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
    // What comes next must not be compacted before the new cluster has it: an operator sees to that.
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
        patience: arguments.patience,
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
    let mut here = Place::new(first, 0, &plan.data)?;
    here.start().await?;
    here.wait_serving().await?;
    let mut load = Load::new(Members::new(here.members()), plan).await?;
    load.begin(plan);
    let holder = Client::new(&load.context, "lease", HOLDER, Duration::ZERO);
    load.clients.spawn(lease::hold(holder));
    let mut operator = Client::new(&load.context, "operator", 0, Duration::ZERO);
    fill(&mut operator).await;
    let mut trouble = Vec::new();
    for (number, program) in (1..).zip(others) {
        written(&load).await?;
        let next = Place::new(program, number, &plan.data)?;
        here = Box::pin(change_places(&load, &mut operator, here, next)).await?;
    }
    written(&load).await?;

    let recorder = load.recorder().clone();
    let healed = recorder.notes().windows.iter().map(|w| w.ended).max();
    let stopped = load.stop_clients(&mut trouble).await;
    let before = here.first;
    let target = here.into_target()?;
    // They began with the first members, and are with those that took their places.
    let watchers: Vec<usize> = (1..=NODES).collect();
    load.caught_up(target.revision().await?, &watchers).await?;
    load.stop_watchers(&mut trouble).await;
    let mut final_states = final_state::look(&target, &[], &mut trouble).await;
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
    target.close(&mut trouble).await;
    let about = About { trouble, ..about };
    let mut recording = recorded(plan, &load.context, about, final_states);
    let lost = locks_lost(&recording);
    if lost != 0 {
        let words = format!("a lock whose lease was renewed all the time was lost {lost} times");
        recording.about.trouble.push(words);
    }
    Ok(recording)
}

/// The longest time without a change of a key.
fn pause(recording: &Recording, window: &Window) -> u64 {
    let changes = recording.operations.iter();
    let changes =
        changes.filter(|it| matches!(it.call, Call::Txn(_)) && it.is_acknowledged_write());
    let mut changes: Vec<_> = changes.map(|it| (it.invoked, it.completed)).collect();
    changes.sort_unstable();
    longest_silence(&changes, window.began, window.ended)
}

/// How often there had to be another key for what is held all the time.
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

/// Waits until clients have written a while, and a watcher has heard of it.
async fn written(load: &Load) -> Result<()> {
    let first = observer(1).name;
    let until = load.recorder().told(&first) + REVISIONS;
    until_told(load, &first, until).await
}

async fn until_told(load: &Load, watcher: &str, revision: i64) -> Result<()> {
    let what = format!("{watcher} to be told of revision {revision}");
    until(what, PATIENCE * 2, async || {
        match load.recorder().told(watcher) {
            told if told >= revision => Look::Ready(()),
            told => Look::NotYet(format!("it was told up to {told}")),
        }
    })
    .await
}

/// Asks until it is done; what was asked before may be done too.
async fn insist(operator: &mut Client, call: impl Fn(u32) -> Call) {
    for attempt in 0.. {
        if operator.call(call(attempt)).await.is_some() || operator.context.is_over() {
            return;
        }
    }
}

/// What an operator's cluster holds beside: many keys, and a past that was compacted.
async fn fill(operator: &mut Client) {
    for from in (0..BULK).step_by(BULK_STEP) {
        insist(operator, |attempt| {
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
    insist(operator, |_| Call::Compact { revision: 20 }).await;
}

/// The clients move from one cluster to the next, which has followed until then. Answers where they are.
async fn change_places(
    load: &Load,
    operator: &mut Client,
    mut old: Place,
    mut new: Place,
) -> Result<Place> {
    let recorder = load.recorder();
    let began = recorder.now();
    if new.spec.program == Program::Etcd {
        restore(&old, &new).await?;
    }
    // First who follows, then whom it leads: it waits, and keeps the leases that a snapshot brings.
    let mut follower = adopt(&old, &new, &[])?;
    follower.start()?;
    new.start().await?;
    says(&mut follower, "behind").await?;
    let deleted = new.first / NODES;
    insist(operator, |_| {
        Call::Txn(Txn::delete(Range::prefix(format!("bulk/{deleted}"))))
    })
    .await;
    for node in 1..=NODES {
        old.kill(node, load).await?;
        new.kill(node, load).await?;
    }
    // Users and roles are taken over as it begins.
    let _rights_stay = load.context.rights.lock().await;
    let mut cut_over = adopt(&old, &new, &["--cut-over", "--keep-leases=10m"])?;
    cut_over.start()?;
    // It takes the place of who followed.
    process::exit_status(&mut follower, PATIENCE).await?;
    says(&mut cut_over, "the new cluster has everything").await?;
    users::move_to(&load.context.members, new.members()).await?;
    let text = format!("from {} to {}", old.spec.program, new.spec.program);
    let struck = old.members().into_iter().map(|(node, _)| node).collect();
    old.end(load);
    // It renews every lease until it exits, so the move is not over before that.
    let status = process::exit_status(&mut cut_over, PATIENCE).await?;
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

/// `quorate adopt`, which is not started yet; what it says is in its log.
fn adopt(old: &Place, new: &Place, flags: &[&str]) -> Result<Process> {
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

/// Waits until a program has said this.
async fn says(process: &mut Process, words: &str) -> Result<()> {
    let said = until(
        format!("`quorate adopt` to say {words:?}"),
        PATIENCE * 2,
        async || {
            // Asked before: what it said last is there when it has ended.
            let runs = process.exit_status().is_none();
            let said = std::fs::read_to_string(process.log()).unwrap_or_default();
            match said.contains(words) {
                true => Look::Ready(Ok(())),
                false if runs => Look::NotYet(said),
                false => Look::Ready(Err(said)),
            }
        },
    );
    let said = said.await?;
    said.map_err(|said| anyhow::anyhow!("`quorate adopt` has ended, and said: {said}"))
}

/// The data of each new member, from a snapshot of the cluster that is left: an etcd cannot be filled through its log.
async fn restore(old: &Place, new: &Place) -> Result<()> {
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
    process::run(quorate, save, log.clone(), PATIENCE).await?;
    let url = |node| (new.spec.program).peer_url(new.spec.layout, node, new.spec.wiring);
    let founders = (1..=NODES).map(|node| format!("{}={}", program::name(node), url(node)));
    let founders = founders.collect::<Vec<_>>().join(",");
    for node in 1..=NODES {
        let data = dir.join(program::name(node)).display().to_string();
        let restore = [
            ["--name", &program::name(node)],
            ["--data-dir", &data],
            ["--initial-cluster", &founders],
            ["--initial-advertise-peer-urls", &url(node)],
        ];
        let restore = restore.concat().into_iter().map(str::to_owned);
        let words = ["snapshot", "restore", &file].map(str::to_owned);
        let words = words.into_iter().chain(restore).collect();
        let etcdutl = Program::Etcd.binary()?.with_file_name("etcdutl");
        process::run(etcdutl, words, log.clone(), PATIENCE).await?;
    }
    Ok(())
}

/// A cluster in the row.
struct Place {
    spec: Spec,
    /// Of its members in the recording: what is added to their own numbers.
    first: usize,
    cluster: Option<Cluster>,
}

impl Place {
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
        self.cluster()?.wait_serving(&all, PATIENCE).await
    }

    /// As clients know them.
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
        until_ok(what, PATIENCE, async || users::log_in(&url).await).await?;
        Ok(())
    }

    /// Its clients have left it.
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
    use crate::judge::model_store::ModelStore;

    #[test]
    fn a_lock_that_had_to_be_taken_again_was_lost() {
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
