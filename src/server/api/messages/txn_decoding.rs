//! Decoding a transaction.
//!
//! etcd accepts transactions nested 127 deep, which is 254 levels of messages, but prost stops at 100. Disabling
//! prost's limit would let a few kilobytes of nested groups overflow the stack, in any message on any port. So the
//! limit stays, and this module decodes the two mutually recursive messages, `TxnRequest` and `RequestOp`, with its own
//! depth limit. That limit also bounds the recursion of all code that later walks or drops the tree.

use bytes::{Buf, Bytes};
use prost::DecodeError;
use prost::encoding::{DecodeContext, WireType, decode_key, message, skip_field};
use quorate_proto::etcdserverpb::request_op::Request;
use quorate_proto::etcdserverpb::{RequestOp, TxnRequest};

/// The maximum nesting depth of transactions, which is the same as in the log's decoder.
pub(crate) use quorate_store::state_machine::codec::NESTING_MAX;

#[derive(Debug)]
pub(in crate::api) enum TxnDecodeError {
    Malformed(DecodeError),
    TooDeep,
}

impl From<DecodeError> for TxnDecodeError {
    fn from(error: DecodeError) -> Self {
        Self::Malformed(error)
    }
}

/// Gives the same result as prost: unknown fields are skipped, and repeated oneofs are merged.
pub(in crate::api) fn decode(bytes: Bytes) -> Result<TxnRequest, TxnDecodeError> {
    let mut txn = TxnRequest::default();
    merge_txn(&mut txn, bytes, NESTING_MAX)?;
    Ok(txn)
}

fn merge_txn(
    txn: &mut TxnRequest,
    mut bytes: Bytes,
    levels_left: usize,
) -> Result<(), TxnDecodeError> {
    while bytes.has_remaining() {
        let (field, wire_type) = decode_key(&mut bytes)?;
        match field {
            1 => {
                let context = DecodeContext::default();
                message::merge_repeated(wire_type, &mut txn.compare, &mut bytes, context)?;
            }
            2 => txn.success.push(decode_operation(
                nested(wire_type, &mut bytes)?,
                levels_left,
            )?),
            3 => txn.failure.push(decode_operation(
                nested(wire_type, &mut bytes)?,
                levels_left,
            )?),
            _ => skip_field(wire_type, field, &mut bytes, DecodeContext::default())?,
        }
    }
    Ok(())
}

fn decode_operation(mut bytes: Bytes, levels_left: usize) -> Result<RequestOp, TxnDecodeError> {
    let mut request = None;
    while bytes.has_remaining() {
        let (field, wire_type) = decode_key(&mut bytes)?;
        let context = DecodeContext::default();
        request = match (field, request) {
            (1, previous) => {
                let mut range = match previous {
                    Some(Request::RequestRange(range)) => range,
                    _ => Default::default(),
                };
                message::merge(wire_type, &mut range, &mut bytes, context)?;
                Some(Request::RequestRange(range))
            }
            (2, previous) => {
                let mut put = match previous {
                    Some(Request::RequestPut(put)) => put,
                    _ => Default::default(),
                };
                message::merge(wire_type, &mut put, &mut bytes, context)?;
                Some(Request::RequestPut(put))
            }
            (3, previous) => {
                let mut delete = match previous {
                    Some(Request::RequestDeleteRange(delete)) => delete,
                    _ => Default::default(),
                };
                message::merge(wire_type, &mut delete, &mut bytes, context)?;
                Some(Request::RequestDeleteRange(delete))
            }
            (4, previous) => {
                let mut txn = match previous {
                    Some(Request::RequestTxn(txn)) => txn,
                    _ => Default::default(),
                };
                let body = nested(wire_type, &mut bytes)?;
                let left = levels_left.checked_sub(1).ok_or(TxnDecodeError::TooDeep)?;
                merge_txn(&mut txn, body, left)?;
                Some(Request::RequestTxn(txn))
            }
            (_, previous) => {
                skip_field(wire_type, field, &mut bytes, context)?;
                previous
            }
        };
    }
    Ok(RequestOp { request })
}

