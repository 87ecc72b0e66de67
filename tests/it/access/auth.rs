//! Users, roles, permissions and tokens, tested through the client API.

use crate::harness::auth::{BAD_TOKEN, DENIED, NO_USER, delete, get, of, put, refusal, refused};
use crate::harness::watching::{Watching, single, words};
use crate::harness::{Cluster, eventually, http};
use http_body_util::BodyExt;
use quorate::config::{AuthToken, Config, SignedTokens};
use quorate::proto::authpb::permission::Type;
use quorate::proto::etcdserverpb::request_op::Request as Operation;
use quorate::proto::etcdserverpb::{
    AlarmRequest, AlarmType, AuthDisableRequest, AuthEnableRequest, AuthRoleGetRequest,
    AuthRoleRevokePermissionRequest, AuthStatusRequest, AuthUserChangePasswordRequest,
    AuthUserDeleteRequest, AuthUserGetRequest, AuthUserListRequest, CompactionRequest,
    DefragmentRequest, DeleteRangeRequest, HashKvRequest, LeaseGrantRequest, LeaseLeasesRequest,
    LeaseRevokeRequest, LeaseTimeToLiveRequest, MemberAddRequest, MemberListRequest, PutRequest,
    RangeRequest, RequestOp, StatusRequest, TxnRequest, WatchCreateRequest,
};
use quorate::proto::v3lockpb::{LockRequest, UnlockRequest};
use std::io::Write;
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::Duration;
use tonic::Code;

fn with_lease(request: PutRequest, lease: i64) -> PutRequest {
    PutRequest { lease, ..request }
}

/// Wraps `innermost` in `depth` more transactions, always in the branch that is not taken.
fn nested(innermost: PutRequest, depth: usize) -> TxnRequest {
    let operation = |request| RequestOp {
        request: Some(request),
    };
    let first = TxnRequest {
        failure: vec![operation(Operation::RequestPut(innermost))],
        ..TxnRequest::default()
    };
    (0..depth).fold(first, |inner, _| TxnRequest {
        success: vec![operation(Operation::RequestPut(put("u-taken", "x")))],
        failure: vec![operation(Operation::RequestTxn(inner))],
        ..TxnRequest::default()
    })
}

#[tokio::test]
async fn users_can_do_only_what_their_roles_allow() {
    let cluster = Cluster::started(1);
    let (root, user) = cluster.enable_auth_and_log_in().await;
    let mut kv = cluster.kv(0);
    // Calls without a token, and with invalid tokens.
    refused(kv.put(put("u", "1")).await, NO_USER);
    refused(kv.range(get("u")).await, NO_USER);
    refused(kv.range(of("junk", get("u"))).await, BAD_TOKEN);
    refused(kv.range(of("abc.99999999", get("u"))).await, BAD_TOKEN);
    // The user can access its own keys, but no others.
    kv.put(of(&user, put("u1", "1"))).await.unwrap();
    refused(kv.put(of(&user, put("v", "1"))).await, DENIED);
    refused(kv.range(of(&user, get("v"))).await, DENIED);
    refused(kv.delete_range(of(&user, delete("v"))).await, DENIED);
    kv.put(of(&root, put("v", "1"))).await.unwrap();
    // A forbidden operation three transactions deep, in branches that are not taken.
    refused(kv.txn(of(&user, nested(put("v", "2"), 3))).await, DENIED);
    let found = kv.range(of(&user, get("u-taken"))).await.unwrap();
    assert_eq!(found.into_inner().count, 0, "nothing was written");
    let allowed = kv.txn(of(&user, nested(put("u3", "2"), 3))).await;
    allowed.unwrap();
    // Calls that only root can make.
    let compact = CompactionRequest {
        revision: 2,
        physical: false,
    };
    refused(kv.compact(of(&user, compact)).await, DENIED);
    kv.compact(of(&root, compact)).await.unwrap();
    let mut maintenance = cluster.maintenance(0);
    let hash = HashKvRequest::default();
    refused(maintenance.hash_kv(hash).await, NO_USER);
    refused(maintenance.hash_kv(of(&user, hash)).await, DENIED);
    maintenance.hash_kv(of(&root, hash)).await.unwrap();
    let defragment = maintenance.defragment(of(&user, DefragmentRequest {}));
    refused(defragment.await, DENIED);
    // Calls that any authenticated user can make.
    refused(maintenance.status(StatusRequest {}).await, NO_USER);
    maintenance
        .status(of(&user, StatusRequest {}))
        .await
        .unwrap();
    let list = MemberListRequest { linearizable: true };
    refused(cluster.cluster_api(0).member_list(list).await, NO_USER);
    cluster
        .cluster_api(0)
        .member_list(of(&user, list))
        .await
        .unwrap();
    let add = MemberAddRequest {
        peer_ur_ls: vec!["http://peer-1:2380".to_owned()],
        is_learner: true,
    };
    refused(
        cluster.cluster_api(0).member_add(of(&user, add)).await,
        DENIED,
    );
    let alarms = AlarmRequest::default();
    refused(maintenance.alarm(alarms).await, NO_USER);
    maintenance.alarm(of(&user, alarms)).await.unwrap();
    let raise = AlarmRequest {
        action: 1,
        alarm: AlarmType::Nospace.into(),
        member_id: 7,
    };
    refused(maintenance.alarm(of(&user, raise)).await, DENIED);
    // Health checks need no authentication.
    assert_eq!(http::get(&cluster, 0, "/health").await.status, 200);
    assert_eq!(http::get(&cluster, 0, "/readyz").await.status, 200);
}

