//! No key stays in a lock's queue for a caller that has given up, and a waiter names a key that will never leave.

use crate::harness::auth::of;
use crate::harness::process::{Server, command, etcd};
use crate::harness::{Cluster, eventually};
use crate::lock::{grant, queue, unlock, wait_for_queue};
use crate::lock_retry::{SERVICES, acquire, wait_for_writes, with_leases};
use quorate::client::{Client, Place, Session};
use quorate::proto::etcdserverpb::alarm_request::AlarmAction;
use quorate::proto::etcdserverpb::{
    AlarmRequest, AlarmType, AuthUserDeleteRequest, DeleteRangeRequest, LeaseGrantRequest,
    RangeRequest,
};
use quorate::proto::quorate::teams_client::TeamsClient;
use quorate::proto::quorate::{QuotaRemoveRequest, QuotaSetRequest};
use quorate::proto::v3lockpb::LockRequest;
use std::io::{BufRead, BufReader};
use std::process::Stdio;
use std::time::Duration;

async fn alarm(client: &Client, kind: AlarmType, action: AlarmAction) {
    let request = AlarmRequest {
        action: action.into(),
        member_id: 1,
        alarm: kind.into(),
    };
    client.alarm(request).await.unwrap();
}

async fn count(client: &Client, name: &str) -> i64 {
    let request = RangeRequest {
        key: format!("{name}/").into(),
        range_end: format!("{name}0").into(),
        ..RangeRequest::default()
    };
    client.range(request).await.unwrap().count
}

#[tokio::test]
async fn retry_leaves_the_queue_while_a_quota_or_nospace_rejects_puts() {
    let cluster = Cluster::started(3);
    let (leader, follower) = with_leases(&cluster).await;
    let (client, mut teams) = (
        cluster.client(0),
        TeamsClient::new(cluster.plain_channel(leader)),
    );
    for (queued @ (_, name), has_quota) in SERVICES
        .into_iter()
        .flat_map(|it| [(it, true), (it, false)])
    {
        acquire(&cluster, leader, queued, 1).await.unwrap().unwrap();
        let attempt = acquire(&cluster, follower, queued, 2);
        wait_for_writes(&cluster, name, 1).await;
        let retry = acquire(&cluster, leader, queued, 2);
        wait_for_writes(&cluster, name, 2).await;
        let next = acquire(&cluster, follower, queued, 3);
        wait_for_queue(&cluster, name, 3).await;
        let set = QuotaSetRequest {
            prefix: name.into(),
            limit_bytes: 1,
        };
        match has_quota {
            true => drop(teams.quota_set(set).await.unwrap()),
            false => alarm(&client, AlarmType::Nospace, AlarmAction::Activate).await,
        }
        attempt.abort();
        retry.abort();
        wait_for_queue(&cluster, name, 2).await;
        unlock(&cluster, leader, &format!("{name}/1"))
            .await
            .unwrap();
        next.await.unwrap().unwrap();
        unlock(&cluster, leader, &format!("{name}/3"))
            .await
            .unwrap();
        let remove = QuotaRemoveRequest {
            prefix: name.into(),
        };
        match has_quota {
            true => drop(teams.quota_remove(remove).await.unwrap()),
            false => alarm(&client, AlarmType::Nospace, AlarmAction::Deactivate).await,
        }
    }
}

#[tokio::test]
async fn waiter_leaves_the_queue_once_a_corrupt_alarm_is_cleared() {
    let cluster = Cluster::started(1);
    with_leases(&cluster).await;
    let (client, queued) = (cluster.client(0), SERVICES[0]);
    acquire(&cluster, 0, queued, 1).await.unwrap().unwrap();
    let request = LockRequest {
        name: "l".into(),
        lease: 2,
    };
    let mut request = tonic::Request::new(request);
    request.set_timeout(Duration::from_secs(3));
    let mut lock = cluster.lock(0);
    let (ended, ()) = tokio::join!(lock.lock(request), async {
        wait_for_queue(&cluster, "l/", 2).await;
        alarm(&client, AlarmType::Corrupt, AlarmAction::Activate).await;
    });
    ended.unwrap_err();
    // This is rejected like the withdrawal, and after it.
    unlock(&cluster, 0, "l/3").await.unwrap_err();
    alarm(&client, AlarmType::Corrupt, AlarmAction::Deactivate).await;
    wait_for_queue(&cluster, "l/", 1).await;
}

