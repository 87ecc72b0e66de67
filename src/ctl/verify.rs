//! `quorate archive verify`: proves that the archive can be restored, by restoring it.

use super::outcome::{Done, Failure};
use super::print::counted;
use super::session::Session;
use crate::archive::{Bucket, CLOCK_SLACK_MS, Goal, Line, names};
use crate::env::{Env, disk};
use crate::mvcc::KeyCensus;
use crate::mvcc::hash::hash_kv::{Abandoned, hash_kv};
use crate::proto::etcdserverpb::{
    HashKvRequest, HashKvResponse, RangeRequest, ResponseHeader, StatusRequest,
};
use crate::start::from_archive::{self, RestoreError};
use anyhow::{Context, anyhow};
use serde_json::json;
use std::time::Duration;
use tokio::time::{Instant, sleep};

/// The exit code for a damaged archive. Every other failure has 1.
const DAMAGED: u8 = 2;
/// How long the archive gets to catch up with the cluster, unless `--command-timeout` says otherwise.
const WAIT: Duration = Duration::from_secs(120);
const POLL: Duration = Duration::from_millis(500);
/// A compaction between two calls makes their answers useless.
const ASKS_MAX: usize = 3;

/// What the running cluster had at an entry.
struct Living {
    applied: u64,
    /// Its newest revision, read after that entry was applied.
    header: ResponseHeader,
    hash: HashKvResponse,
}

pub(super) async fn run(
    bucket: &Bucket,
    line: Option<Line>,
    cluster: Option<&Session>,
    env: &Env,
) -> Result<Done, Failure> {
    let impossible = |error: RestoreError| Failure::error(error.to_string());
    let line = current_line(bucket, line).await.map_err(impossible)?;
    let living = match cluster {
        Some(session) => {
            let limit = session.global.command_timeout.unwrap_or(WAIT);
            let living = ask(session, limit).await.map_err(|failure| Failure {
                code: 1,
                text: format!("cannot compare with the cluster: {}", failure.text),
                ..failure
            })?;
            wait_for(bucket, line, living.applied, limit)
                .await
                .map_err(impossible)?;
            Some(living)
        }
        None => None,
    };
    let outcome = match prove(bucket, line, living.as_ref(), env).await {
        Err(error @ RestoreError::Impossible(_)) => return Err(impossible(error)),
        outcome => outcome.map_err(|damage| damage.to_string()),
    };
    let (Ok(text) | Err(text)) = &outcome;
    let record = json!({"proven": outcome.is_ok(), "compared": living.is_some(), "result": text});
    let path = names::proof(line, env.clock.unix_ms(), outcome.is_ok());
    let saved = bucket.put(&path, format!("{record}\n").into()).await;
    let unsaved = saved
        .err()
        .map(|error| format!("cannot save the outcome in the bucket: {error}"));
    Ok(match outcome {
        Ok(text) => Done {
            failure: unsaved.map(Failure::error),
            ..Done::text(format!("proven: {text}\n"))
        },
        Err(damage) => Done {
            stderr: unsaved.map(|text| text + "\n").unwrap_or_default(),
            ..Done::failed(Failure::new(damage, DAMAGED))
        },
    })
}

/// Proving an earlier line would hide that the cluster's current one cannot be restored.
async fn current_line(bucket: &Bucket, wanted: Option<Line>) -> Result<Line, RestoreError> {
    let line = from_archive::choose_line(bucket, wanted, Goal::Newest).await?;
    let newest = bucket.lines().await?.pop_last();
    if let Some(newest) = newest.filter(|newest| wanted.is_none() && *newest != line)
        && let Some(span) = bucket.span(line).await?
        && span.to.unix_ms < newest.started_ms + CLOCK_SLACK_MS
    {
        return Err(anyhow!("the current line, {newest}, has no complete base yet").into());
    }
    Ok(line)
}

