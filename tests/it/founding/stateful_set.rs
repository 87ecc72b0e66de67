//! A cluster follows the size of its StatefulSet, and its clients notice nothing.

use crate::common::eventually;
use crate::common::pods::Pods;
use quorate::client::Client;
use quorate::proto::etcdserverpb::{PutRequest, RangeRequest};
use std::fs;
use std::path::Path;
use std::sync::atomic::Ordering;
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::{Instant, sleep};

/// How long a client tries the same again before its user sees an error.
const CLIENT_PATIENCE: Duration = Duration::from_secs(10);

async fn put(client: &Client, value: u64) {
    let until = Instant::now() + CLIENT_PATIENCE;
    let request = PutRequest {
        key: "count".into(),
        value: value.to_string().into(),
        ..PutRequest::default()
    };
    while let Err(error) = client.put(request.clone()).await {
        assert!(error.is_passing(), "put {value}: {error}");
        assert!(
            Instant::now() < until,
            "put {value} for {CLIENT_PATIENCE:?}: {error}"
        );
        sleep(Duration::from_millis(10)).await;
    }
}

async fn count(client: &Client) -> u64 {
    let request = RangeRequest {
        key: "count".into(),
        ..RangeRequest::default()
    };
    let found = client.range(request).await.unwrap();
    std::str::from_utf8(&found.kvs[0].value)
        .unwrap()
        .parse()
        .unwrap()
}

/// Counts upwards until it is told to stop, and answers how far it came.
async fn count_upwards(client: Client, mut stop: watch::Receiver<bool>) -> u64 {
    for value in 1.. {
        put(&client, value).await;
        assert_eq!(count(&client).await, value);
        if *stop.borrow_and_update() {
            return value;
        }
    }
    unreachable!("there are more numbers")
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
async fn a_cluster_grows_and_shrinks_and_grows_again_under_a_client() {
    let mut pods = Pods::wanted(3).await;
    pods.start(0);
    pods.start(1);
    // Without the third one nobody founds anything.
    eventually("somebody who waits", async || {
        let said = pods.readiness(0).await?;
        said.contains("waiting for my-etcd-2").then_some(())
    })
    .await;
    pods.start(2);
    let founders = pods.become_voters(3).await;
    let (stop, stopping) = watch::channel(false);
    let client = tokio::spawn(count_upwards(pods.client(), stopping));

    pods.scale(5).await;
    let five = pods.become_voters(5).await;
    assert_eq!(five[..3], founders);
    pods.scale(3).await;
    assert_eq!(pods.become_voters(3).await, founders);

    // The pod comes back to its old volume.
    let left = format!("member.removed.{:x}", five[3]);
    assert_eq!(names(&pods.data_dir(3)), ["member"]);
    pods.scale(4).await;
    eventually("a place beside the old data", async || {
        (names(&pods.data_dir(3)) == ["member", &left]).then_some(())
    })
    .await;
    let four = pods.become_voters(4).await;
    assert_eq!(four[..3], founders);
    assert_ne!(four[3], five[3]);
    eventually("the end of the old data", async || {
        (names(&pods.data_dir(3)) == ["member"]).then_some(())
    })
    .await;

    stop.send_replace(true);
    let last = client.await.unwrap();
    assert_eq!(count(&pods.client()).await, last);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_restart_is_no_departure_and_a_lost_volume_is_replaced_once_a_majority_can_do_without() {
    let mut pods = Pods::wanted(3).await;
    pods.scale(3).await;
    let founders = pods.become_voters(3).await;
    put(&pods.client(), 1).await;
    pods.stop(&[2]).await;
    pods.start(2);
    assert_eq!(pods.become_voters(3).await, founders);
    // Nor is a pause of the whole set.
    pods.scale(0).await;
    pods.scale(3).await;
    assert_eq!(pods.become_voters(3).await, founders);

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
    assert_eq!(replaced[..2], founders[..2]);
    assert_ne!(replaced[2], founders[2]);
    assert_eq!(count(&pods.client()).await, 1);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn who_could_not_leave_is_removed_by_the_leader_and_without_kubernetes_nobody_comes_or_goes()
{
    let mut pods = Pods::wanted(3).await;
    pods.set.is_forbidden.store(true, Ordering::SeqCst);
    for pod in 0..3 {
        pods.start(pod);
    }
    eventually("a pod that cannot know", async || {
        let said = pods.readiness(0).await?;
        said.contains("statefulsets.apps is forbidden")
            .then_some(())
    })
    .await;
    pods.set.is_forbidden.store(false, Ordering::SeqCst);
    let founders = pods.become_voters(3).await;

    pods.set.is_forbidden.store(true, Ordering::SeqCst);
    pods.scale(2).await;
    let voters = pods.inspect(0).await.unwrap().voters;
    assert_eq!(voters.len(), 3, "nobody knew that the pod was not wanted");
    pods.set.is_forbidden.store(false, Ordering::SeqCst);
    assert_eq!(pods.become_voters(2).await, founders[..2]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn data_that_were_left_behind_never_become_a_second_cluster() {
    let mut pods = Pods::wanted(3).await;
    pods.scale(3).await;
    pods.become_voters(3).await;
    pods.scale(0).await;
    // Somebody begins anew, and forgets two of the volumes.
    fs::remove_dir_all(pods.data_dir(0)).unwrap();
    pods.scale(1).await;
    pods.become_voters(1).await;
    let anew = pods.inspect(0).await.unwrap().cluster_id;
    pods.scale(3).await;
    for pod in [1, 2] {
        eventually("a pod that does not go on", async || {
            let said = pods.readiness(pod).await?;
            said.contains(&format!("is in cluster {anew:x}"))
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
    assert_eq!(pods.inspect(2).await.unwrap().cluster_id, anew);
}
