//! Who may do what, as clients of whole members see it.

use crate::common::auth::{BAD_TOKEN, DENIED, NAMELESS, delete, get, of, put, refusal, refused};
use crate::common::watching::{Watching, single, words};
use crate::common::{Cluster, eventually, http};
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

/// So many transactions inside each other, each in the branch that is not taken.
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
async fn everybody_may_do_what_their_roles_say_and_no_more() {
    let cluster = Cluster::started(1);
    let (root, user) = cluster.close().await;
    let mut kv = cluster.kv(0);
    // Nobody, and somebody with junk.
    refused(kv.put(put("u", "1")).await, NAMELESS);
    refused(kv.range(get("u")).await, NAMELESS);
    refused(kv.range(of("junk", get("u"))).await, BAD_TOKEN);
    refused(kv.range(of("abc.99999999", get("u"))).await, BAD_TOKEN);
    // The user, on and off its keys.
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
    // Root's calls.
    let compact = CompactionRequest {
        revision: 2,
        physical: false,
    };
    refused(kv.compact(of(&user, compact)).await, DENIED);
    kv.compact(of(&root, compact)).await.unwrap();
    let mut maintenance = cluster.maintenance(0);
    let hash = HashKvRequest::default();
    refused(maintenance.hash_kv(hash).await, NAMELESS);
    refused(maintenance.hash_kv(of(&user, hash)).await, DENIED);
    maintenance.hash_kv(of(&root, hash)).await.unwrap();
    let defragment = maintenance.defragment(of(&user, DefragmentRequest {}));
    refused(defragment.await, DENIED);
    // What needs a name, whatever it is.
    refused(maintenance.status(StatusRequest {}).await, NAMELESS);
    maintenance
        .status(of(&user, StatusRequest {}))
        .await
        .unwrap();
    let list = MemberListRequest { linearizable: true };
    refused(cluster.door(0).member_list(list).await, NAMELESS);
    cluster.door(0).member_list(of(&user, list)).await.unwrap();
    let add = MemberAddRequest {
        peer_ur_ls: vec!["http://peer-1:2380".to_owned()],
        is_learner: true,
    };
    refused(cluster.door(0).member_add(of(&user, add)).await, DENIED);
    let alarms = AlarmRequest::default();
    refused(maintenance.alarm(alarms).await, NAMELESS);
    maintenance.alarm(of(&user, alarms)).await.unwrap();
    let raise = AlarmRequest {
        action: 1,
        alarm: AlarmType::Nospace.into(),
        member_id: 7,
    };
    refused(maintenance.alarm(of(&user, raise)).await, DENIED);
    // Health is for everybody.
    assert_eq!(http::get(&cluster, 0, "/health").await.status, 200);
    assert_eq!(http::get(&cluster, 0, "/readyz").await.status, 200);
}

#[tokio::test]
async fn the_right_to_one_key_is_that_to_no_other_however_it_is_asked_for() {
    let cluster = Cluster::started(1);
    let (root, user) = cluster.close().await;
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
    // One without keys is judged by where it begins.
    let empty = |key: &str| RangeRequest {
        range_end: "a".into(),
        ..get(key)
    };
    let found = kv.range(of(&user, empty("k"))).await.unwrap();
    assert_eq!(found.into_inner().count, 0);
    refused(kv.range(of(&user, empty("x"))).await, DENIED);
}

