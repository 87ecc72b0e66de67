//! Translates revisions for a shrunk run.
//!
//! Shrinking removes writes, which lowers all later revisions. To keep a read "at revision 57" meaningful, every
//! revision in a step is mapped to the new revision of the latest remaining write at or before it.

use crate::call::Call;
use crate::step::{Step, WatchStep};
use quorate_proto::etcdserverpb::compare::TargetUnion;
use quorate_proto::etcdserverpb::request_op::Request;
use quorate_proto::etcdserverpb::{RangeRequest, TxnRequest};
use std::collections::BTreeMap;

/// Maps the revisions of the original run to this one.
#[derive(Debug)]
pub struct Moved {
    /// Maps the revision after each step in the original run to the revision after that step in this run.
    steps: BTreeMap<i64, i64>,
}

/// New stores are at revision 1.
impl Default for Moved {
    fn default() -> Self {
        Self {
            steps: BTreeMap::from([(1, 1)]),
        }
    }
}

impl Moved {
    /// Records that a step which originally ended at revision `then` has ended at `now`.
    pub fn note(&mut self, then: i64, now: i64) {
        self.steps.insert(then, now);
    }

    /// Returns the step with its revisions translated.
    pub fn translate(&self, step: &Step) -> Step {
        let mut step = step.clone();
        for revision in revisions(&mut step) {
            *revision = self.revision(*revision);
        }
        step
    }

    /// Maps a revision to the new revision of the latest step at or before it. A future revision stays the same
    /// distance ahead of the last step. Special values (zero, negative, `i64::MAX`) are unchanged.
    fn revision(&self, revision: i64) -> i64 {
        if revision <= 0 || revision == i64::MAX {
            return revision;
        }
        let floor = self.steps.range(..=revision).next_back();
        let last = self.steps.last_key_value();
        match (floor, last) {
            (Some((then, now)), Some((end, _))) if then == end => now + (revision - then),
            (Some((_, now)), _) => *now,
            (None, _) => revision,
        }
    }
}

/// Every revision field of a step, including unset ones (0).
fn revisions(step: &mut Step) -> Vec<&mut i64> {
    match step {
        Step::Call(Call::Range(range)) => of_range(range),
        Step::Call(Call::Txn(txn)) => of_txn(txn),
        Step::Call(Call::Compact(compact)) => vec![&mut compact.revision],
        Step::Call(Call::Proclaim(call)) => {
            call.leader.iter_mut().map(|key| &mut key.rev).collect()
        }
        Step::Call(Call::Resign(call)) => call.leader.iter_mut().map(|key| &mut key.rev).collect(),
        Step::Watch {
            what: WatchStep::Create(create),
            ..
        } => vec![&mut create.start_revision],
        _ => Vec::new(),
    }
}

fn of_range(range: &mut RangeRequest) -> Vec<&mut i64> {
    vec![
        &mut range.revision,
        &mut range.min_mod_revision,
        &mut range.max_mod_revision,
        &mut range.min_create_revision,
        &mut range.max_create_revision,
    ]
}

fn of_txn(txn: &mut TxnRequest) -> Vec<&mut i64> {
    let mut all = Vec::new();
    for compare in &mut txn.compare {
        if let Some(TargetUnion::CreateRevision(revision) | TargetUnion::ModRevision(revision)) =
            &mut compare.target_union
        {
            all.push(revision);
        }
    }
    for operation in txn.success.iter_mut().chain(&mut txn.failure) {
        match &mut operation.request {
            Some(Request::RequestRange(range)) => all.extend(of_range(range)),
            Some(Request::RequestTxn(txn)) => all.extend(of_txn(txn)),
            _ => {}
        }
    }
    all
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn revision_maps_to_the_new_revision_of_the_latest_remaining_write() {
        let mut moved = Moved::default();
        moved.note(2, 2);
        // Only the last of the writes 3 to 6 remains.
        moved.note(6, 3);
        let then = [0, -4, 1, 2, 3, 5, 6, 7, 9, i64::MAX];
        let now = then.map(|revision| moved.revision(revision));
        assert_eq!(now, [0, -4, 1, 2, 2, 2, 3, 4, 6, i64::MAX]);
    }
}
