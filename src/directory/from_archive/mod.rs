//! Rebuilds a state from the archive (`src/companions/archive/`): loads a base snapshot, and then replays the log up to a
//! given point.
//!
//! There is no leader, so no lease expires during the replay. The log objects contain state hashes (marks), which
//! verify that the replay produces the same state as the original members had.
//!
//! [`plan`] finds the base, the objects and the last entry. [`replay`] applies them. [`error`] describes why a restore
//! failed, and [`progress`] how far it has got.

mod error;
mod plan;
mod progress;
mod replay;

pub use error::{Gap, RestoreError, first_hole, gaps};
pub use progress::{Progress, Report};
pub use replay::Reached;

use super::restore::{Filled, unpack};
use crate::times::{Note, write_times};
use anyhow::anyhow;
use plan::{Plan, Target};
use quorate_archive::descent::Timeline;
use quorate_archive::object::ObjectError;
use quorate_archive::{
    ArchiveLine, Bucket, BucketError, Goal, Keys, LogObject, Point, choice, names,
};
use quorate_base::env::Env;
use quorate_base::layout::Layout;
use quorate_base::sha256::Sha256;
use quorate_raft::supported_level;
use quorate_store::backup::read::BackupError;
use quorate_store::mvcc::{FeatureLevel, Restoration, RestoredFrom};
use quorate_store::state_machine::{StateMachine, StateOptions};
use quorate_store::storage::BackgroundWork;
use replay::Replay;
use std::collections::BTreeMap;
use std::path::Path;

/// A base is downloaded in pieces of this size.
const RANGE_BYTES: u64 = 16 << 20;
/// How often members record the time of the current revision while there are writes.
const NOTE_MS: u64 = 1000;

/// Chooses the archive timeline that contains `goal`. Fails if that is in any doubt.
pub async fn choose_line(
    bucket: &Bucket,
    wanted: Option<ArchiveLine>,
    goal: Goal,
) -> Result<ArchiveLine, RestoreError> {
    choose_among(bucket, &timelines(bucket, wanted).await?, goal).await
}

/// Like [`choose_line`], for timelines that were already read.
pub async fn choose_among(
    bucket: &Bucket,
    timelines: &[Timeline],
    goal: Goal,
) -> Result<ArchiveLine, RestoreError> {
    let mut times = BTreeMap::new();
    if let Goal::Time(time) = goal {
        for timeline in timelines {
            let located = bucket.locate(timeline.line, &timeline.chapters, time);
            times.insert(timeline.line, located.await?);
        }
    }
    Ok(choice::line_for(goal, timelines, &times).map_err(anyhow::Error::msg)?)
}

/// Describes the `wanted` timeline, or else all of them.
pub async fn timelines(
    bucket: &Bucket,
    wanted: Option<ArchiveLine>,
) -> Result<Vec<Timeline>, RestoreError> {
    let Some(wanted) = wanted else {
        return Ok(bucket.timelines().await?);
    };
    let url = &bucket.url;
    let unknown = || anyhow!("{url} has no timeline {wanted}: see `quorate archive list`");
    Ok(vec![bucket.timeline(wanted).await?.ok_or_else(unknown)?])
}

/// Rebuilds the state in the empty directory `state`. It does blocking disk I/O between requests to the bucket. The
/// downloaded base temporarily needs about as much disk space again, next to that directory.
pub async fn rebuild(
    bucket: &Bucket,
    line: ArchiveLine,
    goal: Goal,
    state: &Path,
    env: &Env,
    report: Report<'_>,
) -> Result<(StateMachine, Reached), RestoreError> {
    let (target, chapters) = Target::find(bucket, line, goal).await?;
    let mut damage = Vec::new();
    for (number, &chapter) in chapters.iter().enumerate().rev() {
        if !target.can_start_at(chapter)
            || !fetch_base(bucket, line, chapter, state, env, &mut damage, report).await?
        {
            continue;
        }
        let plan = Plan::make(bucket, target, &chapters[number..]).await?;
        let mut options = StateOptions::default();
        if env.threads.is_inline() {
            options.engine.background = BackgroundWork::Awaited;
        }
        let machine = StateMachine::open(state, &options).map_err(anyhow::Error::from)?;
        return Replay::new(machine, &plan, damage)?
            .run(bucket, report)
            .await;
    }
    match damage.is_empty() {
        true => Err(anyhow!("timeline {line} has no base before {goal}").into()),
        false => Err(RestoreError::Damaged(damage.join("; "))),
    }
}

/// Returns false, and leaves `state` empty, if the base is missing or damaged.
async fn fetch_base(
    bucket: &Bucket,
    line: ArchiveLine,
    chapter: Point,
    state: &Path,
    env: &Env,
    damage: &mut Vec<String>,
    report: Report<'_>,
) -> Result<bool, RestoreError> {
    let path = &names::base(line, chapter);
    let Some(base) = bucket.head(path).await? else {
        return Ok(false);
    };
    let (disk, copy) = (env.disk.as_ref(), state.with_extension("base"));
    let (file, total) = (disk.create(&copy)?, base.bytes);
    for start in (0..total.div_ceil(RANGE_BYTES)).map(|piece| piece * RANGE_BYTES) {
        let done = total.min(start + RANGE_BYTES);
        file.write_all_at(&bucket.get_range(path, start..done).await?, start)?;
        report(Progress::Download { done, total });
    }
    drop(file);
    let decrypted = bucket.keys().decrypt_file(disk, &copy);
    let unpacked = match decrypted {
        Ok(()) => unpack_base(&copy, state, env, report),
        Err(error) => Err(undecrypted(bucket, line, chapter, error).await),
    };
    disk.remove_file(&copy)?;
    match unpacked {
        Ok(()) => return Ok(true),
        Err(RestoreError::Damaged(cause)) => damage.push(format!("{path}: {cause}")),
        Err(error) => return Err(error),
    }
    disk.remove_dir_all(state)?;
    disk.create_dir_all(state)?;
    Ok(false)
}

