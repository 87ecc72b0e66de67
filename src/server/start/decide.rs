//! What happens when a member is started.
//!
//! The ports are open and the health pages answer before any of this runs. The first matching row applies:
//!
//! | the data directory holds | and | the member |
//! |---|---|---|
//! | a member | | restarts, and ignores the flags that describe the initial cluster |
//! | a restored snapshot | | bootstraps the cluster that it was restored for |
//! | etcd's data | `--take-over-etcd` | converts the data and bootstraps a cluster |
//! | nothing | `--join`, or its member was removed for its silence | [asks for admission](super::newcomer) |
//! | nothing | the cluster is running | joins it, and gets its data from the leader |
//! | nothing | `--archive-auto-restore`, and the archive has data | [restores it](super::auto_restore) with the others, or waits |
//! | nothing | `startFromSnapshot` | restores the file and bootstraps a cluster, unless that was [left set](super::empty_start) |
//! | nothing | a member's files are elsewhere in it | says where, and exits |
//! | nothing | the archive has data, or cannot be written to | [waits](super::empty_start) |
//! | nothing | | bootstraps an empty cluster |
//!
//! New data is assembled in [staging](quorate_directory::staging) and moved into place by one rename. So even if the process is
//! killed, one of these rows matches at the next start.
//!
//! [`node::run`](quorate_node::run) carries out the decision: it checks that no other directory has this member's id
//! and that no restored cluster has replaced this member's cluster, then starts Raft. Clients are let in once the
//! member is [available](quorate_node::Availability).
//!
//! A pod can miss a running cluster, because DNS lags behind new pods. Its attempt to bootstrap is then rejected, and
//! it decides again ([`prepare_to_join`]).

use super::auto_restore::{self, Outcome};
use super::empty_start::{self, Next};
use super::{Start, discovery, from_etcd, join, newcomer, stateful_set};
use anyhow::{Context, bail, ensure};
use quorate_base::config::{ClusterState, Config};
use quorate_base::env::{Env, Listener};
use quorate_base::layout::Layout;
use quorate_base::types::{ClusterId, HexId, NodeId, Revision};
use quorate_directory::data_dir::{self, Contents};
use quorate_directory::restore;
use quorate_directory::staging::Staging;
use quorate_directory::{InitialCluster, NewCluster};
use quorate_node::Deployment;
use quorate_node::StartMode;
use std::path::Path;
use std::time::Duration;
use tokio::time::sleep;

/// The pause before a pod that has found a running cluster asks to be admitted.
const ADMISSION_PAUSE: Duration = Duration::from_millis(100);

/// Decides how the member starts, and puts its initial data in place. During a takeover from etcd or an automatic
/// restore, it also answers the other members on the `peers` listeners.
pub async fn decide(
    start: &Start<'_>,
    peers: &mut [Box<dyn Listener>],
) -> anyhow::Result<StartMode> {
    let config = start.config;
    let shown = config.data_dir.display();
    let new_cluster = match inspect_data_dir(start)? {
        Contents::Member { cluster, node } => {
            stateful_set::wait_for_same_cluster(start, cluster).await?;
            if !auto_restore::has_run(start) {
                warn_of_ignored_flags(config, cluster, node);
            }
            let pods = stateful_set::check_before_forcing(start, cluster)?;
            return Ok(StartMode::Restart {
                cluster,
                node,
                pods,
            });
        }
        Contents::Restored(Some(new_cluster)) if auto_restore::has_run(start) => new_cluster,
        Contents::Restored(Some(new_cluster)) => {
            check_restored_for(config, &listed(start, None).await?.0, &new_cluster)?;
            warn_of_ignored_flags(config, new_cluster.cluster, new_cluster.node);
            if needs_only_majority(start, &new_cluster)? {
                return Ok(StartMode::RestoredByHand(new_cluster));
            }
            new_cluster
        }
        Contents::Restored(None) => NewCluster::of(&listed(start, None).await?.0)?,
        Contents::Etcd if config.take_over_etcd => {
            // Ignore `--initial-cluster-state existing` here, because members that were once added to the etcd cluster
            // still have that flag.
            let new_cluster = NewCluster::of(&listed(start, None).await?.0)?;
            from_etcd::take_over(start, &new_cluster, peers).await?;
            new_cluster
        }
        Contents::Etcd => bail!(
            "data directory {shown} belongs to etcd: stop etcd and add --take-over-etcd to keep its data, or choose \
             another --data-dir"
        ),
        Contents::UnfinishedRestore if auto_restore::archive(start)?.is_some() => {
            return without_data(start, 0, peers).await;
        }
        Contents::UnfinishedRestore if start.snapshot.is_none() => {
            bail!("a restore into data directory {shown} did not finish: run the restore again")
        }
        Contents::UnfinishedRestore => {
            let staging = Staging::open(&config.data_dir, start.env)?;
            start.worker.run(move || staging.discard()).await??;
            return without_data(start, 0, peers).await;
        }
        Contents::Nothing { incarnation } => return without_data(start, incarnation, peers).await,
    };
    Ok(StartMode::Bootstrap(new_cluster))
}

