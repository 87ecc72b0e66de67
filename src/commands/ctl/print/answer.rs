//! Everything that a command can print.

use quorate_base::types::LeaseId;
use quorate_proto::etcdserverpb::downgrade_request::DowngradeAction;
use quorate_proto::etcdserverpb::{
    AlarmResponse, AuthRoleGetResponse, AuthRoleListResponse, AuthStatusResponse,
    AuthUserGetResponse, AuthUserListResponse, DeleteRangeResponse, DowngradeResponse,
    HashKvResponse, LeaseGrantResponse, LeaseKeepAliveResponse, LeaseLeasesResponse,
    LeaseRevokeResponse, LeaseTimeToLiveResponse, MemberAddResponse, MemberListResponse,
    MemberPromoteResponse, MemberRemoveResponse, MemberUpdateResponse, MoveLeaderResponse,
    PutResponse, RangeResponse, ResponseHeader, StatusResponse, TxnResponse, WatchResponse,
};
use std::time::Duration;

pub(crate) enum Answer {
    /// If the flag is `true`, only the values are printed.
    Range(RangeResponse, bool),
    Put(PutResponse),
    Delete(DeleteRangeResponse),
    Txn(TxnResponse),
    Watch(WatchResponse),
    LeaseGrant(LeaseGrantResponse),
    /// The second field is the lease's ID.
    LeaseRevoke(LeaseRevokeResponse, LeaseId),
    LeaseKeepAlive(LeaseKeepAliveResponse),
    /// The flag is `true` if the lease's keys were requested.
    LeaseTimeToLive(LeaseTimeToLiveResponse, bool),
    Leases(LeaseLeasesResponse),
    Members(MemberListResponse),
    MemberAdd(MemberAddResponse),
    /// The second field is the member's ID, here and in the next two variants.
    MemberRemove(MemberRemoveResponse, u64),
    MemberUpdate(MemberUpdateResponse, u64),
    MemberPromote(MemberPromoteResponse, u64),
    EndpointStatus(Vec<EndpointStatus>),
    EndpointHealth(Vec<EndpointHealth>),
    EndpointHash(Vec<EndpointHash>),
    Alarms(AlarmResponse),
    Downgrade(DowngradeResponse, DowngradeAction),
    /// The IDs are those of the old and the new leader.
    MoveLeader(MoveLeaderResponse, u64, u64),
    AuthStatus(AuthStatusResponse),
    /// The string is the user's name.
    User(AuthUserGetResponse, String),
    Users(AuthUserListResponse),
    /// The string is the role's name.
    Role(AuthRoleGetResponse, String),
    Roles(AuthRoleListResponse),
    /// The response to a change of users or roles is only a header, so it comes with a sentence that describes the change.
    Changed(Option<ResponseHeader>, Vec<u8>),
}

impl Answer {
    pub(crate) fn changed(header: Option<ResponseHeader>, sentence: impl Into<Vec<u8>>) -> Self {
        Self::Changed(header, sentence.into())
    }
}

pub(crate) struct EndpointStatus {
    pub(crate) endpoint: String,
    pub(crate) status: StatusResponse,
}

pub(crate) struct EndpointHealth {
    pub(crate) endpoint: String,
    pub(crate) took: Duration,
    pub(crate) error: Option<String>,
}

pub(crate) struct EndpointHash {
    pub(crate) endpoint: String,
    pub(crate) hash: HashKvResponse,
}
