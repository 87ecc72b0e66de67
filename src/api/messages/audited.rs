//! What a call asks for, for the audit log: keys, ranges and names, never a value, a password or a token.

use super::{content, txn_decoding};
use crate::api::services::lock_queue::queue_range;
use crate::proto::etcdserverpb as wire;
use crate::proto::{quorate, v3electionpb as election, v3lockpb as lock};
use crate::types::{HexId, KeyRange};
use bytes::Bytes;
use prost::Message;

/// Nothing of a message that cannot be read: it is refused for that.
pub(in crate::api) fn text(path: &str, message: &Bytes) -> String {
    let Some((service, method)) = path.trim_start_matches('/').split_once('/') else {
        return String::new();
    };
    match (service, method) {
        ("etcdserverpb.KV", "Range" | "RangeStream") => read(message, content::range),
        ("etcdserverpb.KV", "Put") => read(message, content::put).trim_end().to_owned(),
        ("etcdserverpb.KV", "DeleteRange") => read(message, content::delete_range),
        ("etcdserverpb.KV", "Txn") => {
            let txn = txn_decoding::decode(message.clone());
            txn.map(|txn| content::txn(&txn)).unwrap_or_default()
        }
        ("etcdserverpb.KV", "Compact") => read(message, |it: &wire::CompactionRequest| {
            format!("revision:{}", it.revision)
        }),
        ("etcdserverpb.Lease", "LeaseGrant") => {
            read(message, |it: &wire::LeaseGrantRequest| match it.id {
                0 => format!("ttl:{}", it.ttl),
                id => format!("{} ttl:{}", lease(id), it.ttl),
            })
        }
        ("etcdserverpb.Lease", "LeaseRevoke" | "LeaseTimeToLive") => {
            read(message, |it: &wire::LeaseRevokeRequest| lease(it.id))
        }
        ("etcdserverpb.Cluster" | "etcdserverpb.Maintenance", _) => administration(method, message),
        ("etcdserverpb.Auth", _) => names(method, message),
        ("v3lockpb.Lock", "Lock") => read(message, |it: &lock::LockRequest| queue(&it.name)),
        ("v3lockpb.Lock", "Unlock") => read(message, |it: &lock::UnlockRequest| key(&it.key)),
        // All of them begin with a name, or with the key of who leads.
        ("v3electionpb.Election", "Proclaim" | "Resign") => {
            read(message, |it: &election::ResignRequest| {
                it.leader
                    .as_ref()
                    .map(|leader| key(&leader.key))
                    .unwrap_or_default()
            })
        }
        ("v3electionpb.Election", _) => {
            read(message, |it: &election::LeaderRequest| queue(&it.name))
        }
        ("quorate.v1.Insight", "Children") => read(message, |it: &quorate::ChildrenRequest| {
            let below = KeyRange::prefix(it.prefix.clone());
            range(&below.start, &below.wire_end())
        }),
        ("quorate.v1.Insight", "Changes") => read(message, |it: &quorate::ChangesRequest| {
            range(&it.key, &it.range_end)
        }),
        ("quorate.v1.Insight", "Usage") => read(message, |it: &quorate::UsageRequest| {
            let below = KeyRange::prefix(it.prefix.clone());
            range(&below.start, &below.wire_end())
        }),
        ("quorate.v1.Insight", "Deletions") => read(message, |it: &quorate::DeletionsRequest| {
            range(&it.key, &it.range_end)
        }),
        ("quorate.v1.Insight", "Diff") => read(message, |it: &quorate::DiffRequest| {
            range(&it.key, &it.range_end)
        }),
        ("quorate.v1.Insight", "Past") => read(message, |it: &quorate::PastRequest| {
            range(&it.key, &it.range_end)
        }),
        _ => String::new(),
    }
}

fn read<M: Message + Default>(message: &Bytes, text: impl Fn(&M) -> String) -> String {
    M::decode(message.clone())
        .map(|message| text(&message))
        .unwrap_or_default()
}

