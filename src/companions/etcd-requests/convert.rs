//! Converts requests to commands and queries. `Bytes` are moved, never copied.
//!
//! The input has already passed `validate`. Anything that still cannot be converted is rejected instead of guessed at.

use crate::validate::Invalid;
use bytes::Bytes;
use quorate_base::types::{KeyRange, RangeQuery, SortOrder, SortTarget};
use quorate_proto::etcdserverpb as wire;
use quorate_proto::etcdserverpb::compare::{
    CompareResult, CompareTarget as WireTarget, TargetUnion,
};
use quorate_proto::etcdserverpb::range_request::{
    SortOrder as WireOrder, SortTarget as WireSortTarget,
};
use quorate_proto::etcdserverpb::request_op::Request;
use quorate_store::state_machine::command::{
    Compare, CompareTarget, DeleteRange, Operation, Put, Relation, Txn,
};

pub fn range_query(request: wire::RangeRequest) -> Result<RangeQuery, Invalid> {
    let sort_order = match WireOrder::try_from(request.sort_order) {
        Ok(WireOrder::None) => SortOrder::None,
        Ok(WireOrder::Ascend) => SortOrder::Ascend,
        Ok(WireOrder::Descend) => SortOrder::Descend,
        Err(_) => return Err(Invalid::SortOption),
    };
    let sort_target = match WireSortTarget::try_from(request.sort_target) {
        Ok(WireSortTarget::Key) => SortTarget::Key,
        Ok(WireSortTarget::Version) => SortTarget::Version,
        Ok(WireSortTarget::Create) => SortTarget::Create,
        Ok(WireSortTarget::Mod) => SortTarget::Mod,
        Ok(WireSortTarget::Value) => SortTarget::Value,
        Err(_) => return Err(Invalid::SortOption),
    };
    Ok(RangeQuery {
        range: KeyRange::from_wire(request.key, request.range_end),
        limit: request.limit,
        revision: request.revision,
        sort_order,
        sort_target,
        keys_only: request.keys_only,
        count_only: request.count_only,
        min_mod_revision: request.min_mod_revision,
        max_mod_revision: request.max_mod_revision,
        min_create_revision: request.min_create_revision,
        max_create_revision: request.max_create_revision,
    })
}

pub fn put(request: wire::PutRequest) -> Put {
    Put {
        key: request.key,
        value: request.value,
        lease: request.lease,
        prev_kv: request.prev_kv,
        ignore_value: request.ignore_value,
        ignore_lease: request.ignore_lease,
    }
}

pub fn delete_range(request: wire::DeleteRangeRequest) -> DeleteRange {
    DeleteRange {
        range: KeyRange::from_wire(request.key, request.range_end),
        prev_kv: request.prev_kv,
    }
}

/// The read mode of a transaction that contains only ranges.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ReadOnly {
    pub serializable: bool,
}

/// Returns `None` if the transaction writes. A nested transaction counts as a write.
pub fn read_only(request: &wire::TxnRequest) -> Option<ReadOnly> {
    let mut ranges = 0;
    let mut serializable = 0;
    for operation in request.success.iter().chain(&request.failure) {
        let Some(Request::RequestRange(range)) = &operation.request else {
            return None;
        };
        ranges += 1;
        serializable += usize::from(range.serializable);
    }
    Some(ReadOnly {
        serializable: ranges > 0 && serializable == ranges,
    })
}

pub fn txn(request: wire::TxnRequest) -> Result<Txn, Invalid> {
    let operations = |list: Vec<wire::RequestOp>| {
        list.into_iter()
            .map(operation)
            .collect::<Result<Vec<_>, _>>()
    };
    Ok(Txn {
        compare: request.compare.into_iter().map(compare).collect(),
        success: operations(request.success)?,
        failure: operations(request.failure)?,
        join: None,
    })
}

fn operation(operation: wire::RequestOp) -> Result<Operation, Invalid> {
    match operation.request {
        Some(Request::RequestRange(request)) => range_query(request).map(Operation::Range),
        Some(Request::RequestPut(request)) => Ok(Operation::Put(put(request))),
        Some(Request::RequestDeleteRange(request)) => {
            Ok(Operation::DeleteRange(delete_range(request)))
        }
        Some(Request::RequestTxn(request)) => txn(request).map(Operation::Txn),
        None => Err(Invalid::NoOperation),
    }
}

