//! Logins while other clients send wrong passwords, during outages, and at learners.

use crate::harness::auth::{get, of, put, refused};
use crate::harness::process::Server;
use crate::harness::watching::{Watching, single, words};
use crate::harness::{Cluster, eventually, http};
use futures_util::future::join_all;
use futures_util::stream::{FuturesUnordered, StreamExt};
use futures_util::{FutureExt, poll};
use quorate::client::NOT_SERVING;
use quorate::proto::etcdserverpb::auth_client::AuthClient;
use quorate::proto::etcdserverpb::kv_client::KvClient;
use quorate::proto::etcdserverpb::{
    AuthenticateRequest, LeaseGrantRequest, LeaseKeepAliveRequest, MemberAddRequest, RangeRequest,
};
use quorate::proto::quorate::LogOutRequest;
use quorate::proto::quorate::session_client::SessionClient;
use quorate::proto::v3electionpb::LeaderRequest;
use quorate::types::PRIVATE_TOKEN;
use serde_json::Value;
use std::pin::pin;
use std::time::Duration;
use tonic::{Code, Request};

const WRONG: (Code, &str) = (
    Code::InvalidArgument,
    "authentication failed, invalid user ID or password",
);
/// The only error after which the Go client repeats a login.
const TRY_AGAIN: (Code, &str) = (Code::Unavailable, "there is no connection available");

fn login(name: &str, password: &str) -> Request<AuthenticateRequest> {
    Request::new(AuthenticateRequest {
        name: name.to_owned(),
        password: password.to_owned(),
    })
}

/// The login that a client sends before it opens a stream that requires a leader.
fn stream_login(agent: &str) -> Request<AuthenticateRequest> {
    let mut request = login("user", "user");
    let metadata = request.metadata_mut();
    metadata.insert("user-agent", agent.parse().unwrap());
    metadata.insert("hasleader", "true".parse().unwrap());
    request
}

fn go_login() -> Request<AuthenticateRequest> {
    stream_login("grpc-go/1.70.0")
}

/// Returns a follower that is cut off from the other members.
async fn cut_off_follower(cluster: &Cluster) -> usize {
    cluster.enable_auth().await;
    let follower = (cluster.leader().await + 1) % 3;
    eventually("a login", async || {
        cluster.authenticate(follower, "root", "root").await.ok()
    })
    .await;
    cluster.cuts.cut_off(follower);
    follower
}

