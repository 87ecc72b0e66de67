//! A new cluster that is empty gets all that the old one has: from a snapshot, step by step through its own log.
//!
//! Meanwhile an alarm closes it for everybody else. It also tells who starts the command again, after it was interrupted, that
//! the cluster is on its way: what is there already is passed over.

use super::compare::revision;
use super::fetched::{Fetched, row};
use super::leases::Leases;
use super::side::Side;
use super::{follower_lock, users};
use crate::backup::etcd::contents::Contents;
use crate::backup::etcd::row::{BUCKET, place};
use crate::backup::etcd::{open, sum};
use crate::bbolt::{self, Database, Rows};
use crate::client::{Client, ClientError};
use crate::ctl::outcome::{Failure, complain};
use crate::ctl::session::Session;
use crate::ctl::session::retry::{PAUSE, retry};
use crate::proto::adoption::{FillRequest, Row};
use crate::proto::etcdserverpb::alarm_request::AlarmAction;
use crate::proto::etcdserverpb::{AlarmRequest, AlarmType};
use crate::state_machine::command::FILLED;
use std::time::Duration;
use tokio::time::{Instant, sleep};
use tonic::Code;

/// Sent at once, if the revision does not go on. A request may have 1.5 MiB if nobody changed that.
const STEP_BYTES: usize = 1 << 20;
const PROGRESS_INTERVAL: Duration = Duration::from_secs(1);

/// Whether the new cluster holds nothing, or was not filled to the end.
pub(super) async fn is_needed(old: &Side, new: &Side) -> Result<bool, Failure> {
    let alarms = alarm(&new.client, AlarmAction::Get).await?;
    Ok(alarms || (revision(&new.client).await? <= 1 && revision(&old.client).await? > 1))
}

/// [`follower_lock::acquire`] for a cluster that may be half filled, whose alarm rejects new leases.
pub(super) async fn acquire_lock(new: &Client) -> Result<(), Failure> {
    while alarm(new, AlarmAction::Get).await? {
        if follower_lock::is_held(new).await? {
            // Another `adopt` is filling it and needs the alarm.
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

/// Has the new cluster get all that the old one has now. Answers which users those are.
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
    // The alarm refuses new leases as well.
    alarm(&new.client, AlarmAction::Deactivate).await?;
    leases.compare().await?;
    alarm(&new.client, AlarmAction::Activate).await?;
    let mut steps = Steps::new(&database, contents.compacted)?;
    let mut told = Instant::now();
    while let Some(step) = steps.next()? {
        send(&new.client, step).await?;
        if told.elapsed() > PROGRESS_INTERVAL {
            told = Instant::now();
            complain(&format!("{}% copied", steps.progress() / 10));
        }
    }
    let all = users::rows(&database)?;
    let state = users::State::read(&all.auth);
    let last = FillRequest {
        compacted: contents.compacted,
        rows: Vec::new(),
        // Whoever is not named by one of them is refused from here on.
        last: Some(all),
    };
    send(&new.client, last).await?;
    Ok(state)
}

/// Asks until somebody answers: a step may come twice.
async fn send(new: &Client, step: FillRequest) -> Result<(), Failure> {
    let sent = retry(|| new.fill(step.clone())).await;
    sent.map(drop).map_err(|error| match &error {
        ClientError::Status(status) if status.code() == Code::Unimplemented => Failure::error(
            "the new cluster is empty and runs etcd, which cannot import data while running. \
             Save a snapshot of the old cluster (`snapshot save`), restore it on each new member \
             (`etcdutl snapshot restore`), start the new cluster, and run this again",
        ),
        _ if error.to_string().contains("something else than the beginning") => Failure::error(
            "the new cluster holds part of an older snapshot, and the old cluster has compacted \
             since then: stop all new members, remove their data directories, restart them, and \
             run this again",
        ),
        _ if error.to_string().contains("request is too large") => Failure::error(
            "a revision in the old cluster exceeds the new cluster's request size limit: restart \
             the new cluster with a higher --max-request-bytes",
        ),
        _ => error.into(),
    })
}

/// The alarm that closes a cluster while it is filled: whether it is on.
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

/// The rows of a snapshot, as many at a time as go into a request. A revision stays whole.
struct Steps<'d> {
    rows: Option<Rows<'d>>,
    compacted: i64,
    /// Already read.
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

    /// Of a thousand.
    fn progress(&self) -> u64 {
        self.rows.as_ref().map_or(1000, Rows::progress)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::env::Disk;
    use crate::env::disk_real::RealDisk;
    use std::path::Path;

    #[test]
    fn a_step_ends_between_two_revisions() {
        let sample =
            Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/data/etcd-files/large.snapshot");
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
