//! The task on Raft's loop that opens the data directory, runs consensus and the peer port, and closes them.

use super::{Start, stateful_set};
use anyhow::Context;
use quorate_base::env::tasks::spawn_on;
use quorate_directory::start::StartMode;
use quorate_node::{self as node, Candidate, Ended, PeerPort, Running, Startup, Wiring};
use tokio::sync::{oneshot, watch};

pub(crate) struct ConsensusTask {
    halt: watch::Sender<bool>,
    pub(super) candidate: oneshot::Receiver<Candidate>,
    started: oneshot::Receiver<Running>,
    ended: oneshot::Receiver<anyhow::Result<Ended>>,
}

impl ConsensusTask {
    pub(super) fn start(
        start: &Start<'_>,
        mode: StartMode,
        port: PeerPort,
    ) -> anyhow::Result<Self> {
        let (to_loop, candidate) = oneshot::channel();
        let (running, started) = oneshot::channel();
        let (end, ended) = oneshot::channel();
        let (halt, halted) = watch::channel(false);
        let startup = Startup {
            pods: match mode {
                StartMode::Restart(cluster, _) => {
                    stateful_set::check_before_forcing(start, cluster)?
                }
                StartMode::Found(..) | StartMode::Join(_) => None,
            },
            mode,
            bucket_env: start.env.clone(),
            likely_peers: stateful_set::likely_peers(start.config),
            upgraded_ms: start.upgraded_ms,
            keeps_revisions: start.keeps_revisions,
            progress: start.progress.clone(),
            stop: start.stop.clone(),
            halt: halted,
        };
        let wiring = Wiring {
            port,
            candidate: to_loop,
            running,
        };
        // Boxed, because it is large and gets moved several times.
        let life = Box::pin(node::run(
            start.config.clone(),
            start.peer_env.clone(),
            startup,
            wiring,
        ));
        let life = async move {
            // The receiver may be gone, if the server has stopped waiting for consensus to end.
            end.send(life.await).ok();
        };
        // The task's handle isn't needed, because the `ended` channel reports when the task ends.
        drop(spawn_on(&start.raft_runtime, life));
        Ok(Self {
            halt,
            candidate,
            started,
            ended,
        })
    }

    /// Waits until consensus is running. Returns `None` if consensus ends first, on its own or because of `stop`.
    pub(crate) async fn running(&mut self, stop: &mut watch::Receiver<bool>) -> Option<Running> {
        tokio::select! {
            running = &mut self.started => return running.ok(),
            _ = stop.wait_for(|stop| *stop) => {}
        }
        self.halt();
        (&mut self.started).await.ok()
    }

    /// Asks consensus to hand over leadership and stop.
    pub(crate) fn halt(&self) {
        self.halt.send_replace(true);
    }

    /// Stops consensus if it still runs, and waits until the data directory is released.
    pub(crate) async fn end(&mut self) -> anyhow::Result<Ended> {
        self.halt();
        (&mut self.ended)
            .await
            .context("the Raft thread has exited")?
    }
}
