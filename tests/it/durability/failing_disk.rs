//! Repairs that meet a second accident: a disk that fails or hangs, or a donor that disappears.

use super::repair::flip_in;
use crate::harness::auth::put;
use crate::harness::{Cluster, TIMEOUT, eventually, eventually_within, http};
use quorate_fault_injection::damage::Part;

async fn sole_member() -> Cluster {
    let cluster = Cluster::started(1);
    cluster.gets_all_features(0).await;
    cluster.put(0, "zone", "unusual").await;
    cluster.put(0, "later", "").await;
    cluster
}

async fn fail_a_write(cluster: &Cluster) {
    cluster.gates[0].break_open_files();
    cluster.kv(0).put(put("last", "")).await.unwrap_err();
}

async fn is_repaired(cluster: &Cluster, number: usize) {
    eventually("a repair", async || {
        cluster
            .glance(number)
            .await?
            .repairs
            .filter(|it| it.total > 0)
    })
    .await;
    let value = eventually("a read", async || cluster.get(number, "zone", false).await).await;
    assert_eq!(value, "unusual");
}

async fn assert_exits_with_the_first_failure(cluster: &mut Cluster) {
    let member = cluster.take(0);
    eventually_within(2 * TIMEOUT, "the exit", async || {
        member.has_ended().then_some(())
    })
    .await;
    let error = format!("{:#}", member.end().unwrap_err());
    assert!(error.contains("the test's file is broken"), "{error}");
}

#[tokio::test]
async fn unexplained_failure_starts_a_repair_only_if_the_files_are_damaged() {
    let mut cluster = sole_member().await;
    flip_in(&cluster.data_dir(0).join("member"), Part::Log, "unusual");
    fail_a_write(&cluster).await;
    is_repaired(&cluster, 0).await;
    fail_a_write(&cluster).await;
    assert_exits_with_the_first_failure(&mut cluster).await;
}

#[tokio::test]
#[ignore = "slow"]
async fn member_exits_if_the_check_after_an_unexplained_failure_hangs() {
    let mut cluster = sole_member().await;
    cluster.gates[0].hold_files("member/log/");
    fail_a_write(&cluster).await;
    eventually("the check", async || {
        cluster.gates[0].waiting().checked_sub(1)
    })
    .await;
    assert!(http::get(&cluster, 0, "/livez").await.status.is_success());
    assert_exits_with_the_first_failure(&mut cluster).await;
}

#[tokio::test]
#[ignore = "slow"]
async fn member_keeps_voting_when_its_donor_disappears_during_the_copy() {
    let mut cluster = Cluster::started_with_snapshots(3, 20);
    cluster.put(0, "zone", "unusual").await;
    let written = cluster.last_log(0).await;
    for number in 0..3 {
        cluster.put_until_purged_past(number, written).await;
    }
    cluster.converged().await;
    // From now on, only a donor makes a checkpoint.
    cluster.snapshot_count = 10_000;
    (0..3).for_each(|number| cluster.stop(number));
    flip_in(&cluster.data_dir(2).join("member"), Part::State, "unusual");
    (0..2).for_each(|number| cluster.start(number));
    for number in 0..2 {
        cluster.put(number, "before", "").await;
        cluster.gates[number].hold_files("snapshot/tmp-");
    }
    cluster.start(2);
    let is_asked = |number: &usize| cluster.gates[*number].waiting() > 0;
    let first = eventually("a donor", async || {
        cluster.get(2, "zone", true).await;
        (0..2).find(is_asked)
    })
    .await;
    cluster.cuts.cut_off(first);
    let second = eventually("another donor", async || Some(1 - first).filter(is_asked)).await;
    cluster.put(second, "during", "").await;
    cluster.gates[second].release();
    is_repaired(&cluster, 2).await;
}
