//! Tests in which an operator's action, such as rolling back a disk, creates a second history. Members must never mix
//! the two.

use super::backup::{restored, save};
use crate::harness::auth::get as range;
use crate::harness::http::get;
use crate::harness::{Cluster, copy_dir, eventually};
use quorate::config::Config;
use quorate::env::Env;
use quorate::proto::etcdserverpb::{MemberAddRequest, MemberUpdateRequest, RangeRequest};
use quorate::proto::quorate::DiagnoseRequest;
use quorate_directory::rescue::{Rescue, rescue};
use std::fs;

/// Returns `/readyz` once it has these words.
async fn says(cluster: &Cluster, number: usize, words: &str) -> String {
    eventually(words, async || {
        let page = get(cluster, number, "/readyz").await.body;
        page.contains(words).then_some(page)
    })
    .await
}

async fn three() -> Cluster {
    let cluster = Cluster::with_initial_members(3, 6);
    cluster.gets_all_features(0).await;
    cluster.put(0, "shared", "1").await;
    cluster.converged().await;
    cluster
}

fn stop_all(cluster: &mut Cluster) {
    cluster
        .running()
        .into_iter()
        .for_each(|it| cluster.stop(it));
}

fn rescued(cluster: &Cluster, numbers: &[usize]) -> anyhow::Result<Rescue> {
    let (dir, dirs) = (
        tempfile::tempdir().unwrap(),
        numbers.iter().map(|it| cluster.data_dir(*it)),
    );
    rescue(
        &Vec::from_iter(dirs),
        &dir.path().join("rescued"),
        Default::default(),
        &Env::real(),
    )
}

fn replace_disk(cluster: &Cluster, number: usize, with: usize) {
    fs::remove_dir_all(cluster.data_dir(number)).unwrap();
    copy_dir(&cluster.data_dir(with), &cluster.data_dir(number));
}

/// Returns a cluster in which the stopped member 0 has the only copy of the key "lost". Members 1 and 2 have continued
/// without that key, because member 1's disk was rolled back.
async fn after_a_rollback() -> Cluster {
    let mut cluster = three().await;
    stop_all(&mut cluster);
    copy_dir(&cluster.data_dir(1), &cluster.data_dir(3));
    (0..2).for_each(|it| cluster.start(it));
    cluster.put(0, "lost", "1").await;
    stop_all(&mut cluster);
    replace_disk(&cluster, 1, 3);
    (1..3).for_each(|it| cluster.start(it));
    cluster.put(1, "new", "1").await;
    cluster
}

#[tokio::test]
async fn only_copy_of_committed_entries_survives_a_rollback_and_can_be_chosen() {
    for is_purged in [false, true] {
        let mut cluster = after_a_rollback().await;
        if is_purged {
            stop_all(&mut cluster);
            for number in 1..3 {
                cluster.start_with(
                    number,
                    Config {
                        snapshot_count: 20,
                        ..cluster.config(number)
                    },
                );
            }
            cluster
                .put_until_purged_past(cluster.leader().await, 50)
                .await;
        }
        cluster.start(0);
        let page = says(&cluster, 0, "quorate member remove").await;
        assert!(
            page.contains("(on n0) has its own writes up to revision 3"),
            "{page}"
        );
        assert!(page.contains("start n0 with --force-new-cluster"), "{page}");
        let stale = RangeRequest {
            serializable: true,
            ..range("lost")
        };
        cluster.kv(0).range(stale).await.unwrap_err();
        cluster.put(2, "majority", "1").await;
        eventually("the finding", async || {
            let report = cluster
                .client(1)
                .diagnose(DiagnoseRequest {})
                .await
                .ok()?
                .json;
            let wanted = ["histories-differ", "(on n1 and n2)", "--force-new-cluster"];
            (wanted.iter().all(|it| report.contains(it)) && !report.contains("broken-link"))
                .then_some(())
        })
        .await;

        stop_all(&mut cluster);
        let refusal = rescued(&cluster, &[0, 1, 2]).err().unwrap().to_string();
        assert!(refusal.contains("two histories"), "{refusal}");
        assert_eq!(rescued(&cluster, &[1, 2]).unwrap().missing, None);
        cluster.start_with(
            0,
            Config {
                force_new_cluster: true,
                ..cluster.config(0)
            },
        );
        cluster.put(0, "chosen", "1").await;
        assert!(cluster.get(0, "lost", true).await.is_some());
    }
}