#[tokio::test]
async fn waiter_leaves_the_queue_although_its_user_is_gone() {
    let cluster = Cluster::started(1);
    let (root, user) = cluster.enable_auth_and_log_in().await;
    let lock = async |token: &str, id| {
        let grant = LeaseGrantRequest { id, ttl: 600 };
        cluster
            .lease(0)
            .lease_grant(of(token, grant))
            .await
            .unwrap();
        let request = LockRequest {
            name: "u".into(),
            lease: id,
        };
        cluster.lock(0).lock(of(token, request)).await
    };
    let has_keys = async |count| {
        let keys = RangeRequest {
            key: "u/".into(),
            range_end: "u0".into(),
            ..RangeRequest::default()
        };
        let found = cluster.kv(0).range(of(&root, keys)).await.unwrap();
        (found.into_inner().count == count).then_some(())
    };
    lock(&root, 1).await.unwrap();
    let delete_user = async {
        eventually("the waiter's key", async || has_keys(2).await).await;
        let request = AuthUserDeleteRequest {
            name: "user".into(),
        };
        cluster
            .auth(0)
            .user_delete(of(&root, request))
            .await
            .unwrap();
    };
    tokio::select! {
        ended = lock(&user, 2) => panic!("the waiter didn't wait: {ended:?}"),
        () = delete_user => {}
    }
    eventually("the key to leave", async || has_keys(1).await).await;
}

/// Waits until the key of a join has been created and deleted again.
async fn wait_for_withdrawal(cluster: &Cluster, revision_before: i64) {
    eventually("the key to come and go", async || {
        let now = cluster
            .client(0)
            .range(RangeRequest {
                key: "x".into(),
                ..RangeRequest::default()
            })
            .await
            .ok()?;
        (now.header?.revision == revision_before + 2).then_some(())
    })
    .await;
    assert_eq!(queue(cluster, "l/").await, []);
}

#[tokio::test]
async fn join_that_times_out_is_withdrawn_when_it_takes_effect() {
    let cluster = Cluster::started(1);
    with_leases(&cluster).await;
    let before = queue(&cluster, "before").await[0].mod_revision;
    cluster.gates[0].hang();
    let error = acquire(&cluster, 0, SERVICES[0], 1)
        .await
        .unwrap()
        .unwrap_err();
    assert!(error.message().contains("request timed out"), "{error}");
    cluster.gates[0].release();
    wait_for_withdrawal(&cluster, before).await;
}

#[tokio::test]
async fn library_withdraws_a_join_that_was_canceled() {
    let cluster = Cluster::started(1);
    with_leases(&cluster).await;
    let before = queue(&cluster, "before").await[0].mod_revision;
    let session = Session::begin(&cluster.client(0), 600).await.unwrap();
    let logged = cluster.last_log(0).await;
    cluster.gates[0].hang();
    let is_proposed = async || (cluster.glance(0).await?.last_log?.index > logged).then_some(());
    tokio::select! {
        _ = Place::join(&session, b"l", "".into()) => panic!("the disk doesn't hang"),
        () = eventually("the join to be proposed", is_proposed) => {}
    }
    cluster.gates[0].release();
    wait_for_withdrawal(&cluster, before).await;
}

