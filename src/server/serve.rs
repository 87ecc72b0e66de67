//! A member from start to stop. Each [`Phase`] is one step, which returns the next.

use super::front::Front;
use super::ports::Ports;
use super::report::Vitals;
use super::serving::Serving;
use crate::loops::raft_loop::RaftLoop;
use crate::start::{Asker, ConsensusTask, DirectoryId, Recovery, Start, Starter, revocations};
use quorate_archive::{Bucket, Keys};
use quorate_base::config::{Archive, Config};
use quorate_base::env::Env;
use quorate_base::env::tasks::TaskSet;
use quorate_diagnosis::runs;
use quorate_node::Deployment;
use quorate_node::{self as node, Ended, PeerPort, Running};
use std::path::PathBuf;
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::timeout;

/// How long an interrupted restore gets to clean up. The next start removes anything that is left.
const CLEAN_UP_TIMEOUT: Duration = Duration::from_secs(5);

/// Runs a member on the current runtime until `stop` turns true or something fatal happens.
pub async fn serve(config: Config, env: Env, stop: watch::Receiver<bool>) -> anyhow::Result<()> {
    member(config, Recovery::EMBEDDED, env, Vitals::default(), stop).await
}

/// Like [`serve()`], but `force_new_cluster` continues at the member's own revision, as in etcd.
pub async fn serve_keeping_revisions(
    config: Config,
    env: Env,
    stop: watch::Receiver<bool>,
) -> anyhow::Result<()> {
    let recovery = Recovery::KEEPING_REVISIONS;
    member(config, recovery, env, Vitals::default(), stop).await
}

/// Like [`serve()`], but as a pod: it restores the `snapshot` file if it has no data.
pub async fn serve_with_snapshot(
    config: Config,
    snapshot: Option<PathBuf>,
    env: Env,
    stop: watch::Receiver<bool>,
) -> anyhow::Result<()> {
    let recovery = Recovery {
        snapshot: snapshot.as_deref(),
        keeps_revisions: false,
    };
    member(config, recovery, env, Vitals::default(), stop).await
}

enum Phase {
    /// Decides how the member starts. Then repairs the files, or checks that the member can vote and starts consensus.
    Start,
    Serve(ConsensusTask, Box<Running>),
    /// Waits until consensus has released the directory.
    Close(ConsensusTask),
    AwaitDirectory(DirectoryId),
    Stopped,
}

/// Like [`serve()`], but also reports the member's state to `vitals`.
pub(super) async fn member(
    config: Config,
    recovery: Recovery<'_>,
    env: Env,
    vitals: Vitals,
    stop: watch::Receiver<bool>,
) -> anyhow::Result<()> {
    // Bad settings and ports in use are reported before any data is touched.
    node::check_tokens(&config, &env)?;
    if let Archive::To(archive) = &config.archive {
        Bucket::open(&archive.url, archive.uses_machine_role, &env)?;
        if let Some(path) = &config.archive_key_file {
            Keys::from_file(path, &env)?;
        }
    }
    let (ports, clients) = Ports::open(&config, &env).await?;
    let listeners = ports.open_for_peers(&config, &env).await?.listeners();
    let raft_loop = RaftLoop::start(env.threads.as_ref()).await?;
    let front = Front::start(clients, &config, &env, &vitals, &raft_loop).await?;
    let (mut accepting, (peers, task)) = (TaskSet::new(), PeerPort::open(listeners));
    accepting.spawn_on(task, &raft_loop.runtime);
    let mut member = Member {
        start: Start {
            config: &config,
            snapshot: recovery.snapshot,
            keeps_revisions: recovery.keeps_revisions,
            env: &env,
            peer_env: &ports.peer_env,
            asker: Asker::new(&config, ports.peer_env.network.clone()),
            progress: &vitals.progress,
            worker: env.threads.worker("start")?,
            stop,
            raft_runtime: raft_loop.runtime.clone(),
            certificates: &ports.certificates,
            upgraded_ms: runs::upgraded_ms(&vitals.process.runs),
        },
        vitals: &vitals,
        ports: &ports,
        raft_loop: &raft_loop,
        peers: Some(peers),
        accepting,
        front: Some(front),
        progress_log: TaskSet::new(),
        alone: None,
        founders: Vec::new(),
        late_revocations: TaskSet::new(),
        failure: None,
    };
    let ended = Box::pin(member.live()).await;
    member.accepting.shutdown().await;
    ended
}

/// What lasts from one phase to the next.
struct Member<'a> {
    start: Start<'a>,
    vitals: &'a Vitals,
    ports: &'a Ports,
    raft_loop: &'a RaftLoop,
    /// `None` once consensus owns the port, so that it closes when consensus ends.
    peers: Option<PeerPort>,
    /// The peer port's task.
    accepting: TaskSet<()>,
    /// `None` once the member was asked to stop.
    front: Option<Front>,
    progress_log: TaskSet<()>,
    /// The data directory, if this is the cluster's only member.
    ///
    /// If the directory vanishes, the member waits for it to return. Starting again would bootstrap an empty cluster,
    /// because there is no peer to reject that.
    alone: Option<DirectoryId>,
    /// The peer URLs of the other initial members, until this one has asked them for their revocations.
    founders: Vec<Vec<String>>,
    /// Reads the archive's revocations, if the bucket was down at the first start.
    late_revocations: TaskSet<()>,
    /// Why starting or serving has ended, if that wasn't asked for.
    failure: Option<anyhow::Error>,
}

