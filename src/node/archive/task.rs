//! The archive's thread. Compressing, signing and encrypting happen there, so a slow or dead bucket delays no client.

use super::archiver::{Archiver, RETRY_PAUSE, announce};
use super::base::Upload;
use super::sender::Sender;
use super::{stop, takeover};
use crate::lifecycle::ArchiveCheck;
use crate::{Node, NodeError, Running};
use anyhow::Context;
use quorate_base::config::{Archive, Config};
use quorate_base::env::Env;
use quorate_base::env::tasks::TaskSet;
use quorate_raft::LeaderHint;
use std::future::pending;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{oneshot, watch};
use tokio::time::sleep;

/// How often a member checks whether it leads.
const TICK: Duration = Duration::from_millis(100);

/// Runs until it is dropped. It must outlive consensus, because it uploads the last entries after that has stopped.
pub struct ArchiveTask {
    archiver: Option<Arc<Archiver>>,
    _tasks: TaskSet<()>,
    _thread: oneshot::Sender<()>,
}

impl ArchiveTask {
    /// Fails if the bucket's credentials or the keys are missing. It doesn't wait for the bucket, because an unreachable
    /// bucket must not keep a member from starting.
    pub fn start(
        node: &Arc<Node>,
        running: &Running,
        config: &Config,
        env: &Env,
    ) -> anyhow::Result<Self> {
        let (thread, dropped) = oneshot::channel();
        let mut tasks = TaskSet::new();
        let archiver = match &config.archive {
            Archive::Unset => None,
            Archive::Ended => {
                let (node, time_limit) = (node.clone(), config.request_timeout());
                tasks.spawn(async move { end(&node, time_limit).await });
                None
            }
            Archive::To(to) => Some(Arc::new(Archiver::new(node.clone(), to, config, env)?)),
        };
        if let Some(archiver) = archiver.clone() {
            (node.archive).update(|status| status.interval = archiver.settings.interval);
            if config.archive_start_empty {
                tracing::warn!("remove --archive-start-empty, because the cluster has started");
            }
            let last_call = running.last_call.subscribe();
            let check = running.archive_check.clone();
            let work = async move {
                tokio::select! {
                    biased;
                    _ = dropped => {}
                    () = Box::pin(archiver.run(last_call, &check)) => {}
                }
            };
            let started = env.threads.runtime("archive", Box::pin(work));
            started.context("cannot start the archive's thread")?;
        }
        Ok(Self {
            archiver,
            _tasks: tasks,
            _thread: thread,
        })
    }

    /// Must be called before the member hands over leadership to stop.
    pub fn prepare_to_stop(&self) {
        if let Some(archiver) = &self.archiver {
            archiver.note_role(true);
        }
    }
}

/// Waits until this member leads, and returns the term.
async fn leadership(node: &Node) -> u64 {
    let mut leaders = node.replica.leader_watch();
    loop {
        let (leader, term) = leaders.hint_and_term();
        if node.replica.consensus.leads(term) {
            return term;
        }
        // Poll after an election, because nothing wakes this loop when a majority first acknowledges the new leader.
        let is_elected = leader == LeaderHint::Me;
        leaders
            .changed(if is_elected { TICK } else { Duration::MAX })
            .await;
    }
}

async fn end(node: &Node, time_limit: Duration) {
    loop {
        let term = leadership(node).await;
        if node.replica.store().archived().is_some()
            && announce(node, term, None, time_limit).await.is_ok()
        {
            tracing::info!("archive ended");
        }
        sleep(RETRY_PAUSE).await;
    }
}

impl Archiver {
    /// The member keeps its log and state open until this returns and drops `last_call`.
    async fn run(self: &Arc<Self>, mut last_call: watch::Receiver<bool>, check: &ArchiveCheck) {
        let mut upload = Upload::default();
        let is_called = tokio::select! {
            biased;
            called = last_call.wait_for(|is_called| *is_called) => called.is_ok(),
            () = self.note_role_regularly() => false,
            () = self.check_keys_regularly() => false,
            () = self.work(&mut upload, check) => false,
        };
        if is_called {
            self.note_role(true);
            Box::pin(stop::upload_rest(self, &mut upload)).await;
        }
    }

    async fn note_role_regularly(&self) {
        loop {
            self.note_role(false);
            sleep(TICK).await;
        }
    }

    async fn work(self: &Arc<Self>, upload: &mut Upload, check: &ArchiveCheck) {
        self.check_access().await;
        let send = async {
            check.cleared().await;
            self.send_while_leading(upload).await;
        };
        tokio::join!(send, self.check_regularly(), self.post_new_revocations());
    }

    async fn send_while_leading(self: &Arc<Self>, upload: &mut Upload) {
        let replica = &self.node.replica;
        loop {
            let term = leadership(&self.node).await;
            let deposed = async {
                while replica.consensus.leads(term) {
                    sleep(TICK).await;
                }
            };
            let send = async {
                let position = takeover::position(self, term).await?;
                *self.locked_out.lock() = None;
                Sender::new(self.clone(), term, position.as_ref())
                    .run(upload)
                    .await
            };
            let sent = tokio::select! {
                biased;
                () = deposed => Ok(()),
                sent = Box::pin(send) => sent,
            };
            if self.role().is_stopping {
                // Let a base that is under way continue, because there may be no next leader to replace it.
                return pending().await;
            }
            *upload = Upload::default();
            // Losing leadership or the quorum is not a failure of the archive, so don't report it as one.
            match sent {
                Err(error) if replica.consensus.leads(term) => match error.downcast_ref() {
                    Some(NodeError::NoQuorum | NodeError::Behind) => sleep(TICK).await,
                    Some(cause) if cause.is_unknown_outcome() => sleep(RETRY_PAUSE).await,
                    _ => self.failed(&error).await,
                },
                _ => *self.locked_out.lock() = None,
            }
            if !replica.consensus.leads(term) {
                self.node.archive.forget_uploads();
            }
        }
    }
}
