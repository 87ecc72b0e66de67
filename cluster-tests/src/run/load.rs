//! The clients of a run, from the first watcher to the last event that one is told.

use super::plan::Plan;
use crate::feature::Feature;
use crate::history::recorder::Recorder;
use crate::wait::{Look, until};
use crate::workload::client::{ClientContext, Members};
use crate::workload::{self, Workload, observer, users};
use anyhow::Result;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::timeout;

/// Clients that were told to stop have an answer, or gave up, long before.
const STOP_PATIENCE: Duration = Duration::from_secs(30);
/// Observers have caught up long before.
const CATCH_UP_PATIENCE: Duration = Duration::from_secs(20);

#[derive(Debug)]
pub struct Load {
    /// Of the clients.
    pub context: ClientContext,
    /// Of the watchers, which go on when the clients are at rest.
    pub watching: ClientContext,
    pub clients: JoinSet<()>,
    pub watchers: JoinSet<()>,
    stop_clients: watch::Sender<bool>,
    stop_watchers: watch::Sender<bool>,
    _locked: Option<users::Locked>,
}

impl Load {
    /// Nobody works yet, but the cluster asks who calls, if the plan has users.
    ///
    /// # Errors
    /// The cluster cannot be told so.
    pub async fn new(members: Members, plan: &Plan) -> Result<Self> {
        let (stop_clients, clients_stop) = watch::channel(false);
        let (stop_watchers, watchers_stop) = watch::channel(false);
        let locked = match plan.workloads.contains(&Workload::Users) {
            true => Some(users::lock_up(&members).await?),
            false => None,
        };
        let context = ClientContext {
            members,
            recorder: Recorder::default(),
            stop: clients_stop,
            seed: plan.seed,
            lacks: plan.lacks.clone(),
            rights: Arc::default(),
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

    /// Answers when the clients were at rest.
    pub async fn stop_clients(&mut self, trouble: &mut Vec<String>) -> u64 {
        self.stop_clients.send_replace(true);
        finish(&mut self.clients, "clients", trouble).await;
        self.recorder().now()
    }

    pub async fn stop_watchers(&mut self, trouble: &mut Vec<String>) {
        self.stop_watchers.send_replace(true);
        finish(&mut self.watchers, "watchers", trouble).await;
    }

    /// Waits until the observers of these members were told of a revision.
    ///
    /// # Errors
    /// One of them was not.
    pub async fn caught_up(&self, revision: i64, nodes: &[usize]) -> Result<()> {
        if self.context.lacks.contains(&Feature::Watch) {
            return Ok(());
        }
        for &node in nodes {
            let name = observer(node).name;
            until(
                format!("the watcher of n{node} to be told of revision {revision}"),
                CATCH_UP_PATIENCE,
                async || match self.recorder().told(&name) {
                    told if told >= revision => Look::Ready(()),
                    told => Look::NotYet(format!("it was told up to {told}")),
                },
            )
            .await?;
        }
        Ok(())
    }
}

/// Waits for tasks that were told to end.
async fn finish(tasks: &mut JoinSet<()>, what: &str, trouble: &mut Vec<String>) {
    let all = async {
        while let Some(ended) = tasks.join_next().await {
            if let Err(error) = ended {
                return Some(format!("one of the {what} failed: {error}"));
            }
        }
        None
    };
    match timeout(STOP_PATIENCE, all).await {
        Ok(None) => {}
        Ok(Some(failure)) => trouble.push(failure),
        Err(_) => trouble.push(format!("the {what} did not end within {STOP_PATIENCE:?}")),
    }
    tasks.shutdown().await;
}