#[tokio::test]
async fn permission_for_one_key_covers_no_other_key() {
    let cluster = Cluster::started(1);
    let (root, user) = cluster.enable_auth_and_log_in().await;
    cluster.allow(&root, "u", Type::Readwrite, "k", "").await;
    let mut kv = cluster.kv(0);
    let mut watching = Watching::open_as(&cluster, 0, &user).await;
    for (end, is_allowed) in [("", true), ("k\0", true), ("\0", false), ("k\0\0", false)] {
        let range_end = bytes::Bytes::from(end);
        let range = RangeRequest {
            range_end: range_end.clone(),
            ..get("k")
        };
        let delete = DeleteRangeRequest {
            range_end: range_end.clone(),
            ..delete("k")
        };
        let watch = WatchCreateRequest {
            range_end,
            ..single("k")
        };
        watching.create(watch).await;
        assert_eq!(!watching.next().await.canceled, is_allowed, "{end:?}");
        let (read, deleted) = (
            kv.range(of(&user, range)).await,
            kv.delete_range(of(&user, delete)).await,
        );
        if is_allowed {
            assert!(read.is_ok() && deleted.is_ok(), "{end:?}");
        } else {
            refused(read, DENIED);
            refused(deleted, DENIED);
        }
    }
    // An empty range is checked against its start key.
    let empty = |key: &str| RangeRequest {
        range_end: "a".into(),
        ..get(key)
    };
    let found = kv.range(of(&user, empty("k"))).await.unwrap();
    assert_eq!(found.into_inner().count, 0);
    refused(kv.range(of(&user, empty("x"))).await, DENIED);
}

#[tokio::test]
async fn prev_kv_needs_read_permission() {
    let cluster = Cluster::started(1);
    let (root, user) = cluster.enable_auth_and_log_in().await;
    cluster.allow(&root, "u", Type::Write, "w", "x").await;
    let mut kv = cluster.kv(0);
    let asking = PutRequest {
        prev_kv: true,
        ..put("w", "1")
    };
    refused(kv.put(of(&user, asking.clone())).await, DENIED);
    let txn = TxnRequest {
        success: vec![RequestOp {
            request: Some(Operation::RequestPut(asking)),
        }],
        ..TxnRequest::default()
    };
    refused(kv.txn(of(&user, txn)).await, DENIED);
    kv.put(of(&user, put("w", "1"))).await.unwrap();
}