/// Converts a comparison. If `target_union` is empty or holds a value for a different target, the comparison uses 0 or
/// an empty value.
///
/// etcd accepts unknown enum values here. An unknown target compares as equal. An unknown result is always true, except
/// when comparing the value of a missing key, which is always false. These cases are mapped to equivalent ordinary
/// comparisons.
fn compare(compare: wire::Compare) -> Compare {
    let range = KeyRange::from_wire(compare.key, compare.range_end);
    let union = compare.target_union;
    let number = |wanted: WireTarget| match (&union, wanted) {
        (Some(TargetUnion::Version(n)), WireTarget::Version)
        | (Some(TargetUnion::CreateRevision(n)), WireTarget::Create)
        | (Some(TargetUnion::ModRevision(n)), WireTarget::Mod)
        | (Some(TargetUnion::Lease(n)), WireTarget::Lease) => *n,
        _ => 0,
    };
    let target = WireTarget::try_from(compare.target)
        .ok()
        .map(|target| match target {
            WireTarget::Version => CompareTarget::Version(number(target)),
            WireTarget::Create => CompareTarget::Create(number(target)),
            WireTarget::Mod => CompareTarget::Mod(number(target)),
            WireTarget::Lease => CompareTarget::Lease(number(target)),
            WireTarget::Value => CompareTarget::Value(match &union {
                Some(TargetUnion::Value(value)) => value.clone(),
                _ => Bytes::new(),
            }),
        });
    let relation = CompareResult::try_from(compare.result)
        .ok()
        .map(|result| match result {
            CompareResult::Equal => Relation::Equal,
            CompareResult::Greater => Relation::Greater,
            CompareResult::Less => Relation::Less,
            CompareResult::NotEqual => Relation::NotEqual,
        });
    let (relation, target) = match (relation, target) {
        (Some(relation), Some(target)) => (relation, target),
        (Some(Relation::Equal), None) => ALWAYS,
        (Some(Relation::Greater | Relation::Less | Relation::NotEqual), None) => NEVER,
        (None, Some(CompareTarget::Value(_))) => EXISTS,
        (None, _) => ALWAYS,
    };
    Compare {
        range,
        relation,
        target,
    }
}

/// These comparisons rely on a version never being negative, and being 0 if the key does not exist.
const ALWAYS: (Relation, CompareTarget) = (Relation::NotEqual, CompareTarget::Version(-1));
const NEVER: (Relation, CompareTarget) = (Relation::Equal, CompareTarget::Version(-1));
const EXISTS: (Relation, CompareTarget) = (Relation::NotEqual, CompareTarget::Version(0));

#[cfg(test)]
mod tests {
    use super::*;
    use crate::validate;
    use proptest::prelude::*;
    use quorate_base::types::{KeyValue, RangeEnd};
    use quorate_proto::etcdserverpb::{
        Compare as WireCompare, DeleteRangeRequest, PutRequest, RangeRequest, RequestOp, TxnRequest,
    };

    fn range_of(key: &'static str) -> RangeRequest {
        RangeRequest {
            key: key.into(),
            ..RangeRequest::default()
        }
    }

    fn put_of(key: &'static str) -> PutRequest {
        PutRequest {
            key: key.into(),
            ..PutRequest::default()
        }
    }

    fn operation_of(request: Request) -> RequestOp {
        RequestOp {
            request: Some(request),
        }
    }

    fn success(operations: Vec<RequestOp>) -> TxnRequest {
        TxnRequest {
            success: operations,
            ..TxnRequest::default()
        }
    }

