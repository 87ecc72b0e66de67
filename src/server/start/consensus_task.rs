//! The task on Raft's loop that opens the data directory, runs consensus and the peer port, and closes them.

use crate::loops::raft_loop::RaftLoop;
use anyhow::Context;
use quorate_base::config::Config;
use quorate_base::env::Env;
use quorate_base::env::tasks::spawn_on;
use quorate_node::{self as node, Ended, PeerPort, Progress, Running, Startup};
use tokio::sync::{oneshot, watch};

pub(crate) struct ConsensusTask {
    halt: watch::Sender<bool>,
    started: oneshot::Receiver<Running>,
    ended: oneshot::Receiver<anyhow::Result<Ended>>,
}

impl ConsensusTask {
    pub(crate) fn start(
        config: &Config,
        env: &Env,
        startup: Startup,
        peers: PeerPort,
        progress: Progress,
        raft_loop: &RaftLoop,
    ) -> Self {
        let (running, started) = oneshot::channel();
        let (end, ended) = oneshot::channel();
        let (halt, halted) = watch::channel(false);
        // Boxed, because it is large and gets moved several times.
        let life = Box::pin(node::run(
            config.clone(),
            env.clone(),
            startup,
            peers,
            progress,
            running,
            halted,
        ));
        let life = async move {
            // The receiver may be gone, if the server has stopped waiting for consensus to end.
            end.send(life.await).ok();
        };
        // The task's handle isn't needed, because the `ended` channel reports when the task ends.
        drop(spawn_on(&raft_loop.runtime, life));
        Self {
            halt,
            started,
            ended,
        }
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
    pub(crate) async fn end(self) -> anyhow::Result<Ended> {
        self.halt();
        self.ended.await.context("the Raft thread has exited")?
    }
}
