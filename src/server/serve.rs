//! A member from start to stop, step by step.

use super::api_side::ApiSide;
use super::front::Front;
use super::ports::Ports;
use super::raft_side::RaftSide;
use super::report::Vitals;
use crate::archive::Bucket;
use crate::config::{Archive, Config};
use crate::env::{Env, Listener};
use crate::node::{self, Beginning};
use crate::start::{Start, decide};
use std::path::Path;
use std::time::Duration;
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::timeout;

/// How long an interrupted restore gets to clean up. The next start does the rest.
const CLEAN_UP_TIMEOUT: Duration = Duration::from_secs(5);

/// Runs a member on the current runtime until `stop` turns true or something fatal happens.
pub async fn serve(config: Config, env: Env, stop: watch::Receiver<bool>) -> anyhow::Result<()> {
    member(config, None, env, Vitals::default(), stop).await
}

/// [`serve()`], which also reports the member's state to `vitals`.
pub(super) async fn member(
    config: Config,
    snapshot: Option<&Path>,
    env: Env,
    vitals: Vitals,
    mut stop: watch::Receiver<bool>,
) -> anyhow::Result<()> {
    // Bad settings and ports in use are reported before any data is touched.
    node::check_tokens(&config, &env)?;
    if let Archive::To(archive) = &config.archive {
        Bucket::open(&archive.url, archive.uses_machine_role, &env)?;
    }
    let Ports {
        clients,
        mut peers,
        peer_env,
    } = Ports::open(&config, &env).await?;
    let front = Front::start(clients, &config, &env, &vitals.progress).await?;
    let mut progress_log = JoinSet::new();
    progress_log.spawn(vitals.progress.clone().log());

    let start = Start {
        config: &config,
        snapshot,
        env: &env,
        peer_env: &peer_env,
        progress: &vitals.progress,
        worker: env.threads.worker("start")?,
        stop: stop.clone(),
    };
    let Some(beginning) = decide_unless_stopped(start, &mut peers, &mut stop).await? else {
        return Ok(());
    };

    let progress = vitals.progress.clone();
    let mut raft = RaftSide::start(&config, &peer_env, beginning, peers, progress)?;
    let Some(running) = raft.running(&mut stop).await else {
        return raft.end().await;
    };

    let mut over = running.over.clone();
    let api = ApiSide::start(running, &config, &env, &vitals)?;
    let served = Box::pin(api.serve(front, progress_log, stop, over.clone())).await;

    // The API's side outlives consensus, because other members forward commands to it until leadership is handed over.
    raft.halt();
    over.wait_for(|over| *over).await.ok();
    // Raft's side can close the state only after this.
    drop(api);
    let ended = raft.end().await;
    if let Err(error) = &ended {
        tracing::error!("{error:#}");
    }
    ended.and(served)
}

/// Decides how the member begins. `None` if it is stopped meanwhile.
async fn decide_unless_stopped(
    start: Start<'_>,
    peers: &mut [Box<dyn Listener>],
    stop: &mut watch::Receiver<bool>,
) -> anyhow::Result<Option<Beginning>> {
    let decided = tokio::select! {
        decided = Box::pin(decide(&start, peers)) => Some(decided),
        _ = stop.wait_for(|stop| *stop) => None,
    };
    let decided = decided.filter(|_| !*stop.borrow());
    if decided.is_none() {
        let cleaned_up = start.worker.run(|| ());
        timeout(CLEAN_UP_TIMEOUT, cleaned_up).await.ok();
    }
    decided.transpose()
}
