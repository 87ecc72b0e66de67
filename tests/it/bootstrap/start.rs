//! Restarts: after a crash at a bad moment, with missing files, with a newer build's directory, and with different
//! flags.

use crate::harness::process::{Server, serve};
use crate::harness::{Cluster, eventually};
use quorate::proto::etcdserverpb::{DefragmentRequest, PutRequest};
use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};

fn member_dir(cluster: &Cluster, number: usize) -> PathBuf {
    cluster.data_dir(number).join("member")
}

/// Clears the `bootstrapped` marker, as if the member had crashed before it recorded that it is allowed to vote.
fn unmark(cluster: &Cluster, number: usize) {
    let path = member_dir(cluster, number).join("identity.json");
    let identity = fs::read_to_string(&path).unwrap();
    let unmarked = identity.replace("\"bootstrapped\": true", "\"bootstrapped\": false");
    assert_ne!(identity, unmarked);
    let unmarked = unmarked.replace("checksum", "ignored");
    fs::write(&path, unmarked).unwrap();
}

fn is_marked(cluster: &Cluster, number: usize) -> bool {
    let path = member_dir(cluster, number).join("identity.json");
    let identity = fs::read_to_string(path).unwrap();
    identity.contains("\"bootstrapped\": true")
}

async fn end_of(cluster: &mut Cluster, number: usize) -> String {
    let member = cluster.take(number);
    let end = tokio::task::spawn_blocking(|| member.end()).await.unwrap();
    format!("{:#}", end.unwrap_err())
}

async fn finds(cluster: &Cluster, number: usize, key: &str, value: &str) {
    let found = eventually("the old value", async || {
        cluster.get(number, key, false).await
    })
    .await;
    assert_eq!(found, value);
}

#[tokio::test]
async fn crash_before_bootstrap_is_followed_by_a_normal_first_start() {
    let mut cluster = Cluster::started(1);
    cluster.put(0, "a", "1").await;
    cluster.stop(0);
    unmark(&cluster, 0);
    let member = member_dir(&cluster, 0);
    for entry in fs::read_dir(&member).unwrap() {
        let entry = entry.unwrap();
        if entry.file_type().unwrap().is_dir() {
            fs::remove_dir_all(entry.path()).unwrap();
        }
    }
    fs::remove_file(member.join("state.current")).unwrap();
    fs::remove_file(member.join("seal")).unwrap();
    fs::write(member.join("vote"), "").unwrap();
    cluster.start(0);
    cluster.put(0, "b", "2").await;
    assert!(is_marked(&cluster, 0));
}

#[tokio::test]
async fn crash_between_the_first_entry_and_the_bootstrapped_marker_loses_nothing() {
    for size in [1, 3] {
        let mut cluster = Cluster::started(size);
        cluster.put(0, "a", "1").await;
        cluster.converged().await;
        for number in 0..size {
            cluster.stop(number);
            unmark(&cluster, number);
        }
        for number in 0..size {
            cluster.start(number);
        }
        cluster.put(0, "b", "2").await;
        for number in 0..size {
            finds(&cluster, number, "a", "1").await;
            assert!(is_marked(&cluster, number));
        }
    }
}

#[test]
fn member_without_any_copy_of_its_vote_does_not_vote() {
    let (mut members, flags) = Server::three(serve);
    let (member, flags) = (&mut members[0], flags[0].each_ref().map(String::as_str));
    member.kill();
    let dir = member.place.data_dir.join("member");
    fs::remove_dir_all(dir.join("log")).unwrap();
    for name in ["vote", "seal"] {
        fs::write(dir.join(name), "").unwrap();
    }
    // The first start leaves an empty log, which the second must not trust.
    for _ in 0..2 {
        member.spawn_again(serve(), &flags);
        member.wait_for_log("can never vote safely again");
        member.kill();
    }
}

#[tokio::test]
async fn restart_does_not_depend_on_the_initial_cluster_flags() {
    let mut cluster = Cluster::started(3);
    cluster.put(0, "a", "1").await;
    cluster.stop(1);
    let mut config = cluster.config(1);
    config.initial_cluster = vec![(config.name.clone(), config.advertise_peer_urls.clone())];
    config.initial_cluster_token = "etcd-cluster".to_owned();
    cluster.start_with(1, config.clone());
    finds(&cluster, 1, "a", "1").await;
    cluster.converged().await;
    // Changed values are ignored too: another token, a longer member list, or a new address.
    config.initial_cluster_token = "another".to_owned();
    let mut longer = cluster.config(1);
    let newcomer = ("n3".to_owned(), vec!["http://peer-3:2380".to_owned()]);
    longer.initial_cluster.push(newcomer);
    let mut moved = cluster.config(1);
    moved.advertise_peer_urls = vec!["http://elsewhere:2380".to_owned()];
    moved.initial_cluster[1].1 = moved.advertise_peer_urls.clone();
    for (number, flags) in [config, longer, moved].into_iter().enumerate() {
        cluster.stop(1);
        cluster.start_with(1, flags);
        cluster.put(0, "b", &number.to_string()).await;
        finds(&cluster, 1, "b", &number.to_string()).await;
        cluster.converged().await;
    }
}

