//! Alarms and the quota: which commands they refuse, and how an alarm is raised.

use crate::mvcc::{Alarm, AlarmKind, Alarms, DowngradeTarget, RequestError};
use crate::node::{Node, NodeError};
use crate::state_machine::command::{AlarmChange, Command};
use crate::state_machine::verdict::{self, Unread};
use crate::state_machine::{Caller, Refusal, admission};
use crate::types::HexId;
use tokio::time::{Instant, timeout_at};

/// What speaks against a command.
enum Objection {
    /// The caller has no right to it, or an alarm is on.
    Refusal(Refusal),
    /// It would not fit into the quota.
    Quota,
}

/// As etcd writes an alarm into `Status.errors`: protobuf's text, without what is zero.
pub(in crate::node) fn alarm_text(alarm: Alarm) -> String {
    let member = match alarm.member {
        0 => String::new(),
        member => format!("memberID:{member} "),
    };
    format!("{member}alarm:{} ", alarm.kind.name())
}

impl Node {
    /// The alarms that are on, as far as this member has applied the log.
    pub fn alarms(&self) -> Alarms {
        self.store().alarms()
    }

    /// The version that the cluster is to be taken down to, if it is.
    pub fn downgrade_target(&self) -> DowngradeTarget {
        self.store().downgrade_target()
    }

    /// Bytes that count towards the quota: the same on every member.
    pub fn bytes_in_use(&self) -> u64 {
        self.store().bytes_in_use()
    }

    /// Bytes at which this member refuses to add any; `None` is no quota.
    pub fn quota_bytes(&self) -> Option<u64> {
        self.inner.quota_bytes
    }

    /// Whether a command is refused: for want of a right, by an alarm, or by the quota. A right that was given elsewhere,
    /// an alarm that was cleared, or room that was made, counts from the moment it was acknowledged: so a command is
    /// refused only if there is still an objection once this member has caught up. A full quota raises the alarm, and
    /// nobody gets so far who has no right to the command.
    pub(super) async fn refused(
        &self,
        caller: &Caller,
        command: &Command,
        deadline: Instant,
    ) -> Result<Option<Refusal>, NodeError> {
        if self.objection(caller, command).is_none() {
            return Ok(None);
        }
        // Boxed, because this is rare and the task of every write would have room for it.
        Box::pin(self.read_barrier(deadline)).await?;
        Ok(match self.objection(caller, command) {
            None => None,
            Some(Objection::Refusal(refusal)) => Some(refusal),
            Some(Objection::Quota) => {
                let raised = self.raise_no_space("storage quota exceeded", deadline);
                if let Err(error) = Box::pin(raised).await {
                    // Refused all the same; the next command tries again.
                    tracing::warn!(%error, "cannot raise NOSPACE alarm");
                }
                Some(Refusal::NoSpace)
            }
        })
    }

    /// What speaks against a command as far as this member knows: an alarm that is on, or that it
    /// would not fit into the quota with what waits before it.
    fn objection(&self, caller: &Caller, command: &Command) -> Option<Objection> {
        if self.is_guarded()
            && let Err(RequestError::Refused(refusal)) =
                verdict::judge(&self.rights(), &Unread, caller, command)
        {
            return Some(Objection::Refusal(refusal));
        }
        if let Some(refusal) = admission::refused(&self.alarms(), command) {
            return Some(Objection::Refusal(refusal));
        }
        let quota = self.inner.quota_bytes?;
        let cost = admission::cost(command);
        let waiting = self.inner.proposer.queued_bytes() as u64;
        (cost > 0 && self.bytes_in_use() + waiting + cost >= quota).then_some(Objection::Quota)
    }

    /// Raises NOSPACE for this member.
    pub(in crate::node) async fn raise_no_space(
        &self,
        why: &'static str,
        deadline: Instant,
    ) -> Result<(), NodeError> {
        let alarm = Alarm {
            kind: AlarmKind::NoSpace,
            member: self.inner.identity.member_id,
        };
        self.raise(alarm, why, deadline).await
    }

    /// Raises an alarm, once: a second caller waits for the first.
    pub(in crate::node) async fn raise(
        &self,
        alarm: Alarm,
        why: &'static str,
        deadline: Instant,
    ) -> Result<(), NodeError> {
        let turn = timeout_at(deadline, self.inner.raising.lock()).await;
        let _turn = turn.map_err(|_| NodeError::Timeout)?;
        if self.alarms().contains(alarm) {
            return Ok(());
        }
        let command = Command::Alarm(AlarmChange { alarm, on: true });
        let caller = self.itself();
        self.inner
            .proposer
            .propose(caller, command, deadline)
            .await?;
        tracing::warn!(member = %HexId(alarm.member), why, "alarm {} raised", alarm.kind.name());
        Ok(())
    }
}
