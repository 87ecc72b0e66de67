//! Members that come back under new addresses, and copies of their data directories.

use crate::harness::{Cluster, copy_dir, eventually};
use quorate::config::Config;
use quorate::env::network::Network;
use quorate::env::network_memory::MemoryNetwork;
use quorate::proto::etcdserverpb::{MemberListRequest, MemberUpdateRequest, MoveLeaderRequest};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use tokio::io::{AsyncReadExt, AsyncWriteExt, split};

/// The number of machines. The first three run the initial members, and the rest are machines that members can move to.
const MACHINES: usize = 6;

async fn three() -> Cluster {
    let cluster = Cluster::with_initial_members(3, MACHINES);
    for number in 0..3 {
        cluster.put(number, "before", "1").await;
    }
    cluster.converged().await;
    cluster
}

/// The config for running on `machine` with the data directory of member `owner`.
fn with_disk_of(cluster: &Cluster, machine: usize, owner: usize) -> Config {
    Config {
        name: format!("n{owner}"),
        data_dir: cluster.data_dir(owner),
        ..cluster.config(machine)
    }
}

fn start_moved(cluster: &mut Cluster, owner: usize, machine: usize) {
    cluster.start_with(machine, with_disk_of(cluster, machine, owner));
}

/// Checks that every running member accepts a write, and that they all converge on the same data.
async fn all_serve(cluster: &Cluster) {
    for number in cluster.running() {
        cluster.put(number, &format!("from-{number}"), "1").await;
    }
    cluster.converged().await;
}

async fn registered_urls(cluster: &Cluster, asked: usize, id: u64) -> Vec<String> {
    let request = MemberListRequest { linearizable: true };
    let listed = eventually("a member list", async || {
        cluster.cluster_api(asked).member_list(request).await.ok()
    });
    let mut members = listed.await.into_inner().members.into_iter();
    members.find(|member| member.id == id).unwrap().peer_ur_ls
}

async fn update(cluster: &Cluster, asked: usize, id: u64, url: &str) {
    eventually("a member update", async || {
        let peer_ur_ls = vec![url.to_owned()];
        let request = MemberUpdateRequest { id, peer_ur_ls };
        cluster.cluster_api(asked).member_update(request).await.ok()
    })
    .await;
}

/// Three members, with the last one stopped and its directory copied to machine 3.
async fn three_and_a_copy() -> Cluster {
    let mut cluster = three().await;
    cluster.stop(2);
    copy_dir(&cluster.data_dir(2), &cluster.data_dir(3));
    cluster
}

async fn stops_as_duplicate(cluster: &mut Cluster, number: usize, running: usize) {
    let member = cluster.take(number);
    let ended = tokio::task::spawn_blocking(|| member.end()).await.unwrap();
    let reason = ended.unwrap_err().to_string();
    assert!(reason.contains("is already running"), "{reason}");
    assert!(reason.contains(&cluster.peer_url(running)), "{reason}");
}

#[tokio::test]
async fn a_moved_leader_rejoins_and_can_move_back() {
    let mut cluster = three().await;
    let leader = cluster.leader().await;
    let id = cluster.member_id(leader).await;
    cluster.stop(leader);
    start_moved(&mut cluster, leader, 3);
    all_serve(&cluster).await;
    let registered = registered_urls(&cluster, 3, id).await;
    assert_eq!(registered, [cluster.peer_url(leader)]);
    cluster.stop(3);
    cluster.start(leader);
    all_serve(&cluster).await;
}

#[tokio::test]
async fn two_moved_members_find_each_other_through_the_third() {
    let mut cluster = three().await;
    let ids = [cluster.member_id(1).await, cluster.member_id(2).await];
    (1..3).for_each(|number| cluster.stop(number));
    start_moved(&mut cluster, 1, 3);
    start_moved(&mut cluster, 2, 4);
    all_serve(&cluster).await;

    // The new addresses are not persisted, so the members must find each other again after a restart.
    for number in cluster.running() {
        cluster.stop(number);
    }
    cluster.start(0);
    start_moved(&mut cluster, 1, 3);
    start_moved(&mut cluster, 2, 4);
    all_serve(&cluster).await;
    // The moved members can only have learned each other's addresses from member 0. Make one of them the leader,
    // because a leader needs a connection to each follower.
    lead(&cluster, 3).await;
    all_serve(&cluster).await;
    cluster.stop(0);
    all_serve(&cluster).await;

    for (id, machine) in ids.into_iter().zip([3, 4]) {
        update(&cluster, 3, id, &cluster.peer_url(machine)).await;
    }
    cluster.converged().await;
    (3..5).for_each(|number| cluster.stop(number));
    start_moved(&mut cluster, 1, 3);
    start_moved(&mut cluster, 2, 4);
    all_serve(&cluster).await;
}

async fn lead(cluster: &Cluster, number: usize) {
    let target_id = cluster.member_id(number).await;
    eventually("a leadership transfer", async || {
        let request = MoveLeaderRequest { target_id };
        let mut leader = cluster.maintenance(cluster.leader().await);
        leader.move_leader(request).await.ok()
    })
    .await;
}

