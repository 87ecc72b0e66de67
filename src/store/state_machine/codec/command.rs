//! Encodes and decodes a single command.

use super::auth::{put_auth, put_change, read_auth, read_change};
use super::words::{Reader, put_alarm, put_flag, put_key_range, put_list, put_query};
use super::{CodecError, LEVELS_MAX};
use crate::mvcc::{Counted, Cut, Quota, Shortage};
use crate::state_machine::command::{
    AlarmChange, Archived, Command, Compare, CompareTarget, DeleteRange, Fence, Fill, Host, Join,
    LeaseMark, MemberAttributes, Operation, Put, Relation, TokenId, Txn, WaiterChange, WaiterStep,
};
use crate::storage::varint::{put_bytes, put_i64, put_u64};
use bytes::{BufMut, BytesMut};

/// Command tags. Never reuse a number.
pub(super) const PUT: u8 = 1;
const DELETE_RANGE: u8 = 2;
const TXN: u8 = 3;
const COMPACT: u8 = 4;
const PUBLISH_MEMBER: u8 = 5;
/// The tag of a range read, which occurs only inside a transaction.
const RANGE: u8 = 6;
const LEASE_GRANT: u8 = 7;
const LEASE_REVOKE: u8 = 8;
const LEASE_CHECKPOINT: u8 = 9;
const ALARM: u8 = 10;
const DOWNGRADE: u8 = 12;
const CLAIM_MEMBER: u8 = 11;
/// This and the following commands need [`super::LEVELED_FORMAT_VERSION`].
const RAISE_LEVEL: u8 = 13;

const CHANGE_AUTH: u8 = 14;
const ISSUE_TOKEN: u8 = 15;
const AGE_TOKENS: u8 = 16;
const FILL: u8 = 17;
const SET_UNDO_RETENTION: u8 = 18;
const ARCHIVED: u8 = 19;
const DROP_HISTORY: u8 = 20;
/// Not a command, but a [stamp](super::stamp) for the commands before it.
pub(super) const STAMP: u8 = 21;
const END_TOKEN: u8 = 22;
const SET_QUOTA: u8 = 23;
const REMOVE_QUOTA: u8 = 24;
const MARK_LAPSED: u8 = 25;
const WAITER: u8 = 26;
/// A transaction, followed by its [`Join`].
const JOIN: u8 = 27;

/// Whether a command exists only in the second format of batches.
pub(super) fn needs_level(command: &Command) -> bool {
    matches!(
        command,
        Command::RaiseLevel { .. }
            | Command::SetUndoRetention { .. }
            | Command::DropHistory { .. }
            | Command::Archived { .. }
            | Command::SetQuota(_)
            | Command::RemoveQuota { .. }
            | Command::Fill(_)
            | Command::ChangeAuth(_)
            | Command::IssueToken { .. }
            | Command::EndToken { .. }
            | Command::MarkLapsed { .. }
            | Command::Waiter(_)
            | Command::Txn(Txn { join: Some(_), .. })
            | Command::AgeTokens { .. }
    )
}

