//! A lock has one holder, also when callers give up, retry or lose their lease.

use crate::harness::{Cluster, eventually, http};
use crate::lock::{Waiting, grant, queue, revoke, started, unlock, wait_for_queue};
use quorate::client::{Place, Session};
use quorate::proto::etcdserverpb::DeleteRangeRequest;
use quorate::proto::v3electionpb::CampaignRequest;
use quorate::proto::v3lockpb::{LockRequest, UnlockRequest};

#[derive(Clone, Copy)]
pub enum Service {
    Lock,
    Election,
}

pub const SERVICES: [(Service, &str); 2] = [(Service::Lock, "l"), (Service::Election, "e")];

pub fn acquire(
    cluster: &Cluster,
    member: usize,
    (service, name): (Service, &str),
    lease: i64,
) -> Waiting<()> {
    let (mut lock, mut election) = (cluster.lock(member), cluster.election(member));
    let (name, value) = (name.to_owned().into(), "candidate".into());
    tokio::spawn(async move {
        match service {
            Service::Lock => lock.lock(LockRequest { name, lease }).await.map(drop),
            Service::Election => {
                let request = CampaignRequest { name, lease, value };
                election.campaign(request).await.map(drop)
            }
        }
    })
}

/// Waits until the second key in the queue has been written at least `version` times.
pub async fn wait_for_writes(cluster: &Cluster, name: &str, version: i64) {
    eventually("the waiter's key to be written", async || {
        (queue(cluster, name).await.get(1)?.version >= version).then_some(())
    })
    .await;
}

/// The keys of a queue, with their fencing tokens.
async fn tokens(cluster: &Cluster, name: &str) -> Vec<(bytes::Bytes, i64)> {
    let pairs = queue(cluster, name).await.into_iter();
    pairs.map(|it| (it.key, it.create_revision)).collect()
}

/// Heals the network, and waits until the write that was held back has been applied.
async fn deliver_late_write(cluster: &Cluster, leader: usize) {
    let before = cluster.last_log(leader).await;
    cluster.cuts.heal();
    eventually("the late write", async || {
        (cluster.last_log(leader).await > before).then_some(())
    })
    .await;
    cluster.converged().await;
}

/// Grants leases 1 to 3. Returns the leader and a follower. The follower is never member 0, because the helper
/// functions send their calls there.
pub async fn with_leases(cluster: &Cluster) -> (usize, usize) {
    for id in 1..=3 {
        cluster.put(0, "before", "1").await;
        grant(cluster, id, 600).await;
    }
    let leader = cluster.leader().await;
    cluster.gets_all_features(leader).await;
    (leader, if leader == 1 { 2 } else { 1 })
}

#[tokio::test]
async fn late_cleanup_leaves_the_key_of_a_retry_alone() {
    let cluster = Cluster::started(3);
    let (leader, follower) = with_leases(&cluster).await;
    for queued @ (_, name) in SERVICES {
        acquire(&cluster, leader, queued, 1).await.unwrap().unwrap();
        let attempt = acquire(&cluster, follower, queued, 2);
        wait_for_queue(&cluster, name, 2).await;
        let third = acquire(&cluster, leader, queued, 3);
        wait_for_queue(&cluster, name, 3).await;
        let before = tokens(&cluster, name).await;
        cluster.converged().await;
        cluster.cuts.cut_off(follower);
        attempt.abort();
        let retry = acquire(&cluster, leader, queued, 2);
        unlock(&cluster, leader, &format!("{name}/1"))
            .await
            .unwrap();
        retry.await.unwrap().unwrap();
        deliver_late_write(&cluster, leader).await;
        assert_eq!(tokens(&cluster, name).await, before[1..]);
        assert!(!third.is_finished());
    }
}

#[tokio::test]
async fn late_unlock_leaves_the_next_turn_of_its_lease_alone() {
    let cluster = Cluster::started_with_slow_elections(3);
    let (leader, follower) = with_leases(&cluster).await;
    // The network can hold back only large requests.
    let name = "l".repeat(60_000);
    let (queued, key) = ((Service::Lock, name.as_str()), format!("{name}/1"));
    acquire(&cluster, follower, queued, 1)
        .await
        .unwrap()
        .unwrap();
    cluster.converged().await;
    cluster.cuts.hold_large_requests(follower, leader);
    let mut client = cluster.lock(follower);
    let late = client.unlock(UnlockRequest {
        key: key.clone().into(),
    });
    let proposed = eventually("the unlock to be proposed", async || {
        let metrics = http::get(&cluster, follower, "/metrics").await.body;
        metrics
            .contains("\netcd_server_proposals_pending 1\n")
            .then_some(())
    });
    tokio::select! {
        answer = late => panic!("the unlock was not held back: {answer:?}"),
        () = proposed => {}
    }
    unlock(&cluster, leader, &key).await.unwrap();
    acquire(&cluster, leader, queued, 1).await.unwrap().unwrap();
    deliver_late_write(&cluster, leader).await;
    assert_eq!(queue(&cluster, "l").await.len(), 1);
}

