//! A cluster follows the size of its StatefulSet, without errors for its clients.

use crate::harness::eventually;
use crate::harness::pods::Pods;
use quorate::client::Client;
use quorate::proto::etcdserverpb::{MemberListRequest, PutRequest, RangeRequest};
use quorate::proto::quorate::SwapRequest;
use std::fs;
use std::path::Path;
use std::sync::atomic::Ordering;
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::{Instant, sleep};

/// How long a client retries a request before it reports an error.
const RETRY_TIMEOUT: Duration = Duration::from_secs(10);

async fn put(client: &Client, value: u64) {
    let until = Instant::now() + RETRY_TIMEOUT;
    let request = PutRequest {
        key: "count".into(),
        value: value.to_string().into(),
        ..PutRequest::default()
    };
    while let Err(error) = client.put(request.clone()).await {
        assert!(error.is_passing(), "put {value}: {error}");
        assert!(
            Instant::now() < until,
            "put {value} for {RETRY_TIMEOUT:?}: {error}"
        );
        sleep(Duration::from_millis(10)).await;
    }
}

async fn count(client: &Client) -> u64 {
    let request = RangeRequest {
        key: "count".into(),
        ..RangeRequest::default()
    };
    // Pods agree on the membership before they have elected a leader.
    let until = Instant::now() + RETRY_TIMEOUT;
    let found = loop {
        match client.range(request.clone()).await {
            Ok(found) => break found,
            Err(error) => assert!(error.is_passing() && Instant::now() < until, "{error}"),
        }
        sleep(Duration::from_millis(10)).await;
    };
    std::str::from_utf8(&found.kvs[0].value)
        .unwrap()
        .parse()
        .unwrap()
}

/// Increments a counter until `stop` is set, and returns its last value.
async fn count_upwards(client: Client, mut stop: watch::Receiver<bool>) -> u64 {
    for value in 1.. {
        put(&client, value).await;
        assert_eq!(count(&client).await, value);
        if *stop.borrow_and_update() {
            return value;
        }
    }
    unreachable!("the range is unbounded")
}