/// Every file under `dir`, with its contents.
fn contents(dir: &Path) -> BTreeMap<PathBuf, Vec<u8>> {
    let mut found = BTreeMap::new();
    for entry in fs::read_dir(dir).unwrap() {
        let entry = entry.unwrap();
        if entry.file_type().unwrap().is_dir() {
            found.insert(entry.path(), Vec::new());
            found.append(&mut contents(&entry.path()));
        } else {
            found.insert(entry.path(), fs::read(entry.path()).unwrap());
        }
    }
    found
}

fn newer_identity(member: &Path) {
    let path = member.join("identity.json");
    let identity = fs::read_to_string(&path).unwrap();
    let mut newer: serde_json::Value = serde_json::from_str(&identity).unwrap();
    newer["format_version"] = 99.into();
    fs::write(&path, newer.to_string()).unwrap();
}

fn newer_state(member: &Path) {
    fs::write(member.join("state-000001/FORMAT"), "99\n").unwrap();
}

fn newer_log(member: &Path) {
    let names = fs::read_dir(member.join("log")).unwrap();
    let paths = names.map(|entry| entry.unwrap().path());
    let mut segments: Vec<_> = paths
        .filter(|path| path.extension().is_some_and(|ending| ending != "spare"))
        .collect();
    segments.sort();
    let last = segments.last().unwrap();
    let mut bytes = fs::read(last).unwrap();
    bytes[8..12].copy_from_slice(&99_u32.to_le_bytes());
    fs::write(last, bytes).unwrap();
}

fn newer_snapshot(member: &Path) {
    let dir = member.join("snapshot/1-1-0");
    fs::create_dir_all(&dir).unwrap();
    fs::write(dir.join("manifest.json"), "{\"format_version\": 99}").unwrap();
}

#[tokio::test]
async fn directory_of_a_newer_build_is_rejected_without_being_modified() {
    let parts: [fn(&Path); 4] = [newer_identity, newer_state, newer_log, newer_snapshot];
    for make_newer in parts {
        let mut cluster = Cluster::started(1);
        cluster.put(0, "a", "1").await;
        cluster.stop(0);
        make_newer(&member_dir(&cluster, 0));
        // A normal start would delete these leftovers of an interrupted snapshot build or install.
        fs::create_dir_all(member_dir(&cluster, 0).join("snapshot/tmp-1")).unwrap();
        fs::create_dir_all(member_dir(&cluster, 0).join("state-000009")).unwrap();
        let before = contents(&cluster.data_dir(0));
        cluster.start(0);
        let reason = end_of(&mut cluster, 0).await;
        assert!(
            reason.contains("99") && reason.contains("newer"),
            "{reason}"
        );
        assert!(!reason.contains('\n'), "expected one line: {reason}");
        let after = contents(&cluster.data_dir(0));
        assert!(before == after, "the directory was modified: {reason}");
    }
}

#[tokio::test]
async fn damaged_snapshot_is_discarded_at_startup() {
    let mut cluster = Cluster::started(1);
    cluster.put(0, "a", "1").await;
    cluster.stop(0);
    let dir = member_dir(&cluster, 0).join("snapshot/1-1-0");
    fs::create_dir_all(&dir).unwrap();
    fs::write(dir.join("manifest.json"), "{ damaged").unwrap();
    cluster.start(0);
    finds(&cluster, 0, "a", "1").await;
    assert!(!dir.exists());
}

/// Writes 12 MiB of incompressible values, so that a defragmentation is still running when the member stops.
async fn put_a_lot(cluster: &Cluster) {
    let mut noise = 1_u64;
    let words = std::iter::repeat_with(|| {
        noise ^= noise << 13;
        noise ^= noise >> 7;
        noise ^= noise << 17;
        noise.to_le_bytes()
    });
    let mut bytes = words.flatten();
    let mut kv = cluster.kv(0);
    for number in 0..12 {
        let value: Vec<u8> = bytes.by_ref().take(1 << 20).collect();
        let request = PutRequest {
            key: format!("much-{number}").into(),
            value: value.into(),
            ..PutRequest::default()
        };
        kv.put(request).await.unwrap();
    }
}

/// A stopped member must release its directory, whatever its threads were doing.
#[tokio::test]
async fn member_stopped_during_defragmentation_restarts_immediately() {
    let mut cluster = Cluster::started(1);
    cluster.put(0, "a", "1").await;
    put_a_lot(&cluster).await;
    for _ in 0..3 {
        let mut maintenance = cluster.maintenance(0);
        maintenance.defragment(DefragmentRequest {}).await.unwrap();
        drop(maintenance);
        // Stop the member on another thread, so that this thread can close the client's connection. Otherwise the
        // member would wait for that client.
        let member = cluster.take(0);
        let end = tokio::task::spawn_blocking(|| member.stop()).await;
        end.unwrap().unwrap();
        cluster.start(0);
        finds(&cluster, 0, "a", "1").await;
    }
}
