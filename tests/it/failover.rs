//! A write whose leader fails takes effect exactly once, and its client sees no error.

use crate::harness::auth::{get, put};
use crate::harness::process::{Server, serve};
use crate::harness::{Cluster, eventually};
use futures_util::future::join_all;
use quorate::proto::etcdserverpb::PutRequest;
use quorate::proto::etcdserverpb::kv_client::KvClient;
use std::cell::{Cell, RefCell};
use std::collections::BTreeSet;
use tonic::transport::Channel;

/// Counts puts through the version of one key. The set holds the previous version from each reply, and no two replies
/// may have the same one.
#[derive(Default)]
struct Counter(RefCell<BTreeSet<i64>>);

impl Counter {
    async fn increment(&self, channel: &Channel) {
        let request = PutRequest {
            prev_kv: true,
            ..put("counter", "")
        };
        let reply = KvClient::new(channel.clone()).put(request).await.unwrap();
        let before = reply.into_inner().prev_kv.map_or(0, |it| it.version);
        assert!(self.0.borrow_mut().insert(before), "two puts saw {before}");
    }

    async fn advances(&self) {
        let goal = self.0.borrow().len() + 100;
        eventually("more puts", async || {
            (self.0.borrow().len() > goal).then_some(())
        })
        .await;
    }

    /// Increments through these channels, without retries, while `fault` runs.
    async fn survives(&self, channels: &[Channel], fault: impl Future) {
        let is_over = Cell::new(false);
        let clients = channels.iter().cycle().take(12).map(async |channel| {
            while !is_over.get() {
                self.increment(channel).await;
            }
        });
        tokio::join!(join_all(clients), async {
            self.advances().await;
            fault.await;
            self.advances().await;
            is_over.set(true);
        });
        let stored = KvClient::new(channels[0].clone())
            .range(get("counter"))
            .await;
        let version = stored.unwrap().get_ref().kvs[0].version;
        assert!(self.0.borrow().iter().copied().eq(0..version));
    }
}

async fn kill_leaders(kills: usize) {
    let (mut servers, flags) = Server::three(serve);
    let counter = Counter::default();
    let leads = |it: &Server| it.page("/metrics").contains("\netcd_server_is_leader 1");
    eventually("the feature level", async || {
        servers[0]
            .client()
            .args(["role", "add", "r"])
            .output()
            .unwrap()
            .status
            .success()
            .then_some(())
    })
    .await;
    for _ in 0..kills {
        let leader = eventually("a leader", async || servers.iter().position(leads)).await;
        let channels = [1, 2].map(|step| {
            let url = format!("http://{}", servers[(leader + step) % 3].place.endpoint);
            Channel::from_shared(url).unwrap().connect_lazy()
        });
        counter
            .survives(&channels, async { servers[leader].kill() })
            .await;
        servers[leader].spawn_again(serve(), &[&flags[leader][0], &flags[leader][1]]);
        servers[leader].becomes_ready();
    }
}

#[tokio::test]
async fn killed_leaders_fail_no_write_through_other_members() {
    kill_leaders(3).await;
}

#[tokio::test]
#[ignore = "slow"]
async fn a_hundred_killed_leaders_fail_no_write_through_other_members() {
    kill_leaders(100).await;
}

#[tokio::test]
async fn deposed_leader_finishes_its_own_clients_writes() {
    let cluster = Cluster::started_with_snapshots(3, 100_000);
    let role = quorate::proto::etcdserverpb::AuthRoleAddRequest { name: "r".into() };
    eventually("the feature level", async || {
        cluster.auth(0).role_add(role.clone()).await.ok()
    })
    .await;
    let leader = cluster.leader().await;
    let fault = async {
        cluster.cuts.cut_off(leader);
        cluster.leader_instead_of(leader).await;
        cluster.cuts.heal();
    };
    Counter::default()
        .survives(&[cluster.plain_channel(leader)], fault)
        .await;
}
