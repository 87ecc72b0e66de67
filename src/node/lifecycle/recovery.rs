//! Decides what a member does after a failure: it repairs its files, joins another cluster, or exits.

use super::bootstrap::ClusterExists;
use super::damage::{self, Journal};
use super::data_dir::DataDir;
use super::end::Ended;
use super::progress::Progress;
use quorate_base::env::Env;
use quorate_raft::Survey;
use quorate_store::storage::Failure;
use tokio::sync::watch;

pub(super) struct Recovery {
    pub(super) journal: Journal,
    pub(super) env: Env,
    pub(super) progress: Progress,
    pub(super) stop: watch::Receiver<bool>,
}

impl Recovery {
    /// Recovers from `error`, or returns it. If damage has caused it, this marks the directory for a repair.
    pub(super) async fn after(
        &self,
        error: anyhow::Error,
        data_dir: &mut DataDir,
    ) -> anyhow::Result<Ended> {
        data_dir.refresh();
        let damage = match damage::behind(&error).filter(|_| data_dir.identity.bootstrapped) {
            Some(Failure::Unreadable | Failure::Inconsistent) => Some(format!("{error:#}")),
            Some(Failure::Unexplained) => self.verify(data_dir).await,
            Some(Failure::FullDisk) | None => None,
        };
        let Some(damage) = damage else {
            return error.downcast::<ClusterExists>().map(Ended::ClusterExists);
        };
        tracing::error!(damage, "this member's files need a repair");
        match data_dir.mark_damaged(Some(self.journal.shorten(&damage))) {
            Ok(()) => Ok(Ended::StartAgain(damage)),
            Err(unmarked) => Err(error.context(format!("cannot begin a repair ({unmarked})"))),
        }
    }

    /// Returns the damage in the member's files. If the check fails too, the first failure is the one to report.
    async fn verify(&self, data_dir: &DataDir) -> Option<String> {
        self.progress
            .set_stage("verifying its files after a failure");
        let (dir, disk) = (data_dir.member_dir.clone(), self.env.disk.clone());
        let (worker, mut stop) = (self.env.threads.worker("scrub").ok()?, self.stop.clone());
        tokio::select! {
            biased;
            _ = stop.wait_for(|stop| *stop) => None,
            survey = worker.run(move || Survey::of(&dir, &disk, false)) => survey.ok()?.ok()?.damage(),
        }
    }
}