#[tokio::test]
async fn lease_calls_need_permission_for_the_attached_keys() {
    let cluster = Cluster::started(1);
    let (root, user) = cluster.enable_auth_and_log_in().await;
    let (mut kv, mut lease) = (cluster.kv(0), cluster.lease(0));
    let grant = LeaseGrantRequest { ttl: 600, id: 7 };
    refused(lease.lease_grant(grant).await, NO_USER);
    lease.lease_grant(of(&user, grant)).await.unwrap();
    kv.put(of(&root, with_lease(put("v", "1"), 7)))
        .await
        .unwrap();
    let on_it = with_lease(put("u", "1"), 7);
    refused(kv.put(of(&user, on_it)).await, DENIED);
    kv.put(of(&user, put("u", "1"))).await.unwrap();
    let revoke = LeaseRevokeRequest { id: 7 };
    refused(lease.lease_revoke(of(&user, revoke)).await, DENIED);
    let keep = |id| quorate::proto::etcdserverpb::LeaseKeepAliveRequest { id };
    let renew = async |id| {
        let mut lease = cluster.lease(0);
        let request = of(&user, keep(id)).map(|message| tokio_stream::iter([message]));
        lease
            .lease_keep_alive(request)
            .await?
            .into_inner()
            .message()
            .await
    };
    assert_eq!(renew(7).await.unwrap_err().code(), Code::PermissionDenied);
    assert_eq!(
        renew(8).await.unwrap().unwrap().ttl,
        0,
        "there is no such lease"
    );
    let look = |keys| LeaseTimeToLiveRequest { id: 7, keys };
    let without = lease.lease_time_to_live(of(&user, look(false))).await;
    assert_eq!(without.unwrap().into_inner().granted_ttl, 600);
    refused(
        lease.lease_time_to_live(of(&user, look(true))).await,
        DENIED,
    );
    refused(
        lease.lease_leases(of(&user, LeaseLeasesRequest {})).await,
        DENIED,
    );
    // The permission is checked before the lease's existence.
    let unknown = with_lease(put("v", "1"), 99);
    refused(kv.put(of(&user, unknown)).await, DENIED);
    lease.lease_revoke(of(&root, revoke)).await.unwrap();
    let listed = lease.lease_leases(of(&user, LeaseLeasesRequest {})).await;
    assert!(listed.unwrap().into_inner().leases.is_empty());
}

#[tokio::test]
async fn leases_expire_while_auth_is_enabled() {
    let cluster = Cluster::started(1);
    let (_, user) = cluster.enable_auth_and_log_in().await;
    let grant = LeaseGrantRequest { ttl: 1, id: 7 };
    cluster
        .lease(0)
        .lease_grant(of(&user, grant))
        .await
        .unwrap();
    let mut kv = cluster.kv(0);
    kv.put(of(&user, with_lease(put("u", "1"), 7)))
        .await
        .unwrap();
    eventually("the lease to expire", async || {
        let found = kv.range(of(&user, get("u"))).await.ok()?;
        (found.into_inner().count == 0).then_some(())
    })
    .await;
}

