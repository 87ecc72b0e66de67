//! Snapshot transfers between members under load.

use super::backup::{restored, save};
use crate::harness::{Cluster, TIMEOUT, eventually, eventually_within};
use quorate::config::Config;
use quorate::proto::etcdserverpb::DefragmentRequest;
use rand::SeedableRng;
use rand::distr::{Alphanumeric, SampleString};
use rand::rngs::StdRng;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

#[tokio::test]
#[ignore = "slow"]
async fn slow_snapshot_transfer_under_load_is_not_repeated() {
    copies_once_under_load(Cluster::started_with_snapshots(3, 20), 1).await;
}

#[tokio::test]
async fn one_snapshot_is_enough_even_if_the_log_outgrows_its_limit_meanwhile() {
    const LOG_BYTES_MAX: u64 = 128 << 10;
    const VALUE_BYTES: usize = 4000;
    let mut cluster = Cluster::new(3);
    for number in 0..3 {
        // A member's log can take a quarter of its disk.
        cluster.gates[number].understate_size(4 * LOG_BYTES_MAX);
        let config = Config {
            election_timeout: Duration::from_secs(2),
            snapshot_count: 20,
            ..cluster.config(number)
        };
        cluster.start_with(number, config);
    }
    let value = Alphanumeric
        .sample_string(&mut StdRng::seed_from_u64(1), 128 << 10)
        .repeat(8);
    for number in 0..12 {
        cluster.put(0, &format!("k{number}"), &value).await;
    }
    let puts = copies_once_under_load(cluster, VALUE_BYTES).await;
    assert!(
        puts * VALUE_BYTES as u64 > LOG_BYTES_MAX,
        "only {puts} puts"
    );
}

#[tokio::test]
async fn snapshot_arrives_although_no_new_connection_can_be_opened() {
    let mut cluster = Cluster::new(3);
    for number in 0..3 {
        let config = Config {
            election_timeout: Duration::from_secs(2),
            snapshot_count: 20,
            ..cluster.config(number)
        };
        cluster.start_with(number, config);
    }
    // This value takes several messages.
    let value = Alphanumeric.sample_string(&mut StdRng::seed_from_u64(1), 1 << 20);
    cluster.put(0, "large", &value).await;
    let leader = cluster.leader().await;
    cluster.gets_all_features(leader).await;
    cluster.converged().await;
    let away = (leader + 1) % 3;
    let last = cluster.last_log(away).await;
    cluster.gates[away].hang();
    cluster.cuts.refuse_dials();
    cluster.put_until_purged_past(leader, last).await;
    cluster.gates[away].release();
    cluster.wait_for_snapshot(away).await;
    cluster.converged().await;
}

/// Returns the number of entries that were written while a member copied a snapshot and caught up.
async fn copies_once_under_load(mut cluster: Cluster, value_bytes: usize) -> u64 {
    cluster.put(0, "before", "1").await;
    let leader = cluster.leader().await;
    let away = (leader + 1) % 3;
    let last = cluster.last_log(away).await;
    cluster.stop(away);
    cluster.put_until_purged_past(leader, last).await;
    let copied = cluster.last_log(leader).await;
    cluster.gates[leader].send_slowly();
    cluster.start(away);
    let enough = Arc::new(AtomicBool::new(false));
    let (mut kv, done) = (cluster.kv(leader), enough.clone());
    let load = tokio::spawn(async move {
        let mut random = StdRng::seed_from_u64(2);
        while !done.load(Ordering::Relaxed) {
            let request = quorate::proto::etcdserverpb::PutRequest {
                key: "load".into(),
                value: Alphanumeric.sample_string(&mut random, value_bytes).into(),
                ..Default::default()
            };
            kv.put(request).await.unwrap();
        }
    });
    // The slow reads alone can take 15 seconds.
    eventually_within(3 * TIMEOUT, "the member to catch up", async || {
        let target = cluster.inspect(leader).await?.applied?.index;
        let at = eventually("an answer", async || cluster.inspect(away).await).await;
        (at.snapshots_installed > 0 && at.applied?.index + 200 > target).then_some(())
    })
    .await;
    enough.store(true, Ordering::Relaxed);
    load.await.unwrap();
    cluster.converged().await;
    let seen = cluster.inspect(away).await.unwrap();
    assert_eq!(seen.snapshots_installed, 1);
    // The log that was retained for the transfer is eventually purged.
    let kept = cluster.last_log(leader).await;
    cluster.put_until_purged_past(leader, kept).await;
    kept - copied
}

/// A MANIFEST records each table's first and last key, and every snapshot flushes. So long keys make it switch often.
#[tokio::test]
async fn snapshots_backups_and_file_checks_work_across_switches_of_manifest() {
    let mut cluster = Cluster::new(3);
    cluster.snapshot_count = 20;
    for number in 0..3 {
        let config = Config {
            scrub_interval: Some(Duration::from_millis(1)),
            ..cluster.config(number)
        };
        cluster.start_with(number, config);
    }
    cluster.put(0, "before", "1").await;
    let leader = cluster.leader().await;
    let away = (leader + 1) % 3;
    let last = cluster.last_log(away).await;
    cluster.stop(away);
    let (key, dir) = ("z".repeat(200_000), tempfile::tempdir().unwrap());
    let state = cluster.data_dir(leader).join("member/state-000001/CURRENT");
    let (mut manifests, mut backup) = (BTreeSet::new(), None);
    for round in 0..20 {
        cluster.put(leader, &key, &round.to_string()).await;
        backup = Some((save(&cluster, leader, dir.path()).await, round));
        let defragment = DefragmentRequest {};
        let mut maintenance = cluster.maintenance(leader);
        maintenance.defragment(defragment).await.unwrap();
        manifests.insert(std::fs::read_to_string(&state).unwrap());
        if manifests.len() == 3 {
            break;
        }
    }
    assert_eq!(manifests.len(), 3, "the MANIFEST keeps growing");
    cluster.put_until_purged_past(leader, last).await;
    cluster.start(away);
    cluster.wait_for_snapshot(away).await;
    cluster.converged().await;
    let repairs = cluster.inspect(leader).await.unwrap().repairs.unwrap();
    assert_eq!((repairs.total, repairs.state_damage.as_str()), (0, ""));

    let ((backup, round), mut other) = (backup.unwrap(), Cluster::new(1));
    restored(&other, 0, &backup);
    other.start(0);
    other.put(0, "after", "1").await;
    assert_eq!(other.get(0, &key, false).await, Some(round.to_string()));
}
