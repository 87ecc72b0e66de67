//! Checks each cell of the manual's table of states and requests.

use crate::availability::fill_first_disk;
use crate::harness::auth::{get, put};
use crate::harness::{Cluster, eventually};
use quorate::client::NOT_SERVING;
use quorate::proto::etcdserverpb::watch_request::RequestUnion;
use quorate::proto::etcdserverpb::{
    LeaseKeepAliveRequest, RangeRequest, ResponseHeader, StatusRequest, WatchCreateRequest,
    WatchRequest,
};
use std::time::Duration;
use tokio_stream::{StreamExt, once, pending};
use tonic::Status;

const MANUAL: &str = include_str!("../../docs/architecture.md");

async fn ask(
    cluster: &Cluster,
    number: usize,
    column: &str,
) -> Result<Option<ResponseHeader>, Status> {
    let mut kv = cluster.kv(number);
    Ok(match column {
        "write" => kv.put(put("a", "2")).await?.into_inner().header,
        "read" | "serializable read" => {
            let serializable = column != "read";
            kv.range(RangeRequest {
                serializable,
                ..get("a")
            })
            .await?
            .into_inner()
            .header
        }
        "renewal" => {
            let request = once(LeaseKeepAliveRequest { id: 4 });
            let answers = cluster.lease(number).lease_keep_alive(request).await?;
            answers.into_inner().message().await?.unwrap().header
        }
        "new watch" => {
            let request_union = Some(RequestUnion::CreateRequest(WatchCreateRequest {
                key: "a".into(),
                ..WatchCreateRequest::default()
            }));
            let answers = cluster
                .watch(number)
                .watch(once(WatchRequest { request_union }).chain(pending()))
                .await?;
            answers.into_inner().message().await?.unwrap().header
        }
        "status" => {
            cluster
                .maintenance(number)
                .status(StatusRequest {})
                .await?
                .into_inner()
                .header
        }
        _ => panic!("no request for the column {column:?}"),
    })
}

fn row(start: &str) -> Vec<&'static str> {
    let table = &MANUAL[MANUAL.find("| state | write |").unwrap()..];
    let mut rows = table
        .lines()
        .filter_map(|it| it.strip_prefix(&format!("| {start} |")));
    rows.next()
        .unwrap()
        .split_terminator('|')
        .map(str::trim)
        .collect()
}

async fn assert_row(cluster: &Cluster, number: usize, state: &str) {
    let id = cluster.member_id(number).await;
    let handling = async |column| match ask(cluster, number, column).await {
        Ok(header) if header.unwrap().member_id == id => "local".to_owned(),
        Ok(_) => "relayed".to_owned(),
        Err(status) if status.message().starts_with(NOT_SERVING) => "rejected".to_owned(),
        Err(status) => status.to_string(),
    };
    let expected = row(state);
    // A member that has just restarted rejects every call, until it knows that it is stranded.
    eventually(state, async || {
        let reads = [handling("read").await, handling("serializable read").await];
        (reads[..] == expected[1..3]).then_some(())
    })
    .await;
    let mut seen = Vec::new();
    for column in row("state") {
        seen.push(handling(column).await);
    }
    assert_eq!(seen, expected, "{state}");
}

/// Returns the cluster, its leader and a follower.
async fn serving() -> (Cluster, usize, usize) {
    let cluster = Cluster::started_with_election_timeout(3, Duration::from_millis(700));
    for number in 0..3 {
        cluster.put(number, "a", "1").await;
    }
    let leader = cluster.leader().await;
    (cluster, leader, (leader + 1) % 3)
}

#[tokio::test]
async fn member_that_loses_all_links_and_restarts() {
    let (mut cluster, _, follower) = serving().await;
    assert_row(&cluster, follower, "serving").await;
    cluster.cuts.cut_off(follower);
    assert_row(&cluster, follower, "cut off").await;
    cluster.stop(follower);
    cluster.start(follower);
    assert_row(&cluster, follower, "starting or stranded").await;
}

#[tokio::test]
async fn member_that_loses_only_its_link_to_the_leader() {
    const DETOUR: &str = "cut off or starting, but a peer has a leader";
    let (cluster, leader, follower) = serving().await;
    cluster.cuts.cut_link(leader, follower);
    assert_row(&cluster, follower, DETOUR).await;
    assert_eq!(cluster.get(follower, "a", true).await.as_deref(), Some("2"));
    cluster.cuts.heal();
    assert_row(&cluster, follower, "serving").await;
}

#[tokio::test]
async fn member_that_lags() {
    let (cluster, leader, follower) = serving().await;
    cluster.gates[follower].hang();
    for _ in 0..200 {
        cluster.put(leader, "a", "1").await;
    }
    assert_row(&cluster, follower, "relaying").await;
    cluster.gates[follower].release();
}

#[tokio::test]
async fn member_with_a_full_disk() {
    let (cluster, ..) = serving().await;
    fill_first_disk(&cluster).await;
    assert_row(&cluster, 0, "relaying").await;
}
