//! Drops retained history early when the quota or the disks run out, but only if that helps, and only as much as needed.
//! The leader decides, and every member logs the result.

use crate::inspection::PendingInspections;
use crate::schedule::{Check, Facts, SECOND};
use crate::{Node, NodeError};
use anyhow::Context;
use quorate_base::env::Worker;
use quorate_store::mvcc::{AlarmKind, Cut, Shortage, UndoRetention};
use quorate_store::state_machine::{Caller, Command};
use std::time::Duration;
use tokio::time::{Instant, timeout};

/// No history is dropped for an alarm that lasts less than this. It is also the pause after history was dropped, so
/// that members can delete the freed files before more is dropped.
const DISK_PATIENCE: Duration = Duration::from_secs(10);
/// The pause after a search for history to drop, as a multiple of the search's duration. A search that finds too little
/// may read all events.
const SEARCH_PAUSES: u32 = 10;

pub(super) struct UndoSpace<'a> {
    node: &'a Node,
    worker: &'a Worker,
    time_limit: Duration,
    logged: Option<UndoRetention>,
    disk_due: Option<Instant>,
    alarmed_since: Option<Instant>,
}

impl Check for UndoSpace<'_> {
    async fn check(&mut self, facts: &Facts) {
        let node = self.node;
        self.alarmed_since =
            has_alarm(node).then(|| self.alarmed_since.unwrap_or_else(Instant::now));
        if self
            .alarmed_since
            .is_some_and(|it| it.elapsed() > DISK_PATIENCE / 2)
        {
            self.protect_history(node).await;
        }
        let past = node.replica.store().past();
        log_drop(std::mem::replace(&mut self.logged, past), past);
        let Some(past) = past.filter(|_| facts.status.leader == Some(facts.status.id)) else {
            self.disk_due = None;
            return;
        };
        if let Err(error) = Box::pin(self.relieve(node, past)).await
            && !matches!(error.downcast_ref(), Some(NodeError::Stopped))
        {
            tracing::warn!(error = format!("{error:#}"), "cannot drop undo history");
        }
    }
}

impl<'a> UndoSpace<'a> {
    pub(super) fn new(node: &'a Node, worker: &'a Worker, time_limit: Duration) -> Self {
        Self {
            node,
            worker,
            time_limit,
            logged: node.replica.store().past(),
            disk_due: None,
            alarmed_since: None,
        }
    }

    async fn protect_history(&self, node: &Node) {
        let missing = node.replica.meters.missing_bytes.value();
        let retained = node.replica.store().head().retained_bytes();
        let budget = node.compactor.disk_budget.clone();
        self.worker
            .run(move || budget.protect_history(missing, retained))
            .await
            .ok();
    }

    async fn relieve(&mut self, node: &Node, past: UndoRetention) -> anyhow::Result<()> {
        let (store, now) = (node.replica.store(), Instant::now());
        self.disk_due = has_alarm(node).then(|| self.disk_due.unwrap_or(now + DISK_PATIENCE));
        if let Some(bytes) = over_quota(node) {
            let cut = self
                .worker
                .run(move || store.cut_for_quota(bytes))
                .await??;
            return self.propose(node, cut, false).await;
        }
        if self.disk_due.is_none_or(|due| now < due) || past.since == store.compact_revision() {
            return Ok(());
        }
        let Some(bytes) = missing_on_disks(node).await else {
            return Ok(());
        };
        let (can_flush, begun) = (node.compactor.snapshots.has_room(), Instant::now());
        let search = move || {
            // Only rows that are in files can be measured.
            if can_flush {
                store.flush()?;
            }
            store.cut_for_disk(bytes)
        };
        let cut = self.worker.run(search).await?;
        self.disk_due = Some(Instant::now() + DISK_PATIENCE.max(begun.elapsed() * SEARCH_PAUSES));
        match cut? {
            Some(cut) => self.propose(node, cut, true).await,
            None => {
                tracing::info!(
                    missing_bytes = bytes,
                    "keeping the undo history, because dropping it would not free enough space"
                );
                Ok(())
            }
        }
    }

