//! Answers renewals on a new leader that is still applying a huge delete, and so can't start its lease clock yet.
//!
//! When the clock starts, here or on another leader, every lease without a checkpoint gets its full TTL. That has the
//! same effect as a renewal, so these renewals don't need to be recorded. The leader can acknowledge one if, after the
//! whole log is applied, the lease will still exist and have no checkpoint.

use super::keeper::{LeaseStatus, Question};
use super::shared::Shared;
use quorate_base::types::{Lease, LeaseId, Position};
use quorate_raft::Consensus;
use quorate_store::lease::Left;
use quorate_store::state_machine::Command;
use std::collections::BTreeSet;
use std::time::Duration;
use tokio::time::sleep;

/// How long a renewal waits for a running delete to finish before the leader tries to answer it anyway.
pub(super) const DELETE_PATIENCE: Duration = Duration::from_millis(100);

impl Shared {
    /// Answers `questions` without the lease clock. Returns `None` unless this member is a new leader that is still
    /// applying a delete and hasn't started its clock.
    pub(super) async fn answer_before_clock(
        &self,
        questions: &[Question],
    ) -> Option<(Vec<LeaseStatus>, Position)> {
        if questions.is_empty() || self.consensus.store().load().in_hand() == 0 {
            return None;
        }
        sleep(DELETE_PATIENCE).await;
        let at = self.consensus.read_index().await.ok()?;
        // Give up if the clock has already started in this term. Leases may have expired since, and their revokes may
        // not be in the log yet.
        if self.keeper.has_begun(at.term) {
            return None;
        }
        let (consensus, questions) = (self.consensus.clone(), questions.to_vec());
        let answers = self
            .reader
            .run(move || look_up(&consensus, &questions))
            .await
            .ok()??;
        self.keeper.count_renewals(&answers);
        Some((answers, at))
    }
}

/// Answers `questions` from the stored leases and the unapplied log entries. Blocks.
fn look_up(consensus: &Consensus, questions: &[Question]) -> Option<Vec<LeaseStatus>> {
    let (store, mut changes) = (consensus.store().load_full(), Unapplied::default());
    let view = store.view().ok()?;
    let note = |command: &Command| {
        changes.note(command);
        false
    };
    consensus.has_unapplied(note).ok()?;
    // Give up if an entry was applied after `view` was taken. Both the view and the log search may have missed that
    // entry.
    if view.applied() != consensus.store().load().applied() {
        return None;
    }
    let answer = |question: &Question| match question {
        Question::Renew(id) => Some(changes.renewal(view.lease(*id).ok()?)),
        Question::TimeLeft(_) => Some(LeaseStatus::Ending),
    };
    questions.iter().map(answer).collect()
}

/// The leases that unapplied commands may end or shorten.
#[derive(Default)]
struct Unapplied(BTreeSet<LeaseId>);

impl Unapplied {
    fn note(&mut self, command: &Command) {
        if let Command::LeaseRevoke { id, .. } = command {
            self.0.insert(*id);
        } else if let Command::LeaseCheckpoint { marks, .. } = command {
            self.0.extend(marks.iter().map(|it| it.id));
        }
    }

    fn renewal(&self, stored: Option<Lease>) -> LeaseStatus {
        match stored.filter(|it| it.remaining == 0 && !self.0.contains(&it.id)) {
            Some(Lease { ttl, .. }) => LeaseStatus::Alive(Left { seconds: ttl, ttl }),
            // `Ending` makes the caller ask again. Return it for a missing lease too, because the lease's grant may not
            // have been applied yet.
            None => LeaseStatus::Ending,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_base::types::LeaseMark;

    #[test]
    fn renewal_waits_unless_the_next_clock_will_give_the_full_ttl() {
        let (mut changes, granted_at) = (Unapplied::default(), 1);
        changes.note(&Command::LeaseRevoke { id: 2, fence: None });
        let marks = vec![LeaseMark {
            id: 3,
            granted_at,
            remaining: 5,
        }];
        changes.note(&Command::LeaseCheckpoint { term: 1, marks });
        let lease = |id, remaining| {
            Some(Lease {
                id,
                ttl: 9,
                remaining,
                granted_at,
            })
        };
        assert_eq!(
            changes.renewal(lease(1, 0)),
            LeaseStatus::Alive(Left { seconds: 9, ttl: 9 })
        );
        for stored in [lease(1, 5), lease(2, 0), lease(3, 0), None] {
            assert_eq!(changes.renewal(stored), LeaseStatus::Ending, "{stored:?}");
        }
    }
}
