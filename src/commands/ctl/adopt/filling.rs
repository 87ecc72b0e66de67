//! Fills an empty new cluster with a snapshot of the old one, in batches that go through the new cluster's log.
//!
//! An alarm makes the cluster reject reads and writes from before the download until the last batch, and nothing else
//! clears it. The users come before the data, so the data is never less protected than in the old cluster.
//!
//! The alarm also rejects `LeaseGrant`. So the snapshot's leases are imported too, and an import that was interrupted
//! is finished before the lock is taken. That is safe even if two processes do it at once: the cluster skips the rows that
//! it already has, and only the holder of the lock raises the alarm.
//!
//! Skipping rows is only right if they came from the same cluster. So an import compares hashes before it adds to an earlier
//! one, or else before its last batch.

use super::compare::revision;
use super::context::Clusters;
use super::fetched::{Fetched, row};
use super::follower_lock::{self, Lock};
use super::leases::is_reserved;
use super::users;
use crate::outcome::{Failure, complain};
use crate::past::is_unimplemented;
use crate::session::retry::retry;
use quorate_client::{Client, ClientError, Reason};
use quorate_etcd_files::bbolt::{self, Database, Rows};
use quorate_etcd_files::contents::Contents;
use quorate_etcd_files::open;
use quorate_etcd_files::row::{BUCKET, place};
use quorate_proto::adoption::{FillRequest, FillResponse, Hash, Last, Lease, Row};
use quorate_proto::etcdserverpb::alarm_request::AlarmAction;
use quorate_proto::etcdserverpb::{AlarmRequest, AlarmType, HashKvRequest};
use quorate_store::state_machine::command::FILLED;
use std::time::Duration;
use tokio::time::{Instant, sleep};

/// The target size of one request. A request is larger only if that avoids splitting a revision. The server's default
/// request limit is 1.5 MiB.
const STEP_BYTES: usize = 1 << 20;
/// The number of leases in one request.
const STEP_LEASES: usize = 10_000;
/// The longest pause between two attempts to get the lock. The pause is random, so two processes don't keep colliding.
const LOCK_PAUSE_MAX_MS: u64 = 400;
const PROGRESS_INTERVAL: Duration = Duration::from_secs(1);
const OTHER_DATA: &str = "the new cluster holds part of another cluster's data: check --from, or start over with an empty cluster";
const COMPACTED_SINCE: &str = "the new cluster holds part of an older snapshot, and the old cluster has compacted since then, \
                               unless --from names the wrong cluster: stop all new members, remove their data \
                               directories, restart them, and run this again";

