//! The table of RPCs. Dispatch, the metrics, the audit log and the JSON gateway all read it, so a new RPC needs one row
//! here and a function in its service's file.

use super::calls::rpc::{Kind, Learner, Rpc, Rule};
use super::calls::{EtcdService, Limits};
use super::grpc::framing::{self, ReplyBody};
use super::messages::{audited, status, txn_decoding, validate};
use super::services::{
    adoption, auth, cluster, doctor, downgrade, election, hashes, health, insight, kv, lease, lock,
    maintenance, range_stream, snapshot, teams, upgrade, watch,
};
use bytes::Bytes;
use http::{Request, Response};
use http_body::Body;
use quorate_base::telemetry::audit::AuditLog;
use quorate_node::Node;
use quorate_proto::etcdserverpb::TxnRequest;
use std::sync::Arc;
use tonic::Status;

/// Expands the table below into [`RPCS`] and [`EtcdService::answer`].
macro_rules! rpcs {
    ($(
        $path:literal $kind:ident $file:ident::$function:ident $learner:ident $rule:ident $audit:ident
        $gateway:tt $(by $decode:ident)?;
    )*) => {
        /// Every RPC, the most frequent first.
        pub static RPCS: &[Rpc] = &[$(Rpc {
            path: $path,
            kind: Kind::$kind,
            learner: Learner::$learner,
            rule: Rule::$rule,
            audit: |message| Some(audited::$audit(&decoder!($($decode)?)(message).ok()?)),
            gateway: &$gateway,
        }),*];

        impl EtcdService {
            /// Answers one HTTP/2 request. Never fails: an error is a response too.
            pub async fn answer<B>(self, request: Request<B>) -> Response<ReplyBody>
            where
                B: Body<Data = Bytes> + Unpin + Send + 'static,
            {
                let path = request.uri().path();
                let refusal = match (framing::check_call(&request), RPCS.iter().find(|rpc| rpc.path == path)) {
                    (Err(refusal), _) => refusal,
                    $((_, Some(rpc @ Rpc { path: $path, .. })) => {
                        return run_call!($kind, self, request, rpc, decoder!($($decode)?), $file::$function);
                    })*
                    _ => Box::new(framing::refuse(&unimplemented(path))),
                };
                framing::drain(&mut request.into_body()).await;
                *refusal
            }
        }
    };
}

macro_rules! decoder {
    () => {
        framing::decode
    };
    ($decode:ident) => {
        $decode
    };
}

/// Passes a call to the handler for its [`Kind`].
macro_rules! run_call {
    (Hot, $service:ident, $($rest:expr),*) => { $service.unary($($rest),*).await };
    (Unary, $service:ident, $($rest:expr),*) => { Box::pin($service.unary($($rest),*)).await };
    (BidiStream, $service:ident, $request:ident, $rpc:ident, $decode:expr, $call:expr) => { $service.open($request, $rpc, $call) };
    ($kind:ident, $service:ident, $($rest:expr),*) => { $service.long_running($($rest),*) };
}

