//! Tests of round trips, malformed input, nesting depth and format versions.

use super::*;
use crate::auth::{Access, AuthStore, Password, Permission, Role, State, User};
use crate::mvcc::waiters::{Host, Join, WaiterChange};
use crate::mvcc::{Cut, Shortage};
use crate::state_machine::command::{
    Alarm, AlarmChange, AlarmKind, Caller, Change, Command, Compare, CompareTarget, DeleteRange,
    Fence, Fill, LeaseMark, MemberAttributes, Operation, Put, Relation, Txn,
};
use crate::state_machine::outcome::{
    OperationOutcome, OperationResult, Outcome, Refusal, Reply, TxnOutcome,
};
use bytes::Bytes;
use proptest::collection::vec;
use proptest::prelude::*;
use proptest::sample::select;
use quorate_base::types::{
    KeyRange, KeyValue, RangeEnd, RangeQuery, RangeResult, SortOrder, SortTarget,
};
use std::sync::Arc;

fn bytes() -> impl Strategy<Value = Bytes> {
    vec(any::<u8>(), 0..12).prop_map(Bytes::from)
}

fn key_range() -> impl Strategy<Value = KeyRange> {
    let end = prop_oneof![
        Just(RangeEnd::Single),
        Just(RangeEnd::Unbounded),
        bytes().prop_map(RangeEnd::Before)
    ];
    (bytes(), end).prop_map(|(start, end)| KeyRange { start, end })
}

fn join() -> impl Strategy<Value = Option<Box<Join>>> {
    let parts = (bytes(), key_range(), any::<(u64, u64)>());
    proptest::option::of(parts.prop_map(|(key, queue, (member, run))| {
        let host = Host { member, run };
        Box::new(Join { key, queue, host })
    }))
}

fn query() -> impl Strategy<Value = RangeQuery> {
    let order = select(vec![SortOrder::None, SortOrder::Ascend, SortOrder::Descend]);
    let target = select(vec![
        SortTarget::Key,
        SortTarget::Version,
        SortTarget::Create,
        SortTarget::Mod,
        SortTarget::Value,
    ]);
    (
        key_range(),
        any::<[i64; 6]>(),
        order,
        target,
        any::<[bool; 2]>(),
    )
        .prop_map(
            |(range, numbers, sort_order, sort_target, flags)| RangeQuery {
                range,
                limit: numbers[0],
                revision: numbers[1],
                sort_order,
                sort_target,
                keys_only: flags[0],
                count_only: flags[1],
                min_mod_revision: numbers[2],
                max_mod_revision: numbers[3],
                min_create_revision: numbers[4],
                max_create_revision: numbers[5],
            },
        )
}

fn put() -> impl Strategy<Value = Put> {
    (bytes(), bytes(), any::<i64>(), any::<[bool; 3]>()).prop_map(|(key, value, lease, flags)| {
        Put {
            key,
            value,
            lease,
            prev_kv: flags[0],
            ignore_value: flags[1],
            ignore_lease: flags[2],
        }
    })
}

fn delete() -> impl Strategy<Value = DeleteRange> {
    (key_range(), any::<bool>()).prop_map(|(range, prev_kv)| DeleteRange { range, prev_kv })
}

fn compare() -> impl Strategy<Value = Compare> {
    let relation = select(vec![
        Relation::Equal,
        Relation::Greater,
        Relation::Less,
        Relation::NotEqual,
    ]);
    let target = prop_oneof![
        any::<i64>().prop_map(CompareTarget::Version),
        any::<i64>().prop_map(CompareTarget::Create),
        any::<i64>().prop_map(CompareTarget::Mod),
        any::<i64>().prop_map(CompareTarget::Lease),
        bytes().prop_map(CompareTarget::Value),
    ];
    (key_range(), relation, target).prop_map(|(range, relation, target)| Compare {
        range,
        relation,
        target,
    })
}

fn alarm() -> impl Strategy<Value = Alarm> {
    let kind = select(vec![AlarmKind::NoSpace, AlarmKind::Corrupt]);
    (kind, any::<u64>()).prop_map(|(kind, member)| Alarm { kind, member })
}