/// The bytes of an embedded message: a slice, not a copy.
fn nested(wire_type: WireType, bytes: &mut Bytes) -> Result<Bytes, DecodeError> {
    let mut body = Bytes::new();
    prost::encoding::bytes::merge(wire_type, &mut body, bytes, DecodeContext::default())?;
    Ok(body)
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;
    use prost::Message;
    use quorate_proto::etcdserverpb::compare::TargetUnion;
    use quorate_proto::etcdserverpb::{Compare, DeleteRangeRequest, PutRequest, RangeRequest};

    fn bytes() -> impl Strategy<Value = Bytes> {
        prop::collection::vec(any::<u8>(), 0..6).prop_map(Bytes::from)
    }

    fn compare() -> impl Strategy<Value = Compare> {
        let union = prop_oneof![
            Just(None),
            any::<i64>().prop_map(|n| Some(TargetUnion::Version(n))),
            any::<i64>().prop_map(|n| Some(TargetUnion::Lease(n))),
            bytes().prop_map(|value| Some(TargetUnion::Value(value))),
        ];
        (any::<i32>(), any::<i32>(), bytes(), bytes(), union).prop_map(
            |(result, target, key, range_end, target_union)| Compare {
                result,
                target,
                key,
                range_end,
                target_union,
            },
        )
    }

    fn operation() -> impl Strategy<Value = RequestOp> {
        let leaf = prop_oneof![
            Just(None),
            (bytes(), bytes(), any::<i64>()).prop_map(|(key, range_end, limit)| Some(
                Request::RequestRange(RangeRequest {
                    key,
                    range_end,
                    limit,
                    ..Default::default()
                })
            )),
            (bytes(), bytes(), any::<i64>()).prop_map(|(key, value, lease)| Some(
                Request::RequestPut(PutRequest {
                    key,
                    value,
                    lease,
                    ..Default::default()
                })
            )),
            (bytes(), bytes()).prop_map(|(key, range_end)| Some(Request::RequestDeleteRange(
                DeleteRangeRequest {
                    key,
                    range_end,
                    prev_kv: true
                }
            ))),
        ]
        .prop_map(|request| RequestOp { request });
        leaf.prop_recursive(6, 24, 3, |inner| {
            let list = || prop::collection::vec(inner.clone(), 0..3);
            (prop::collection::vec(compare(), 0..2), list(), list()).prop_map(
                |(compare, success, failure)| RequestOp {
                    request: Some(Request::RequestTxn(TxnRequest {
                        compare,
                        success,
                        failure,
                    })),
                },
            )
        })
    }

    fn txn() -> impl Strategy<Value = TxnRequest> {
        let list = || prop::collection::vec(operation(), 0..4);
        (prop::collection::vec(compare(), 0..3), list(), list()).prop_map(
            |(compare, success, failure)| TxnRequest {
                compare,
                success,
                failure,
            },
        )
    }

    proptest! {
        #[test]
        fn transactions_round_trip(txn in txn()) {
            let decoded = decode(txn.encode_to_vec().into());
            prop_assert_eq!(decoded.ok(), Some(txn));
        }

        /// For any input, both decoders return the same message or both fail.
        #[test]
        fn mutated_transactions_decode_as_in_prost(
            mut encoded in txn().prop_map(|txn| txn.encode_to_vec()),
            noise in prop::collection::vec((any::<prop::sample::Index>(), any::<u8>()), 0..4),
        ) {
            for (place, byte) in noise {
                if !encoded.is_empty() {
                    let place = place.index(encoded.len());
                    encoded[place] = byte;
                }
            }
            let prosts = TxnRequest::decode(&encoded[..]).ok();
            prop_assert_eq!(decode(encoded.into()).ok(), prosts);
        }

        #[test]
        fn random_bytes_decode_as_in_prost(garbage in prop::collection::vec(any::<u8>(), 0..200)) {
            let prosts = TxnRequest::decode(&garbage[..]).ok();
            prop_assert_eq!(decode(garbage.into()).ok(), prosts);
        }
    }

    /// Encodes transactions nested `depth` deep, without recursion.
    fn nested_bytes(depth: usize) -> Vec<u8> {
        let mut inner: Vec<u8> = Vec::new();
        for _ in 0..depth {
            for field in [4, 2] {
                let mut outer = Vec::with_capacity(inner.len() + 6);
                prost::encoding::encode_key(field, WireType::LengthDelimited, &mut outer);
                prost::encoding::encode_varint(inner.len() as u64, &mut outer);
                outer.extend_from_slice(&inner);
                inner = outer;
            }
        }
        inner
    }

    fn depth(txn: &TxnRequest) -> usize {
        let mut depth = 0;
        let mut level = txn;
        while let Some(RequestOp {
            request: Some(Request::RequestTxn(inner)),
        }) = level.success.first()
        {
            depth += 1;
            level = inner;
        }
        depth
    }

    #[test]
    fn nesting_is_accepted_up_to_the_limit() {
        for levels in [0, 1, 49, 50, 51, 127, 128, NESTING_MAX] {
            let txn = decode(nested_bytes(levels).into()).unwrap();
            assert_eq!(depth(&txn), levels);
        }
        for levels in [NESTING_MAX + 1, 5_000, 60_000] {
            let error = decode(nested_bytes(levels).into()).unwrap_err();
            assert!(
                matches!(error, TxnDecodeError::TooDeep),
                "{levels}: {error:?}"
            );
        }
    }

    #[test]
    fn deeply_nested_groups_are_rejected() {
        // Repeated start-group tags, placed in the transaction, in an operation, and in an operation's request.
        let groups = vec![0x0b; 1 << 20];
        assert!(matches!(
            decode(groups.clone().into()),
            Err(TxnDecodeError::Malformed(_))
        ));
        let groups = vec![0x7b; 1 << 20];
        assert!(matches!(
            decode(groups.clone().into()),
            Err(TxnDecodeError::Malformed(_))
        ));
        for fields in [vec![2], vec![1], vec![2, 1], vec![2, 4], vec![2, 4, 1]] {
            let mut inner = groups.clone();
            for field in fields.iter().rev() {
                let mut outer = Vec::new();
                prost::encoding::encode_key(*field, WireType::LengthDelimited, &mut outer);
                prost::encoding::encode_varint(inner.len() as u64, &mut outer);
                outer.extend_from_slice(&inner);
                inner = outer;
            }
            let error = decode(inner.into()).unwrap_err();
            assert!(matches!(error, TxnDecodeError::Malformed(_)), "{fields:?}");
        }
    }

    #[test]
    fn decoding_does_not_copy_values() {
        let put = PutRequest {
            value: Bytes::from(vec![7; 4096]),
            ..PutRequest::default()
        };
        let operation = RequestOp {
            request: Some(Request::RequestPut(put)),
        };
        let txn = TxnRequest {
            success: vec![operation],
            ..TxnRequest::default()
        };
        let message = Bytes::from(txn.encode_to_vec());
        let range = message.as_ptr_range();
        let decoded = decode(message).unwrap();
        let Some(Request::RequestPut(put)) = &decoded.success[0].request else {
            panic!()
        };
        assert!(range.contains(&put.value.as_ptr()));
    }
}
