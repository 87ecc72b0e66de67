//! Converts between the history's types and etcd's gRPC messages.

use super::users::PASSWORD;
use crate::member_client::MemberClient;
use bytes::Bytes;
use lab_judges::namespace;
use lab_judges::record::call::{
    Act, Answer, Call, Change, Compare, Done, Found, Pair, Range, Relation, Right, Target, Txn,
};
use lab_judges::record::operation::Header;
use lab_judges::workload::DEADLINE;
use quorate_proto::authpb::Permission;
use quorate_proto::authpb::permission::Type;
use quorate_proto::etcdserverpb::compare::{CompareResult, CompareTarget, TargetUnion};
use quorate_proto::etcdserverpb::request_op::Request;
use quorate_proto::etcdserverpb::response_op::Response;
use quorate_proto::etcdserverpb::{
    self as pb, AuthRoleAddRequest, AuthRoleDeleteRequest, AuthRoleGrantPermissionRequest,
    AuthRoleRevokePermissionRequest, AuthUserAddRequest, AuthUserDeleteRequest,
    AuthUserGrantRoleRequest, AuthUserRevokeRoleRequest, AuthenticateRequest, CompactionRequest,
    DeleteRangeRequest, LeaseGrantRequest, LeaseKeepAliveRequest, LeaseRevokeRequest, PutRequest,
    RangeRequest, RangeResponse, RequestOp, ResponseHeader, ResponseOp, TxnRequest,
};
use quorate_proto::mvccpb::KeyValue;
use quorate_proto::v3electionpb::CampaignRequest;
use quorate_proto::v3lockpb::LockRequest;
use tonic::Status;

/// Like `perform`, with a timeout for the whole response. The connection's deadline covers only the headers, and a
/// machine can lose power before it sends the rest.
pub async fn perform_in_time(
    client: &mut MemberClient,
    call: &Call,
) -> Result<(Header, Answer), Status> {
    let answer = tokio::time::timeout(2 * DEADLINE, perform(client, call)).await;
    answer.map_err(|_| Status::deadline_exceeded("the response was cut short"))?
}

/// Sends the call to one member.
pub async fn perform(client: &mut MemberClient, call: &Call) -> Result<(Header, Answer), Status> {
    match call {
        Call::Range(range) => {
            let answer = client.kv.range(range_request(range)).await?.into_inner();
            Ok((header(answer.header.as_ref()), Answer::Range(found(answer))))
        }
        Call::Txn(txn) => match (txn.compares.as_slice(), txn.then.as_slice()) {
            ([], [Act::Put { key, value, lease }]) => {
                let request = put_request(key, value, *lease);
                let answer = client.kv.put(request).await?.into_inner();
                let done = Done::Put {
                    previous: answer.prev_kv.map(pair),
                };
                Ok((header(answer.header.as_ref()), alone(done)))
            }
            ([], [Act::Delete(range)]) => {
                let request = delete_request(range);
                let answer = client.kv.delete_range(request).await?.into_inner();
                let previous = answer.prev_kvs.into_iter().map(pair).collect();
                let done = Done::Deleted { previous };
                Ok((header(answer.header.as_ref()), alone(done)))
            }
            _ => transaction(client, txn).await,
        },
        Call::Compact { revision } => {
            let request = CompactionRequest {
                revision: *revision,
                physical: false,
            };
            let answer = client.kv.compact(request).await?.into_inner();
            Ok((header(answer.header.as_ref()), Answer::Compacted))
        }
        Call::Grant { id, ttl } => {
            let request = LeaseGrantRequest { ttl: *ttl, id: *id };
            let answer = client.lease.lease_grant(request).await?.into_inner();
            let lease = Answer::Lease {
                id: answer.id,
                ttl: answer.ttl,
            };
            Ok((header(answer.header.as_ref()), lease))
        }
        Call::Revoke { id } => {
            let request = LeaseRevokeRequest { id: *id };
            let answer = client.lease.lease_revoke(request).await?.into_inner();
            Ok((header(answer.header.as_ref()), Answer::Revoked))
        }
        Call::KeepAlive { id } => {
            // Send one request on the stream. The connection's deadline covers only the response headers, so the
            // response message needs its own timeout. Otherwise this would hang for as long as the member's machine has
            // no power.
            let question = tokio_stream::once(LeaseKeepAliveRequest { id: *id });
            let answered = async {
                let mut answers = client.lease.lease_keep_alive(question).await?.into_inner();
                let answer = answers.message().await?;
                answer.ok_or_else(|| Status::unavailable("the stream ended"))
            };
            let answer = tokio::time::timeout(DEADLINE, answered).await;
            let answer = answer.map_err(|_| Status::deadline_exceeded("no renewal in time"))??;
            let lease = Answer::Lease {
                id: answer.id,
                ttl: answer.ttl,
            };
            Ok((header(answer.header.as_ref()), lease))
        }
        Call::Acquire { name, lease, value } => {
            acquire(client, name, *lease, value.as_deref()).await
        }
        Call::Change(one) => Ok((change(client, one).await?, Answer::Changed)),
        Call::LogIn { user } => {
            let request = AuthenticateRequest {
                name: user.clone(),
                password: PASSWORD.to_owned(),
            };
            let answer = client.auth.authenticate(request).await?.into_inner();
            let token = Answer::Token(answer.token);
            Ok((header(answer.header.as_ref()), token))
        }
    }
}

