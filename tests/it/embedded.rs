//! A member inside the test's own program, and the client that applications use.

use crate::harness::process::Place;
use quorate::client::{Change, Check, Client, Is, KeyValue, Op, Options, WriteError};
use quorate::config::{self, Start};
use quorate::env::clock::SystemClock;
use quorate::env::{Clock, Env};
use quorate::proto::etcdserverpb::{
    AuthEnableRequest, AuthUserAddRequest, AuthUserGrantRoleRequest, CompactionRequest,
    LeaseRevokeRequest,
};
use quorate::server::{self, Member};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use tokio::task::JoinSet;

const TTL: Duration = Duration::from_secs(600);

fn flags(place: &Place) -> [String; 5] {
    [
        format!("--data-dir={}", place.data_dir.display()),
        format!("--listen-client-urls=http://{}", place.endpoint),
        format!("--advertise-client-urls=http://{}", place.endpoint),
        format!("--listen-peer-urls={}", place.peer_url),
        format!("--initial-advertise-peer-urls={}", place.peer_url),
    ]
}

async fn started(place: &Place) -> (Member, Client) {
    let member = server::start_with_flags(flags(place)).unwrap();
    member.ready().await.unwrap();
    (member, patient(place).connect().await.unwrap())
}

fn patient(place: &Place) -> Options {
    Options::new(&place.endpoint).timeout(Duration::from_secs(60))
}

#[path = "../../docs/examples/three_members.rs"]
mod three_members;

#[test]
fn three_members_run_in_one_program() {
    three_members::main().unwrap();
}

#[tokio::test]
async fn failed_start_is_reported_and_a_stopped_member_starts_again() {
    let place = Place::new();
    let (member, client) = started(&place).await;
    client.set("k", "v").await.unwrap();
    let second = server::start_with_flags(flags(&place)).unwrap();
    let error = second.ready().await.unwrap_err().to_string();
    assert!(error.contains("in use"), "{error}");

    let mut leadership = member.leadership();
    leadership.wait_for(|it| it.is_this_member).await.unwrap();
    member.shutdown().await.unwrap();
    assert_eq!(leadership.borrow().leader, None);
    let (member, _) = started(&place).await;
    assert_eq!(client.get("k").await.unwrap().unwrap().value, "v");
    member.shutdown().await.unwrap();
}

struct BreakingClock(AtomicBool);

impl Clock for BreakingClock {
    fn unix_ms(&self) -> u64 {
        assert!(!self.0.swap(false, Ordering::SeqCst), "the clock broke");
        SystemClock.unix_ms()
    }
}

#[tokio::test]
async fn panic_stops_only_its_member_which_loses_nothing() {
    let (place, other) = (Place::new(), Place::new());
    let (neighbor, bystander) = started(&other).await;
    let Start::Serve(config) = config::read(flags(&place), []).unwrap().start else {
        panic!("no settings");
    };
    let clock = Arc::new(BreakingClock(AtomicBool::new(false)));
    let env = Env {
        clock: clock.clone(),
        ..Env::real()
    };
    let member = server::start(*config, env).unwrap();
    member.ready().await.unwrap();
    let (client, mut acknowledged) = (member.client(), 0);
    let write = async {
        while let Ok(revision) = client.set("k", "v").await {
            clock.0.fetch_or(acknowledged == 0, Ordering::SeqCst);
            acknowledged = revision;
        }
    };
    let (stopped, ()) = tokio::join!(member.stopped(), write);
    let error = stopped.unwrap_err().to_string();
    assert!(error.ends_with("panicked: the clock broke"), "{error}");
    assert!(member.ready().await.is_err());
    assert_eq!(member.leadership().borrow().leader, None);

    bystander.set("k", "v").await.unwrap();
    let (member, client) = started(&place).await;
    assert!(client.get("k").await.unwrap().unwrap().mod_revision >= acknowledged);
    tokio::try_join!(member.shutdown(), neighbor.shutdown()).unwrap();
}

#[tokio::test]
async fn calls_on_keys_take_strings_and_bytes() {
    let place = Place::new();
    let (member, client) = started(&place).await;
    let mut changes = client.watch_prefix("").await.unwrap();
    assert!(client.create("a", [0xff]).await.unwrap());
    assert!(!client.create("a", "x").await.unwrap());
    assert!(!client.compare_and_swap("a", "x", "y").await.unwrap());
    assert!(!client.compare_and_swap("none", "", "y").await.unwrap());
    assert!(client.compare_and_swap("a", vec![0xff], "1").await.unwrap());
    let move_it = client.transaction().when(Check::value("a", Is::Equal, "1"));
    let move_it = move_it.then(Op::delete("a")).then(Op::put("b/1", "1"));
    let move_it = move_it.otherwise(Op::get_prefix("b/"));
    assert_eq!(move_it.clone().commit().await.unwrap().deleted, 1);
    let again = move_it.commit().await.unwrap();
    assert!(!again.succeeded && again.get("b/1").is_some());
    assert!(!client.delete("a").await.unwrap());
    assert_eq!(client.delete_prefix("b").await.unwrap(), 1);
    assert!(matches!(
        client.set("", "v").await,
        Err(WriteError::NotApplied(_))
    ));
    let mut seen = Vec::new();
    for _ in 0..5 {
        seen.push(match changes.next().await.unwrap().unwrap() {
            Change::Put(pair) => format!("+{}", pair.key_str().unwrap()),
            Change::Delete(pair) => format!("-{}", pair.key_str().unwrap()),
        });
    }
    assert_eq!(seen, ["+a", "+a", "-a", "+b/1", "-b/1"]);
    member.shutdown().await.unwrap();
}