#[tokio::test]
async fn prev_kv_needs_the_right_to_read() {
    let cluster = Cluster::started(1);
    let (root, user) = cluster.close().await;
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
async fn a_lease_with_somebody_elses_key_is_somebody_elses() {
    let cluster = Cluster::started(1);
    let (root, user) = cluster.close().await;
    let (mut kv, mut lease) = (cluster.kv(0), cluster.lease(0));
    let grant = LeaseGrantRequest { ttl: 600, id: 7 };
    refused(lease.lease_grant(grant).await, NAMELESS);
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
    // The right comes before the question whether there is such a lease.
    let unknown = with_lease(put("v", "1"), 99);
    refused(kv.put(of(&user, unknown)).await, DENIED);
    lease.lease_revoke(of(&root, revoke)).await.unwrap();
    let listed = lease.lease_leases(of(&user, LeaseLeasesRequest {})).await;
    assert!(listed.unwrap().into_inner().leases.is_empty());
}

#[tokio::test]
async fn a_lease_ends_with_its_key_though_nobody_asks() {
    let cluster = Cluster::started(1);
    let (_, user) = cluster.close().await;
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
    eventually("the end of a lease", async || {
        let found = kv.range(of(&user, get("u"))).await.ok()?;
        (found.into_inner().count == 0).then_some(())
    })
    .await;
}

#[tokio::test]
async fn a_token_works_everywhere_and_outlives_restarts() {
    let mut cluster = Cluster::started(3);
    let (root, user) = cluster.close().await;
    for number in 0..3 {
        let written = cluster.kv(number).put(of(&user, put("u", "1"))).await;
        written.unwrap();
    }
    // The member that gave it, after later writes.
    cluster.stop(0);
    cluster.start(0);
    eventually("the old token at the member that gave it", async || {
        cluster.kv(0).put(of(&user, put("u", "2"))).await.ok()
    })
    .await;
    // A password change ends that user's, on all members, and nobody else's.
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
        // A member that lags behind lets it in at the door, and not into the log.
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
async fn a_token_in_use_anywhere_lives_everywhere_and_an_unused_one_ends() {
    let mut cluster = Cluster::new(3);
    for number in 0..3 {
        let config = Config {
            auth_token_ttl: Duration::from_millis(1500),
            ..cluster.config(number)
        };
        cluster.start_with(number, config);
    }
    let (root, user) = cluster.close().await;
    let unused = cluster.token(1, "user").await;
    let begun = tokio::time::Instant::now();
    // In use at one member for twice its time.
    let used = eventually("the end of the unused one", async || {
        let read = cluster.kv(0).range(of(&user, get("u"))).await;
        read.unwrap();
        if begun.elapsed() < Duration::from_secs(3) {
            return None;
        }
        // This is a use: it must not be asked before its end.
        let asked = cluster.kv(2).range(of(&unused, get("u"))).await;
        Some(asked)
    });
    refused(used.await, BAD_TOKEN);
    let elsewhere = cluster.kv(2).range(of(&user, get("u"))).await;
    elsewhere.unwrap();
    refused(cluster.kv(1).range(of(&root, get("u"))).await, BAD_TOKEN);
}

#[tokio::test]
async fn a_member_that_comes_by_snapshot_knows_users_and_tokens() {
    let mut cluster = Cluster::founded_by(1, 2);
    cluster.stop(0);
    cluster.snapshot_count = 50;
    cluster.start(0);
    let (root, user) = cluster.close().await;
    for number in 0..200 {
        let value = put("u", &number.to_string());
        cluster.kv(0).put(of(&user, value)).await.unwrap();
    }
    eventually("a cut log", async || cluster.inspect(0).await?.purged).await;
    let add = MemberAddRequest {
        peer_ur_ls: vec![cluster.peer_url(1)],
        is_learner: false,
    };
    eventually("a place for a member", async || {
        cluster
            .door(0)
            .member_add(of(&root, add.clone()))
            .await
            .ok()
    })
    .await;
    cluster.start_joining(1, &[0]);
    let first = eventually("an answer of the new member", async || {
        match cluster.kv(1).range(of(&user, get("v"))).await {
            // It is there, or has its vote, in a moment.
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
async fn without_authentication_tokens_do_no_harm() {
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
async fn one_sees_oneself_and_ones_roles() {
    let cluster = Cluster::started(1);
    let (root, user) = cluster.close().await;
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
async fn a_full_cluster_lets_nobody_in_who_may_not() {
    let mut cluster = Cluster::new(1);
    cluster.quota_bytes = Some(1 << 20);
    cluster.start(0);
    let (root, user) = cluster.close().await;
    let mut kv = cluster.kv(0);
    let large = || put("u", &"x".repeat(1_200_000));
    // A stranger's put that would not fit raises no alarm.
    refused(kv.put(large()).await, NAMELESS);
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
    // And root is not locked out.
    cluster.token(0, "root").await;
    let disable = auth.auth_disable(of(&root, AuthDisableRequest {})).await;
    disable.unwrap();
    kv.range(get("v")).await.unwrap();
}

#[tokio::test]
async fn hashes_come_over_from_another_cluster() {
    let cluster = Cluster::started(1);
    let (root, _) = cluster.close().await;
    // Of `s3cret`, made by libxcrypt, in base64.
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
    // One without a password is told so.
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
async fn a_watch_that_loses_its_permission_ends_at_the_last_revision_it_was_sent() {
    let cluster = Cluster::started(1);
    let (root, user) = cluster.close().await;
    cluster.allow(&root, "u", Type::Read, "w", "").await;
    let mut watching = Watching::open_as(&cluster, 0, &user).await;
    watching.create(single("w")).await;
    let mut sent = watching.next().await.header.unwrap().revision;
    // More than the stream's windows hold, so some events are never sent.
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
async fn a_watch_ends_with_its_right_and_its_neighbours_go_on() {
    let cluster = Cluster::started(1);
    let (root, user) = cluster.close().await;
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
    // A user who is gone is asked again who it is.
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
async fn two_users_wait_for_two_locks_at_one_member() {
    let cluster = Cluster::started(1);
    let (root, user) = cluster.close().await;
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

/// Two administrators and a client of another user's: changes about others disturb nobody, and the members stay the same.
#[tokio::test]
async fn changes_about_others_disturb_nobody() {
    let cluster = Cluster::started(3);
    let (root, user) = cluster.close().await;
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
    // Some are refused where they stand in the log, on all members alike.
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
async fn the_gateway_hands_on_a_token() {
    let cluster = Cluster::started(1);
    let (_, user) = cluster.close().await;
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

/// A JWT that somebody else signs, with openssl.
fn signed_elsewhere(key: &Path, user: &str, revision: u64) -> String {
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
async fn a_member_that_only_checks_signed_tokens_is_healthy_and_ends_leases() {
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
    cluster.guard().await;
    let asked = cluster.authenticate(0, "user", "user").await.unwrap_err();
    let why = "auth: token signing attempted with verify-only key";
    assert_eq!((asked.code(), asked.message()), (Code::Unknown, why));
    let status = cluster.auth(0).auth_status(AuthStatusRequest {}).await;
    let revision = status.unwrap().into_inner().auth_revision;
    let user = signed_elsewhere(&private, "user", revision);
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
    eventually("the end of a lease", async || {
        let found = kv.range(of(&user, get("u"))).await.ok()?;
        (found.into_inner().count == 0).then_some(())
    })
    .await;
    assert_eq!(http::get(&cluster, 0, "/health").await.status, 200);
    // One of before the user's password was set.
    let old = signed_elsewhere(&private, "user", 1);
    let too_old = (Code::InvalidArgument, "revision of auth store is old");
    refused(kv.put(of(&old, put("u", "1"))).await, too_old);
}
