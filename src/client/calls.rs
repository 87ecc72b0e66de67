//! The unary calls, and which of them can be retried.

use super::channel::Channel;
use super::error::ClientError;
use super::kv::Kv;
use super::retry::{Client, Repeat};
use quorate_base::types::{NAME_TAG, NameTag, REPORTS_PARTIAL};
use quorate_proto::adoption::adoption_client::AdoptionClient;
use quorate_proto::etcdserverpb::auth_client::AuthClient;
use quorate_proto::etcdserverpb::cluster_client::ClusterClient;
use quorate_proto::etcdserverpb::kv_client::KvClient;
use quorate_proto::etcdserverpb::lease_client::LeaseClient;
use quorate_proto::etcdserverpb::maintenance_client::MaintenanceClient;
use quorate_proto::etcdserverpb::{
    self, LeaseLeasesRequest, LeaseLeasesResponse, RangeRequest, RangeResponse,
};
use quorate_proto::quorate::insight_client::InsightClient;
use quorate_proto::quorate::members_client::MembersClient;
use quorate_proto::quorate::teams_client::TeamsClient;
use quorate_proto::quorate::upgrade_client::UpgradeClient;
use quorate_proto::quorate::{TimesRequest, TimesResponse};
use quorate_proto::{adoption, quorate};
use tonic::metadata::MetadataValue;
use tonic::{Code, Response};

