//! Saves what a stopping member still has in memory and in open files, if its directory has lost files.
//!
//! This checks for lost files whatever the reason for stopping, because a failed read or a signal can stop the member
//! before `DirWatch` has noticed the loss.

use super::damage::{Damaged, is_full_disk};
use super::dir_watch::{DirWatch, Loss};
use anyhow::{Context, ensure};
use quorate_base::env::{LostFile, Worker};
use quorate_base::layout::Layout;
use quorate_base::mark::reached;
use quorate_directory::data_dir::DataDir;
use quorate_store::storage::Ballast;
use std::time::Duration;
use tokio::time::{sleep, timeout};

const RETRY_PAUSE: Duration = Duration::from_secs(3);

/// Call this after consensus has stopped. Fails with [`Damaged`] if files were lost, so that the next start verifies them.
/// `patience` limits only the check, because saving a large state takes minutes.
pub(super) async fn run(
    watch: DirWatch,
    data_dir: DataDir,
    worker: &Worker,
    patience: Duration,
) -> anyhow::Result<()> {
    let checked = watch.clone();
    let check = worker.run(move || {
        // Ignore errors, because the caller reports a failed log.
        checked.consensus.log().close().ok();
        checked.check()
    });
    let Ok(Ok(Err(Loss::File(lost)))) = timeout(patience, check).await else {
        return Ok(());
    };
    reached("lost-file-saving");
    tracing::warn!(%lost, "saving the data that this member still has; don't kill it");
    let saved = loop {
        let (watch, mut data_dir) = (watch.clone(), data_dir.clone());
        match worker.run(move || save(&watch, &mut data_dir)).await? {
            // Keep trying, because exiting would close the last copies of the deleted files. A full disk is likely
            // here, since it is a common reason for people to delete files.
            Err(error) if is_full_disk(&error) => {
                tracing::error!(
                    "free up disk space so that this member can save its data; stopping it now loses that data"
                );
                sleep(RETRY_PAUSE).await;
            }
            saved => break saved,
        }
    };
    match saved {
        Ok(()) => {
            reached("lost-file-saved");
            tracing::warn!(%lost, "it has saved all its data; stop the program that did this");
        }
        Err(error) => {
            tracing::error!(%lost, error = format!("{error:#}"), "it could not save everything");
        }
    }
    Err(Damaged(lost.to_string()).into())
}

fn save(watch: &DirWatch, data_dir: &mut DataDir) -> anyhow::Result<()> {
    let (log, lock) = (watch.consensus.log(), watch.member_dir.join(Layout::Lock));
    let relocked = (!watch.disk.exists(&lock)?).then(|| watch.disk.lock(&lock));
    let _lock = relocked
        .transpose()
        .context("cannot lock the directory again")?;
    Ballast::new(watch.disk.clone(), &watch.member_dir).release_if_full();
    let (lost_before, lost_segment) = (data_dir.identity.lost.clone(), log.check_files().err());
    // Mark the directory as incomplete until the log is rewritten. Without its last segment, a log looks intact but
    // shorter, and a member that starts from it must not vote.
    data_dir.identity.lost = lost_before
        .clone()
        .or(lost_segment.as_ref().map(LostFile::to_string));
    data_dir.store().context("cannot write the identity")?;
    watch.pins.save().context("cannot write the peers")?;
    let state = watch.state_dir().save(&watch.consensus.store().load_full());
    if lost_segment.is_some() {
        let applied = *state.as_ref().unwrap_or(&None);
        let is_complete = log.rewrite(applied).context("cannot write the Raft log")?;
        ensure!(is_complete, "the newest log entries are unreadable");
        data_dir.identity.lost = lost_before;
        data_dir.store().context("cannot write the identity")?;
    }
    state.map(drop).context("cannot copy the state")
}
