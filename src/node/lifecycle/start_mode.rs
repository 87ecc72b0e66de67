//! How this member starts, as decided by `quorate_directory::start::decide`, and the check before its first vote.

use super::candidate::FirstStart;
use super::join;
use super::peers::Peers;
use super::progress::Progress;
use crate::Deployment;
use anyhow::Context;
use quorate_base::config::Config;
use quorate_base::env::network::BoxFuture;
use quorate_base::env::{Env, Randomness};
use quorate_base::types::{ClusterId, HexId, NodeId};
use quorate_directory::NewCluster;
use quorate_directory::start::Joining;
use quorate_directory::start::first_vote::Needed;
use quorate_raft::log::{SegmentedLog, Vote};
use quorate_raft::{ArchiveSource, Pins};
use std::collections::BTreeSet;
use std::time::Duration;
use tokio::sync::oneshot;

/// Looks at the other pods of a StatefulSet, and returns why this one must not force a new cluster yet.
pub type PodCheck = Box<dyn Fn() -> BoxFuture<'static, Option<String>> + Send + Sync>;

/// The parts of a start that the server prepares.
pub struct Startup {
    pub mode: StartMode,
    pub archive: Option<ArchiveSource>,
    /// For requests to the bucket, which don't use the peer certificates.
    pub bucket_env: Env,
    /// Peer URLs to ask if no file has the membership any more.
    pub likely_peers: Vec<String>,
    /// When this release last took the directory over from an older one, if that is known.
    pub upgraded_ms: Option<u64>,
    /// Whether `--force-new-cluster` continues at this member's revision, as in etcd.
    pub keeps_revisions: bool,
    /// Becomes true when the whole member must stop. It differs from the `stop` argument of `run`, which also becomes
    /// true after consensus fails.
    pub stop: tokio::sync::watch::Receiver<bool>,
}

pub enum StartMode {
    Restart {
        cluster: ClusterId,
        node: NodeId,
        /// Set for a pod that has `--force-new-cluster`.
        pods: Option<PodCheck>,
    },
    Bootstrap(NewCluster),
    /// Like `Bootstrap`, but a majority of the initial members is enough.
    RestoredByHand(NewCluster),
    Join(Joining),
}

impl StartMode {
    pub(super) fn identity(&self) -> (ClusterId, NodeId) {
        match self {
            Self::Restart { cluster, node, .. } => (*cluster, *node),
            Self::Bootstrap(new_cluster) | Self::RestoredByHand(new_cluster) => {
                (new_cluster.cluster, new_cluster.node)
            }
            Self::Join(joining) => (joining.cluster, joining.node),
        }
    }

    pub(super) fn pod_check(&self) -> Option<&PodCheck> {
        match self {
            Self::Restart { pods, .. } => pods.as_ref(),
            Self::Bootstrap(_) | Self::RestoredByHand(_) | Self::Join(_) => None,
        }
    }

    /// The IDs of the members that are known before the membership can be read from the log.
    pub(super) fn initial_members(&self) -> BTreeSet<NodeId> {
        match self {
            Self::Restart { .. } => BTreeSet::new(),
            Self::Bootstrap(new_cluster) | Self::RestoredByHand(new_cluster) => {
                new_cluster.members.keys().copied().collect()
            }
            Self::Join(joining) => joining.members.iter().map(|member| member.id).collect(),
        }
    }

    /// What to put into the first log entry, if this member writes that entry itself.
    ///
    /// `None` for a member that joins a restored cluster late and without the backup. The first entry stands for
    /// the restored data, so by writing it, the member would claim to have that data.
    pub(super) fn first_entry(&self, pins: &Pins) -> Option<&NewCluster> {
        match self {
            Self::Bootstrap(_) if pins.attempt().is_some() && pins.origin() == 0 => None,
            Self::Bootstrap(new_cluster) | Self::RestoredByHand(new_cluster) => Some(new_cluster),
            Self::Restart { .. } | Self::Join(_) => None,
        }
    }

    /// Checks that no other data directory has this member's id. It runs before consensus first starts. Of a
    /// StatefulSet's initial members, either all start or none does.
    pub(super) async fn prepare(
        &self,
        Peers { links, pins }: &Peers,
        randomness: &dyn Randomness,
        log: &SegmentedLog,
        time_limit: Duration,
        config: &Config,
        progress: &Progress,
    ) -> anyhow::Result<()> {
        let (cluster, node) = self.identity();
        if !log.is_pristine() {
            // The previous start passed this check, then crashed after its first log write but before it marked the
            // directory as bootstrapped.
            pins.set_may_found(false);
            return Ok(());
        }
        tracing::info!(member = %HexId(node), cluster = %HexId(cluster), "first start");
        match self {
            Self::Restart { .. } => Ok(()),
            Self::Bootstrap(new_cluster) | Self::RestoredByHand(new_cluster) => {
                let first_start = FirstStart {
                    members: &new_cluster.members,
                    links,
                    pins,
                    randomness,
                    progress,
                    time_limit,
                    config,
                };
                let needed = match self {
                    Self::RestoredByHand(_) => Needed::Majority,
                    _ if Deployment::of(config).founds_together() => Needed::All,
                    _ => Needed::Most,
                };
                Box::pin(first_start.run(needed)).await?;
                if self.first_entry(pins).is_none() {
                    save_first_vote(log)
                        .await
                        .context("cannot initialize the Raft log")?;
                }
                Ok(())
            }
            Self::Join(joining) => {
                progress.set_stage("joining: waiting for a leader to confirm this member");
                join::claim(joining, links, pins, time_limit).await?;
                // Save a vote, so that this new log can be distinguished from an empty log that replaced a lost one.
                save_first_vote(log)
                    .await
                    .context("cannot initialize the Raft log")
            }
        }
    }
}

/// Saves a vote for no member, which is lower than any real vote.
async fn save_first_vote(log: &SegmentedLog) -> std::io::Result<()> {
    let (durable, waiting) = oneshot::channel();
    let lowest = Vote {
        term: 0,
        node: 0,
        committed: false,
    };
    let done = Box::new(move |result| {
        // The start may have been canceled.
        durable.send(result).ok();
    });
    log.save_vote(lowest, done)?;
    let writer_is_gone = |_| std::io::Error::other("the log writer has stopped");
    waiting.await.map_err(writer_is_gone)?
}
