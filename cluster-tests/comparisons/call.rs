//! The calls that are compared, and their responses with cluster-specific values masked.

use super::gateway::request::HttpRequest;
use super::members::Target;
use anyhow::{Context as _, Result};
use bytes::Bytes;
use lab_runs::member_client::MemberClient;
use quorate_proto::etcdserverpb::range_request::{SortOrder, SortTarget};
use quorate_proto::etcdserverpb::{
    AlarmRequest, AlarmResponse, AuthDisableRequest, AuthDisableResponse, AuthEnableRequest,
    AuthEnableResponse, AuthRoleAddRequest, AuthRoleAddResponse, AuthRoleDeleteRequest,
    AuthRoleDeleteResponse, AuthRoleGetRequest, AuthRoleGetResponse,
    AuthRoleGrantPermissionRequest, AuthRoleGrantPermissionResponse, AuthRoleListRequest,
    AuthRoleListResponse, AuthRoleRevokePermissionRequest, AuthRoleRevokePermissionResponse,
    AuthStatusRequest, AuthStatusResponse, AuthUserAddRequest, AuthUserAddResponse,
    AuthUserChangePasswordRequest, AuthUserChangePasswordResponse, AuthUserDeleteRequest,
    AuthUserDeleteResponse, AuthUserGetRequest, AuthUserGetResponse, AuthUserGrantRoleRequest,
    AuthUserGrantRoleResponse, AuthUserListRequest, AuthUserListResponse,
    AuthUserRevokeRoleRequest, AuthUserRevokeRoleResponse, CompactionRequest, CompactionResponse,
    DefragmentRequest, DefragmentResponse, DeleteRangeRequest, DeleteRangeResponse, HashKvRequest,
    HashKvResponse, HashRequest, HashResponse, LeaseGrantRequest, LeaseGrantResponse,
    LeaseKeepAliveRequest, LeaseKeepAliveResponse, LeaseLeasesRequest, LeaseLeasesResponse,
    LeaseRevokeRequest, LeaseRevokeResponse, LeaseTimeToLiveRequest, LeaseTimeToLiveResponse,
    MemberAddRequest, MemberAddResponse, MemberListRequest, MemberListResponse,
    MemberRemoveRequest, MemberRemoveResponse, MemberUpdateRequest, MemberUpdateResponse,
    MoveLeaderRequest, MoveLeaderResponse, PutRequest, PutResponse, RangeRequest, RangeResponse,
    ResponseHeader, StatusRequest, StatusResponse, TxnRequest, TxnResponse, request_op,
    response_op,
};
use quorate_proto::v3electionpb::{
    CampaignRequest, CampaignResponse, LeaderRequest, LeaderResponse, ProclaimRequest,
    ProclaimResponse, ResignRequest, ResignResponse,
};
use quorate_proto::v3lockpb::{LockRequest, LockResponse, UnlockRequest, UnlockResponse};
use tonic::{Code, Status};

/// As the target of [`Call::MoveLeader`], stands for the member that receives the call.
pub const ITSELF: u64 = u64::MAX;
/// An upper bound on a lease's age, in seconds, when a run queries its remaining TTL.
const RUN_SECONDS_MAX: i64 = 1_800;