#[tokio::test]
async fn waiting_call_fails_as_soon_as_its_key_is_gone() {
    let cluster = started().await;
    for queued @ (_, name) in SERVICES {
        for id in 1..=3 {
            grant(&cluster, id, 600).await;
        }
        acquire(&cluster, 0, queued, 1).await.unwrap().unwrap();
        let waiters = [2, 3].map(|lease| acquire(&cluster, 1, queued, lease));
        wait_for_queue(&cluster, name, 3).await;
        revoke(&cluster, 2).await;
        let delete = DeleteRangeRequest {
            key: format!("{name}/3").into(),
            ..DeleteRangeRequest::default()
        };
        cluster.kv(0).delete_range(delete).await.unwrap();
        eventually("both calls to end", async || {
            waiters.iter().all(Waiting::is_finished).then_some(())
        })
        .await;
        for waiter in waiters {
            let error = waiter.await.unwrap().unwrap_err();
            assert_eq!(error.message(), "mutex: session is expired");
        }
        for id in [1, 3] {
            revoke(&cluster, id).await;
        }
    }
}

#[tokio::test]
async fn earlier_call_keeps_its_place_when_a_later_one_gives_up() {
    // A long election timeout raises the minimum TTL. That gives the earlier call time to move its key back from the
    // short lease, even on a busy machine.
    let cluster = Cluster::started_with_slow_elections(1);
    with_leases(&cluster).await;
    for queued @ (_, name) in SERVICES {
        acquire(&cluster, 0, queued, 1).await.unwrap().unwrap();
        let earlier = acquire(&cluster, 0, queued, 2);
        wait_for_queue(&cluster, name, 2).await;
        let before = tokens(&cluster, name).await;
        let later = acquire(&cluster, 0, queued, 2);
        wait_for_writes(&cluster, name, 2).await;
        later.abort();
        // The key moves to a short lease, and back.
        wait_for_writes(&cluster, name, 4).await;
        unlock(&cluster, 0, &format!("{name}/1")).await.unwrap();
        earlier.await.unwrap().unwrap();
        assert_eq!(tokens(&cluster, name).await, before[1..]);
        assert_eq!(queue(&cluster, name).await[0].lease, 2);
    }
}

#[tokio::test]
async fn key_leaves_the_queue_when_the_retry_gives_up_too() {
    let cluster = Cluster::started(1);
    with_leases(&cluster).await;
    let queued = SERVICES[0];
    acquire(&cluster, 0, queued, 1).await.unwrap().unwrap();
    let mut attempt = acquire(&cluster, 0, queued, 2);
    for version in 1..=3 {
        wait_for_writes(&cluster, "l", version).await;
        let retry = acquire(&cluster, 0, queued, 2);
        wait_for_writes(&cluster, "l", version + 1).await;
        std::mem::replace(&mut attempt, retry).abort();
    }
    attempt.abort();
    wait_for_queue(&cluster, "l", 1).await;
}

#[tokio::test]
async fn library_leaves_a_key_alone_that_a_later_place_has_adopted() {
    let cluster = Cluster::started(1);
    cluster.put(0, "before", "1").await;
    let client = cluster.client(0);
    let holder = Session::begin(&client, 600).await.unwrap();
    let waiter = Session::begin(&client, 600).await.unwrap();
    let mut held = Place::join(&holder, b"job", "".into()).await.unwrap();
    held.wait_turn().await.unwrap();
    let attempt = Place::join(&waiter, b"job", "old".into()).await.unwrap();
    let mut retry = Place::join(&waiter, b"job", "new".into()).await.unwrap();
    assert!(retry.must_wait());
    attempt.leave().await.unwrap();
    held.leave().await.unwrap();
    retry.wait_turn().await.unwrap();
    let key = queue(&cluster, "job").await.remove(0);
    assert_eq!(key.create_revision, attempt.create_revision);
    assert_eq!(key.value, "new");
    // A holder that joins again has rewritten its key, and can still release it.
    let again = Place::join(&waiter, b"job", "newer".into()).await.unwrap();
    again.leave().await.unwrap();
    assert_eq!(queue(&cluster, "job").await.len(), 1);
    retry.leave().await.unwrap();
    assert_eq!(queue(&cluster, "job").await, []);
}

#[tokio::test]
async fn library_notices_that_its_key_is_gone() {
    let cluster = Cluster::started(1);
    cluster.put(0, "before", "1").await;
    let client = cluster.client(0);
    let holder = Session::begin(&client, 600).await.unwrap();
    let waiter = Session::begin(&client, 600).await.unwrap();
    let mut held = Place::join(&holder, b"job", "".into()).await.unwrap();
    let mut waiting = Place::join(&waiter, b"job", "".into()).await.unwrap();
    let (turn, ended) = tokio::join!(waiting.wait_turn(), waiter.end());
    ended.unwrap();
    assert_eq!(turn.unwrap_err().to_string(), "mutex: session is expired");
    // `held` got the lock when it joined, but `wait_turn` must still fail once its session has ended.
    let ((), ended) = tokio::join!(held.lost(), holder.end());
    ended.unwrap();
    held.wait_turn().await.unwrap_err();
}
