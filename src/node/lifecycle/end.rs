//! Why a member stops, and what it does before it closes.

use super::damage::Damaged;
use super::dir_watch::Loss;
use super::join::claim_own_id;
use super::removal::{self, Dismissal};
use crate::Deployment;
use crate::membership::hand_over;
use quorate_base::config::Config;
use quorate_base::env::LostFile;
use quorate_base::mark::reached;
use quorate_directory::data_dir::DataDir;
use quorate_raft::{Consensus, FatalError, LAPSED, Links, REMOVED, Stopped};
use quorate_store::storage::Failure;
use std::time::Duration;
use tokio::sync::{mpsc, watch};
use tokio::time::{Instant, sleep};

/// How long to wait with no forwarded batch in progress, so that the last responses have been sent.
const QUIET: Duration = Duration::from_millis(10);

/// Why consensus has ended without an error. The data directory has been released by then.
#[derive(Debug)]
pub enum Ended {
    /// It was asked to stop, or was removed.
    Stopped,
    /// The member must start again: before or after a repair, or to wait because it was superseded. Holds the reason.
    StartAgain(String),
    DirectoryLost(LostFile),
}

pub(super) enum End {
    Asked,
    Removed,
    /// It was removed only for its silence, so it joins again.
    Lapsed,
    /// Another process is running with a copy of the data directory.
    Duplicate(String),
    /// Another member's message or the disk revealed a problem.
    Halted(FatalError),
    Fatal(Stopped),
    /// Another program has deleted, replaced or truncated files.
    Lost(Loss),
    /// A restored cluster has replaced this one.
    Superseded,
}

impl End {
    pub(super) async fn wait(
        consensus: &Consensus,
        links: &Links,
        mut halted: mpsc::Receiver<FatalError>,
        mut stop: watch::Receiver<bool>,
        mut losses: mpsc::Receiver<Loss>,
        superseded: impl Future<Output = ()>,
    ) -> Self {
        let outdated = async {
            tokio::select! {
                biased;
                Some(loss) = losses.recv() => Self::Lost(loss),
                () = superseded => Self::Superseded,
            }
        };
        tokio::select! {
            Some(halt) = halted.recv() => Self::Halted(halt),
            end = outdated => end,
            reason = consensus.stopped() => Self::Fatal(reason),
            Err(reason) = claim_own_id(consensus, links) => Self::Fatal(Stopped { reason: reason.to_string(), failure: None }),
            dismissal = removal::wait_for_dismissal(consensus, links) => match dismissal {
                Dismissal::Removed => Self::Removed,
                Dismissal::Lapsed => Self::Lapsed,
                Dismissal::Duplicate(reason) => Self::Duplicate(reason),
            },
            _ = stop.wait_for(|stop| *stop) => Self::Asked,
        }
    }

    /// Whether to upload this member's last entries to the archive. If it has lost files, the archive may be their only
    /// copy.
    pub(super) fn uploads_rest(&self) -> bool {
        matches!(self, Self::Asked | Self::Lost(_))
    }

    /// Whether the member may start from this directory again. Only then is it worth rewriting any lost files.
    pub(super) fn keeps_directory(&self) -> bool {
        !matches!(
            self,
            Self::Removed | Self::Lapsed | Self::Duplicate(_) | Self::Lost(Loss::Directory(_))
        )
    }

    /// The result of the member's run. `closed` is the result of closing it.
    pub(super) fn outcome(self, closed: anyhow::Result<()>) -> anyhow::Result<Ended> {
        match self {
            Self::Halted(FatalError::Damaged(damage) | FatalError::LogLost(damage)) => {
                Err(Damaged(damage).into())
            }
            Self::Halted(halt) => anyhow::bail!("this member had to stop: {halt}"),
            Self::Lost(Loss::Directory(lost)) => Ok(Ended::DirectoryLost(lost)),
            Self::Lost(Loss::File(lost)) => Err(Damaged(lost.to_string()).into()),
            Self::Duplicate(reason) => {
                anyhow::bail!("this member had to stop: {reason}")
            }
            Self::Fatal(reason) if reason.failure == Some(Failure::FullDisk) => {
                Err(anyhow::Error::new(reason).context(
                    "the disk is full; start this member again, then add space, or run `quorate doctor`; \
                     consensus had to stop",
                ))
            }
            Self::Fatal(reason) => Err(anyhow::Error::new(reason).context("consensus had to stop")),
            Self::Superseded => Ok(Ended::StartAgain("its data was superseded".to_owned())),
            Self::Lapsed => closed.map(|()| Ended::StartAgain(LAPSED.to_owned())),
            Self::Asked | Self::Removed => closed.map(|()| Ended::Stopped),
        }
    }

    /// Hands over leadership if this member's log is intact, and records what the next start must know.
    pub(super) async fn prepare(
        &self,
        config: &Config,
        data_dir: &mut DataDir,
        consensus: &Consensus,
        links: &Links,
    ) {
        if matches!(self, Self::Halted(FatalError::Damaged(_)) | Self::Fatal(_)) {
            consensus.log().repeat_vote();
        }
        match self {
            Self::Asked | Self::Lost(_) | Self::Halted(FatalError::Damaged(_)) => {
                let term = consensus.term();
                let has_led = consensus.leads(term);
                hand_over(consensus).await;
                if has_led && !consensus.leads(term) {
                    answer_forwarded(consensus, links).await;
                }
                if matches!(self, Self::Asked) {
                    consensus.announce_stop().await;
                }
            }
            Self::Removed => {
                match Deployment::of(config).clears_removed_data() {
                    true => tracing::info!("{REMOVED}"),
                    false => {
                        tracing::error!("{REMOVED}");
                        tracing::error!(
                            data_dir = %config.data_dir.display(),
                            "data-dir used by this member must be removed"
                        );
                    }
                }
                reached("member-learns-of-removal");
                mark_removed(data_dir, Vec::new());
            }
            Self::Lapsed => {
                tracing::warn!("{LAPSED}");
                let members = consensus.members().into_iter();
                mark_removed(data_dir, members.flat_map(|it| it.peer_urls).collect());
            }
            Self::Halted(FatalError::LogLost(reason)) => {
                if let Err(error) = data_dir.mark_lost(reason) {
                    // The next start detects the loss again.
                    tracing::warn!(%error, "cannot mark data directory as incomplete");
                }
            }
            Self::Halted(FatalError::NewerFormat(_))
            | Self::Superseded
            | Self::Duplicate(_)
            | Self::Fatal(_) => {}
        }
    }
}

fn mark_removed(data_dir: &mut DataDir, rejoin_at: Vec<String>) {
    if let Err(error) = data_dir.mark_removed(rejoin_at) {
        // The other members report the removal again at the next start.
        tracing::warn!(%error, "cannot mark data directory as removed");
    }
}

/// Waits briefly for the batches that followers have forwarded. A former leader learns their outcome only from its
/// successor. If it closed the peer port before that, the followers' clients would never learn the outcome.
async fn answer_forwarded(consensus: &Consensus, links: &Links) {
    let until = Instant::now() + consensus.election_timeout().min(Duration::from_secs(1));
    let mut quiet_checks = 0;
    while quiet_checks < 2 && Instant::now() < until {
        sleep(QUIET).await;
        quiet_checks = if links.peers().forwarded.value() == 0 {
            quiet_checks + 1
        } else {
            0
        };
    }
}