/// Defines the unary calls, each with its service and method.
macro_rules! calls {
    ($($name:ident($request:ty) -> $answer:ty = $service:ident.$method:ident,)*) => {
        /// A unary call, or several that belong together.
        #[derive(Clone, Debug, PartialEq)]
        pub enum Call {
            $($name($request),)*
            /// One stream, with a request for each of these leases.
            LeaseKeepAlive(Vec<i64>),
            /// Grants a lease and revokes it immediately. No lease remains to expire or to differ between the stores.
            /// So the request can use any TTL, and also ID 0, for which each store picks its own ID.
            LeaseGrantAndRevoke(LeaseGrantRequest),
            /// `holder` takes the lock, and `waiter` waits for it and gets it. The lock is free at the end.
            ContendedLock { name: Bytes, holder: i64, waiter: i64 },
            Http(HttpRequest),
        }

        /// A masked response. Nonzero IDs and terms become 1 and zeros stay 0, so an omitted ID or term is still
        /// detected.
        #[derive(Clone, Debug, PartialEq)]
        pub enum Answer {
            $($name($answer),)*
            LeaseKeepAlive(Vec<LeaseKeepAliveResponse>),
            /// The responses to several calls.
            Several(Vec<Answer>),
            Http(String),
            Error(Code, String),
        }

        impl Call {
            /// The service and method names.
            pub fn name(&self) -> (&'static str, &'static str) {
                match self {
                    $(Self::$name(_) => (stringify!($service), stringify!($method)),)*
                    Self::LeaseKeepAlive(_) => ("lease", "lease_keep_alive"),
                    Self::LeaseGrantAndRevoke(_) => ("lease", "lease_grant_and_revoke"),
                    Self::ContendedLock { .. } => ("lock", "contended_lock"),
                    Self::Http(_) => ("http", "http"),
                }
            }

            /// Sends the call to one member.
            pub async fn send(self, target: &mut Target) -> Result<Answer> {
                let client = &mut target.client;
                let answer = match self {
                    Self::MoveLeader(call) if call.target_id == ITSELF => {
                        let to_itself = MoveLeaderRequest { target_id: target.id };
                        said(client.maintenance.move_leader(to_itself).await, Answer::MoveLeader)
                    }
                    $(Self::$name(call) => said(client.$service.$method(call).await, Answer::$name),)*
                    Self::LeaseKeepAlive(ids) => {
                        keep_alive(client, ids).await.unwrap_or_else(|status| refused(&status))
                    }
                    Self::LeaseGrantAndRevoke(grant) => grant_and_revoke(client, grant).await,
                    Self::ContendedLock { name, holder, waiter } => {
                        contended_lock(client, name, holder, waiter).await?
                    }
                    Self::Http(request) => Answer::Http(request.send(&target.address).await?),
                };
                Ok(answer.masked())
            }
        }

        $(impl From<$request> for Call {
            fn from(request: $request) -> Self {
                Self::$name(request)
            }
        })*

        impl Answer {
            fn header(&mut self) -> Option<&mut ResponseHeader> {
                match self {
                    $(Self::$name(answer) => answer.header.as_mut(),)*
                    Self::Several(answers) => answers.last_mut()?.header(),
                    Self::LeaseKeepAlive(_) | Self::Http(_) | Self::Error(..) => None,
                }
            }
        }
    };
}

calls! {
    Range(RangeRequest) -> RangeResponse = kv.range,
    Put(PutRequest) -> PutResponse = kv.put,
    DeleteRange(DeleteRangeRequest) -> DeleteRangeResponse = kv.delete_range,
    Txn(TxnRequest) -> TxnResponse = kv.txn,
    Compact(CompactionRequest) -> CompactionResponse = kv.compact,
    LeaseGrant(LeaseGrantRequest) -> LeaseGrantResponse = lease.lease_grant,
    LeaseRevoke(LeaseRevokeRequest) -> LeaseRevokeResponse = lease.lease_revoke,
    LeaseTimeToLive(LeaseTimeToLiveRequest) -> LeaseTimeToLiveResponse = lease.lease_time_to_live,
    LeaseLeases(LeaseLeasesRequest) -> LeaseLeasesResponse = lease.lease_leases,
    Lock(LockRequest) -> LockResponse = lock.lock,
    Unlock(UnlockRequest) -> UnlockResponse = lock.unlock,
    Campaign(CampaignRequest) -> CampaignResponse = election.campaign,
    Proclaim(ProclaimRequest) -> ProclaimResponse = election.proclaim,
    Leader(LeaderRequest) -> LeaderResponse = election.leader,
    Resign(ResignRequest) -> ResignResponse = election.resign,
    MemberList(MemberListRequest) -> MemberListResponse = cluster.member_list,
    MemberAdd(MemberAddRequest) -> MemberAddResponse = cluster.member_add,
    MemberRemove(MemberRemoveRequest) -> MemberRemoveResponse = cluster.member_remove,
    MemberUpdate(MemberUpdateRequest) -> MemberUpdateResponse = cluster.member_update,
    Alarm(AlarmRequest) -> AlarmResponse = maintenance.alarm,
    Status(StatusRequest) -> StatusResponse = maintenance.status,
    Defragment(DefragmentRequest) -> DefragmentResponse = maintenance.defragment,
    Hash(HashRequest) -> HashResponse = maintenance.hash,
    HashKv(HashKvRequest) -> HashKvResponse = maintenance.hash_kv,
    MoveLeader(MoveLeaderRequest) -> MoveLeaderResponse = maintenance.move_leader,
    AuthEnable(AuthEnableRequest) -> AuthEnableResponse = auth.auth_enable,
    AuthDisable(AuthDisableRequest) -> AuthDisableResponse = auth.auth_disable,
    AuthStatus(AuthStatusRequest) -> AuthStatusResponse = auth.auth_status,
    UserAdd(AuthUserAddRequest) -> AuthUserAddResponse = auth.user_add,
    UserGet(AuthUserGetRequest) -> AuthUserGetResponse = auth.user_get,
    UserList(AuthUserListRequest) -> AuthUserListResponse = auth.user_list,
    UserDelete(AuthUserDeleteRequest) -> AuthUserDeleteResponse = auth.user_delete,
    UserChangePassword(AuthUserChangePasswordRequest) -> AuthUserChangePasswordResponse
        = auth.user_change_password,
    UserGrantRole(AuthUserGrantRoleRequest) -> AuthUserGrantRoleResponse = auth.user_grant_role,
    UserRevokeRole(AuthUserRevokeRoleRequest) -> AuthUserRevokeRoleResponse = auth.user_revoke_role,
    RoleAdd(AuthRoleAddRequest) -> AuthRoleAddResponse = auth.role_add,
    RoleGet(AuthRoleGetRequest) -> AuthRoleGetResponse = auth.role_get,
    RoleList(AuthRoleListRequest) -> AuthRoleListResponse = auth.role_list,
    RoleDelete(AuthRoleDeleteRequest) -> AuthRoleDeleteResponse = auth.role_delete,
    RoleGrantPermission(AuthRoleGrantPermissionRequest) -> AuthRoleGrantPermissionResponse
        = auth.role_grant_permission,
    RoleRevokePermission(AuthRoleRevokePermissionRequest) -> AuthRoleRevokePermissionResponse
        = auth.role_revoke_permission,
}