/// Waits until the lock is free, and takes it. If an import was interrupted, this finishes it first.
pub(super) async fn acquire_lock(clusters: Clusters<'_>) -> Result<Lock<'_>, Failure> {
    let (new, env) = (clusters.new, &clusters.to.env);
    let mut is_reported = false;
    loop {
        if follower_lock::is_held(new).await? {
            if !std::mem::replace(&mut is_reported, true) {
                complain("another `adopt` is running: waiting for it to stop");
            }
            follower_lock::ask_for(&new.client).await?;
        } else if is_filling(&new.client).await? {
            if revision(&clusters.old.client).await? < revision(&new.client).await? {
                return Err(Failure::error(OTHER_DATA));
            }
            Box::pin(import(clusters, "resuming the first copy")).await?;
        } else if let Some(lock) = Box::pin(Lock::try_acquire(new, env)).await? {
            return Ok(lock);
        }
        let pause_ms = env.randomness.next_u64() % LOCK_PAUSE_MAX_MS;
        sleep(Duration::from_millis(pause_ms)).await;
    }
}

/// Copies the old cluster's current data into the new one, if that is empty. The caller holds the lock. Returns the auth
/// state if the users were copied too.
pub(super) async fn fill_if_empty(clusters: Clusters<'_>) -> Result<Option<users::State>, Failure> {
    let (old, new) = (&clusters.old.client, &clusters.new.client);
    if revision(new).await? > 1 || revision(old).await? <= 1 {
        return Ok(None);
    }
    // Without the alarm, Quorate rejects this step. It only keeps the alarm away from an etcd.
    if let Err(error) = new.fill(FillRequest::default()).await
        && is_unimplemented(&error)
    {
        return Err(Failure::error(
            "the new cluster is empty and runs etcd, which cannot import data while running. \
             Save a snapshot of the old cluster (`snapshot save`), restore it on each new member \
             (`etcdutl snapshot restore`), start the new cluster, and run this again",
        ));
    }
    alarm(new, AlarmAction::Activate).await?;
    if revision(new).await? > 1 {
        alarm(new, AlarmAction::Deactivate).await?;
        return Err(Failure::error(
            "a client has just written to the new cluster: stop it, and start over with an empty cluster",
        ));
    }
    import(clusters, "filling the empty new cluster").await
}

/// Imports a snapshot while the alarm is active, and clears the alarm.
async fn import(clusters: Clusters<'_>, why: &str) -> Result<Option<users::State>, Failure> {
    let new = &clusters.new.client;
    let fetched = Fetched::from(clusters.from, why).await?;
    fetched.verify(&clusters.from.env).await?;
    let database = open(fetched.file())?;
    let contents = Contents::read(&database)?;
    let compare = async |has_all| {
        Box::pin(compare_copy(
            clusters,
            &fetched,
            contents.compacted,
            has_all,
        ))
        .await
    };
    let before = compare(false).await?;
    if before == Copied::ByAnother {
        return Ok(None);
    }
    // Users that the new cluster already has stay until the cutover, unless the data would be unprotected.
    let state = match users::has_no_users_or_roles(new).await? {
        true => Some(users::copy(clusters, &database, users::State::default()).await?),
        false => users::protect(clusters).await.map(|()| None)?,
    };
    let mut steps = Steps::new(&database, contents.compacted)?;
    let mut reported = Instant::now();
    while let Some(step) = steps.next()? {
        if send(new, step).await?.is_none() {
            return Ok(None);
        }
        if reported.elapsed() > PROGRESS_INTERVAL {
            reported = Instant::now();
            complain(&format!("{}% copied", steps.progress() / 10));
        }
    }
    if before == Copied::Unknown {
        match compare(true).await? {
            Copied::Same => {}
            Copied::Unknown => return Err(Failure::error(COMPACTED_SINCE)),
            Copied::ByAnother => return Ok(None),
        }
    }
    let Some(missing) = send_leases(clusters, &contents).await? else {
        return Ok(None);
    };
    let last = FillRequest {
        compacted: contents.compacted,
        last: Some(Last::default()),
        ..FillRequest::default()
    };
    send(new, last).await?;
    clusters.leases.grant_all(&missing).await?;
    Ok(state)
}

/// Imports the snapshot's leases, because a key whose lease is missing would never expire. They come last, because they
/// start to run out. Returns those that an older cluster has ignored, or `None` if the import has already ended.
async fn send_leases(
    clusters: Clusters<'_>,
    contents: &Contents,
) -> Result<Option<Vec<Lease>>, Failure> {
    let of_clients = contents.leases.iter().filter(|it| !is_reserved(it.id));
    let all = Vec::from_iter(of_clients.map(|it| Lease {
        id: it.id,
        ttl: it.ttl,
    }));
    let mut ignored = Vec::new();
    for leases in all.chunks(STEP_LEASES) {
        let step = FillRequest {
            compacted: -1,
            leases: leases.to_vec(),
            ..FillRequest::default()
        };
        let Some(answer) = send(&clusters.new.client, step).await? else {
            return Ok(None);
        };
        match answer.takes_leases {
            true => clusters.leases.hold_all(leases),
            false => ignored.extend_from_slice(leases),
        }
    }
    Ok(Some(ignored))
}

/// How the rows that the new cluster has so far relate to a snapshot.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Copied {
    Same,
    /// The hashes aren't comparable until more rows have arrived.
    Unknown,
    /// Another `adopt` has finished the import, or has a newer snapshot.
    ByAnother,
}

/// Fails if the new cluster's rows aren't the snapshot's. `compacted` is the snapshot's compacted revision. `has_all` means
/// that all of its rows have been sent.
async fn compare_copy(
    clusters: Clusters<'_>,
    fetched: &Fetched,
    compacted: i64,
    has_all: bool,
) -> Result<Copied, Failure> {
    let new = &clusters.new.scanner;
    let request = FillRequest {
        compacted: -1,
        with_hash: true,
        ..FillRequest::default()
    };
    let copy = match retry(|| new.fill(request.clone())).await {
        Ok(FillResponse {
            hash: Some(hash), ..
        }) => hash,
        Ok(_) => {
            let answer = retry(|| new.hash_kv(HashKvRequest { revision: 0 })).await?;
            Hash {
                hash: answer.hash,
                revision: answer.hash_revision,
                compacted: answer.compact_revision,
            }
        }
        Err(error) if error.reason() == Reason::OtherHistory => return Ok(Copied::ByAnother),
        Err(error) => return Err(error.into()),
    };
    if copy.revision == 1 {
        return Ok(Copied::Same);
    }
    // The revision stands still while the keys from before the compaction arrive, so it doesn't show how many have.
    let is_settling = copy.revision == compacted - 1 && !has_all;
    if is_settling || copy.compacted.max(1) < compacted - 1 {
        return Ok(Copied::Unknown);
    }
    match fetched.begins_with(copy, &clusters.from.env).await? {
        Some(true) => Ok(Copied::Same),
        Some(false) => Err(Failure::error(OTHER_DATA)),
        None => Ok(Copied::ByAnother),
    }
}

