//! Hostile input on the client and peer ports. The sender must get an error, and the member must keep running without a
//! restart. Where etcd's response is known, the member must give the same one.
//!
//! [`garbage`] has input that isn't gRPC, and [`messages`] has calls that no generated client would send.

pub mod garbage;
pub mod messages;

use super::Plan;
use crate::cluster::local::{CLUSTER_TIMEOUT, Cluster};
use crate::cluster::process::check_no_panic;
use crate::cluster::program::Program;
use crate::raw::{call, call_as, dial, is_from_server};
use anyhow::{Context as _, Result, ensure};
use messages::{nested_txn, noise};
use rand::SeedableRng;
use rand::rngs::StdRng;

/// The peer calls that are sent without a valid caller identity.
const PEER_CALLS: &[&str] = &[
    "/quorate.peer.v1.Peer/Append",
    "/quorate.peer.v1.Peer/Heartbeat",
    "/quorate.peer.v1.Peer/Calls",
    "/quorate.peer.v1.Peer/Vote",
    "/quorate.peer.v1.Peer/TransferLeader",
    "/quorate.peer.v1.Peer/OfferSnapshot",
    "/quorate.peer.v1.Peer/InstallSnapshot",
    "/quorate.peer.v1.Peer/ReadIndex",
    "/quorate.peer.v1.Peer/Forward",
    "/quorate.peer.v1.Peer/Hello",
];

/// Checks that members survive garbage and malformed requests, and respond to them correctly.
pub async fn run(plan: &Plan) -> Result<String> {
    let mut random = StdRng::seed_from_u64(plan.seed);
    let mut cluster = plan.cluster(3).await?;
    let all: Vec<usize> = cluster.nodes().collect();
    let processes = processes(&mut cluster)?;
    let mut held = Vec::new();
    let mut thrown = 0;
    for &node in &all {
        for address in [cluster.client_address(node), cluster.peer_address(node)] {
            for piece in garbage::pieces(&mut random) {
                let stream = piece.send_to(&address).await;
                held.extend(stream.with_context(|| format!("{} at {address}", piece.name))?);
                thrown += 1;
                let still_serves = still_serves(&cluster, node, thrown).await;
                still_serves.with_context(|| format!("n{node} after {}", piece.name))?;
            }
        }
    }

    let mut asked = 0;
    for message in messages::all(plan.program, &mut random) {
        for &node in &all {
            let channel = dial(&cluster.client_address(node)).await?;
            let answer = call(channel, message.path, message.bytes.clone()).await;
            let context = || format!("{} to n{node}: {answer:?}", message.name);
            message.expected.check(&answer).with_context(context)?;
            asked += 1;
            still_serves(&cluster, node, thrown + asked)
                .await
                .with_context(context)?;
        }
    }
    if plan.program == Program::Quorate {
        asked += call_as_unknown_peers(&cluster, &mut random).await?;
        still_serves(&cluster, 1, thrown + asked).await?;
    }
    drop(held);

    cluster.wait_same_state(&all, CLUSTER_TIMEOUT).await?;
    ensure!(
        self::processes(&mut cluster)? == processes,
        "a member has restarted"
    );
    check_no_panics(&mut cluster)?;
    Ok(format!(
        "{thrown} pieces of garbage and {asked} hostile messages; the same processes go on"
    ))
}

/// Checks that the member serves a new client.
async fn still_serves(cluster: &Cluster, node: usize, count: usize) -> Result<()> {
    let mut client = cluster.client(node, CLUSTER_TIMEOUT)?;
    let value = count.to_string();
    client.put("alive", value.clone()).await.context("put")?;
    let (_, found) = client.get("alive").await.context("get")?;
    ensure!(found.is_some_and(|kv| kv.value == value), "stale read");
    Ok(())
}

fn processes(cluster: &mut Cluster) -> Result<Vec<u32>> {
    let nodes = cluster.nodes();
    let pid = |node| cluster.member(node)?.pid().context("a member has ended");
    nodes.map(pid).collect()
}

/// Searches the logs, because a panic that a task swallowed shows up only there.
fn check_no_panics(cluster: &mut Cluster) -> Result<()> {
    for node in cluster.nodes() {
        check_no_panic(cluster.member(node)?.log()).with_context(|| format!("n{node}"))?;
    }
    Ok(())
}

/// Calls the first member's peer port with missing or wrong identities, and expects rejections. Returns the number of
/// calls.
async fn call_as_unknown_peers(cluster: &Cluster, random: &mut StdRng) -> Result<usize> {
    let header = async |node| {
        let status = cluster.client(node, CLUSTER_TIMEOUT)?.status().await?;
        status.header.context("a status without a header")
    };
    let (me, peer) = (header(1).await?, header(2).await?.member_id);
    let (id, me) = (me.cluster_id, me.member_id);
    let introduced = |cluster: u64, to: u64, protocol: u64| {
        vec![
            ("quorate-cluster", cluster),
            ("quorate-from", peer),
            ("quorate-to", to),
            ("quorate-incarnation", 7),
            ("quorate-protocol", protocol),
        ]
    };
    let introductions = [
        Vec::new(),
        introduced(id ^ 1, me, 1),
        introduced(id, peer, 1),
        introduced(id, me, 99),
    ];
    let messages = [Vec::new(), noise(random, 3_000), nested_txn(10_000)];
    let mut asked = 0;
    for path in PEER_CALLS {
        for message in &messages {
            for introduction in &introductions {
                let channel = dial(&cluster.peer_address(1)).await?;
                let answer = call_as(channel, path, message.clone().into(), introduction).await;
                let refused = answer.as_ref().is_err_and(is_from_server);
                ensure!(refused, "{path}, {introduction:?}: {answer:?}");
                asked += 1;
            }
        }
    }
    Ok(asked)
}