/// Whether a restored cluster can start with only a majority of its members.
///
/// That requires a manual restore, because only an operator can know that the missing members aren't still running the
/// old cluster. A pod never qualifies, because slow DNS can make running members look lost.
fn needs_only_majority(start: &Start<'_>, restored: &NewCluster) -> anyhow::Result<bool> {
    let identity = data_dir::read_identity(
        start.env.disk.as_ref(),
        &start.config.data_dir.join(Layout::Member),
    )?;
    Ok(restored.members.len() > 2
        && start.snapshot.is_none()
        && !Deployment::of(start.config).founds_together()
        && identity.is_some_and(|it| it.etcd_log_end.is_none()))
}

/// Prepares a pod to [`decide`] again, after another pod rejected its attempt to bootstrap a cluster.
///
/// Fails with that rejection, `refused`, if this pod brings data of its own, because joining would discard the data.
pub async fn prepare_to_join(start: &Start<'_>, refused: anyhow::Error) -> anyhow::Result<()> {
    let (dir, disk) = (&start.config.data_dir, start.env.disk.as_ref());
    let member_dir = dir.join(Layout::Member);
    let identity = data_dir::read_identity(disk, &member_dir)?;
    let restored = identity.filter(|identity| identity.origin != 0);
    if let Some(identity) = &restored {
        let is_from_snapshot = start.snapshot.is_some()
            && identity.etcd_log_end.is_none()
            && !auto_restore::has_run(start);
        if !is_from_snapshot {
            return Err(refused);
        }
    }
    tracing::info!("another pod already has a cluster; asking to join it");
    if !stateful_set::wait_for_cluster(start).await? {
        tracing::warn!(%refused, "no other pod is a running member yet; starting over");
    } else if restored.is_some() {
        tracing::info!("discarding the restored snapshot, because the cluster is already running");
        // If the process is killed after the rename, the next start discards it as an unfinished restore.
        disk.rename(&member_dir, &dir.join(Layout::Restoring))?;
        disk.sync_dir(dir)?;
        let staging = Staging::open(dir, start.env)?;
        start.worker.run(move || staging.discard()).await??;
    }
    Ok(())
}

/// Completes the renames that an earlier process left undone, then reads the data directory.
fn inspect_data_dir(start: &Start<'_>) -> anyhow::Result<Contents> {
    let (config, disk) = (start.config, start.env.disk.as_ref());
    let dir = &config.data_dir;
    from_etcd::finish_take_over(dir, start.env)
        .with_context(|| format!("cannot use data directory {}", dir.display()))?;
    data_dir::put_removed_aside(dir, disk, Deployment::of(config).clears_removed_data())?;
    Contents::of(dir, disk)
}

async fn without_data(
    start: &Start<'_>,
    incarnation: u64,
    peers: &mut [Box<dyn Listener>],
) -> anyhow::Result<StartMode> {
    let contacts = newcomer::contacts(start);
    if !contacts.is_empty() {
        return match Box::pin(newcomer::join(start, &contacts, incarnation, peers)).await? {
            Some(mode) => Ok(mode),
            None => Box::pin(decide(start, peers)).await,
        };
    }
    let is_pod = !Deployment::of(start.config).has_fixed_list() && start.config.discovery.is_none();
    loop {
        let (initial, state) = listed(start, Some(incarnation)).await?;
        let mut can_restore = false;
        let running = match auto_restore::archive(start)? {
            None => None,
            // The leader has already admitted this pod.
            Some(_) if is_pod && state == ClusterState::Existing => {
                auto_restore::clean_up(start).await?;
                None
            }
            Some(archive) => {
                match Box::pin(auto_restore::run(start, archive, &initial, peers)).await? {
                    Outcome::Restored(cluster) => return Ok(StartMode::Bootstrap(cluster)),
                    Outcome::FirstStart => {
                        can_restore = true;
                        None
                    }
                    Outcome::Running(_) if is_pod => {
                        sleep(ADMISSION_PAUSE).await;
                        continue;
                    }
                    Outcome::Running(cluster) => Some(cluster),
                }
            }
        };
        let mode = join_or_bootstrap(start, &initial, state, running).await?;
        if let StartMode::Bootstrap(new) = &mode {
            let next = empty_start::wait(start, &initial, new.cluster, can_restore, peers);
            let (next, archived) = match running {
                None => Box::pin(next).await?,
                Some(_) => (Next::Bootstrap, 0),
            };
            if next == Next::DecideAgain {
                continue;
            }
            if let Some(snapshot) = start.snapshot {
                restore_snapshot(start, snapshot, new, archived).await?;
            }
        }
        return Ok(mode);
    }
}

