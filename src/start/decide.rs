//! What happens when a member is started.
//!
//! The ports are open and the health pages answer before any of this runs. The first row that fits applies:
//!
//! | the data directory holds | and | the member |
//! |---|---|---|
//! | a member | | restarts; flags that describe a cluster don't change it |
//! | a restored snapshot | | founds the cluster that it was restored for |
//! | etcd's data | `--take-over-etcd` | converts the data and founds a cluster |
//! | nothing | the cluster is running | joins it, and gets its data from the leader |
//! | nothing | `startFromSnapshot` | restores the file and founds a cluster |
//! | nothing | | founds an empty cluster |
//!
//! New data is assembled in [staging](super::staging) and moved into place by one rename. So after a kill the next start
//! finds one of these rows again.
//!
//! [`node::run`](crate::node::run) carries out the decision: it checks that no other directory has this member's id, then
//! starts Raft. Clients are let in once the member is [available](crate::node::Availability).

use super::staging::Staging;
use super::{Start, discovery, from_etcd, join, restore, stateful_set};
use crate::config::{ClusterState, Config};
use crate::env::Listener;
use crate::node::data_dir::{self, Contents};
use crate::node::{Beginning, Founding, InitialCluster};
use crate::types::{ClusterId, HexId, NodeId};
use anyhow::{Context, bail, ensure};

/// Decides how the member starts, and puts the data that it starts with in place. A takeover answers on `peers` meanwhile.
///
/// # Errors
/// One sentence that says why the member cannot start.
pub async fn decide(
    start: &Start<'_>,
    peers: &mut [Box<dyn Listener>],
) -> anyhow::Result<Beginning> {
    let config = start.config;
    let shown = config.data_dir.display();
    let founding = match look(start)? {
        Contents::Member {
            cluster,
            node,
            forced,
        } => {
            stateful_set::wait_for_same_cluster(start, cluster).await?;
            if config.force_new_cluster && !forced {
                stateful_set::wait_before_forcing(start).await?;
            }
            warn_of_ignored_flags(config, cluster, node);
            return Ok(Beginning::Restart { cluster, node });
        }
        Contents::Restored(Some(founding)) => {
            check_restored_for(config, &listed(start, None).await?.0, &founding)?;
            warn_of_ignored_flags(config, founding.cluster, founding.node);
            founding
        }
        Contents::Restored(None) => Founding::of(&listed(start, None).await?.0)?,
        Contents::Etcd if config.take_over_etcd => {
            // Members that were once added to etcd keep `--initial-cluster-state existing`, so it means nothing here.
            let founding = Founding::of(&listed(start, None).await?.0)?;
            from_etcd::take_over(start, &founding, peers).await?;
            founding
        }
        Contents::Etcd => bail!(
            "data directory {shown} belongs to etcd: stop etcd and add --take-over-etcd to keep its data, or choose \
             another --data-dir"
        ),
        Contents::UnfinishedRestore if start.snapshot.is_none() => {
            bail!("a restore into data directory {shown} did not finish: run the restore again")
        }
        Contents::UnfinishedRestore => {
            let staging = Staging::open(&config.data_dir, start.env)?;
            start.worker.run(move || staging.discard()).await??;
            return without_data(start, 0).await;
        }
        Contents::Nothing { incarnation } => return without_data(start, incarnation).await,
    };
    Ok(Beginning::Found(founding))
}

/// Completes the renames that an earlier process left undone, then reads the data directory.
fn look(start: &Start<'_>) -> anyhow::Result<Contents> {
    let (config, disk) = (start.config, start.env.disk.as_ref());
    let dir = &config.data_dir;
    from_etcd::finish_take_over(dir, start.env)
        .with_context(|| format!("cannot use data directory {}", dir.display()))?;
    if config.stateful_set.is_some() {
        data_dir::put_removed_aside(dir, disk)?;
    }
    Contents::of(dir, disk)
}

async fn without_data(start: &Start<'_>, incarnation: u64) -> anyhow::Result<Beginning> {
    let config = start.config;
    let (initial, state) = listed(start, Some(incarnation)).await?;
    let is_running = state == ClusterState::Existing;
    if (is_running || config.looks_for_cluster)
        && let Some(joining) = join::find_cluster(start, &initial, is_running).await?
    {
        return Ok(Beginning::Join(joining));
    }
    ensure!(
        !is_running || start.snapshot.is_some(),
        "cannot fetch cluster info from peer urls: could not retrieve cluster information from the given URLs"
    );
    let founding = Founding::of(&initial)?;
    match start.snapshot {
        Some(snapshot) => restore::at_start(start, snapshot, &founding).await?,
        None => ensure!(
            !config.take_over_etcd,
            "--take-over-etcd is set, but {} has no data: is the volume mounted?",
            config.data_dir.display()
        ),
    }
    Ok(Beginning::Found(founding))
}

/// The members, according to the StatefulSet, discovery or the flags, and whether their cluster is running. `joins_as` is
/// the incarnation of an empty data directory; a member that brings data cannot join.
async fn listed(
    start: &Start<'_>,
    joins_as: Option<u64>,
) -> anyhow::Result<(InitialCluster, ClusterState)> {
    let config = start.config;
    let initial = match (&config.discovery, &config.stateful_set) {
        (Some(discovery), _) => discovery::find(start, discovery).await?,
        (None, Some(set)) => return stateful_set::arrive(start, set, joins_as).await,
        (None, None) => InitialCluster::of(config),
    };
    Ok((initial, config.initial_cluster_state))
}

/// These flags go stale as members come and go, so a mismatch is no reason to stop.
fn warn_of_ignored_flags(config: &Config, cluster: ClusterId, node: NodeId) {
    let flags = InitialCluster::of(config);
    let are_used = config.initial_cluster_state == ClusterState::New
        && config.discovery.is_none()
        && config.stateful_set.is_none()
        && !flags.is_default();
    let agree =
        Founding::of(&flags).is_ok_and(|flags| (flags.cluster, flags.node) == (cluster, node));
    if are_used && !agree {
        tracing::warn!(
            member = %HexId(node),
            cluster = %HexId(cluster),
            "--initial-cluster, --initial-cluster-token and --initial-advertise-peer-urls do not match the data directory \
             and do not change the membership; their URLs only help to find members that have moved"
        );
    }
}

/// Members that were restored one by one would each found a cluster of their own.
fn check_restored_for(
    config: &Config,
    listed: &InitialCluster,
    restored: &Founding,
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
