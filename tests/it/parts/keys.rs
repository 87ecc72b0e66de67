//! Views, configurations, leases, registrations and the kinds of errors.

use super::relay::Fault::{HoldRequest, LoseResponse};
use super::{Store, TTL, on_both_stores};
use crate::harness::eventually;
use crate::harness::process::Server;
use quorate::client::{Change, Check, ErrorKind, Op, Options, Session, WriteError};
use quorate::proto::etcdserverpb::{LeaseTimeToLiveRequest, RangeRequest};
use std::time::Duration;
use tokio::time::Instant;

on_both_stores!(
    a_view_stays_inside_its_prefix,
    a_configuration_keeps_its_last_good_value,
    a_lease_keeps_its_keys_for_longer_than_a_ttl_key_lives,
    a_registration_comes_back,
    a_user_needs_only_the_prefix_of_its_view,
);

async fn a_view_stays_inside_its_prefix(store: &Store) {
    let (root, view) = (&store.direct, store.direct.prefix("a").prefix("/"));
    let mut changes = view.watch_prefix("").await.unwrap();
    for key in ["a", "a.", "a0", "k"] {
        root.set(key, "outside").await.unwrap();
    }
    view.set("k", "1").await.unwrap();
    assert!(matches!(changes.next().await, Some(Ok(Change::Put(it))) if it.key == "k"));
    assert_eq!(view.get("k").await.unwrap().unwrap().key, "k");
    assert_eq!(view.mirror("").await.unwrap().current().unwrap().len(), 1);
    let moved = view
        .transaction()
        .when(Check::exists("k"))
        .then(Op::put("l", "2"));
    let moved = moved.then(Op::get_prefix("")).commit().await.unwrap();
    assert_eq!(
        Vec::from_iter(moved.found.iter().map(|it| &it.key)),
        ["k", "l"]
    );
    let from_l = RangeRequest {
        key: "l".into(),
        range_end: "\0".into(),
        ..RangeRequest::default()
    };
    let found = view.range(from_l).await.unwrap().kvs;
    assert_eq!(Vec::from_iter(found.iter().map(|it| &it.key)), ["l"]);
    assert_eq!(
        view.set("", "").await.unwrap_err().kind(),
        ErrorKind::InvalidRequest
    );

    let lease = view.lease(TTL).await.unwrap();
    lease.set("leased", "").await.unwrap();
    let (id, keys) = (lease.id(), true);
    let attached = view.lease_time_to_live(LeaseTimeToLiveRequest { id, keys });
    assert_eq!(attached.await.unwrap().keys, ["leased"]);
    assert_eq!(view.delete_all().await.unwrap(), 3);
    assert_eq!(store.keys("").await, ["a", "a.", "a0", "k"]);
}

async fn a_configuration_keeps_its_last_good_value(store: &Store) {
    let app = store.direct.prefix("app/");
    let kind = async || app.json::<u32>("config").await.err().unwrap().kind();
    assert_eq!(kind().await, ErrorKind::NotFound);
    let mut optional = app.json_or("config", 0_u32).await.unwrap();
    app.set("config", "{").await.unwrap();
    assert_eq!(kind().await, ErrorKind::InvalidValue);
    app.set_json("config", &1).await.unwrap();
    let mut config = app.json::<u32>("config").await.unwrap();
    app.set("config/other", "9").await.unwrap();

    app.set("config", "2").await.unwrap();
    app.set("config", "-3").await.unwrap();
    let spoiled = Instant::now();
    let error = eventually("the bad value", async || config.error()).await;
    assert!(error.to_string().contains("\"app/config\""), "{error}");
    assert_eq!((*config.changed().await.unwrap(), *config.get()), (2, 2));
    // A mirror that starts later shows that the cluster has confirmed its state since then.
    let witness = app.mirror("config").await.unwrap();
    let began = Instant::now();
    let is_confirmed = async || (witness.age() < began.elapsed()).then_some(());
    eventually("a confirmation", is_confirmed).await;
    assert!(spoiled.elapsed() <= config.age());

    app.delete("config").await.unwrap();
    while *optional.changed().await.unwrap() != 0 {}
    let is_missing = async || config.error().filter(|it| it.kind() == ErrorKind::NotFound);
    eventually("the deletion", is_missing).await;
    app.set("config", "4").await.unwrap();
    assert_eq!(*config.changed().await.unwrap(), 4);
    assert!(config.error().is_none());
    let is_fresh = async || (config.age() < spoiled.elapsed()).then_some(());
    eventually("a lower age", is_fresh).await;
}