async fn restore_snapshot(
    start: &Start<'_>,
    backup: &Path,
    new_cluster: &NewCluster,
    archived: Revision,
) -> anyhow::Result<()> {
    let (file, dir) = (backup.to_owned(), start.config.data_dir.clone());
    let (new, env, keeps) = (
        new_cluster.clone(),
        start.env.clone(),
        start.keeps_revisions,
    );
    let mut report = start.reporter("restoring the snapshot");
    let job = move || restore::at_start((&file, &dir), &new, archived, keeps, &env, &mut report);
    let revision = (start.worker.run(job).await?).context("cannot restore the snapshot")?;
    tracing::info!(revision, backup = %backup.display(), "restored");
    Ok(())
}

/// `running` is the cluster that a listed member is known to run in.
async fn join_or_bootstrap(
    start: &Start<'_>,
    initial: &InitialCluster,
    state: ClusterState,
    running: Option<ClusterId>,
) -> anyhow::Result<StartMode> {
    let config = start.config;
    let is_running = state == ClusterState::Existing;
    if is_running || config.looks_for_cluster {
        match join::find_cluster(start, initial, is_running).await? {
            Ok(joining) => return Ok(StartMode::Join(joining)),
            Err(unanswered) => ensure!(!is_running || start.snapshot.is_some(), "{unanswered}"),
        }
    }
    quorate_directory::check_nothing_is_misplaced(start.env.disk.as_ref(), &config.data_dir)?;
    let new_cluster = NewCluster::of(initial)?;
    // An automatically restored cluster has a different ID from the one that the flags produce. If this member
    // bootstrapped with the flags' ID, the running members wouldn't reject it, because they wouldn't recognize it.
    // Enough empty members could then form a second cluster.
    if let Some(running) = running.filter(|running| *running != new_cluster.cluster) {
        bail!(
            "member {} has already been bootstrapped: a member of cluster {} is running; to bring this machine back, \
             remove its member, add it again and start it with --initial-cluster-state existing; if the cluster has \
             lost its quorum for good, first restart the survivor with the highest revision with \
             --force-new-cluster",
            initial.name,
            HexId(running)
        );
    }
    ensure!(
        start.snapshot.is_some() || !config.take_over_etcd,
        "--take-over-etcd is set, but {} has no data: is the volume mounted?",
        config.data_dir.display()
    );
    Ok(StartMode::Bootstrap(new_cluster))
}

/// Returns the initial members according to the StatefulSet, discovery or the flags, and whether their cluster is
/// already running. `joins_as` is the incarnation of an empty data directory. It is `None` for a member that has data,
/// because such a member cannot join.
async fn listed(
    start: &Start<'_>,
    joins_as: Option<u64>,
) -> anyhow::Result<(InitialCluster, ClusterState)> {
    let config = start.config;
    let initial = match (&config.discovery, Deployment::of(config).stateful_set()) {
        (Some(discovery), _) => discovery::find(start, discovery).await?,
        (None, Some(set)) => return stateful_set::arrive(start, set, joins_as).await,
        (None, None) => InitialCluster::of(config),
    };
    Ok((initial, config.initial_cluster_state))
}

/// Warns if the initial cluster flags don't match the member's data. That is not an error, because the flags become
/// outdated as members are added and removed.
fn warn_of_ignored_flags(config: &Config, cluster: ClusterId, node: NodeId) {
    let flags = InitialCluster::of(config);
    let are_used = config.initial_cluster_state == ClusterState::New
        && config.discovery.is_none()
        && Deployment::of(config).has_fixed_list()
        && !flags.is_default();
    let agree =
        NewCluster::of(&flags).is_ok_and(|flags| (flags.cluster, flags.node) == (cluster, node));
    if are_used && !agree {
        tracing::warn!(
            member = %HexId(node),
            cluster = %HexId(cluster),
            "--initial-cluster, --initial-cluster-token and --initial-advertise-peer-urls do not match the data directory \
             and do not change the membership; their URLs only help to find members that have moved"
        );
    }
}

/// Rejects data that was restored for a smaller cluster. Members restored that way would each bootstrap their own
/// cluster.
fn check_restored_for(
    config: &Config,
    listed: &InitialCluster,
    restored: &NewCluster,
) -> anyhow::Result<()> {
    let mut names: Vec<&str> = restored
        .members
        .values()
        .map(|member| member.name.as_str())
        .collect();
    names.sort_unstable();
    ensure!(
        listed.members.len() <= names.len(),
        "data directory {} was restored for a cluster containing only {}, but --initial-cluster \
         lists {} members: delete the directory, and restore each member with the full \
         --initial-cluster",
        config.data_dir.display(),
        names.join(", "),
        listed.members.len()
    );
    Ok(())
}

/// Whether the data directory already holds a member. An unusable directory counts too, so that startup reports what is
/// wrong with it.
pub fn has_member(data_dir: &Path) -> bool {
    matches!(
        Contents::of(data_dir, Env::real().disk.as_ref()),
        Ok(Contents::Member { .. } | Contents::Restored(Some(_))) | Err(_)
    )
}