impl Call {
    /// Whether a member can serve the call from its own state, without a read barrier. This is false for an empty
    /// transaction: see `docs/compatibility.md`.
    pub fn is_local(&self) -> bool {
        match self {
            Self::Range(range) => range.serializable,
            Self::Txn(txn) => {
                let empty = txn.success.is_empty() && txn.failure.is_empty();
                !empty && only_ranges(txn, |range| range.serializable)
            }
            Self::MemberList(call) => !call.linearizable,
            // A member reads alarms from its own state.
            Self::Alarm(call) => call.action == 0,
            // The lease list comes from the member's own state, and so does the revision in a keep-alive response.
            Self::LeaseLeases(_) | Self::LeaseKeepAlive(_) => true,
            Self::Status(_) | Self::Defragment(_) | Self::Hash(_) | Self::HashKv(_) => true,
            _ => false,
        }
    }

    /// Whether the call goes through the Raft log. A nested transaction always does.
    pub fn is_logged(&self) -> bool {
        match self {
            Self::Txn(txn) => !only_ranges(txn, |_| true),
            Self::Put(_) | Self::DeleteRange(_) | Self::Compact(_) | Self::Http(_) => true,
            Self::LeaseGrant(_) | Self::LeaseGrantAndRevoke(_) | Self::LeaseRevoke(_) => true,
            Self::Alarm(call) => call.action != 0,
            _ => self.is_lock() || self.name().0 == "auth",
        }
    }

    /// Whether the call would block because another lease holds the lock.
    pub async fn would_wait(&self, client: &mut MemberClient) -> Result<bool> {
        let (name, lease) = match self {
            Self::Lock(call) => (&call.name, call.lease),
            Self::Campaign(call) => (&call.name, call.lease),
            Self::ContendedLock { name, holder, .. } => (name, *holder),
            _ => return Ok(false),
        };
        let mut first = RangeRequest {
            key: [&name[..], b"/"].concat().into(),
            range_end: [&name[..], b"0"].concat().into(),
            limit: 1,
            ..RangeRequest::default()
        };
        first.set_sort_order(SortOrder::Ascend);
        first.set_sort_target(SortTarget::Create);
        let answer = client.kv.range(first).await.context("who holds the lock")?;
        let holder = answer.into_inner().kvs.into_iter().next();
        // `ContendedLock` needs a free lock, so it is skipped even if `holder` already has it. Locking again creates a
        // revision only in Quorate, and the comparison makes up for that only in a single call.
        if let Self::ContendedLock { .. } = self {
            return Ok(holder.is_some());
        }
        Ok(holder.is_some_and(|holder| holder.key != lock_key(name, lease)))
    }

