//! No key stays in a lock's queue for a caller that has given up, and a waiter names a key that will never leave.

use crate::harness::auth::of;
use crate::harness::process::{BINARY, Server, command, etcd, serve, signal};
use crate::harness::{Cluster, TIMEOUT, copy_dir, eventually};
use crate::lock::{Waiting, grant, queue, unlock, wait_for_queue};
use crate::lock_retry::{SERVICES, acquire, wait_for_writes, with_leases};
use quorate::client::{Client, Options, Place, Session};
use quorate::proto::etcdserverpb::alarm_request::AlarmAction;
use quorate::proto::etcdserverpb::{
    AlarmRequest, AlarmType, AuthUserDeleteRequest, DeleteRangeRequest, LeaseGrantRequest,
    RangeRequest,
};
use quorate::proto::quorate::teams_client::TeamsClient;
use quorate::proto::quorate::{QuotaRemoveRequest, QuotaSetRequest};
use quorate::proto::v3lockpb::lock_client::LockClient;
use quorate::proto::v3lockpb::{LockRequest, UnlockRequest};
use rustix::process::Signal;
use std::io::{BufRead, BufReader};
use std::os::unix::process::{CommandExt, ExitStatusExt};
use std::process::{Child, Command, Stdio};
use std::time::Duration;
use tonic::Code;
use tonic::transport::Endpoint;

/// An election timeout at which a busy machine doesn't cut members off, which would fail their waiting calls.
const STEADY: Duration = Duration::from_secs(2);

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
    let cluster = Cluster::started_with_election_timeout(3, STEADY);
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
    let raise_alarm = async {
        wait_for_queue(&cluster, "l/", 2).await;
        alarm(&client, AlarmType::Corrupt, AlarmAction::Activate).await;
    };
    let mut lock = cluster.lock(0);
    tokio::select! {
        ended = lock.lock(request) => panic!("the waiter didn't wait: {ended:?}"),
        () = raise_alarm => {}
    }
    // This is rejected like the withdrawal, and follows the cancellation on its connection.
    let key = "l/3".into();
    lock.unlock(UnlockRequest { key }).await.unwrap_err();
    alarm(&client, AlarmType::Corrupt, AlarmAction::Deactivate).await;
    wait_for_queue(&cluster, "l/", 1).await;
}

#[tokio::test]
async fn member_takes_its_waiters_out_of_the_queue_before_it_stops() {
    let mut cluster = Cluster::started_with_election_timeout(3, STEADY);
    let (_, stopping) = with_leases(&cluster).await;
    let mut failing = Vec::new();
    for queued @ (_, name) in SERVICES {
        let held = acquire(&cluster, stopping, queued, 1);
        held.await.unwrap().unwrap();
        for version in 1..=2 {
            failing.push(acquire(&cluster, stopping, queued, 2));
            wait_for_writes(&cluster, name, version).await;
        }
        failing.push(acquire(&cluster, stopping, queued, 3));
        wait_for_queue(&cluster, name, 3).await;
    }
    let member = cluster.take(stopping);
    member.ask_to_stop();
    for call in failing {
        call.await.unwrap().unwrap_err();
    }
    eventually("the exit", async || member.has_ended().then_some(())).await;
    member.end().unwrap();
    for (_, name) in SERVICES {
        // The key of the repeated call expires on a short lease.
        wait_for_queue(&cluster, name, 1).await;
        assert_eq!(queue(&cluster, name).await[0].lease, 1);
    }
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
    let left = queue(cluster, "l/").await;
    assert!(left.iter().all(|it| it.mod_revision <= revision_before));
}