    #[test]
    fn requests_outside_transactions_are_validated_as_in_etcd() {
        use Invalid::{EmptyKey, LeaseProvided, SortOption, ValueProvided};
        assert_eq!(validate::range(&range_of("k")), Ok(()));
        assert_eq!(validate::range(&range_of("")), Err(EmptyKey));
        let with_end = RangeRequest {
            range_end: "z".into(),
            ..RangeRequest::default()
        };
        assert_eq!(validate::range(&with_end), Err(EmptyKey));
        for (sort_order, sort_target) in [(3, 0), (-1, 0), (0, 5), (0, -1), (i32::MAX, 0)] {
            let request = RangeRequest {
                sort_order,
                sort_target,
                ..range_of("k")
            };
            assert_eq!(validate::range(&request), Err(SortOption));
            assert_eq!(range_query(request), Err(SortOption));
        }
        assert_eq!(validate::put(&put_of("")), Err(EmptyKey));
        assert_eq!(validate::put(&put_of("k")), Ok(()));
        let request = PutRequest {
            value: "v".into(),
            ignore_value: true,
            ..put_of("k")
        };
        assert_eq!(validate::put(&request), Err(ValueProvided));
        let request = PutRequest {
            lease: -1,
            ignore_lease: true,
            ..put_of("k")
        };
        assert_eq!(validate::put(&request), Err(LeaseProvided));
        let request = PutRequest {
            ignore_value: true,
            ignore_lease: true,
            ..put_of("k")
        };
        assert_eq!(validate::put(&request), Ok(()));
        assert_eq!(
            validate::delete_range(&DeleteRangeRequest::default()),
            Err(EmptyKey)
        );
    }