#[tokio::test]
async fn token_works_on_every_member_and_survives_restarts() {
    let mut cluster = Cluster::started(3);
    let (root, user) = cluster.enable_auth_and_log_in().await;
    for number in 0..3 {
        let written = cluster.kv(number).put(of(&user, put("u", "1"))).await;
        written.unwrap();
    }
    // Restart the member that issued the token. The cluster has applied writes since the token was issued.
    cluster.stop(0);
    cluster.start(0);
    eventually("the restarted member to accept its old token", async || {
        cluster.kv(0).put(of(&user, put("u", "2"))).await.ok()
    })
    .await;
    // A password change revokes that user's tokens on all members. Other users' tokens stay valid.
    let change = AuthUserChangePasswordRequest {
        name: "user".to_owned(),
        password: "other".to_owned(),
        ..AuthUserChangePasswordRequest::default()
    };
    let mut auth = cluster.auth(1);
    let own = auth.user_change_password(of(&user, change.clone())).await;
    refused(own, DENIED);
    auth.user_change_password(of(&root, change)).await.unwrap();
    for number in 0..3 {
        let mut kv = cluster.kv(number);
        // A lagging member can still accept the token, but the write is then rejected when it is applied.
        let (code, _) = refusal(kv.put(of(&user, put("u", "3"))).await);
        assert!(
            matches!(code, Code::Unauthenticated | Code::InvalidArgument),
            "{code:?}"
        );
        kv.put(of(&root, put("u", "3"))).await.unwrap();
    }
    let failed = "authentication failed, invalid user ID or password";
    let old = cluster.authenticate(2, "user", "user").await;
    refused(old, (Code::InvalidArgument, failed));
    let unknown = cluster.authenticate(2, "nobody", "user").await;
    refused(unknown, (Code::InvalidArgument, failed));
    cluster.authenticate(2, "user", "other").await.unwrap();
}

#[tokio::test]
async fn token_expires_only_if_no_member_has_seen_it_used() {
    let mut cluster = Cluster::new(3);
    for number in 0..3 {
        let config = Config {
            auth_token_ttl: Duration::from_secs(3),
            ..cluster.config(number)
        };
        cluster.start_with(number, config);
    }
    let (root, user) = cluster.enable_auth_and_log_in().await;
    let unused = cluster.token(1, "user").await;
    let begun = tokio::time::Instant::now();
    // Keep using one token on one member for twice its TTL.
    let used = eventually("the unused token to expire", async || {
        let read = cluster.kv(0).range(of(&user, get("u"))).await;
        read.unwrap();
        if begun.elapsed() < Duration::from_secs(6) {
            return None;
        }
        // A request with the unused token would extend its lifetime, so send one only after the token has expired.
        let asked = cluster.kv(2).range(of(&unused, get("u"))).await;
        Some(asked)
    });
    refused(used.await, BAD_TOKEN);
    let elsewhere = cluster.kv(2).range(of(&user, get("u"))).await;
    elsewhere.unwrap();
    refused(cluster.kv(1).range(of(&root, get("u"))).await, BAD_TOKEN);
}

#[tokio::test]
async fn snapshot_carries_users_and_tokens_to_a_new_member() {
    let mut cluster = Cluster::with_initial_members(1, 2);
    cluster.stop(0);
    cluster.snapshot_count = 50;
    cluster.start(0);
    let (root, user) = cluster.enable_auth_and_log_in().await;
    for number in 0..200 {
        let value = put("u", &number.to_string());
        cluster.kv(0).put(of(&user, value)).await.unwrap();
    }
    eventually("a log purge", async || cluster.inspect(0).await?.purged).await;
    let add = MemberAddRequest {
        peer_ur_ls: vec![cluster.peer_url(1)],
        is_learner: false,
    };
    eventually("the member to be added", async || {
        cluster
            .cluster_api(0)
            .member_add(of(&root, add.clone()))
            .await
            .ok()
    })
    .await;
    cluster.start_joining(1, &[0]);
    let first = eventually("a response from the new member", async || {
        match cluster.kv(1).range(of(&user, get("v"))).await {
            // Retry until the member has started and become a voter.
            Err(status) if status.message().contains("learner") => None,
            Err(status) if status.code() == Code::Unavailable => None,
            answer => Some(answer),
        }
    });
    refused(first.await, DENIED);
    cluster.kv(1).put(of(&user, put("u", "x"))).await.unwrap();
    cluster.converged().await;
}

#[tokio::test]
async fn tokens_are_ignored_while_auth_is_disabled() {
    let cluster = Cluster::started(1);
    cluster.put(0, "a", "1").await;
    cluster.kv(0).range(of("junk", get("a"))).await.unwrap();
    let off = (Code::FailedPrecondition, "authentication is not enabled");
    refused(cluster.authenticate(0, "root", "root").await, off);
    let no_root = (Code::FailedPrecondition, "root user does not exist");
    refused(
        cluster.auth(0).auth_enable(AuthEnableRequest {}).await,
        no_root,
    );
    cluster.add_user("", "root").await;
    let no_role = (
        Code::FailedPrecondition,
        "root user does not have root role",
    );
    refused(
        cluster.auth(0).auth_enable(AuthEnableRequest {}).await,
        no_role,
    );
}

