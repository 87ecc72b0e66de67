//! Plays the operator, who disarms the NOSPACE alarm once the disks have space again, and CORRUPT after a divergence.
//!
//! The current Quorate clears a NOSPACE alarm that it raised for its own disk, but released versions and etcd don't. A
//! member that hasn't rechecked its disk may raise the alarm again, so this task keeps polling for a while.

use crate::cluster::local::CLUSTER_TIMEOUT;
use crate::member_client::MemberClient;
use crate::workload::client::Members;
use anyhow::{Result, ensure};
use lab_judges::schedule::fault::DiskFault;
use lab_judges::workload::DEADLINE;
use quorate_proto::etcdserverpb::alarm_request::AlarmAction;
use quorate_proto::etcdserverpb::{AlarmMember, AlarmRequest, AlarmType};
use std::collections::BTreeMap;
use std::time::Duration;
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep};
use tonic::Status;

/// The polling interval.
const PAUSE: Duration = Duration::from_millis(100);
/// Stop polling after this long without an alarm. Members check their disks four times a second, so any new alarm would
/// have been raised by then.
const QUIET: Duration = Duration::from_millis(1500);

#[derive(Debug)]
pub struct Operator {
    members: Members,
    /// Whether there was a cause for an alarm at the last update.
    has_cause: bool,
    kind: AlarmType,
    task: Option<JoinHandle<Result<()>>>,
}

impl Operator {
    pub fn new(members: &Members) -> Self {
        Self {
            members: members.clone(),
            has_cause: false,
            kind: AlarmType::Nospace,
            task: None,
        }
    }

    /// Takes the current faults, and starts disarming the alarm once its cause is gone.
    pub fn update(&mut self, disks: &BTreeMap<usize, DiskFault>, has_diverged: bool) {
        // If only a minority of the disks is nearly full, don't disarm the alarm. The cluster must clear it without
        // help.
        let low = disks
            .values()
            .filter(|it| matches!(it, DiskFault::NearlyFull { .. }));
        let full = disks
            .values()
            .any(|disk_fault| *disk_fault == DiskFault::Full)
            || low.count() > self.members.all().len() / 2;
        let has_cause = full || has_diverged;
        if has_cause {
            self.kind = if full {
                AlarmType::Nospace
            } else {
                AlarmType::Corrupt
            };
        }
        if has_cause != self.has_cause {
            self.has_cause = has_cause;
            if let Some(task) = self.task.take() {
                task.abort();
            }
            if !has_cause {
                self.task = Some(tokio::spawn(disarm(self.members.clone(), self.kind)));
            }
        }
    }

    /// Whether it is still disarming.
    pub fn is_busy(&self) -> bool {
        self.task.as_ref().is_some_and(|task| !task.is_finished())
    }

    /// Returns the error of the last operation, if it has finished and failed.
    pub async fn outcome(&mut self) -> Result<()> {
        match self.task.take_if(|task| task.is_finished()) {
            Some(task) => task.await?,
            None => Ok(()),
        }
    }
}

/// Disarms the alarm until no member raises it any more.
pub(super) async fn disarm(members: Members, kind: AlarmType) -> Result<()> {
    let begun = Instant::now();
    let mut quiet_since = begun;
    let mut last = String::new();
    for turn in 0_usize.. {
        ensure!(
            begun.elapsed() < CLUSTER_TIMEOUT,
            "{} is still raised {CLUSTER_TIMEOUT:?} after its cause has gone: {last}",
            kind.as_str_name()
        );
        let all = members.all();
        if let Some((_, url)) = all.get(turn % all.len().max(1)) {
            match disarm_by(&mut MemberClient::open(url, DEADLINE)?, kind).await {
                // Disarming CORRUPT once is enough, because a repaired member won't raise it again.
                Ok(_) if kind == AlarmType::Corrupt => break,
                Ok(0) => {}
                Ok(_) => quiet_since = Instant::now(),
                // A failed poll doesn't show that the alarm is gone.
                Err(status) => {
                    quiet_since = Instant::now();
                    last = status.to_string();
                }
            }
        }
        if quiet_since.elapsed() >= QUIET {
            break;
        }
        sleep(PAUSE).await;
    }
    Ok(())
}

/// Disarms all alarms through one member, like `etcdctl alarm disarm`. Returns how many there were.
async fn disarm_by(member_client: &mut MemberClient, kind: AlarmType) -> Result<usize, Status> {
    let mut ask = async |action: AlarmAction, alarm: AlarmMember| {
        let request = AlarmRequest {
            action: action.into(),
            member_id: alarm.member_id,
            alarm: alarm.alarm,
        };
        let answer = member_client.maintenance.alarm(request).await?;
        Ok::<_, Status>(answer.into_inner().alarms)
    };
    let all = AlarmMember {
        alarm: kind.into(),
        ..AlarmMember::default()
    };
    let raised = ask(AlarmAction::Get, all).await?;
    let count = raised.len();
    for alarm in raised {
        ask(AlarmAction::Deactivate, alarm).await?;
    }
    Ok(count)
}