    #[test]
    fn invalid_operation_anywhere_rejects_the_transaction() {
        let nested = |txn| success(vec![operation_of(Request::RequestTxn(txn))]);
        let compare = |key: &'static str| TxnRequest {
            compare: vec![WireCompare {
                key: key.into(),
                ..WireCompare::default()
            }],
            ..TxnRequest::default()
        };
        let ignoring = PutRequest {
            value: "v".into(),
            ignore_value: true,
            ..put_of("k")
        };
        let unsorted = RangeRequest {
            sort_target: 9,
            ..range_of("k")
        };
        for (txn, expected) in [
            (compare("k"), Ok(())),
            (compare(""), Err(Invalid::EmptyKey)),
            (
                success(vec![RequestOp::default()]),
                Err(Invalid::NoOperation),
            ),
            (
                success(vec![operation_of(Request::RequestPut(put_of("")))]),
                Err(Invalid::EmptyKey),
            ),
            (
                success(vec![operation_of(Request::RequestPut(ignoring))]),
                Err(Invalid::ValueProvided),
            ),
            (
                success(vec![operation_of(Request::RequestRange(unsorted))]),
                Err(Invalid::SortOption),
            ),
            (
                success(vec![
                    operation_of(Request::RequestPut(put_of("k"))),
                    operation_of(Request::RequestPut(put_of("k"))),
                ]),
                Err(Invalid::DuplicateKey),
            ),
        ] {
            assert_eq!(validate::txn(&txn, 128), expected, "{txn:?}");
            assert_eq!(
                validate::txn(&nested(txn.clone()), 128),
                expected,
                "nested {txn:?}"
            );
            let otherwise = TxnRequest {
                failure: txn.success.clone(),
                ..TxnRequest::default()
            };
            if txn.compare.is_empty() {
                assert_eq!(validate::txn(&otherwise, 128), expected, "failure {txn:?}");
            }
        }
    }

    #[test]
    fn the_operation_limit_applies_to_each_path_through_nested_transactions() {
        let ranges = |count| vec![operation_of(Request::RequestRange(range_of("k"))); count];
        let max = Err(Invalid::TooManyOperations);
        assert_eq!(validate::txn(&success(ranges(128)), 128), Ok(()));
        assert_eq!(validate::txn(&success(ranges(129)), 128), max);
        let compares = vec![
            WireCompare {
                key: "k".into(),
                ..WireCompare::default()
            };
            129
        ];
        assert_eq!(
            validate::txn(
                &TxnRequest {
                    compare: compares,
                    ..Default::default()
                },
                128
            ),
            max
        );
        // 100 operations at the top level leave 28 for each nested transaction.
        let with = |nested: usize| {
            let mut operations = ranges(99);
            operations.push(operation_of(Request::RequestTxn(success(ranges(nested)))));
            success(operations)
        };
        assert_eq!(validate::txn(&with(28), 128), Ok(()));
        assert_eq!(validate::txn(&with(29), 128), max);
        let chain = |depth| {
            (0..depth).fold(TxnRequest::default(), |inner, _| {
                success(vec![operation_of(Request::RequestTxn(inner))])
            })
        };
        assert_eq!(validate::txn(&chain(127), 128), Ok(()));
        assert_eq!(validate::txn(&chain(128), 128), Ok(()));
        assert_eq!(validate::txn(&chain(129), 128), max);
    }

    #[test]
    fn the_size_limit_counts_etcds_framing() {
        // Observed: a put with a value of 1,572,000 bytes passes, one of 1,572,864 does not.
        let limit = 1_572_864;
        assert_eq!(validate::entry_size(1_572_010, limit), Ok(()));
        assert_eq!(
            validate::entry_size(1_572_870, limit),
            Err(Invalid::TooLarge)
        );
        assert_eq!(validate::entry_size(limit - 18, limit), Ok(()));
        assert_eq!(
            validate::entry_size(limit - 17, limit),
            Err(Invalid::TooLarge)
        );
    }

    #[test]
    fn transaction_with_only_ranges_is_read_only() {
        let range = |serializable| {
            operation_of(Request::RequestRange(RangeRequest {
                serializable,
                ..range_of("k")
            }))
        };
        let serializable = |txn: &TxnRequest| read_only(txn).map(|read| read.serializable);
        assert_eq!(serializable(&success(vec![range(true)])), Some(true));
        assert_eq!(
            serializable(&success(vec![range(true), range(false)])),
            Some(false)
        );
        let both = TxnRequest {
            success: vec![range(true)],
            failure: vec![range(false)],
            compare: vec![],
        };
        assert_eq!(serializable(&both), Some(false));
        // A transaction without ranges is linearizable.
        assert_eq!(serializable(&TxnRequest::default()), Some(false));
        let writes = TxnRequest {
            success: vec![range(true)],
            failure: vec![operation_of(Request::RequestPut(put_of("k")))],
            compare: vec![],
        };
        assert_eq!(serializable(&writes), None);
        let nested = operation_of(Request::RequestTxn(success(vec![range(true)])));
        assert_eq!(serializable(&success(vec![nested])), None);
    }

    /// A copy of how etcd evaluates a comparison: the check for a missing key, then `compareKV`.
    fn etcds(wire: &WireCompare, kv: Option<&KeyValue>) -> bool {
        use std::cmp::Ordering;
        let missing = KeyValue::default();
        if kv.is_none() && wire.target == i32::from(WireTarget::Value) {
            return false;
        }
        let kv = kv.unwrap_or(&missing);
        let number = |found: i64, wanted: Option<i64>| found.cmp(&wanted.unwrap_or(0));
        let union = &wire.target_union;
        let ordering = match WireTarget::try_from(wire.target) {
            Ok(WireTarget::Version) => number(
                kv.version,
                if let Some(TargetUnion::Version(n)) = union {
                    Some(*n)
                } else {
                    None
                },
            ),
            Ok(WireTarget::Create) => number(
                kv.create_revision,
                if let Some(TargetUnion::CreateRevision(n)) = union {
                    Some(*n)
                } else {
                    None
                },
            ),
            Ok(WireTarget::Mod) => number(
                kv.mod_revision,
                if let Some(TargetUnion::ModRevision(n)) = union {
                    Some(*n)
                } else {
                    None
                },
            ),
            Ok(WireTarget::Lease) => number(
                kv.lease,
                if let Some(TargetUnion::Lease(n)) = union {
                    Some(*n)
                } else {
                    None
                },
            ),
            Ok(WireTarget::Value) => match union {
                Some(TargetUnion::Value(value)) => kv.value.cmp(value),
                _ => kv.value.cmp(&Bytes::new()),
            },
            Err(_) => Ordering::Equal,
        };
        match CompareResult::try_from(wire.result) {
            Ok(CompareResult::Equal) => ordering == Ordering::Equal,
            Ok(CompareResult::NotEqual) => ordering != Ordering::Equal,
            Ok(CompareResult::Greater) => ordering == Ordering::Greater,
            Ok(CompareResult::Less) => ordering == Ordering::Less,
            Err(_) => true,
        }
    }

    /// Evaluates our comparison as the state machine is specified to.
    fn ours(compare: &Compare, kv: Option<&KeyValue>) -> bool {
        let missing = KeyValue::default();
        if kv.is_none() && matches!(compare.target, CompareTarget::Value(_)) {
            return false;
        }
        let kv = kv.unwrap_or(&missing);
        let ordering = match &compare.target {
            CompareTarget::Version(n) => kv.version.cmp(n),
            CompareTarget::Create(n) => kv.create_revision.cmp(n),
            CompareTarget::Mod(n) => kv.mod_revision.cmp(n),
            CompareTarget::Lease(n) => kv.lease.cmp(n),
            CompareTarget::Value(value) => kv.value.cmp(value),
        };
        match compare.relation {
            Relation::Equal => ordering.is_eq(),
            Relation::NotEqual => ordering.is_ne(),
            Relation::Greater => ordering.is_gt(),
            Relation::Less => ordering.is_lt(),
        }
    }

    proptest! {
        /// Includes unknown targets and results, and unions that don't match the target.
        #[test]
        fn comparisons_evaluate_as_in_etcd(
            result in -1..6_i32,
            target in -1..7_i32,
            union in 0..6_u8,
            wanted in -1..3_i64,
            found in prop::option::of((1..3_i64, 0..3_i64)),
        ) {
            let target_union = match union {
                0 => Some(TargetUnion::Version(wanted)),
                1 => Some(TargetUnion::CreateRevision(wanted)),
                2 => Some(TargetUnion::ModRevision(wanted)),
                3 => Some(TargetUnion::Lease(wanted)),
                4 => Some(TargetUnion::Value(wanted.to_string().into())),
                _ => None,
            };
            let wire = WireCompare { result, target, key: "k".into(), target_union, ..Default::default() };
            let kv = found.map(|(positive, other)| KeyValue {
                key: "k".into(),
                create_revision: positive,
                mod_revision: positive,
                version: positive,
                value: other.to_string().into(),
                lease: other,
            });
            let command = compare(wire.clone());
            prop_assert_eq!(ours(&command, kv.as_ref()), etcds(&wire, kv.as_ref()), "{:?}", wire);
        }

        #[test]
        fn converting_a_range_request_preserves_every_option(
            range_end in prop_oneof![Just(""), Just("\0"), Just("z")],
            numbers in prop::array::uniform6(any::<i64>()),
            sort_order in 0..3_i32,
            sort_target in 0..5_i32,
            keys_only: bool,
            count_only: bool,
        ) {
            let [limit, revision, min_mod, max_mod, min_create, max_create] = numbers;
            let query = range_query(RangeRequest {
                key: "k".into(),
                range_end: range_end.into(),
                limit,
                revision,
                sort_order,
                sort_target,
                serializable: true,
                keys_only,
                count_only,
                min_mod_revision: min_mod,
                max_mod_revision: max_mod,
                min_create_revision: min_create,
                max_create_revision: max_create,
            })
            .unwrap();
            let end = match range_end {
                "" => RangeEnd::Single,
                "\0" => RangeEnd::Unbounded,
                other => RangeEnd::Before(other.into()),
            };
            prop_assert_eq!(query.range, KeyRange { start: "k".into(), end });
            prop_assert_eq!(
                [query.limit, query.revision, query.min_mod_revision, query.max_mod_revision,
                 query.min_create_revision, query.max_create_revision],
                numbers
            );
            prop_assert_eq!((query.keys_only, query.count_only), (keys_only, count_only));
            prop_assert_eq!(query.sort_order as i32, sort_order);
            prop_assert_eq!(query.sort_target as i32, sort_target);
        }
    }

    #[test]
    fn converting_a_put_does_not_copy_its_value() {
        let value = Bytes::from(vec![7; 4096]);
        let pointer = value.as_ptr();
        let command = put(PutRequest {
            value,
            ..put_of("k")
        });
        assert_eq!(command.value.as_ptr(), pointer);
    }

    /// `config::REQUEST_BYTES_MAX` relies on this ratio.
    #[test]
    fn an_encoded_command_is_at_most_nine_quarters_the_size_of_its_request() {
        let odd = WireCompare {
            target: 77,
            key: "k".into(),
            ..WireCompare::default()
        };
        let range = operation_of(Request::RequestRange(range_of("k")));
        let nested = operation_of(Request::RequestTxn(TxnRequest::default()));
        for dense in [
            success(vec![range; 1000]),
            success(vec![nested; 1000]),
            TxnRequest {
                compare: vec![odd; 1000],
                ..TxnRequest::default()
            },
        ] {
            let message_bytes = prost::Message::encoded_len(&dense);
            let mut batch = quorate_store::state_machine::BatchBuilder::new();
            batch.push(&quorate_store::state_machine::Command::Txn(
                txn(dense).unwrap(),
            ));
            let bytes = batch.finish().len();
            assert!(bytes * 4 <= message_bytes * 9, "{bytes} of {message_bytes}");
        }
    }
}
