//! Membership changes while the cluster serves, tested through the client API on an in-memory network.

use crate::harness::{Cluster, eventually, http};
use quorate::proto::etcdserverpb::{
    Member, MemberAddRequest, MemberListRequest, MemberPromoteRequest, MemberRemoveRequest,
    MemberUpdateRequest, MoveLeaderRequest, PutRequest,
};
use quorate_raft::REMOVED;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;
use tonic::{Code, Status};

/// Writes `key-0`, `key-1` and so on through one member, and retries each put until it succeeds.
struct Writer {
    acknowledged: Arc<AtomicU64>,
    enough: Arc<AtomicBool>,
    task: tokio::task::JoinHandle<()>,
}

impl Writer {
    fn start(cluster: &Cluster, number: usize) -> Self {
        let acknowledged = Arc::new(AtomicU64::new(0));
        let enough = Arc::new(AtomicBool::new(false));
        let (count, stop) = (acknowledged.clone(), enough.clone());
        let mut kv = cluster.kv(number);
        let task = tokio::spawn(async move {
            let mut written = 0;
            while !stop.load(Ordering::Relaxed) {
                let request = PutRequest {
                    key: format!("key-{written}").into(),
                    value: "value".into(),
                    ..PutRequest::default()
                };
                while kv.put(request.clone()).await.is_err() {
                    tokio::time::sleep(Duration::from_millis(20)).await;
                }
                written += 1;
                count.store(written, Ordering::Relaxed);
            }
        });
        Self {
            acknowledged,
            enough,
            task,
        }
    }

    async fn makes_progress(&self) {
        let before = self.acknowledged.load(Ordering::Relaxed);
        eventually("more acknowledged writes", async || {
            (self.acknowledged.load(Ordering::Relaxed) > before + 20).then_some(())
        })
        .await;
    }

    async fn stop(self) -> u64 {
        self.enough.store(true, Ordering::Relaxed);
        self.task.await.unwrap();
        self.acknowledged.load(Ordering::Relaxed)
    }
}

async fn members(cluster: &Cluster, asked: usize) -> Vec<Member> {
    let request = MemberListRequest { linearizable: true };
    eventually("a list of members", async || {
        let list = cluster.cluster_api(asked).member_list(request).await;
        Some(list.ok()?.into_inner().members)
    })
    .await
}

/// Adds member `number` by sending the request to member `asked`.
async fn add(
    cluster: &Cluster,
    asked: usize,
    number: usize,
    is_learner: bool,
) -> Result<(Member, Vec<Member>), Status> {
    let request = MemberAddRequest {
        peer_ur_ls: vec![cluster.peer_url(number)],
        is_learner,
    };
    let added = cluster
        .cluster_api(asked)
        .member_add(request)
        .await?
        .into_inner();
    assert_eq!(added.header.unwrap().revision, 0);
    Ok((added.member.unwrap(), added.members))
}

/// Like `add`, but retries until the members have been connected long enough to count as healthy.
async fn add_when_healthy(cluster: &Cluster, asked: usize, number: usize) -> Member {
    eventually("the cluster to be healthy", async || {
        match add(cluster, asked, number, false).await {
            Ok((member, _)) => Some(member),
            Err(status) => {
                assert_eq!(status.message(), "etcdserver: unhealthy cluster");
                None
            }
        }
    })
    .await
}

async fn remove(cluster: &Cluster, asked: usize, id: u64) -> Result<Vec<Member>, Status> {
    let request = MemberRemoveRequest { id };
    let removed = cluster.cluster_api(asked).member_remove(request).await?;
    Ok(removed.into_inner().members)
}

