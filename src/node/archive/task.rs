//! The archive's thread. Compressing, signing and encrypting happen there, so a slow or dead bucket delays no client.

use super::archiver::{Archiver, RETRY_PAUSE, announce};
use super::sender::Sender;
use super::takeover;
use crate::archive::BucketError;
use crate::config::{Archive, Config};
use crate::env::{Env, Threads};
use crate::mvcc::feature_level;
use crate::node::Node;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::oneshot;
use tokio::time::{Instant, sleep};

/// How often a member looks whether it leads.
const TICK: Duration = Duration::from_millis(100);
const SURVEY_RETRY_PAUSE: Duration = Duration::from_secs(10);

pub(in crate::node) struct ArchiveTask {
    node: Arc<Node>,
    threads: Arc<dyn Threads>,
    time_limit: Duration,
    work: Work,
}

enum Work {
    Nothing,
    End,
    Write(Arc<Archiver>),
}

impl ArchiveTask {
    /// Fails if there are no credentials. An unreachable bucket must not keep a member from starting.
    pub(in crate::node) fn new(
        node: Arc<Node>,
        config: &Config,
        env: &Env,
    ) -> anyhow::Result<Self> {
        let time_limit = config.request_timeout();
        let work = match &config.archive {
            Archive::Unset => Work::Nothing,
            Archive::Ended => Work::End,
            Archive::To(settings) => Work::Write(Arc::new(Archiver::new(
                node.clone(),
                settings,
                time_limit,
                env,
            )?)),
        };
        Ok(Self {
            node,
            threads: env.threads.clone(),
            time_limit,
            work,
        })
    }

    /// Runs until it is dropped.
    pub(in crate::node) async fn run(self) {
        let (_running, dropped) = oneshot::channel::<()>();
        match self.work {
            Work::Nothing => {}
            Work::End => {
                tokio::join!(self.node.archive.run(), end(&self.node, self.time_limit));
            }
            Work::Write(archiver) => {
                let work = async move {
                    tokio::select! {
                        biased;
                        _ = dropped => {}
                        () = archiver.run() => {}
                    }
                };
                if let Err(error) = self.threads.runtime("archive", Box::pin(work)) {
                    tracing::error!(%error, "cannot start the archive's thread");
                }
            }
        }
        self.node.archive.run().await;
    }
}

/// Waits until this member leads a cluster in which all members can read `Command::Archived`, and returns the term.
async fn leadership(node: &Node) -> u64 {
    let replica = &node.replica;
    loop {
        let term = replica.term();
        if replica.consensus.leads(term) && replica.store().level() >= feature_level::ARCHIVE {
            return term;
        }
        sleep(TICK).await;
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
    async fn run(self: &Arc<Self>) {
        // Followers check too, so that a wrong key shows before the day on which they lead.
        let random = self.node.replica.randomness.next_u64();
        while let Err(error) = self.bucket.probe(random).await {
            self.failed(&error.into()).await;
        }
        self.succeeded();
        tokio::join!(self.send_while_leading(), self.survey_regularly());
    }

    async fn send_while_leading(self: &Arc<Self>) {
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
                Sender::new(self.clone(), term, position).run().await
            };
            tokio::select! {
                biased;
                () = deposed => {}
                sent = Box::pin(send) => if let Err(error) = sent
                    // Losing the leadership says nothing about the bucket.
                    && replica.consensus.leads(term)
                {
                    self.failed(&error).await;
                }
            }
        }
    }

    async fn survey_regularly(&self) {
        let pause = self.survey_pause();
        let restorable_line = || {
            let archived = self.node.replica.store().archived();
            archived
                .filter(|it| it.restorable.is_some())
                .map(|it| it.line)
        };
        let mut has_failed = false;
        loop {
            let (line, mut due) = (restorable_line(), Instant::now() + pause);
            let surveyed = self.survey().await;
            let had_failed = std::mem::replace(&mut has_failed, surveyed.is_err());
            match surveyed {
                // A leader's error in sending ends only when it has sent something.
                Ok(()) if self.node.replica.is_leader() && !had_failed => {}
                Ok(()) => self.succeeded(),
                Err(error) => {
                    self.failed(&error.into()).await;
                    due = due.min(Instant::now() + SURVEY_RETRY_PAUSE);
                }
            }
            while Instant::now() < due && restorable_line() == line {
                sleep(RETRY_PAUSE.min(pause)).await;
            }
        }
    }

    /// Reads the proofs of the current line, and finds the oldest base of any line.
    async fn survey(&self) -> Result<(), BucketError> {
        let bucket = &self.bucket;
        let proofs = match self.node.replica.store().archived() {
            Some(archived) => bucket.proofs(archived.line).await?,
            None => [].into(),
        };
        let mut oldest = None;
        for line in bucket.lines().await? {
            oldest = bucket
                .first_with_base(line, &bucket.chapters(line).await?)
                .await?;
            if oldest.is_some() {
                break;
            }
        }
        self.node.archive.update(|status| {
            status.proven_ms = proofs.iter().rfind(|proof| proof.1).map(|proof| proof.0);
            status.has_failed_proof = proofs.last().is_some_and(|proof| !proof.1);
            status.oldest_ms = oldest.map(|base| base.unix_ms);
        });
        Ok(())
    }
}
