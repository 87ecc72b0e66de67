//! Watchers on a member that stops, is removed, is cut off, or installs a snapshot.

use crate::harness::watching::{Watching, all, single, words};
use crate::harness::{Cluster, eventually};
use quorate::proto::etcdserverpb::{MemberRemoveRequest, WatchCreateRequest, WatchResponse};
use std::time::Duration;
use tonic::Code;

fn revision(response: &WatchResponse) -> i64 {
    response.header.as_ref().unwrap().revision
}

#[tokio::test]
async fn all_members_deliver_the_same_events() {
    let cluster = Cluster::started(3);
    cluster.leader().await;
    let mut streams = Vec::new();
    for number in 0..3 {
        let mut watching = Watching::open(&cluster, number).await;
        watching
            .create(WatchCreateRequest {
                start_revision: 1,
                ..all()
            })
            .await;
        watching.next().await;
        streams.push(watching);
    }
    for number in 0..60 {
        cluster.put(number % 3, &format!("key-{number}"), "x").await;
    }
    let mut seen = Vec::new();
    for watching in &mut streams {
        seen.push(words(&watching.events(60).await));
    }
    assert!(seen.iter().all(|words| *words == seen[0]));
}

#[tokio::test]
async fn stopping_member_ends_its_watch_streams_with_unavailable() {
    let mut cluster = Cluster::started(1);
    cluster.put(0, "first", "x").await;
    let mut watching = Watching::open(&cluster, 0).await;
    watching.create(single("a")).await;
    watching.next().await;
    cluster.stop(0);
    let status = watching.end().await;
    assert_eq!(status.code(), Code::Unavailable, "{status:?}");
}

#[tokio::test]
async fn stopping_member_reports_progress_to_the_watchers_that_asked_for_it() {
    let mut cluster = Cluster::started(1);
    cluster.put(0, "first", "x").await;
    let mut watching = Watching::open(&cluster, 0).await;
    let mut created = Vec::new();
    for progress_notify in [false, true] {
        let mut request = single("a");
        request.progress_notify = progress_notify;
        watching.create(request).await;
        created.push(watching.next().await);
    }
    cluster.put(0, "other", "x").await;
    // `Cluster::stop` would cut the connection if the member is slow.
    let member = cluster.take(0);
    member.ask_to_stop();
    let last = watching.next().await;
    assert_eq!(
        (last.watch_id, revision(&last)),
        (created[1].watch_id, revision(&created[1]) + 1)
    );
    assert_eq!(watching.end().await.code(), Code::Unavailable);
    drop(watching);
    eventually("the exit", async || member.has_ended().then_some(())).await;
    member.end().unwrap();
}

#[tokio::test]
async fn watch_continues_across_a_snapshot_install() {
    let cluster = Cluster::started_with_snapshots(3, 50);
    let leader = cluster.leader().await;
    let away = (0..3).find(|number| *number != leader).unwrap();
    let mut watching = Watching::open(&cluster, away).await;
    watching.create(all()).await;
    let from = revision(&watching.next().await) + 1;
    let had = cluster.last_log(away).await;
    // With a hung disk, the member falls behind but keeps its watchers.
    cluster.gates[away].hang();
    let count = cluster.put_until_purged_past(leader, had).await;
    cluster.gates[away].release();
    eventually("a snapshot to be installed", async || {
        (cluster.inspect(away).await?.snapshots_installed > 0).then_some(())
    })
    .await;
    cluster.put(leader, "last", "x").await;
    let (mut next, mut is_over) = (from, false);
    while !is_over {
        for event in watching.next().await.events {
            let kv = event.kv.unwrap();
            assert_eq!(kv.mod_revision, next, "every revision once");
            next += 1;
            is_over = kv.key == "last";
        }
    }
    assert!(next > from + i64::try_from(count).unwrap());
}

/// A client that sets `hasleader` gets an error, so it can try another member. Other clients wait.
#[tokio::test]
async fn member_without_a_leader_ends_only_the_streams_that_require_one() {
    let cluster = Cluster::started(3);
    cluster.put(0, "before", "1").await;
    let leader = cluster.leader().await;
    let alone = (leader + 1) % 3;
    let mut patient = Watching::open(&cluster, alone).await;
    let mut demanding = Watching::open_with_leader(&cluster, alone).await;
    for watching in [&mut patient, &mut demanding] {
        watching.create(all()).await;
        assert!(watching.next().await.created);
    }
    cluster.cuts.cut_off(alone);
    let refused = demanding.end().await;
    assert_eq!(
        (refused.code(), refused.message()),
        (Code::Unavailable, "etcdserver: no leader")
    );
    cluster.put(leader, "meanwhile", "2").await;
    cluster.cuts.heal();
    let events = patient.events(1).await;
    assert_eq!(words(&events), ["PUT meanwhile=2"]);
}

/// A removed member delivers the events that it has, and then ends its streams. Its clients resume on another member at
/// the next revision, and miss nothing.
#[tokio::test]
async fn watchers_of_a_removed_member_resume_on_another() {
    let mut cluster = Cluster::new(3);
    cluster.strict = false;
    (0..3).for_each(|number| cluster.start(number));
    cluster.put(0, "first", "1").await;
    let leader = cluster.leader().await;
    let (leaver, stays) = ((leader + 1) % 3, (leader + 2) % 3);
    let mut watching = Watching::open(&cluster, leaver).await;
    let from_the_beginning = WatchCreateRequest {
        start_revision: 1,
        ..all()
    };
    watching.create(from_the_beginning).await;
    assert!(watching.next().await.created);
    assert_eq!(words(&watching.events(1).await), ["PUT first=1"]);
    let id = cluster.member_id(leaver).await;
    eventually("the removal", async || {
        let request = MemberRemoveRequest { id };
        cluster
            .cluster_api(leader)
            .member_remove(request)
            .await
            .ok()
    })
    .await;
    cluster.put(leader, "second", "2").await;
    let refused = watching.end().await;
    assert_eq!(refused.code(), Code::Unavailable, "{refused:?}");
    let mut resumed = Watching::open(&cluster, stays).await;
    resumed
        .create(WatchCreateRequest {
            start_revision: 3,
            ..all()
        })
        .await;
    assert!(resumed.next().await.created);
    assert_eq!(words(&resumed.events(1).await), ["PUT second=2"]);
    let ended = cluster.take(leaver);
    tokio::task::spawn_blocking(|| ended.end())
        .await
        .unwrap()
        .unwrap();
}

/// A watch can resume on a member that is behind. However far behind it is, that member sends no events or progress
/// from before the start revision.
#[tokio::test]
async fn watch_waits_for_a_lagging_member_to_reach_its_start_revision() {
    let cluster = Cluster::started(3);
    cluster.put(0, "first", "1").await;
    let leader = cluster.leader().await;
    let behind = (leader + 1) % 3;
    cluster.converged().await;
    cluster.cuts.cut_off(behind);
    for number in 0..5 {
        cluster.put(leader, "key", &number.to_string()).await;
    }
    let mut watching = Watching::open(&cluster, behind).await;
    watching
        .create(WatchCreateRequest {
            start_revision: 6,
            ..all()
        })
        .await;
    let created = watching.next().await;
    assert!(created.created && revision(&created) < 6);
    watching.progress().await;
    let received = tokio::time::timeout(Duration::from_millis(300), watching.next()).await;
    assert!(received.is_err(), "{received:?}");
    cluster.cuts.heal();
    assert_eq!(words(&watching.events(2).await), ["PUT key=3", "PUT key=4"]);
    watching.progress().await;
    assert_eq!(revision(&watching.next().await), 7);
}