#[tokio::test]
async fn outdated_password_does_not_lock_out_the_right_one_at_the_same_address() {
    let cluster = Cluster::started(1);
    cluster.enable_auth().await;
    let through_both_apis = async |password: &str| {
        let body = format!(r#"{{"name":"root","password":"{password}"}}"#);
        let gateway = http::post(&cluster, 0, "/v3/auth/authenticate", &body);
        tokio::join!(cluster.authenticate(0, "root", password), gateway)
    };
    let outdated = || join_all((0..20).map(|_| through_both_apis("old")));
    let first = outdated().await;
    let (second, right) = tokio::join!(biased; outdated(), through_both_apis("root"));
    right.0.unwrap();
    assert_eq!(right.1.status, 200);
    for (grpc, gateway) in first.into_iter().chain(second) {
        refused(grpc, WRONG);
        assert_eq!(gateway.status, 400);
    }
}

#[tokio::test]
async fn guesses_slow_down_only_their_own_connection() {
    let cluster = Cluster::started(1);
    cluster.enable_auth().await;
    let guesser = cluster.auth(0);
    let guess = async |number: u32| {
        let request = login("root", &number.to_string());
        guesser.clone().authenticate(request).await
    };
    let mut guesses: FuturesUnordered<_> = (0..100).map(guess).collect();
    for _ in 0..8 {
        refused(guesses.next().await.unwrap(), WRONG);
    }
    for _ in 0..20 {
        cluster.authenticate(0, "root", "root").await.unwrap();
    }
    while let Some(Some(_)) = guesses.next().now_or_never() {}
    assert!(guesses.len() > 50, "guessing is not slowed down");
}

#[tokio::test]
async fn watch_gets_no_event_after_its_token_has_logged_out() {
    let cluster = Cluster::started(1);
    let (root, _) = cluster.enable_auth_and_log_in().await;
    let mut request = login("root", "root");
    let yes = "true".parse().unwrap();
    request.metadata_mut().insert(PRIVATE_TOKEN, yes);
    let answer = cluster.auth(0).authenticate(request).await;
    let token = answer.unwrap().into_inner().token;
    let mut own = Watching::open_as(&cluster, 0, &token).await;
    let mut other = Watching::open_as(&cluster, 0, &root).await;
    for watching in [&mut own, &mut other] {
        watching.create(single("k")).await;
        assert!(watching.next().await.created);
    }
    cluster.kv(0).put(of(&root, put("k", "1"))).await.unwrap();
    for watching in [&mut own, &mut other] {
        assert_eq!(watching.next().await.events.len(), 1);
    }
    let request = of(
        &token,
        LogOutRequest {
            token: token.clone(),
        },
    );
    let answer = SessionClient::new(cluster.plain_channel(0))
        .log_out(request)
        .await;
    assert!(answer.unwrap().into_inner().ended);
    cluster.kv(0).put(of(&root, put("k", "2"))).await.unwrap();
    assert_eq!(other.next().await.events.len(), 1);
    assert_eq!(own.failure().await.code(), Code::Unavailable);
}

#[tokio::test]
async fn failed_logins_are_logged_once_for_each_user_and_address() {
    let server = Server::started(&["--bcrypt-cost=4"]);
    server.text(&["user", "add", "root:root"]);
    server.text(&["user", "grant-role", "root", "root"]);
    server.text(&["auth", "enable"]);
    let endpoint = format!("http://{}", server.place.endpoint);
    let hostile = "a\n\u{9b}\u{202e}".to_owned() + &"x".repeat(100_000);
    for name in ["root", "root", "root", &hostile] {
        let mut auth = AuthClient::connect(endpoint.clone()).await.unwrap();
        refused(auth.authenticate(login(name, "s3cret")).await, WRONG);
    }
    let lines = [(); 2].map(|()| server.wait_for_log("login failed"));
    for line in &lines {
        assert!(line.is_ascii() && line.len() < 500 && !line.contains("s3cret"));
    }
    let [first, second] = lines.map(|line| serde_json::from_str::<Value>(&line).unwrap());
    assert_eq!(first["user"], "root");
    let address = first["remote-addr"].as_str().unwrap();
    assert!(address.starts_with("127.0.0.1:"), "{first}");
    assert_eq!(second["reason"], "no such user");
    assert_eq!(second["left-out-before"], 2);
}

#[tokio::test]
async fn login_that_requires_a_leader_waits_for_one() {
    let cluster = Cluster::started_with_election_timeout(3, Duration::from_millis(1500));
    let follower = cut_off_follower(&cluster).await;
    eventually("the leader to be missed", async || {
        (cluster.inspect(follower).await?.leader == 0).then_some(())
    })
    .await;
    let channel = cluster.plain_channel(follower);
    let (mut auth, mut kv) = (AuthClient::new(channel.clone()), KvClient::new(channel));
    let outage = async {
        // Other unary calls still fail at once.
        let mut read = Request::new(get("u"));
        let metadata = read.metadata_mut();
        metadata.insert("hasleader", "true".parse().unwrap());
        refused(kv.range(read).await, (Code::Unavailable, "no leader"));
        cluster.cuts.heal();
    };
    let login = auth.authenticate(stream_login("grpc-python/1.76.0"));
    tokio::join!(biased; login, outage).0.unwrap();
}

#[tokio::test]
async fn go_login_is_sent_elsewhere_before_it_learns_that_there_is_no_leader() {
    let cluster = Cluster::started(3);
    let follower = cut_off_follower(&cluster).await;
    eventually("the leader to be missed", async || {
        (cluster.inspect(follower).await?.leader == 0).then_some(())
    })
    .await;
    let mut auth = cluster.auth(follower);
    refused(auth.authenticate(go_login()).await, TRY_AGAIN);
    let last = eventually("a final error", async || {
        let status = auth.authenticate(go_login()).await.unwrap_err();
        (status.message() != TRY_AGAIN.1).then_some(status)
    });
    assert_eq!(last.await.message(), "etcdserver: no leader");
}

#[tokio::test]
async fn member_that_cannot_check_a_token_or_finish_a_login_sends_the_client_elsewhere() {
    let mut cluster = Cluster::started_with_slow_elections(3);
    let follower = cut_off_follower(&cluster).await;
    let token = cluster.token((follower + 1) % 3, "user").await;
    let mut auth = cluster.auth(follower);
    let mut login = pin!(auth.authenticate(go_login()));
    assert!(poll!(&mut login).is_pending());
    let read = RangeRequest {
        serializable: true,
        ..get("u")
    };
    let unsure = cluster.kv(follower).range(of(&token, read)).await;
    let unsure = unsure.unwrap_err();
    assert!(unsure.message().starts_with(NOT_SERVING), "{unsure:?}");
    let member = cluster.take(follower);
    member.ask_to_stop();
    refused(login.await, TRY_AGAIN);
    cluster.cuts.sever_clients(follower);
    member.end().unwrap();
}

#[tokio::test]
async fn learner_serves_logins_and_all_streams() {
    let mut cluster = Cluster::with_initial_members(1, 2);
    let (root, _) = cluster.enable_auth_and_log_in().await;
    let add = MemberAddRequest {
        peer_ur_ls: vec![cluster.peer_url(1)],
        is_learner: true,
    };
    let added = cluster.cluster_api(0).member_add(of(&root, add)).await;
    added.unwrap();
    cluster.start_joining(1, &[0]);
    let logged_in = eventually("a login at the learner", async || {
        cluster.auth(1).authenticate(go_login()).await.ok()
    });
    let user = logged_in.await.into_inner().token;

    let metadata = [("token", user.as_str()), ("hasleader", "true")];
    let mut watching = Watching::open_with(&cluster, 1, &metadata).await;
    watching.create(single("u/1")).await;
    assert!(watching.next().await.created);
    let written = cluster.kv(0).put(of(&user, put("u/1", "v"))).await;
    written.unwrap();
    assert_eq!(words(&watching.events(1).await), ["PUT u/1=v"]);

    let list = cluster.kv(1).range_stream(of(&user, get("u/1"))).await;
    let piece = list.unwrap().into_inner().message().await.unwrap();
    assert_eq!(piece.unwrap().range_response.unwrap().kvs[0].value, "v");

    let election = of(&user, LeaderRequest { name: "u".into() });
    let observed = cluster.election(1).observe(election).await;
    let leader = observed.unwrap().into_inner().message().await.unwrap();
    assert_eq!(leader.unwrap().kv.unwrap().value, "v");

    let grant = of(&user, LeaseGrantRequest { id: 4, ttl: 600 });
    cluster.lease(0).lease_grant(grant).await.unwrap();
    let renewal = of(&user, tokio_stream::once(LeaseKeepAliveRequest { id: 4 }));
    let renewals = cluster.lease(1).lease_keep_alive(renewal).await;
    let renewed = renewals.unwrap().into_inner().message().await.unwrap();
    assert_eq!(renewed.unwrap().ttl, 600);

    // A learner holds no elections, but must still notice that its leader is gone.
    cluster.cuts.cut_off(1);
    assert_eq!(watching.end().await.message(), "etcdserver: no leader");
}