    /// When a Lock or Campaign finds its key already there, Quorate rewrites the key. Returns the equivalent put, or
    /// `None` if there is no such key or etcd rewrites it too.
    pub async fn adopted_key(&self, client: &mut MemberClient) -> Result<Option<PutRequest>> {
        let (name, lease, value) = match self {
            Self::Lock(call) => (&call.name, call.lease, None),
            Self::Campaign(call) => (&call.name, call.lease, Some(&call.value)),
            _ => return Ok(None),
        };
        let (_, found) = client.get(lock_key(name, lease)).await?;
        let unchanged = found.filter(|it| value.is_none_or(|value| *value == it.value));
        Ok(unchanged.map(|it| PutRequest {
            key: it.key,
            value: it.value,
            lease,
            ..PutRequest::default()
        }))
    }

    /// Whether the call belongs to the lock or election service.
    pub fn is_lock(&self) -> bool {
        matches!(self.name().0, "lock" | "election")
    }
}

impl Answer {
    /// The revision in the response's header.
    pub fn revision(&self) -> Option<i64> {
        self.clone().header().map(|header| header.revision)
    }

    pub fn is_error(&self) -> bool {
        matches!(self, Self::Error(..))
    }

    fn masked(mut self) -> Self {
        mask(self.header());
        match &mut self {
            Self::Several(answers) => {
                let masked = answers.drain(..).map(Self::masked).collect();
                *answers = masked;
            }
            Self::Txn(answer) => mask_inside(answer),
            Self::LeaseKeepAlive(answers) => {
                answers
                    .iter_mut()
                    .for_each(|answer| mask(answer.header.as_mut()));
            }
            Self::LeaseTimeToLive(answer) => {
                let running = answer.granted_ttl - answer.ttl;
                if answer.granted_ttl > 0 && (0..RUN_SECONDS_MAX).contains(&running) {
                    answer.ttl = answer.granted_ttl;
                }
                // etcd keeps the keys in a map, so their order is arbitrary.
                answer.keys.sort();
            }
            // etcd lists leases in order of expiry, which only the leader knows.
            Self::LeaseLeases(answer) => answer.leases.sort_by_key(|lease| lease.id),
            Self::MemberList(answer) => mask_members(answer),
            // etcd keeps alarms in a map, so their order is arbitrary.
            Self::Alarm(answer) => {
                let alarms = &mut answer.alarms;
                alarms.sort_by_key(|alarm| (alarm.member_id, alarm.alarm));
            }
            Self::Status(answer) => mask_status(answer),
            Self::Hash(answer) => answer.hash = answer.hash.min(1),
            _ => {}
        }
        self
    }
}

fn said<T>(answer: Result<tonic::Response<T>, Status>, as_answer: fn(T) -> Answer) -> Answer {
    match answer {
        Ok(answer) => as_answer(answer.into_inner()),
        Err(status) => refused(&status),
    }
}

fn refused(status: &Status) -> Answer {
    Answer::Error(status.code(), status.message().to_owned())
}

fn mask(header: Option<&mut ResponseHeader>) {
    if let Some(header) = header {
        header.cluster_id = header.cluster_id.min(1);
        header.member_id = header.member_id.min(1);
        header.raft_term = header.raft_term.min(1);
    }
}

fn mask_inside(answer: &mut TxnResponse) {
    use response_op::Response;
    for response in &mut answer.responses {
        match &mut response.response {
            Some(Response::ResponseRange(answer)) => mask(answer.header.as_mut()),
            Some(Response::ResponsePut(answer)) => mask(answer.header.as_mut()),
            Some(Response::ResponseDeleteRange(answer)) => mask(answer.header.as_mut()),
            Some(Response::ResponseTxn(answer)) => {
                mask(answer.header.as_mut());
                mask_inside(answer);
            }
            None => {}
        }
    }
}

/// Masks the members' names, IDs and addresses, which differ between clusters, and then removes duplicates.
fn mask_members(answer: &mut MemberListResponse) {
    for member in &mut answer.members {
        member.id = member.id.min(1);
        member.name.truncate(1);
        for url in member.peer_ur_ls.iter_mut().chain(&mut member.client_ur_ls) {
            url.truncate("http://".len());
        }
    }
    answer.members.dedup();
}

