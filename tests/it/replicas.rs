//! Replicas: members that serve every call without a vote, and take the vote of a failed voter.

use crate::harness::auth::{get, put};
use crate::harness::process::{Place, Server, serve};
use crate::harness::terminal::Terminal;
use crate::harness::watching::{Watching, single, words};
use crate::harness::{Cluster, TIMEOUT, eventually, http};
use quorate::config::Config;
use quorate::proto::etcdserverpb::{
    AlarmRequest, CompactionRequest, LeaseGrantRequest, LeaseKeepAliveRequest, LeaseRevokeRequest,
    LeaseTimeToLiveRequest, MemberListRequest, MoveLeaderRequest, StatusRequest, TxnRequest,
};
use quorate::proto::quorate::SwapRequest;
use quorate::proto::v3electionpb::CampaignRequest;
use quorate::proto::v3lockpb::LockRequest;
use std::time::Duration;

const SECOND: Duration = Duration::from_secs(1);
const NEVER: Duration = Duration::ZERO;

#[tokio::test]
async fn replica_serves_keys_watches_leases_locks_and_elections() {
    let cluster = Cluster::with_replicas(1, NEVER).await;
    let (mut kv, mut lease) = (cluster.kv(3), cluster.lease(3));
    let mut watching = Watching::open(&cluster, 3).await;
    watching.create(single("k")).await;
    assert!(watching.next().await.created);
    let revision = kv
        .put(put("k", "0"))
        .await
        .unwrap()
        .into_inner()
        .header
        .unwrap()
        .revision;
    assert_eq!(words(&watching.events(1).await), ["PUT k=0"]);
    for value in ["1", "2", "3"] {
        cluster.put(0, "k", value).await;
        assert_eq!(cluster.get(3, "k", false).await.as_deref(), Some(value));
    }
    assert!(
        kv.txn(TxnRequest::default())
            .await
            .unwrap()
            .into_inner()
            .succeeded
    );
    kv.compact(CompactionRequest {
        revision,
        physical: true,
    })
    .await
    .unwrap();

    lease
        .lease_grant(LeaseGrantRequest { id: 7, ttl: 600 })
        .await
        .unwrap();
    let renewal = futures_util::stream::iter([LeaseKeepAliveRequest { id: 7 }]);
    let mut renewed = lease.lease_keep_alive(renewal).await.unwrap().into_inner();
    assert_eq!(renewed.message().await.unwrap().unwrap().ttl, 600);
    cluster
        .lock(3)
        .lock(LockRequest {
            name: "l".into(),
            lease: 7,
        })
        .await
        .unwrap();
    let campaign = CampaignRequest {
        name: "e".into(),
        lease: 7,
        value: "v".into(),
    };
    cluster.election(3).campaign(campaign).await.unwrap();
    let held = lease.lease_time_to_live(LeaseTimeToLiveRequest { id: 7, keys: true });
    assert_eq!(held.await.unwrap().into_inner().keys.len(), 2);
    lease
        .lease_revoke(LeaseRevokeRequest { id: 7 })
        .await
        .unwrap();
}

#[tokio::test]
async fn replica_shows_as_a_learner_and_cannot_lead() {
    let cluster = Cluster::with_replicas(1, NEVER).await;
    let (id, mut maintenance) = (cluster.member_id(3).await, cluster.maintenance(3));
    maintenance.alarm(AlarmRequest::default()).await.unwrap();
    assert!(
        maintenance
            .status(StatusRequest {})
            .await
            .unwrap()
            .into_inner()
            .is_learner
    );
    let listed = cluster
        .cluster_api(3)
        .member_list(MemberListRequest { linearizable: true })
        .await;
    let learners = listed
        .unwrap()
        .into_inner()
        .members
        .into_iter()
        .filter(|it| it.is_learner);
    assert_eq!(Vec::from_iter(learners.map(|it| it.id)), [id]);
    assert_eq!(cluster.roles(3).await.replicas, [id]);
    let mut leader = cluster.maintenance(cluster.leader().await);
    let refused = leader
        .move_leader(MoveLeaderRequest { target_id: id })
        .await;
    assert_eq!(
        refused.unwrap_err().message(),
        "etcdserver: bad leader transferee"
    );
}

