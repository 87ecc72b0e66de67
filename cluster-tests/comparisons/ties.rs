//! Normalizes key-value pairs that sort equal, and so can come in any order.

use super::call::{Answer, Call};
use quorate_proto::etcdserverpb::range_request::SortTarget;
use quorate_proto::etcdserverpb::request_op::Request;
use quorate_proto::etcdserverpb::response_op::Response;
use quorate_proto::etcdserverpb::{RangeRequest, RangeResponse, TxnRequest, TxnResponse};
use quorate_proto::mvccpb::KeyValue;

/// Returns the response with each group of tied pairs sorted by key. If the limit may have truncated the last group,
/// its pairs keep only the field that they were sorted by.
pub(super) fn without(call: &Call, answer: &Answer) -> Answer {
    let mut answer = answer.clone();
    match (call, &mut answer) {
        (Call::Range(range), Answer::Range(answer)) => untie(range, answer),
        (Call::Txn(txn), Answer::Txn(answer)) => untie_all(txn, answer),
        _ => {}
    }
    answer
}

fn untie_all(txn: &TxnRequest, answer: &mut TxnResponse) {
    let taken = if answer.succeeded {
        &txn.success
    } else {
        &txn.failure
    };
    for (operation, response) in taken.iter().zip(&mut answer.responses) {
        match (&operation.request, &mut response.response) {
            (Some(Request::RequestRange(range)), Some(Response::ResponseRange(answer))) => {
                untie(range, answer);
            }
            (Some(Request::RequestTxn(txn)), Some(Response::ResponseTxn(answer))) => {
                untie_all(txn, answer);
            }
            _ => {}
        }
    }
}

fn untie(range: &RangeRequest, answer: &mut RangeResponse) {
    let target = range.sort_target();
    if target == SortTarget::Key {
        return;
    }
    let is_tie = |one: &KeyValue, other: &KeyValue| only(target, one) == only(target, other);
    for tie in answer.kvs.chunk_by_mut(is_tie) {
        tie.sort_by(|one, other| one.key.cmp(&other.key));
    }
    if answer.more
        && let Some(tie) = answer.kvs.chunk_by_mut(is_tie).last()
    {
        tie.iter_mut().for_each(|pair| *pair = only(target, pair));
    }
}

/// Keeps only the field that the pair is sorted by.
fn only(target: SortTarget, pair: &KeyValue) -> KeyValue {
    let mut only = KeyValue::default();
    match target {
        SortTarget::Key => only.key = pair.key.clone(),
        SortTarget::Version => only.version = pair.version,
        SortTarget::Create => only.create_revision = pair.create_revision,
        SortTarget::Mod => only.mod_revision = pair.mod_revision,
        SortTarget::Value => only.value = pair.value.clone(),
    }
    only
}

#[cfg(test)]
mod tests {
    use super::*;

    fn answer(pairs: &[(&'static str, &'static str)]) -> Answer {
        let kvs = pairs.iter().map(|(key, value)| KeyValue {
            key: (*key).into(),
            value: (*value).into(),
            ..KeyValue::default()
        });
        Answer::Range(RangeResponse {
            kvs: kvs.collect(),
            ..RangeResponse::default()
        })
    }

    #[test]
    fn normalization_ignores_only_the_order_of_tied_pairs() {
        let mut range = RangeRequest::default();
        range.set_sort_target(SortTarget::Value);
        let by_value = Call::Range(range);
        let by_key = Call::Range(RangeRequest::default());
        let one = answer(&[("a", "1"), ("b", "1"), ("c", "2")]);
        let tie = answer(&[("b", "1"), ("a", "1"), ("c", "2")]);
        let wrong = answer(&[("a", "1"), ("c", "2"), ("b", "1")]);
        let other = answer(&[("a", "1"), ("d", "1"), ("c", "2")]);
        assert_eq!(without(&by_value, &one), without(&by_value, &tie));
        assert_ne!(without(&by_key, &one), without(&by_key, &tie));
        assert_ne!(without(&by_value, &one), without(&by_value, &wrong));
        assert_ne!(without(&by_value, &one), without(&by_value, &other));
    }
}