/// Waits until every running member sees `voters` voters, and all members have published their client URLs.
async fn settled(cluster: &Cluster, voters: usize) {
    eventually("the membership to settle", async || {
        for number in cluster.running() {
            let seen = cluster.inspect(number).await?;
            let request = MemberListRequest {
                linearizable: false,
            };
            let list = cluster
                .cluster_api(number)
                .member_list(request)
                .await
                .ok()?;
            let named = list.into_inner().members;
            let all = named.iter().all(|member| !member.client_ur_ls.is_empty());
            if seen.voters.len() != voters || !all {
                return None;
            }
        }
        Some(())
    })
    .await;
}

fn refusal<T>(answer: Result<T, Status>) -> (Code, String) {
    let status = answer.err().unwrap();
    (status.code(), status.message().to_owned())
}

#[tokio::test]
async fn cluster_serves_writes_while_it_grows_to_three_and_removes_its_leader() {
    let mut cluster = Cluster::with_initial_members(1, 3);
    cluster.put(0, "first", "1").await;
    settled(&cluster, 1).await;
    let writer = Writer::start(&cluster, 0);
    writer.makes_progress().await;

    let (added, all) = add(&cluster, 0, 1, false).await.unwrap();
    assert_eq!((added.name.as_str(), added.is_learner), ("", false));
    assert_eq!(added.peer_ur_ls, [cluster.peer_url(1)]);
    assert_eq!(all, members(&cluster, 0).await);
    assert!(all.is_sorted_by_key(|member| member.id));
    // Writes don't wait for a member that has not started.
    writer.makes_progress().await;
    let not_enough = "etcdserver: re-configuration failed due to not enough started members";
    let refused = refusal(add(&cluster, 0, 2, false).await);
    assert_eq!(refused, (Code::Unknown, not_enough.to_owned()));

    cluster.start_joining(1, &[0]);
    settled(&cluster, 2).await;
    writer.makes_progress().await;
    add_when_healthy(&cluster, 1, 2).await;
    cluster.start_joining(2, &[0, 1]);
    settled(&cluster, 3).await;
    let acknowledged = writer.stop().await;

    let leader = cluster.leader().await;
    let leaver = cluster.inspect(leader).await.unwrap().member_id;
    let left = eventually("the leader to be removed", async || {
        match remove(&cluster, leader, leaver).await {
            Ok(left) => Some(left),
            Err(status) => {
                assert_eq!(status.message(), "etcdserver: unhealthy cluster");
                None
            }
        }
    })
    .await;
    assert_eq!(left.len(), 2);
    assert!(left.iter().all(|member| member.id != leaver));
    // The removed member stops by itself and refuses to start again.
    let ended = cluster.take(leader);
    tokio::task::spawn_blocking(|| ended.end())
        .await
        .unwrap()
        .unwrap();
    cluster.start_joining(leader, &[]);
    let again = cluster.take(leader);
    let reason = tokio::task::spawn_blocking(|| again.end()).await.unwrap();
    let reason = reason.unwrap_err().to_string();
    assert!(reason.starts_with(REMOVED), "{reason}");

    settled(&cluster, 2).await;
    let stays = cluster.running()[0];
    let gone = refusal(remove(&cluster, stays, leaver).await);
    assert_eq!(
        gone,
        (Code::NotFound, "etcdserver: member not found".to_owned())
    );
    let last = format!("key-{}", acknowledged - 1);
    assert_eq!(
        cluster.get(stays, &last, false).await.as_deref(),
        Some("value")
    );
    cluster.converged().await;
}