async fn acquire(
    client: &mut MemberClient,
    name: &str,
    lease: i64,
    value: Option<&str>,
) -> Result<(Header, Answer), Status> {
    let name = wire_key(name);
    let Some(value) = value.map(bytes) else {
        let answer = client.lock.lock(LockRequest { name, lease }).await?;
        let header = header(answer.get_ref().header.as_ref());
        return Ok((header, Answer::Acquired { token: None }));
    };
    let request = CampaignRequest { name, lease, value };
    let answer = client.election.campaign(request).await?.into_inner();
    let token = answer.leader.map(|leader| leader.rev);
    Ok((header(answer.header.as_ref()), Answer::Acquired { token }))
}

async fn change(client: &mut MemberClient, change: &Change) -> Result<Header, Status> {
    let auth = &mut client.auth;
    let name = change.user.clone();
    let (user, role) = (name.clone(), name.clone());
    let keys = Range::prefix(format!("users/{name}/"));
    let (key, range_end) = (bytes(&keys.key), end(&keys));
    let header_of = match (change.right, change.is_given) {
        (Right::Login, true) => {
            let request = AuthUserAddRequest {
                name,
                password: PASSWORD.to_owned(),
                ..AuthUserAddRequest::default()
            };
            auth.user_add(request).await?.into_inner().header
        }
        (Right::Login, false) => {
            let request = AuthUserDeleteRequest { name };
            auth.user_delete(request).await?.into_inner().header
        }
        (Right::Role, true) => {
            let request = AuthRoleAddRequest { name };
            auth.role_add(request).await?.into_inner().header
        }
        (Right::Role, false) => {
            let request = AuthRoleDeleteRequest { role };
            auth.role_delete(request).await?.into_inner().header
        }
        (Right::Member, true) => {
            let request = AuthUserGrantRoleRequest { user, role };
            auth.user_grant_role(request).await?.into_inner().header
        }
        (Right::Member, false) => {
            let request = AuthUserRevokeRoleRequest { name, role };
            auth.user_revoke_role(request).await?.into_inner().header
        }
        (Right::Keys, true) => {
            let perm = Permission {
                perm_type: Type::Readwrite.into(),
                key,
                range_end,
            };
            let perm = Some(perm);
            let request = AuthRoleGrantPermissionRequest { name, perm };
            let answer = auth.role_grant_permission(request).await?;
            answer.into_inner().header
        }
        (Right::Keys, false) => {
            let request = AuthRoleRevokePermissionRequest {
                role,
                key,
                range_end,
            };
            let answer = auth.role_revoke_permission(request).await?;
            answer.into_inner().header
        }
    };
    Ok(header(header_of.as_ref()))
}

async fn transaction(client: &mut MemberClient, txn: &Txn) -> Result<(Header, Answer), Status> {
    let request = TxnRequest {
        compare: txn.compares.iter().map(compare).collect(),
        success: txn.then.iter().map(act).collect(),
        failure: txn.otherwise.iter().map(act).collect(),
    };
    let answer = client.kv.txn(request).await?.into_inner();
    let answered = Answer::Txn {
        succeeded: answer.succeeded,
        done: answer.responses.into_iter().filter_map(done).collect(),
    };
    Ok((header(answer.header.as_ref()), answered))
}