fn change() -> impl Strategy<Value = Change> {
    let name = || "[a-z]{0,4}".prop_map(Box::<str>::from);
    let password = proptest::option::of(bytes());
    let password = password.prop_map(|hash| hash.map_or(Password::Never, Password::Hash));
    let access = select(vec![Access::Read, Access::Write, Access::ReadWrite]);
    prop_oneof![
        Just(Change::Enable),
        Just(Change::Disable),
        (name(), password).prop_map(|(name, password)| Change::AddUser { name, password }),
        name().prop_map(|name| Change::DeleteUser { name }),
        (name(), bytes()).prop_map(|(name, hash)| Change::ChangePassword { name, hash }),
        (name(), name()).prop_map(|(user, role)| Change::GrantRole { user, role }),
        (name(), name()).prop_map(|(user, role)| Change::RevokeRole { user, role }),
        name().prop_map(|name| Change::AddRole { name }),
        name().prop_map(|name| Change::DeleteRole { name }),
        (name(), access, key_range()).prop_map(|(role, access, range)| {
            let permission = Permission { access, range };
            Change::GrantPermission { role, permission }
        }),
        (name(), key_range()).prop_map(|(role, range)| Change::RevokePermission { role, range }),
    ]
}

fn auth() -> impl Strategy<Value = AuthStore> {
    let name = || "[a-z]{0,4}".prop_map(Box::<str>::from);
    let access = select(vec![Access::Read, Access::Write, Access::ReadWrite]);
    let permission = (access, key_range()).prop_map(|(access, range)| Permission { access, range });
    let role = vec(permission, 0..3).prop_map(|permissions| Arc::new(Role::new(permissions)));
    let password = proptest::option::of(bytes());
    let password = password.prop_map(|hash| hash.map_or(Password::Never, Password::Hash));
    let user = (any::<u32>(), password, any::<u64>(), vec(name(), 0..3));
    let user = user.prop_map(|(number, password, password_at, roles)| {
        let mut user = User::new(number, password, password_at);
        user.roles = roles.into_iter().collect();
        Arc::new(user)
    });
    (
        any::<(bool, u64, u64, u32)>(),
        vec((name(), user), 0..3),
        vec((name(), role), 0..3),
    )
        .prop_map(
            |((is_enabled, revision, disabled_at, users_made), users, roles)| {
                let state = State {
                    is_enabled,
                    revision,
                    disabled_at,
                    users_made,
                };
                AuthStore::new(
                    state,
                    users.into_iter().collect(),
                    roles.into_iter().collect(),
                )
            },
        )
}

