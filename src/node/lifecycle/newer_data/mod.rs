//! Keeps a restarting member from serving old data by accident.
//!
//! * If a restored cluster has taken over its cluster's peer URLs, the member waits. It learns that from its [`peers`]
//!   or the [`archive`]. If they don't answer, it starts anyway after a moment, and keeps asking. It uploads nothing
//!   until the archive has answered, because an upload would make the restored cluster look like a test restore.
//! * If the archive has writes that the member lacks, or can't be read, `--force-new-cluster` waits.
//!
//! `--keep-own-data` overrides both. Its value names the data that is given up, so a flag that stays in a unit file
//! doesn't apply to the next accident.

mod archive;
mod own;
mod peers;
mod text;

pub(crate) use archive::ArchiveCheck;
pub(super) use own::Files;

use super::progress::{Progress, Successor};
use peers::{Neighbors, Round};
use quorate_base::config::{Archive, Config};
use quorate_base::env::Env;
use quorate_base::types::Position;
use quorate_raft::Consensus;
use std::future::pending;
use std::time::Duration;
use tokio::time::{Instant, timeout, timeout_at};

/// How long a start waits for silent peers, and for a silent bucket. The two waits run concurrently.
const PEER_WAIT: Duration = Duration::from_millis(250);
const ARCHIVE_WAIT: Duration = Duration::from_secs(1);
/// `--force-new-cluster` can't be undone, so it gives the bucket longer.
const FORCE_WAIT: Duration = Duration::from_secs(10);

/// Watches for data that is newer than this member's. The default value never finds any.
#[derive(Default)]
pub(super) struct Lookout {
    pub(super) archive: ArchiveCheck,
    neighbors: Option<Neighbors>,
    /// The end of the log, if `--force-new-cluster` can apply.
    last: Option<Position>,
}

impl Lookout {
    pub(super) fn start(
        config: &Config,
        peer_env: &Env,
        bucket_env: &Env,
        files: &Files<'_>,
    ) -> anyhow::Result<Self> {
        let has_archive = matches!(config.archive, Archive::To(_));
        if !files.data_dir.identity.bootstrapped {
            return Ok(Self::default());
        }
        let own = files.own_data(has_archive)?;
        let may_force = config.force_new_cluster && files.data_dir.identity.forced != Some(true);
        let reach = may_force.then(|| files.reach(peer_env.disk.as_ref()));
        Ok(Self {
            archive: ArchiveCheck::start(config, bucket_env, own.clone(), reach)?,
            neighbors: Some(Neighbors::new(config, peer_env, own, files)),
            last: reach.map(|it| it.last),
        })
    }

    pub(super) async fn wait_while_superseded(&mut self, config: &Config, progress: &Progress) {
        let successor = match progress.take_successor() {
            Some(successor) => Some(successor),
            None => self.first_look().await,
        };
        let Some(successor) = successor else {
            return;
        };
        progress.set_stage(&text::superseded(config, &successor));
        if successor.peer.is_some() {
            // Wait forever. Even if that peer goes down, the successor's writes still exist.
            pending::<()>().await;
        }
        self.archive.cleared().await;
    }

    async fn first_look(&mut self) -> Option<Successor> {
        let until = Instant::now() + ARCHIVE_WAIT;
        let round = self.neighbors.as_mut()?.ask(PEER_WAIT, true).await;
        match round {
            // This member's own cluster is serving, so this is a rolling restart.
            Round::Led => {
                self.neighbors = None;
                None
            }
            Round::Superseded(successor) => Some(successor),
            Round::Nothing => {
                let comparison = timeout_at(until, self.archive.answer()).await.ok()?;
                comparison.successor.map(Successor::in_archive)
            }
        }
    }

    /// Returns if a peer or a bucket that was silent at the start shows a successor. The member must then start again.
    pub(super) async fn until_superseded(self, consensus: &Consensus, progress: &Progress) {
        let Self {
            archive, neighbors, ..
        } = self;
        let from_archive = async { archive.answer().await.successor.map(Successor::in_archive) };
        let from_peers = async move { neighbors?.keep_asking(consensus).await };
        let successor = tokio::select! {
            biased;
            Some(successor) = from_archive => successor,
            Some(successor) = from_peers => successor,
            else => pending::<Successor>().await,
        };
        tracing::error!("another cluster has replaced this member's cluster; no longer serving");
        progress.set_successor(successor);
    }

    /// Why `--force-new-cluster` must wait, if it must.
    pub(super) async fn objection_to_forcing(&self, config: &Config) -> Option<String> {
        let answer = timeout(FORCE_WAIT, self.archive.answer()).await;
        let Some(comparison) = answer.ok().filter(|it| !it.has_failed) else {
            let code = text::unread_code(self.last?);
            if !config.keep_own_data.contains(&code) {
                return Some(text::unread(config, code));
            }
            tracing::warn!("--keep-own-data: continuing without a comparison with the archive");
            return None;
        };
        if let Some(heir) = comparison.successor {
            return Some(text::superseded(config, &Successor::in_archive(heir)));
        }
        let shortfall = comparison.shortfall?;
        if !config
            .keep_own_data
            .contains(&text::shortfall_code(shortfall))
        {
            return Some(text::behind(config, shortfall));
        }
        tracing::warn!(
            revision = shortfall.own,
            archived_revision = shortfall.archived.revision,
            line = %shortfall.line,
            "--keep-own-data: continuing without the archive's newer writes"
        );
        None
    }
}