fn alone(done: Done) -> Answer {
    Answer::Txn {
        succeeded: true,
        done: vec![done],
    }
}

fn bytes(text: &str) -> Bytes {
    Bytes::copy_from_slice(text.as_bytes())
}

fn text(bytes: &[u8]) -> String {
    String::from_utf8_lossy(bytes).into_owned()
}

pub(super) fn wire_key(key: &str) -> Bytes {
    namespace::key(bytes(key))
}

pub(super) fn end(range: &Range) -> Bytes {
    namespace::range_end(range.end.as_deref().map(bytes).unwrap_or_default())
}

fn range_request(range: &Range) -> RangeRequest {
    RangeRequest {
        key: wire_key(&range.key),
        range_end: end(range),
        limit: range.limit,
        revision: range.revision,
        serializable: range.serializable,
        ..RangeRequest::default()
    }
}

fn put_request(key: &str, value: &str, lease: i64) -> PutRequest {
    PutRequest {
        key: wire_key(key),
        value: bytes(value),
        lease,
        prev_kv: true,
        ..PutRequest::default()
    }
}

fn delete_request(range: &Range) -> DeleteRangeRequest {
    DeleteRangeRequest {
        key: wire_key(&range.key),
        range_end: end(range),
        prev_kv: true,
    }
}

fn act(act: &Act) -> RequestOp {
    let request = match act {
        Act::Put { key, value, lease } => Request::RequestPut(put_request(key, value, *lease)),
        Act::Get(range) => Request::RequestRange(range_request(range)),
        Act::Delete(range) => Request::RequestDeleteRange(delete_request(range)),
    };
    RequestOp {
        request: Some(request),
    }
}

fn compare(compare: &Compare) -> pb::Compare {
    let result = match compare.relation {
        Relation::Equal => CompareResult::Equal,
        Relation::NotEqual => CompareResult::NotEqual,
        Relation::Greater => CompareResult::Greater,
        Relation::Less => CompareResult::Less,
    };
    let (target, union) = match &compare.target {
        Target::Value(value) => (CompareTarget::Value, TargetUnion::Value(bytes(value))),
        Target::ModRevision(at) => (CompareTarget::Mod, TargetUnion::ModRevision(*at)),
        Target::CreateRevision(at) => (CompareTarget::Create, TargetUnion::CreateRevision(*at)),
        Target::Version(version) => (CompareTarget::Version, TargetUnion::Version(*version)),
    };
    pb::Compare {
        result: result.into(),
        target: target.into(),
        key: wire_key(&compare.key),
        target_union: Some(union),
        ..pb::Compare::default()
    }
}

fn header(header: Option<&ResponseHeader>) -> Header {
    header.map_or_else(Header::default, |header| Header {
        revision: header.revision,
        term: header.raft_term,
        member: header.member_id,
    })
}

#[allow(
    clippy::needless_pass_by_value,
    reason = "callers map it over owned responses"
)]
pub fn pair(kv: KeyValue) -> Pair {
    Pair {
        key: text(namespace::strip(&kv.key)),
        value: text(&kv.value),
        create_revision: kv.create_revision,
        mod_revision: kv.mod_revision,
        version: kv.version,
        lease: kv.lease,
    }
}

fn found(answer: RangeResponse) -> Found {
    Found {
        kvs: answer.kvs.into_iter().map(pair).collect(),
        more: answer.more,
        count: answer.count,
    }
}

/// No workload sends nested transactions, so their responses are dropped.
fn done(answer: ResponseOp) -> Option<Done> {
    match answer.response? {
        Response::ResponseRange(answer) => Some(Done::Get(found(answer))),
        Response::ResponsePut(answer) => Some(Done::Put {
            previous: answer.prev_kv.map(pair),
        }),
        Response::ResponseDeleteRange(answer) => Some(Done::Deleted {
            previous: answer.prev_kvs.into_iter().map(pair).collect(),
        }),
        Response::ResponseTxn(_) => None,
    }
}
