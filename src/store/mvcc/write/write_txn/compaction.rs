//! Moves the compacted revision, and the start of the history that is retained for undo.

use super::WriteTxn;
use crate::mvcc::store::quota::totals_before;
use crate::mvcc::store::row::Totals;
use crate::mvcc::{
    AlarmKind, Cut, Error, Refusal, RequestError, Shortage, UndoRetention, old_rules,
};
use quorate_base::types::Revision;

impl WriteTxn<'_> {
    /// Compacts to `revision`. Clients can no longer read older revisions.
    pub fn compact(&mut self, revision: Revision) -> Result<(), RequestError> {
        if revision <= self.changes.head.compacted {
            return Err(Refusal::Compacted.into());
        }
        if revision > self.changes.head.revision {
            return Err(Refusal::FutureRevision.into());
        }
        let totals = self.totals_at(revision)?;
        let head = &mut self.changes.head;
        head.compacted_event_bytes = totals.events;
        if let Some((ended, compacted)) = head.ended.as_mut().zip(totals.ended) {
            ended.compacted = ended.compacted.max(compacted);
        }
        head.compact(revision);
        self.changes.quotas.compact(revision);
        if old_rules::alarm_drops_history(self.level())
            && self.changes.alarms.any(AlarmKind::NoSpace)
        {
            self.forget_compacted();
        }
        Ok(())
    }

    /// Retains compacted history for undo from revision `since` on, or from the oldest revision that still exists if
    /// that is later. A `retention_ms` of 0 disables retention.
    pub fn set_undo_retention(&mut self, since: Revision, retention_ms: u64) -> Result<(), Error> {
        let head = &self.changes.head;
        let (oldest, compacted) = (head.oldest(), head.compacted);
        if retention_ms == 0 {
            self.changes.head.keep(None);
            return Ok(());
        }
        let since = since.clamp(oldest, compacted);
        let (events, dropped) = match head.past {
            Some(past) if past.since == since => (past.event_bytes, None),
            _ if since == compacted => (
                head.compacted_event_bytes,
                head.ended.map(|it| it.compacted),
            ),
            _ => self.totals_at(since).map(|it| (it.events, it.ended))?,
        };
        if let Some((ended, dropped)) = self.changes.head.ended.as_mut().zip(dropped) {
            ended.dropped = ended.dropped.max(dropped).min(ended.compacted);
        }
        self.changes.head.keep(Some(UndoRetention {
            since,
            event_bytes: events,
            retention_ms,
            shortage: self.changes.head.past.and_then(|past| past.shortage),
        }));
        Ok(())
    }

    /// Drops the retained history before `cut` to free space. Has no effect if retention was turned off after the
    /// leader chose `cut`.
    pub fn drop_history(&mut self, cut: Cut, shortage: Shortage) -> Result<(), Error> {
        let head = &mut self.changes.head;
        let is_valid = cut.since <= head.compacted && cut.events_floor <= cut.since;
        let Some(past) = head.past.as_mut().filter(|_| is_valid) else {
            return Ok(());
        };
        past.shortage = Some(shortage);
        let retention_ms = past.retention_ms;
        head.events_floor = head.events_floor.max(cut.events_floor);
        self.set_undo_retention(cut.since, retention_ms)
    }

    /// Drops the history retained so far, but leaves retention enabled for later compactions.
    pub(in crate::mvcc::write) fn forget_compacted(&mut self) {
        let head = &mut self.changes.head;
        let past = head.past.map(|past| UndoRetention {
            since: head.compacted,
            event_bytes: head.compacted_event_bytes,
            ..past
        });
        head.keep(past);
        if let Some(ended) = &mut head.ended {
            ended.dropped = ended.compacted;
        }
    }

    fn totals_at(&self, revision: Revision) -> Result<Totals, Error> {
        self.changes.head.totals_at(revision, |from| {
            let mut pending = self.changes.overlay.events().iter();
            match (
                totals_before(&self.view(), from)?,
                pending.find(|it| it.main >= from),
            ) {
                (None, Some(it)) => it.event.totals_before(it.totals).map(Some),
                (stored, _) => Ok(stored),
            }
        })
    }
}