async fn a_lease_keeps_its_keys_for_longer_than_a_ttl_key_lives(store: &Store) {
    let (client, ttl) = (&store.direct, Duration::from_secs(5));
    let lease = client.lease(ttl).await.unwrap();
    lease.set("kept", "1").await.unwrap();
    client
        .set_with_ttl("brief", "1", ttl + ttl / 5)
        .await
        .unwrap();
    assert_eq!(client.add("brief", 1).await.unwrap(), 2);
    store.becomes("brief", None).await;
    assert!(store.number("kept").await == 1 && !lease.is_lost());
    store.expire("kept").await;
    assert_eq!(
        lease.set("kept", "").await.unwrap_err().kind(),
        ErrorKind::Lost
    );
    lease.lost().await;
    lease.revoke().await.unwrap();

    let dropped = client.lease(TTL).await.unwrap();
    dropped.set("dropped", "").await.unwrap();
    drop(dropped);
    store.becomes("dropped", None).await;

    let session = Session::begin(client, 60).await.unwrap();
    let attach = client
        .transaction()
        .then(Op::put_with_lease("k", "", session.lease()));
    attach.commit().await.unwrap();
    session.end().await.unwrap();
    assert_eq!(client.get("k").await.unwrap(), None);
}

async fn a_registration_comes_back(store: &Store) {
    let relay = store.relay().await;
    let first = relay.client.register("w", "first", TTL).await.unwrap();
    relay.inject(&[HoldRequest, LoseResponse]);
    store.expire("w").await;
    store.becomes("w", Some("first")).await;
    store.direct.delete("w").await.unwrap();
    store.becomes("w", Some("first")).await;

    let second = store.direct.register("w", "second", TTL).await.unwrap();
    let is_taken = async || {
        first
            .error()
            .filter(|it| it.kind() == ErrorKind::AlreadyExists)
    };
    eventually("the takeover", is_taken).await;
    assert!(!relay.deliver_late(&store.direct).await);
    store.becomes("w", Some("second")).await;
    second.leave().await.unwrap();
    store.becomes("w", Some("first")).await;
    eventually("the return", async || first.error().is_none().then_some(())).await;
    first.leave().await.unwrap();
    assert_eq!(store.direct.get("w").await.unwrap(), None);
}

async fn a_user_needs_only_the_prefix_of_its_view(store: &Store) {
    for line in [
        "user add root:pw",
        "user grant-role root root",
        "user add app:pw",
        "role add app",
        "role grant-permission app readwrite app/ --prefix",
        "user grant-role app app",
        "auth enable",
    ] {
        store.server.text(&Vec::from_iter(line.split(' ')));
    }
    let login = async |password: &str| {
        let options = Options::new(&store.server.place.endpoint).password("app", password);
        let client = Box::pin(options.timeout(TTL).connect()).await?;
        client.get("app/n").await.map(|_| client)
    };
    assert_eq!(
        login("no").await.err().unwrap().kind(),
        ErrorKind::Unauthenticated
    );
    let client = login("pw").await.unwrap();
    let denied = client.add("app/n", 1).await.unwrap_err();
    assert_eq!(denied.kind(), ErrorKind::PermissionDenied);
    assert!(denied.to_string().contains("Use a view"), "{denied}");

    let app = client.prefix("app/");
    let queue = app.queue::<i64>("q");
    let (job, pushed) = tokio::join!(queue.claim(TTL), queue.push(&1));
    let job = job.unwrap();
    assert_eq!(job.id(), pushed.unwrap());
    job.finish_with(async |t| t.add("n", 1).await)
        .await
        .unwrap();
    assert_eq!(*app.json::<i64>("n").await.unwrap().get(), 1);
    app.register("me", "", TTL)
        .await
        .unwrap()
        .leave()
        .await
        .unwrap();
}

#[tokio::test]
async fn a_full_quota_has_its_own_kind() {
    let store = Store::of(Server::started(&["--auto-compaction-retention=1h"])).await;
    store.server.gets_all_features();
    store.server.text(&["quota", "set", "app/", "1000"]);
    let app = store.direct.prefix("app/");
    let error = app.queue("q").push(&"x".repeat(2000)).await.unwrap_err();
    assert!(matches!(error, WriteError::NotApplied(_)), "{error:?}");
    assert_eq!(error.kind(), ErrorKind::QuotaFull);
}
