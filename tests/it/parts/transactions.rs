//! `transact`, counters and locks.

use super::relay::Fault::{Hang, HoldRequest, LoseResponse, Pass};
use super::{Store, TTL, on_both_stores};
use crate::harness::eventually;
use futures_util::future::join_all;
use quorate::client::{Client, ErrorKind, KeyValue, WriteError};
use quorate::proto::etcdserverpb::alarm_request::AlarmAction;
use quorate::proto::etcdserverpb::{AlarmRequest, AlarmType, CompactionRequest};
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};

on_both_stores!(
    a_write_is_applied_once_whatever_happens_to_its_messages,
    a_canceled_write_does_not_confuse_the_next_one,
    a_deleted_receipt_gives_an_unknown_outcome_and_never_a_wrong_one,
    a_full_database_rejects_a_write_for_certain,
    callers_of_one_client_need_at_most_two_attempts,
    separate_clients_lose_no_update,
    an_attempt_sees_one_revision_and_its_own_writes,
    a_failed_attempt_writes_nothing,
    only_the_holder_of_a_lock_commits,
);

async fn a_write_is_applied_once_whatever_happens_to_its_messages(store: &Store) {
    let relay = store.relay().await;
    let (app, mut expected) = (relay.client.prefix("app/"), 0);
    // The second fault hits the inquiry, and the third hits its retry.
    for faults in [
        &[LoseResponse][..],
        &[HoldRequest],
        &[LoseResponse, LoseResponse],
        &[LoseResponse, HoldRequest],
        &[HoldRequest, LoseResponse],
        &[HoldRequest, HoldRequest, LoseResponse],
    ] {
        relay.inject(faults);
        expected += 1;
        assert_eq!(app.add("n", 1).await.unwrap(), expected, "{faults:?}");
        assert!(!relay.deliver_late(&store.direct).await, "{faults:?}");
        assert_eq!(store.number("app/n").await, expected, "{faults:?}");

        // A write that compares nothing of its own can't come back either.
        relay.inject(faults);
        let blind = app.transact(async |t| {
            t.set("blind", "1");
            Ok(())
        });
        blind.await.unwrap();
        assert!(app.delete("blind").await.unwrap(), "{faults:?}");
        assert!(!relay.deliver_late(&store.direct).await, "{faults:?}");
        assert!(relay.traffic.lock().faults.is_empty());
    }
    let receipts = store.direct.list("app/.receipts/").to_vec().await.unwrap();
    assert!(matches!(&receipts[..], [only] if only.lease != 0));
}

async fn a_canceled_write_does_not_confuse_the_next_one(store: &Store) {
    let relay = store.relay().await;
    relay.inject(&[Hang]);
    let is_held = async || (!relay.traffic.lock().held.is_empty()).then_some(());
    tokio::select! {
        added = relay.client.add("a", 1) => panic!("{added:?}"),
        () = eventually("the request", is_held) => {}
    }
    assert_eq!(relay.client.add("b", 1).await.unwrap(), 1);
    assert!(relay.deliver_late(&store.direct).await);
    assert_eq!(relay.client.add("a", 1).await.unwrap(), 2);
}

async fn a_deleted_receipt_gives_an_unknown_outcome_and_never_a_wrong_one(store: &Store) {
    let relay = store.relay().await;
    let delete = async || store.direct.delete_prefix(".receipts/").await.unwrap();
    relay.client.add("n", 1).await.unwrap();
    assert_eq!(delete().await, 1);
    assert_eq!(relay.client.add("n", 1).await.unwrap(), 2);

    relay.inject(&[LoseResponse]);
    relay.inject(&[HoldRequest; 10_000]);
    let (added, ()) = tokio::join!(relay.client.add("n", 1), async {
        store.becomes("n", Some("3")).await;
        delete().await;
        relay.traffic.lock().faults.clear();
    });
    assert!(matches!(added, Err(WriteError::Unknown(_))), "{added:?}");
    assert!(!relay.deliver_late(&store.direct).await);
    assert_eq!(store.number("n").await, 3);
}

async fn a_full_database_rejects_a_write_for_certain(store: &Store) {
    let client = &store.direct;
    client.add("n", 1).await.unwrap();
    let members = client.member_list(Default::default()).await.unwrap();
    let alarm = AlarmRequest {
        action: AlarmAction::Activate.into(),
        member_id: members.members[0].id,
        alarm: AlarmType::Nospace.into(),
    };
    client.alarm(alarm).await.unwrap();
    let error = client.add("n", 1).await.unwrap_err();
    assert!(matches!(error, WriteError::NotApplied(_)), "{error:?}");
    assert_eq!(error.kind(), ErrorKind::DatabaseFull);
    assert_eq!(store.number("n").await, 1);
}

/// Returns the most attempts that one transaction needed. Spawning this also proves that the futures are `Send`.
async fn increment(client: Client, how: &'static str) -> usize {
    let mut most = 0;
    for _ in 0..10 {
        let attempts = AtomicUsize::new(0);
        let read_and_set = client.transact(async |t| {
            attempts.fetch_add(1, Relaxed);
            let old: i64 = t.get_json(how).await?.unwrap_or(0);
            t.set_json(how, &(old + 1))
        });
        let next = |old: Option<&KeyValue>| {
            let old = old.map_or(0, |it| it.value_str().unwrap().parse().unwrap());
            Some((old + 1).to_string())
        };
        match how {
            "transact" => read_and_set.await.unwrap(),
            "add" => assert!(client.add(how, 1).await.unwrap() > 0),
            _ => drop(client.update(how, next).await.unwrap()),
        }
        most = most.max(attempts.load(Relaxed));
    }
    most
}

