//! Converts outcomes to wire messages, and re-exports the conversions of requests. `Bytes` are moved, never copied.

use crate::api::messages::header;
use quorate_base::types::{KeyRange, KeyValue, RangeResult};
pub(in crate::api) use quorate_etcd_requests::convert::{
    delete_range, put, range_query, read_only, txn,
};
use quorate_proto::etcdserverpb::response_op::Response;
use quorate_proto::etcdserverpb::{self as wire, ResponseHeader};
use quorate_proto::mvccpb;
use quorate_store::mvcc::Piece;
use quorate_store::state_machine::outcome::{OperationOutcome, OperationResult, TxnOutcome};

pub(in crate::api) fn key_value(kv: KeyValue) -> mvccpb::KeyValue {
    mvccpb::KeyValue {
        key: kv.key,
        create_revision: kv.create_revision,
        mod_revision: kv.mod_revision,
        version: kv.version,
        value: kv.value,
        lease: kv.lease,
    }
}

pub(in crate::api) fn key_values(kvs: Vec<KeyValue>) -> Vec<mvccpb::KeyValue> {
    kvs.into_iter().map(key_value).collect()
}

pub(in crate::api) fn range_response(
    header: ResponseHeader,
    result: RangeResult,
) -> wire::RangeResponse {
    wire::RangeResponse {
        header: Some(header),
        kvs: key_values(result.kvs),
        more: result.more,
        count: result.count,
    }
}

/// Only a stream's last message has a header, `more` and `count`, so `header` is called only for that one.
pub(in crate::api) fn range_piece(
    piece: Piece,
    header: impl FnOnce() -> ResponseHeader,
) -> wire::RangeStreamResponse {
    wire::RangeStreamResponse {
        range_response: Some(wire::RangeResponse {
            header: piece.end.map(|_| header()),
            kvs: key_values(piece.kvs),
            more: piece.end.is_some_and(|end| end.more),
            count: piece.end.map_or(0, |end| end.count),
        }),
    }
}

/// A nested transaction's response has an empty header, as in etcd.
pub(in crate::api) fn txn_response(
    header: Option<ResponseHeader>,
    outcome: TxnOutcome,
) -> wire::TxnResponse {
    wire::TxnResponse {
        header,
        succeeded: outcome.succeeded,
        responses: outcome.responses.into_iter().map(response_op).collect(),
    }
}

fn response_op(outcome: OperationOutcome) -> wire::ResponseOp {
    let header = header::of_operation(outcome.revision);
    wire::ResponseOp {
        response: Some(match outcome.result {
            OperationResult::Range(result) => {
                Response::ResponseRange(range_response(header, result))
            }
            OperationResult::Put { prev_kv } => Response::ResponsePut(wire::PutResponse {
                header: Some(header),
                prev_kv: prev_kv.map(key_value),
            }),
            OperationResult::DeleteRange { deleted, prev_kvs } => {
                Response::ResponseDeleteRange(wire::DeleteRangeResponse {
                    header: Some(header),
                    deleted,
                    prev_kvs: key_values(prev_kvs),
                })
            }
            OperationResult::Txn(outcome) => {
                Response::ResponseTxn(txn_response(Some(ResponseHeader::default()), outcome))
            }
        }),
    }
}

/// All keys in the queue of the lock or election `name`.
pub(in crate::api) fn queue_range(name: &[u8]) -> KeyRange {
    KeyRange::from_wire([name, b"/"].concat().into(), [name, b"0"].concat().into())
}
#[cfg(test)]
mod tests {
    use super::*;
    use bytes::Bytes;

    #[test]
    fn converting_a_range_does_not_copy_its_values() {
        let value = Bytes::from(vec![7; 4096]);
        let pointer = value.as_ptr();
        let kv = KeyValue {
            value,
            ..KeyValue::default()
        };
        let result = RangeResult {
            kvs: vec![kv],
            more: true,
            count: 9,
        };
        let response = range_response(ResponseHeader::default(), result);
        assert_eq!(response.kvs[0].value.as_ptr(), pointer);
        assert_eq!((response.more, response.count), (true, 9));
    }

    #[test]
    fn headers_inside_a_transaction_response_match_etcd() {
        let of = |revision, result| OperationOutcome { revision, result };
        let inner = TxnOutcome {
            succeeded: true,
            responses: vec![of(4, OperationResult::Put { prev_kv: None })],
        };
        let outcome = TxnOutcome {
            succeeded: false,
            responses: vec![
                of(3, OperationResult::Range(RangeResult::default())),
                of(
                    4,
                    OperationResult::DeleteRange {
                        deleted: 2,
                        prev_kvs: Vec::new(),
                    },
                ),
                of(4, OperationResult::Txn(inner)),
            ],
        };
        let header = ResponseHeader {
            cluster_id: 1,
            member_id: 2,
            revision: 4,
            raft_term: 5,
        };
        let response = txn_response(Some(header), outcome);
        assert_eq!((response.header, response.succeeded), (Some(header), false));
        let only = |revision| {
            Some(ResponseHeader {
                revision,
                ..ResponseHeader::default()
            })
        };
        let [range, delete, txn] = response.responses.as_slice() else {
            panic!()
        };
        let Some(Response::ResponseRange(range)) = &range.response else {
            panic!()
        };
        assert_eq!(range.header, only(3));
        let Some(Response::ResponseDeleteRange(delete)) = &delete.response else {
            panic!()
        };
        assert_eq!((delete.header, delete.deleted), (only(4), 2));
        let Some(Response::ResponseTxn(txn)) = &txn.response else {
            panic!()
        };
        assert_eq!((txn.header, txn.succeeded), (only(0), true));
        let Some(Response::ResponsePut(put)) = &txn.responses[0].response else {
            panic!()
        };
        assert_eq!(put.header, only(4));
    }
}