/// Asks the first member that responds, because its answers must fit together.
async fn ask(session: &Session, limit: Duration) -> Result<Living, Failure> {
    let mut failure =
        Failure::error("the cluster keeps compacting, so its hash cannot be compared");
    for endpoint in &session.global.endpoints {
        if let Err(error) = session.client_of(endpoint)?.status(StatusRequest {}).await {
            failure = error.into();
            continue;
        }
        let client = session.client_with_timeout(std::slice::from_ref(endpoint), limit)?;
        for _ in 0..ASKS_MAX {
            let hash = client.hash_kv(HashKvRequest { revision: 0 }).await?;
            let applied = client.status(StatusRequest {}).await?.raft_applied_index;
            // A compaction changes the hash of a revision, and makes this read fail.
            let oldest = RangeRequest {
                key: "\0".into(),
                revision: hash.compact_revision.max(1),
                serializable: true,
                ..RangeRequest::default()
            };
            match client.range(oldest).await {
                Ok(read) => {
                    let header = read.header.unwrap_or_default();
                    return Ok(Living {
                        applied,
                        header,
                        hash,
                    });
                }
                Err(error) => failure = error.into(),
            }
        }
    }
    Err(failure)
}

async fn wait_for(
    bucket: &Bucket,
    line: Line,
    index: u64,
    limit: Duration,
) -> Result<(), RestoreError> {
    let deadline = Instant::now() + limit;
    while Instant::now() < deadline {
        if let Some(&chapter) = bucket.chapters(line).await?.last()
            && !bucket.logs(line, chapter, index).await?.is_empty()
        {
            return Ok(());
        }
        sleep(POLL).await;
    }
    Err(anyhow!("line {line} has not reached the cluster's entry {index} after {limit:?}: is this the cluster that writes it?").into())
}

async fn prove(
    bucket: &Bucket,
    line: Line,
    living: Option<&Living>,
    env: &Env,
) -> Result<String, RestoreError> {
    // The leader can delete old chapters during a listing, so a hole must show twice.
    if from_archive::first_hole(&bucket.survey(line).await?).is_some()
        && let Some(hole) = from_archive::first_hole(&bucket.survey(line).await?)
    {
        return Err(RestoreError::Damaged(hole));
    }
    let dir = disk::private_temporary_dir().context("cannot create a directory in TMPDIR")?;
    let state = dir.path().join("state");
    env.disk.create_dir_all(&state)?;
    let goal = living.map_or(Goal::Newest, |living| Goal::Entry(living.applied));
    let (machine, reached) = from_archive::rebuild(bucket, line, goal, &state, env).await?;
    if !reached.damage.is_empty() {
        return Err(RestoreError::Damaged(reached.damage.join("; ")));
    }
    let store = machine.store();
    // The marks matched, so the archive is true to the cluster that wrote it.
    if let Some(Living { header, hash, .. }) = living
        && (reached.cluster.is_some_and(|id| id != header.cluster_id)
            || !(hash.hash_revision..=header.revision).contains(&store.revision())
            || hash.compact_revision.max(0) != store.compact_revision().max(0))
    {
        return Err(
            anyhow!("the cluster at --endpoints is not the one that writes line {line}").into(),
        );
    }
    let damaged = |error: &dyn std::fmt::Display| {
        RestoreError::Damaged(format!("the restored state cannot be read: {error}"))
    };
    KeyCensus::take(&store, || true).map_err(|error| damaged(&error))?;
    let view = store.view().map_err(|error| damaged(&error))?;
    let revision = living
        .map_or(0, |living| living.hash.hash_revision)
        .min(view.revision());
    // The newest revision can be the compacted one, and then only 0 names it.
    let revision = if revision == view.revision() {
        0
    } else {
        revision
    };
    let hash = hash_kv(&view, revision, &Abandoned::default()).map_err(|error| damaged(&error))?;
    let hash = hash.context("hashing was interrupted")?;
    let compared = match living.map(|living| living.hash.hash) {
        Some(theirs) if theirs != hash.hash => {
            let (revision, own) = (hash.revision, hash.hash);
            let text = format!(
                "HashKV at revision {revision} is {own} after a restore, but {theirs} in the cluster"
            );
            return Err(RestoreError::Damaged(text));
        }
        Some(_) => ", as in the cluster",
        None => "",
    };
    Ok(format!(
        "restored {} of line {line}: {}, {} matched; HashKV at revision {} is {}{compared}",
        reached.point,
        counted(store.keys(), "key"),
        counted(reached.marks, "checkpoint"),
        hash.revision,
        hash.hash
    ))
}