#[expect(clippy::too_many_lines, reason = "one strategy for each command")]
fn command() -> impl Strategy<Value = Command> {
    let leaf = prop_oneof![
        query().prop_map(Operation::Range),
        put().prop_map(Operation::Put),
        delete().prop_map(Operation::DeleteRange)
    ];
    let operation = leaf.prop_recursive(4, 24, 4, |inner| {
        (
            vec(compare(), 0..3),
            vec(inner.clone(), 0..4),
            vec(inner, 0..4),
        )
            .prop_map(|(compare, success, failure)| {
                Operation::Txn(Txn {
                    compare,
                    success,
                    failure,
                    join: None,
                })
            })
    });
    let txn = (
        vec(compare(), 0..3),
        vec(operation.clone(), 0..4),
        vec(operation, 0..4),
    );
    let member = (any::<u64>(), any::<String>(), vec(any::<String>(), 0..3));
    let fence =
        (any::<u64>(), any::<u64>()).prop_map(|(term, granted_at)| Fence { term, granted_at });
    let fence = proptest::option::of(fence);
    let mark = (any::<i64>(), any::<u64>(), any::<i64>());
    let mark = mark.prop_map(|(id, granted_at, remaining)| LeaseMark {
        id,
        granted_at,
        remaining,
    });
    let lease = prop_oneof![
        any::<[i64; 2]>().prop_map(|[id, ttl]| Command::LeaseGrant { id, ttl }),
        (any::<i64>(), fence).prop_map(|(id, fence)| Command::LeaseRevoke { id, fence }),
        (any::<u64>(), vec(mark, 0..3))
            .prop_map(|(term, marks)| Command::LeaseCheckpoint { term, marks }),
    ];
    prop_oneof![
        put().prop_map(Command::Put),
        delete().prop_map(Command::DeleteRange),
        (txn, join()).prop_map(|((compare, success, failure), join)| Command::Txn(Txn {
            compare,
            success,
            failure,
            join,
        })),
        any::<i64>().prop_map(|revision| Command::Compact { revision }),
        (alarm(), any::<bool>()).prop_map(|(alarm, on)| Command::Alarm(AlarmChange { alarm, on })),
        proptest::option::of("[a-z0-9.]{0,9}").prop_map(|version| Command::Downgrade {
            target: version.map(Into::into)
        }),
        any::<u32>().prop_map(|level| Command::RaiseLevel { level }),
        any::<(bool, [u64; 5], i64, Option<u64>, bool)>().prop_map(
            |(is_on, numbers, revision, restorable, is_encrypted)| {
                let [term, started_ms, random, index, unix_ms] = numbers;
                let archived = is_on.then_some(crate::mvcc::Archived {
                    line: crate::mvcc::ArchiveLine { started_ms, random },
                    chapter: crate::mvcc::Point {
                        index,
                        revision,
                        unix_ms,
                    },
                    sent: term / 2,
                    restorable,
                    is_encrypted,
                });
                Command::Archived { term, archived }
            }
        ),
        any::<(i64, u64)>().prop_map(|(since, retention_ms)| Command::SetUndoRetention {
            since,
            retention_ms
        }),
        any::<(i64, i64, u64, bool)>().prop_map(|(since, events_floor, at_ms, of_disk)| {
            Command::DropHistory {
                cut: Cut {
                    since,
                    events_floor,
                },
                shortage: Shortage { at_ms, of_disk },
            }
        }),
        change().prop_map(Command::ChangeAuth),
        (
            any::<i64>(),
            vec((bytes(), bytes()), 0..3),
            proptest::option::of(auth())
        )
            .prop_map(|(compacted, rows, auth)| Command::Fill(Fill {
                compacted,
                rows,
                last: auth.map(Box::new)
            })),
        ("[a-z]{0,4}", any::<[u8; 16]>(), any::<u64>()).prop_map(|(user, id, password_at)| {
            Command::IssueToken {
                id,
                user: user.into(),
                password_at,
            }
        }),
        (
            vec(any::<([u8; 16], u64)>(), 0..3),
            proptest::option::of(any::<u64>())
        )
            .prop_map(|(used, next)| Command::AgeTokens { used, next }),
        any::<[u8; 16]>().prop_map(|id| Command::EndToken { id }),
        (bytes(), any::<(u64, i64)>()).prop_map(|(prefix, (limit, revision))| {
            let quota = crate::mvcc::Quota::new(&prefix, limit);
            Command::SetQuota(Box::new(crate::mvcc::Counted { quota, revision }))
        }),
        bytes().prop_map(|prefix| Command::RemoveQuota { prefix }),
        (bytes(), any::<(i64, u64, u64)>(), 0..3usize).prop_map(
            |(key, (written, member, run), step)| {
                use crate::mvcc::waiters::WaiterStep::{Abandon, Wait, Win};
                let step = [Wait(Host { member, run }), Win, Abandon][step];
                Command::Waiter(WaiterChange { key, written, step })
            }
        ),
        any::<(u64, u64)>()
            .prop_map(|(node, incarnation)| Command::ClaimMember { node, incarnation }),
        any::<(u64, bool)>()
            .prop_map(|(node, has_lapsed)| Command::MarkLapsed { node, has_lapsed }),
        member.prop_map(|(node, name, client_urls)| {
            Command::PublishMember(MemberAttributes {
                node,
                name,
                client_urls,
            })
        }),
        lease,
    ]
}

fn pair() -> impl Strategy<Value = KeyValue> {
    (bytes(), bytes(), any::<[i64; 4]>()).prop_map(|(key, value, numbers)| KeyValue {
        key,
        create_revision: numbers[0],
        mod_revision: numbers[1],
        version: numbers[2],
        value,
        lease: numbers[3],
    })
}

fn result() -> impl Strategy<Value = OperationResult> {
    let range = (vec(pair(), 0..3), any::<bool>(), any::<i64>())
        .prop_map(|(kvs, more, count)| OperationResult::Range(RangeResult { kvs, more, count }));
    let put = proptest::option::of(pair()).prop_map(|prev_kv| OperationResult::Put { prev_kv });
    let delete = (any::<i64>(), vec(pair(), 0..3))
        .prop_map(|(deleted, prev_kvs)| OperationResult::DeleteRange { deleted, prev_kvs });
    prop_oneof![range, put, delete].prop_recursive(4, 16, 4, |inner| {
        (any::<bool>(), vec((any::<i64>(), inner), 0..4))
            .prop_map(|(succeeded, inner)| OperationResult::Txn(outcome(succeeded, inner)))
    })
}

fn outcome(succeeded: bool, results: Vec<(i64, OperationResult)>) -> TxnOutcome {
    let response = |(revision, result)| OperationOutcome { revision, result };
    TxnOutcome {
        succeeded,
        responses: results.into_iter().map(response).collect(),
    }
}