#[tokio::test]
async fn list_stays_at_one_revision_and_fails_if_that_is_compacted() {
    let place = Place::new();
    let (member, client) = started(&place).await;
    // Large enough for more pages than a list reads ahead.
    for first in (0..1200).step_by(60) {
        let puts = (first..first + 60).map(|it| Op::put(format!("p/{it:04}"), [0; 16_000]));
        puts.fold(client.transaction(), |all, put| all.then(put))
            .commit()
            .await
            .unwrap();
    }
    let (mut whole, mut overtaken) = (client.list("p/"), client.list("p/"));
    whole.next().await.unwrap().unwrap();
    overtaken.next().await.unwrap().unwrap();
    let mut mirror = client.mirror("p/").await.unwrap();
    client.delete_prefix("p/1").await.unwrap();
    let rest = whole.to_vec().await.unwrap();
    assert!(rest.len() == 1199 && rest.is_sorted_by(|a, b| a.key < b.key));
    assert_eq!(mirror.changed().await.unwrap().len(), 1000);

    let compaction = CompactionRequest {
        revision: client.set("q", "").await.unwrap(),
        ..CompactionRequest::default()
    };
    client.compact(compaction).await.unwrap();
    assert!(overtaken.to_vec().await.unwrap_err().is_compacted());
    let mut too_old = client.watch_prefix_after("p/", 1);
    assert!(too_old.next().await.unwrap().unwrap_err().is_compacted());
    member.shutdown().await.unwrap();
}

#[tokio::test]
async fn concurrent_updates_all_count() {
    let place = Place::new();
    let (member, client) = started(&place).await;
    let add = |old: Option<&KeyValue>| Some([old.map_or(0, |it| it.value[0]) + 1]);
    let adders = (0..20).map(|_| client.clone());
    let adders = adders.map(|it| async move { it.update("n", add).await.unwrap() });
    JoinSet::from_iter(adders).join_all().await;
    assert_eq!(client.update("n", |_| None::<&str>).await.unwrap(), None);
    assert_eq!(client.get("n").await.unwrap().unwrap().value[..], [20]);
    member.shutdown().await.unwrap();
}

#[tokio::test]
async fn lock_passes_on_when_it_is_dropped_or_lost_and_a_waiter_can_give_up() {
    let place = Place::new();
    let (member, client) = started(&place).await;
    let first = client.lock("job", TTL).await.unwrap();
    let mut queue = client.mirror("job/").await.unwrap();
    let mut length_is = async |wanted| while queue.changed().await.unwrap().len() != wanted {};
    tokio::select! {
        _ = client.lock("job", TTL) => panic!("two holders"),
        () = length_is(2) => {}
    }
    length_is(1).await;

    let waiter = client.clone();
    let waiter = tokio::spawn(async move { waiter.lock("job", TTL).await.unwrap() });
    length_is(2).await;
    assert!(!first.is_lost() && first.transaction().commit().await.unwrap().succeeded);
    let id = first.lease();
    client
        .lease_revoke(LeaseRevokeRequest { id })
        .await
        .unwrap();
    first.lost().await;
    let second = waiter.await.unwrap();
    assert!(second.token() > first.token());
    assert!(first.is_lost() && !first.transaction().commit().await.unwrap().succeeded);
    first.release().await.unwrap();
    drop(second);

    let third = client.lock("job", Duration::from_secs(3)).await.unwrap();
    member.shutdown().await.unwrap();
    third.lost().await;
}

#[tokio::test]
async fn observers_follow_the_leader_and_its_value() {
    let place = Place::new();
    let (member, client) = started(&place).await;
    let mut leaders = client.watch_leader("boss");
    let mut next = async || leaders.next().await.unwrap().unwrap().map(|it| it.value);
    assert_eq!(next().await, None);
    let first = client.campaign("boss", "a", TTL).await.unwrap();
    assert_eq!(next().await.unwrap(), "a");
    assert!(first.proclaim("b").await.unwrap());
    assert_eq!(next().await.unwrap(), "b");
    assert_eq!(
        client.leader("boss").await.unwrap().unwrap().lease,
        first.lease()
    );
    first.resign().await.unwrap();
    assert_eq!(next().await, None);
    member.shutdown().await.unwrap();
}

#[tokio::test]
async fn password_connects_in_one_line_and_the_members_own_client_needs_none() {
    let place = Place::new();
    let (member, stranger) = started(&place).await;
    let (own, root) = (member.client(), || "root".to_owned());
    let user = AuthUserAddRequest {
        name: root(),
        password: "secret".into(),
        ..AuthUserAddRequest::default()
    };
    own.user_add(user).await.unwrap();
    let grant = AuthUserGrantRoleRequest {
        user: root(),
        role: root(),
    };
    own.user_grant_role(grant).await.unwrap();
    own.auth_enable(AuthEnableRequest {}).await.unwrap();

    assert!(
        patient(&place)
            .password("root", "wrong")
            .connect()
            .await
            .is_err()
    );
    let client = patient(&place)
        .password("root", "secret")
        .connect()
        .await
        .unwrap();
    client
        .lock("job", TTL)
        .await
        .unwrap()
        .release()
        .await
        .unwrap();
    own.lock("job", TTL).await.unwrap().release().await.unwrap();
    assert!(stranger.lock("job", TTL).await.is_err());
    assert!(matches!(
        stranger.set("k", "v").await,
        Err(WriteError::NotApplied(_))
    ));
    member.shutdown().await.unwrap();
}
