//! The clients' workloads. Each of the eleven workloads tests one property, and they share a cluster by using disjoint
//! prefixes.
//!
//! A client ([`client`]) has one operation outstanding. It sends to one member, and switches to the next after an
//! error. Its random choices come from the seed. Each value is written once per run, so a response identifies the write
//! that it saw. Watchers ([`watcher`]) stay with their member.
//!
//! Two things run in addition to the requested workloads. A watcher of all keys on each member reveals the order of all
//! writes, and the probes send requests continuously.

pub mod append;
pub mod bank;
pub mod client;
pub mod compaction;
pub mod kubernetes;
pub mod lease;
pub mod lock;
pub mod lock_queue;
pub mod probe;
pub mod register;
pub mod serializable;
pub mod set;
pub mod tempo;
pub mod users;
pub mod watch;
pub mod watcher;
pub mod wire;

use client::{Client, ClientContext};
use lab_judges::feature::Feature;
use lab_judges::workload::Workload;
use std::time::Duration;
use tokio::task::JoinSet;
use watcher::Watch;

/// The number of concurrent clients.
fn clients(workload: Workload) -> usize {
    match workload {
        Workload::Register => 5,
        Workload::Users | Workload::Lease => 4,
        Workload::Bank | Workload::Append | Workload::Lock => 3,
        Workload::Set
        | Workload::Watch
        | Workload::Compaction
        | Workload::Serializable
        | Workload::Kubernetes => 2,
    }
}

fn start_clients(
    workload: Workload,
    context: &ClientContext,
    pace: Duration,
    tasks: &mut JoinSet<()>,
) {
    let current_user = users::CurrentUser::default();
    for number in 0..clients(workload) {
        let client = Client::new(context, workload.name(), number, pace);
        match workload {
            Workload::Register => tasks.spawn(register::work(client)),
            Workload::Set => tasks.spawn(set::work(client)),
            Workload::Bank => tasks.spawn(bank::work(client, number)),
            Workload::Append => tasks.spawn(append::work(client)),
            Workload::Watch => tasks.spawn(watch::work(client)),
            Workload::Lease => tasks.spawn(lease::work(client, number)),
            Workload::Lock => tasks.spawn(lock::work(client)),
            Workload::Compaction => tasks.spawn(compaction::work(client, number)),
            Workload::Serializable => tasks.spawn(serializable::work(client, number)),
            Workload::Kubernetes => tasks.spawn(kubernetes::work(client)),
            Workload::Users => tasks.spawn(users::work(client, number, current_user.clone())),
        };
    }
    if workload == Workload::Lease {
        // These clients mostly wait, so they don't count toward the request rate.
        for number in (clients(workload)..).take(lease::ABANDONING_CLIENTS) {
            let client = Client::new(context, workload.name(), number, pace);
            tasks.spawn(lease::abandon(client));
        }
    }
    if workload == Workload::Lock && !context.lacks.contains(&Feature::Locks) {
        // The lock's contenders also mostly wait, and don't count toward the request rate.
        for first in (clients(workload)..)
            .step_by(2)
            .take(lock_queue::CONTENDERS)
        {
            let pair = [first, first + 1].map(|it| Client::new(context, workload.name(), it, pace));
            tasks.spawn(lock_queue::contend(pair));
        }
    }
}

fn watches(workload: Workload, context: &ClientContext) -> Vec<Watch> {
    match workload {
        Workload::Watch => watch::watches(context),
        Workload::Kubernetes => kubernetes::watches(context),
        _ => Vec::new(),
    }
}

/// Starts the probes and the workloads' clients, which share about `rate` operations per second. The tasks stop when
/// the run is over.
pub fn start(workloads: &[Workload], rate: u32, context: &ClientContext) -> JoinSet<()> {
    let mut tasks = JoinSet::new();
    let clients: usize = workloads.iter().map(|workload| clients(*workload)).sum();
    let clients = u32::try_from(clients).unwrap_or(u32::MAX);
    let pace = Duration::from_secs(1) * clients / rate.max(1);
    for workload in workloads {
        start_clients(*workload, context, pace, &mut tasks);
    }
    if !context.lacks.contains(&Feature::Put) {
        tasks.spawn(probe::work(context.clone(), rate));
    }
    tasks
}

/// Starts the workloads' watchers, and a watcher of all keys on each member. They stop when the run is over.
pub fn watch(workloads: &[Workload], context: &ClientContext) -> JoinSet<()> {
    let mut tasks = JoinSet::new();
    if context.lacks.contains(&Feature::Watch) {
        return tasks;
    }
    let members = context.members.all().into_iter();
    let observers = members.map(|(node, _)| observer(node));
    let theirs = workloads
        .iter()
        .flat_map(|workload| watches(*workload, context));
    for watch in observers.chain(theirs) {
        tasks.spawn(watcher::watch(context.clone(), watch));
    }
    tasks
}

/// The watcher of all keys on one member.
pub fn observer(node: usize) -> Watch {
    Watch {
        name: format!("observer.{node}"),
        workload: "observer",
        node,
        request: lab_judges::record::watch::WatchRequest {
            range: Watch::everything(),
            start_revision: 1,
            prev_kv: true,
            ..Default::default()
        },
        reopens_after: None,
        once: false,
        progress_period: watcher::PROGRESS_PERIOD,
    }
}
