//! `--force-new-cluster`: after the quorum is lost, one survivor continues alone with all its data.

use crate::harness::pods::Pods;
use crate::harness::{Cluster, eventually};
use quorate::config::Config;
use quorate::proto::etcdserverpb::{
    LeaseGrantRequest, LeaseLeasesRequest, MemberAddRequest, MemberListRequest,
};
use std::sync::atomic::Ordering;

async fn members(cluster: &Cluster, number: usize) -> Vec<u64> {
    let mut client = cluster.cluster_api(number);
    let listed = eventually("a member list", async || {
        let request = MemberListRequest { linearizable: true };
        Some(client.member_list(request).await.ok()?.into_inner())
    })
    .await;
    listed.members.iter().map(|member| member.id).collect()
}

fn forced(cluster: &Cluster, number: usize) -> Config {
    Config {
        force_new_cluster: true,
        ..cluster.config(number)
    }
}

/// Deletes member 0's log and seal. Without the seal, the member can't know that its state has every entry.
fn lose_log(cluster: &Cluster) {
    let member = cluster.data_dir(0).join("member");
    std::fs::remove_dir_all(member.join("log")).unwrap();
    std::fs::remove_file(member.join("seal")).unwrap();
}

async fn stop_once_it_waits(cluster: &mut Cluster) {
    eventually("the member to wait for a repair", async || {
        let report = cluster.inspect(0).await?.repairs?;
        (!report.obstacle.is_empty()).then_some(())
    })
    .await;
    cluster.stop(0);
}

async fn end_of(cluster: &mut Cluster, number: usize) -> anyhow::Result<()> {
    let member = cluster.take(number);
    tokio::task::spawn_blocking(|| member.end()).await.unwrap()
}

#[tokio::test]
async fn forced_survivor_forms_a_cluster_that_the_old_members_cannot_rejoin() {
    let mut cluster = Cluster::new(4);
    (cluster.initial_members, cluster.strict) = (3, false);
    (0..3).for_each(|number| cluster.start(number));
    for number in 0..50 {
        cluster.put(0, &format!("key-{number}"), "before").await;
    }
    let lease = LeaseGrantRequest { id: 7, ttl: 600 };
    cluster.lease(0).lease_grant(lease).await.unwrap();
    cluster.converged().await;
    let leader = cluster.leader().await;
    let (survivor, others) = ((leader + 1) % 3, [leader, (leader + 2) % 3]);
    let id = cluster.member_id(survivor).await;
    (0..3).for_each(|number| cluster.stop(number));

    let config = forced(&cluster, survivor);
    cluster.start_with(survivor, config.clone());
    cluster.put(survivor, "after", "1").await;
    assert_eq!(members(&cluster, survivor).await, [id]);
    for number in 0..50 {
        let key = format!("key-{number}");
        let found = cluster.get(survivor, &key, false).await;
        assert_eq!(found.as_deref(), Some("before"), "{key}");
    }
    let mut lease = cluster.lease(survivor);
    let listed = lease.lease_leases(LeaseLeasesRequest {}).await.unwrap();
    assert_eq!(listed.into_inner().leases[0].id, 7);

    // The other two members must not be able to run, because they would form a majority of the old cluster.
    others.iter().for_each(|number| cluster.start(*number));
    for number in others {
        end_of(&mut cluster, number).await.unwrap();
        cluster.start(number);
        let reason = end_of(&mut cluster, number).await.unwrap_err().to_string();
        assert!(reason.contains("permanently removed"), "{reason}");
    }

    // If the flag is still set after a member has been added, a restart must not remove that member.
    let peer_ur_ls = vec![cluster.peer_url(3)];
    eventually("a new member", async || {
        let request = MemberAddRequest {
            peer_ur_ls: peer_ur_ls.clone(),
            is_learner: false,
        };
        let mut client = cluster.cluster_api(survivor);
        client.member_add(request).await.ok()
    })
    .await;
    cluster.start_joining(3, &[survivor]);
    cluster.converged().await;
    let two = members(&cluster, survivor).await;
    assert_eq!(two.len(), 2);
    cluster.stop(survivor);
    cluster.start_with(survivor, config.clone());
    cluster.put(survivor, "again", "2").await;
    assert_eq!(members(&cluster, survivor).await, two);

    // After one start without `--force-new-cluster`, the flag takes effect again.
    cluster.stop(survivor);
    cluster.start(survivor);
    cluster.put(survivor, "between", "3").await;
    cluster.stop(survivor);
    cluster.stop(3);
    cluster.start_with(survivor, config);
    cluster.put(survivor, "alone again", "4").await;
    assert_eq!(members(&cluster, survivor).await, [id]);
    let found = cluster.get(survivor, "between", false).await;
    assert_eq!(found.as_deref(), Some("3"));
}