fn administration(method: &str, message: &Bytes) -> String {
    let member = |id| format!("member:{}", HexId(id));
    match method {
        "MemberAdd" => read(message, |it: &wire::MemberAddRequest| {
            format!("peer_urls:{:?} learner:{}", it.peer_ur_ls, it.is_learner)
        }),
        "MemberUpdate" => read(message, |it: &wire::MemberUpdateRequest| {
            format!("{} peer_urls:{:?}", member(it.id), it.peer_ur_ls)
        }),
        "MemberRemove" => read(message, |it: &wire::MemberRemoveRequest| member(it.id)),
        "MemberPromote" => read(message, |it: &wire::MemberPromoteRequest| member(it.id)),
        "MoveLeader" => read(message, |it: &wire::MoveLeaderRequest| member(it.target_id)),
        "Alarm" => read(message, |it: &wire::AlarmRequest| {
            let (action, alarm) = (it.action().as_str_name(), it.alarm().as_str_name());
            format!("{action} alarm:{alarm} {}", member(it.member_id))
        }),
        "Downgrade" => read(message, |it: &wire::DowngradeRequest| {
            format!("{} version:{:?}", it.action().as_str_name(), it.version)
        }),
        "HashKV" => read(message, |it: &wire::HashKvRequest| {
            format!("revision:{}", it.revision)
        }),
        _ => String::new(),
    }
}

/// The first field is a user or a role in all of them.
#[derive(Clone, PartialEq, Message)]
struct Named {
    #[prost(string, tag = "1")]
    name: String,
}

fn names(method: &str, message: &Bytes) -> String {
    match method {
        "UserGrantRole" => read(message, |it: &wire::AuthUserGrantRoleRequest| {
            format!("user:{:?} role:{:?}", it.user, it.role)
        }),
        "UserRevokeRole" => read(message, |it: &wire::AuthUserRevokeRoleRequest| {
            format!("user:{:?} role:{:?}", it.name, it.role)
        }),
        "RoleGrantPermission" => read(message, |it: &wire::AuthRoleGrantPermissionRequest| {
            let permission = it.perm.clone().unwrap_or_default();
            let kind = permission.perm_type().as_str_name();
            let range = range(&permission.key, &permission.range_end);
            format!("role:{:?} {kind} {range}", it.name)
        }),
        "RoleRevokePermission" => read(message, |it: &wire::AuthRoleRevokePermissionRequest| {
            format!("role:{:?} {}", it.role, range(&it.key, &it.range_end))
        }),
        _ => read(message, |it: &Named| match it.name.as_str() {
            "" => String::new(),
            name => format!("name:{name:?}"),
        }),
    }
}

pub(in crate::api) fn lease(id: i64) -> String {
    format!("lease:{id}")
}

fn key(key: &Bytes) -> String {
    range(key, &Bytes::new())
}

/// The keys of those who wait for a lock, or to lead.
fn queue(name: &Bytes) -> String {
    let keys = queue_range(name);
    range(&keys.start, &keys.wire_end())
}

pub(in crate::api) fn range(key: &Bytes, range_end: &Bytes) -> String {
    content::range(&wire::RangeRequest {
        key: key.clone(),
        range_end: range_end.clone(),
        ..wire::RangeRequest::default()
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn passwords_and_values_are_left_out() {
        let user = wire::AuthUserAddRequest {
            name: "app".to_owned(),
            password: "s3cret".to_owned(),
            hashed_password: "s3cret".to_owned(),
            ..wire::AuthUserAddRequest::default()
        };
        let put = wire::PutRequest {
            key: "k".into(),
            value: "s3cret".into(),
            ..wire::PutRequest::default()
        };
        let of = |path, message: Vec<u8>| text(path, &message.into());
        let user = of("/etcdserverpb.Auth/UserAdd", user.encode_to_vec());
        assert_eq!(user, "name:\"app\"");
        let put = of("/etcdserverpb.KV/Put", put.encode_to_vec());
        assert_eq!(put, "key:\"k\" value_size:6");
        assert_eq!(of("/etcdserverpb.KV/Txn", vec![0xff]), "");
    }

    #[test]
    fn locks_and_elections_name_their_keys() {
        let text = |path, message: Vec<u8>| text(path, &message.into());
        let campaign = election::CampaignRequest {
            name: "n".into(),
            lease: 7,
            value: "s3cret".into(),
        };
        let campaign = text("/v3electionpb.Election/Campaign", campaign.encode_to_vec());
        assert_eq!(campaign, r#"key:"n/" range_end:"n0""#);
        let leader = election::LeaderKey {
            name: "n".into(),
            key: "n/7".into(),
            ..election::LeaderKey::default()
        };
        let proclaim = election::ProclaimRequest {
            leader: Some(leader),
            value: "s3cret".into(),
        };
        let proclaim = text("/v3electionpb.Election/Proclaim", proclaim.encode_to_vec());
        assert_eq!(proclaim, r#"key:"n/7""#);
        let lock = lock::LockRequest {
            name: "n".into(),
            lease: 7,
        };
        let lock = text("/v3lockpb.Lock/Lock", lock.encode_to_vec());
        assert_eq!(lock, r#"key:"n/" range_end:"n0""#);
    }
}
