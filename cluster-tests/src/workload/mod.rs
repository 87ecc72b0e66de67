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

use crate::feature::Feature;
use client::{Client, ClientContext};
use serde::{Deserialize, Serialize};
use std::time::Duration;
use tokio::task::JoinSet;
use watcher::Watch;

/// A workload. Its keys begin with its name and a slash.
#[derive(
    Clone,
    Copy,
    Debug,
    PartialEq,
    Eq,
    PartialOrd,
    Ord,
    Hash,
    Serialize,
    Deserialize,
    clap::ValueEnum,
)]
#[serde(rename_all = "kebab-case")]
pub enum Workload {
    /// Reads, writes, deletes and compare-and-swaps by value on a few registers.
    Register,
    /// Adds each element to a set once, and reads the whole set.
    Set,
    /// Transfers between accounts in transactions, and reads all accounts at current and older revisions.
    Bank,
    /// Appends to lists in transactions.
    Append,
    /// Writes keys and watches them on every member, across reconnects.
    Watch,
    /// Checks that keys live as long as their leases, and not much longer.
    Lease,
    /// Writes under a lock, including writes by clients that don't know that they have lost it. Also calls Lock and
    /// Campaign, gives up, and retries at other members.
    Lock,
    /// Compactions, with readers and watchers at old revisions.
    Compaction,
    /// Serializable reads, which can be stale but must return a state that existed.
    Serializable,
    /// The request patterns of a Kubernetes control plane: guarded updates, paged lists and watches.
    Kubernetes,
    /// Changes users' permissions while they send requests. Enables auth for the whole cluster.
    Users,
}

impl Workload {
    pub const ALL: [Self; 11] = [
        Self::Register,
        Self::Set,
        Self::Bank,
        Self::Append,
        Self::Watch,
        Self::Lease,
        Self::Lock,
        Self::Compaction,
        Self::Serializable,
        Self::Kubernetes,
        Self::Users,
    ];

    /// The workloads that don't need auth to be enabled.
    pub const OPEN: &'static [Self] = Self::ALL.split_at(10).0;

    /// The workloads that affect only their own keys.
    pub const CONFINED: &'static [Self] = &[
        Self::Register,
        Self::Set,
        Self::Bank,
        Self::Append,
        Self::Watch,
        Self::Lease,
        Self::Lock,
        Self::Serializable,
        Self::Kubernetes,
    ];

    pub fn name(self) -> &'static str {
        match self {
            Self::Register => "register",
            Self::Set => "set",
            Self::Bank => "bank",
            Self::Append => "append",
            Self::Watch => "watch",
            Self::Lease => "lease",
            Self::Lock => "lock",
            Self::Compaction => "compaction",
            Self::Serializable => "serializable",
            Self::Kubernetes => "kubernetes",
            Self::Users => "users",
        }
    }

    pub fn needs(self) -> &'static [Feature] {
        use Feature::{
            Compaction, Delete, Filters, GuardedWrites, History, Leases, Put, Ranges, Transactions,
            Users, Versions, Watch,
        };
        match self {
            Self::Register => &[Put, Delete, Transactions],
            Self::Set => &[Put, Ranges],
            Self::Bank => &[Transactions, Ranges, History, Versions],
            Self::Append => &[Transactions],
            Self::Watch => &[Put, Delete, Transactions, Watch, Filters],
            Self::Lease => &[Put, Leases],
            Self::Lock => &[Put, Leases, Transactions, Versions],
            Self::Compaction => &[Put, Delete, Ranges, History, Compaction, Watch],
            Self::Serializable => &[Transactions, Ranges],
            Self::Kubernetes => &[GuardedWrites, Ranges, History, Watch],
            Self::Users => &[Put, Ranges, Users],
        }
    }

    /// The number of concurrent clients.
    fn clients(self) -> usize {
        match self {
            Self::Register => 5,
            Self::Users | Self::Lease => 4,
            Self::Bank | Self::Append | Self::Lock => 3,
            Self::Set | Self::Watch | Self::Compaction | Self::Serializable | Self::Kubernetes => 2,
        }
    }

    fn start(self, context: &ClientContext, pace: Duration, tasks: &mut JoinSet<()>) {
        let current_user = users::CurrentUser::default();
        for number in 0..self.clients() {
            let client = Client::new(context, self.name(), number, pace);
            match self {
                Self::Register => tasks.spawn(register::work(client)),
                Self::Set => tasks.spawn(set::work(client)),
                Self::Bank => tasks.spawn(bank::work(client, number)),
                Self::Append => tasks.spawn(append::work(client)),
                Self::Watch => tasks.spawn(watch::work(client)),
                Self::Lease => tasks.spawn(lease::work(client, number)),
                Self::Lock => tasks.spawn(lock::work(client)),
                Self::Compaction => tasks.spawn(compaction::work(client, number)),
                Self::Serializable => tasks.spawn(serializable::work(client, number)),
                Self::Kubernetes => tasks.spawn(kubernetes::work(client)),
                Self::Users => tasks.spawn(users::work(client, number, current_user.clone())),
            };
        }
        if self == Self::Lease {
            // These clients mostly wait, so they don't count toward the request rate.
            for number in (self.clients()..).take(lease::ABANDONING_CLIENTS) {
                let client = Client::new(context, self.name(), number, pace);
                tasks.spawn(lease::abandon(client));
            }
        }
        if self == Self::Lock && !context.lacks.contains(&Feature::Locks) {
            // So do these.
            for first in (self.clients()..).step_by(2).take(lock_queue::CONTENDERS) {
                let pair = [first, first + 1].map(|it| Client::new(context, self.name(), it, pace));
                tasks.spawn(lock_queue::contend(pair));
            }
        }
    }

    fn watches(self, context: &ClientContext) -> Vec<Watch> {
        match self {
            Self::Watch => watch::watches(context),
            Self::Kubernetes => kubernetes::watches(context),
            _ => Vec::new(),
        }
    }
}

/// Starts the probes and the workloads' clients, which share about `rate` operations per second. The tasks stop when
/// the run is over.
pub fn start(workloads: &[Workload], rate: u32, context: &ClientContext) -> JoinSet<()> {
    let mut tasks = JoinSet::new();
    let clients: usize = workloads.iter().map(|workload| workload.clients()).sum();
    let clients = u32::try_from(clients).unwrap_or(u32::MAX);
    let pace = Duration::from_secs(1) * clients / rate.max(1);
    for workload in workloads {
        workload.start(context, pace, &mut tasks);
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
        .flat_map(|workload| workload.watches(context));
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
        request: crate::history::watch::WatchRequest {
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