/// The error for a base that can't be decrypted. A damaged header looks the same as a wrong key, so the base counts as
/// damaged if our keys decrypt the log of its chapter.
async fn undecrypted(
    bucket: &Bucket,
    line: ArchiveLine,
    chapter: Point,
    error: ObjectError,
) -> RestoreError {
    if let ObjectError::Damaged(cause) = error {
        return RestoreError::Damaged(cause.to_owned());
    }
    if matches!(error, ObjectError::Key(_)) {
        match opens_log(bucket, line, chapter).await {
            Ok(true) => return RestoreError::Damaged("its header cannot be decrypted".to_owned()),
            Ok(false) => {}
            Err(error) => return error,
        }
    }
    anyhow!("cannot read {}: {error}", names::base(line, chapter)).into()
}

async fn opens_log(
    bucket: &Bucket,
    line: ArchiveLine,
    chapter: Point,
) -> Result<bool, RestoreError> {
    let logs = bucket.logs(line, chapter, chapter.index).await?;
    let Some(first) = logs.first() else {
        return Ok(false);
    };
    let bytes = bucket.get(&first.path(line)).await?.unwrap_or_default();
    let opens = |keys: &Keys| LogObject::unpack(&bytes, keys).is_ok();
    // An object in plaintext says nothing about the keys.
    Ok(opens(&bucket.keys()) && !opens(&Keys::default()))
}

fn unpack_base(
    file: &Path,
    state: &Path,
    env: &Env,
    report: Report<'_>,
) -> Result<(), RestoreError> {
    let disk = env.disk.as_ref();
    let mut report = |thousandths| {
        report(Progress::Unpack { thousandths });
        Ok(())
    };
    match unpack(disk, file, true, state, &mut report) {
        Ok(_) => Ok(()),
        Err(error @ (BackupError::Io(_) | BackupError::NewerFormat { .. })) => {
            Err(anyhow!(error).into())
        }
        Err(error) => Err(RestoreError::Damaged(error.to_string())),
    }
}

/// The `Restoration::order_ms` of the last restore that the archive records.
///
/// A new restore must sort after that one, even if it ran on a machine whose clock was ahead. Until the new cluster has
/// a timeline, members have only this order to tell which of two restored clusters replaces the other.
async fn last_restore_ms(bucket: &Bucket) -> Result<Option<u64>, BucketError> {
    let mut last = None;
    for line in bucket.lines().await? {
        let restoration = bucket.origin(line).await?.and_then(|it| it.restoration);
        last = last.max(restoration.map(Restoration::order_ms));
    }
    Ok(last)
}

/// The hold on the upgrade at the end of a timeline. It also applies to a restore of an earlier moment, because the
/// operator hasn't lifted it.
async fn last_hold(
    bucket: &Bucket,
    line: ArchiveLine,
) -> Result<Option<FeatureLevel>, BucketError> {
    let Some(name) = bucket.timeline(line).await?.and_then(|it| it.last_log) else {
        return Ok(None);
    };
    // Damage after the goal must not stop the restore.
    let object = bucket.log(line, name).await?.ok();
    Ok(object.and_then(|it| it.held_level))
}

/// Rebuilds the state of a new member, for [`make`](super::restore::make).
pub async fn fill(
    bucket: &Bucket,
    line: ArchiveLine,
    goal: Goal,
    state: &Path,
    env: &Env,
    report: Report<'_>,
) -> Result<Filled<Reached>, RestoreError> {
    // `previous_ms` changes the order of restores only if a clock was wrong. That is too rare to let an unreadable
    // timeline stop the restore.
    let previous_ms = Box::pin(last_restore_ms(bucket))
        .await
        .unwrap_or_else(|error| {
            tracing::warn!(%error, "cannot read the archive's earlier restores");
            None
        });
    let (machine, reached) = rebuild(bucket, line, goal, state, env, report).await?;
    let mut held_level = reached.held_level;
    if held_level.is_none() && machine.store().level() < supported_level() {
        held_level = Box::pin(last_hold(bucket, line)).await?;
    }
    let source = RestoredFrom {
        line,
        entry: matches!(reached.exact, Goal::Entry(_)).then_some(reached.point.index),
        revision: reached.point.revision,
    };
    source.save(&machine.store()).map_err(anyhow::Error::from)?;
    machine.store().flush().map_err(anyhow::Error::from)?;
    // The store's head identifies the state, regardless of which base it was built from.
    let mut contents = Sha256::new();
    contents.update(line.to_string().as_bytes());
    contents.update(&machine.store().head().encode());
    // `quorate history` needs a timestamp at the start and the end of each idle period, but the archive has none for
    // the end. So assume that each idle period ended `NOTE_MS` before the next timestamp.
    let notes = reached.notes.array_windows().flat_map(|[before, point]| {
        let idle = before.unix_ms.max(point.unix_ms.saturating_sub(NOTE_MS));
        [
            (before.revision, before.unix_ms),
            (before.revision, idle),
            (point.revision, point.unix_ms),
        ]
    });
    let notes = notes.map(|(revision, unix_ms)| Note { revision, unix_ms });
    write_times(
        env.disk.as_ref(),
        &state.with_file_name(Layout::Times.name()),
        notes,
    )?;
    Ok(Filled {
        contents: contents.finalize(),
        is_from_etcd: false,
        as_of_ms: Some(reached.point.unix_ms),
        previous_ms,
        held_level,
        revocations: Box::pin(bucket.revocations()).await?,
        what: reached,
    })
}
