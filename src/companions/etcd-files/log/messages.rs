//! The internal protobuf messages in etcd's log and snapshots. The client API's messages are in `proto/`.

use bytes::Bytes;
use quorate_proto::etcdserverpb as wire;

/// `walpb.Record`.
#[derive(Clone, PartialEq, prost::Message)]
pub(super) struct WalRecord {
    #[prost(int64, tag = "1")]
    pub kind: i64,
    #[prost(uint32, tag = "2")]
    pub crc: u32,
    #[prost(bytes = "bytes", tag = "3")]
    pub data: Bytes,
}

/// `etcdserverpb.Metadata`, which identifies the log's member and cluster.
#[derive(Clone, Copy, PartialEq, Eq, Hash, prost::Message)]
pub struct Owner {
    #[prost(uint64, tag = "1")]
    pub member: u64,
    #[prost(uint64, tag = "2")]
    pub cluster: u64,
}

/// `raftpb.Entry`.
#[derive(Clone, PartialEq, prost::Message)]
pub(super) struct RaftEntry {
    #[prost(int32, tag = "1")]
    pub kind: i32,
    #[prost(uint64, tag = "2")]
    pub term: u64,
    #[prost(uint64, tag = "3")]
    pub index: u64,
    #[prost(bytes = "bytes", tag = "4")]
    pub data: Bytes,
}

/// `raftpb.HardState`.
#[derive(Clone, Copy, PartialEq, Eq, Hash, prost::Message)]
pub(super) struct HardState {
    #[prost(uint64, tag = "1")]
    pub term: u64,
    #[prost(uint64, tag = "2")]
    pub vote: u64,
    #[prost(uint64, tag = "3")]
    pub commit: u64,
}

/// `walpb.Snapshot`, without the members.
#[derive(Clone, Copy, PartialEq, Eq, Hash, prost::Message)]
pub(super) struct SnapshotMark {
    #[prost(uint64, tag = "1")]
    pub index: u64,
    #[prost(uint64, tag = "2")]
    pub term: u64,
}

/// The first fields of `etcdserverpb.Request`, a v2 API request. etcd 3.4 also uses these internally.
#[derive(Clone, PartialEq, Eq, Hash, prost::Message)]
pub struct OldRequest {
    /// The HTTP method. No v3 request has this field, so its presence identifies a v2 request.
    #[prost(string, optional, tag = "2")]
    pub method: Option<String>,
    #[prost(string, tag = "3")]
    pub path: String,
}

/// `etcdserverpb.InternalRaftRequest`.
#[derive(Clone, PartialEq, prost::Message)]
pub struct RaftRequest {
    #[prost(message, optional, tag = "100")]
    pub header: Option<RequestHeader>,
    /// etcd's message has a separate field for each kind of request, and sets exactly one. `None` means that the kind
    /// is newer than this build.
    #[prost(
        oneof = "Request",
        tags = "3, 4, 5, 6, 7, 8, 9, 10, 11, 1000, 1011, 1012, 1013, 1100, 1101, 1102, 1103, 1104, 1105, 1106, 1107, \
                1200, 1201, 1202, 1203, 1204, 1300, 1301, 1302, 9900"
    )]
    pub request: Option<Request>,
}

#[derive(Clone, PartialEq, Eq, Hash, prost::Message)]
pub struct RequestHeader {
    /// The request ID. It is nearly random, and the same on every member.
    #[prost(uint64, tag = "1")]
    pub id: u64,
    /// The caller, if authentication is enabled.
    #[prost(string, tag = "2")]
    pub username: String,
    #[prost(uint64, tag = "3")]
    pub auth_revision: u64,
}

/// A request whose fields aren't decoded, because this kind of request doesn't change any data that is migrated.
#[derive(Clone, Copy, PartialEq, Eq, Hash, prost::Message)]
pub struct Unread {}

#[derive(Clone, PartialEq, prost::Oneof)]
pub enum Request {
    #[prost(message, tag = "3")]
    Range(Unread),
    #[prost(message, tag = "4")]
    Put(wire::PutRequest),
    #[prost(message, tag = "5")]
    DeleteRange(wire::DeleteRangeRequest),
    #[prost(message, tag = "6")]
    Txn(wire::TxnRequest),
    #[prost(message, tag = "7")]
    Compaction(wire::CompactionRequest),
    #[prost(message, tag = "8")]
    LeaseGrant(wire::LeaseGrantRequest),
    #[prost(message, tag = "9")]
    LeaseRevoke(wire::LeaseRevokeRequest),
    #[prost(message, tag = "10")]
    Alarm(wire::AlarmRequest),
    #[prost(message, tag = "11")]
    LeaseCheckpoint(wire::LeaseCheckpointRequest),
    #[prost(message, tag = "1000")]
    AuthEnable(Unread),
    #[prost(message, tag = "1011")]
    AuthDisable(Unread),
    #[prost(message, tag = "1012")]
    Authenticate(Unread),
    #[prost(message, tag = "1013")]
    AuthStatus(Unread),
    #[prost(message, tag = "1100")]
    UserAdd(wire::AuthUserAddRequest),
    #[prost(message, tag = "1101")]
    UserDelete(wire::AuthUserDeleteRequest),
    #[prost(message, tag = "1102")]
    UserGet(Unread),
    #[prost(message, tag = "1103")]
    UserChangePassword(wire::AuthUserChangePasswordRequest),
    #[prost(message, tag = "1104")]
    UserGrantRole(wire::AuthUserGrantRoleRequest),
    #[prost(message, tag = "1105")]
    UserRevokeRole(wire::AuthUserRevokeRoleRequest),
    #[prost(message, tag = "1106")]
    UserList(Unread),
    #[prost(message, tag = "1107")]
    RoleList(Unread),
    #[prost(message, tag = "1200")]
    RoleAdd(wire::AuthRoleAddRequest),
    #[prost(message, tag = "1201")]
    RoleDelete(wire::AuthRoleDeleteRequest),
    #[prost(message, tag = "1202")]
    RoleGet(Unread),
    #[prost(message, tag = "1203")]
    RoleGrantPermission(wire::AuthRoleGrantPermissionRequest),
    #[prost(message, tag = "1204")]
    RoleRevokePermission(wire::AuthRoleRevokePermissionRequest),
    #[prost(message, tag = "1300")]
    ClusterVersionSet(Unread),
    #[prost(message, tag = "1301")]
    MemberAttributesSet(Unread),
    #[prost(message, tag = "1302")]
    DowngradeInfoSet(Unread),
    #[prost(message, tag = "9900")]
    DowngradeVersionTest(Unread),
}