#[tokio::test]
async fn three_moved_members_find_each_other_through_the_initial_cluster_flag() {
    let mut cluster = three().await;
    (0..3).for_each(|number| cluster.stop(number));
    let listed = [0, 1, 2].map(|owner| (format!("n{owner}"), vec![cluster.peer_url(owner + 3)]));
    for owner in 0..3 {
        let config = Config {
            initial_cluster: listed.to_vec(),
            ..with_disk_of(&cluster, owner + 3, owner)
        };
        cluster.start_with(owner + 3, config);
    }
    all_serve(&cluster).await;
}

#[tokio::test]
async fn members_can_swap_addresses() {
    let mut cluster = three().await;
    (0..3).for_each(|number| cluster.stop(number));
    (0..3).for_each(|owner| start_moved(&mut cluster, owner, (owner + 1) % 3));
    all_serve(&cluster).await;
}

#[tokio::test]
async fn another_cluster_at_the_old_address_does_not_block_a_move() {
    let mut cluster = three().await;
    cluster.stop(2);
    let stranger = Config {
        initial_cluster: vec![("n2".to_owned(), vec![cluster.peer_url(2)])],
        initial_cluster_token: "another".to_owned(),
        data_dir: cluster.data_dir(5),
        ..cluster.config(2)
    };
    cluster.start_with(2, stranger);
    cluster.put(2, "stranger", "1").await;
    start_moved(&mut cluster, 2, 3);
    cluster.put(3, "after", "1").await;
    assert_eq!(cluster.get(3, "stranger", true).await, None);
}

#[tokio::test]
async fn copy_of_a_member_exits_if_the_original_still_responds() {
    let mut cluster = three_and_a_copy().await;
    cluster.start(2);
    all_serve(&cluster).await;
    cluster.start(3);
    stops_as_duplicate(&mut cluster, 3, 2).await;

    // With the original's flags, the copy can't tell that it has moved and doesn't look for the original. So its peers
    // must reject its calls.
    let same_flags = Config {
        advertise_peer_urls: vec![cluster.peer_url(2)],
        ..cluster.config(3)
    };
    cluster.start_with(3, same_flags);
    stops_as_duplicate(&mut cluster, 3, 2).await;
    all_serve(&cluster).await;
}

#[tokio::test]
async fn original_member_exits_if_it_returns_after_its_copy_took_over() {
    let mut cluster = three_and_a_copy().await;
    cluster.start(3);
    all_serve(&cluster).await;
    // Once each peer has sent entries to the copy, both are connected to it.
    for peer in 0..2 {
        lead(&cluster, peer).await;
        cluster.put(3, "replicated", "1").await;
        cluster.converged().await;
    }
    // When the original returns, each peer opens a new connection to check on the copy. One failed attempt must not
    // make the peer switch back to the original.
    (0..2).for_each(|peer| cluster.cuts.fail_next_dial(peer, 3));
    cluster.start(2);
    stops_as_duplicate(&mut cluster, 2, 3).await;
    all_serve(&cluster).await;
}

/// Forwards `proxy:2380` to a member, and counts the bytes sent to it.
async fn run_proxy(network: MemoryNetwork, target: String, sent: Arc<AtomicUsize>) {
    let mut listener = network.listen("proxy:2380").await.unwrap();
    loop {
        let (mut from_caller, mut to_caller) = split(listener.accept().await.unwrap());
        let (mut from_member, mut to_member) = split(network.connect(&target).await.unwrap());
        tokio::spawn(async move { tokio::io::copy(&mut from_member, &mut to_caller).await });
        let sent = sent.clone();
        tokio::spawn(async move {
            let mut buffer = vec![0; 1 << 16];
            while let Ok(length @ 1..) = from_caller.read(&mut buffer).await
                && to_member.write_all(&buffer[..length]).await.is_ok()
            {
                sent.fetch_add(length, Ordering::Relaxed);
            }
        });
    }
}

#[tokio::test]
#[ignore = "slow"]
async fn proxy_at_the_registered_peer_url_is_used_again_after_an_outage() {
    let mut cluster = three().await;
    let id = cluster.member_id(2).await;
    lead(&cluster, 2).await;
    update(&cluster, 2, id, "http://proxy:2380").await;
    cluster.stop(2);
    cluster.start(2);
    all_serve(&cluster).await;
    let registered = registered_urls(&cluster, 0, id).await;
    assert_eq!(registered, ["http://proxy:2380"]);

    let target = cluster.config(2).listen_peer.remove(0);
    let sent = Arc::new(AtomicUsize::new(0));
    let proxy = tokio::spawn(run_proxy(cluster.network.clone(), target, sent.clone()));
    let value = "x".repeat(20_000);
    eventually("log entries to pass the proxy", async || {
        lead(&cluster, 0).await;
        cluster.put(0, "large", &value).await;
        (sent.load(Ordering::Relaxed) > value.len()).then_some(())
    })
    .await;
    proxy.abort();
}