#[tokio::test]
async fn damaged_member_takes_no_copy_from_another_history() {
    // The seal records how far the lost log reached. With it, member 0 can usually repair itself from its state.
    // Without it, member 0 has to wait for a peer.
    for has_seal in [true, false] {
        let mut cluster = after_a_rollback().await;
        fs::remove_dir_all(cluster.data_dir(0).join("member/log")).unwrap();
        if !has_seal {
            fs::remove_file(cluster.data_dir(0).join("member/seal")).unwrap();
        }
        cluster.start(0);
        says(&cluster, 0, "(on n0) has its own writes up to revision 3").await;
        stop_all(&mut cluster);
        let forced = Config {
            force_new_cluster: true,
            ..cluster.config(0)
        };
        cluster.start_with(0, forced);
        cluster.put(0, "chosen", "1").await;
        assert!(cluster.get(0, "lost", true).await.is_some());
        assert_eq!(cluster.get(0, "new", true).await, None);
    }
}

/// The clone of member `owner` runs on the machine `owner + 3`.
fn clone_config(cluster: &Cluster, owner: usize, token: Option<&str>) -> Config {
    let own = cluster.config(owner + 3);
    Config {
        name: format!("n{owner}"),
        initial_cluster: Vec::from_iter(
            (0..3).map(|it| (format!("n{it}"), vec![cluster.peer_url(it + 3)])),
        ),
        initial_cluster_token: token.map_or(own.initial_cluster_token.clone(), str::to_owned),
        ..own
    }
}

#[tokio::test]
async fn clone_that_has_served_elsewhere_cannot_replace_its_original() {
    let mut cluster = three().await;
    stop_all(&mut cluster);
    for owner in 0..3 {
        copy_dir(&cluster.data_dir(owner), &cluster.data_dir(owner + 3));
        cluster.start_with(owner + 3, clone_config(&cluster, owner, None));
    }
    cluster.put(3, "staging", "1").await;
    stop_all(&mut cluster);
    (1..3).for_each(|it| cluster.start(it));
    cluster.put(1, "production", "1").await;
    cluster.start_with(3, clone_config(&cluster, 0, None));
    says(&cluster, 3, "two histories").await;
    cluster.start(0);
    cluster.put(0, "original", "1").await;
    assert_eq!(cluster.get(0, "staging", false).await, None);
    assert_eq!(cluster.get(1, "staging", false).await, None);
}

#[tokio::test]
async fn forced_clone_can_grow_while_its_original_runs() {
    let mut cluster = three().await;
    let id = cluster.member_id(0).await;
    // Make the log large, so that the new member spends a while replaying it with the old addresses.
    for number in 0..8 {
        let value = "x".repeat(500_000);
        cluster.put(0, &format!("large-{number}"), &value).await;
    }
    stop_all(&mut cluster);
    copy_dir(&cluster.data_dir(0), &cluster.data_dir(3));
    let forced = Config {
        force_new_cluster: true,
        ..clone_config(&cluster, 0, Some("staging"))
    };
    cluster.start_with(3, forced);
    cluster.put(3, "staging", "1").await;
    (0..3).for_each(|it| cluster.start(it));
    cluster.put(0, "production", "1").await;

    let mut members = cluster.cluster_api(3);
    let peer_ur_ls = vec![cluster.peer_url(3)];
    let update = MemberUpdateRequest { id, peer_ur_ls };
    members.member_update(update).await.unwrap();
    let add = MemberAddRequest {
        peer_ur_ls: vec![cluster.peer_url(4)],
        is_learner: false,
    };
    members.member_add(add).await.unwrap();
    let mut joining = cluster.joining(4, &[3]);
    joining.initial_cluster[0].0 = "n0".to_owned();
    cluster.start_with(4, joining);
    cluster.put(4, "grown", "1").await;
    assert_eq!(cluster.get(4, "production", false).await, None);
    assert_eq!(cluster.get(0, "grown", false).await, None);
}

#[tokio::test]
async fn new_token_at_a_new_address_waits_for_member_update() {
    let mut cluster = three().await;
    let id = cluster.member_id(0).await;
    cluster.stop(0);
    cluster.start_with(
        0,
        Config {
            initial_cluster_token: "second".to_owned(),
            ..cluster.config(0)
        },
    );
    cluster.put(0, "new token", "1").await;
    cluster.stop(0);
    fs::rename(cluster.data_dir(0), cluster.data_dir(3)).unwrap();
    cluster.start_with(3, clone_config(&cluster, 0, Some("third")));
    says(&cluster, 3, "looks like a clone").await;
    eventually("the update", async || {
        let request = MemberUpdateRequest {
            id,
            peer_ur_ls: vec![cluster.peer_url(3)],
        };
        cluster.cluster_api(1).member_update(request).await.ok()
    })
    .await;
    cluster.put(3, "moved", "1").await;
}