#[tokio::test]
async fn user_can_read_only_its_own_account_and_roles() {
    let cluster = Cluster::started(1);
    let (root, user) = cluster.enable_auth_and_log_in().await;
    let mut auth = cluster.auth(0);
    let get_user = |name: &str| AuthUserGetRequest {
        name: name.to_owned(),
    };
    let get_role = |role: &str| AuthRoleGetRequest {
        role: role.to_owned(),
    };
    let own = auth.user_get(of(&user, get_user("user"))).await.unwrap();
    assert_eq!(own.into_inner().roles, ["u"]);
    refused(auth.user_get(of(&user, get_user("root"))).await, DENIED);
    let own = auth.role_get(of(&user, get_role("u"))).await.unwrap();
    assert_eq!(own.into_inner().perm[0].key, "u");
    refused(auth.role_get(of(&user, get_role("x"))).await, DENIED);
    let unknown = (Code::FailedPrecondition, "role name not found");
    refused(auth.role_get(of(&root, get_role("x"))).await, unknown);
    refused(
        auth.user_list(of(&user, AuthUserListRequest {})).await,
        DENIED,
    );
    let listed = auth.user_list(of(&root, AuthUserListRequest {})).await;
    assert_eq!(listed.unwrap().into_inner().users, ["root", "user"]);
    let status = auth.auth_status(AuthStatusRequest {}).await.unwrap();
    let status = status.into_inner();
    assert!(status.enabled);
    assert_eq!(status.auth_revision, 7);
    refused(
        auth.auth_status(of("junk", AuthStatusRequest {})).await,
        BAD_TOKEN,
    );
}

#[tokio::test]
async fn permissions_are_enforced_when_the_quota_is_exceeded() {
    let mut cluster = Cluster::new(1);
    cluster.quota_bytes = Some(1 << 20);
    cluster.start(0);
    let (root, user) = cluster.enable_auth_and_log_in().await;
    let mut kv = cluster.kv(0);
    let large = || put("u", &"x".repeat(1_200_000));
    // An unauthenticated put that would exceed the quota raises no alarm.
    refused(kv.put(large()).await, NO_USER);
    refused(kv.put(of("junk", large())).await, BAD_TOKEN);
    let alarms = async || {
        let mut maintenance = cluster.maintenance(0);
        let listed = maintenance.alarm(of(&root, AlarmRequest::default())).await;
        listed.unwrap().into_inner().alarms.len()
    };
    assert_eq!(alarms().await, 0);
    let (code, _) = refusal(kv.put(of(&user, large())).await);
    assert_eq!(code, Code::ResourceExhausted);
    assert_eq!(alarms().await, 1);
    refused(kv.delete_range(of(&user, delete("v"))).await, DENIED);
    let mut auth = cluster.auth(0);
    let disable = auth.auth_disable(of(&user, AuthDisableRequest {})).await;
    refused(disable, DENIED);
    // Root can still log in.
    cluster.token(0, "root").await;
    let disable = auth.auth_disable(of(&root, AuthDisableRequest {})).await;
    disable.unwrap();
    kv.range(get("v")).await.unwrap();
}

