//! Rejects commands because of alarms or the quota, and raises alarms.

use super::proposer::Proposer;
use crate::NodeError;
use crate::read::Reads;
use crate::replica::Replica;
use quorate_base::mark::reached;
use quorate_base::types::HexId;
use quorate_store::mvcc::{Alarm, AlarmKind, Quotas, RequestError};
use quorate_store::state_machine::command::{AlarmChange, Command};
use quorate_store::state_machine::verdict::{self, Unread};
use quorate_store::state_machine::{Caller, Refusal, admission, prefix_quota};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use tokio::sync::Mutex;
use tokio::time::{Instant, timeout_at};

enum Objection {
    /// The caller lacks permission, or an alarm is active.
    Refusal(Refusal),
    /// The command would exceed the quota.
    Quota,
}

pub(crate) struct AlarmGuard {
    replica: Arc<Replica>,
    reads: Arc<Reads>,
    proposer: Proposer,
    /// Held while an alarm is being raised.
    raising: Mutex<()>,
    quota_attempts: AtomicU64,
}

impl AlarmGuard {
    pub(super) fn new(reads: Arc<Reads>, proposer: Proposer) -> Self {
        Self {
            replica: reads.replica.clone(),
            reads,
            proposer,
            raising: Mutex::default(),
            quota_attempts: AtomicU64::new(0),
        }
    }

    /// Checks a command against the caller's permissions, the alarms and the quota. A new permission, a cleared alarm
    /// or freed space counts as soon as any member has acknowledged it, so this member catches up before it rejects the
    /// command. Exceeding the quota raises the NOSPACE alarm. Permissions are checked first, so an unauthorized caller
    /// cannot trigger that alarm.
    pub(super) async fn refused(
        &self,
        caller: &Caller,
        command: &Command,
        deadline: Instant,
    ) -> Result<Option<Refusal>, NodeError> {
        if self.objection(caller, command).is_none() && !self.may_exceed_prefix_quota(command) {
            return Ok(None);
        }
        // Boxed, because this path is rare and would otherwise enlarge the future of every write.
        Box::pin(self.reconsider(caller, command, deadline)).await
    }

    async fn reconsider(
        &self,
        caller: &Caller,
        command: &Command,
        deadline: Instant,
    ) -> Result<Option<Refusal>, NodeError> {
        self.reads.barrier(deadline).await?;
        let objection = self.objection(caller, command);
        // Check the prefix quota first. A write that exceeds it is simply refused, and must not raise an alarm that
        // stops all writes.
        if !matches!(objection, Some(Objection::Refusal(_)))
            && self.may_exceed_prefix_quota(command)
        {
            let command = command.clone();
            let refused = self.reads.read(caller, deadline, move |view, _| {
                Ok(prefix_quota::refused(view, &command)?)
            });
            if let Some(refusal) = refused.await? {
                return Ok(Some(refusal));
            }
        }
        Ok(match objection {
            None => None,
            Some(Objection::Refusal(refusal)) => Some(refusal),
            Some(Objection::Quota) => {
                self.quota_attempts.fetch_add(1, Ordering::Relaxed);
                let raised = self.raise(self.own_no_space(), "storage quota exceeded", deadline);
                let raised = raised.await;
                self.quota_attempts.fetch_add(1, Ordering::Relaxed);
                if let Err(error) = raised {
                    // The command is still refused. The next one tries again.
                    tracing::warn!(%error, "cannot raise NOSPACE alarm");
                }
                Some(Refusal::NoSpace)
            }
        })
    }

    fn may_exceed_prefix_quota(&self, command: &Command) -> bool {
        (self.replica).with_quotas(|it| !it.is_empty() && prefix_quota::may_exceed(it, command))
    }

    /// Checks permissions, alarms and the quota against the local state, without catching up. Queued commands count
    /// towards the quota, unless the quotas of prefixes may still reject them.
    fn objection(&self, caller: &Caller, command: &Command) -> Option<Objection> {
        if self.replica.is_auth_enabled()
            && let Err(RequestError::Refused(refusal)) =
                verdict::judge(&self.replica.auth(), &Unread, caller, command)
        {
            return Some(Objection::Refusal(refusal));
        }
        if let Some(refusal) = admission::refused(&self.replica.alarms(), command) {
            return Some(Objection::Refusal(refusal));
        }
        let quota = self.replica.quota_bytes?;
        let cost = admission::cost(command);
        let waiting = self.proposer.queued_bytes() as u64;
        let in_use = || self.replica.store().bytes_in_use();
        let exceeds = |waiting: u64| in_use() + waiting + cost >= quota;
        (cost > 0 && exceeds(waiting) && (self.replica.with_quotas(Quotas::is_empty) || exceeds(0)))
            .then_some(Objection::Quota)
    }

    /// This member's NOSPACE alarm. Both a full quota and a full disk raise it.
    pub(crate) fn own_no_space(&self) -> Alarm {
        Alarm {
            kind: AlarmKind::NoSpace,
            member: self.replica.identity.member_id,
        }
    }

    /// A counter that increases whenever an attempt to raise the quota's NOSPACE alarm starts or ends.
    pub(crate) fn quota_attempts(&self) -> u64 {
        self.quota_attempts.load(Ordering::Relaxed)
    }

    /// Clears this member's NOSPACE alarm, even if its own state is too old to show it.
    pub(crate) async fn clear_no_space(
        &self,
        why: &'static str,
        deadline: Instant,
    ) -> Result<(), NodeError> {
        let alarm = self.own_no_space();
        let command = Command::Alarm(AlarmChange { alarm, on: false });
        let reply = self
            .proposer
            .propose(Caller::Member, command, deadline)
            .await?;
        reply.result?;
        let name = self.replica.consensus.name_of(alarm.member);
        reached("nospace-alarm-cleared");
        tracing::info!(member = %HexId(alarm.member), name, why, "alarm NOSPACE cleared");
        Ok(())
    }

    /// Raises an alarm unless it is already active. Concurrent callers wait for the first.
    pub(crate) async fn raise(
        &self,
        alarm: Alarm,
        why: &'static str,
        deadline: Instant,
    ) -> Result<(), NodeError> {
        let _turn = timeout_at(deadline, self.raising.lock()).await?;
        if self.replica.alarms().contains(alarm) {
            return Ok(());
        }
        let command = Command::Alarm(AlarmChange { alarm, on: true });
        self.proposer
            .propose(Caller::Member, command, deadline)
            .await?;
        let name = self.replica.consensus.name_of(alarm.member);
        tracing::warn!(member = %HexId(alarm.member), name, why, "alarm {} raised", alarm.kind.name());
        Ok(())
    }
}