/// Keeps the alarms and the member's role. Replaces sizes and indexes with a flag that says whether they are plausible.
fn mask_status(answer: &mut StatusResponse) {
    let sizes = answer.db_size >= answer.db_size_in_use && answer.db_size_in_use > 0;
    let applied = 1..=answer.raft_index;
    *answer = StatusResponse {
        leader: answer.leader.min(1),
        raft_term: answer.raft_term.min(1),
        raft_applied_index: applied.contains(&answer.raft_applied_index).into(),
        raft_index: 0,
        db_size: sizes.into(),
        db_size_in_use: 0,
        // etcd sets this some time after startup.
        storage_version: String::new(),
        ..std::mem::take(answer)
    };
    // Go's protobuf library puts one or two spaces between fields, depending on the build. Older versions add a
    // trailing space.
    for error in &mut answer.errors {
        *error = error.split_whitespace().collect::<Vec<_>>().join(" ");
    }
    answer.errors.sort();
}

/// Whether a transaction contains only ranges, all of which satisfy `such`.
fn only_ranges(txn: &TxnRequest, such: impl Fn(&RangeRequest) -> bool) -> bool {
    let mut operations = txn.success.iter().chain(&txn.failure);
    operations.all(|operation| match &operation.request {
        Some(request_op::Request::RequestRange(range)) => such(range),
        _ => false,
    })
}

async fn keep_alive(client: &mut MemberClient, ids: Vec<i64>) -> Result<Answer, Status> {
    let requests = ids.into_iter().map(|id| LeaseKeepAliveRequest { id });
    let requests = futures_util::stream::iter(requests);
    let mut stream = client.lease.lease_keep_alive(requests).await?.into_inner();
    let mut answers = Vec::new();
    while let Some(answer) = stream.message().await? {
        answers.push(answer);
    }
    Ok(Answer::LeaseKeepAlive(answers))
}

async fn grant_and_revoke(client: &mut MemberClient, grant: LeaseGrantRequest) -> Answer {
    let mut granted = match client.lease.lease_grant(grant).await {
        Ok(granted) => granted.into_inner(),
        Err(status) => return refused(&status),
    };
    let revoke = LeaseRevokeRequest { id: granted.id };
    let revoked = said(client.lease.lease_revoke(revoke).await, Answer::LeaseRevoke);
    if grant.id == 0 {
        granted.id = granted.id.signum();
    }
    Answer::Several(vec![Answer::LeaseGrant(granted), revoked])
}

/// The key that a lease uses to wait for and hold a lock or an election.
pub fn lock_key(name: &[u8], lease: i64) -> Bytes {
    // Match Go's hexadecimal format for negative numbers.
    let sign = if lease < 0 { "-" } else { "" };
    let number = format!("/{sign}{:x}", lease.unsigned_abs());
    [name, number.as_bytes()].concat().into()
}

async fn contended_lock(
    client: &mut MemberClient,
    name: Bytes,
    holder: i64,
    waiter: i64,
) -> Result<Answer> {
    let lock = async |mut client: MemberClient, lease| {
        let name = name.clone();
        said(
            client.lock.lock(LockRequest { name, lease }).await,
            Answer::Lock,
        )
    };
    let unlock = async |mut client: MemberClient, lease| {
        let key = lock_key(&name, lease);
        said(
            client.lock.unlock(UnlockRequest { key }).await,
            Answer::Unlock,
        )
    };
    let held = lock(client.clone(), holder).await;
    if held.is_error() {
        return Ok(held);
    }
    let mut got = std::pin::pin!(lock(client.clone(), waiter));
    let queued = async {
        while client
            .clone()
            .get(lock_key(&name, waiter))
            .await?
            .1
            .is_none()
        {}
        Ok::<_, Status>(())
    };
    let refused = tokio::select! {
        refused = &mut got => Some(refused),
        queued = queued => queued.map(|()| None).context("who waits for the lock")?,
    };
    let released = unlock(client.clone(), holder).await;
    let got = match refused {
        Some(refused) => refused,
        None => got.await,
    };
    let end = unlock(client.clone(), waiter).await;
    Ok(Answer::Several(vec![held, released, got, end]))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lock_key_matches_the_go_client() {
        assert_eq!(lock_key(b"l", 0x1f), "l/1f");
        assert_eq!(lock_key(b"l", -2), "l/-2");
    }
}