#[tokio::test]
async fn password_hashes_can_be_imported() {
    let cluster = Cluster::started(1);
    let (root, _) = cluster.enable_auth_and_log_in().await;
    // The hash of `s3cret`, generated by libxcrypt and encoded in base64.
    let hash = "JDJhJDA0JGFiY2RlZmdoaWprbG1ub3BxcnN0dXVMWllqaE5RQU9kcGJ6dDRXeFdsVUhqdjF3c3lINURH";
    let change = |hashed_password: &str| AuthUserChangePasswordRequest {
        name: "user".to_owned(),
        hashed_password: hashed_password.to_owned(),
        ..AuthUserChangePasswordRequest::default()
    };
    let mut auth = cluster.auth(0);
    auth.user_change_password(of(&root, change(hash)))
        .await
        .unwrap();
    cluster.authenticate(0, "user", "s3cret").await.unwrap();
    let junk = auth.user_change_password(of(&root, change("?"))).await;
    assert_eq!(junk.unwrap_err().code(), Code::Unknown);
    // Logging in as a user without a password returns a specific error.
    cluster.add_user_without_password(&root, "machine").await;
    let status = cluster.authenticate(0, "machine", "x").await.unwrap_err();
    assert_eq!(status.code(), Code::Unknown);
    assert!(
        status
            .message()
            .ends_with("password was given for no password user")
    );
}

#[tokio::test]
async fn watch_that_loses_permission_ends_with_its_last_delivered_revision() {
    let cluster = Cluster::started(1);
    let (root, user) = cluster.enable_auth_and_log_in().await;
    cluster.allow(&root, "u", Type::Read, "w", "").await;
    let mut watching = Watching::open_as(&cluster, 0, &user).await;
    watching.create(single("w")).await;
    let mut sent = watching.next().await.header.unwrap().revision;
    // Write more data than the stream's flow-control windows hold, so that some events are never sent.
    let (mut kv, value) = (cluster.kv(0), "v".repeat(100_000));
    let mut written = 0;
    for _ in 0..200 {
        let response = kv.put(of(&root, put("w", &value))).await.unwrap();
        written = response.into_inner().header.unwrap().revision;
    }
    let revoke = AuthRoleRevokePermissionRequest {
        role: "u".to_owned(),
        key: "w".into(),
        ..AuthRoleRevokePermissionRequest::default()
    };
    let mut auth = cluster.auth(0);
    auth.role_revoke_permission(of(&root, revoke))
        .await
        .unwrap();
    let ended = loop {
        let response = watching.next().await;
        match response.events.last() {
            Some(event) => sent = event.kv.as_ref().unwrap().mod_revision,
            None => break response,
        }
    };
    assert!(ended.canceled && sent < written, "{ended:?}");
    assert_eq!(ended.header.unwrap().revision, sent);
}

#[tokio::test]
async fn revoking_a_permission_cancels_only_the_affected_watch() {
    let cluster = Cluster::started(1);
    let (root, user) = cluster.enable_auth_and_log_in().await;
    cluster.allow(&root, "u", Type::Read, "w", "").await;
    let mut watching = Watching::open_as(&cluster, 0, &user).await;
    for key in ["u", "w"] {
        watching.create(single(key)).await;
        assert!(watching.next().await.created);
    }
    watching.create(single("v")).await;
    let refused = watching.next().await;
    assert!(refused.created && refused.canceled && refused.watch_id == -1);
    let denied = "rpc error: code = PermissionDenied desc = etcdserver: permission denied";
    assert_eq!(refused.cancel_reason, denied);
    let revoke = AuthRoleRevokePermissionRequest {
        role: "u".to_owned(),
        key: "w".into(),
        ..AuthRoleRevokePermissionRequest::default()
    };
    let mut auth = cluster.auth(0);
    auth.role_revoke_permission(of(&root, revoke))
        .await
        .unwrap();
    let ended = watching.next().await;
    assert!(ended.canceled && !ended.created, "{ended:?}");
    assert_eq!(ended.cancel_reason, denied);
    let mut kv = cluster.kv(0);
    kv.put(of(&root, put("w", "secret"))).await.unwrap();
    kv.put(of(&root, put("u", "1"))).await.unwrap();
    assert_eq!(words(&watching.events(1).await), ["PUT u=1"]);
    // Deleting the user ends the stream, so the client has to authenticate again.
    let delete = AuthUserDeleteRequest {
        name: "user".to_owned(),
    };
    cluster
        .auth(0)
        .user_delete(of(&root, delete))
        .await
        .unwrap();
    assert_eq!(watching.end().await.code(), Code::Unavailable);
}

