//! A lost quorum: one survivor goes on alone, with all that it has.

use crate::common::{Cluster, eventually};
use quorate::config::Config;
use quorate::proto::etcdserverpb::{
    LeaseGrantRequest, LeaseLeasesRequest, MemberAddRequest, MemberListRequest,
};

async fn members(cluster: &Cluster, number: usize) -> Vec<u64> {
    let mut door = cluster.door(number);
    let listed = eventually("a member list", async || {
        let request = MemberListRequest { linearizable: true };
        Some(door.member_list(request).await.ok()?.into_inner())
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

async fn end_of(cluster: &mut Cluster, number: usize) -> anyhow::Result<()> {
    let member = cluster.take(number);
    tokio::task::spawn_blocking(|| member.end()).await.unwrap()
}

#[tokio::test]
async fn a_survivor_goes_on_alone_and_the_others_cannot_come_back() {
    let mut cluster = Cluster::new(4);
    (cluster.founders, cluster.strict) = (3, false);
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

    // With their old data the others would be a majority of the old cluster.
    others.iter().for_each(|number| cluster.start(*number));
    for number in others {
        end_of(&mut cluster, number).await.unwrap();
        cluster.start(number);
        let reason = end_of(&mut cluster, number).await.unwrap_err().to_string();
        assert!(reason.contains("permanently removed"), "{reason}");
    }

    // The flag still stands there when a member has been added: it is no second disaster.
    let peer_ur_ls = vec![cluster.peer_url(3)];
    eventually("a new member", async || {
        let request = MemberAddRequest {
            peer_ur_ls: peer_ur_ls.clone(),
            is_learner: false,
        };
        let mut door = cluster.door(survivor);
        door.member_add(request).await.ok()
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

    // After a start without it, it counts anew.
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
async fn without_data_there_is_nothing_to_force() {
    let mut cluster = Cluster::new(1);
    let config = forced(&cluster, 0);
    cluster.start_with(0, config);
    cluster.put(0, "a", "1").await;
    assert_eq!(members(&cluster, 0).await.len(), 1);
}

/// Nobody else counts its votes, so it may even have lost its log: the state is what is left of the data.
#[tokio::test]
async fn alone_a_member_goes_on_without_its_log() {
    let mut cluster = Cluster::started(3);
    cluster.put(0, "a", "1").await;
    cluster.converged().await;
    (0..3).for_each(|number| cluster.stop(number));
    let log = cluster.data_dir(0).join("member/log");
    std::fs::remove_dir_all(log).unwrap();
    cluster.start(0);
    let reason = end_of(&mut cluster, 0).await.unwrap_err().to_string();
    assert!(reason.contains("cannot safely vote again"), "{reason}");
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
