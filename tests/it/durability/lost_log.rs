//! A member that has lost the last entries of its log. That looks the same as a torn write if the member has also lost
//! its seal, the file that records how far the log is durable.

use crate::harness::{Cluster, eventually};
use quorate::config::Config;
use quorate::proto::etcdserverpb::{MemberListRequest, StatusRequest};
use std::fs;
use std::path::{Path, PathBuf};

/// Where the records of a segment begin (`docs/storage-format.md`).
const RECORDS_AT: usize = 4096;

/// The directory of a stopped member's state.
fn state_of(data_dir: &Path) -> PathBuf {
    let member = data_dir.join("member");
    let name = fs::read_to_string(member.join("state.current")).unwrap();
    member.join(name.trim())
}

/// Copies a directory of files.
fn copy(from: &Path, to: &Path) {
    fs::create_dir_all(to).unwrap();
    for file in fs::read_dir(from).unwrap() {
        let file = file.unwrap();
        fs::copy(file.path(), to.join(file.file_name())).unwrap();
    }
}

/// Flips a bit of the last record of a stopped member's log.
fn damage_last_record(data_dir: &Path) {
    let names = fs::read_dir(data_dir.join("member/log")).unwrap();
    let mut segments: Vec<PathBuf> = names.map(|name| name.unwrap().path()).collect();
    segments.retain(|path| path.extension().is_some_and(|name| name != "spare"));
    segments.sort();
    let (path, mut bytes, last) = segments
        .into_iter()
        .rev()
        .find_map(|path| {
            let bytes = fs::read(&path).unwrap();
            let last = bytes.iter().rposition(|byte| *byte != 0)?;
            (last >= RECORDS_AT).then_some((path, bytes, last))
        })
        .expect("the log has a record");
    bytes[last] ^= 1;
    fs::write(path, bytes).unwrap();
}

async fn term(cluster: &Cluster, number: usize) -> u64 {
    let status = cluster.maintenance(number).status(StatusRequest {}).await;
    status.unwrap().into_inner().raft_term
}

/// Waits until all members have published their client URLs, and member `number` has published those in `config`. After
/// that, the members propose no more entries of their own.
async fn published(cluster: &Cluster, number: usize, config: &Config) {
    eventually("the members to publish their URLs", async || {
        let mut client = cluster.cluster_api(number);
        let list = MemberListRequest { linearizable: true };
        let members = client.member_list(list).await.ok()?.into_inner().members;
        let all = members.iter().all(|member| {
            if member.name == config.name {
                member.client_ur_ls == config.advertise_client_urls
            } else {
                !member.client_ur_ls.is_empty()
            }
        });
        all.then_some(())
    })
    .await;
}

/// Found by seed 149 of the simulation. The leader must keep running when a follower has lost entries that it had
/// acknowledged.
#[tokio::test]
async fn follower_gets_lost_entries_back_from_the_leader_that_it_acknowledged_them_to() {
    let mut cluster = Cluster::started_with_slow_elections(3);
    let leader = cluster.leader().await;
    let victim = (leader + 1) % 3;
    let mut config = cluster.config(victim);
    published(&cluster, victim, &config).await;
    config.advertise_client_urls = vec!["http://elsewhere:2379".to_owned()];
    cluster.put(leader, "k", "before").await;
    cluster.converged().await;
    let vote = cluster.data_dir(victim).join("member/vote");
    eventually("the vote's second copy", async || {
        vote.exists().then_some(())
    })
    .await;
    cluster.stop(victim);
    // The state is flushed when the member stops, and rarely before. Putting this older copy back later simulates a
    // SIGKILL.
    let data_dir = cluster.data_dir(victim);
    let older = tempfile::tempdir().unwrap();
    copy(&state_of(&data_dir), older.path());
    cluster.start_with(victim, config.clone());
    // The leader must have received this member's acknowledgement of the last entry. Otherwise, losing that entry would
    // be an ordinary torn write. An acknowledgement sent during shutdown can get lost, so make the last commit depend
    // on it: wait until all URLs are published, and stop the third member.
    published(&cluster, victim, &config).await;
    let third = 3 - leader - victim;
    cluster.stop(third);
    for n in 0..20 {
        cluster.put(leader, "k", &format!("{n}")).await;
    }
    let led = term(&cluster, leader).await;
    cluster.stop(victim);
    let state = state_of(&data_dir);
    fs::remove_dir_all(&state).unwrap();
    copy(older.path(), &state);
    damage_last_record(&data_dir);
    // A power failure can lose the seal.
    fs::remove_file(data_dir.join("member/seal")).unwrap();

    cluster.start_with(victim, config);
    cluster.put(leader, "k", "after").await;
    let repairs = fs::read_to_string(data_dir.join("member/repairs.json")).unwrap();
    assert!(
        repairs.contains("had acknowledged everything up to"),
        "{repairs}"
    );
    assert_eq!(
        term(&cluster, leader).await,
        led,
        "there must be no election"
    );
    // Stop the leader while its follower still runs. Otherwise its shutdown would wait for a successor.
    cluster.stop(leader);
}