    async fn propose(&self, node: &Node, cut: Cut, of_disk: bool) -> anyhow::Result<()> {
        let shortage = Shortage {
            at_ms: node.replica.unix_ms(),
            of_disk,
        };
        let command = Command::DropHistory { cut, shortage };
        let deadline = Instant::now() + self.time_limit;
        let reply = node
            .writes
            .propose(&Caller::Member, command, deadline)
            .await?;
        reply.result.context("the command was rejected")?;
        Ok(())
    }
}

/// After a compaction during an alarm, waits briefly for the leader to drop the history that exceeds the quota.
///
/// Operators disarm the alarm right after they compact. If that history were still there, the first put would raise the
/// alarm again.
pub async fn wait_for_room(node: &Node, compacted: i64) {
    if !has_alarm(node) || node.replica.store().past().is_none() {
        return;
    }
    let mut applied = node.replica.consensus.applied();
    let has_room = |_: &u64| {
        node.replica.store().compact_revision() >= compacted && over_quota(node).is_none()
    };
    // Ignore a timeout, because the compaction itself has succeeded.
    timeout(3 * SECOND, applied.wait_for(has_room)).await.ok();
}

fn log_drop(before: Option<UndoRetention>, now: Option<UndoRetention>) {
    let Some((before, now)) = before.zip(now) else {
        return;
    };
    let cause = match now.shortage.filter(|_| now.shortage != before.shortage) {
        Some(shortage) if shortage.of_disk => "disk",
        Some(_) => "quota",
        None => return,
    };
    tracing::warn!(
        oldest_revision = now.since,
        cause,
        "dropped undo history to free space"
    );
}

fn has_alarm(node: &Node) -> bool {
    node.replica.alarms().any(AlarmKind::NoSpace)
}

fn over_quota(node: &Node) -> Option<u64> {
    let head = node.replica.store().head();
    excess(
        node.replica.quota_bytes?,
        head.bytes_in_use(),
        head.retained_bytes(),
    )
}

/// How much of the `retained` history must be dropped, so that it doesn't cause writes to be rejected. History can grow
/// until 75% of the quota is in use, and can always take an eighth of the space that other data leaves free. Freeing
/// less than 1% of the quota wouldn't help.
fn excess(quota: u64, in_use: u64, retained: u64) -> Option<u64> {
    let other = in_use - retained;
    let allowed = (quota / 4 * 3)
        .saturating_sub(other)
        .max(quota.saturating_sub(other) / 8);
    let step = quota / 100;
    (retained > allowed.max(step)).then(|| retained.min(retained - allowed + step))
}

async fn missing_on_disks(node: &Node) -> Option<u64> {
    let voters = node.replica.consensus.status().voters;
    let mut pending = PendingInspections::default();
    let mut seen = node.inspector.ask_others(&mut pending, SECOND).await;
    seen.push(node.inspector.observe_self());
    let of_voters = seen.into_iter().filter(|it| voters.contains(&it.member));
    let missing = of_voters.filter_map(|it| it.response?.missing_bytes);
    missing_for_majority(missing.collect(), voters.len())
}

/// How many bytes each member must free before a majority has room, given what each responding voter is `missing`.
fn missing_for_majority(mut missing: Vec<u64>, voters: usize) -> Option<u64> {
    missing.sort_unstable();
    missing.get(voters / 2).copied().filter(|bytes| *bytes > 0)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn retained_history_shrinks_when_the_quota_is_nearly_full() {
        for (other, retained, expected) in [
            (100, 650, None),
            (100, 700, Some(60)),
            (840, 20, None),
            (840, 100, Some(90)),
            (990, 10, None),
            (1200, 50, Some(50)),
        ] {
            assert_eq!(
                excess(1000, other + retained, retained),
                expected,
                "{other} {retained}"
            );
        }
    }

    #[test]
    fn history_is_dropped_only_until_a_majority_has_room() {
        assert_eq!(missing_for_majority(vec![900, 0, 30], 3), Some(30));
        assert_eq!(missing_for_majority(vec![900, 0, 0], 3), None);
        assert_eq!(missing_for_majority(vec![900, 0], 3), Some(900));
        assert_eq!(missing_for_majority(vec![900], 3), None);
    }
}
