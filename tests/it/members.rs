//! Members in one process, with real consensus, real disks and an in-memory network.

use crate::harness::{Cluster, eventually};
use quorate::proto::etcdserverpb::{PutRequest, PutResponse, RangeRequest};
use std::time::Duration;
use tokio::task::JoinHandle;
use tonic::{Response, Status};

/// Counts this process's TCP and UDP sockets. That excludes the socket pair that the runtime uses for signals.
fn sockets_open() -> usize {
    let tables: String = ["tcp", "tcp6", "udp", "udp6"]
        .iter()
        .filter_map(|table| std::fs::read_to_string(format!("/proc/self/net/{table}")).ok())
        .collect();
    let inodes: Vec<&str> = tables
        .lines()
        .filter_map(|line| line.split_whitespace().nth(9))
        .collect();
    std::fs::read_dir("/proc/self/fd")
        .unwrap()
        .filter_map(|entry| std::fs::read_link(entry.unwrap().path()).ok())
        .filter(|target| {
            let target = target.to_string_lossy().into_owned();
            let inode = target
                .strip_prefix("socket:[")
                .and_then(|rest| rest.strip_suffix(']'));
            inode.is_some_and(|inode| inodes.contains(&inode))
        })
        .count()
}

#[tokio::test]
async fn three_members_agree_without_opening_a_socket() {
    // Other tests in this process open sockets, so this one runs in a process of its own.
    const ALONE: &str = "SOCKET_TEST_IS_ALONE";
    if std::env::var_os(ALONE).is_none() {
        let name = "members::three_members_agree_without_opening_a_socket";
        let mut program = std::process::Command::new(std::env::current_exe().unwrap());
        let output = program.args([name, "--exact"]).env(ALONE, "1").output();
        let output = String::from_utf8(output.unwrap().stdout).unwrap();
        assert!(output.contains("ok. 1 passed"), "{output}");
        return;
    }
    let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let before = sockets_open();
    assert!(before >= 1, "the count must include {listener:?}");
    let cluster = Cluster::started(3);
    for number in 0..3 {
        cluster
            .put(number, &format!("key-{number}"), &format!("value-{number}"))
            .await;
    }
    for reader in 0..3 {
        for number in 0..3 {
            let found = cluster.get(reader, &format!("key-{number}"), false).await;
            assert_eq!(
                found,
                Some(format!("value-{number}")),
                "n{reader} reads key-{number}"
            );
        }
    }
    cluster.converged().await;
    assert_eq!(
        sockets_open(),
        before,
        "members must use only the network in env"
    );
    assert_eq!(cluster.network.addresses().len(), 6);
}

/// Makes member 0's disk hang, and starts a put of `b` that blocks on it.
async fn put_on_a_hung_disk(
    cluster: &Cluster,
) -> JoinHandle<Result<Response<PutResponse>, Status>> {
    cluster.gates[0].hang();
    let mut kv = cluster.kv(0);
    let request = PutRequest {
        key: "b".into(),
        value: "1".into(),
        ..PutRequest::default()
    };
    let waiting = tokio::spawn(async move { kv.put(request).await });
    eventually("the write to wait for the disk", async || {
        (cluster.gates[0].waiting() > 0).then_some(())
    })
    .await;
    waiting
}

#[tokio::test]
async fn a_single_member_acknowledges_nothing_before_its_fsync() {
    let mut cluster = Cluster::started(1);
    cluster.put(0, "a", "1").await;
    let waiting = put_on_a_hung_disk(&cluster).await;
    // Run some reads that need no disk. They also give the member time to acknowledge the put too early, if it is going
    // to.
    for _ in 0..20 {
        let seen = eventually("a serializable read", async || {
            cluster.get(0, "a", true).await
        })
        .await;
        assert_eq!(seen, "1");
        assert_eq!(
            cluster.get(0, "b", true).await,
            None,
            "an unsynced write must not be visible"
        );
    }
    let early = waiting.is_finished();
    cluster.gates[0].release();
    let answer = waiting.await.unwrap();
    // On a slow machine the put may have timed out by now. An error is not an acknowledgement.
    assert!(
        !early || answer.is_err(),
        "acknowledged while the disk hung: {answer:?}"
    );
    if answer.is_err() {
        cluster.put(0, "b", "1").await;
    }
    cluster.stop(0);
    cluster.start(0);
    let found = eventually("the old value", async || cluster.get(0, "b", false).await).await;
    assert_eq!(found, "1");
}