#[expect(clippy::too_many_lines, reason = "one arm for each command")]
pub(super) fn put_command(out: &mut BytesMut, command: &Command) {
    match command {
        Command::Put(put) => put_put(out, put),
        Command::DeleteRange(delete) => put_delete(out, delete),
        Command::Txn(txn) => match &txn.join {
            None => put_txn(out, TXN, txn),
            Some(join) => {
                put_txn(out, JOIN, txn);
                put_bytes(out, &join.key);
                put_key_range(out, &join.queue);
                put_host(out, join.host);
            }
        },
        Command::Compact { revision } => {
            out.put_u8(COMPACT);
            put_i64(out, *revision);
        }
        Command::PublishMember(member) => {
            out.put_u8(PUBLISH_MEMBER);
            put_u64(out, member.node);
            put_bytes(out, member.name.as_bytes());
            put_list(out, &member.client_urls, |out, url| {
                put_bytes(out, url.as_bytes());
            });
        }
        Command::LeaseGrant { id, ttl } => {
            out.put_u8(LEASE_GRANT);
            put_i64(out, *id);
            put_i64(out, *ttl);
        }
        Command::LeaseRevoke { id, fence } => {
            out.put_u8(LEASE_REVOKE);
            put_i64(out, *id);
            put_flag(out, fence.is_some());
            if let Some(fence) = fence {
                put_u64(out, fence.term);
                put_u64(out, fence.granted_at);
            }
        }
        Command::LeaseCheckpoint { term, marks } => {
            out.put_u8(LEASE_CHECKPOINT);
            put_u64(out, *term);
            put_list(out, marks, |out, mark| {
                put_i64(out, mark.id);
                put_u64(out, mark.granted_at);
                put_i64(out, mark.remaining);
            });
        }
        Command::Alarm(change) => {
            out.put_u8(ALARM);
            put_flag(out, change.on);
            put_alarm(out, change.alarm);
        }
        Command::Downgrade { target } => {
            out.put_u8(DOWNGRADE);
            put_flag(out, target.is_some());
            if let Some(version) = target {
                put_bytes(out, version.as_bytes());
            }
        }
        Command::RaiseLevel { level } => {
            out.put_u8(RAISE_LEVEL);
            put_u64(out, (*level).into());
        }
        Command::SetUndoRetention {
            since,
            retention_ms,
        } => {
            out.put_u8(SET_UNDO_RETENTION);
            put_i64(out, *since);
            put_u64(out, *retention_ms);
        }
        Command::DropHistory { cut, shortage } => {
            out.put_u8(DROP_HISTORY);
            put_i64(out, cut.since);
            put_i64(out, cut.events_floor);
            put_u64(out, shortage.at_ms);
            put_flag(out, shortage.of_disk);
        }
        Command::Archived { term, archived } => {
            out.put_u8(ARCHIVED);
            put_u64(out, *term);
            put_flag(out, archived.is_some());
            if let Some(archived) = archived {
                archived.put(out);
            }
        }
        Command::Fill(step) => {
            out.put_u8(FILL);
            put_i64(out, step.compacted);
            put_list(out, &step.rows, |out, (key, value)| {
                put_bytes(out, key);
                put_bytes(out, value);
            });
            put_flag(out, step.last.is_some());
            if let Some(auth) = &step.last {
                put_auth(out, auth);
            }
        }
        Command::ChangeAuth(change) => {
            out.put_u8(CHANGE_AUTH);
            put_change(out, change);
        }
        Command::IssueToken {
            id,
            user,
            password_at,
        } => {
            out.put_u8(ISSUE_TOKEN);
            out.put_slice(id);
            put_bytes(out, user.as_bytes());
            put_u64(out, *password_at);
        }
        Command::AgeTokens { used, next } => {
            out.put_u8(AGE_TOKENS);
            put_list(out, used, |out, (id, round)| {
                out.put_slice(id);
                put_u64(out, *round);
            });
            put_flag(out, next.is_some());
            if let Some(next) = next {
                put_u64(out, *next);
            }
        }
        Command::EndToken { id } => {
            out.put_u8(END_TOKEN);
            out.put_slice(id);
        }
        Command::SetQuota(counted) => {
            out.put_u8(SET_QUOTA);
            put_i64(out, counted.revision);
            counted.quota.put(out);
        }
        Command::RemoveQuota { prefix } => {
            out.put_u8(REMOVE_QUOTA);
            put_bytes(out, prefix);
        }
        Command::MarkLapsed { node, has_lapsed } => {
            out.put_u8(MARK_LAPSED);
            put_u64(out, *node);
            put_flag(out, *has_lapsed);
        }
        Command::Waiter(change) => {
            out.put_u8(WAITER);
            put_bytes(out, &change.key);
            put_i64(out, change.written);
            match change.step {
                WaiterStep::Wait(host) => {
                    out.put_u8(0);
                    put_host(out, host);
                }
                WaiterStep::Win => out.put_u8(1),
                WaiterStep::Abandon => out.put_u8(2),
            }
        }
        Command::ClaimMember { node, incarnation } => {
            out.put_u8(CLAIM_MEMBER);
            put_u64(out, *node);
            put_u64(out, *incarnation);
        }
    }
}