#[tokio::test]
async fn force_flag_has_no_effect_on_an_empty_data_directory() {
    let mut cluster = Cluster::new(1);
    let config = forced(&cluster, 0);
    cluster.start_with(0, config);
    cluster.put(0, "a", "1").await;
    assert_eq!(members(&cluster, 0).await.len(), 1);
}

/// After `--force-new-cluster`, no other member depends on this member's votes. So it can safely continue from its
/// state even if its log is lost.
#[tokio::test]
async fn forced_member_can_start_without_its_log() {
    let mut cluster = Cluster::started(3);
    cluster.put(0, "a", "1").await;
    cluster.converged().await;
    (0..3).for_each(|number| cluster.stop(number));
    lose_log(&cluster);
    cluster.start(0);
    stop_once_it_waits(&mut cluster).await;
    let config = forced(&cluster, 0);
    cluster.start_with(0, config);
    cluster.put(0, "b", "2").await;
    cluster.stop(0);
    cluster.start(0);
    for (key, value) in [("a", "1"), ("b", "2")] {
        let found = eventually("the value", async || cluster.get(0, key, false).await).await;
        assert_eq!(found, value);
    }
    assert_eq!(members(&cluster, 0).await.len(), 1);
}

/// Starts a member with `--force-new-cluster`. Returns the number of voters in its membership once Raft is running,
/// which doesn't require a quorum.
async fn voters_after_forcing(cluster: &mut Cluster, number: usize) -> usize {
    cluster.start_with(number, forced(cluster, number));
    eventually("Raft to start", async || {
        let voters = cluster.inspect(number).await?.voters.len();
        (voters > 0).then_some(voters)
    })
    .await
}

#[tokio::test]
async fn force_flag_set_at_bootstrap_is_ignored_on_restart() {
    let mut cluster = Cluster::new(3);
    (0..3).for_each(|number| cluster.start_with(number, forced(&cluster, number)));
    cluster.put(0, "a", "1").await;
    cluster.converged().await;
    (0..3).for_each(|number| cluster.stop(number));
    assert_eq!(voters_after_forcing(&mut cluster, 0).await, 3);
}

#[tokio::test]
async fn force_flag_set_at_join_is_ignored_until_a_start_without_it() {
    let mut cluster = Cluster::with_initial_members(1, 2);
    cluster.put(0, "a", "1").await;
    eventually("a new member", async || {
        let request = MemberAddRequest {
            peer_ur_ls: vec![cluster.peer_url(1)],
            is_learner: false,
        };
        cluster.cluster_api(0).member_add(request).await.ok()
    })
    .await;
    let config = Config {
        force_new_cluster: true,
        ..cluster.joining(1, &[0])
    };
    cluster.start_with(1, config);
    eventually("a second voter", async || {
        (cluster.inspect(1).await?.voters.len() == 2).then_some(())
    })
    .await;
    (0..2).for_each(|number| cluster.stop(number));
    assert_eq!(voters_after_forcing(&mut cluster, 1).await, 2);

    // Older releases didn't record the flag at a join.
    cluster.stop(1);
    let path = cluster.data_dir(1).join("member/identity.json");
    let identity = std::fs::read(&path).unwrap();
    let mut identity: serde_json::Value = serde_json::from_slice(&identity).unwrap();
    identity.as_object_mut().unwrap().remove("forced").unwrap();
    std::fs::write(&path, identity.to_string()).unwrap();
    assert_eq!(voters_after_forcing(&mut cluster, 1).await, 2);

    cluster.stop(1);
    cluster.start(1);
    cluster.last_log(1).await;
    cluster.stop(1);
    assert_eq!(voters_after_forcing(&mut cluster, 1).await, 1);
    cluster.put(1, "b", "2").await;
}

#[tokio::test]
async fn force_flag_ignored_because_of_a_running_majority_stays_ignored() {
    let mut cluster = Cluster::started(3);
    cluster.put(0, "a", "1").await;
    cluster.converged().await;
    cluster.stop(0);
    assert_eq!(voters_after_forcing(&mut cluster, 0).await, 3);
    cluster.put(0, "b", "2").await;
    (0..3).for_each(|number| cluster.stop(number));
    assert_eq!(voters_after_forcing(&mut cluster, 0).await, 3);
}

