//! Tests that restarts don't add more and more log segments and tables, because a member keeps all those files open.

use crate::harness::{Cluster, eventually};

/// The files of the log or the state with this ending.
fn files(cluster: &Cluster, dir: &str, ending: &str) -> usize {
    let entries = std::fs::read_dir(cluster.data_dir(0).join("member").join(dir)).unwrap();
    let names = entries.map(|it| it.unwrap().file_name().into_string().unwrap());
    names.filter(|it| it.ends_with(ending)).count()
}

fn key(round: usize) -> String {
    format!("k{round:03}")
}

async fn started() -> Cluster {
    let cluster = Cluster::started(1);
    cluster.gets_all_features(0).await;
    cluster
}

async fn has_keys(cluster: &Cluster, rounds: usize) {
    cluster.put(0, "ready", "1").await;
    for round in 0..rounds {
        assert_eq!(cluster.get(0, &key(round), false).await.unwrap(), "1");
    }
}

#[tokio::test]
async fn segments_and_tables_stay_level_across_restarts() {
    const ROUNDS: usize = 30;
    let mut cluster = started().await;
    for round in 0..ROUNDS {
        cluster.put(0, &key(round), "1").await;
        let segments = files(&cluster, "log", ".seg");
        assert!(segments <= 10, "{segments} segments in round {round}");
        eventually("the tables to be merged", async || {
            (files(&cluster, "state-000001", ".sst") < 36).then_some(())
        })
        .await;
        cluster.stop(0);
        cluster.start(0);
    }
    has_keys(&cluster, ROUNDS).await;
}

#[tokio::test]
async fn surplus_segments_are_purged() {
    const ROUNDS: usize = 24;
    let mut cluster = started().await;
    for round in 0..ROUNDS {
        cluster.put(0, &key(round), "1").await;
        cluster.stop(0);
        // Without a seal, each start begins a new segment, as it did in older releases.
        std::fs::remove_file(cluster.data_dir(0).join("member/seal")).unwrap();
        cluster.start(0);
    }
    cluster.put(0, "ready", "1").await;
    eventually("a purge", async || {
        (files(&cluster, "log", ".seg") <= 18).then_some(())
    })
    .await;
    cluster.stop(0);
    cluster.start(0);
    has_keys(&cluster, ROUNDS).await;
}
