//! A lagging member must never present its stale history, or its stale revision times, as up to date.

use crate::availability::fill_first_disk;
use crate::harness::{Cluster, eventually};
use quorate::client::NOT_SERVING;
use quorate::proto::etcdserverpb::StatusRequest;
use quorate::proto::quorate::{ChangesRequest, DeletionsRequest, TimesRequest, TimesResponse};
use std::time::Duration;
use tonic::{Request, Status};

async fn times(cluster: &Cluster, number: usize) -> TimesResponse {
    eventually("the times", async || {
        let answer = cluster.insight(number).times(TimesRequest {}).await;
        Some(answer.ok()?.into_inner())
    })
    .await
}

/// The revisions at which the key `a` changed.
async fn history(cluster: &Cluster, number: usize, before: i64) -> Result<Vec<i64>, Status> {
    let mut request = Request::new(ChangesRequest {
        key: "a".into(),
        before,
        ..ChangesRequest::default()
    });
    request.set_timeout(Duration::from_secs(5));
    let answer = cluster.insight(number).changes(request).await?.into_inner();
    Ok(answer.changes.iter().map(|it| it.revision).collect())
}

/// Writes a key that a lagging member misses, and waits while members record the current revision several more times.
/// Returns the new revision, and a time after which no older revision was current.
async fn write_and_let_time_pass(cluster: &Cluster, leader: usize) -> (i64, u64) {
    cluster.put(leader, "a", "missed").await;
    let written = times(cluster, leader).await;
    eventually("three more seconds", async || {
        (times(cluster, leader).await.unix_ms > written.unix_ms + 3000).then_some(())
    })
    .await;
    (written.notes.last().unwrap().revision, written.unix_ms)
}

/// Checks that the member never recorded an old revision as current after `unix_ms`. The check allows one second of
/// slack, because the read barrier before each record can take that long.
async fn assert_no_stale_note(cluster: &Cluster, number: usize, (revision, unix_ms): (i64, u64)) {
    cluster.converged().await;
    let known = eventually("a record of the current time", async || {
        let known = times(cluster, number).await;
        (known.notes.last()?.unix_ms == known.unix_ms).then_some(known)
    })
    .await;
    for note in &known.notes {
        let is_stale = note.revision < revision && note.unix_ms > unix_ms + 1000;
        assert!(!is_stale, "{revision} was written by {unix_ms}: {known:?}");
    }
}

#[tokio::test]
async fn partitioned_member_does_not_present_stale_history_as_current() {
    let cluster = Cluster::started(3);
    cluster.put(0, "a", "1").await;
    let known = history(&cluster, 0, 0).await.unwrap();
    cluster.cuts.cut_off(0);
    let written = write_and_let_time_pass(&cluster, cluster.leader_instead_of(0).await).await;

    for before in [0, written.0 + 1] {
        let refusal = history(&cluster, 0, before).await.unwrap_err();
        assert!(refusal.message().starts_with(NOT_SERVING), "{refusal:?}");
    }
    let search = DeletionsRequest {
        key: "a".into(),
        ..DeletionsRequest::default()
    };
    cluster.insight(0).deletions(search).await.unwrap_err();
    assert_eq!(history(&cluster, 0, known[0] + 1).await.unwrap(), known);
    let notes = times(&cluster, 0).await.notes;
    assert!(notes.iter().all(|it| it.unix_ms <= written.1 + 1000));

    cluster.cuts.heal();
    assert_no_stale_note(&cluster, 0, written).await;
}

#[tokio::test]
async fn follower_with_a_hung_disk_does_not_present_stale_history_as_current() {
    let cluster = Cluster::started_with_snapshots(3, 50);
    cluster.put(0, "a", "1").await;
    let leader = cluster.leader().await;
    let slow = (leader + 1) % 3;
    cluster.converged().await;
    let last = cluster.last_log(slow).await;
    cluster.gates[slow].hang();
    cluster.put_until_purged_past(leader, last).await;
    let revision = async |number: usize| {
        let status = cluster.maintenance(number).status(StatusRequest {}).await;
        status.unwrap().into_inner().header.unwrap().revision
    };
    let written = write_and_let_time_pass(&cluster, leader).await;
    let (applied, listed) = (revision(slow).await, history(&cluster, slow, 0).await);
    cluster.gates[slow].release();
    assert!(applied < written.0, "the member is not behind");
    assert_eq!(listed.unwrap()[0], written.0);
    assert_no_stale_note(&cluster, slow, written).await;
}

#[tokio::test]
async fn member_on_standby_relays_history_instead_of_recording_stale_times() {
    let cluster = Cluster::started(3);
    cluster.put(0, "a", "1").await;
    fill_first_disk(&cluster).await;
    let written = write_and_let_time_pass(&cluster, cluster.leader().await).await;
    assert_eq!(history(&cluster, 0, 0).await.unwrap()[0], written.0);
    cluster.gates[0].occupy(0);
    // Wait until the member is ready. Until then it relays the leader's revision times instead of returning its own.
    eventually("the member to leave standby", async || {
        let answer = crate::harness::http::get(&cluster, 0, "/readyz").await;
        (answer.status == 200).then_some(())
    })
    .await;
    assert_no_stale_note(&cluster, 0, written).await;
}
