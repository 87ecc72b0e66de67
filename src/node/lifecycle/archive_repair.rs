//! Rebuilds this cluster's newest archived state for a member that no peer can repair.

use super::progress::Progress;
use super::startup::Startup;
use anyhow::{Context, bail, ensure};
use quorate_archive::{Bucket, Goal, Keys, descent};
use quorate_base::config::{Archive, ArchiveSettings, Config};
use quorate_base::disk_space::Purpose;
use quorate_base::env::Env;
use quorate_directory::from_archive;
use quorate_raft::{ArchiveSource, SelfIdentity};
use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use tokio::sync::oneshot;

struct Source {
    archive: ArchiveSettings,
    key_file: Option<PathBuf>,
    data_dir: PathBuf,
    env: Env,
    progress: Progress,
}

pub(super) fn source(config: &Config, startup: &Startup) -> Option<ArchiveSource> {
    let Archive::To(archive) = &config.archive else {
        return None;
    };
    let source = Arc::new(Source {
        archive: archive.clone(),
        key_file: config.archive_key_file.clone(),
        data_dir: config.data_dir.clone(),
        env: startup.bucket_env.clone(),
        progress: startup.progress.clone(),
    });
    Some(Arc::new(move |me, dir| {
        Box::pin(source.clone().on_own_thread(me, dir))
    }))
}

impl Source {
    /// Runs a rebuild on a separate thread, because it blocks on the disk, and other damaged members may need this
    /// member's peer port meanwhile.
    async fn on_own_thread(
        self: Arc<Self>,
        me: SelfIdentity,
        dir: Option<PathBuf>,
    ) -> io::Result<()> {
        let ((mut sender, receiver), threads) = (oneshot::channel(), self.env.threads.clone());
        let work = async move {
            tokio::select! {
                biased;
                () = sender.closed() => {}
                built = Box::pin(self.rebuild(me, dir)) => drop(sender.send(built)),
            }
        };
        threads.runtime("restore", Box::pin(work))?;
        receiver
            .await
            .map_err(io::Error::other)?
            .map_err(|error| io::Error::other(format!("{error:#}")))
    }

    async fn rebuild(&self, me: SelfIdentity, dir: Option<PathBuf>) -> anyhow::Result<()> {
        let bucket = Bucket::open(&self.archive.url, self.archive.uses_machine_role, &self.env)?;
        // With `dir`, this downloads the state. It retries for minutes, because a failure can delay the next download
        // by a day. Without `dir`, this only checks the archive. It gives up quickly, because a member that
        // can run with its damage serves nothing during the check.
        let bucket = if dir.is_some() {
            bucket.patient()
        } else {
            bucket
        };
        if let Some(file) = &self.key_file {
            bucket.set_keys(Keys::from_file(file, &self.env)?);
        }
        let mut timelines = bucket.timelines().await?;
        timelines.retain(|it| {
            it.first_base.is_some() && it.origin.as_ref().is_none_or(|it| it.cluster == me.cluster)
        });
        let line = match descent::current(&timelines)[..] {
            [only] => only.line,
            [] => bail!("it has no base of this cluster"),
            _ => bail!("several clusters with this ID have written to it"),
        };
        let (_, base) = bucket
            .newest_base(line)
            .await?
            .context("its base is gone")?;
        // The download and the unpacked files exist side by side.
        let bytes = base.bytes.saturating_mul(2);
        let free = self.env.disk.free_bytes(&self.data_dir)?;
        let lacking = Purpose::Repair.missing_megabytes(bytes, free);
        ensure!(lacking == 0, "its state doesn't fit; free up {lacking} MB");
        let Some(dir) = dir else { return Ok(()) };
        let report = |progress| {
            self.progress
                .set_stage(&format!("repairing its files from the archive: {progress}"));
        };
        let (machine, _) =
            from_archive::rebuild(&bucket, line, Goal::Newest, &dir, &self.env, &report).await?;
        // A restored cluster has the same IDs but different data directories, so compare the incarnation too.
        ensure!(
            machine.store().members().claim(me.node) == Some(me.incarnation),
            "timeline {line} doesn't know this data directory"
        );
        Ok(machine.store().flush()?)
    }
}