#[tokio::test]
async fn learner_refuses_clients_until_it_is_promoted() {
    let mut cluster = Cluster::with_initial_members(1, 3);
    cluster.put(0, "a", "1").await;
    let (learner, _) = add(&cluster, 0, 1, true).await.unwrap();
    assert!(learner.is_learner);
    let too_many = refusal(add(&cluster, 0, 2, true).await);
    let words = "etcdserver: too many learner members in cluster".to_owned();
    assert_eq!(too_many, (Code::FailedPrecondition, words));
    let promote = MemberPromoteRequest { id: learner.id };
    let early = refusal(cluster.cluster_api(0).member_promote(promote).await);
    let words = "etcdserver: can only promote a learner member which is in sync with leader";
    assert_eq!(early, (Code::FailedPrecondition, words.to_owned()));

    cluster.start_joining(1, &[0]);
    eventually("the learner to catch up", async || {
        cluster.get(1, "a", true).await
    })
    .await;
    let words = "etcdserver: rpc not supported for learner".to_owned();
    let list = MemberListRequest {
        linearizable: false,
    };
    let refused = refusal(cluster.cluster_api(1).member_list(list).await);
    assert_eq!(refused, (Code::FailedPrecondition, words));

    eventually("the promotion", async || {
        cluster.cluster_api(0).member_promote(promote).await.ok()
    })
    .await;
    settled(&cluster, 2).await;
    assert!(
        members(&cluster, 1)
            .await
            .iter()
            .all(|member| !member.is_learner)
    );
    let again = refusal(cluster.cluster_api(1).member_promote(promote).await);
    let words = "etcdserver: can only promote a learner member".to_owned();
    assert_eq!(again, (Code::FailedPrecondition, words));
}

#[tokio::test]
async fn learner_that_has_caught_up_is_not_promoted_unless_it_answers() {
    let mut cluster = Cluster::with_initial_members(1, 2);
    cluster.put(0, "a", "1").await;
    let (learner, _) = add(&cluster, 0, 1, true).await.unwrap();
    cluster.start_joining(1, &[0]);
    // A promotion requires 90% of the leader's log. With this many entries, the learner meets that rule even if it
    // misses the last few, so the rejection below can't come from it.
    for number in 0..50 {
        cluster.put(0, "a", &number.to_string()).await;
    }
    eventually("the learner to catch up", async || {
        cluster.get(1, "a", true).await.filter(|it| it == "49")
    })
    .await;
    cluster.stop(1);
    let promote = MemberPromoteRequest { id: learner.id };
    let (_, words) = refusal(cluster.cluster_api(0).member_promote(promote).await);
    assert!(words.ends_with("which is in sync with leader"), "{words}");
    cluster.put(0, "a", "last").await;
}

#[tokio::test]
async fn added_member_can_restart_only_with_its_data_directory() {
    let mut cluster = Cluster::with_initial_members(1, 2);
    cluster.put(0, "a", "1").await;
    add(&cluster, 0, 1, false).await.unwrap();
    cluster.start_joining(1, &[0]);
    settled(&cluster, 2).await;
    cluster.stop(1);
    cluster.start_joining(1, &[0]);
    cluster.put(1, "b", "2").await;
    // Both members are voters, so there is no quorum without the second one. Even so, it must not rejoin with an empty
    // data directory.
    cluster.stop(1);
    std::fs::rename(
        cluster.data_dir(1),
        cluster.data_dir(1).with_extension("away"),
    )
    .unwrap();
    cluster.start_joining(1, &[0]);
    let wiped = cluster.take(1);
    let reason = tokio::task::spawn_blocking(|| wiped.end()).await.unwrap();
    let reason = format!("{:#}", reason.unwrap_err());
    // Without a leader, the cluster can't give a more specific reason.
    assert!(
        reason.contains("cannot fetch cluster info from peer urls"),
        "{reason}"
    );
}

#[tokio::test]
async fn newcomer_waits_through_a_loss_of_quorum() {
    let mut cluster = Cluster::new(3);
    (cluster.initial_members, cluster.strict) = (2, false);
    (0..2).for_each(|number| cluster.start(number));
    settled(&cluster, 2).await;
    add(&cluster, 0, 2, false).await.unwrap();
    cluster.converged().await;
    cluster.stop(1);
    cluster.start_joining(2, &[0, 1]);
    eventually("the newcomer to say why it waits", async || {
        let ready = http::get(&cluster, 2, "/readyz").await;
        ready.body.contains("a leader to admit it").then_some(())
    })
    .await;
    cluster.start(1);
    settled(&cluster, 3).await;
}