#[tokio::test]
async fn two_users_can_wait_for_different_locks_on_the_same_member() {
    let cluster = Cluster::started(1);
    let (root, user) = cluster.enable_auth_and_log_in().await;
    cluster.add_user(&root, "other").await;
    cluster.add_role(&root, "o").await;
    cluster.allow(&root, "o", Type::Readwrite, "o", "p").await;
    cluster.grant_role(&root, "other", "o").await;
    let other = cluster.token(0, "other").await;
    let lock = async |token: &str, name: &str| {
        let request = LockRequest {
            name: name.to_owned().into(),
            lease: 0,
        };
        let locked = cluster.lock(0).lock(of(token, request)).await;
        locked.map(|answer| answer.into_inner().key)
    };
    let (held, held_too) = (
        lock(&user, "u").await.unwrap(),
        lock(&other, "o").await.unwrap(),
    );
    let unlock = async |token: &str, key: bytes::Bytes| {
        let unlocked = cluster
            .lock(0)
            .unlock(of(token, UnlockRequest { key }))
            .await;
        unlocked.map(drop)
    };
    let foreign = unlock(&user, held_too.clone()).await.unwrap_err();
    assert_eq!(foreign.code(), Code::Unknown);
    assert_eq!(foreign.message(), "etcdserver: permission denied");
    let (next, next_too, ..) = tokio::join!(lock(&user, "u"), lock(&other, "o"), async {
        unlock(&user, held).await.unwrap();
        unlock(&other, held_too).await.unwrap();
    });
    assert!(next.unwrap().starts_with(b"u/") && next_too.unwrap().starts_with(b"o/"));
}

/// Two administrators change roles while another user writes. No write fails, and the members stay consistent.
#[tokio::test]
async fn auth_changes_do_not_disturb_other_users() {
    let cluster = Cluster::started(3);
    let (root, user) = cluster.enable_auth_and_log_in().await;
    let admin = async |name: &str| {
        for number in 0..20 {
            let role = format!("{name}{number}");
            cluster.add_role(&root, &role).await;
            cluster.allow(&root, &role, Type::Read, "x", "").await;
        }
    };
    let writer = async {
        for number in 0..60 {
            let member = number % 3;
            let value = put("u", &number.to_string());
            cluster.kv(member).put(of(&user, value)).await.unwrap();
        }
    };
    tokio::join!(admin("a"), admin("b"), writer);
    // These puts race with the revocation of their permission. The order of the log entries decides which puts are
    // rejected, so all members reject the same ones.
    let revoke = AuthRoleRevokePermissionRequest {
        role: "u".to_owned(),
        key: "u".into(),
        range_end: "v".into(),
    };
    let puts = (0..30).map(|number| {
        let (cluster, user) = (&cluster, &user);
        async move {
            let value = put("u", &number.to_string());
            cluster.kv(number % 3).put(of(user, value)).await.is_ok()
        }
    });
    let revoked = async {
        let mut auth = cluster.auth(1);
        auth.role_revoke_permission(of(&root, revoke))
            .await
            .unwrap();
    };
    tokio::join!(futures_util::future::join_all(puts), revoked);
    refused(cluster.kv(0).put(of(&user, put("u", "x"))).await, DENIED);
    cluster.converged().await;
}

