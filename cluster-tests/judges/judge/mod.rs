//! The checks on a recorded run. A judge reads a [`Case`], which is the [`Recording`] plus the log reconstructed from
//! it, and returns [`Finding`]s.
//!
//! A judge is a pure function, so its verdict on a recording is reproducible. It must reject wrong histories, and each
//! judge has tests with such histories. It must accept correct histories, such as those of a real etcd. A judge that
//! can't decide within its budget reports *unknown*, which fails the run. A judge with nothing to check reports *not
//! applicable*, which doesn't count as a pass.
//!
//! | judge | what it checks |
//! |---|---|
//! | [`linearizable`] | every key behaves like a single copy, checked without revisions |
//! | [`oracle`] | every response matches the state at the revision that it reports |
//! | [`repeats`] | a write that its member holds through a fault is applied at most once |
//! | [`watch`] | nine of etcd's promises to watchers, and six of ours |
//! | [`durability`] | no member loses an acknowledged write, and all members end up identical |
//! | [`synced`] | what a member acknowledges would survive a power cut |
//! | [`append`] | transactions over several lists have no dependency cycles |
//! | [`set`] | added elements stay in the set |
//! | [`serializable`] | stale reads return a state that existed, and a member never goes back in time |
//! | [`lease`] | a key lives as long as its lease, not less and not much more, and survives an outage |
//! | [`lock`] | guarded writes happen in the order of their fencing tokens |
//! | [`lock_queue`] | Lock and Campaign have one holder at a time, also when callers retry |
//! | [`lock_left`] | no key stays in a lock's queue for a caller that has given up |
//! | [`users`] | a request is allowed exactly when the user has permission |
//! | [`compaction`] | a revision is readable until it is compacted |
//! | [`undo`] | an undo restores the values of its target revision |
//! | [`liveness`] | the cluster serves while a majority can talk, and soon after each fault |
//! | [`clients`] | a client that knows all endpoints is served as long as a majority can write |
//! | [`raft`] | one leader per term, terms and indexes never decrease, and indexes are consistent |
//! | [`votes`] | a replica takes a dead voter's vote, safely and only then, and counts in no quorum |
//! | [`journal`] | the elections and discarded entries that members report have really happened |
//! | [`coverage`] | a run that proves nothing fails |
//!
//! Supporting modules: [`cause`] (groups findings by severity), [`withheld`], [`case`], [`log`] (the claimed order of
//! all writes), [`voters`] (who votes when) and [`finding`].

pub mod append;
mod auto_compaction;
pub mod case;
pub mod cause;
pub mod clients;
pub mod compaction;
pub mod coverage;
pub mod durability;
pub mod finding;
mod fork;
pub mod journal;
pub mod lease;
pub mod linearizable;
pub mod liveness;
pub mod lock;
pub mod lock_left;
pub mod lock_queue;
pub mod log;
pub mod oracle;
pub mod raft;
pub mod repeats;
pub mod serializable;
pub mod set;
pub mod synced;
pub mod undo;
pub mod users;
pub mod voters;
pub mod votes;
pub mod watch;
pub mod withheld;

pub mod model_store;

use crate::record::recording::Recording;
use crate::record::request::DEADLINE;
use case::Case;
use finding::Finding;

/// A judge can check several promises, and returns a finding for each.
pub type Judge = fn(&Case<'_>) -> Vec<Finding>;

/// All judges, in report order.
pub const JUDGES: &[Judge] = &[
    linearizable::judge,
    oracle::judge,
    |case| vec![repeats::judge(case)],
    durability::judge,
    |case| vec![synced::judge(case.recording)],
    watch::judge,
    append::judge,
    set::judge,
    serializable::judge,
    lease::judge,
    lock::judge,
    |case| vec![lock_queue::judge(case)],
    |case| vec![lock_left::judge(case)],
    compaction::judge,
    users::judge,
    |case| vec![undo::judge(case.recording)],
    |case| vec![liveness::during(case.recording)],
    |case| vec![liveness::recovery(case.recording)],
    |case| vec![liveness::deposed(case.recording)],
    |case| vec![liveness::elections(case.recording)],
    |case| vec![liveness::members(case.recording)],
    |case| vec![liveness::answers(case)],
    |case| vec![clients::judge(case.recording)],
    |case| vec![raft::one_leader(case.recording)],
    |case| vec![raft::terms_rise(case.recording)],
    |case| vec![raft::leader_settles(case.recording)],
    |case| vec![raft::order(case.recording)],
    |case| vec![raft::progress(case.recording)],
    |case| votes::judge(case.recording),
    |case| vec![journal::judge(case.recording)],
    |case| vec![coverage::faults(case.recording)],
    |case| vec![coverage::load(case.recording)],
];

/// Runs every judge.
pub fn judge(recording: &Recording) -> Vec<Finding> {
    let case = Case::new(recording);
    let mut findings: Vec<Finding> = JUDGES.iter().flat_map(|judge| judge(&case)).collect();
    findings.push(coverage::judges(recording, &findings));
    if let Some(time) = liveness::time_without_copy(recording) {
        // Widen the period by a call's deadline at both ends, because calls that began just before the damage, or just
        // before the repair, can fail too.
        let margin = DEADLINE.as_secs() * 1_000_000;
        let time = time.start.saturating_sub(margin)..time.end.saturating_add(margin);
        for finding in &mut findings {
            let mut times = finding.violations.iter().filter_map(|it| it.at);
            if (finding.judge.starts_with("liveness") || finding.judge == "coverage-faults")
                && times.all(|at| time.contains(&at))
            {
                *finding =
                    Finding::not_applicable(&finding.judge, &finding.promise, liveness::NO_COPY);
            }
        }
    }
    if let Some(rolled_back) = liveness::forking_rollback(recording) {
        fork::excuse(recording, rolled_back, &mut findings);
    }
    withheld::withhold(&recording.about, &mut findings);
    findings
}