/// Kills a voter, and waits until member 2 knows of the whole swap.
async fn kill_and_replace(cluster: &mut Cluster, victim: usize) {
    let id = cluster.member_id(victim).await;
    cluster.kill(victim);
    eventually("a finished swap", async || {
        let seen = cluster.glance(2).await?;
        (seen.voters.len() == 3 && seen.replicas.contains(&id)).then_some(())
    })
    .await;
}

#[tokio::test]
async fn two_demoted_members_that_reach_only_each_other_are_no_majority() {
    let mut cluster = Cluster::with_replicas(2, SECOND).await;
    kill_and_replace(&mut cluster, 0).await;
    cluster.put(1, "first", "2").await;
    kill_and_replace(&mut cluster, 1).await;
    (2..5).for_each(|number| cluster.stop(number));
    cluster.cuts.heal();
    (0..2).for_each(|number| cluster.start(number));
    for number in 0..2 {
        // A restarted member serves serializable reads once it has given up on finding a leader.
        eventually("a stale read", async || {
            cluster.get(number, "first", true).await
        })
        .await;
        assert_eq!(cluster.get(number, "first", false).await, None);
    }

    // In the first member's log, the two are a majority. That must not make it ignore the flag.
    cluster.stop(0);
    let config = Config {
        force_new_cluster: true,
        ..cluster.config(0)
    };
    cluster.start_with(0, config);
    eventually("an objection", async || {
        let page = http::get(&cluster, 0, "/readyz").await.body;
        page.contains("would lose writes").then_some(())
    })
    .await;
}

#[tokio::test]
async fn three_voters_and_two_replicas_survive_three_deaths() {
    let mut cluster = Cluster::with_replicas(2, SECOND).await;
    let first = cluster.member_id(0).await;
    cluster
        .lease(3)
        .lease_grant(LeaseGrantRequest { id: 7, ttl: 600 })
        .await
        .unwrap();
    for victim in 0..3 {
        cluster.put(4, &format!("before-{victim}"), "x").await;
        match victim {
            2 => cluster.kill(victim),
            _ => kill_and_replace(&mut cluster, victim).await,
        }
    }
    cluster.put(3, "after", "x").await;
    for key in ["before-0", "before-1", "before-2"] {
        eventually(key, async || cluster.get(4, key, false).await).await;
    }
    let roles = cluster.roles(3).await;
    assert_eq!(roles.list.unwrap().members.len(), 5, "no member is removed");
    assert!(
        roles
            .swaps
            .iter()
            .any(|it| it.old == first && it.is_automatic)
    );
    let lease = LeaseTimeToLiveRequest { id: 7, keys: false };
    assert!(
        cluster
            .lease(3)
            .lease_time_to_live(lease)
            .await
            .unwrap()
            .into_inner()
            .ttl
            > 0
    );

    // The first member still believes that it votes. It becomes the spare for the third.
    cluster.cuts.heal();
    cluster.start(0);
    cluster.voters_become(&[0, 3, 4]).await;
    cluster.converged().await;
}

#[tokio::test]
async fn voter_whose_disk_hangs_loses_its_vote_and_serves_again_as_a_replica() {
    let cluster = Cluster::with_replicas(1, SECOND).await;
    let leader = cluster.leader().await;
    let (hung, other) = ((leader + 1) % 3, (leader + 2) % 3);
    cluster.gates[hung].hang();
    cluster.put(leader, "k", "1").await;
    cluster.voters_become(&[leader, other, 3]).await;
    cluster.gates[hung].release();
    cluster.put(hung, "k", "2").await;
}

