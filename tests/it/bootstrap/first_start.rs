//! A member's first start, when it has to wait for other members or must not start at all.

use crate::harness::{Cluster, eventually, http};
use http::{get, post};
use quorate::proto::etcdserverpb::{MemberRemoveRequest, PutRequest};
use tonic::Code;

#[tokio::test]
async fn starting_member_reports_what_it_is_waiting_for() {
    let mut cluster = Cluster::new(3);
    cluster.start(0);
    cluster.start(1);
    let awaited = "waiting for n2 at http://peer-2:2380 (connection refused)";
    let ready = eventually("the reason", async || {
        let answer = get(&cluster, 0, "/readyz").await;
        answer.body.contains(awaited).then_some(answer)
    })
    .await;
    assert_eq!(ready.status, 503);
    assert!(
        ready.body.contains("1 of 2 other initial members"),
        "{}",
        ready.body
    );
    let alive = get(&cluster, 0, "/livez").await;
    assert_eq!((alive.status.as_u16(), &alive.body[..]), (200, "ok\n"));
    assert_eq!(get(&cluster, 0, "/health").await.status, 503);
    let health = get(&cluster, 0, "/health?serializable=true").await;
    assert_eq!(health.status, 200);
    assert_eq!(get(&cluster, 0, "/version").await.status, 200);
    let json = post(&cluster, 0, "/v3/kv/range", r#"{"key":"YQ=="}"#).await;
    assert_eq!(json.status, 503);
    assert!(json.json()["message"].as_str().unwrap().contains(awaited));
    let refused = cluster.kv(0).put(PutRequest::default()).await.unwrap_err();
    assert_eq!(refused.code(), Code::Unavailable);
    assert!(refused.message().contains(awaited), "{refused:?}");
    // The cluster serves once the last member starts.
    cluster.start(2);
    cluster.put(0, "a", "1").await;
    assert_eq!(cluster.get(2, "a", false).await.as_deref(), Some("1"));
}

#[tokio::test]
async fn removed_member_cannot_rejoin_with_an_empty_data_directory() {
    let mut cluster = Cluster::started(3);
    cluster.put(0, "a", "1").await;
    let leader = cluster.leader().await;
    let gone = (leader + 1) % 3;
    let id = cluster.member_id(gone).await;
    eventually("the removal", async || {
        let request = MemberRemoveRequest { id };
        let removed = cluster.cluster_api(leader).member_remove(request).await;
        removed.ok()
    })
    .await;
    let member = cluster.take(gone);
    let end = tokio::task::spawn_blocking(|| member.end());
    end.await.unwrap().unwrap();
    std::fs::remove_dir_all(cluster.data_dir(gone)).unwrap();
    cluster.start(gone);
    let member = cluster.take(gone);
    let end = tokio::task::spawn_blocking(|| member.end());
    let reason = end.await.unwrap().unwrap_err().to_string();
    assert!(
        reason.starts_with("the member has been permanently removed from the cluster: the cluster"),
        "{reason}"
    );
}

/// With a mistyped peer address, the member waits forever. A restart with the right address must work.
#[tokio::test]
async fn flags_can_be_corrected_until_the_cluster_is_bootstrapped() {
    let mut cluster = Cluster::new(3);
    let mut mistyped = cluster.config(0);
    mistyped.initial_cluster[2].1 = vec!["http://peer-22:2380".to_owned()];
    cluster.start_with(0, mistyped);
    eventually("the reason", async || {
        let answer = get(&cluster, 0, "/readyz").await;
        answer.body.contains("peer-22").then_some(())
    })
    .await;
    cluster.stop(0);
    (0..3).for_each(|number| cluster.start(number));
    cluster.put(0, "a", "1").await;
}

#[test]
fn error_names_an_unreadable_data_directory() {
    let mut cluster = Cluster::new(1);
    let data_dir = cluster.data_dir(0);
    std::fs::write(&data_dir, "not a directory").unwrap();
    cluster.start(0);
    let reason = cluster.take(0).end().unwrap_err().to_string();
    assert!(reason.contains(data_dir.to_str().unwrap()), "{reason}");
}