#[tokio::test]
async fn waiter_leaves_although_its_member_crashed_before_it_had_applied_the_join() {
    let mut cluster = Cluster::started(1);
    with_leases(&cluster).await;
    acquire(&cluster, 0, SERVICES[0], 1).await.unwrap().unwrap();
    let before = queue(&cluster, "l/").await[0].mod_revision;
    let dir = cluster.data_dir(0);
    let crashed = dir.with_extension("crashed");
    cluster.gates[0].hang();
    let lost = acquire(&cluster, 0, SERVICES[0], 2);
    let is_written = async || (cluster.gates[0].waiting() > 0).then_some(());
    eventually("the join to be written", is_written).await;
    copy_dir(&dir, &crashed);
    cluster.gates[0].release();
    lost.abort();
    cluster.stop(0);
    std::fs::remove_dir_all(&dir).unwrap();
    std::fs::rename(crashed, dir).unwrap();
    cluster.start(0);
    wait_for_withdrawal(&cluster, before).await;
    assert_eq!(queue(&cluster, "l/").await[0].lease, 1);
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

#[tokio::test]
async fn lock_of_the_rust_clients_manual_can_be_taken_twice_in_a_row() {
    let cluster = Cluster::started(1);
    cluster.put(0, "before", "1").await;
    for run in 1..=2 {
        let lock = cluster.client(0).lock("jobs", LONG_TTL).await.unwrap();
        let runs = lock.transact(async |t| t.add("runs", 1).await).await;
        assert_eq!(runs.unwrap(), run);
        lock.release().await.unwrap();
    }
}

const LONG_TTL: Duration = Duration::from_secs(600);

async fn wait_for_keys(client: &Client, name: &str, keys: i64) {
    let has_them = async || (count(client, name).await == keys).then_some(());
    eventually("the queue to reach its length", has_them).await;
}

/// Starts a command, and waits until it is the second in the queue `job`.
async fn start_waiter(mut program: Command, line: &str, client: &Client) -> Child {
    program.args(line.split(' ')).stderr(Stdio::piped());
    let waiter = program.spawn().unwrap();
    wait_for_keys(client, "job", 2).await;
    waiter
}

#[tokio::test(flavor = "multi_thread")]
async fn library_and_command_leave_through_another_member_if_theirs_is_killed() {
    let (mut servers, _) = Server::three(serve);
    let all = Vec::from_iter(servers.iter().map(|it| it.place.endpoint.as_str())).join(",");
    let connect = async |to: &str| Options::new(to).timeout(LONG_TTL).connect().await.unwrap();
    let (other, client) = (
        connect(&servers[1].place.endpoint).await,
        connect(&all).await,
    );
    client.prefer(0);
    let _held = other.lock("job", LONG_TTL).await.unwrap();
    let mut program = servers[0].client();
    program.env("ETCDCTL_ENDPOINTS", all);
    let mut waiter = start_waiter(program, "lock --ttl 600 job", &other).await;
    let library = tokio::spawn(async move { client.lock("job", LONG_TTL).await.map(drop) });
    wait_for_keys(&other, "job", 3).await;
    servers[0].kill();
    library.abort();
    signal(&waiter, Signal::TERM);
    assert_eq!(waiter.wait().unwrap().code(), Some(1));
    wait_for_keys(&other, "job", 1).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn fatal_signal_ends_a_command_after_it_has_left_the_queue() {
    let server = Server::started(&[]);
    let client = Client::connect(&server.place.endpoint).await.unwrap();
    let held = client.lock("job", LONG_TTL).await.unwrap();
    for (line, sent) in [
        ("lock job", Signal::HUP),
        ("lock job /bin/true", Signal::QUIT),
        ("elect job me", Signal::USR1),
        ("elect job me -- /bin/true", Signal::USR2),
    ] {
        let mut program = server.client();
        // SIGQUIT can leave a core file.
        program.current_dir(server.place.data_dir.parent().unwrap());
        let mut waiter = start_waiter(program, line, &client).await;
        signal(&waiter, sent);
        assert_eq!(waiter.wait().unwrap().signal(), Some(sent.as_raw()));
        assert_eq!(count(&client, "job").await, 1, "{line}");
    }

    let mut nohup = command("nohup".as_ref());
    nohup.arg(BINARY).stdout(Stdio::null());
    nohup.env("ETCDCTL_ENDPOINTS", &server.place.endpoint);
    let mut waiter = start_waiter(nohup, "lock job /bin/true", &client).await;
    signal(&waiter, Signal::HUP);
    held.release().await.unwrap();
    assert!(waiter.wait().unwrap().success());

    // The command of `etcdctl` outlives it, so the lock must stay.
    let mut etcdctl = server.client();
    let script = "kill -USR1 $PPID; while kill -0 $PPID; do sleep 0.05; done";
    etcdctl.arg0("etcdctl").stderr(Stdio::null());
    etcdctl.args(["lock", "job", "--", "/bin/sh", "-c", script]);
    let ended = etcdctl.status().unwrap();
    assert_eq!(ended.signal(), Some(Signal::USR1.as_raw()));
    assert_eq!(count(&client, "job").await, 1);
}

/// A member where `app` can use the lock `job`, with a client for `root` and one for `app`.
async fn with_users() -> (Server, Client, Client) {
    let server = Server::started(&["--bcrypt-cost=4"]);
    for line in [
        "user add root:root",
        "user grant-role root root",
        "user add app:app",
        "role add app",
        "role grant-permission app --prefix readwrite job/",
        "user grant-role app app",
        "auth enable",
    ] {
        let output = server.client().args(line.split(' ')).output().unwrap();
        assert!(output.status.success(), "{output:?}");
    }
    let options = || Options::new(&server.place.endpoint).timeout(LONG_TTL);
    let root = options().password("root", "root").connect().await.unwrap();
    let app = options().password("app", "app").connect().await.unwrap();
    (server, root, app)
}

fn allow(server: &Server, what: &str) {
    let line = format!("--user root:root role grant-permission app --prefix {what} job/");
    server.run(&Vec::from_iter(line.split(' ')));
}

#[tokio::test(flavor = "multi_thread")]
async fn session_stops_renewing_a_key_that_it_may_no_longer_remove() {
    let (server, root, app) = with_users().await;
    let _held = root.lock("job", LONG_TTL).await.unwrap();
    for leaves in [false, true] {
        allow(&server, "readwrite");
        let mut session = Session::begin(&app, 600).await.unwrap();
        let mut place = Place::join(&session, b"job", "".into()).await.unwrap();
        // The cluster still renews this user's lease.
        allow(&server, "write");
        match leaves {
            true => place.leave().await.unwrap_err(),
            false => place.wait_turn().await.unwrap_err(),
        };
        drop(place);
        let expired = tokio::time::timeout(TIMEOUT, session.expired());
        expired.await.unwrap();
        session.end().await.unwrap();
        assert_eq!(count(&root, "job").await, 1);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn waiter_that_loses_a_permission_fails_and_its_key_goes() {
    let (server, root, app) = with_users().await;
    let _held = root.lock("job", LONG_TTL).await.unwrap();
    // Only a user who can still write can revoke the lease. Otherwise it has to expire.
    for (left, ttl) in [("write", 600), ("read", 8)] {
        allow(&server, "readwrite");
        let line = format!("--user app:app lock --ttl {ttl} job /bin/true");
        let waiter = start_waiter(server.client(), &line, &root).await;
        let (locked, ()) = tokio::join!(app.lock("job", Duration::from_secs(ttl)), async {
            wait_for_keys(&root, "job", 3).await;
            allow(&server, left);
        });
        let error = locked.err().unwrap().to_string();
        assert!(error.contains("permission denied"), "{error}");
        let ended = waiter.wait_with_output().unwrap();
        let said = String::from_utf8(ended.stderr).unwrap();
        assert_eq!(ended.status.code(), Some(1), "{said}");
        assert_eq!(said.contains("the key stays"), left == "read", "{said}");
        wait_for_keys(&root, "job", 1).await;
    }
}

/// Makes a raw call with `lease` at `server`, and returns once that member has applied its join.
async fn wait_at(server: &Server, lease: i64) -> Waiting<()> {
    let url = format!("http://{}", server.place.endpoint);
    let mut client = LockClient::new(Endpoint::new(url).unwrap().connect().await.unwrap());
    let (name, key) = ("job".into(), format!("job/{lease}"));
    let written = || {
        let fields = server.text(&["get", &key, "-w", "fields"]);
        let line = fields.lines().find(|it| it.contains("ModRevision"));
        line.map(str::to_owned)
    };
    let before = written();
    let call =
        tokio::spawn(async move { client.lock(LockRequest { name, lease }).await.map(drop) });
    eventually("the join", async || (written() != before).then_some(())).await;
    call
}

/// Grants leases 1 to 4, and lets the first hold the lock `job`.
async fn with_holder(server: &Server) -> Client {
    let client = Options::new(&server.place.endpoint).timeout(TIMEOUT);
    let client = client.connect().await.unwrap();
    for id in 1..=4 {
        let grant = LeaseGrantRequest { id, ttl: 600 };
        client.lease_grant(grant).await.unwrap();
    }
    server.text(&["put", "job/1", "", "--lease=1"]);
    client
}

#[tokio::test(flavor = "multi_thread")]
async fn waiters_of_a_crashed_member_leave_unless_they_have_won_or_were_retried() {
    let (mut servers, _) = Server::three(serve);
    let client = with_holder(&servers[1]).await;
    let winner = wait_at(&servers[0], 2).await;
    let lost = wait_at(&servers[0], 3).await;
    let attempt = wait_at(&servers[0], 4).await;
    let retry = wait_at(&servers[1], 4).await;
    servers[1].text(&["del", "job/1"]);
    winner.await.unwrap().unwrap();
    servers[0].kill();
    lost.await.unwrap().unwrap_err();
    attempt.await.unwrap().unwrap_err();
    let keys = ["get", "job/", "--prefix", "--keys-only"];
    let left = eventually("the lost waiter to leave", async || {
        let left = String::from_utf8(servers[1].client().args(keys).output().ok()?.stdout).ok()?;
        (!left.is_empty() && !left.contains("job/3")).then_some(left)
    });
    assert!(left.await.split_whitespace().eq(["job/2", "job/4"]));
    servers[1].text(&["del", "job/2"]);
    retry.await.unwrap().unwrap();
    assert_eq!(count(&client, "job").await, 1);
}

#[tokio::test(flavor = "multi_thread")]
async fn waiter_of_a_paused_member_leaves_although_it_is_first_and_is_told_to_retry() {
    let (servers, _) = Server::three(serve);
    let client = with_holder(&servers[1]).await;
    let lost = wait_at(&servers[0], 2).await;
    servers[0].signal(Signal::STOP);
    servers[1].text(&["get", "job/1", "--command-timeout=60s"]);
    servers[1].text(&["del", "job/1"]);
    wait_for_keys(&client, "job", 0).await;
    servers[0].signal(Signal::CONT);
    assert_eq!(lost.await.unwrap().unwrap_err().code(), Code::Unavailable);
}

#[tokio::test(flavor = "multi_thread")]
async fn sole_member_removes_the_waiters_of_its_last_run() {
    let mut server = Server::start(serve(), &[]);
    let client = with_holder(&server).await;
    let lost = wait_at(&server, 2).await;
    server.kill();
    lost.await.unwrap().unwrap_err();
    server.spawn_again(serve(), &[]);
    server.becomes_ready();
    let next = wait_at(&server, 3).await;
    server.text(&["del", "job/1"]);
    next.await.unwrap().unwrap();
    assert_eq!(count(&client, "job").await, 1);
}