/// Defines a function that creates a service's gRPC client, and a method of [`Client`] for each of its calls. A call that is
/// marked `in prefix` has keys that a view translates.
macro_rules! calls {
    (
        $service:ident: $grpc:ty, in $package:ident;
        $($(#[$doc:meta])* $name:ident($request:ident) -> $response:ident, $repeat:ident $(in $view:ident)?;)*
    ) => {
        pub(super) fn $service(channel: Channel) -> $grpc {
            <$grpc>::new(channel).max_decoding_message_size(usize::MAX)
        }

        impl Client {$(
            $(#[$doc])*
            pub async fn $name(&self, request: $package::$request) -> Result<$package::$response, ClientError> {
                $(let request = self.$view.enter(request);)?
                self.check_size(&request)?;
                self.call(Repeat::$repeat, request, |channel, request| async move {
                    $service(channel).max_decoding_message_size(self.response_bytes_max).$name(request).await
                })
                .await
                $(.map(|response| self.$view.leave(response)))?
            }
        )*}
    };
}

calls! {
    kv: Kv, in etcdserverpb;
    range(RangeRequest) -> RangeResponse, WhileUnavailable in prefix;
    put(PutRequest) -> PutResponse, UnlessSent in prefix;
    delete_range(DeleteRangeRequest) -> DeleteRangeResponse, UnlessSent in prefix;
    txn(TxnRequest) -> TxnResponse, UnlessSent in prefix;
    compact(CompactionRequest) -> CompactionResponse, UnlessSent;
}

calls! {
    lease: LeaseClient<Channel>, in etcdserverpb;
    lease_grant(LeaseGrantRequest) -> LeaseGrantResponse, WhileUnavailable;
    lease_revoke(LeaseRevokeRequest) -> LeaseRevokeResponse, WhileUnavailable;
    lease_time_to_live(LeaseTimeToLiveRequest) -> LeaseTimeToLiveResponse, WhileUnavailable in prefix;
}

calls! {
    cluster: ClusterClient<Channel>, in etcdserverpb;
    member_list(MemberListRequest) -> MemberListResponse, WhileUnavailable;
    member_add(MemberAddRequest) -> MemberAddResponse, UnlessSent;
    member_remove(MemberRemoveRequest) -> MemberRemoveResponse, UnlessSent;
    member_update(MemberUpdateRequest) -> MemberUpdateResponse, UnlessSent;
    member_promote(MemberPromoteRequest) -> MemberPromoteResponse, UnlessSent;
}

calls! {
    maintenance: MaintenanceClient<Channel>, in etcdserverpb;
    status(StatusRequest) -> StatusResponse, WhileUnavailable;
    alarm(AlarmRequest) -> AlarmResponse, WhileUnavailable;
    hash_kv(HashKvRequest) -> HashKvResponse, WhileUnavailable;
    move_leader(MoveLeaderRequest) -> MoveLeaderResponse, WhileUnavailable;
    defragment(DefragmentRequest) -> DefragmentResponse, UnlessSent;
    downgrade(DowngradeRequest) -> DowngradeResponse, UnlessSent;
}

calls! {
    auth: AuthClient<Channel>, in etcdserverpb;
    auth_enable(AuthEnableRequest) -> AuthEnableResponse, UnlessSent;
    auth_disable(AuthDisableRequest) -> AuthDisableResponse, UnlessSent;
    auth_status(AuthStatusRequest) -> AuthStatusResponse, WhileUnavailable;
    user_add(AuthUserAddRequest) -> AuthUserAddResponse, UnlessSent;
    user_get(AuthUserGetRequest) -> AuthUserGetResponse, WhileUnavailable;
    user_list(AuthUserListRequest) -> AuthUserListResponse, WhileUnavailable;
    user_delete(AuthUserDeleteRequest) -> AuthUserDeleteResponse, UnlessSent;
    user_change_password(AuthUserChangePasswordRequest) -> AuthUserChangePasswordResponse, UnlessSent;
    user_grant_role(AuthUserGrantRoleRequest) -> AuthUserGrantRoleResponse, UnlessSent;
    user_revoke_role(AuthUserRevokeRoleRequest) -> AuthUserRevokeRoleResponse, UnlessSent;
    role_add(AuthRoleAddRequest) -> AuthRoleAddResponse, UnlessSent;
    role_get(AuthRoleGetRequest) -> AuthRoleGetResponse, WhileUnavailable;
    role_list(AuthRoleListRequest) -> AuthRoleListResponse, WhileUnavailable;
    role_delete(AuthRoleDeleteRequest) -> AuthRoleDeleteResponse, UnlessSent;
    role_grant_permission(AuthRoleGrantPermissionRequest) -> AuthRoleGrantPermissionResponse, UnlessSent;
    role_revoke_permission(AuthRoleRevokePermissionRequest) -> AuthRoleRevokePermissionResponse, UnlessSent;
}

// The next four services are Quorate extensions that etcd doesn't have.
calls! {
    insight: InsightClient<Channel>, in quorate;
    /// One page of the keys and folders directly under a prefix, from the member's own state.
    children(ChildrenRequest) -> ChildrenResponse, WhileUnavailable;
    /// Describes the cluster's history.
    lineage(LineageRequest) -> LineageResponse, WhileUnavailable;
    /// Changes of a range, newest first.
    changes(ChangesRequest) -> ChangesResponse, WhileUnavailable;
    /// Mass deletions in a range, newest first.
    deletions(DeletionsRequest) -> DeletionsResponse, WhileUnavailable;
    /// One page of the keys in a range that differ between two revisions.
    diff(DiffRequest) -> DiffResponse, WhileUnavailable;
    /// A range at an earlier revision, even a compacted one if the cluster retains it for undo.
    past(PastRequest) -> PastResponse, WhileUnavailable;
    /// What is wrong with the cluster, as one member sees it.
    diagnose(DiagnoseRequest) -> DiagnoseResponse, WhileUnavailable;
    /// The size of the keys under a prefix, and its largest children.
    usage(UsageRequest) -> UsageResponse, WhileUnavailable;
    /// The clients that have recently used one member the most.
    writers(WritersRequest) -> WritersResponse, WhileUnavailable;
    /// The material for a bug report, from all members that one member can reach.
    bundle(BundleRequest) -> BundleResponse, WhileUnavailable;
}

calls! {
    teams: TeamsClient<Channel>, in quorate;
    /// What each user is doing, summed over all members.
    top(TopRequest) -> TopResponse, WhileUnavailable;
    /// Gives a prefix a quota, or changes its limit.
    quota_set(QuotaSetRequest) -> QuotaSetResponse, WhileUnavailable;
    quota_remove(QuotaRemoveRequest) -> QuotaRemoveResponse, UnlessSent;
    /// The quotas of the prefixes that the caller can read.
    quota_list(QuotaListRequest) -> QuotaListResponse, WhileUnavailable;
    /// What limits the caller's writes: its permissions, the quotas and the NOSPACE alarm.
    limits(LimitsRequest) -> LimitsResponse, WhileUnavailable;
}

calls! {
    upgrade: UpgradeClient<Channel>, in quorate;
    /// The feature level, when it will rise, and each member's release.
    upgrade_status(UpgradeRequest) -> UpgradeResponse, WhileUnavailable;
    /// Keeps the feature level until the upgrade is finished.
    upgrade_hold(UpgradeRequest) -> UpgradeResponse, WhileUnavailable;
    /// Raises the feature level now. Members can't return to the previous release afterward.
    upgrade_finish(UpgradeRequest) -> UpgradeResponse, WhileUnavailable;
}

calls! {
    adoption: AdoptionClient<Channel>, in adoption;
    /// Imports a batch of another cluster's history. Sending a batch twice is harmless.
    fill(FillRequest) -> FillResponse, WhileUnavailable;
}

fn members(channel: Channel) -> MembersClient<Channel> {
    MembersClient::new(channel)
}

impl Client {
    /// Like [`Self::range`], but streamed, so the member doesn't hold the whole response in memory. Like a write, it is
    /// retried only if it was never sent or executed.
    pub async fn range_stream(&self, request: RangeRequest) -> Result<RangeResponse, ClientError> {
        let request = self.prefix.enter(request);
        self.check_size(&request)?;
        self.call(Repeat::UnlessSent, request, |channel, request| async move {
            let mut messages = KvClient::new(channel)
                .max_decoding_message_size(self.response_bytes_max)
                .range_stream(request)
                .await?
                .into_inner();
            let mut whole = RangeResponse::default();
            while let Some(message) = messages.message().await? {
                let part = message.range_response.unwrap_or_default();
                let mut kvs = std::mem::take(&mut whole.kvs);
                kvs.extend(part.kvs);
                // All fields other than `kvs` come from the last message.
                whole = RangeResponse { kvs, ..part };
            }
            Ok(Response::new(self.prefix.leave(whole)))
        })
        .await
    }

    /// Like [`Self::defragment`], but returns the reason if the member has done only a part of the work.
    #[doc(hidden)]
    pub async fn defragment_fully(&self) -> Result<Option<String>, ClientError> {
        let request = etcdserverpb::DefragmentRequest {};
        self.call(
            Repeat::UnlessSent,
            request,
            |channel, mut request| async move {
                request
                    .metadata_mut()
                    .insert(REPORTS_PARTIAL, MetadataValue::from_static("true"));
                match maintenance(channel).defragment(request).await {
                    Err(status) if status.code() == Code::Aborted => {
                        Ok(Response::new(Some(status.message().to_owned())))
                    }
                    outcome => outcome.map(|_| Response::new(None)),
                }
            },
        )
        .await
    }

    /// Like [`Self::member_list`], but also says which learners are replicas, and which votes have moved. It works with
    /// etcd and with older releases too, which have neither.
    pub async fn member_roles(
        &self,
        request: etcdserverpb::MemberListRequest,
    ) -> Result<quorate::RolesResponse, ClientError> {
        let roles = self.call(
            Repeat::WhileUnavailable,
            request,
            |channel, request| async move { members(channel).roles(request).await },
        );
        match roles.await {
            Err(ClientError::Status(status)) if status.code() == Code::Unimplemented => {
                Ok(quorate::RolesResponse {
                    list: Some(self.member_list(request).await?),
                    ..quorate::RolesResponse::default()
                })
            }
            outcome => outcome,
        }
    }

    /// Adds a member that serves every call, but doesn't vote.
    pub async fn member_add_replica(
        &self,
        request: quorate::AddReplicaRequest,
    ) -> Result<etcdserverpb::MemberAddResponse, ClientError> {
        self.call(Repeat::UnlessSent, request, |channel, request| async move {
            members(channel).add_replica(request).await
        })
        .await
    }

    /// Like [`Self::member_add`] or [`Self::member_add_replica`], but the new ID has the [`NameTag`] of `name`.
    #[doc(hidden)]
    pub async fn member_add_named(
        &self,
        name: &str,
        request: etcdserverpb::MemberAddRequest,
        is_replica: bool,
    ) -> Result<etcdserverpb::MemberAddResponse, ClientError> {
        let NameTag(tag) = NameTag::of(name);
        self.call(
            Repeat::UnlessSent,
            request,
            |channel, mut request| async move {
                request.metadata_mut().insert(NAME_TAG, tag.into());
                if !is_replica {
                    return cluster(channel).member_add(request).await;
                }
                let request = request.map(|it| quorate::AddReplicaRequest {
                    peer_urls: it.peer_ur_ls,
                });
                members(channel).add_replica(request).await
            },
        )
        .await
    }

    /// Makes a voter a replica.
    pub async fn member_demote(
        &self,
        request: quorate::DemoteRequest,
    ) -> Result<etcdserverpb::MemberListResponse, ClientError> {
        self.call(Repeat::UnlessSent, request, |channel, request| async move {
            members(channel).demote(request).await
        })
        .await
    }

    /// Gives a voter's vote to a replica, and makes that voter a replica.
    pub async fn member_swap(
        &self,
        request: quorate::SwapRequest,
    ) -> Result<etcdserverpb::MemberListResponse, ClientError> {
        self.call(Repeat::UnlessSent, request, |channel, request| async move {
            members(channel).swap(request).await
        })
        .await
    }

    pub async fn lease_leases(&self) -> Result<LeaseLeasesResponse, ClientError> {
        self.call(
            Repeat::WhileUnavailable,
            LeaseLeasesRequest {},
            |channel, request| async move {
                lease(channel)
                    .max_decoding_message_size(self.response_bytes_max)
                    .lease_leases(request)
                    .await
            },
        )
        .await
    }

    /// The times at which revisions were current, as one member recorded them.
    pub async fn times(&self) -> Result<TimesResponse, ClientError> {
        self.call(
            Repeat::WhileUnavailable,
            TimesRequest {},
            |channel, request| async move {
                insight(channel)
                    .max_decoding_message_size(self.response_bytes_max)
                    .times(request)
                    .await
            },
        )
        .await
    }
}