fn reply() -> impl Strategy<Value = Reply> {
    let accepted = prop_oneof![
        proptest::option::of(pair()).prop_map(|prev_kv| Outcome::Put { prev_kv }),
        (any::<i64>(), vec(pair(), 0..3))
            .prop_map(|(deleted, prev_kvs)| Outcome::DeleteRange { deleted, prev_kvs }),
        (any::<bool>(), vec((any::<i64>(), result()), 0..4))
            .prop_map(|(succeeded, results)| Outcome::Txn(outcome(succeeded, results))),
        Just(Outcome::Compacted),
        Just(Outcome::Published),
        Just(Outcome::LeaseGranted),
        any::<bool>().prop_map(|whole| Outcome::LeaseRevoked { whole }),
        Just(Outcome::LeaseCheckpointed),
        Just(Outcome::DowngradeNoted),
        Just(Outcome::LevelRaised),
        Just(Outcome::AuthChanged),
        Just(Outcome::Filled),
        Just(Outcome::QuotaChanged),
        proptest::option::of(alarm()).prop_map(Outcome::Alarm),
        any::<u64>().prop_map(|bytes| Outcome::Omitted { bytes }),
    ];
    let refused = select(vec![
        Refusal::Compacted,
        Refusal::FutureRevision,
        Refusal::LeaseNotFound,
        Refusal::KeyNotFound,
        Refusal::TooLarge,
        Refusal::LeaseExists,
        Refusal::Fenced,
        Refusal::NoSpace,
        Refusal::Corrupt,
        Refusal::OtherHistory,
        Refusal::QuotaConflict,
        Refusal::OverQuota { id: u64::MAX },
        Refusal::Auth(crate::auth::Refusal::RootUserNotExist),
        Refusal::Auth(crate::auth::Refusal::AuthOldRevision),
    ]);
    let result = prop_oneof![4 => accepted.prop_map(Ok), 1 => refused.prop_map(Err)];
    (any::<i64>(), result).prop_map(|(revision, result)| Reply { revision, result })
}

fn encode(commands: &[Command]) -> Bytes {
    let mut batch = BatchBuilder::new();
    commands.iter().for_each(|command| batch.push(command));
    batch.finish()
}

fn encode_wanted(commands: &[Wanted]) -> Bytes {
    let mut batch = BatchBuilder::new();
    for Wanted { caller, command } in commands {
        batch.push_for(caller, command);
    }
    batch.finish()
}

/// Gives each command an anonymous caller.
fn nobodys(commands: Vec<Command>) -> Vec<Wanted> {
    let wanted = |command| Wanted {
        caller: Caller::Nobody,
        command,
    };
    commands.into_iter().map(wanted).collect()
}

fn wanted() -> impl Strategy<Value = Wanted> {
    let named = ("[a-z]{0,4}", proptest::option::of(any::<u64>()))
        .prop_map(|(name, given_at)| Caller::named(&name, given_at));
    let caller = prop_oneof![Just(Caller::Nobody), Just(Caller::Member), named];
    (caller, command()).prop_map(|(caller, command)| Wanted { caller, command })
}

proptest! {
    #[test]
    fn batches_round_trip(commands in vec(wanted(), 0..5)) {
        let bytes = encode_wanted(&commands);
        prop_assert_eq!(decode_batch(bytes), Ok(commands));
    }

    #[test]
    fn batch_builder_can_be_reused_after_finish(
        first in vec(command(), 1..3), second in vec(command(), 0..3),
    ) {
        let mut builder = BatchBuilder::new();
        for commands in [first, second] {
            commands.iter().for_each(|command| builder.push(command));
            prop_assert_eq!(builder.len(), commands.len());
            let bytes = builder.bytes();
            let finished = builder.finish();
            prop_assert!(bytes == finished.len() || commands.is_empty());
            prop_assert!(builder.is_empty());
            prop_assert_eq!(decode_batch(finished), Ok(nobodys(commands)));
        }
    }

    #[test]
    fn replies_round_trip(replies in vec(reply(), 0..5)) {
        prop_assert_eq!(decode_replies(encode_replies(&replies)), Ok(replies));
    }

    /// Tries random bytes after a valid version byte, and valid batches that were corrupted or truncated.
    #[test]
    fn garbage_either_fails_to_decode_or_round_trips(
        mut garbage in vec(any::<u8>(), 0..60), commands in vec(wanted(), 1..3),
        at in any::<prop::sample::Index>(), with in any::<u8>(),
    ) {
        garbage.insert(0, COMMAND_FORMAT_VERSION);
        let mut damaged = encode_wanted(&commands).to_vec();
        let at = at.index(damaged.len());
        damaged[at] = with;
        let cut = damaged[..at].to_vec();
        for bytes in [garbage, damaged, cut] {
            let bytes = Bytes::from(bytes);
            if let Ok(commands) = decode_batch(bytes.clone()) {
                prop_assert_eq!(decode_batch(encode_wanted(&commands)), Ok(commands));
            }
            decode_replies(bytes).ok();
        }
    }
}