#[tokio::test]
async fn wiped_member_cannot_rejoin() {
    let mut cluster = Cluster::started(3);
    cluster.put(0, "a", "1").await;
    cluster.stop(2);
    std::fs::remove_dir_all(cluster.data_dir(2)).unwrap();
    cluster.start(2);
    let member = cluster.take(2);
    let end = tokio::task::spawn_blocking(|| member.end()).await.unwrap();
    let reason = format!("{:#}", end.unwrap_err());
    assert!(reason.contains("has already been bootstrapped"), "{reason}");
    cluster.put(1, "b", "2").await;
}

#[tokio::test]
async fn stopping_leader_transfers_leadership_before_it_exits() {
    let mut cluster = Cluster::started_with_slow_elections(3);
    cluster.put(0, "a", "1").await;
    let leader = cluster.leader().await;
    let term = cluster.inspect(leader).await.unwrap().term;
    cluster.stop(leader);
    // Check once, without retrying: the old leader must exit only after the transfer. A retry could see an ordinary
    // election, which starts after missed heartbeats.
    let mut leads = Vec::new();
    for number in cluster.running() {
        let seen = cluster.inspect(number).await.unwrap();
        if seen.leader == seen.member_id {
            leads.push((number, seen.term));
        }
    }
    let [(next, next_term)] = leads[..] else {
        panic!("expected one leader after the old one exited: {leads:?}");
    };
    assert_eq!(
        next_term,
        term + 1,
        "the transfer's target must win the first election"
    );
    cluster.put(next, "b", "2").await;
    cluster.start(leader);
    cluster.converged().await;
}

#[tokio::test]
async fn member_behind_the_purged_log_catches_up_by_snapshot() {
    let mut cluster = Cluster::started_with_snapshots(3, 50);
    cluster.put(0, "before", "1").await;
    let leader = cluster.leader().await;
    let away = (leader + 1) % 3;
    let last = cluster.last_log(away).await;
    cluster.stop(away);
    let count = cluster.put_until_purged_past(leader, last).await;
    cluster.start(away);
    cluster.converged().await;
    eventually("the member to report an installed snapshot", async || {
        (cluster.inspect(away).await?.snapshots_installed >= 1).then_some(())
    })
    .await;
    assert_eq!(
        cluster
            .get(away, &format!("key-{count}"), true)
            .await
            .as_deref(),
        Some("x")
    );
    // It keeps replicating after the snapshot, even across a restart.
    cluster.stop(away);
    cluster.start(away);
    cluster.put(leader, "after", "2").await;
    cluster.converged().await;
}

#[tokio::test]
async fn minority_rejects_linearizable_reads_and_writes() {
    let mut cluster = Cluster::started(3);
    cluster.put(0, "a", "1").await;
    let leader = cluster.leader().await;
    for number in (0..3).filter(|number| *number != leader) {
        cluster.stop(number);
    }
    eventually("the leader to step down", async || {
        (cluster.inspect(leader).await?.leader == 0).then_some(())
    })
    .await;
    let mut kv = cluster.kv(leader);
    let mut demanding = tonic::Request::new(RangeRequest {
        key: "a".into(),
        serializable: true,
        ..RangeRequest::default()
    });
    let metadata = demanding.metadata_mut();
    metadata.insert("hasleader", "true".parse().unwrap());
    let refused = kv.range(demanding).await.unwrap_err();
    assert_eq!(refused.message(), "etcdserver: no leader");
    let short = Duration::from_millis(700);
    let mut request = tonic::Request::new(PutRequest {
        key: "a".into(),
        value: "2".into(),
        ..PutRequest::default()
    });
    request.set_timeout(short);
    assert!(
        kv.put(request).await.is_err(),
        "no quorum, no acknowledgement"
    );
    let read = tokio::time::timeout(short, cluster.get(leader, "a", false)).await;
    assert!(
        !matches!(read, Ok(Some(_))),
        "no quorum, no linearizable read"
    );
    assert_eq!(
        cluster.get(leader, "a", true).await.as_deref(),
        Some("1"),
        "serializable reads still work"
    );
}

#[tokio::test]
async fn a_leader_whose_disk_hangs_gives_up_its_leadership() {
    let cluster = Cluster::started(3);
    cluster.put(0, "a", "1").await;
    let leader = cluster.leader().await;
    cluster.gates[leader].hang();
    // Send a write so that the leader blocks on its disk. Its outcome doesn't matter.
    let mut kv = cluster.kv(leader);
    let request = PutRequest {
        key: "b".into(),
        value: "2".into(),
        ..PutRequest::default()
    };
    let waiting = tokio::spawn(async move { kv.put(request).await });
    let next = cluster.leader_instead_of(leader).await;
    cluster.put(next, "c", "3").await;
    cluster.gates[leader].release();
    // Once its disk recovers, the old leader becomes a follower with the same history.
    cluster.converged().await;
    assert_ne!(cluster.leader().await, leader);
    assert_eq!(cluster.get(leader, "c", false).await.as_deref(), Some("3"));
    // The put must return, but either success or an error is acceptable.
    waiting.await.unwrap().ok();
}