#[tokio::test]
async fn forcing_waits_while_a_running_member_has_more_writes() {
    let mut cluster = Cluster::started(5);
    cluster.gets_all_features(0).await;
    cluster.put(0, "shared", "1").await;
    cluster.converged().await;
    cluster.stop(0);
    cluster.put(1, "newer", "1").await;
    cluster.converged().await;
    (2..5).for_each(|it| cluster.stop(it));
    eventually("no leader", async || {
        (cluster.inspect(1).await?.leader == 0).then_some(())
    })
    .await;
    let forced = |cluster: &Cluster, keep_own_data| Config {
        force_new_cluster: true,
        keep_own_data,
        ..cluster.config(0)
    };
    cluster.start_with(0, forced(&cluster, Vec::new()));
    let page = says(&cluster, 0, "would lose writes").await;
    let code = page
        .split_once("--keep-own-data=")
        .unwrap()
        .1
        .lines()
        .next()
        .unwrap();
    cluster.stop(0);
    cluster.start_with(0, forced(&cluster, vec![code.to_owned()]));
    cluster.put(0, "alone", "1").await;
}

#[tokio::test]
async fn forced_member_ignores_a_running_leader_of_the_term_that_it_takes() {
    let mut cluster = Cluster::started(5);
    cluster.gets_all_features(0).await;
    cluster.converged().await;
    // Stop `forced` before the next election. `--force-new-cluster` later raises its term to the same term that the
    // winner of that election has.
    let first = cluster.leader().await;
    let forced = (first + 1) % 5;
    cluster.stop(forced);
    cluster.stop(first);
    let second = cluster.leader().await;
    for number in cluster.running() {
        if number != second {
            cluster.stop(number);
        }
    }
    eventually("no leader", async || {
        (cluster.inspect(second).await?.leader == 0).then_some(())
    })
    .await;
    cluster.start_with(
        forced,
        Config {
            force_new_cluster: true,
            ..cluster.config(forced)
        },
    );
    cluster.put(forced, "alone", "1").await;
    assert_eq!(cluster.inspect(forced).await.unwrap().voters.len(), 1);
}

#[tokio::test]
async fn rescue_rejects_a_disk_from_before_a_restore() {
    let (mut cluster, dir) = (three().await, tempfile::tempdir().unwrap());
    let backup = save(&cluster, 0, dir.path()).await;
    cluster.put(2, "old", "1").await;
    stop_all(&mut cluster);
    for number in 0..2 {
        fs::remove_dir_all(cluster.data_dir(number)).unwrap();
        restored(&cluster, number, &backup);
        cluster.start(number);
    }
    cluster.put(0, "new", "1").await;
    stop_all(&mut cluster);
    let refusal = rescued(&cluster, &[0, 1, 2]).err().unwrap().to_string();
    assert!(refusal.contains("two histories"), "{refusal}");
    assert_eq!(rescued(&cluster, &[0, 1]).unwrap().missing, None);
}

#[tokio::test]
async fn restore_that_is_copied_over_old_data_does_not_start() {
    // Data from an earlier release has no file that names its owner.
    for is_released in [false, true] {
        let (mut cluster, dir) = (
            Cluster::with_initial_members(1, 2),
            tempfile::tempdir().unwrap(),
        );
        cluster.put(0, "saved", "1").await;
        let backup = save(&cluster, 0, dir.path()).await;
        cluster.put(0, "later", "1").await;
        cluster.stop(0);
        let old = cluster.data_dir(1);
        fs::rename(cluster.data_dir(0), &old).unwrap();
        for file in fs::read_dir(old.join("member"))
            .unwrap()
            .map(Result::unwrap)
        {
            if is_released && file.file_name().to_string_lossy().starts_with("owner-") {
                fs::remove_file(file.path()).unwrap();
            }
        }
        restored(&cluster, 0, &backup);
        copy_dir(&cluster.data_dir(0), &old);
        replace_disk(&cluster, 0, 1);
        cluster.start(0);
        let error = cluster.take(0).end().unwrap_err().to_string();
        assert!(error.contains("two data directories were mixed"), "{error}");
        let doubt = rescued(&cluster, &[0]).unwrap().missing.unwrap();
        assert!(doubt.contains("were mixed"), "{doubt}");
    }
}

#[tokio::test]
async fn new_cluster_does_not_start_above_or_inside_a_data_directory() {
    let mut cluster = Cluster::started(1);
    cluster.put(0, "kept", "1").await;
    cluster.stop(0);
    let dir = cluster.data_dir(0);
    for data_dir in [dir.join("member"), dir.parent().unwrap().to_owned()] {
        cluster.start_with(
            0,
            Config {
                data_dir,
                ..cluster.config(0)
            },
        );
        let error = cluster.take(0).end().unwrap_err().to_string();
        assert!(
            error.contains(&format!("set --data-dir to {},", dir.display())),
            "{error}"
        );
    }
}
