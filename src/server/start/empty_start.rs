//! Checks that the archive is empty and writable, before a cluster starts empty.

use super::Start;
use anyhow::Context;
use quorate_archive::notices::Override;
use quorate_archive::{ArchiveLine, Bucket, Goal, Keys};
use quorate_base::config::ArchiveSettings;
use quorate_base::env::{Env, disk};
use quorate_directory::from_archive;
use quorate_directory::start::{Found, Seen};
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::sleep;
use xxhash_rust::xxh3::xxh3_64;

/// The pause between two looks at the archive. It doubles up to the maximum.
const RETRY_MIN: Duration = Duration::from_secs(1);
const RETRY_MAX: Duration = Duration::from_secs(10);

/// Looks at the archive until the receiver is dropped. It has its own thread, because a network share can hang.
pub(super) fn watch_archive(
    start: &Start<'_>,
    archive: &ArchiveSettings,
    by_override: Option<Override>,
) -> anyhow::Result<watch::Receiver<Seen>> {
    let env = start.env.clone();
    let bucket = Bucket::open(&archive.url, archive.uses_machine_role, &env)?;
    if let Some(file) = &start.config.archive_key_file {
        bucket.set_keys(Keys::from_file(file, &env)?);
    }
    let (sender, receiver) = watch::channel(Seen::default());
    let work = async move {
        let (random, mut pause) = (env.randomness.next_u64(), RETRY_MIN);
        loop {
            let look = async {
                if let Some(setting) = by_override {
                    let is_left_set = bucket.notices().await?.is_left_set(setting);
                    let lines = bucket.lines().await?;
                    // An unmounted share has no notices either.
                    if is_left_set || !lines.is_empty() {
                        let lines = String::from_iter(lines.iter().map(ToString::to_string));
                        let code = format!("timelines-{:x}", xxh3_64(lines.as_bytes()));
                        let restores = setting == Override::StartFromSnapshot;
                        sender.send_modify(|seen| {
                            (seen.is_left_set, seen.code) = (Some(is_left_set), Some(code));
                            seen.awaits_highest = restores;
                        });
                        if restores {
                            note_highest(&bucket, &sender).await;
                        }
                    }
                }
                look(&bucket, random, &env).await
            };
            let found = tokio::select! {
                biased;
                () = sender.closed() => return,
                found = Box::pin(look) => found,
            };
            let found = found.unwrap_or_else(|error| Found::Error(format!("{error:#}")));
            sender.send_modify(|seen| seen.found = Some(found));
            sleep(pause).await;
            pause = RETRY_MAX.min(pause * 2);
        }
    };
    let started = start.env.threads.runtime("archive-check", Box::pin(work));
    started.context("cannot start the check of the archive")?;
    Ok(receiver)
}

/// An error doesn't stop the start, because the snapshot may be replacing a damaged archive.
async fn note_highest(bucket: &Bucket, seen: &watch::Sender<Seen>) {
    let used = Box::pin(bucket.used_revisions()).await;
    if let Err(error) = &used {
        tracing::warn!(%error, "cannot find the archive's highest revision");
    }
    seen.send_modify(|seen| {
        seen.highest = used.map_or(seen.highest, |it| it.highest());
        seen.awaits_highest = false;
    });
}

async fn look(bucket: &Bucket, random: u64, env: &Env) -> anyhow::Result<Found> {
    // Test the write before listing. An unmounted network share lists as empty. If it were mounted between the listing
    // and the write, it would pass both checks although it has data.
    let written = bucket.probe(random).await;
    let mut keyless = Vec::new();
    for line in bucket.lines().await?.into_iter().rev() {
        match bucket.timeline(line).await? {
            Some(timeline) if timeline.has_data() => return Ok(Found::Data(line)),
            Some(timeline) if timeline.first_base.is_some() => keyless.push(line),
            _ => {}
        }
    }
    for line in keyless {
        let has_users = Box::pin(has_users(bucket, line, env)).await;
        if has_users.with_context(|| format!("cannot read timeline {line}"))? {
            return Ok(Found::Data(line));
        }
    }
    written.context("a test write failed")?;
    Ok(Found::Nothing)
}

/// Whether a timeline has users or roles. They create no revision, so only the rebuilt state shows them. Rebuilding is
/// cheap here, because a state without keys is small.
async fn has_users(bucket: &Bucket, line: ArchiveLine, env: &Env) -> anyhow::Result<bool> {
    let dir = disk::private_temporary_dir()?;
    let state = dir.path().join("state");
    env.disk.create_dir_all(&state)?;
    let (machine, _) =
        from_archive::rebuild(bucket, line, Goal::Newest, &state, env, &|_| {}).await?;
    let auth = machine.store().auth();
    Ok(auth.users().count() + auth.roles().count() > 0)
}
