//! One working direction between two members is enough.

use crate::harness::{Cluster, eventually};
use quorate::config::Config;
use quorate::proto::etcdserverpb::{MemberAddRequest, MoveLeaderRequest};
use std::process::Command;

/// Member 0 catches up through a snapshot, and then makes a quorum with member 1.
async fn counts_for_a_quorum(firewall: impl Fn(&Cluster)) {
    let mut cluster = Cluster::started_with_snapshots(3, 50);
    cluster.put(0, "a", "1").await;
    let last = cluster.last_log(0).await;
    cluster.stop(0);
    firewall(&cluster);
    cluster
        .put_until_purged_past(cluster.leader().await, last + 20)
        .await;
    cluster.start(0);
    cluster.converged().await;
    cluster.stop(2);
    for number in [0, 1] {
        cluster.put(number, "a", "2").await;
    }
    cluster.converged().await;
}

#[tokio::test]
async fn member_that_accepts_no_connections_counts_for_a_quorum() {
    counts_for_a_quorum(|it| it.cuts.close_port(0)).await;
}

#[tokio::test]
async fn member_that_opens_no_connections_counts_for_a_quorum() {
    counts_for_a_quorum(|it| it.cuts.block([(Some(0), None)])).await;
}

#[tokio::test]
async fn copy_of_a_member_behind_a_closed_port_is_rejected() {
    let mut cluster = Cluster::with_initial_members(3, 4);
    cluster.put(0, "a", "1").await;
    cluster.stop(0);
    let dirs = [0, 3].map(|number| cluster.data_dir(number));
    assert!(
        Command::new("cp")
            .arg("-aT")
            .args(dirs)
            .status()
            .unwrap()
            .success()
    );
    cluster.cuts.close_port(0);
    cluster.start(0);
    cluster.put(0, "a", "2").await;
    cluster.converged().await;
    let original = cluster.config(0);
    let copy = Config {
        name: original.name,
        advertise_peer_urls: original.advertise_peer_urls,
        ..cluster.config(3)
    };
    cluster.start_with(3, copy);
    let copy = cluster.take(3);
    eventually("the copy to stop", async || copy.has_ended().then_some(())).await;
    let error = format!("{:#}", copy.end().unwrap_err());
    assert!(error.contains("already running"), "{error}");
    cluster.put(0, "a", "3").await;
}

#[tokio::test]
async fn member_joins_although_its_port_or_the_leaders_is_closed() {
    for hides_leader in [false, true] {
        let mut cluster = Cluster::with_initial_members(3, 4);
        cluster.cuts.close_port(if hides_leader { 0 } else { 3 });
        cluster.put(0, "a", "1").await;
        let target_id = cluster.member_id(0).await;
        eventually("member 0 to lead", async || {
            cluster
                .maintenance(cluster.leader().await)
                .move_leader(MoveLeaderRequest { target_id })
                .await
                .ok()
        })
        .await;
        let request = MemberAddRequest {
            peer_ur_ls: vec![cluster.peer_url(3)],
            is_learner: false,
        };
        eventually("an added member", async || {
            cluster
                .cluster_api(0)
                .member_add(request.clone())
                .await
                .ok()
        })
        .await;
        cluster.start_joining(3, &[0, 1, 2]);
        cluster.put(3, "a", "2").await;
        cluster.converged().await;
    }
}
