//! Requests as the audit log shows them: keys, ranges and names, never a value, a password or a token.
//!
//! RPCs whose messages begin with the same fields share a formatting function. That function decodes only those fields,
//! so it can't fail on a request that the RPC accepts.

pub(in crate::api) use super::content::{delete_range, range, txn};

use super::content;
use super::convert::queue_range;
use bytes::Bytes;
use prost::Message;
use quorate_base::types::{HexId, KeyRange};
use quorate_proto::etcdserverpb as wire;
use quorate_proto::{quorate, v3electionpb as election, v3lockpb as lock};

pub(in crate::api) fn nothing((): &()) -> String {
    String::new()
}

pub(in crate::api) fn put(it: &wire::PutRequest) -> String {
    content::put(it).trim_end().to_owned()
}

pub(in crate::api) fn revision(it: &wire::HashKvRequest) -> String {
    format!("revision:{}", it.revision)
}

pub(in crate::api) fn grant(it: &wire::LeaseGrantRequest) -> String {
    match it.id {
        0 => format!("ttl:{}", it.ttl),
        id => format!("lease:{id} ttl:{}", it.ttl),
    }
}

pub(in crate::api) fn lease(it: &wire::LeaseRevokeRequest) -> String {
    format!("lease:{}", it.id)
}

pub(in crate::api) fn member(it: &wire::MemberRemoveRequest) -> String {
    format!("member:{}", HexId(it.id))
}

pub(in crate::api) fn new_member(it: &wire::MemberAddRequest) -> String {
    format!("peer_urls:{:?} learner:{}", it.peer_ur_ls, it.is_learner)
}

pub(in crate::api) fn new_replica(it: &quorate::AddReplicaRequest) -> String {
    format!("peer_urls:{:?}", it.peer_urls)
}

pub(in crate::api) fn swap(it: &quorate::SwapRequest) -> String {
    format!("old:{} new:{}", HexId(it.old), HexId(it.new))
}

pub(in crate::api) fn member_urls(it: &wire::MemberUpdateRequest) -> String {
    format!("member:{} peer_urls:{:?}", HexId(it.id), it.peer_ur_ls)
}

pub(in crate::api) fn alarm(it: &wire::AlarmRequest) -> String {
    let (action, alarm) = (it.action().as_str_name(), it.alarm().as_str_name());
    format!("{action} alarm:{alarm} member:{}", HexId(it.member_id))
}

pub(in crate::api) fn downgrade(it: &wire::DowngradeRequest) -> String {
    format!("{} version:{:?}", it.action().as_str_name(), it.version)
}

/// Formats the name of a user or a role.
pub(in crate::api) fn name(it: &wire::AuthUserGetRequest) -> String {
    match it.name.as_str() {
        "" => String::new(),
        name => format!("name:{name:?}"),
    }
}

pub(in crate::api) fn user_role(it: &wire::AuthUserGrantRoleRequest) -> String {
    format!("user:{:?} role:{:?}", it.user, it.role)
}

pub(in crate::api) fn permission(it: &wire::AuthRoleGrantPermissionRequest) -> String {
    let permission = it.perm.clone().unwrap_or_default();
    let kind = permission.perm_type().as_str_name();
    let keys = between(&permission.key, &permission.range_end);
    format!("role:{:?} {kind} {keys}", it.name)
}

pub(in crate::api) fn role_range(it: &wire::AuthRoleRevokePermissionRequest) -> String {
    format!("role:{:?} {}", it.role, between(&it.key, &it.range_end))
}

pub(in crate::api) fn key(it: &lock::UnlockRequest) -> String {
    between(&it.key, &Bytes::new())
}

/// Formats the key range of a lock's or an election's queue.
pub(in crate::api) fn queue(it: &election::LeaderRequest) -> String {
    key_range(&queue_range(&it.name))
}

pub(in crate::api) fn leader(it: &election::ResignRequest) -> String {
    let key = it.leader.as_ref().map(|leader| leader.key.clone());
    between(&key.unwrap_or_default(), &Bytes::new())
}

pub(in crate::api) fn prefix(it: &quorate::UsageRequest) -> String {
    key_range(&KeyRange::prefix(it.prefix.clone()))
}

pub(in crate::api) fn quota(it: &quorate::QuotaSetRequest) -> String {
    let keys = key_range(&KeyRange::prefix(it.prefix.clone()));
    format!("{} limit:{}", keys.trim_end(), it.limit_bytes)
}

#[derive(Message)]
pub(in crate::api) struct Keys {
    #[prost(bytes = "bytes", tag = "1")]
    key: Bytes,
    #[prost(bytes = "bytes", tag = "2")]
    range_end: Bytes,
}

pub(in crate::api) fn keys(it: &Keys) -> String {
    between(&it.key, &it.range_end)
}

pub(in crate::api) fn key_range(keys: &KeyRange) -> String {
    between(&keys.start, &keys.wire_end())
}

fn between(key: &Bytes, range_end: &Bytes) -> String {
    range(&wire::RangeRequest {
        key: key.clone(),
        range_end: range_end.clone(),
        ..wire::RangeRequest::default()
    })
}
