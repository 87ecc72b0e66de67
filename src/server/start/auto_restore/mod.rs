//! `--archive-auto-restore`: members that have all lost their data restore the archive together.
//!
//! A member without data serves its [status](protocol) on the peer port, and repeats these [steps](attempt):
//!
//! 1. It asks the members that its flags list. If one is running, the member starts as it would without the setting,
//!    and doesn't need the bucket. It does the same if the archive has no timeline.
//! 2. If none has data, it [rebuilds](source) the archive's newest state. That shows the lost cluster's voters, and the
//!    members that it had removed. The [roll] is the voters, the replicas, and everyone whom a member's flags list,
//!    except for those that were removed.
//! 3. The voter with the lowest peer URL is the *picker*. Once everyone is empty, it writes a request for a new base
//!    to the bucket, which any live leader would answer. If the archive stays unchanged, the picker makes a [plan]: the
//!    timeline, the entry, the revision bump, the members and a random cluster token. The members are those of the
//!    roll, except for learners and replicas.
//! 4. Each member of the plan checks it against its own rebuilt state, [stages](workspace) the result together with the
//!    plan, and shows the plan in its status.
//! 5. A member that sees the same plan on all members moves its data into place, and bootstraps the new cluster.
//!
//! In every other case the member waits, and reports the cause and the [manual] command.
//!
//! # Why there is never a second live cluster
//!
//! * **The old cluster is gone.** Step 5 needs every old voter to hold the plan, which only a member without data can
//!   do. A member that doesn't answer is never assumed to be gone, even if nothing writes to the bucket.
//! * **A copy of the members is noticed.** The same peer URLs can exist twice, for example `localhost` or a StatefulSet's
//!   names in two Kubernetes clusters. The original's leader then answers the request of step 3, and the copies wait.
//!   That needs an original that can reach the bucket, so give a copy its own archive.
//! * **No answer is outdated.** The answer that counts is the plan itself. Its token is new, so no earlier process can
//!   have given that answer. It is stored in the data directory, so a restart keeps it and a new disk doesn't have it.
//! * **An answer is binding.** A member that holds a plan starts nothing else. It drops the plan only if the picker
//!   holds another, a member of the plan runs in another cluster, or the archive has changed while all still wait.
//! * **Two plans cannot both succeed.** Both contain every old voter, and a directory holds one plan. After step 5,
//!   the usual check of a first start also requires a majority of directories with the same cluster ID and data.
//! * **One membership change that the bucket missed is harmless**, because the old voters are still at least half of
//!   the new ones. After several, a majority could consist of members that neither the archive nor any flag names. No
//!   member can detect that. To make it less likely, all listed members must answer too, unless they were removed. A
//!   learner or a removed member that has the old cluster's data blocks the restore. So does a silent replica, because
//!   swaps make such changes without an operator.
//!
//! # Crashes
//!
//! Before step 4, a member starts over. After it, the member resumes with its plan. One that loses its disk again, even
//! the picker, takes the plan from any member that still holds it. If all have already moved on, it waits for the
//! operator. A member without the setting never counts as empty, so the others wait.

mod attempt;
mod manual;
mod plan;
mod protocol;
mod roll;
mod source;
mod workspace;

pub(super) use attempt::Outcome;

use super::Start;
use attempt::Attempt;
use quorate_base::config::{Archive, ArchiveSettings};
use quorate_base::env::Listener;
use quorate_directory::InitialCluster;
use workspace::Workspace;

/// The archive to restore from, if the setting is on and the data directory holds nothing that must be kept.
pub(super) fn archive<'a>(start: &Start<'a>) -> anyhow::Result<Option<&'a ArchiveSettings>> {
    let (config, disk) = (start.config, start.env.disk.as_ref());
    let Archive::To(archive) = &config.archive else {
        return Ok(None);
    };
    let applies = config.archive_auto_restore
        && workspace::is_empty(disk, &config.data_dir)?
        && !workspace::has_manual_restore(disk, &config.data_dir)?;
    Ok(applies.then_some(archive))
}

/// Whether this member's data began with an automatic restore. Its cluster then doesn't match the flags.
pub(super) fn has_run(start: &Start<'_>) -> bool {
    workspace::is_installed(start.env.disk.as_ref(), &start.config.data_dir)
}

/// Returns once the archive is restored, or once it is clear that no restore is needed. Meanwhile it answers the other
/// members on the `peers` listeners.
pub(super) async fn run(
    start: &Start<'_>,
    archive: &ArchiveSettings,
    initial: &InitialCluster,
    peers: &mut [Box<dyn Listener>],
) -> anyhow::Result<Outcome> {
    let attempt = Attempt::resume(start, archive, initial).await?;
    let status = attempt.status();
    tokio::select! {
        biased;
        outcome = Box::pin(attempt.run()) => outcome,
        never = super::peer_http::serve(peers, status.into()) => match never {},
    }
}

/// Removes what an interrupted automatic restore has left.
pub(super) async fn clean_up(start: &Start<'_>) -> anyhow::Result<()> {
    Workspace::new(start).discard().await
}