async fn check_last_place_deletes_the_key(client: &Client) {
    let holder = Session::begin(client, 600).await.unwrap();
    let waiter = Session::begin(client, 600).await.unwrap();
    let mut held = Place::join(&holder, b"job", "".into()).await.unwrap();
    held.wait_turn().await.unwrap();
    let mut attempt = Place::join(&waiter, b"job", "".into()).await.unwrap();
    let retry = Place::join(&waiter, b"job", "".into()).await.unwrap();
    assert!(retry.must_wait());
    alarm(client, AlarmType::Nospace, AlarmAction::Activate).await;
    retry.leave().await.unwrap();
    assert_eq!(count(client, "job").await, 2);
    attempt.leave().await.unwrap();
    assert_eq!(count(client, "job").await, 1);
    attempt.wait_turn().await.unwrap_err();
    held.leave().await.unwrap();
    assert_eq!(count(client, "job").await, 0);
    alarm(client, AlarmType::Nospace, AlarmAction::Deactivate).await;
}

async fn check_library_names_the_obstacle(client: &Client) {
    client.set("web/config", "blue").await.unwrap();
    let lock = client.lock("web", Duration::from_secs(600)).await;
    let error = lock.err().unwrap().to_string();
    assert!(error.contains("\"web/config\" is ahead"), "{error}");
    let is_gone = async || (count(client, "web").await == 1).then_some(());
    eventually("the contender's key to leave", is_gone).await;
}

#[tokio::test]
async fn library_leaves_under_nospace_and_names_a_key_without_a_lease() {
    let cluster = Cluster::started(1);
    cluster.put(0, "before", "1").await;
    check_last_place_deletes_the_key(&cluster.client(0)).await;
    check_library_names_the_obstacle(&cluster.client(0)).await;
}

#[tokio::test]
#[ignore = "needs etcd"]
async fn library_leaves_under_nospace_and_names_a_key_without_a_lease_on_etcd() {
    let server = Server::start(command(&etcd()), &["--name=old"]);
    let client = Client::connect(&server.place.endpoint).await.unwrap();
    check_last_place_deletes_the_key(&client).await;
    check_library_names_the_obstacle(&client).await;
}

#[tokio::test]
async fn call_fails_behind_other_data_but_waits_for_a_holder_without_a_lease() {
    let cluster = Cluster::started(1);
    with_leases(&cluster).await;
    grant(&cluster, 4, 600).await;
    cluster
        .put(0, "l/1", "a holder has overwritten its key")
        .await;
    cluster.put(0, "e/config", "blue").await;
    let waiter = acquire(&cluster, 0, SERVICES[0], 2);
    wait_for_queue(&cluster, "l/", 2).await;
    for candidate in [3, 4].map(|lease| acquire(&cluster, 0, SERVICES[1], lease)) {
        let error = candidate.await.unwrap().unwrap_err();
        assert!(error.message().contains("\"e/config\" is ahead"), "{error}");
    }
    wait_for_queue(&cluster, "e/", 1).await;
    let delete = DeleteRangeRequest {
        key: "l/1".into(),
        ..DeleteRangeRequest::default()
    };
    cluster.kv(0).delete_range(delete).await.unwrap();
    waiter.await.unwrap().unwrap();
}

#[test]
fn commands_and_log_name_a_key_without_a_lease() {
    let server = Server::started(&[]);
    server.run(&["put", "job/state", "done"]);
    // The second waiter isn't directly behind that key.
    let waiters = ["lock job /bin/true", "elect job me -- /bin/true"].map(|line| {
        let mut client = server.client();
        let mut child = client
            .args(line.split(' '))
            .stderr(Stdio::piped())
            .spawn()
            .unwrap();
        let mut said = String::new();
        BufReader::new(child.stderr.as_mut().unwrap())
            .read_line(&mut said)
            .unwrap();
        assert!(
            said.starts_with("Warning: the key \"job/state\" is ahead"),
            "{said}"
        );
        child
    });
    let answer = server.post("/v3/lock/lock", r#"{"name":"am9i"}"#);
    assert!(answer.contains("job/state"), "{answer}");
    assert!(
        server
            .wait_for_log("key without a lease")
            .contains("job/state")
    );
    server.run(&["del", "job/state"]);
    for mut waiter in waiters {
        assert!(waiter.wait().unwrap().success());
    }
}
