//! Encodes and decodes the replies to a forwarded batch.

use super::batch::{COMMAND_FORMAT_VERSION, check_version};
use super::words::{
    Reader, put_alarm, put_flag, put_key_value, put_list, put_optional_pair, put_range_result,
};
use super::{CodecError, LEVELS_MAX};
use crate::auth;
use crate::state_machine::outcome::{
    OperationOutcome, OperationResult, Outcome, Refusal, Reply, TxnOutcome,
};
use crate::storage::varint::{put_i64, put_u64};
use bytes::{BufMut, Bytes, BytesMut};
use quorate_base::types::KeyValue;

/// Outcome tags. Never reuse a number.
const PUT: u8 = 1;
const DELETE_RANGE: u8 = 2;
const TXN: u8 = 3;
const COMPACTED: u8 = 4;
const PUBLISHED: u8 = 5;
/// The tag of a range result, which occurs only inside a transaction.
const RANGE: u8 = 6;
const OMITTED: u8 = 7;
const LEASE_GRANTED: u8 = 17;
const LEASE_REVOKED: u8 = 18;
const LEASE_CHECKPOINTED: u8 = 19;
const ALARM: u8 = 20;
const DOWNGRADE_NOTED: u8 = 22;
const LEVEL_RAISED: u8 = 23;
const CLAIMED: u8 = 11;
const AUTH_CHANGED: u8 = 24;
const FILLED: u8 = 25;
const QUOTA_CHANGED: u8 = 26;
/// The tag of a refusal is this value plus the refusal's number.
const REFUSED: u8 = 0x80;

/// Auth refusals have their own numbering, which starts at this offset.
const AUTH_REFUSED: u8 = 32;

/// The number of the one refusal that has a field.
const OVER_QUOTA: u8 = 31;

const REFUSALS: [Refusal; 13] = [
    Refusal::Compacted,
    Refusal::FutureRevision,
    Refusal::LeaseNotFound,
    Refusal::KeyNotFound,
    Refusal::TooLarge,
    Refusal::LeaseExists,
    Refusal::Fenced,
    Refusal::NoSpace,
    Refusal::Corrupt,
    Refusal::MemberRemoved,
    Refusal::MemberKnownElsewhere,
    Refusal::OtherHistory,
    Refusal::QuotaConflict,
];

fn refusal_tag(refusal: Refusal) -> u8 {
    REFUSED
        | match refusal {
            Refusal::Compacted => 0,
            Refusal::FutureRevision => 1,
            Refusal::LeaseNotFound => 2,
            Refusal::KeyNotFound => 3,
            Refusal::TooLarge => 4,
            Refusal::LeaseExists => 5,
            Refusal::Fenced => 6,
            Refusal::NoSpace => 7,
            Refusal::Corrupt => 8,
            Refusal::MemberRemoved => 9,
            Refusal::MemberKnownElsewhere => 10,
            Refusal::OtherHistory => 11,
            Refusal::QuotaConflict => 12,
            Refusal::OverQuota { .. } => OVER_QUOTA,
            Refusal::Auth(refusal) => AUTH_REFUSED + refusal.number(),
        }
}

pub fn encode_replies(replies: &[Reply]) -> Bytes {
    let mut out = BytesMut::new();
    out.put_u8(COMMAND_FORMAT_VERSION);
    put_list(&mut out, replies, put_reply);
    out.freeze()
}

fn put_reply(out: &mut BytesMut, reply: &Reply) {
    put_i64(out, reply.revision);
    match &reply.result {
        Ok(outcome) => put_outcome(out, outcome),
        Err(refusal) => out.put_u8(refusal_tag(*refusal)),
    }
    if let Err(Refusal::OverQuota { id }) = reply.result {
        put_u64(out, id);
    }
}

/// The reverse of [`encode_replies`]. Keys and values are slices of `bytes`.
#[allow(
    clippy::needless_pass_by_value,
    reason = "the replies share these bytes from here on"
)]
pub fn decode_replies(bytes: Bytes) -> Result<Vec<Reply>, CodecError> {
    let mut reader = Reader::new(&bytes, check_version(&bytes)?);
    let replies = reader.list(|reader| {
        let revision = reader.input.i64()?;
        let tag = reader.input.u8()?;
        let result = match tag.checked_sub(REFUSED) {
            Some(OVER_QUOTA) => Err(Refusal::OverQuota {
                id: reader.input.u64()?,
            }),
            Some(number) => Err(read_refusal(number)?),
            None => Ok(read_outcome(reader, tag)?),
        };
        Ok(Reply { revision, result })
    })?;
    reader.end()?;
    Ok(replies)
}

fn read_refusal(number: u8) -> Result<Refusal, CodecError> {
    let refusal = match number.checked_sub(AUTH_REFUSED) {
        None => REFUSALS.get(usize::from(number)).copied(),
        Some(number) => {
            let refusal = auth::Refusal::ALL.get(usize::from(number));
            refusal.copied().map(Refusal::Auth)
        }
    };
    refusal.ok_or(CodecError::Malformed)
}

