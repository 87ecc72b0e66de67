//! Decides what a member does after a failure: it repairs its files, or exits.

use super::damage::{self, Journal};
use super::end::Ended;
use super::progress::Progress;
use quorate_base::env::{Disk, Env};
use quorate_directory::data_dir::DataDir;
use quorate_raft::Survey;
use quorate_store::storage::Failure;
use std::io;
use std::path::Path;
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::timeout;

const VERIFY_TIMEOUT_MIN: Duration = Duration::from_secs(20);
/// A disk that reads more slowly than this counts as hung.
const BYTES_PER_SECOND_MIN: u64 = 10_000_000;
/// How many directory levels to descend when adding up file sizes. The deepest files are `snapshot/ID/data/FILE`.
const DEPTH: u32 = 4;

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
            return Err(error);
        };
        tracing::error!(damage, "this member's files need a repair");
        match data_dir.mark_damaged(Some(self.journal.shorten(&damage))) {
            Ok(()) => Ok(Ended::StartAgain(damage)),
            Err(unmarked) => Err(error.context(format!("cannot begin a repair ({unmarked})"))),
        }
    }

    /// Returns the damage in the member's files. If this check itself fails, it returns `None`, so that the caller
    /// reports the original error.
    async fn verify(&self, data_dir: &DataDir) -> Option<String> {
        self.progress
            .set_stage("verifying its files after a failure");
        let mut stop = self.stop.clone();
        tokio::select! {
            biased;
            _ = stop.wait_for(|stop| *stop) => None,
            survey = self.survey(&data_dir.member_dir) => survey
                .inspect_err(|error| tracing::error!(%error, "cannot verify this member's files"))
                .ok()?
                .damage(),
        }
    }

    /// Verifies the member's files, with a timeout that grows with their size.
    ///
    /// Without the timeout, a hung disk would block the process forever. `/livez` keeps passing during this check, so
    /// no supervisor would restart the process.
    async fn survey(&self, member_dir: &Path) -> io::Result<Survey> {
        let worker = self.env.threads.worker("scrub")?;
        let (dir, disk) = (member_dir.to_owned(), self.env.disk.clone());
        let bytes = timeout(
            VERIFY_TIMEOUT_MIN,
            worker.run(move || bytes_in(&*disk, &dir, DEPTH)),
        )
        .await??;
        let limit = VERIFY_TIMEOUT_MIN + Duration::from_secs(bytes / BYTES_PER_SECOND_MIN);
        let (dir, disk) = (member_dir.to_owned(), self.env.disk.clone());
        timeout(limit, worker.run(move || Survey::of(&dir, &disk, false))).await??
    }
}

/// The size of a file, or the total size of a directory's files down to `depth` levels. Blocks.
fn bytes_in(disk: &dyn Disk, path: &Path, depth: u32) -> u64 {
    match disk.list(path) {
        Ok(names) if depth > 0 && !names.is_empty() => names
            .iter()
            .map(|it| bytes_in(disk, &path.join(it), depth - 1))
            .sum(),
        _ => disk.file_bytes(path).unwrap_or(0),
    }
}