#[tokio::test]
async fn members_that_restart_together_with_the_force_flag_stay_one_cluster() {
    let mut cluster = Cluster::started(3);
    cluster.put(0, "a", "1").await;
    cluster.converged().await;
    (0..3).for_each(|number| cluster.stop(number));
    (0..3).for_each(|number| cluster.start_with(number, forced(&cluster, number)));
    for number in 0..3 {
        assert_eq!(members(&cluster, number).await.len(), 3);
    }
}

/// Added members know each other only from the log, so after a restart they reject each other's calls until Raft runs.
/// That must not make either of them force a cluster of its own.
#[tokio::test]
async fn added_members_that_restart_together_with_the_force_flag_stay_one_cluster() {
    let mut cluster = Cluster::new(3);
    (cluster.initial_members, cluster.strict) = (1, false);
    cluster.start(0);
    for number in 1..3 {
        eventually("a new member", async || {
            let request = MemberAddRequest {
                peer_ur_ls: vec![cluster.peer_url(number)],
                is_learner: false,
            };
            cluster.cluster_api(0).member_add(request).await.ok()
        })
        .await;
        cluster.start_joining(number, &Vec::from_iter(0..number));
        eventually("a new voter", async || {
            (cluster.inspect(number).await?.voters.len() > number).then_some(())
        })
        .await;
    }
    cluster.converged().await;
    (0..3).for_each(|number| cluster.stop(number));
    (1..3).for_each(|number| cluster.start_with(number, forced(&cluster, number)));
    for number in 1..3 {
        assert_eq!(members(&cluster, number).await.len(), 3);
    }
}

#[tokio::test]
async fn member_dropped_by_a_forced_cluster_does_not_force_a_second_one() {
    let mut cluster = Cluster::started(3);
    cluster.put(0, "a", "1").await;
    cluster.converged().await;
    (0..3).for_each(|number| cluster.stop(number));
    assert_eq!(voters_after_forcing(&mut cluster, 0).await, 1);
    cluster.put(0, "b", "2").await;
    cluster.start_with(1, forced(&cluster, 1));
    end_of(&mut cluster, 1).await.unwrap();
    cluster.start_with(1, forced(&cluster, 1));
    let reason = end_of(&mut cluster, 1).await.unwrap_err().to_string();
    assert!(reason.contains("permanently removed"), "{reason}");
}

#[tokio::test]
async fn ignored_force_flag_does_not_let_a_member_vote_without_its_log() {
    let mut cluster = Cluster::new(3);
    (0..3).for_each(|number| cluster.start_with(number, forced(&cluster, number)));
    cluster.put(0, "a", "1").await;
    cluster.converged().await;
    (0..3).for_each(|number| cluster.stop(number));
    lose_log(&cluster);
    // Start with `--force-new-cluster`, and then without it. The member waits both times, but the start without the
    // flag lets the flag take effect on the next start.
    for config in [forced(&cluster, 0), cluster.config(0)] {
        cluster.start_with(0, config);
        stop_once_it_waits(&mut cluster).await;
    }
    assert_eq!(voters_after_forcing(&mut cluster, 0).await, 1);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow"]
async fn pod_forces_a_new_cluster_only_after_scaling_down() {
    let mut pods = Pods::wanted(3).await;
    (0..3).for_each(|pod| pods.start(pod));
    let initial_ids = pods.become_voters(3).await;
    pods.stop(&[0, 1, 2]).await;

    pods.force_new_cluster = true;
    pods.start(0);
    eventually("the pod to wait for the others", async || {
        let said = pods.readiness(0).await?;
        said.contains("waiting for my-etcd-1, my-etcd-2")
            .then_some(())
    })
    .await;
    pods.set.replicas.store(1, Ordering::SeqCst);
    assert_eq!(pods.become_voters(1).await, initial_ids[..1]);

    pods.scale(2).await;
    let two = pods.become_voters(2).await;
    assert_eq!(two[0], initial_ids[0]);
    assert_ne!(two[1], initial_ids[1]);
    pods.stop(&[0, 1]).await;
    pods.scale(2).await;
    assert_eq!(pods.become_voters(2).await, two);
}