impl Member<'_> {
    async fn live(&mut self) -> anyhow::Result<()> {
        let mut phase = Phase::Start;
        loop {
            phase = match phase {
                Phase::Start => Box::pin(self.start()).await?,
                Phase::Serve(raft, running) => Box::pin(self.serve(raft, *running)).await?,
                Phase::Close(raft) => self.close(raft).await?,
                Phase::AwaitDirectory(id) => {
                    self.log_progress();
                    let returned = unless_stopped(&self.start, id.wait_for_return(&self.start));
                    (returned.await?).map_or(Phase::Stopped, |()| Phase::Start)
                }
                Phase::Stopped => return Ok(()),
            };
        }
    }

    fn log_progress(&mut self) {
        if self.progress_log.is_empty() {
            self.progress_log.spawn(self.vitals.progress.clone().log());
        }
    }

    async fn peer_port(&mut self) -> anyhow::Result<PeerPort> {
        if let Some(port) = self.peers.take() {
            return Ok(port);
        }
        self.accepting.shutdown().await;
        let bound = self.ports.open_for_peers(self.start.config, self.start.env);
        let (port, task) = PeerPort::open(bound.await?.listeners());
        self.accepting.spawn_on(task, &self.raft_loop.runtime);
        Ok(port)
    }

    async fn start(&mut self) -> anyhow::Result<Phase> {
        self.log_progress();
        let peers = self.peer_port().await?;
        let mut starter = Starter::new(&self.start, &peers)?;
        let decided = Box::pin(starter.run(&mut self.late_revocations));
        let decided = unless_stopped(&self.start, decided).await;
        let raft = starter.raft.take();
        self.founders = std::mem::take(&mut starter.founders);
        drop(starter);
        let Some(mut raft) = raft else {
            return decided.map(|_| Phase::Stopped);
        };
        if let Err(error) = decided {
            self.failure = Some(error);
            raft.halt();
        }
        let Some(running) = raft.running(&mut self.start.stop.clone()).await else {
            self.peers = Some(peers);
            return Ok(Phase::Close(raft));
        };
        Ok(Phase::Serve(raft, Box::new(running)))
    }

    async fn serve(&mut self, raft: ConsensusTask, running: Running) -> anyhow::Result<Phase> {
        let Start { config, env, .. } = self.start;
        let (mut over, consensus) = (running.over.clone(), running.consensus.clone());
        let directory = DirectoryId::of(env.disk.as_ref(), &config.data_dir);
        let certificates = self.ports.certificates.clone();
        let api = Serving::start(
            running,
            certificates,
            config,
            env,
            self.vitals,
            self.raft_loop,
        )?;
        let (founders, tls) = (std::mem::take(&mut self.founders), &self.ports.certificates);
        self.failure = Box::pin(revocations::ask_once(&self.start, &founders, tls))
            .await
            .err();
        if let Some(front) = self.front.take().filter(|_| self.failure.is_none()) {
            let (progress_log, stop) = (
                std::mem::take(&mut self.progress_log),
                self.start.stop.clone(),
            );
            match Box::pin(api.serve(front, progress_log, stop, over.clone())).await {
                Ok(next) => self.front = next,
                Err(failure) => self.failure = Some(failure),
            }
        }
        let is_alone = (Deployment::of(config).has_fixed_list()
            && config.join.is_empty()
            && config.initial_cluster.len() == 1)
            || consensus.status().voters == [api.member_id()];
        drop(consensus);
        // With `--archive-auto-restore`, a sole member gets its data back from the archive, so it needn't wait.
        self.alone = directory.filter(|_| is_alone && !config.archive_auto_restore);

        api.archive.prepare_to_stop();
        // The node outlives consensus, because other members forward commands to it until leadership is handed over.
        raft.halt();
        over.wait_for(|over| *over).await.ok();
        // The state can close only after the node has been dropped.
        drop(api);
        Ok(Phase::Close(raft))
    }

    async fn close(&mut self, mut raft: ConsensusTask) -> anyhow::Result<Phase> {
        let has_served = self.peers.is_none();
        let next = raft.end().await.and_then(|ended| self.after(ended));
        if let Err(error) = &next
            && has_served
        {
            tracing::error!(
                "{}",
                super::next_step::with_next_step(&format!("{error:#}"))
            );
        }
        next.and_then(|next| self.failure.take().map_or(Ok(next), Err))
    }

    fn after(&self, ended: Ended) -> anyhow::Result<Phase> {
        let Start { config, env, .. } = self.start;
        let is_stopping = *self.start.stop.borrow() || self.front.is_none();
        let is_gone = || DirectoryId::of(env.disk.as_ref(), &config.data_dir).is_none();
        Ok(match (ended, self.alone) {
            (Ended::DirectoryLost(_), Some(id)) if !is_stopping => Phase::AwaitDirectory(id),
            (Ended::DirectoryLost(lost), _) => anyhow::bail!(
                "this member had to stop: its data directory was deleted, moved or replaced while it was running \
                 ({lost}); if it was moved, move it back, and otherwise replace this member or restore a backup"
            ),
            (Ended::Stopped, _) => Phase::Stopped,
            // Skip any repair while stopping. The directory is marked as needing one, so the next start runs it.
            _ if is_stopping => Phase::Stopped,
            // While the directory is being deleted, missing files can first look like damage. If it is gone by now,
            // wait for it instead of starting again.
            (Ended::StartAgain(_), Some(id)) if is_gone() => Phase::AwaitDirectory(id),
            (Ended::StartAgain(_), _) => Phase::Start,
        })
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