#[expect(clippy::too_many_lines, reason = "one arm for each command")]
pub(super) fn read_command(reader: &mut Reader<'_>) -> Result<Command, CodecError> {
    Ok(match reader.input.u8()? {
        PUT => Command::Put(read_put(reader)?),
        DELETE_RANGE => Command::DeleteRange(read_delete(reader)?),
        TXN => Command::Txn(read_txn(reader, LEVELS_MAX)?),
        JOIN => {
            let mut txn = read_txn(reader, LEVELS_MAX)?;
            txn.join = Some(Box::new(Join {
                key: reader.bytes()?,
                queue: reader.key_range()?,
                host: read_host(reader)?,
            }));
            Command::Txn(txn)
        }
        COMPACT => Command::Compact {
            revision: reader.input.i64()?,
        },
        PUBLISH_MEMBER => Command::PublishMember(MemberAttributes {
            node: reader.input.u64()?,
            name: reader.string()?,
            client_urls: reader.list(Reader::string)?,
        }),
        LEASE_GRANT => Command::LeaseGrant {
            id: reader.input.i64()?,
            ttl: reader.input.i64()?,
        },
        LEASE_REVOKE => Command::LeaseRevoke {
            id: reader.input.i64()?,
            fence: match reader.flag()? {
                false => None,
                true => Some(Fence {
                    term: reader.input.u64()?,
                    granted_at: reader.input.u64()?,
                }),
            },
        },
        LEASE_CHECKPOINT => Command::LeaseCheckpoint {
            term: reader.input.u64()?,
            marks: reader.list(|reader| {
                Ok(LeaseMark {
                    id: reader.input.i64()?,
                    granted_at: reader.input.u64()?,
                    remaining: reader.input.i64()?,
                })
            })?,
        },
        ALARM => Command::Alarm(AlarmChange {
            on: reader.flag()?,
            alarm: reader.alarm()?,
        }),
        DOWNGRADE => Command::Downgrade {
            target: if reader.flag()? {
                Some(reader.string()?.into())
            } else {
                None
            },
        },
        RAISE_LEVEL => Command::RaiseLevel {
            level: reader.input.u32()?,
        },
        SET_UNDO_RETENTION => Command::SetUndoRetention {
            since: reader.input.i64()?,
            retention_ms: reader.input.u64()?,
        },
        DROP_HISTORY => Command::DropHistory {
            cut: Cut {
                since: reader.input.i64()?,
                events_floor: reader.input.i64()?,
            },
            shortage: Shortage {
                at_ms: reader.input.u64()?,
                of_disk: reader.flag()?,
            },
        },
        ARCHIVED => Command::Archived {
            term: reader.input.u64()?,
            archived: match reader.flag()? {
                true => Some(Archived::read(&mut reader.input)?),
                false => None,
            },
        },
        FILL => Command::Fill(Fill {
            compacted: reader.input.i64()?,
            rows: reader.list(|reader| Ok((reader.bytes()?, reader.bytes()?)))?,
            last: match reader.flag()? {
                false => None,
                true => Some(Box::new(read_auth(reader)?)),
            },
        }),
        CHANGE_AUTH => Command::ChangeAuth(read_change(reader)?),
        ISSUE_TOKEN => Command::IssueToken {
            id: read_token(reader)?,
            user: reader.name()?,
            password_at: reader.input.u64()?,
        },
        AGE_TOKENS => Command::AgeTokens {
            used: reader.list(|reader| Ok((read_token(reader)?, reader.input.u64()?)))?,
            next: if reader.flag()? {
                Some(reader.input.u64()?)
            } else {
                None
            },
        },
        END_TOKEN => Command::EndToken {
            id: read_token(reader)?,
        },
        SET_QUOTA => Command::SetQuota(Box::new(Counted {
            revision: reader.input.i64()?,
            quota: Quota::read(&mut reader.input)?,
        })),
        REMOVE_QUOTA => Command::RemoveQuota {
            prefix: reader.bytes()?,
        },
        MARK_LAPSED => Command::MarkLapsed {
            node: reader.input.u64()?,
            has_lapsed: reader.flag()?,
        },
        WAITER => Command::Waiter(WaiterChange {
            key: reader.bytes()?,
            written: reader.input.i64()?,
            step: match reader.input.u8()? {
                0 => WaiterStep::Wait(read_host(reader)?),
                1 => WaiterStep::Win,
                2 => WaiterStep::Abandon,
                _ => return Err(CodecError::Malformed),
            },
        }),
        CLAIM_MEMBER => Command::ClaimMember {
            node: reader.input.u64()?,
            incarnation: reader.input.u64()?,
        },
        _ => return Err(CodecError::Malformed),
    })
}

fn put_host(out: &mut BytesMut, host: Host) {
    put_u64(out, host.member);
    put_u64(out, host.run);
}

fn read_host(reader: &mut Reader<'_>) -> Result<Host, CodecError> {
    Ok(Host {
        member: reader.input.u64()?,
        run: reader.input.u64()?,
    })
}

fn read_token(reader: &mut Reader<'_>) -> Result<TokenId, CodecError> {
    let id = reader.input.take(size_of::<TokenId>())?;
    id.try_into().map_err(|_| CodecError::Malformed)
}

const PREV_KV: u8 = 1;
const IGNORE_VALUE: u8 = 2;
const IGNORE_LEASE: u8 = 4;