#[tokio::test]
async fn wiped_member_gets_a_specific_error_if_the_cluster_has_a_quorum() {
    let mut cluster = Cluster::new(4);
    (cluster.initial_members, cluster.strict) = (3, false);
    (0..3).for_each(|number| cluster.start(number));
    cluster.put(0, "a", "1").await;
    settled(&cluster, 3).await;
    add(&cluster, 0, 3, false).await.unwrap();
    cluster.start_joining(3, &[0, 1, 2]);
    settled(&cluster, 4).await;
    cluster.stop(3);
    std::fs::remove_dir_all(cluster.data_dir(3)).unwrap();
    cluster.start_joining(3, &[0, 1, 2]);
    let wiped = cluster.take(3);
    let reason = tokio::task::spawn_blocking(|| wiped.end()).await.unwrap();
    let reason = format!("{:#}", reason.unwrap_err());
    assert!(reason.contains("has already been bootstrapped"), "{reason}");
}

#[tokio::test]
async fn returning_member_follows_a_leader_that_joined_while_it_was_down() {
    let mut cluster = Cluster::new(4);
    // The strict check would reject adding a member while one of three is down.
    (cluster.initial_members, cluster.strict) = (3, false);
    (0..3).for_each(|number| cluster.start(number));
    cluster.put(0, "a", "1").await;
    settled(&cluster, 3).await;
    cluster.stop(2);
    let (added, _) = eventually("a leader without the third", async || {
        add(&cluster, 0, 3, false).await.ok()
    })
    .await;
    cluster.start_joining(3, &[0, 1, 2]);
    eventually("a fourth voter", async || {
        let seen = cluster.inspect(3).await?;
        (seen.voters.len() == 4).then_some(())
    })
    .await;
    // Make the new member the leader, by giving the others a much longer election timeout.
    while cluster.leader().await != 3 {
        for number in [0, 1] {
            cluster.stop(number);
        }
        for number in [0, 1] {
            let mut patient = cluster.config(number);
            patient.election_timeout *= 10;
            cluster.start_with(number, patient);
        }
    }
    let id = added.id;
    cluster.put(3, "b", "2").await;
    cluster.start(2);
    eventually("the returning member to follow", async || {
        let seen = cluster.inspect(2).await?;
        (seen.leader == id && seen.voters.len() == 4).then_some(())
    })
    .await;
    let read = eventually("a read", async || cluster.get(2, "b", false).await);
    assert_eq!(read.await, "2");
}

#[tokio::test]
async fn invalid_membership_changes_return_etcds_errors() {
    let cluster = Cluster::with_initial_members(1, 2);
    cluster.put(0, "a", "1").await;
    settled(&cluster, 1).await;
    let me = members(&cluster, 0).await[0].clone();
    let mut client = cluster.cluster_api(0);
    let words = |text: &str| format!("etcdserver: {text}");
    for urls in [vec![], vec!["localhost"], vec!["http://a:1/path"]] {
        let request = MemberAddRequest {
            peer_ur_ls: urls.into_iter().map(str::to_owned).collect(),
            is_learner: false,
        };
        let refused = refusal(client.member_add(request).await);
        let expected = (
            Code::InvalidArgument,
            words("given member URLs are invalid"),
        );
        assert_eq!(refused, expected);
    }
    let refused = refusal(add(&cluster, 0, 0, false).await);
    let expected = (Code::FailedPrecondition, words("Peer URLs already exists"));
    assert_eq!(refused, expected);
    let not_enough = "re-configuration failed due to not enough started members";
    let refused = refusal(remove(&cluster, 0, me.id).await);
    assert_eq!(refused, (Code::Unknown, words(not_enough)));
    let not_found = (Code::NotFound, words("member not found"));
    assert_eq!(refusal(remove(&cluster, 0, 7).await), not_found);
    let promote = |id| MemberPromoteRequest { id };
    assert_eq!(refusal(client.member_promote(promote(7)).await), not_found);
    let refused = refusal(client.member_promote(promote(me.id)).await);
    let expected = words("can only promote a learner member");
    assert_eq!(refused, (Code::FailedPrecondition, expected));
    let update = |id| MemberUpdateRequest {
        id,
        peer_ur_ls: vec!["http://elsewhere:2380".to_owned()],
    };
    assert_eq!(refusal(client.member_update(update(7)).await), not_found);
}

