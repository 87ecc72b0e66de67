//! Rebuilds a state from the archive (`src/archive/`): a base, and then the log up to a moment.
//!
//! No leader runs, so no lease expires on the way. The marks in the log objects show that each step gives the state that the
//! living members had.
//!
//! [`plan`] finds the base, the objects and the last entry. [`replay`] applies them. [`error`] says why that failed.

mod error;
mod plan;
mod replay;

pub use error::{RestoreError, first_hole};
pub use replay::Reached;

use super::restore::{Filled, unpack};
use crate::archive::{Bucket, Goal, Line, choice, names};
use crate::backup::read::BackupError;
use crate::env::Env;
use crate::node::{Note, write_times};
use crate::sha256::Sha256;
use crate::state_machine::{StateMachine, StateOptions};
use crate::storage::BackgroundWork;
use plan::Plan;
use replay::Replay;
use std::path::Path;

/// A base is downloaded in pieces of this size.
const RANGE_BYTES: u64 = 16 << 20;
/// Members take a note this often while anything is written.
const NOTE_MS: u64 = 1000;

/// The line that has a goal.
pub async fn choose_line(
    bucket: &Bucket,
    wanted: Option<Line>,
    goal: Goal,
) -> Result<Line, RestoreError> {
    let mut lines = bucket.lines().await?;
    if let Some(wanted) = wanted {
        let unknown = || {
            anyhow::anyhow!(
                "{} has no line {wanted}: see `quorate archive list`",
                bucket.url
            )
        };
        lines = [lines.take(&wanted).ok_or_else(unknown)?].into();
    }
    let mut spans = Vec::new();
    for line in lines {
        spans.extend(bucket.span(line).await?);
    }
    Ok(choice::line_for(goal, &spans).map_err(anyhow::Error::msg)?)
}

/// Fills the empty directory `state`. Blocks on the disk between its requests. The base needs as much space again beside it.
pub async fn rebuild(
    bucket: &Bucket,
    line: Line,
    goal: Goal,
    state: &Path,
    env: &Env,
) -> Result<(StateMachine, Reached), RestoreError> {
    let chapters = bucket.chapters(line).await?;
    let mut damage = Vec::new();
    for base in (0..plan::chapters_before(goal, &chapters)?).rev() {
        if !fetch_base(
            bucket,
            &names::base(line, chapters[base]),
            state,
            env,
            &mut damage,
        )
        .await?
        {
            continue;
        }
        let plan = Plan::make(bucket, line, goal, &chapters[base..]).await?;
        let mut options = StateOptions::default();
        if env.threads.is_inline() {
            options.engine.background = BackgroundWork::Awaited;
        }
        let machine = StateMachine::open(state, &options).map_err(anyhow::Error::from)?;
        return Replay::new(machine, &plan, damage)?.run(bucket).await;
    }
    match damage.is_empty() {
        true => Err(anyhow::anyhow!("line {line} has no base before {goal}").into()),
        false => Err(RestoreError::Damaged(damage.join("; "))),
    }
}

/// Returns false, and leaves `state` empty, if the base is missing or damaged.
async fn fetch_base(
    bucket: &Bucket,
    path: &str,
    state: &Path,
    env: &Env,
    damage: &mut Vec<String>,
) -> Result<bool, RestoreError> {
    let Some(base) = bucket.head(path).await? else {
        return Ok(false);
    };
    let (disk, copy) = (env.disk.as_ref(), state.with_extension("base"));
    let file = disk.create(&copy)?;
    for start in (0..base.bytes.div_ceil(RANGE_BYTES)).map(|piece| piece * RANGE_BYTES) {
        let bytes = bucket
            .get_range(path, start..base.bytes.min(start + RANGE_BYTES))
            .await?;
        file.write_all_at(&bytes, start)?;
    }
    drop(file);
    let unpacked = unpack(disk, &copy, true, state, &mut |_| Ok(()));
    disk.remove_file(&copy)?;
    match unpacked {
        Ok(_) => return Ok(true),
        Err(error @ (BackupError::Io(_) | BackupError::NewerFormat { .. })) => {
            return Err(anyhow::Error::from(error).into());
        }
        Err(error) => damage.push(format!("{path}: {error}")),
    }
    disk.remove_dir_all(state)?;
    disk.create_dir_all(state)?;
    Ok(false)
}

/// Rebuilds the state of a new member, for [`make`](super::restore::make).
pub async fn fill(
    bucket: &Bucket,
    line: Line,
    goal: Goal,
    state: &Path,
    env: &Env,
) -> Result<Filled<Reached>, RestoreError> {
    let (machine, reached) = rebuild(bucket, line, goal, state, env).await?;
    machine.store().flush().map_err(anyhow::Error::from)?;
    // The head tells the states apart, whichever base they were built from.
    let mut contents = Sha256::new();
    contents.update(line.to_string().as_bytes());
    contents.update(&machine.store().head().encode());
    // The archive has no notes of idle times, but `history` needs both ends of them.
    let notes = reached.notes.array_windows().flat_map(|[before, point]| {
        let idle = before.unix_ms.max(point.unix_ms.saturating_sub(NOTE_MS));
        [
            (before.revision, before.unix_ms),
            (before.revision, idle),
            (point.revision, point.unix_ms),
        ]
    });
    let notes = notes.map(|(revision, unix_ms)| Note { revision, unix_ms });
    write_times(env.disk.as_ref(), &state.with_file_name("times"), notes)?;
    Ok(Filled {
        contents: contents.finalize(),
        is_checked: false,
        what: reached,
    })
}