#[tokio::test]
async fn gateway_forwards_the_token() {
    let cluster = Cluster::started(1);
    let (_, user) = cluster.enable_auth_and_log_in().await;
    let ask = async |token: Option<&str>| {
        let stream = cluster.connect(0).await;
        let io = hyper_util::rt::TokioIo::new(stream);
        let (mut sender, connection) = hyper::client::conn::http1::handshake(io).await.unwrap();
        tokio::spawn(connection);
        let mut request = ::http::Request::post("/v3/kv/put").header("host", "m");
        if let Some(token) = token {
            request = request.header("authorization", token);
        }
        let body =
            http_body_util::Full::new(bytes::Bytes::from(r#"{"key":"dQ==","value":"dQ=="}"#));
        let answer = sender
            .send_request(request.body(body).unwrap())
            .await
            .unwrap();
        let status = answer.status().as_u16();
        let body = answer.into_body().collect().await.unwrap().to_bytes();
        (status, String::from_utf8(body.to_vec()).unwrap())
    };
    let (status, said) = ask(None).await;
    assert!(
        status == 400 && said.contains("user name is empty"),
        "{said}"
    );
    assert_eq!(ask(Some(&user)).await.0, 200);
    assert_eq!(ask(Some(&format!("Bearer {user}"))).await.0, 200);
    assert_eq!(ask(Some("junk")).await.0, 401);
}

/// Signs a JWT outside the cluster, with openssl.
fn sign_jwt(key: &Path, user: &str, revision: u64) -> String {
    use base64::Engine;
    let text = |bytes: &[u8]| base64::engine::general_purpose::URL_SAFE_NO_PAD.encode(bytes);
    let claims = format!(r#"{{"username":"{user}","revision":{revision}}}"#);
    let message = [r#"{"alg":"RS256","typ":"JWT"}"#, &claims].map(|part| text(part.as_bytes()));
    let message = message.join(".");
    let mut openssl = Command::new("openssl");
    openssl.args(["dgst", "-sha256", "-sign"]).arg(key);
    openssl.stdin(Stdio::piped()).stdout(Stdio::piped());
    let mut signing = openssl.spawn().unwrap();
    let mut said = signing.stdin.take().unwrap();
    said.write_all(message.as_bytes()).unwrap();
    drop(said);
    let signed = signing.wait_with_output().unwrap().stdout;
    format!("{message}.{}", text(&signed))
}

#[tokio::test]
async fn member_works_with_a_jwt_key_that_can_only_verify() {
    let dir = tempfile::tempdir().unwrap();
    let (private, public) = (dir.path().join("key"), dir.path().join("pub"));
    let make = "openssl genrsa -out key 2048 && openssl rsa -in key -pubout -out pub";
    let mut shell = Command::new("sh");
    let made = shell.args(["-c", make]).current_dir(dir.path()).output();
    assert!(made.unwrap().status.success());
    let mut cluster = Cluster::new(1);
    let tokens = SignedTokens {
        method: "RS256".to_owned(),
        private_key: None,
        public_key: Some(public),
        ttl: Duration::from_secs(300),
    };
    let config = Config {
        auth_token: AuthToken::Signed(tokens),
        ..cluster.config(0)
    };
    cluster.start_with(0, config);
    cluster.enable_auth().await;
    let asked = cluster.authenticate(0, "user", "user").await.unwrap_err();
    let why = "auth: token signing attempted with verify-only key";
    assert_eq!((asked.code(), asked.message()), (Code::Unknown, why));
    let status = cluster.auth(0).auth_status(AuthStatusRequest {}).await;
    let revision = status.unwrap().into_inner().auth_revision;
    let user = sign_jwt(&private, "user", revision);
    let grant = LeaseGrantRequest { ttl: 1, id: 7 };
    let mut kv = cluster.kv(0);
    cluster
        .lease(0)
        .lease_grant(of(&user, grant))
        .await
        .unwrap();
    kv.put(of(&user, with_lease(put("u", "1"), 7)))
        .await
        .unwrap();
    refused(kv.put(of(&user, put("v", "1"))).await, DENIED);
    eventually("the lease to expire", async || {
        let found = kv.range(of(&user, get("u"))).await.ok()?;
        (found.into_inner().count == 0).then_some(())
    })
    .await;
    assert_eq!(http::get(&cluster, 0, "/health").await.status, 200);
    // This token's auth revision is older than the user's password, so the token is stale.
    let old = sign_jwt(&private, "user", 1);
    let too_old = (Code::InvalidArgument, "revision of auth store is old");
    refused(kv.put(of(&old, put("u", "1"))).await, too_old);
}