#[tokio::test]
async fn peers_reach_a_member_at_its_updated_url() {
    let mut cluster = Cluster::started(3);
    cluster.put(0, "a", "1").await;
    settled(&cluster, 3).await;
    let leader = cluster.leader().await;
    let mover = (leader + 1) % 3;
    let id = cluster.inspect(mover).await.unwrap().member_id;
    cluster.stop(mover);
    let request = MemberUpdateRequest {
        id,
        peer_ur_ls: vec!["http://moved:2380".to_owned()],
    };
    let updated = cluster
        .cluster_api(leader)
        .member_update(request)
        .await
        .unwrap();
    let updated = updated.into_inner().members;
    let moved = updated.iter().find(|member| member.id == id).unwrap();
    assert_eq!(moved.peer_ur_ls, ["http://moved:2380"]);
    let mut config = cluster.config(mover);
    config.listen_peer = vec!["moved:2380".to_owned()];
    cluster.start_with(mover, config);
    cluster.put(leader, "b", "2").await;
    eventually("the moved member to catch up", async || {
        let found = cluster.get(mover, "b", true).await;
        found.filter(|value| value == "2")
    })
    .await;
    tokio::time::timeout(Duration::from_secs(30), cluster.put(mover, "c", "3"))
        .await
        .unwrap();
}

/// Followers also track how long their peers have been connected, so a new leader can check their health immediately.
#[tokio::test]
async fn members_can_be_changed_right_after_a_change_of_leader() {
    let cluster = Cluster::with_initial_members(3, 4);
    settled(&cluster, 3).await;
    // A peer counts as healthy after five seconds, and its first probe can take another second.
    tokio::time::sleep(Duration::from_secs(7)).await;
    let old = cluster.leader().await;
    let next = (old + 1) % 3;
    let target_id = cluster.member_id(next).await;
    let request = MoveLeaderRequest { target_id };
    let moved = cluster.maintenance(old).move_leader(request).await;
    moved.unwrap();
    let (added, _) = add(&cluster, next, 3, false).await.unwrap();
    let left = remove(&cluster, next, added.id).await.unwrap();
    assert_eq!(left.len(), 3);
}

#[tokio::test]
async fn a_removed_member_stops_without_waiting_for_an_election_timeout() {
    let mut cluster = Cluster::new(3);
    (cluster.initial_members, cluster.strict) = (1, false);
    cluster.start(0);
    cluster.put(0, "a", "1").await;
    for (number, is_learner) in [(1, false), (2, true)] {
        let (added, _) = add(&cluster, 0, number, is_learner).await.unwrap();
        let mut config = cluster.joining(number, &[0]);
        // With this election timeout, the member would notice missing heartbeats only long after the test has timed
        // out.
        config.election_timeout = Duration::from_secs(600);
        cluster.start_with(number, config);
        settled_voters(&cluster, number, if is_learner { 1 } else { 2 }).await;
        remove(&cluster, 0, added.id).await.unwrap();
        let removed = cluster.take(number);
        let ended = tokio::task::spawn_blocking(|| removed.end()).await;
        ended.unwrap().unwrap();
    }
}

/// Waits until a member has the first key and has applied a membership with this many voters.
async fn settled_voters(cluster: &Cluster, number: usize, voters: usize) {
    eventually("the new member to catch up", async || {
        cluster.get(number, "a", true).await?;
        let seen = cluster.inspect(number).await?;
        (seen.voters.len() == voters && seen.applied == seen.last_log).then_some(())
    })
    .await;
}