#[tokio::test]
async fn voter_whose_repair_is_stuck_loses_its_vote_although_it_stopped_cleanly() {
    // A member that is merely away would keep its vote for longer than this test waits.
    let mut cluster = Cluster::with_replicas(1, TIMEOUT / 8).await;
    cluster.put(2, "k", "before").await;
    cluster.stop(2);
    // Only the other members can tell it where its log ended.
    let member = cluster.data_dir(2).join("member");
    std::fs::remove_dir_all(member.join("log")).unwrap();
    std::fs::remove_file(member.join("seal")).unwrap();
    cluster.cuts.hold_responses(2, 0);
    cluster.cuts.hold_responses(2, 1);
    cluster.cuts.hold_responses(2, 3);
    cluster.start(2);
    eventually("some progress", async || {
        (cluster.glance(2).await?.repairs?.progress > 0).then_some(())
    })
    .await;
    cluster.voters_become(&[0, 1, 3]).await;
    cluster.cuts.heal();
    cluster.put(2, "k", "v").await;
}

#[tokio::test]
async fn member_that_stops_cleanly_keeps_its_vote_through_a_slow_restart() {
    let mut cluster = Cluster::with_replicas(1, 3 * SECOND).await;
    let leader = cluster.leader().await;
    for number in [(leader + 1) % 3, leader] {
        cluster.stop(number);
        // The lease outlasts `--replace-after`, and runs on the leader's clock too.
        let grant = async || {
            cluster
                .lease(3)
                .lease_grant(LeaseGrantRequest { id: 0, ttl: 5 })
                .await
                .ok()
        };
        let id = eventually("a lease", grant).await.into_inner().id;
        eventually("the lease to expire", async || {
            let left = cluster
                .lease(3)
                .lease_time_to_live(LeaseTimeToLiveRequest { id, keys: false })
                .await;
            (left.ok()?.into_inner().ttl < 0).then_some(())
        })
        .await;
        cluster.start(number);
        cluster.put(number, "k", "back").await;
    }
    assert_eq!(cluster.roles(3).await.swaps, []);
}

#[tokio::test]
async fn leader_and_replicas_are_no_quorum() {
    let cluster = Cluster::with_replicas(2, NEVER).await;
    let leader = cluster.leader().await;
    let mut watching = Watching::open_with_leader(&cluster, 3).await;
    watching.create(single("k")).await;
    assert!(watching.next().await.created);
    for majority in [(leader + 1) % 3, (leader + 2) % 3] {
        for minority in [leader, 3, 4] {
            cluster.cuts.cut_link(majority, minority);
        }
    }
    assert!(cluster.kv(3).range(get("first")).await.is_err());
    cluster
        .put(cluster.leader_instead_of(leader).await, "first", "2")
        .await;
    assert!(cluster.kv(4).range(get("first")).await.is_err());
    assert_eq!(watching.end().await.message(), "etcdserver: no leader");
    cluster.cuts.heal();
    let read = eventually("a read", async || cluster.get(3, "first", false).await);
    assert_eq!(read.await, "2");
}

#[tokio::test]
async fn swap_is_refused_if_the_remaining_voters_would_have_no_quorum() {
    let mut cluster = Cluster::with_replicas(1, NEVER).await;
    let leader = cluster.leader().await;
    let (old, new) = (
        cluster.member_id((leader + 1) % 3).await,
        cluster.member_id(3).await,
    );
    cluster.kill((leader + 2) % 3);
    let refused = eventually("the roll call", async || {
        let swapped = cluster.members_api(3).swap(SwapRequest { old, new }).await;
        Some(swapped.unwrap_err()).filter(|it| !it.message().contains("has caught up"))
    });
    assert_eq!(refused.await.message(), "etcdserver: unhealthy cluster");
    cluster.put(3, "k", "v").await;
}

