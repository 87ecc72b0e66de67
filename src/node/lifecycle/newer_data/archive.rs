//! Compares a member's data with the archive. It has its own thread, because a network share can hang.

use anyhow::Context;
use quorate_archive::succession::{Heir, OwnData, Reach, Shortfall};
use quorate_archive::{ArchiveLine, Bucket, BucketError, Keys};
use quorate_base::config::{Archive, Config};
use quorate_base::env::Env;
use std::collections::BTreeSet;
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::sleep;

const RETRY: Duration = Duration::from_secs(1);
/// How often a superseded member checks the archive again. The operator may delete the successor, or choose to keep
/// this cluster.
const REFRESH: Duration = Duration::from_secs(5);
/// The check gives up after this many failures, so that one unreadable object doesn't block the uploads forever.
const FAILURES_MAX: u32 = 5;

#[derive(Clone, Copy, Default)]
pub(super) struct Comparison {
    pub successor: Option<Heir>,
    pub shortfall: Option<Shortfall>,
    /// The check has given up.
    pub has_failed: bool,
}

/// Holds `None` until the bucket has answered.
#[derive(Clone)]
pub(crate) struct ArchiveCheck(watch::Receiver<Option<Comparison>>);

impl Default for ArchiveCheck {
    fn default() -> Self {
        Self(watch::channel(Some(Comparison::default())).1)
    }
}

impl ArchiveCheck {
    /// Starts the comparison. It checks for writes that this member lacks only if `reach` is given.
    pub(super) fn start(
        config: &Config,
        env: &Env,
        own: OwnData,
        reach: Option<Reach>,
    ) -> anyhow::Result<Self> {
        let Archive::To(settings) = &config.archive else {
            return Ok(Self::default());
        };
        let bucket = Bucket::open(&settings.url, settings.uses_machine_role, env)?;
        if let Some(file) = &config.archive_key_file {
            bucket.set_keys(Keys::from_file(file, env)?);
        }
        let reader = Reader {
            bucket,
            own,
            reach,
            given_up: config.keep_own_data.clone(),
        };
        let (sender, receiver) = watch::channel(None);
        let work = async move {
            tokio::select! {
                biased;
                () = sender.closed() => {}
                () = Box::pin(reader.run(&sender)) => {}
            }
        };
        let started = env.threads.runtime("archive-check", Box::pin(work));
        started.context("cannot start the comparison with the archive")?;
        Ok(Self(receiver))
    }

    pub(super) async fn answer(&self) -> Comparison {
        let mut receiver = self.0.clone();
        let answer = receiver.wait_for(Option::is_some).await.map(|it| *it);
        answer.ok().flatten().unwrap_or_default()
    }

    /// Returns once the archive shows no successor.
    pub(crate) async fn cleared(&self) {
        let mut receiver = self.0.clone();
        let is_clear = |it: &Option<Comparison>| it.is_some_and(|it| it.successor.is_none());
        receiver.wait_for(is_clear).await.ok();
    }
}

struct Reader {
    bucket: Bucket,
    own: OwnData,
    reach: Option<Reach>,
    given_up: Vec<String>,
}

impl Reader {
    async fn run(&self, sender: &watch::Sender<Option<Comparison>>) {
        let (mut failures, mut is_superseded) = (0, false);
        loop {
            // The archive's own task reports an unreachable bucket.
            let lines = Box::pin(self.bucket.lines()).await.ok();
            // A share that is no longer mounted looks empty, which doesn't mean that the successor is gone.
            let lines = lines.filter(|it| !is_superseded || !it.is_empty());
            if let Some(lines) = lines {
                match Box::pin(self.compare(lines)).await {
                    Ok(comparison) => {
                        sender.send_replace(Some(comparison));
                        is_superseded = comparison.successor.is_some();
                        if !is_superseded {
                            return;
                        }
                    }
                    Err(_) if is_superseded => {}
                    Err(_) if failures < FAILURES_MAX => failures += 1,
                    Err(error) => {
                        tracing::warn!(%error, "cannot check whether the archive has newer data than this member");
                        sender.send_replace(Some(Comparison {
                            has_failed: true,
                            ..Comparison::default()
                        }));
                        return;
                    }
                }
            }
            sleep(if is_superseded { REFRESH } else { RETRY }).await;
        }
    }

    async fn compare(&self, lines: BTreeSet<ArchiveLine>) -> Result<Comparison, BucketError> {
        let successor = Box::pin(self.bucket.successor(&self.own, lines)).await?;
        let successor = successor.filter(|it| !self.given_up.contains(&it.code()));
        let shortfall = match self.reach {
            Some(reach) => Box::pin(self.bucket.shortfall(&self.own, reach)).await?,
            None => None,
        };
        Ok(Comparison {
            successor,
            shortfall,
            has_failed: false,
        })
    }
}
