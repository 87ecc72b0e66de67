//! A backup that is restored on two of three machines.

use super::backup::{restored, save};
use crate::harness::http::get;
use crate::harness::{Cluster, eventually};
use std::path::{Path, PathBuf};

/// Restores members 0 and 1 of three from a backup, and puts another key. Returns the cluster and the backup.
async fn two_of_three(dir: &Path) -> (Cluster, PathBuf) {
    let lost = Cluster::started(1);
    lost.put(0, "saved", "1").await;
    let backup = save(&lost, 0, dir).await;
    let mut cluster = Cluster::new(3);
    for number in 0..2 {
        start_restored(&mut cluster, number, &backup);
    }
    cluster.put(0, "added", "1").await;
    (cluster, backup)
}

fn start_restored(cluster: &mut Cluster, number: usize, backup: &Path) {
    restored(cluster, number, backup);
    cluster.start(number);
}

fn erase(cluster: &mut Cluster, number: usize) {
    cluster.stop(number);
    std::fs::remove_dir_all(cluster.data_dir(number)).unwrap();
}

async fn waits_because(cluster: &Cluster, number: usize, reason: &str) {
    eventually(reason, async || {
        get(cluster, number, "/readyz")
            .await
            .body
            .contains(reason)
            .then_some(())
    })
    .await;
}

#[tokio::test]
async fn third_member_joins_later_restored_or_empty_and_can_replace_a_founder() {
    let ways: [fn(&mut Cluster, &Path); 3] = [
        |cluster, backup| start_restored(cluster, 2, backup),
        |cluster, _| cluster.start(2),
        |cluster, _| cluster.start_joining(2, &[0, 1]),
    ];
    for start_third in ways {
        let dir = tempfile::tempdir().unwrap();
        let (mut cluster, backup) = two_of_three(dir.path()).await;
        start_third(&mut cluster, &backup);
        cluster.put(2, "joined", "1").await;
        cluster.stop(0);
        cluster.stop(2);
        cluster.start(2);
        cluster.put(2, "needs its vote", "1").await;
        cluster.converged().await;
        assert!(cluster.get(2, "saved", true).await.is_some());
    }
}

#[tokio::test]
async fn latecomer_waits_for_its_claim_and_gets_only_one() {
    let dir = tempfile::tempdir().unwrap();
    let (mut cluster, backup) = two_of_three(dir.path()).await;
    cluster.stop(1);
    start_restored(&mut cluster, 2, &backup);
    waits_because(&cluster, 2, "no leader that could admit it").await;
    cluster.start(1);
    cluster.put(2, "joined", "1").await;
    erase(&mut cluster, 2);
    start_restored(&mut cluster, 2, &backup);
    let error = cluster.take(2).end().unwrap_err().to_string();
    assert!(error.contains("already been bootstrapped"), "{error}");
}

#[tokio::test]
async fn member_of_an_earlier_attempt_is_refused_and_keeps_its_data() {
    let dir = tempfile::tempdir().unwrap();
    let (mut cluster, backup) = two_of_three(dir.path()).await;
    cluster.converged().await;
    erase(&mut cluster, 1);
    eventually("no leader", async || {
        (cluster.inspect(0).await?.leader == 0).then_some(())
    })
    .await;
    start_restored(&mut cluster, 1, &backup);
    waits_because(&cluster, 1, "already been bootstrapped").await;
    start_restored(&mut cluster, 2, &backup);
    // Member 0 has a write that the backup lacks.
    waits_because(&cluster, 2, "has writes from after this same restore").await;
    let page = get(&cluster, 2, "/readyz").await.body;
    let code = page
        .split_once("--keep-own-data=")
        .unwrap()
        .1
        .split(' ')
        .next()
        .unwrap();
    for number in 1..3 {
        cluster.stop(number);
        let keep_own_data = vec![code.to_owned()];
        cluster.start_with(
            number,
            quorate::config::Config {
                keep_own_data,
                ..cluster.config(number)
            },
        );
    }
    cluster.put(2, "second", "1").await;
    assert_eq!(cluster.inspect(0).await.unwrap().leader, 0);
    // The newer attempt doesn't yield to the older one.
    cluster.stop(1);
    cluster.stop(2);
    cluster.start(1);
    cluster.start(2);
    cluster.put(2, "restarted", "1").await;
    cluster.stop(0);
    cluster.start(0);
    let code = eventually("the override's code", async || {
        let page = get(&cluster, 0, "/readyz").await.body;
        let (_, rest) = page.split_once("--keep-own-data=")?;
        rest.lines().next().map(str::to_owned)
    })
    .await;
    cluster.stop(0);
    let forced = quorate::config::Config {
        keep_own_data: vec![code],
        force_new_cluster: true,
        ..cluster.config(0)
    };
    cluster.start_with(0, forced);
    cluster.put(0, "alone", "1").await;
    cluster.put(2, "unharmed", "1").await;
    for (number, has, lacks) in [(0, "added", "second"), (2, "second", "added")] {
        assert!(cluster.get(number, has, true).await.is_some());
        assert!(cluster.get(number, lacks, true).await.is_none());
    }
}

#[tokio::test]
async fn waiting_latecomer_does_not_keep_the_last_founder_from_being_forced() {
    let dir = tempfile::tempdir().unwrap();
    let (mut cluster, backup) = two_of_three(dir.path()).await;
    cluster.stop(1);
    cluster.stop(0);
    start_restored(&mut cluster, 2, &backup);
    let forced = quorate::config::Config {
        force_new_cluster: true,
        ..cluster.config(0)
    };
    cluster.start_with(0, forced);
    cluster.put(0, "alone", "1").await;
}