#[tokio::test]
async fn replicas_that_join_together_each_get_a_snapshot() {
    let mut cluster = Cluster::new(4);
    (cluster.initial_members, cluster.snapshot_count) = (1, 50);
    cluster.start(0);
    cluster.put_until_purged_past(0, 1).await;
    for number in 1..4 {
        cluster.add_replica(number).await;
    }
    for number in 1..4 {
        cluster.start_joining(number, &Vec::from_iter((0..4).filter(|it| *it != number)));
    }
    for number in 1..4 {
        cluster.wait_for_snapshot(number).await;
        cluster.put(number, "k", "v").await;
    }
    // A dead replica holds back no purge.
    let last = cluster.last_log(3).await;
    cluster.kill(3);
    cluster.put_until_purged_past(0, last).await;
}

#[tokio::test]
async fn newcomer_starts_from_a_snapshot_although_the_log_has_all_the_data() {
    let mut cluster = Cluster::new(2);
    cluster.initial_members = 1;
    cluster.start(0);
    for number in 0..8 {
        cluster
            .put(0, &format!("key-{number}"), &"x".repeat(1 << 20))
            .await;
    }
    cluster.add_replica(1).await;
    cluster.start_joining(1, &[0]);
    cluster.put(1, "k", "v").await;
    cluster.wait_for_snapshot(1).await;
    cluster.converged().await;
}

#[tokio::test]
async fn last_replica_continues_alone_with_force_new_cluster() {
    let mut cluster = Cluster::with_replicas(1, NEVER).await;
    cluster.converged().await;
    (0..4).for_each(|number| cluster.stop(number));
    let config = Config {
        force_new_cluster: true,
        ..cluster.joining(3, &[0, 1, 2])
    };
    cluster.start_with(3, config);
    cluster.put(3, "after", "1").await;
    assert_eq!(cluster.get(3, "first", false).await.as_deref(), Some("1"));
    let roles = cluster.roles(3).await;
    assert_eq!(
        (roles.list.unwrap().members.len(), roles.replicas.len()),
        (1, 0)
    );
}

#[tokio::test]
async fn commands_add_a_replica_and_move_the_leaders_vote() {
    let (members, flags) = Server::three(serve);
    let (first, place) = (&members[0], Place::new());
    first.text(&["put", "k", "v"]);
    first.text(&[
        "member",
        "add",
        "n3",
        "--replica",
        "--peer-urls",
        &place.peer_url,
    ]);
    let cluster = format!("{},n3={}", flags[0][1], place.peer_url);
    let replica = Server::spawn(
        serve(),
        place,
        &["--name=n3", &cluster, "--initial-cluster-state=existing"],
    );
    replica.becomes_ready();
    let replicas = || {
        let screen = Terminal::screen(&replica, "$Q member list");
        let rows = screen.lines().filter(|it| it.contains("replica"));
        Vec::from_iter(rows.map(|it| it[..2].to_owned()))
    };
    let run = async |words: &[&str]| {
        // A replica must be ready, and the voters must have been connected for five seconds.
        let output = async || {
            Some(replica.client().args(words).output().unwrap()).filter(|it| it.status.success())
        };
        eventually(&words.join(" "), output).await;
    };
    assert_eq!(replicas(), ["n3"]);
    let refused = Terminal::screen(&replica, "$Q move-leader n3");
    assert!(refused.contains("only a voter can lead"), "{refused}");
    let leads = |it: &Server| it.text(&["status"]).split(", ").nth(4) == Some("true");
    let leader = format!("n{}", members.iter().position(leads).unwrap());
    run(&["member", "swap", &leader, "n3"]).await;
    assert_eq!(replicas(), [leader.as_str()]);
    run(&["member", "promote", &leader]).await;
    assert!(replicas().is_empty());
    run(&["member", "demote", "n3"]).await;
    assert_eq!(replicas(), ["n3"]);
    replica.text(&["put", "k", "w"]);
}