/// A transaction with `depth` levels of nested transactions.
fn nested(depth: usize) -> Command {
    let empty = Txn {
        compare: Vec::new(),
        success: Vec::new(),
        failure: Vec::new(),
        join: None,
    };
    let wrap = |inner| Txn {
        success: vec![Operation::Txn(inner)],
        ..empty.clone()
    };
    Command::Txn((0..depth).fold(empty.clone(), |inner, _| wrap(inner)))
}

#[test]
fn txn_nested_beyond_the_limit_fails_to_decode() {
    for depth in [0, 127, NESTING_MAX] {
        let command = nested(depth);
        assert_eq!(
            decode_batch(encode(std::slice::from_ref(&command))),
            Ok(nobodys(vec![command]))
        );
    }
    let too_deep = encode(&[nested(NESTING_MAX + 1)]);
    assert_eq!(decode_batch(too_deep), Err(CodecError::TooDeep));
}

#[test]
fn newer_format_is_distinguished_from_malformed_input() {
    let mut bytes = encode(&[Command::Compact { revision: 5 }]).to_vec();
    bytes[0] = LEVELED_FORMAT_VERSION + 1;
    let newer = CodecError::NewerFormat(LEVELED_FORMAT_VERSION + 1);
    assert_eq!(decode_batch(Bytes::from(bytes.clone())), Err(newer));
    assert_eq!(decode_replies(Bytes::from(bytes)), Err(newer));
    assert_eq!(decode_batch(Bytes::new()), Err(CodecError::Malformed));
}

/// Existing logs contain these bytes, so change this test only together with the format version.
#[test]
fn encoding_matches_the_released_format() {
    let put = Put {
        key: Bytes::from_static(b"a"),
        value: Bytes::from_static(b"1"),
        lease: 0,
        prev_kv: true,
        ignore_value: false,
        ignore_lease: false,
    };
    let expected = [1, 7, 0, 0, 0, 1, 1, b'a', 1, b'1', 0, 1];
    assert_eq!(encode(&[Command::Put(put)]).as_ref(), expected);
    let grant = Command::LeaseGrant { id: 7, ttl: 60 };
    assert_eq!(encode(&[grant]).as_ref(), [1, 3, 0, 0, 0, 7, 14, 120]);
    let revoke = Command::LeaseRevoke {
        id: 7,
        fence: Some(Fence {
            term: 2,
            granted_at: 5,
        }),
    };
    assert_eq!(encode(&[revoke]).as_ref(), [1, 5, 0, 0, 0, 8, 14, 1, 2, 5]);
    let checkpoint = Command::LeaseCheckpoint {
        term: 2,
        marks: vec![LeaseMark {
            id: 7,
            granted_at: 5,
            remaining: 30,
        }],
    };
    let expected = [1, 6, 0, 0, 0, 9, 2, 1, 14, 5, 60];
    assert_eq!(encode(&[checkpoint]).as_ref(), expected);
    let raise = encode(&[Command::RaiseLevel { level: 1 }]);
    assert_eq!(raise.as_ref(), [2, 2, 0, 0, 0, 13, 1]);
    let grant = Command::LeaseGrant { id: 7, ttl: 60 };
    let mut by_somebody = BatchBuilder::new();
    by_somebody.push_for(&Caller::Member, &grant);
    by_somebody.push_for(&Caller::named("u", Some(9)), &grant);
    by_somebody.push_for(&Caller::named("u", None), &grant);
    let expected = [
        &[2][..],
        &[4, 0, 0, 0, 7, 14, 120, 1],
        &[7, 0, 0, 0, 7, 14, 120, 2, 1, b'u', 9],
        &[6, 0, 0, 0, 7, 14, 120, 3, 1, b'u'],
    ];
    assert_eq!(by_somebody.finish().as_ref(), expected.concat());
    let mut among_others = BatchBuilder::new();
    among_others.push(&Command::LeaseGrant { id: 7, ttl: 60 });
    among_others.splice(&raise, 1);
    let among_others = among_others.finish();
    let expected = [2, 3, 0, 0, 0, 7, 14, 120, 2, 0, 0, 0, 13, 1];
    assert_eq!(among_others.as_ref(), expected);
    let rest = retain_commands(&among_others, |at| at == 1);
    assert_eq!(rest, raise, "filtering must keep the format version");
}
