//! From a path to a call: what answers it, whether a learner does, and who may ask. How calls are carried out is in
//! [`calls`](super::calls).

use super::calls::EtcdService;
use super::calls::rule::{Learner, Rule};
use crate::api::grpc::framing::{self, ReplyBody};
use crate::api::messages::{status, txn_decoding, validate};
use crate::api::services::{
    adoption, auth, cluster, downgrade, election, hashes, health, insight, kv, lease, lock,
    maintenance, range_stream, snapshot, unimplemented, watch,
};
use crate::backup::OWN_FORMAT;
use crate::proto::etcdserverpb::TxnRequest;
use bytes::Bytes;
use http::{Request, Response};
use http_body::Body;
use tonic::Status;

impl EtcdService {
    /// Answers one HTTP/2 request. Never fails: a refusal is an answer.
    pub async fn answer<B>(self, request: Request<B>) -> Response<ReplyBody>
    where
        B: Body<Data = Bytes> + Unpin + Send + 'static,
    {
        if let Err(response) = framing::check_call(&request) {
            framing::drain(&mut request.into_body()).await;
            return *response;
        }
        macro_rules! unary {
            ($learner:ident, $rule:ident, $decode:path, $call:path) => {
                self.unary(request, Learner::$learner, Rule::$rule, $decode, $call)
                    .await
            };
        }
        match request.uri().path() {
            "/etcdserverpb.KV/Range" => unary!(Itself, ByContent, framing::decode, kv::range),
            "/etcdserverpb.KV/Put" => unary!(Never, ByContent, framing::decode, kv::put),
            "/etcdserverpb.KV/Txn" => unary!(Never, ByContent, txn, kv::txn),
            _ => Box::pin(self.answer_rare(request)).await,
        }
    }

