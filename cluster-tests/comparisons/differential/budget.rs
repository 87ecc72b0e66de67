//! Generates transactions of many shapes around the limit of 128 operations.
//!
//! Each path through a nested transaction has a budget of 128. Each level costs the length of its longest list
//! (comparisons, success or failure). So a cost of 129 can come from one long list, from outer comparisons plus inner
//! operations, or from one operation at each of many levels.

use crate::requests::{Operation as _, delete, get, put, with};
use quorate_proto::etcdserverpb::compare::TargetUnion;
use quorate_proto::etcdserverpb::request_op::Request;
use quorate_proto::etcdserverpb::{Compare, RequestOp, TxnRequest};
use rand::RngExt;
use rand::rngs::StdRng;

/// The range of costs for the longest path.
const COSTS: std::ops::RangeInclusive<usize> = 126..=130;
/// The deepest nesting to generate, because the client can't decode deeper responses. The hostile-input test covers
/// deeper transactions.
const LEVELS_MAX: usize = 40;

/// A transaction whose longest path costs 126 to 130.
pub(super) fn txn(random: &mut StdRng) -> TxnRequest {
    let cost = random.random_range(COSTS);
    let levels = match random.random_range(0..4) {
        0 => 1,
        1 => 2,
        2 => random.random_range(3..8),
        _ => random.random_range(8..=LEVELS_MAX),
    };
    let mut parts = vec![1; levels];
    // Distribute the remaining cost in random shares, to one level or to several.
    let mut left = cost - levels;
    while left > 0 {
        let share = random.random_range(1..=left);
        let at = random.random_range(0..levels);
        if let Some(part) = parts.get_mut(at) {
            *part += share;
        }
        left -= share;
    }
    let mut keys = 0;
    let inside = parts.split_off(1);
    let outermost = parts.first().copied().unwrap_or_default();
    let mut below = None;
    for part in inside {
        below = Some(level(random, part, below, &mut keys));
    }
    level(random, outermost, below, &mut keys)
}

/// Builds one level that costs `cost`, with `below` nested at a random position in either branch.
fn level(
    random: &mut StdRng,
    cost: usize,
    below: Option<TxnRequest>,
    keys: &mut usize,
) -> TxnRequest {
    let mut lengths = [0; 3];
    for length in &mut lengths {
        *length = random.random_range(0..=cost.min(5));
    }
    let longest = random.random_range(0..3);
    if let Some(length) = lengths.get_mut(longest) {
        *length = cost;
    }
    let [compares, success, failure] = lengths;
    let mut txn = TxnRequest {
        compare: (0..compares).map(|_| compare(random)).collect(),
        success: (0..success).map(|_| operation(random, keys)).collect(),
        failure: (0..failure).map(|_| operation(random, keys)).collect(),
    };
    if let Some(below) = below {
        let branch = if random.random_range(0..2) == 0 {
            &mut txn.success
        } else {
            &mut txn.failure
        };
        // Replace an operation, or add one to an empty branch. Adding one doesn't raise the level's cost, which is
        // already at least one.
        if branch.is_empty() {
            branch.push(RequestOp::default());
        }
        let at = random.random_range(0..branch.len());
        if let Some(operation) = branch.get_mut(at) {
            operation.request = Some(Request::RequestTxn(below));
        }
    }
    txn
}

/// A comparison that is almost always true, so that long lists don't always fail.
fn compare(random: &mut StdRng) -> Compare {
    Compare {
        key: format!("w{:03}", random.random_range(0..300)).into(),
        // Usually `version != -1`, which always holds. Occasionally `version == -1`, which never does.
        result: if random.random_range(0..200) == 0 {
            0
        } else {
            3
        },
        target_union: Some(TargetUnion::Version(-1)),
        ..Compare::default()
    }
}

/// An operation, almost always on a new key, because a transaction with duplicate keys is rejected.
fn operation(random: &mut StdRng, keys: &mut usize) -> RequestOp {
    *keys += usize::from(random.random_range(0..2_000) != 0);
    let key = format!("w{:03}", *keys);
    let prev_kv = random.random_range(0..4) == 0;
    match random.random_range(0..10) {
        0..4 => {
            let value = format!("b{}", random.random_range(0..8));
            with(put(key, value), |put| put.prev_kv = prev_kv).op()
        }
        4..6 => with(delete(key, ""), |delete| delete.prev_kv = prev_kv).op(),
        _ => with(get(key), |range| range.serializable = prev_kv).op(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use rand::SeedableRng;

    fn cost(txn: &TxnRequest) -> usize {
        let lists = [txn.compare.len(), txn.success.len(), txn.failure.len()];
        let operations = txn.success.iter().chain(&txn.failure);
        let below = operations.map(|operation| match &operation.request {
            Some(Request::RequestTxn(txn)) => cost(txn),
            _ => 0,
        });
        lists.into_iter().max().unwrap_or(0) + below.max().unwrap_or(0)
    }

    #[test]
    fn longest_path_costs_cover_the_intended_range() {
        let mut random = StdRng::seed_from_u64(1);
        let costs: std::collections::BTreeSet<usize> =
            (0..200).map(|_| cost(&txn(&mut random))).collect();
        assert_eq!(costs, COSTS.collect());
    }
}