fn names(dir: &Path) -> Vec<String> {
    let entries = fs::read_dir(dir).unwrap();
    let mut names: Vec<_> = entries
        .map(|entry| entry.unwrap().file_name().into_string().unwrap())
        .collect();
    names.sort();
    names
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow"]
async fn cluster_scales_up_and_down_under_load() {
    let mut pods = Pods::wanted(3).await;
    pods.start(0);
    pods.start(1);
    // The cluster doesn't bootstrap until the third pod starts.
    eventually("a pod that waits for the third", async || {
        let said = pods.readiness(0).await?;
        said.contains("waiting for my-etcd-2").then_some(())
    })
    .await;
    pods.start(2);
    let initial_ids = pods.become_voters(3).await;
    let (stop, stopping) = watch::channel(false);
    let client = tokio::spawn(count_upwards(pods.client(), stopping));

    pods.scale(5).await;
    let five = pods.become_voters(5).await;
    assert_eq!(five[..3], initial_ids);
    pods.scale(3).await;
    assert_eq!(pods.become_voters(3).await, initial_ids);

    // Scale up again, so that the removed pod restarts with its old volume.
    let left = format!("member.removed.{:x}", five[3]);
    assert_eq!(names(&pods.data_dir(3)), ["member"]);
    pods.scale(4).await;
    eventually("the old data to be moved aside", async || {
        (names(&pods.data_dir(3)) == ["member", &left]).then_some(())
    })
    .await;
    let four = pods.become_voters(4).await;
    assert_eq!(four[..3], initial_ids);
    assert_ne!(four[3], five[3]);
    eventually("the old data to be deleted", async || {
        (names(&pods.data_dir(3)) == ["member"]).then_some(())
    })
    .await;

    stop.send_replace(true);
    let last = client.await.unwrap();
    assert_eq!(count(&pods.client()).await, last);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow"]
async fn pod_gets_a_new_id_only_after_losing_its_volume_and_only_with_a_quorum() {
    let mut pods = Pods::wanted(3).await;
    pods.scale(3).await;
    let initial_ids = pods.become_voters(3).await;
    put(&pods.client(), 1).await;
    pods.stop(&[2]).await;
    pods.start(2);
    assert_eq!(pods.become_voters(3).await, initial_ids);
    // Scaling the whole set to zero and back also keeps the IDs.
    pods.scale(0).await;
    pods.scale(3).await;
    assert_eq!(pods.become_voters(3).await, initial_ids);

    pods.stop(&[1, 2]).await;
    fs::remove_dir_all(pods.data_dir(2)).unwrap();
    pods.start(2);
    eventually("a pod that waits for a majority", async || {
        let said = pods.readiness(2).await?;
        said.contains("a majority of its members must be running")
            .then_some(())
    })
    .await;
    pods.start(1);
    let replaced = pods.become_voters(3).await;
    assert_eq!(replaced[..2], initial_ids[..2]);
    assert_ne!(replaced[2], initial_ids[2]);
    assert_eq!(count(&pods.client()).await, 1);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow"]
async fn membership_follows_the_replica_count_once_the_kubernetes_api_allows_access() {
    let mut pods = Pods::wanted(3).await;
    pods.set.is_forbidden.store(true, Ordering::SeqCst);
    for pod in 0..3 {
        pods.start(pod);
    }
    eventually("a pod that cannot read its StatefulSet", async || {
        let said = pods.readiness(0).await?;
        said.contains("statefulsets.apps is forbidden")
            .then_some(())
    })
    .await;
    pods.set.is_forbidden.store(false, Ordering::SeqCst);
    let initial_ids = pods.become_voters(3).await;

    pods.set.is_forbidden.store(true, Ordering::SeqCst);
    pods.scale(2).await;
    let voters = pods.inspect(0).await.unwrap().voters;
    assert_eq!(voters.len(), 3, "no member could see the scale-down");
    pods.set.is_forbidden.store(false, Ordering::SeqCst);
    assert_eq!(pods.become_voters(2).await, initial_ids[..2]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow"]
async fn leftover_volumes_never_form_a_second_cluster() {
    let mut pods = Pods::wanted(3).await;
    pods.scale(3).await;
    pods.become_voters(3).await;
    pods.scale(0).await;
    // An operator starts over, but forgets to delete two of the volumes.
    fs::remove_dir_all(pods.data_dir(0)).unwrap();
    pods.scale(1).await;
    pods.become_voters(1).await;
    let new_cluster_id = pods.inspect(0).await.unwrap().cluster_id;
    pods.scale(3).await;
    for pod in [1, 2] {
        eventually("a pod that refuses to start", async || {
            let said = pods.readiness(pod).await?;
            said.contains(&format!("is in cluster {new_cluster_id:x}"))
                .then_some(())
        })
        .await;
    }
    pods.stop(&[1, 2]).await;
    for pod in [1, 2] {
        fs::remove_dir_all(pods.data_dir(pod)).unwrap();
        pods.start(pod);
    }
    pods.become_voters(3).await;
    assert_eq!(pods.inspect(2).await.unwrap().cluster_id, new_cluster_id);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow"]
async fn read_replicas_keep_the_number_of_votes_and_hand_a_vote_back() {
    let mut pods = Pods::wanted(4).await;
    pods.set.voters.store(3, Ordering::SeqCst);
    pods.scale(4).await;
    let ids = pods.become_members(4, &[0, 1, 2]).await;
    pods.scale(5).await;
    pods.become_members(5, &[0, 1, 2]).await;
    let (stop, stopping) = watch::channel(false);
    let client = tokio::spawn(count_upwards(pods.client(), stopping));

    let admin = pods.client();
    eventually("a vote at a read replica", async || {
        let (old, new) = (ids[1], ids[3]);
        admin.member_swap(SwapRequest { old, new }).await.ok();
        (pods.inspect(0).await?.voters.contains(&ids[3])).then_some(())
    })
    .await;
    pods.become_members(5, &[0, 2, 3]).await;
    pods.set.voters.store(0, Ordering::SeqCst);
    pods.scale(3).await;
    // The vote is back as soon as the pod has stopped, and not only after the leader's next check.
    let list = admin
        .member_list(MemberListRequest { linearizable: true })
        .await;
    assert!(list.unwrap().members.iter().all(|it| !it.is_learner));
    assert_eq!(pods.become_voters(3).await, ids[..3]);
    let seen = pods.inspect(0).await.unwrap();
    assert_eq!(seen.learners, [0; 0]);

    stop.send_replace(true);
    let last = client.await.unwrap();
    assert_eq!(count(&pods.client()).await, last);
}
