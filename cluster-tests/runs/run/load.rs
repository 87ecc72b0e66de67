//! The clients and watchers of a run: starting them, stopping them and waiting for the last event.

use super::plan::Plan;
use crate::wait::{Attempt, until};
use crate::workload::client::{ClientContext, Members};
use crate::workload::tempo::Tempo;
use crate::workload::{self, observer, users};
use anyhow::Result;
use lab_judges::feature::Feature;
use lab_judges::record::recorder::Recorder;
use lab_judges::workload::Workload;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::timeout;

/// How long to wait for clients to stop. This is much longer than their last request can take.
const STOP_TIMEOUT: Duration = Duration::from_secs(30);
/// How long to wait for the watchers to catch up. This is much longer than they normally need.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(20);

#[derive(Debug)]
pub struct Load {
    /// The context of the clients.
    pub context: ClientContext,
    /// The context of the watchers, which keep running after the clients stop.
    pub watching: ClientContext,
    pub clients: JoinSet<()>,
    pub watchers: JoinSet<()>,
    stop_clients: watch::Sender<bool>,
    stop_watchers: watch::Sender<bool>,
    _locked: Option<users::RootGuard>,
}

impl Load {
    /// Enables auth if the plan has the users workload. Doesn't start any clients yet.
    pub async fn new(members: Members, plan: &Plan) -> Result<Self> {
        let (stop_clients, clients_stop) = watch::channel(false);
        let (stop_watchers, watchers_stop) = watch::channel(false);
        let locked = match plan.workloads.contains(&Workload::Users) {
            true => Some(users::act_as_root(&members).await?),
            false => None,
        };
        let context = ClientContext {
            members,
            recorder: Recorder::default(),
            stop: clients_stop,
            seed: plan.seed,
            lacks: plan.lacks.clone(),
            auth_lock: Arc::default(),
            tempo: Tempo::default(),
        };
        Ok(Self {
            watching: ClientContext {
                stop: watchers_stop,
                ..context.clone()
            },
            context,
            clients: JoinSet::new(),
            watchers: JoinSet::new(),
            stop_clients,
            stop_watchers,
            _locked: locked,
        })
    }

    pub fn recorder(&self) -> &Recorder {
        &self.context.recorder
    }

    pub fn begin(&mut self, plan: &Plan) {
        self.watchers = workload::watch(&plan.workloads, &self.watching);
        self.clients = workload::start(&plan.workloads, plan.rate, &self.context);
    }

    /// Stops the clients, and returns the time at which the last one finished.
    pub async fn stop_clients(&mut self, errors: &mut Vec<String>) -> u64 {
        self.stop_clients.send_replace(true);
        finish(&mut self.clients, "clients", errors).await;
        self.recorder().now()
    }

    pub async fn stop_watchers(&mut self, errors: &mut Vec<String>) {
        self.stop_watchers.send_replace(true);
        finish(&mut self.watchers, "watchers", errors).await;
    }

    /// The last revision that a watcher of all keys has reached, or that any watcher got an event for. The watchers
    /// must have stopped.
    pub fn last_watched(&self) -> i64 {
        let members = self.context.members.all().into_iter();
        let reached =
            members.map(|(node, _)| self.recorder().watcher_revision(&observer(node).name));
        let reached = reached.max().unwrap_or(0);
        let notes = self.recorder().notes();
        let events = notes.watches.iter().flat_map(|stream| stream.events());
        events
            .map(|(_, event)| event.kv.mod_revision)
            .fold(reached, i64::max)
    }

    /// Waits until the watchers of `nodes` have received `revision`.
    pub async fn caught_up(&self, revision: i64, nodes: &[usize]) -> Result<()> {
        if self.context.lacks.contains(&Feature::Watch) {
            return Ok(());
        }
        for &node in nodes {
            let name = observer(node).name;
            until(
                format!("the watcher of n{node} to be told of revision {revision}"),
                CATCH_UP_TIMEOUT,
                async || match self.recorder().watcher_revision(&name) {
                    told if told >= revision => Attempt::Ready(()),
                    told => Attempt::NotYet(format!("it was told up to {told}")),
                },
            )
            .await?;
        }
        Ok(())
    }
}

/// Waits for tasks that were signaled to stop.
async fn finish(tasks: &mut JoinSet<()>, what: &str, errors: &mut Vec<String>) {
    let all = async {
        while let Some(ended) = tasks.join_next().await {
            if let Err(error) = ended {
                return Some(format!("one of the {what} failed: {error}"));
            }
        }
        None
    };
    match timeout(STOP_TIMEOUT, all).await {
        Ok(None) => {}
        Ok(Some(failure)) => errors.push(failure),
        Err(_) => errors.push(format!("the {what} did not end within {STOP_TIMEOUT:?}")),
    }
    tasks.shutdown().await;
}