// The columns are the fields of `Rpc`, except that the third column is the handler function. The sixth column names a
// function in `audited`.
rpcs! {
    "/etcdserverpb.KV/Range" Hot kv::range Itself ByContent range ["/v3/kv/range"];
    "/etcdserverpb.KV/Txn"   Hot kv::txn   Never  ByContent txn   ["/v3/kv/txn"] by deep_txn;
    "/etcdserverpb.KV/Put"   Hot kv::put   Never  ByContent put   ["/v3/kv/put"];

    "/etcdserverpb.KV/DeleteRange" Unary        kv::delete_range           Never  ByContent delete_range ["/v3/kv/deleterange"];
    "/etcdserverpb.KV/Compact"     Unary        kv::compact                Never  ByContent revision     ["/v3/kv/compaction"];
    "/etcdserverpb.KV/RangeStream" ServerStream range_stream::range_stream Itself ByContent range        [];

    "/etcdserverpb.Watch/Watch"           BidiStream watch::watch        Itself ByContent nothing ["/v3/watch"];
    "/etcdserverpb.Lease/LeaseGrant"      Unary      lease::grant        Never  ByContent grant   ["/v3/lease/grant"];
    "/etcdserverpb.Lease/LeaseKeepAlive"  BidiStream lease::keep_alive   Itself ByContent nothing ["/v3/lease/keepalive"];
    "/etcdserverpb.Lease/LeaseRevoke"     Unary      lease::revoke       Never  ByContent lease   ["/v3/lease/revoke", "/v3/kv/lease/revoke"];
    "/etcdserverpb.Lease/LeaseTimeToLive" Unary      lease::time_to_live Never  Named     lease   ["/v3/lease/timetolive", "/v3/kv/lease/timetolive"];
    "/etcdserverpb.Lease/LeaseLeases"     Unary      lease::leases       Never  ByContent nothing ["/v3/lease/leases", "/v3/kv/lease/leases"];

    "/v3lockpb.Lock/Lock"             Blocking     lock::lock         Never  PassedOn queue  ["/v3/lock/lock"];
    "/v3lockpb.Lock/Unlock"           Unary        lock::unlock       Never  PassedOn key    ["/v3/lock/unlock"];
    "/v3electionpb.Election/Campaign" Blocking     election::campaign Never  PassedOn queue  ["/v3/election/campaign"];
    "/v3electionpb.Election/Leader"   Unary        election::leader   Never  PassedOn queue  ["/v3/election/leader"];
    "/v3electionpb.Election/Observe"  ServerStream election::observe  Itself PassedOn queue  ["/v3/election/observe"];
    "/v3electionpb.Election/Proclaim" Unary        election::proclaim Never  PassedOn leader ["/v3/election/proclaim"];
    "/v3electionpb.Election/Resign"   Unary        election::resign   Never  PassedOn leader ["/v3/election/resign"];

    "/etcdserverpb.Maintenance/Status"     Unary        maintenance::status      Itself Named nothing   ["/v3/maintenance/status"];
    "/etcdserverpb.Maintenance/Alarm"      Unary        maintenance::alarm       Never  Named alarm     ["/v3/maintenance/alarm"];
    "/etcdserverpb.Maintenance/Defragment" Unary        maintenance::defragment  Never  Root  nothing   ["/v3/maintenance/defragment"];
    "/etcdserverpb.Maintenance/Downgrade"  Unary        downgrade::downgrade     Never  Root  downgrade ["/v3/maintenance/downgrade"];
    "/etcdserverpb.Maintenance/Hash"       Unary        hashes::hash             Never  Root  nothing   ["/v3/maintenance/hash"];
    "/etcdserverpb.Maintenance/HashKV"     Unary        hashes::hash_kv          Never  Root  revision  ["/v3/maintenance/hashkv"];
    "/etcdserverpb.Maintenance/MoveLeader" Unary        maintenance::move_leader Never  Root  member    ["/v3/maintenance/transfer-leadership"];
    "/etcdserverpb.Maintenance/Snapshot"   ServerStream snapshot::snapshot       Itself Root  nothing   ["/v3/maintenance/snapshot"];

    "/etcdserverpb.Cluster/MemberAdd"     Unary cluster::member_add     Never Root  new_member  ["/v3/cluster/member/add"];
    "/etcdserverpb.Cluster/MemberList"    Unary cluster::member_list    Never Named nothing     ["/v3/cluster/member/list"];
    "/etcdserverpb.Cluster/MemberPromote" Unary cluster::member_promote Never Root  member      ["/v3/cluster/member/promote"];
    "/etcdserverpb.Cluster/MemberRemove"  Unary cluster::member_remove  Never Root  member      ["/v3/cluster/member/remove"];
    "/etcdserverpb.Cluster/MemberUpdate"  Unary cluster::member_update  Never Root  member_urls ["/v3/cluster/member/update"];

    "/etcdserverpb.Auth/AuthDisable"          Unary auth::disable                Never  Root      nothing    ["/v3/auth/disable"];
    "/etcdserverpb.Auth/AuthEnable"           Unary auth::enable                 Never  Root      nothing    ["/v3/auth/enable"];
    "/etcdserverpb.Auth/AuthStatus"           Unary auth::status                 Never  ByContent nothing    ["/v3/auth/status"];
    "/etcdserverpb.Auth/Authenticate"         Unary auth::authenticate           Itself Anybody   name       ["/v3/auth/authenticate"];
    "/etcdserverpb.Auth/RoleAdd"              Unary auth::role_add               Never  Root      name       ["/v3/auth/role/add"];
    "/etcdserverpb.Auth/RoleDelete"           Unary auth::role_delete            Never  Root      name       ["/v3/auth/role/delete"];
    "/etcdserverpb.Auth/RoleGet"              Unary auth::role_get               Never  ByContent name       ["/v3/auth/role/get"];
    "/etcdserverpb.Auth/RoleGrantPermission"  Unary auth::role_grant_permission  Never  Root      permission ["/v3/auth/role/grant"];
    "/etcdserverpb.Auth/RoleList"             Unary auth::role_list              Never  ByContent nothing    ["/v3/auth/role/list"];
    "/etcdserverpb.Auth/RoleRevokePermission" Unary auth::role_revoke_permission Never  Root      role_range ["/v3/auth/role/revoke"];
    "/etcdserverpb.Auth/UserAdd"              Unary auth::user_add               Never  Root      name       ["/v3/auth/user/add"];
    "/etcdserverpb.Auth/UserChangePassword"   Unary auth::user_change_password   Never  Root      name       ["/v3/auth/user/changepw"];
    "/etcdserverpb.Auth/UserDelete"           Unary auth::user_delete            Never  Root      name       ["/v3/auth/user/delete"];
    "/etcdserverpb.Auth/UserGet"              Unary auth::user_get               Never  ByContent name       ["/v3/auth/user/get"];
    "/etcdserverpb.Auth/UserGrantRole"        Unary auth::user_grant_role        Never  Root      user_role  ["/v3/auth/user/grant"];
    "/etcdserverpb.Auth/UserList"             Unary auth::user_list              Never  ByContent nothing    ["/v3/auth/user/list"];
    "/etcdserverpb.Auth/UserRevokeRole"       Unary auth::user_revoke_role       Never  Root      user_role  ["/v3/auth/user/revoke"];

    "/quorate.adoption.v1.Adoption/Fill" Unary        adoption::fill     Never  Root      nothing [];
    "/quorate.v1.Insight/Times"          Unary        insight::times     Itself Named     nothing [];
    "/quorate.v1.Insight/Lineage"        Unary        insight::lineage   Never  Named     nothing [];
    "/quorate.v1.Insight/Children"       Unary        insight::children  Itself ByContent prefix  [];
    "/quorate.v1.Insight/Changes"        Unary        insight::changes   Itself ByContent keys    [];
    "/quorate.v1.Insight/Past"           Unary        insight::past      Never  ByContent keys    [];
    "/quorate.v1.Insight/Diff"           Unary        insight::diff      Never  ByContent keys    [];
    "/quorate.v1.Insight/Leases"         Unary        insight::leases    Never  ByContent nothing [];
    "/quorate.v1.Insight/Deletions"      Unary        insight::deletions Itself ByContent keys    [];
    "/quorate.v1.Insight/Usage"          Unary        insight::usage     Itself ByContent prefix  [];
    "/quorate.v1.Insight/Writers"        Unary        insight::writers   Itself Root      nothing [];
    "/quorate.v1.Insight/Diagnose"       Unary        doctor::diagnose   Itself Named     nothing [];
    "/quorate.v1.Insight/Bundle"         Unary        doctor::bundle     Itself Root      nothing [];

    "/quorate.v1.Teams/Top"         Unary teams::top          Itself Root  nothing [];
    "/quorate.v1.Teams/QuotaSet"    Unary teams::quota_set    Never  Root  quota   [];
    "/quorate.v1.Teams/QuotaRemove" Unary teams::quota_remove Never  Root  prefix  [];
    "/quorate.v1.Teams/QuotaList"   Unary teams::quota_list   Never  Named nothing [];
    "/quorate.v1.Teams/Limits"      Unary teams::limits       Never  Named nothing [];

    "/quorate.v1.Members/Roles"      Unary cluster::roles       Never Named nothing     [];
    "/quorate.v1.Members/AddReplica" Unary cluster::add_replica Never Root  new_replica [];
    "/quorate.v1.Members/Demote"     Unary cluster::demote      Never Root  member      [];
    "/quorate.v1.Members/Swap"       Unary cluster::swap        Never Root  swap        [];

    "/quorate.v1.Upgrade/UpgradeStatus"  Unary        upgrade::status    Itself Named     nothing [];
    "/quorate.v1.Upgrade/UpgradeHold"    Unary        upgrade::hold      Never  Root      nothing [];
    "/quorate.v1.Upgrade/UpgradeFinish"  Unary        upgrade::finish    Never  Root      nothing [];
    "/quorate.v1.Session/LogOut"         Unary        auth::log_out      Itself Named     nothing [];
    "/grpc.health.v1.Health/Check"       Unary        health::check      Itself Anybody   nothing [];
    "/grpc.health.v1.Health/Watch"       ServerStream health::watch      Itself Anybody   nothing [];
}