/// Sends one batch of rows, and retries until a member responds. Sending a batch twice is safe. Returns `None` if the
/// import has already ended, through another `adopt` or an attempt whose response was lost.
async fn send(new: &Client, step: FillRequest) -> Result<Option<FillResponse>, Failure> {
    let error = match retry(|| new.fill(step.clone())).await {
        Ok(answer) => return Ok(Some(answer)),
        Err(error) => error,
    };
    Err(match error.reason() {
        Reason::OtherHistory if !is_filling(new).await? => return Ok(None),
        Reason::OtherHistory => Failure::error(COMPACTED_SINCE),
        Reason::RequestTooLarge => Failure::error(
            "a revision in the old cluster exceeds the new cluster's request size limit: restart \
             the new cluster with a higher --max-request-bytes",
        ),
        _ => error.into(),
    })
}

async fn is_filling(cluster: &Client) -> Result<bool, ClientError> {
    alarm(cluster, AlarmAction::Get).await
}

/// Gets, raises or clears the alarm that blocks clients during the import. Returns whether the response lists that
/// alarm.
async fn alarm(new: &Client, action: AlarmAction) -> Result<bool, ClientError> {
    let request = AlarmRequest {
        action: action.into(),
        member_id: FILLED.member,
        alarm: AlarmType::Corrupt.into(),
    };
    let answer = retry(|| new.alarm(request)).await?;
    let mut alarms = answer.alarms.iter();
    Ok(alarms.any(|alarm| alarm.member_id == FILLED.member))
}

/// Splits a snapshot's rows into requests, without splitting a revision.
struct Steps<'d> {
    rows: Option<Rows<'d>>,
    compacted: i64,
    /// The next row and its revision, read ahead.
    next: Option<(i64, Row)>,
}

impl<'d> Steps<'d> {
    fn new(database: &'d Database<'_>, compacted: i64) -> Result<Self, bbolt::Error> {
        let mut steps = Self {
            rows: database.bucket(BUCKET)?,
            compacted,
            next: None,
        };
        steps.next = steps.read()?;
        Ok(steps)
    }

    fn read(&mut self) -> Result<Option<(i64, Row)>, bbolt::Error> {
        let Some(rows) = &mut self.rows else {
            return Ok(None);
        };
        if !rows.advance()? {
            return Ok(None);
        }
        let ((revision, _), _) = place(rows)?;
        Ok(Some((revision, row(rows))))
    }

    fn next(&mut self) -> Result<Option<FillRequest>, bbolt::Error> {
        let (mut rows, mut bytes, mut last) = (Vec::new(), 0, None);
        while let Some((revision, row)) = self.next.take() {
            let length = row.key.len() + row.value.len();
            if bytes + length > STEP_BYTES && last.is_some_and(|last| last != revision) {
                self.next = Some((revision, row));
                break;
            }
            (bytes, last) = (bytes + length, Some(revision));
            rows.push(row);
            self.next = self.read()?;
        }
        Ok((!rows.is_empty()).then_some(FillRequest {
            compacted: self.compacted,
            rows,
            ..FillRequest::default()
        }))
    }

    /// The progress in thousandths.
    fn progress(&self) -> u64 {
        self.rows.as_ref().map_or(1000, Rows::progress)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_base::env::Disk;
    use quorate_base::env::disk_real::RealDisk;
    use std::path::Path;

    #[test]
    fn steps_never_split_a_revision() {
        let sample = Path::new(env!("CARGO_MANIFEST_DIR"))
            .join("../../../tests/data/etcd-files/large.snapshot");
        let file = RealDisk.open_to_read(&sample).unwrap();
        let database = open(file.as_ref()).unwrap();
        let mut steps = Steps::new(&database, -1).unwrap();
        let (mut count, mut last) = (0, 0);
        while let Some(step) = steps.next().unwrap() {
            let revision = |row: &Row| i64::from_be_bytes(*row.key.first_chunk().unwrap());
            assert!(step.rows.first().map(revision) > Some(last));
            last = step.rows.last().map_or(0, revision);
            count += step.rows.len();
        }
        let mut rows = database.bucket(BUCKET).unwrap().unwrap();
        let mut there = 0;
        while rows.advance().unwrap() {
            there += 1;
        }
        assert_eq!(count, there);
    }
}
