//! Every member is killed and every disk is deleted, three times in a row.

use super::s3::S3;
use super::{Archive, BEHIND, between, caught_up, leads, metric, succeeded};
use crate::common::eventually;
use crate::common::process::{Place, Server};
use parking_lot::Mutex;
use quorate::client::Client;
use quorate::env::Env;
use quorate::proto::etcdserverpb::PutRequest;
use rand::{Rng, RngCore};
use rustix::process::Signal;
use std::sync::Arc;
use std::time::{Duration, Instant};

/// When each write was acknowledged. Write number N is the key `k/N`.
type Acknowledged = Arc<Mutex<Vec<Instant>>>;

async fn write_forever(endpoints: Vec<String>, acknowledged: Acknowledged) {
    let patience = Duration::from_secs(2);
    let client = Client::new(&Env::real().network, &endpoints, patience, patience);
    loop {
        let request = PutRequest {
            key: format!("k/{:08}", acknowledged.lock().len()).into(),
            ..PutRequest::default()
        };
        if client.put(request).await.is_ok() {
            acknowledged.lock().push(Instant::now());
        }
    }
}

/// The first member restores the newest moment, and the others follow its advice.
fn restored(archive: &Archive) -> Vec<Server> {
    let places = [(); 3].map(|()| Place::new());
    let cluster = [0, 1, 2].map(|number| format!("n{number}={}", places[number].peer_url));
    let cluster = format!("--initial-cluster={}", cluster.join(","));
    let mut advice = String::new();
    let start = |(number, place): (usize, Place)| {
        let flags = [&format!("--name=n{number}"), cluster.as_str()];
        let data_dir = format!("--data-dir={}", place.data_dir.display());
        let own = [&data_dir, "--initial-advertise-peer-urls", &place.peer_url];
        let all = [&flags[..], &own, &Vec::from_iter(advice.split_whitespace())].concat();
        let report = succeeded(archive.run(&["snapshot", "restore"], &all));
        between(&report, "same state with: ", "\n").clone_into(&mut advice);
        Server::spawn(archive.member(), place, &flags)
    };
    let members: Vec<_> = places.into_iter().enumerate().map(start).collect();
    members.iter().for_each(Server::becomes_ready);
    members
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn a_cluster_that_loses_everything_comes_back_without_only_its_newest_writes() {
    let Some((_s3, archive)) = S3::started().await else {
        return;
    };
    let (mut members, _) = Server::three(|| archive.member());
    let acknowledged = Acknowledged::default();
    for round in 0..3 {
        caught_up(&members[0]).await;
        let endpoints = members.iter().map(|it| it.place.endpoint.clone());
        let writer = tokio::spawn(write_forever(endpoints.collect(), acknowledged.clone()));
        let more_writes = async |count: usize| {
            let goal = acknowledged.lock().len() + count;
            eventually("more writes", async || {
                (acknowledged.lock().len() >= goal).then_some(())
            })
            .await;
        };
        more_writes(50).await;
        let leader = eventually("a leader", async || members.iter().position(leads)).await;
        // In the second round the leader stands still for a while, and in the third it dies.
        if let Some(signal) = [None, Some(Signal::STOP), Some(Signal::KILL)][round] {
            members[leader].signal(signal);
            more_writes(20).await;
            members[leader].signal(Signal::CONT);
        }
        let objects = archive.logs().len();
        eventually("more objects", async || {
            (archive.logs().len() > objects + 1).then_some(())
        })
        .await;
        more_writes(rand::rng().random_range(1..300)).await;

        // How much may be missing depends on the machine, so this holds a member to its own word.
        let (witness, asked) = (&members[(leader + 1) % 3], Instant::now());
        let before_asking = acknowledged.lock().len();
        witness.text(&["get", "any"]);
        let behind = Duration::from_secs_f64(metric(witness, BEHIND).unwrap());
        members
            .iter()
            .for_each(|member| member.signal(Signal::KILL));
        let killed = Instant::now();
        writer.abort();
        writer.await.unwrap_err();
        members.clear();

        members = restored(&archive);
        let keys = members[2].text(&["get", "--prefix", "k/", "--keys-only"]);
        let keys: Vec<_> = keys.split_whitespace().collect();
        let expected = (0..keys.len()).map(|number| format!("k/{number:08}"));
        assert_eq!(
            keys,
            Vec::from_iter(expected),
            "only the newest may be missing"
        );
        let mut acknowledged = acknowledged.lock();
        if let Some(&first_lost) = acknowledged.get(keys.len()) {
            println!(
                "lost the last {:?}; the lag was {behind:?}",
                killed - first_lost
            );
            let is_owned_up_to = keys.len() >= before_asking
                || asked - first_lost <= behind + Duration::from_secs(5);
            assert!(
                is_owned_up_to,
                "{} of {before_asking} writes are left",
                keys.len()
            );
        }
        acknowledged.resize(keys.len(), killed);
    }
    caught_up(&members[0]).await;
    archive.proves(&members[0]);
    assert_eq!(
        archive.list().matches("restorable  ").count(),
        4,
        "one line for each life"
    );
}

#[tokio::test]
async fn a_large_base_is_uploaded_in_parts() {
    let Some((_s3, archive)) = S3::started().await else {
        return;
    };
    let mut member = Server::started(&[]);
    fill(&member, 20).await;
    member.give_way_to(archive.member(), &[]);
    member.becomes_ready();
    caught_up(&member).await;
    let base = &archive.objects(|name| name == "base")[0];
    assert!(base.metadata().unwrap().len() > 20 << 20);
    archive.proves(&member);
}

/// Writes so many mebibytes that cannot be compressed.
pub(super) async fn fill(member: &Server, mebibytes: usize) {
    let patience = crate::common::process::PATIENCE;
    let endpoints = std::slice::from_ref(&member.place.endpoint);
    let client = Client::new(&Env::real().network, endpoints, patience, patience);
    for number in 0..mebibytes {
        let mut value = vec![0; 1 << 20];
        rand::rng().fill_bytes(&mut value);
        let request = PutRequest {
            key: format!("large/{number}").into(),
            value: value.into(),
            ..PutRequest::default()
        };
        client.put(request).await.unwrap();
    }
}