fn put_outcome(out: &mut BytesMut, outcome: &Outcome) {
    match outcome {
        Outcome::Put { prev_kv } => put_put(out, prev_kv.as_ref()),
        Outcome::DeleteRange { deleted, prev_kvs } => put_delete(out, *deleted, prev_kvs),
        Outcome::Txn(txn) => put_txn(out, txn),
        Outcome::Compacted => out.put_u8(COMPACTED),
        Outcome::Published => out.put_u8(PUBLISHED),
        Outcome::DowngradeNoted => out.put_u8(DOWNGRADE_NOTED),
        Outcome::LevelRaised => out.put_u8(LEVEL_RAISED),
        Outcome::Alarm(alarm) => {
            out.put_u8(ALARM);
            put_flag(out, alarm.is_some());
            if let Some(alarm) = alarm {
                put_alarm(out, *alarm);
            }
        }
        Outcome::Claimed => out.put_u8(CLAIMED),
        Outcome::QuotaChanged => out.put_u8(QUOTA_CHANGED),
        Outcome::Filled => out.put_u8(FILLED),
        Outcome::AuthChanged => out.put_u8(AUTH_CHANGED),
        Outcome::Omitted { bytes } => {
            out.put_u8(OMITTED);
            put_u64(out, *bytes);
        }
        // The unfinished reads need views of this member's store, which can't be sent. So the receiver must build its
        // own reply.
        Outcome::UnfinishedTxn(_) => {
            out.put_u8(OMITTED);
            put_u64(out, 0);
        }
        Outcome::LeaseGranted => out.put_u8(LEASE_GRANTED),
        Outcome::LeaseRevoked { whole } => {
            out.put_u8(LEASE_REVOKED);
            put_flag(out, *whole);
        }
        Outcome::LeaseCheckpointed => out.put_u8(LEASE_CHECKPOINTED),
    }
}

fn read_outcome(reader: &mut Reader<'_>, tag: u8) -> Result<Outcome, CodecError> {
    Ok(match tag {
        PUT => Outcome::Put {
            prev_kv: reader.optional_pair()?,
        },
        DELETE_RANGE => Outcome::DeleteRange {
            deleted: reader.input.i64()?,
            prev_kvs: reader.list(Reader::key_value)?,
        },
        TXN => Outcome::Txn(read_txn(reader, LEVELS_MAX)?),
        COMPACTED => Outcome::Compacted,
        PUBLISHED => Outcome::Published,
        DOWNGRADE_NOTED => Outcome::DowngradeNoted,
        LEVEL_RAISED => Outcome::LevelRaised,
        ALARM => Outcome::Alarm(if reader.flag()? {
            Some(reader.alarm()?)
        } else {
            None
        }),
        CLAIMED => Outcome::Claimed,
        FILLED => Outcome::Filled,
        QUOTA_CHANGED => Outcome::QuotaChanged,
        AUTH_CHANGED => Outcome::AuthChanged,
        OMITTED => Outcome::Omitted {
            bytes: reader.input.u64()?,
        },
        LEASE_GRANTED => Outcome::LeaseGranted,
        LEASE_REVOKED => Outcome::LeaseRevoked {
            whole: reader.flag()?,
        },
        LEASE_CHECKPOINTED => Outcome::LeaseCheckpointed,
        _ => return Err(CodecError::Malformed),
    })
}

fn put_put(out: &mut BytesMut, prev_kv: Option<&KeyValue>) {
    out.put_u8(PUT);
    put_optional_pair(out, prev_kv);
}

fn put_delete(out: &mut BytesMut, deleted: i64, prev_kvs: &[KeyValue]) {
    out.put_u8(DELETE_RANGE);
    put_i64(out, deleted);
    put_list(out, prev_kvs, put_key_value);
}

fn put_txn(out: &mut BytesMut, txn: &TxnOutcome) {
    out.put_u8(TXN);
    put_flag(out, txn.succeeded);
    put_list(out, &txn.responses, |out, response| {
        put_i64(out, response.revision);
        match &response.result {
            OperationResult::Range(result) => {
                out.put_u8(RANGE);
                put_range_result(out, result);
            }
            OperationResult::Put { prev_kv } => put_put(out, prev_kv.as_ref()),
            OperationResult::DeleteRange { deleted, prev_kvs } => {
                put_delete(out, *deleted, prev_kvs);
            }
            OperationResult::Txn(txn) => put_txn(out, txn),
        }
    });
}

/// `depth` is the number of nesting levels still allowed, including this one.
fn read_txn(reader: &mut Reader<'_>, depth: usize) -> Result<TxnOutcome, CodecError> {
    let depth = depth.checked_sub(1).ok_or(CodecError::TooDeep)?;
    let succeeded = reader.flag()?;
    let responses = reader.list(|reader| {
        let revision = reader.input.i64()?;
        let result = match reader.input.u8()? {
            RANGE => OperationResult::Range(reader.range_result()?),
            PUT => OperationResult::Put {
                prev_kv: reader.optional_pair()?,
            },
            DELETE_RANGE => OperationResult::DeleteRange {
                deleted: reader.input.i64()?,
                prev_kvs: reader.list(Reader::key_value)?,
            },
            TXN => OperationResult::Txn(read_txn(reader, depth)?),
            _ => return Err(CodecError::Malformed),
        };
        Ok(OperationOutcome { revision, result })
    })?;
    Ok(TxnOutcome {
        succeeded,
        responses,
    })
}