fn put_put(out: &mut BytesMut, put: &Put) {
    out.put_u8(PUT);
    put_bytes(out, &put.key);
    put_bytes(out, &put.value);
    put_i64(out, put.lease);
    let flag = |set, bit| if set { bit } else { 0 };
    out.put_u8(
        flag(put.prev_kv, PREV_KV)
            | flag(put.ignore_value, IGNORE_VALUE)
            | flag(put.ignore_lease, IGNORE_LEASE),
    );
}

fn read_put(reader: &mut Reader<'_>) -> Result<Put, CodecError> {
    let key = reader.bytes()?;
    let value = reader.bytes()?;
    let lease = reader.input.i64()?;
    let flags = reader.input.u8()?;
    if flags & !(PREV_KV | IGNORE_VALUE | IGNORE_LEASE) != 0 {
        return Err(CodecError::Malformed);
    }
    Ok(Put {
        key,
        value,
        lease,
        prev_kv: flags & PREV_KV != 0,
        ignore_value: flags & IGNORE_VALUE != 0,
        ignore_lease: flags & IGNORE_LEASE != 0,
    })
}

fn put_delete(out: &mut BytesMut, delete: &DeleteRange) {
    out.put_u8(DELETE_RANGE);
    put_key_range(out, &delete.range);
    put_flag(out, delete.prev_kv);
}

fn read_delete(reader: &mut Reader<'_>) -> Result<DeleteRange, CodecError> {
    Ok(DeleteRange {
        range: reader.key_range()?,
        prev_kv: reader.flag()?,
    })
}

fn put_txn(out: &mut BytesMut, tag: u8, txn: &Txn) {
    out.put_u8(tag);
    put_list(out, &txn.compare, put_compare);
    put_list(out, &txn.success, put_operation);
    put_list(out, &txn.failure, put_operation);
}

/// `depth` is the number of nesting levels still allowed, including this one.
fn read_txn(reader: &mut Reader<'_>, depth: usize) -> Result<Txn, CodecError> {
    let depth = depth.checked_sub(1).ok_or(CodecError::TooDeep)?;
    Ok(Txn {
        compare: reader.list(read_compare)?,
        success: reader.list(|reader| read_operation(reader, depth))?,
        failure: reader.list(|reader| read_operation(reader, depth))?,
        join: None,
    })
}

fn put_operation(out: &mut BytesMut, operation: &Operation) {
    match operation {
        Operation::Range(query) => {
            out.put_u8(RANGE);
            put_query(out, query);
        }
        Operation::Put(put) => put_put(out, put),
        Operation::DeleteRange(delete) => put_delete(out, delete),
        Operation::Txn(txn) => put_txn(out, TXN, txn),
    }
}

fn read_operation(reader: &mut Reader<'_>, depth: usize) -> Result<Operation, CodecError> {
    Ok(match reader.input.u8()? {
        RANGE => Operation::Range(reader.query()?),
        PUT => Operation::Put(read_put(reader)?),
        DELETE_RANGE => Operation::DeleteRange(read_delete(reader)?),
        TXN => Operation::Txn(read_txn(reader, depth)?),
        _ => return Err(CodecError::Malformed),
    })
}

fn put_compare(out: &mut BytesMut, compare: &Compare) {
    put_key_range(out, &compare.range);
    out.put_u8(match compare.relation {
        Relation::Equal => 0,
        Relation::Greater => 1,
        Relation::Less => 2,
        Relation::NotEqual => 3,
    });
    let number = |out: &mut BytesMut, tag, value| {
        out.put_u8(tag);
        put_i64(out, value);
    };
    match &compare.target {
        CompareTarget::Version(value) => number(out, 0, *value),
        CompareTarget::Create(value) => number(out, 1, *value),
        CompareTarget::Mod(value) => number(out, 2, *value),
        CompareTarget::Lease(value) => number(out, 3, *value),
        CompareTarget::Value(value) => {
            out.put_u8(4);
            put_bytes(out, value);
        }
    }
}

fn read_compare(reader: &mut Reader<'_>) -> Result<Compare, CodecError> {
    let range = reader.key_range()?;
    let relation = match reader.input.u8()? {
        0 => Relation::Equal,
        1 => Relation::Greater,
        2 => Relation::Less,
        3 => Relation::NotEqual,
        _ => return Err(CodecError::Malformed),
    };
    let target = match reader.input.u8()? {
        0 => CompareTarget::Version(reader.input.i64()?),
        1 => CompareTarget::Create(reader.input.i64()?),
        2 => CompareTarget::Mod(reader.input.i64()?),
        3 => CompareTarget::Lease(reader.input.i64()?),
        4 => CompareTarget::Value(reader.bytes()?),
        _ => return Err(CodecError::Malformed),
    };
    Ok(Compare {
        range,
        relation,
        target,
    })
}
