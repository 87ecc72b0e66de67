//! Every member is killed and every disk is deleted, three times in a row.

use super::s3::S3;
use super::{Archive, BEHIND, between, caught_up, leads, metric, succeeded};
use crate::harness::eventually;
use crate::harness::process::{Place, Server};
use parking_lot::Mutex;
use quorate::client::Client;
use quorate::env::Env;
use quorate::proto::etcdserverpb::PutRequest;
use rand::{Rng, RngExt};
use rustix::process::Signal;
use std::sync::Arc;
use std::time::{Duration, Instant};

/// The time at which each write was acknowledged. Element N belongs to the put of the key `k/N`.
type Acknowledged = Arc<Mutex<Vec<Instant>>>;

async fn write_forever(endpoints: Vec<String>, acknowledged: Acknowledged) {
    let timeout = Duration::from_secs(2);
    let client = Client::new(&Env::real().network, &endpoints, timeout, timeout);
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

/// Restores three members. The first gets the archive's newest state. The other two get the same state, by using the
/// flags that the first restore printed.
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
#[ignore = "needs an S3 server"]
async fn restore_after_total_loss_lacks_only_the_newest_writes() {
    let (_s3, archive) = S3::started().await;
    let (mut members, _) = Server::three(|| archive.member());
    let acknowledged = Acknowledged::default();
    for round in 0..3 {
        caught_up(&members[0]).await;
        let endpoints = members.iter().map(|it| it.place.endpoint.clone());
        let writer = tokio::spawn(write_forever(endpoints.collect(), acknowledged.clone()));
        let more_writes = async |count: usize| {
            // The time limit applies to each write, because their rate depends on the machine.
            let before = acknowledged.lock().len();
            for goal in before + 1..=before + count {
                eventually("another write", async || {
                    (acknowledged.lock().len() >= goal).then_some(())
                })
                .await;
            }
        };
        more_writes(50).await;
        let leader = eventually("a leader", async || members.iter().position(leads)).await;
        // The leader is paused in the second round, and killed in the third.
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

        // How many writes can be lost depends on the machine's speed, so compare the loss with the archive lag that a
        // member reports.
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
            let is_within_reported_lag = keys.len() >= before_asking
                || asked - first_lost <= behind + Duration::from_secs(5);
            assert!(
                is_within_reported_lag,
                "{} of {before_asking} writes are left",
                keys.len()
            );
        }
        acknowledged.resize(keys.len(), killed);
    }
    caught_up(&members[0]).await;
    archive.assert_matches(&members[0]);
    assert_eq!(
        archive.list().matches("restorable  ").count(),
        4,
        "one timeline for each cluster"
    );
}

#[tokio::test]
#[ignore = "needs an S3 server"]
async fn large_base_snapshot_is_uploaded_in_parts() {
    let (_s3, archive) = S3::started().await;
    let mut member = Server::started(&[]);
    fill(&member, 20).await;
    member.restart_with(archive.member(), &[]);
    member.becomes_ready();
    caught_up(&member).await;
    let base = &archive.objects(|name| name == "base")[0];
    assert!(base.metadata().unwrap().len() > 20 << 20);
    archive.assert_matches(&member);
}

/// Writes `mebibytes` MiB of incompressible values.
pub(super) async fn fill(member: &Server, mebibytes: usize) {
    let timeout = crate::harness::process::TIMEOUT;
    let endpoints = std::slice::from_ref(&member.place.endpoint);
    let client = Client::new(&Env::real().network, endpoints, timeout, timeout);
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
