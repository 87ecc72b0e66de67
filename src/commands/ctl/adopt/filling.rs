//! Fills an empty new cluster with a snapshot of the old one, in batches that go through the new cluster's log.
//!
//! The users come first, so the data is never less protected than in the old cluster. Then an alarm makes the cluster
//! reject reads and writes until the last batch. If `adopt` is interrupted and restarted, the alarm also shows that the
//! import is incomplete. The cluster then skips the rows that it already has.

use super::compare::revision;
use super::context::Run;
use super::fetched::{Fetched, row};
use super::follower_lock::{self, Lock};
use super::interrupts::Interrupts;
use super::side::Side;
use super::users;
use crate::outcome::{Failure, complain};
use crate::session::retry::retry;
use quorate_base::env::Env;
use quorate_client::{Client, ClientError, Reason};
use quorate_etcd_files::bbolt::{self, Database, Rows};
use quorate_etcd_files::contents::Contents;
use quorate_etcd_files::open;
use quorate_etcd_files::row::{BUCKET, place};
use quorate_proto::adoption::{FillRequest, Last, Row};
use quorate_proto::etcdserverpb::alarm_request::AlarmAction;
use quorate_proto::etcdserverpb::{AlarmRequest, AlarmType};
use quorate_store::state_machine::command::FILLED;
use std::time::Duration;
use tokio::time::{Instant, sleep};
use tonic::Code;

/// The target size of one request. A request is larger only if that avoids splitting a revision. The server's default
/// request limit is 1.5 MiB.
const STEP_BYTES: usize = 1 << 20;
/// The longest pause between two attempts to get the lock. The pause is random, so two processes don't keep colliding.
const LOCK_PAUSE_MAX_MS: u64 = 400;
const PROGRESS_INTERVAL: Duration = Duration::from_secs(1);

/// Whether the new cluster is empty or only partly filled.
pub(super) async fn is_needed(old: &Side, new: &Side) -> Result<bool, Failure> {
    let alarms = alarm(&new.client, AlarmAction::Get).await?;
    Ok(alarms || (revision(&new.client).await? <= 1 && revision(&old.client).await? > 1))
}

/// Waits until the lock is free, and takes it. If an interrupted import has left its alarm, that is cleared briefly,
/// because it would make the cluster reject the lock's lease.
pub(super) async fn acquire_lock<'c>(
    new: &'c Side,
    env: &'c Env,
    interrupts: &Interrupts,
) -> Result<Lock<'c>, Failure> {
    let mut is_reported = false;
    loop {
        if follower_lock::is_held(new).await? {
            if !std::mem::replace(&mut is_reported, true) {
                complain("another `adopt` is running: waiting for it to stop");
            }
            follower_lock::ask_for(&new.client).await?;
        } else {
            let attempt = Box::pin(Lock::try_acquire(new, env));
            let lock = match alarm(&new.client, AlarmAction::Get).await? {
                true => without_alarm(&new.client, interrupts, attempt).await?,
                false => attempt.await?,
            };
            if let Some(lock) = lock {
                return Ok(lock);
            }
        }
        let pause_ms = env.randomness.next_u64() % LOCK_PAUSE_MAX_MS;
        sleep(Duration::from_millis(pause_ms)).await;
    }
}

/// Clears the alarm while `work` runs, so that it can grant leases. Raises the alarm again afterward, even after an
/// error or a signal.
async fn without_alarm<T>(
    new: &Client,
    interrupts: &Interrupts,
    work: impl Future<Output = Result<T, Failure>>,
) -> Result<T, Failure> {
    let whole = async {
        alarm(new, AlarmAction::Deactivate).await?;
        let done = work.await;
        let raised = alarm(new, AlarmAction::Activate).await;
        let done = done?;
        raised?;
        Ok(done)
    };
    Box::pin(interrupts.postpone(whole)).await
}

/// Copies the old cluster's current data into the new one. Returns the auth state if the users were copied too.
pub(super) async fn fill(run: Run<'_>) -> Result<Option<users::State>, Failure> {
    let new = run.new;
    let fetched = Fetched::from(run.from, "filling the empty new cluster").await?;
    fetched.verify(&run.from.env).await?;
    let database = open(fetched.file())?;
    let contents = Contents::read(&database)?;
    let all = users::rows(&database)?;
    // Import the users only if the new cluster has none, because an import cannot delete users.
    let is_blank = users::has_no_users_or_roles(&new.client).await?;
    let state = is_blank.then(|| users::State::read(&all.auth));
    let users_and_leases = async {
        if is_blank && contents.auth.is_some() {
            alarm(&new.client, AlarmAction::Activate).await?;
            send(&new.client, last_step(-1, all)).await?;
            users::check_login(&new.client).await?;
        }
        run.leases.compare().await
    };
    if !is_blank {
        users::protect(run).await?;
    }
    without_alarm(&new.client, run.interrupts, users_and_leases).await?;
    let mut steps = Steps::new(&database, contents.compacted)?;
    let mut reported = Instant::now();
    while let Some(step) = steps.next()? {
        send(&new.client, step).await?;
        if reported.elapsed() > PROGRESS_INTERVAL {
            reported = Instant::now();
            complain(&format!("{}% copied", steps.progress() / 10));
        }
    }
    send(&new.client, last_step(contents.compacted, Last::default())).await?;
    Ok(state)
}

/// A step without rows. It imports the users, if there are any, and clears the alarm.
fn last_step(compacted: i64, users: Last) -> FillRequest {
    FillRequest {
        compacted,
        rows: Vec::new(),
        last: Some(users),
    }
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
