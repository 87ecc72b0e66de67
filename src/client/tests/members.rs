//! Tests of following the member list. Every mock gives the same answer to all calls.

use super::member::{Act, Stage, client, member};
use crate::Client;
use crate::members::PERIOD;
use prost::Message;
use quorate_base::env::network_memory::MemoryNetwork;
use quorate_proto::etcdserverpb::{Member, MemberListResponse, ResponseHeader};
use tokio::time::sleep;

fn lists(stage: &Stage, cluster_id: u64, urls: &[&str]) {
    let members = urls.iter().map(|it| Member {
        client_ur_ls: vec![(*it).to_owned()],
        ..Member::default()
    });
    let list = MemberListResponse {
        header: Some(ResponseHeader {
            cluster_id,
            ..ResponseHeader::default()
        }),
        members: members.collect(),
    };
    let act = || Act {
        answers: vec![list.encode_to_vec()],
        ending: Some((0, "")),
    };
    stage.lock().unwrap().acts = std::iter::repeat_with(act).take(100).collect();
}

async fn endpoints_later(client: &Client) -> Vec<String> {
    sleep(PERIOD * 2).await;
    client
        .connections()
        .iter()
        .map(|it| it.address.clone())
        .collect()
}

#[tokio::test(start_paused = true)]
async fn members_come_and_go_but_a_load_balancer_stays() {
    let network = MemoryNetwork::default();
    let mut stages = Vec::new();
    for address in ["balancer:1", "a:1", "b:1", "c:1"] {
        stages.push(member(&network, address, Vec::new()).await);
    }
    let all_list = |urls: &[&str]| stages.iter().for_each(|it| lists(it, 7, urls));
    all_list(&["http://a:1", "http://b:1"]);
    let client = client(&network, &["balancer:1", "a:1"]).following_members();
    assert_eq!(endpoints_later(&client).await, ["balancer:1", "a:1", "b:1"]);
    all_list(&["http://b:1", "http://c:1"]);
    assert_eq!(endpoints_later(&client).await, ["balancer:1", "b:1", "c:1"]);

    drop(client);
    let calls = || {
        stages
            .iter()
            .map(|it| it.lock().unwrap().heard.len())
            .sum::<usize>()
    };
    sleep(PERIOD).await;
    let before = calls();
    sleep(PERIOD * 10).await;
    assert_eq!(calls(), before, "the task ends with the client");
}

#[tokio::test(start_paused = true)]
async fn only_serving_members_of_the_same_cluster_are_used() {
    let network = MemoryNetwork::default();
    let urls = [
        "http://stranger:1",
        "http://learner:1",
        "http://down:1",
        "nonsense",
    ];
    let rejection = || Act {
        answers: Vec::new(),
        ending: Some((9, "etcdserver: rpc not supported for learner")),
    };
    let learner = member(
        &network,
        "learner:1",
        std::iter::repeat_with(rejection).take(100).collect(),
    )
    .await;
    lists(&member(&network, "stranger:1", Vec::new()).await, 8, &urls);
    lists(&member(&network, "a:1", Vec::new()).await, 7, &urls);
    let client = client(&network, &["a:1"]).following_members();
    assert_eq!(endpoints_later(&client).await, ["a:1"]);
    lists(&learner, 7, &urls);
    assert_eq!(endpoints_later(&client).await, ["a:1", "learner:1"]);
}

#[tokio::test(start_paused = true)]
async fn client_with_tls_gains_no_endpoint_without_it() {
    let network = MemoryNetwork::default();
    let plain = member(&network, "plain:1", Vec::new()).await;
    lists(&plain, 7, &["http://plain:1"]);
    lists(
        &member(&network, "a:1", Vec::new()).await,
        7,
        &["http://plain:1"],
    );
    let client = client(&network, &["a:1", "https://b:1"]).following_members();
    assert_eq!(endpoints_later(&client).await.len(), 2);
    assert!(plain.lock().unwrap().heard.is_empty());
}
