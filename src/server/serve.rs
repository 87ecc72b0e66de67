//! A member from start to stop, step by step.

use super::api_side::ApiSide;
use super::front::Front;
use super::ports::{PeerPorts, Ports};
use super::raft_side::RaftSide;
use super::report::Vitals;
use crate::start::from_archive::repair;
use crate::start::{Start, decide, prepare_to_join, stateful_set};
use quorate_base::config::{Archive, Config};
use quorate_base::env::Env;
use quorate_node::{self as node, ClusterExists, Running, StartAgain, Startup};
use quorate_store::archive::{Bucket, Keys};
use std::path::{Path, PathBuf};
use std::time::Duration;
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::timeout;

/// How long an interrupted restore gets to clean up. The next start removes anything that is left.
const CLEAN_UP_TIMEOUT: Duration = Duration::from_secs(5);

/// Runs a member on the current runtime until `stop` turns true or something fatal happens.
pub async fn serve(config: Config, env: Env, stop: watch::Receiver<bool>) -> anyhow::Result<()> {
    member(config, None, env, Vitals::default(), stop).await
}

/// Like [`serve()`], but restores the `snapshot` file if the member has no data.
pub async fn serve_with_snapshot(
    config: Config,
    snapshot: Option<PathBuf>,
    env: Env,
    stop: watch::Receiver<bool>,
) -> anyhow::Result<()> {
    member(config, snapshot.as_deref(), env, Vitals::default(), stop).await
}

/// Like [`serve()`], but also reports the member's state to `vitals`.
pub(super) async fn member(
    config: Config,
    snapshot: Option<&Path>,
    env: Env,
    vitals: Vitals,
    stop: watch::Receiver<bool>,
) -> anyhow::Result<()> {
    loop {
        match Box::pin(life(&config, snapshot, &env, &vitals, stop.clone())).await {
            // The directory is marked, so the next start repairs it.
            Err(error) if error.is::<StartAgain>() && *stop.borrow() => return Ok(()),
            Err(error) if error.is::<StartAgain>() => {}
            ended => return ended,
        }
    }
}

/// Runs a member until it stops, or finds damage that it must start again to repair.
async fn life(
    config: &Config,
    snapshot: Option<&Path>,
    env: &Env,
    vitals: &Vitals,
    stop: watch::Receiver<bool>,
) -> anyhow::Result<()> {
    // Bad settings and ports in use are reported before any data is touched.
    node::check_tokens(config, env)?;
    if let Archive::To(archive) = &config.archive {
        Bucket::open(&archive.url, archive.uses_machine_role, env)?;
        if let Some(path) = &config.archive_key_file {
            Keys::from_file(path, env)?;
        }
    }
    let Ports {
        clients,
        peers,
        peer_env,
        certificates,
    } = Ports::open(config, env).await?;
    let connections = &vitals.process.connections;
    let front = Front::start(clients, config, env, &vitals.progress, connections).await?;
    let mut progress_log = JoinSet::new();
    progress_log.spawn(vitals.progress.clone().log());

    let start = Start {
        config,
        snapshot,
        env,
        peer_env: &peer_env,
        progress: &vitals.progress,
        worker: env.threads.worker("start")?,
        stop: stop.clone(),
    };
    let Some((raft, running)) = Box::pin(start_consensus(start, peers)).await? else {
        return Ok(());
    };

    let mut over = running.over.clone();
    let api = ApiSide::start(running, certificates, config, env, vitals)?;
    let served = Box::pin(api.serve(front, progress_log, stop, over.clone())).await;

    api.archive.prepare_to_stop();
    // The API's side outlives consensus, because other members forward commands to it until leadership is handed over.
    raft.halt();
    over.wait_for(|over| *over).await.ok();
    // The Raft side can close the state store only after the API side has been dropped.
    drop(api);
    let ended = raft.end().await;
    if let Err(error) = &ended
        && !error.is::<StartAgain>()
    {
        tracing::error!(
            "{}",
            super::next_step::with_next_step(&format!("{error:#}"))
        );
    }
    ended.and(served)
}

/// Decides how the member starts, and starts consensus. Returns `None` if the member is stopped first.
async fn start_consensus(
    start: Start<'_>,
    peers: PeerPorts,
) -> anyhow::Result<Option<(RaftSide, Running)>> {
    loop {
        let mut listeners = peers.listeners();
        let decided = Box::pin(decide(&start, &mut listeners));
        let Some(start_mode) = unless_stopped(&start, decided).await? else {
            return Ok(None);
        };
        let progress = start.progress.clone();
        let mut raft = RaftSide::start(
            start.config,
            start.peer_env,
            Startup {
                mode: start_mode,
                archive: repair::source(&start),
                bucket_env: start.env.clone(),
                likely_peers: stateful_set::likely_peers(start.config),
            },
            listeners,
            progress,
        )?;
        if let Some(running) = raft.running(&mut start.stop.clone()).await {
            return Ok(Some((raft, running)));
        }
        let refused = match raft.end().await {
            Err(error) if error.is::<ClusterExists>() => error,
            Err(error) if error.is::<StartAgain>() => continue,
            ended => return ended.map(|()| None),
        };
        let prepared = Box::pin(prepare_to_join(&start, refused));
        if unless_stopped(&start, prepared).await?.is_none() {
            return Ok(None);
        }
    }
}

/// Runs a step of startup. Returns `None` if the member is stopped before the step ends.
async fn unless_stopped<T>(
    start: &Start<'_>,
    step: impl Future<Output = anyhow::Result<T>>,
) -> anyhow::Result<Option<T>> {
    let mut stop = start.stop.clone();
    let done = tokio::select! {
        done = step => Some(done),
        _ = stop.wait_for(|stop| *stop) => None,
    };
    let done = done.filter(|_| !*stop.borrow());
    if done.is_none() {
        let cleaned_up = start.worker.run(|| ());
        timeout(CLEAN_UP_TIMEOUT, cleaned_up).await.ok();
    }
    done.transpose()
}