#[tokio::test]
async fn failed_fsync_stops_the_member() {
    let mut cluster = Cluster::started(3);
    cluster.put(0, "a", "1").await;
    let leader = cluster.leader().await;
    let broken = (leader + 1) % 3;
    cluster.gates[broken].fail();
    cluster.put(leader, "b", "2").await;
    let member = cluster.take(broken);
    let end = tokio::task::spawn_blocking(|| member.end()).await.unwrap();
    let reason = format!("{:#}", end.unwrap_err());
    assert!(reason.contains("the test's disk fails"), "{reason}");
    // After a restart, it still has everything that it acknowledged.
    cluster.gates[broken].release();
    cluster.start(broken);
    cluster.put(leader, "c", "3").await;
    cluster.converged().await;
}

#[tokio::test]
async fn a_connected_follower_that_is_stuck_does_not_pin_the_leaders_log() {
    let cluster = Cluster::started_with_snapshots(3, 20);
    cluster.put(0, "before", "1").await;
    let leader = cluster.leader().await;
    let stuck = (leader + 1) % 3;
    let last = cluster.last_log(stuck).await;
    cluster.gates[stuck].hang();
    cluster.put_until_purged_past(leader, last + 20).await;
    assert!(
        cluster.members[stuck].is_some(),
        "the follower was never stopped"
    );
    cluster.gates[stuck].release();
    cluster.converged().await;
}

#[tokio::test]
async fn serializable_reads_see_the_writes_that_the_member_acknowledged() {
    let cluster = Cluster::started(3);
    cluster.put(0, "a", "before").await;
    for number in 0..3 {
        let mut kv = cluster.kv(number);
        for count in 0..200 {
            let value = format!("{number}.{count}");
            let request = PutRequest {
                key: "a".into(),
                value: value.clone().into(),
                ..PutRequest::default()
            };
            kv.put(request).await.unwrap();
            let shown = cluster.get(number, "a", true).await;
            assert_eq!(shown, Some(value), "n{number} acknowledged it");
        }
    }
}

/// The other members commit these writes, so the member with the failed disk still acknowledges them while it stops.
#[tokio::test]
async fn member_with_a_failed_disk_never_hides_a_write_that_it_acknowledged() {
    let mut cluster = Cluster::started(3);
    cluster.put(0, "a", "1").await;
    let broken = (cluster.leader().await + 1) % 3;
    let write_and_read = async |key: String| {
        let mut kv = cluster.kv(broken);
        for count in 0.. {
            if count == 5 {
                cluster.gates[broken].fail();
            }
            let put = PutRequest {
                key: key.clone().into(),
                ..PutRequest::default()
            };
            let read = RangeRequest {
                key: key.clone().into(),
                serializable: true,
                ..RangeRequest::default()
            };
            match kv.put(put).await {
                Ok(written) => {
                    let written = written.into_inner().header.unwrap().revision;
                    if let Ok(read) = kv.range(read).await {
                        assert!(read.into_inner().header.unwrap().revision >= written);
                    }
                }
                Err(_) if count >= 5 => return,
                Err(_) => {}
            }
        }
    };
    futures_util::future::join_all((0..8).map(|client| write_and_read(format!("k{client}")))).await;
    let member = cluster.take(broken);
    let end = tokio::task::spawn_blocking(|| member.end()).await.unwrap();
    end.unwrap_err();
}

/// A hung fsync can't be cancelled, so the shutdown abandons it after a timeout and returns an error.
#[tokio::test]
async fn member_can_stop_while_its_disk_hangs() {
    let mut cluster = Cluster::started(1);
    cluster.put(0, "a", "1").await;
    let unknown = put_on_a_hung_disk(&cluster).await;
    let member = cluster.take(0);
    let end = tokio::task::spawn_blocking(|| member.stop()).await.unwrap();
    let reason = format!("{:#}", end.unwrap_err());
    assert!(reason.contains("the disk is not responding"), "{reason}");
    assert!(
        unknown.await.unwrap().is_err(),
        "the put must not be acknowledged"
    );
}
