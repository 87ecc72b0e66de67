//! Fills an empty new cluster with a snapshot of the old one, in batches that go through the new cluster's log.
//!
//! Meanwhile an alarm rejects other clients. If `adopt` is interrupted and restarted, the alarm also shows that the
//! import is incomplete. The cluster then skips the rows that it already has.

use super::compare::revision;
use super::fetched::{Fetched, row};
use super::leases::Leases;
use super::side::Side;
use super::{follower_lock, users};
use crate::outcome::{Failure, complain};
use crate::session::Session;
use crate::session::retry::{PAUSE, retry};
use quorate_client::{Client, ClientError, Reason};
use quorate_proto::adoption::{FillRequest, Row};
use quorate_proto::etcdserverpb::alarm_request::AlarmAction;
use quorate_proto::etcdserverpb::{AlarmRequest, AlarmType};
use quorate_store::backup::etcd::contents::Contents;
use quorate_store::backup::etcd::row::{BUCKET, place};
use quorate_store::backup::etcd::{open, sum};
use quorate_store::bbolt::{self, Database, Rows};
use quorate_store::state_machine::command::FILLED;
use std::time::Duration;
use tokio::time::{Instant, sleep};
use tonic::Code;

/// The target size of one request. A request is larger only if that avoids splitting a revision. The server's default
/// request limit is 1.5 MiB.
const STEP_BYTES: usize = 1 << 20;
const PROGRESS_INTERVAL: Duration = Duration::from_secs(1);

/// Whether the new cluster is empty or only partly filled.
pub(super) async fn is_needed(old: &Side, new: &Side) -> Result<bool, Failure> {
    let alarms = alarm(&new.client, AlarmAction::Get).await?;
    Ok(alarms || (revision(&new.client).await? <= 1 && revision(&old.client).await? > 1))
}

/// Like [`follower_lock::acquire`], but also works on a partly filled cluster. Such a cluster has an alarm that rejects
/// new leases, and the lock is a lease.
pub(super) async fn acquire_lock(new: &Client) -> Result<(), Failure> {
    while alarm(new, AlarmAction::Get).await? {
        if follower_lock::is_held(new).await? {
            // Another `adopt` is filling the cluster, so its alarm must stay raised.
            sleep(PAUSE).await;
            continue;
        }
        alarm(new, AlarmAction::Deactivate).await?;
        let acquired = follower_lock::acquire(new).await;
        alarm(new, AlarmAction::Activate).await?;
        return acquired;
    }
    follower_lock::acquire(new).await
}

/// Copies the old cluster's current data into the new one. Returns the auth state of that copy.
pub(super) async fn fill(
    from: &Session,
    new: &Side,
    leases: &Leases<'_>,
) -> Result<users::State, Failure> {
    let fetched = Fetched::from(from, "filling the empty new cluster").await?;
    let file = fetched.open()?;
    let database = open(file.as_ref())?;
    sum(file.as_ref(), &database, true)?;
    let contents = Contents::read(&database)?;
    // Clear the alarm while the leases are copied, because it also rejects lease grants.
    alarm(&new.client, AlarmAction::Deactivate).await?;
    leases.compare().await?;
    alarm(&new.client, AlarmAction::Activate).await?;
    let mut steps = Steps::new(&database, contents.compacted)?;
    let mut reported = Instant::now();
    while let Some(step) = steps.next()? {
        send(&new.client, step).await?;
        if reported.elapsed() > PROGRESS_INTERVAL {
            reported = Instant::now();
            complain(&format!("{}% copied", steps.progress() / 10));
        }
    }
    let all = users::rows(&database)?;
    let state = users::State::read(&all.auth);
    let last = FillRequest {
        compacted: contents.compacted,
        rows: Vec::new(),
        // From here on, the new cluster authenticates callers against these users.
        last: Some(all),
    };
    send(&new.client, last).await?;
    Ok(state)
}

/// Sends one batch of rows, and retries until a member responds. Sending a batch twice is safe.
async fn send(new: &Client, step: FillRequest) -> Result<(), Failure> {
    let sent = retry(|| new.fill(step.clone())).await;
    sent.map(drop).map_err(|error| match &error {
        ClientError::Status(status) if status.code() == Code::Unimplemented => Failure::error(
            "the new cluster is empty and runs etcd, which cannot import data while running. \
             Save a snapshot of the old cluster (`snapshot save`), restore it on each new member \
             (`etcdutl snapshot restore`), start the new cluster, and run this again",
        ),
        _ if error.reason() == Reason::OtherHistory => Failure::error(
            "the new cluster holds part of an older snapshot, and the old cluster has compacted \
             since then: stop all new members, remove their data directories, restart them, and \
             run this again",
        ),
        _ if error.reason() == Reason::RequestTooLarge => Failure::error(
            "a revision in the old cluster exceeds the new cluster's request size limit: restart \
             the new cluster with a higher --max-request-bytes",
        ),
        _ => error.into(),
    })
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
            last: None,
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
            .join("../../tests/data/etcd-files/large.snapshot");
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