    /// Calls that are no hot path. In a box: the task of a call has room for the largest that it may
    /// become, and is copied four times as it is spawned and as it ends.
    async fn answer_rare<B>(self, request: Request<B>) -> Response<ReplyBody>
    where
        B: Body<Data = Bytes> + Unpin + Send + 'static,
    {
        macro_rules! unary {
            ($learner:ident, $rule:ident, $call:path) => {{
                let (learner, rule) = (Learner::$learner, Rule::$rule);
                self.unary(request, learner, rule, framing::decode, $call)
                    .await
            }};
        }
        macro_rules! lasting {
            ($learner:ident, $rule:ident, $call:path) => {
                self.lasting(request, Learner::$learner, Rule::$rule, $call)
            };
        }
        // Whose rule is its own, for each message.
        macro_rules! conversation {
            ($learner:ident, $call:path) => {
                self.conversation(request, Learner::$learner, $call)
            };
        }
        match request.uri().path() {
            "/etcdserverpb.KV/RangeStream" => {
                lasting!(Never, ByContent, range_stream::range_stream)
            }
            "/etcdserverpb.KV/DeleteRange" => unary!(Never, ByContent, kv::delete_range),
            "/etcdserverpb.KV/Compact" => unary!(Never, ByContent, kv::compact),
            "/etcdserverpb.Watch/Watch" => conversation!(Never, watch::watch),
            "/etcdserverpb.Lease/LeaseGrant" => unary!(Never, ByContent, lease::grant),
            "/etcdserverpb.Lease/LeaseRevoke" => unary!(Never, ByContent, lease::revoke),
            "/etcdserverpb.Lease/LeaseKeepAlive" => conversation!(Never, lease::keep_alive),
            "/etcdserverpb.Lease/LeaseTimeToLive" => unary!(Never, Named, lease::time_to_live),
            "/etcdserverpb.Lease/LeaseLeases" => unary!(Never, ByContent, lease::leases),
            "/etcdserverpb.Cluster/MemberList" => unary!(Never, Named, cluster::member_list),
            "/etcdserverpb.Cluster/MemberAdd" => unary!(Never, Root, cluster::member_add),
            "/etcdserverpb.Cluster/MemberRemove" => unary!(Never, Root, cluster::member_remove),
            "/etcdserverpb.Cluster/MemberUpdate" => unary!(Never, Root, cluster::member_update),
            "/etcdserverpb.Cluster/MemberPromote" => unary!(Never, Root, cluster::member_promote),
            "/etcdserverpb.Maintenance/Status" => unary!(Itself, Named, maintenance::status),
            "/etcdserverpb.Maintenance/Alarm" => unary!(Never, Named, maintenance::alarm),
            "/etcdserverpb.Maintenance/Defragment" => unary!(Never, Root, maintenance::defragment),
            "/etcdserverpb.Maintenance/MoveLeader" => unary!(Never, Root, maintenance::move_leader),
            "/etcdserverpb.Maintenance/Downgrade" => unary!(Never, Root, downgrade::downgrade),
            "/v3lockpb.Lock/Lock" => lasting!(Never, PassedOn, lock::lock),
            "/v3lockpb.Lock/Unlock" => unary!(Never, PassedOn, lock::unlock),
            "/v3electionpb.Election/Campaign" => lasting!(Never, PassedOn, election::campaign),
            "/v3electionpb.Election/Proclaim" => unary!(Never, PassedOn, election::proclaim),
            "/v3electionpb.Election/Leader" => unary!(Never, PassedOn, election::leader),
            "/v3electionpb.Election/Observe" => lasting!(Never, PassedOn, election::observe),
            "/v3electionpb.Election/Resign" => unary!(Never, PassedOn, election::resign),
            "/etcdserverpb.Maintenance/HashKV" => unary!(Never, Root, hashes::hash_kv),
            "/etcdserverpb.Maintenance/Hash" => unary!(Never, Root, hashes::hash),
            "/etcdserverpb.Maintenance/Snapshot" if request.headers().contains_key(OWN_FORMAT) => {
                lasting!(Itself, Root, snapshot::own)
            }
            "/etcdserverpb.Maintenance/Snapshot" => lasting!(Itself, Root, snapshot::snapshot),
            "/etcdserverpb.Auth/AuthStatus" => unary!(Never, ByContent, auth::status),
            "/etcdserverpb.Auth/AuthDisable" => unary!(Never, Root, auth::disable),
            "/etcdserverpb.Auth/Authenticate" => unary!(Never, Anybody, auth::authenticate),
            "/etcdserverpb.Auth/UserList" => unary!(Never, ByContent, auth::user_list),
            "/etcdserverpb.Auth/UserGet" => unary!(Never, ByContent, auth::user_get),
            "/etcdserverpb.Auth/RoleList" => unary!(Never, ByContent, auth::role_list),
            "/etcdserverpb.Auth/RoleGet" => unary!(Never, ByContent, auth::role_get),
            "/etcdserverpb.Auth/AuthEnable" => unary!(Never, Root, auth::enable),
            "/etcdserverpb.Auth/UserAdd" => unary!(Never, Root, auth::user_add),
            "/etcdserverpb.Auth/UserDelete" => unary!(Never, Root, auth::user_delete),
            "/etcdserverpb.Auth/UserChangePassword" => {
                unary!(Never, Root, auth::user_change_password)
            }
            "/etcdserverpb.Auth/UserGrantRole" => unary!(Never, Root, auth::user_grant_role),
            "/etcdserverpb.Auth/UserRevokeRole" => unary!(Never, Root, auth::user_revoke_role),
            "/etcdserverpb.Auth/RoleAdd" => unary!(Never, Root, auth::role_add),
            "/etcdserverpb.Auth/RoleDelete" => unary!(Never, Root, auth::role_delete),
            "/etcdserverpb.Auth/RoleGrantPermission" => {
                unary!(Never, Root, auth::role_grant_permission)
            }
            "/etcdserverpb.Auth/RoleRevokePermission" => {
                unary!(Never, Root, auth::role_revoke_permission)
            }
            "/quorate.adoption.v1.Adoption/Fill" => unary!(Never, Root, adoption::fill),
            "/quorate.v1.Insight/Times" => unary!(Itself, Named, insight::times),
            "/quorate.v1.Insight/Children" => unary!(Itself, ByContent, insight::children),
            "/quorate.v1.Insight/Changes" => unary!(Itself, ByContent, insight::changes),
            "/quorate.v1.Insight/Past" => unary!(Never, ByContent, insight::past),
            "/quorate.v1.Insight/Diff" => unary!(Never, ByContent, insight::diff),
            "/quorate.v1.Insight/Leases" => unary!(Never, ByContent, insight::leases),
            "/quorate.v1.Insight/Deletions" => unary!(Itself, ByContent, insight::deletions),
            "/quorate.v1.Insight/Usage" => unary!(Itself, ByContent, insight::usage),
            "/quorate.v1.Insight/Writers" => unary!(Itself, Root, insight::writers),
            "/grpc.health.v1.Health/Check" => unary!(Itself, Anybody, health::check),
            "/grpc.health.v1.Health/Watch" => lasting!(Itself, Anybody, health::watch),
            path => {
                let response = framing::refuse(&unimplemented::status(path));
                framing::drain(&mut request.into_body()).await;
                response
            }
        }
    }
}

/// A transaction nested too deep has more operations along its path than any limit allows.
fn txn(bytes: Bytes) -> Result<TxnRequest, Status> {
    txn_decoding::decode(bytes).map_err(|error| match error {
        txn_decoding::TxnDecodeError::Malformed(error) => framing::malformed(&error),
        txn_decoding::TxnDecodeError::TooDeep => {
            status::invalid(validate::Invalid::TooManyOperations)
        }
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use http_body_util::Empty;

    #[test]
    fn the_task_of_a_call_has_no_room_for_rare_ones() {
        fn size<F>(_: fn(EtcdService, Request<Empty<Bytes>>) -> F) -> usize {
            size_of::<F>()
        }
        let (hot, rare) = (size(EtcdService::answer), size(EtcdService::answer_rare));
        assert!(hot < rare, "{hot} bytes, and {rare} of a rare call");
        assert!(hot <= 3 << 10, "{hot} bytes");
    }
}