async fn callers_of_one_client_need_at_most_two_attempts(store: &Store) {
    for (how, most) in [("add", 160), ("update", 160), ("transact", 320)] {
        let relay = store.relay().await;
        let callers = (0..16).map(|_| tokio::spawn(increment(relay.client.clone(), how)));
        for attempts in join_all(callers).await {
            assert!(attempts.unwrap() <= 2);
        }
        let attempts = relay.traffic.lock().transactions;
        println!("16 callers of {how} needed {attempts} attempts for 160 increments");
        assert!(attempts <= most, "{how}: {attempts}");
        assert_eq!(store.number(how).await, 160);
    }
}

async fn separate_clients_lose_no_update(store: &Store) {
    let relays = join_all((0..16).map(|_| store.relay())).await;
    join_all(relays.iter().map(|it| increment(it.client.clone(), "add"))).await;
    let attempts: usize = relays.iter().map(|it| it.traffic.lock().transactions).sum();
    println!("16 clients needed {attempts} attempts for 160 increments");
    assert_eq!(store.number("add").await, 160);
}

async fn an_attempt_sees_one_revision_and_its_own_writes(store: &Store) {
    let (client, attempts) = (&store.direct, AtomicUsize::new(0));
    client.set("a", "0").await.unwrap();
    client.set("b", "0").await.unwrap();
    let sum = client.transact(async |t| {
        let a: Option<i64> = t.get_json("a").await?;
        // The first attempt meets a conflict, and the second a compaction.
        let attempt = attempts.fetch_add(1, Relaxed) + 1;
        if attempt < 3 {
            client.set("a", attempt.to_string()).await.unwrap();
            let revision = client.set("b", attempt.to_string()).await.unwrap();
            let compaction = CompactionRequest {
                revision,
                physical: true,
            };
            if attempt == 2 {
                client.compact(compaction).await.unwrap();
            }
        }
        assert_eq!(t.get_json("b").await?, a);
        t.delete("a");
        assert_eq!(t.get("a").await?, None);
        t.add("b", 10).await?;
        t.add("b", 10).await
    });
    assert_eq!((sum.await.unwrap(), attempts.into_inner()), (22, 3));
    assert_eq!((store.number("a").await, store.number("b").await), (0, 22));
}

async fn a_failed_attempt_writes_nothing(store: &Store) {
    let app = store.direct.prefix("app/");
    app.set("text", "many").await.unwrap();
    app.add("large", i64::MAX).await.unwrap();
    for key in ["text", "large"] {
        let both = app.transact(async |t| {
            t.set("written", "");
            t.add(key, 1).await
        });
        let error = both.await.unwrap_err();
        assert_eq!(error.kind(), ErrorKind::InvalidValue);
        assert!(error.to_string().contains(&format!("\"app/{key}\"")));
    }
    let ignoring = app.transact(async |t| {
        t.get("").await.ok();
        t.set("written", "");
        Ok(())
    });
    assert_eq!(
        ignoring.await.unwrap_err().kind(),
        ErrorKind::InvalidRequest
    );
    let long = app.transact(async |t| {
        t.set("written", "");
        (0..200).for_each(|it| t.set(it.to_string(), ""));
        Ok(())
    });
    assert_eq!(long.await.unwrap_err().kind(), ErrorKind::TooLarge);
    assert_eq!(app.get("written").await.unwrap(), None);
}

async fn only_the_holder_of_a_lock_commits(store: &Store) {
    let (relay, app) = (store.relay().await, store.direct.prefix("app/"));
    let first = app.try_lock("lock", TTL).await.unwrap().unwrap();
    assert!(
        relay
            .client
            .try_lock("app/lock", TTL)
            .await
            .unwrap()
            .is_none()
    );
    assert_eq!(store.keys("app/lock/").await.len(), 1);
    first.transact(async |t| t.add("n", 1).await).await.unwrap();

    store.expire([b"app/", &first.key()[..]].concat()).await;
    let second = app.try_lock("lock", TTL).await.unwrap().unwrap();
    let late = first.transact(async |t| t.add("n", 1).await).await;
    assert_eq!(late.unwrap_err().kind(), ErrorKind::Lost);
    assert_eq!(store.number("app/n").await, 1);
    assert!(second.token() > first.token());
    first.lost().await;
    second.release().await.unwrap();

    // A join that arrives after its caller has given up doesn't take the lock.
    relay.inject(&[Pass, HoldRequest]);
    assert!(relay.client.try_lock("app/lock", TTL).await.is_err());
    assert!(!relay.deliver_late(&store.direct).await);
    app.set("lock/data", "").await.unwrap();
    let error = app.try_lock("lock", TTL).await.err().unwrap();
    assert!(error.to_string().contains("lock/data"), "{error}");
}