impl EtcdService {
    /// If there is an audit log, every call is recorded in it.
    pub fn new(node: Arc<Node>, limits: Limits, audit: Option<Arc<AuditLog>>) -> Self {
        Self::serving(RPCS, node, limits, audit)
    }
}

/// Decodes a transaction, which can be nested deeper than prost allows. A transaction that is too deep even for our
/// decoder would exceed any limit on the number of operations.
fn deep_txn(bytes: Bytes) -> Result<TxnRequest, Status> {
    txn_decoding::decode(bytes).map_err(|error| match error {
        txn_decoding::TxnDecodeError::Malformed(error) => framing::malformed(&error),
        txn_decoding::TxnDecodeError::TooDeep => {
            status::invalid(validate::Invalid::TooManyOperations)
        }
    })
}

/// The error for a path that is not in the table, with the same text as in grpc-go.
fn unimplemented(path: &str) -> Status {
    let is_served = |service| RPCS.iter().any(|rpc| rpc.names().0 == service);
    let names = path.strip_prefix('/').and_then(|it| it.rsplit_once('/'));
    Status::unimplemented(match names {
        None => format!("malformed method name: {path:?}"),
        Some((service, method)) if is_served(service) => {
            format!("unknown method {method} for service {service}")
        }
        Some((service, _)) => format!("unknown service {service}"),
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use http_body_util::Empty;
    use prost::Message;
    use prost_reflect::DescriptorPool;
    use quorate_proto::DESCRIPTORS;
    use quorate_proto::etcdserverpb::{AuthUserAddRequest, PutRequest};
    use quorate_proto::v3electionpb::{CampaignRequest, LeaderKey, ProclaimRequest};
    use quorate_proto::v3lockpb::LockRequest;
    use std::collections::BTreeMap;

    #[test]
    fn the_table_has_every_rpc_of_the_proto_files() {
        let mut declared = BTreeMap::new();
        for service in DescriptorPool::decode(DESCRIPTORS).unwrap().services() {
            for method in service.methods() {
                let kind = match (method.is_client_streaming(), method.is_server_streaming()) {
                    (true, _) => Kind::BidiStream,
                    (_, true) => Kind::ServerStream,
                    _ => Kind::Unary,
                };
                let path = format!("/{}/{}", service.full_name(), method.name());
                declared.insert(path, kind.name());
            }
        }
        let listed = RPCS.iter().map(|it| (it.path.to_owned(), it.kind.name()));
        assert_eq!(listed.collect::<BTreeMap<_, _>>(), declared);
        assert_eq!(RPCS.len(), declared.len());
    }

    #[test]
    fn infrequent_rpcs_do_not_enlarge_the_call_future() {
        fn size<F>(_: fn(EtcdService, Request<Empty<Bytes>>) -> F) -> usize {
            size_of::<F>()
        }
        let bytes = size(EtcdService::answer);
        assert!(bytes <= 3360, "{bytes} bytes");
    }

    #[test]
    fn the_error_for_an_unknown_path_names_the_unknown_part() {
        let text = |path: &str| unimplemented(path).message().to_owned();
        assert_eq!(
            text("/etcdserverpb.Missing/Range"),
            "unknown service etcdserverpb.Missing"
        );
        for service in ["etcdserverpb.KV", "quorate.v1.Insight"] {
            let expected = format!("unknown method Nothing for service {service}");
            assert_eq!(text(&format!("/{service}/Nothing")), expected);
        }
        for path in ["/nothing", "nothing/at/all"] {
            assert_eq!(text(path), format!("malformed method name: {path:?}"));
        }
    }

    fn audit(method: &str, message: Vec<u8>) -> Option<String> {
        let rpc = RPCS.iter().find(|rpc| rpc.names().1 == method).unwrap();
        (rpc.audit)(message.into())
    }

    #[test]
    fn the_audit_log_gets_no_passwords_and_no_values() {
        let user = AuthUserAddRequest {
            name: "app".to_owned(),
            password: "s3cret".to_owned(),
            hashed_password: "s3cret".to_owned(),
            ..AuthUserAddRequest::default()
        };
        let put = PutRequest {
            key: "k".into(),
            value: "s3cret".into(),
            ..PutRequest::default()
        };
        let user = audit("UserAdd", user.encode_to_vec());
        assert_eq!(user.unwrap(), r#"name:"app""#);
        let put = audit("Put", put.encode_to_vec());
        assert_eq!(put.unwrap(), r#"key:"k" value_size:6"#);
        assert_eq!(audit("Txn", vec![0xff]), None);
    }

    #[test]
    fn the_audit_log_names_the_keys_of_locks_and_elections() {
        let campaign = CampaignRequest {
            name: "n".into(),
            lease: 7,
            value: "s3cret".into(),
        };
        let campaign = audit("Campaign", campaign.encode_to_vec());
        assert_eq!(campaign.unwrap(), r#"key:"n/" range_end:"n0""#);
        let proclaim = ProclaimRequest {
            leader: Some(LeaderKey {
                name: "n".into(),
                key: "n/7".into(),
                ..LeaderKey::default()
            }),
            value: "s3cret".into(),
        };
        let proclaim = audit("Proclaim", proclaim.encode_to_vec());
        assert_eq!(proclaim.unwrap(), r#"key:"n/7""#);
        let lock = LockRequest {
            name: "n".into(),
            lease: 7,
        };
        let lock = audit("Lock", lock.encode_to_vec());
        assert_eq!(lock.unwrap(), r#"key:"n/" range_end:"n0""#);
    }
}
