//! Every later version must be able to read the data that released versions wrote.
//!
//! `tests/data/` has a directory for each commit that changed a format. It holds the data of three members that were
//! killed under load (`killed`, with a backup from just before) or stopped cleanly (`stopped`). The first release's
//! directory also has the responses that its own client got. The later samples are the same members, upgraded. A member
//! with users has a separate sample.

use crate::harness::auth::{BAD_TOKEN, DENIED, NO_USER, get, of, put, refused};
use crate::harness::{Cluster, eventually, http};
use quorate::client::OVER_QUOTA;
use quorate::config::Config;
use quorate::env::Env;
use quorate::proto::etcdserverpb::{
    AuthUserListRequest, HashKvRequest, LeaseTimeToLiveRequest, RangeRequest,
};
use quorate::proto::quorate::PastRequest;
use quorate_directory::restore::{Restore, restore};
use quorate_store::state_machine::{StateMachine, StateOptions};
use serde_json::Value;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

const RELEASED: &[&str] = &["d5ad30e", "level-1"];
/// The last revision in the samples, and the ID of a lease that has one key. Both come from the samples' README.
const REVISION: i64 = 83;
const LEASE: i64 = 0x2452_49d0_5b75_c13d;

fn sample(version: &str, file: &str) -> PathBuf {
    let data = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/data");
    data.join(version).join(file)
}

fn json(file: &str) -> Value {
    let packed = file.ends_with(".xz");
    let mut command = Command::new(if packed { "xz" } else { "cat" });
    if packed {
        command.arg("-dc");
    }
    let output = command.arg(sample(RELEASED[0], file)).output().unwrap();
    assert!(output.status.success(), "{output:?}");
    serde_json::from_slice(&output.stdout).unwrap()
}

fn unpack(version: &str, file: &str) -> tempfile::TempDir {
    let dir = tempfile::tempdir().unwrap();
    let mut tar = Command::new("tar");
    tar.arg("-xJf").arg(sample(version, file)).arg("-C");
    let status = tar.arg(dir.path()).stdout(Stdio::null()).status().unwrap();
    assert!(status.success(), "tar of {file}");
    dir
}

/// The config of the sample's member `n1`, `n2` or `n3`, with its original data and peer address.
fn member(cluster: &Cluster, number: usize, data: &Path) -> Config {
    let peer = |number: usize| format!("127.0.0.1:{}", 27380 + 10 * number);
    let url = |number| format!("http://{}", peer(number));
    let name = |number: usize| format!("n{}", number + 1);
    Config {
        name: name(number),
        data_dir: data.join("three").join(name(number)),
        listen_peer: vec![peer(number)],
        advertise_peer_urls: vec![url(number)],
        initial_cluster: (0..3).map(|n| (name(n), vec![url(n)])).collect(),
        initial_cluster_token: "etcd-cluster".to_owned(),
        ..cluster.config(number)
    }
}

/// Converts numbers to strings. The JSON gateway writes 64-bit integers as strings, but etcdctl writes them as numbers.
fn as_text(value: &Value) -> Value {
    match value {
        Value::Number(number) => Value::String(number.to_string()),
        Value::Array(items) => items.iter().map(as_text).collect(),
        Value::Object(fields) => {
            let fields = fields
                .iter()
                .map(|(key, value)| (key.clone(), as_text(value)));
            Value::Object(fields.collect())
        }
        other => other.clone(),
    }
}

async fn all_keys(cluster: &Cluster, number: usize, revision: i64) -> Value {
    let everything = format!(r#"{{"key":"AA==","range_end":"AA==","revision":"{revision}"}}"#);
    let answer = http::post(cluster, number, "/v3/kv/range", &everything).await;
    assert_eq!(answer.status, 200, "{}", answer.body);
    answer.json()["kvs"].clone()
}

/// Checks that a member has all the data that the first release had.
async fn assert_has_sample_data(cluster: &Cluster, number: usize) {
    eventually("a quorum", async || {
        cluster.get(number, "busy", false).await
    })
    .await;
    let all = json("all.json.xz");
    assert_eq!(
        all_keys(cluster, number, REVISION).await,
        as_text(&all["kvs"])
    );
    let past = json("past.json");
    assert_eq!(all_keys(cluster, number, 65).await, as_text(&past["kvs"]));
    let mut maintenance = cluster.maintenance(number);
    let hashed = maintenance.hash_kv(HashKvRequest { revision: REVISION });
    let hashed = hashed.await.unwrap().into_inner();
    let expected = &json("hashkv.json")[0]["HashKV"];
    assert_eq!(Value::from(hashed.hash), expected["hash"]);
    assert_eq!(
        Value::from(hashed.compact_revision),
        expected["compact_revision"]
    );
    let lease = LeaseTimeToLiveRequest {
        id: LEASE,
        keys: true,
    };
    let lease = cluster.lease(number).lease_time_to_live(lease).await;
    let lease = lease.unwrap().into_inner();
    assert_eq!(
        (lease.granted_ttl, &lease.keys[0][..]),
        (86_400, &b"leased"[..])
    );
}

#[tokio::test]
async fn directories_of_released_versions_keep_all_their_data() {
    for version in RELEASED {
        for file in ["killed.tar.xz", "stopped.tar.xz"] {
            let data = unpack(version, file);
            let mut cluster = Cluster::new(3);
            for number in 0..3 {
                let config = member(&cluster, number, data.path());
                cluster.start_with(number, config);
            }
            for number in 0..3 {
                assert_has_sample_data(&cluster, number).await;
            }
            cluster.put(1, "today", "too").await;
            for number in 0..3 {
                let read = cluster.get(number, "today", false).await;
                assert_eq!(read.as_deref(), Some("too"), "{file}, member {number}");
            }
        }
    }
}

/// Checks a sample with users. The hash and the lease are those that its own release reported.
async fn assert_has_data(cluster: &Cluster, number: usize, (hash, lease): (u32, i64)) {
    eventually("a login", async || {
        cluster.authenticate(number, "ann", "secret").await.ok()
    })
    .await;
    let root = cluster.token(number, "root").await;
    let hashed = cluster
        .maintenance(number)
        .hash_kv(of(&root, HashKvRequest { revision: 50 }))
        .await
        .unwrap()
        .into_inner();
    assert_eq!((hashed.hash, hashed.compact_revision), (hash, 40));
    let lease = LeaseTimeToLiveRequest {
        id: lease,
        keys: true,
    };
    let lease = cluster
        .lease(number)
        .lease_time_to_live(of(&root, lease))
        .await;
    assert_eq!(lease.unwrap().into_inner().keys, ["leased"]);
    refused(cluster.kv(number).range(get("app/x")).await, NO_USER);
}

#[tokio::test]
async fn directories_and_backup_written_by_commit_3b66a21_keep_all_their_data() {
    assert_keeps_data(
        "3b66a21",
        "three/backup.db",
        (3_625_172_237, 0x706f_6417_2646_ddc2),
    )
    .await;
}

#[tokio::test]
async fn directories_and_backup_written_by_commit_e75ffdd_keep_all_their_data() {
    assert_keeps_data(
        "e75ffdd",
        "three/backup.db",
        (2_636_262_540, 0x44c8_b1f5_aada_f9c0),
    )
    .await;
}

#[tokio::test]
async fn directories_and_backup_written_by_commit_5583af4_keep_all_their_data() {
    assert_keeps_data(
        "5583af4",
        "backup.db",
        (1_306_322_495, 0x31ea_fe97_9e0a_8f97),
    )
    .await;
}

#[tokio::test]
async fn directories_and_backup_written_by_commit_651d2e4_keep_all_their_data() {
    assert_keeps_data(
        "651d2e4",
        "backup.db",
        (2_079_724_111, 0x735a_f9f9_148f_5ea5),
    )
    .await;
}

#[tokio::test]
async fn directories_and_backup_written_by_commit_6fea425_keep_all_their_data() {
    assert_keeps_data(
        "6fea425",
        "backup.db",
        (1_409_415_331, 0x4a4c_97b0_05cb_87cc),
    )
    .await;
}

#[tokio::test]
async fn directories_and_backup_written_by_commit_7f174d5_keep_all_their_data() {
    assert_keeps_data("7f174d5", "backup.db", (289_893_260, 0x5c9a_5593_a9b1_8d20)).await;
}

#[tokio::test]
async fn quota_written_by_commit_7f174d5_is_kept() {
    let samples = ["killed.tar.xz", "stopped.tar.xz"].map(|file| unpack("7f174d5", file));
    for data in &samples {
        let mut cluster = Cluster::new(3);
        for number in 0..3 {
            cluster.start_with(number, member(&cluster, number, data.path()));
        }
        assert_has_quota(&cluster).await;
    }
    assert_has_quota(&restored(&samples[0].path().join("backup.db"))).await;
}

/// Checks that `app/` has its quota of 1 MB.
async fn assert_has_quota(cluster: &Cluster) {
    eventually("a login", async || {
        cluster.authenticate(0, "root", "root").await.ok()
    })
    .await;
    let root = cluster.token(0, "root").await;
    let large = put("app/large", &"v".repeat(1_200_000));
    let refusal = cluster.kv(0).put(of(&root, large)).await.unwrap_err();
    assert!(refusal.message().contains(OVER_QUOTA), "{refusal}");
}

async fn assert_keeps_data(commit: &str, backup: &str, expected: (u32, i64)) {
    let samples = ["killed.tar.xz", "stopped.tar.xz"].map(|file| unpack(commit, file));
    for data in &samples {
        let mut cluster = Cluster::new(3);
        for number in 0..3 {
            cluster.start_with(number, member(&cluster, number, data.path()));
        }
        for number in 0..3 {
            assert_has_data(&cluster, number, expected).await;
        }
    }
    assert_has_data(&restored(&samples[0].path().join(backup)), 0, expected).await;
}

/// The config of a single-member sample, with its original data and peer address.
fn only_member(cluster: &Cluster, data_dir: &Path) -> Config {
    let url = "http://127.0.0.1:25380".to_owned();
    Config {
        name: "n1".to_owned(),
        data_dir: data_dir.to_owned(),
        listen_peer: vec!["127.0.0.1:25380".to_owned()],
        advertise_peer_urls: vec![url.clone()],
        initial_cluster: vec![("n1".to_owned(), vec![url])],
        initial_cluster_token: "etcd-cluster".to_owned(),
        ..cluster.config(0)
    }
}

#[tokio::test]
async fn retained_history_of_a_released_version_is_readable() {
    let data = unpack("level-6", "kept.tar.xz");
    for how in ["killed", "stopped"] {
        let mut cluster = Cluster::new(1);
        let data_dir = data.path().join(how).join("n1");
        cluster.start_with(0, only_member(&cluster, &data_dir));
        // The sample was compacted to revision 5, according to its README.
        for (revision, value) in [(2, "old"), (3, "new"), (6, "newest")] {
            let then = async || {
                let request = PastRequest {
                    key: "k".into(),
                    revision,
                    ..PastRequest::default()
                };
                cluster.insight(0).past(request).await.ok()
            };
            let then = eventually("a quorum", then).await;
            assert_eq!(then.into_inner().pairs[0].value, value, "{how}");
        }
        let request = RangeRequest {
            revision: 3,
            ..get("k")
        };
        let refused = cluster.kv(0).range(request).await.unwrap_err();
        assert!(refused.message().contains("compacted"), "{refused}");
    }
}

#[tokio::test]
async fn directory_with_renamed_segments_and_dropped_history_is_readable() {
    let data = unpack("level-10", "dropped.tar.xz");
    for how in ["killed", "stopped"] {
        let mut cluster = Cluster::new(1);
        cluster.start_with(0, only_member(&cluster, &data.path().join(how).join("n1")));
        let at = async |revision| {
            let request = PastRequest {
                key: "k".into(),
                revision,
                ..PastRequest::default()
            };
            cluster.insight(0).past(request).await
        };
        let oldest = eventually("a quorum", async || at(6).await.ok()).await;
        assert!(
            oldest.into_inner().pairs[0].value.starts_with(b"6v"),
            "{how}"
        );
        let dropped = at(5).await.unwrap_err();
        assert!(dropped.message().contains("compacted"), "{dropped}");
    }
}

#[tokio::test]
async fn stored_vote_seal_and_second_copies_replace_a_lost_log_and_identity() {
    let data = unpack("level-10", "promises.tar.xz");
    let dir = data.path().join("n1");
    std::fs::remove_dir_all(dir.join("member/log")).unwrap();
    std::fs::remove_file(dir.join("member/identity.json")).unwrap();
    let mut cluster = Cluster::new(1);
    cluster.start_with(0, only_member(&cluster, &dir));
    let value = eventually("a repair", async || cluster.get(0, "k", false).await).await;
    assert_eq!(value, "v");
}

#[test]
fn stored_large_values_and_totals_are_readable() {
    let data = unpack("level-13", "state.tar.xz");
    let machine =
        StateMachine::open(&data.path().join("state-000001"), &StateOptions::default()).unwrap();
    let store = machine.store();
    store.defragment().unwrap();
    for (key, revision) in [("a", 2), ("b", 3), ("a", 5)] {
        let value = store
            .view()
            .unwrap()
            .version(key.as_bytes(), revision, |_, it| it.to_vec());
        assert!(value.unwrap() == revision.to_string().repeat(5000).as_bytes());
    }
    assert_eq!(
        (store.history_bytes(), store.head().large_bytes),
        (5041, 10_000)
    );
}

/// The directory of `users.tar.xz`, the sample of a member with users.
const WITH_USERS: &str = "level-2";
const TOKEN_OF_APP: &str = "qISDqgnZDLOTJnwl.23";

/// The key and the author's user number for each change. One of the sample's users has been deleted.
fn authors(state: &Path) -> Vec<(Vec<u8>, u32)> {
    let machine = StateMachine::open(state, &StateOptions::default()).unwrap();
    let store = machine.store();
    let view = store.view().unwrap();
    let mut events = view.events(1).unwrap();
    let mut authors = Vec::new();
    while let Some((_, event)) = events.event().unwrap() {
        authors.push((event.key.to_vec(), event.author));
        events.advance().unwrap();
    }
    authors
}

#[tokio::test]
async fn users_tokens_and_authors_of_a_released_version_are_readable() {
    let data = unpack(WITH_USERS, "users.tar.xz");
    for how in ["killed", "stopped"] {
        let mut cluster = Cluster::new(1);
        let data_dir = data.path().join(how).join("n1");
        cluster.start_with(0, only_member(&cluster, &data_dir));
        let mut kv = cluster.kv(0);
        let all = || RangeRequest {
            range_end: "v".into(),
            ..get("u")
        };
        let found = eventually("an old token to be accepted", async || {
            kv.range(of(TOKEN_OF_APP, all())).await.ok()
        })
        .await;
        let found = found.into_inner().kvs;
        let values: Vec<_> = found.iter().map(|pair| &pair.value[..]).collect();
        assert_eq!(values, [&b"app"[..], b"gone", b"later"]);
        refused(kv.put(of(TOKEN_OF_APP, put("v", "x"))).await, DENIED);
        refused(kv.range(all()).await, NO_USER);
        let root = cluster.token(0, "root").await;
        let users = AuthUserListRequest {};
        let users = cluster.auth(0).user_list(of(&root, users)).await.unwrap();
        assert_eq!(users.into_inner().users, ["app", "cert", "root"]);
        cluster.stop(0);
        let state = std::fs::read_to_string(data_dir.join("member/state.current")).unwrap();
        let authors = authors(&data_dir.join("member").join(state.trim()));
        let expected = [("before", 0), ("u1", 2), ("u2", 3), ("v", 1), ("u3", 2)];
        let expected = expected.map(|(key, author)| (key.as_bytes().to_vec(), author));
        assert_eq!(authors, expected, "{how}");
    }
}

/// Restores `backup` into a single-member cluster and starts it.
fn restored(backup: &Path) -> Cluster {
    let mut cluster = Cluster::new(1);
    let plan = Restore {
        backup: backup.to_owned(),
        config: cluster.config(0),
        skip_hash_check: false,
        is_without_auth: false,
        bump_revision: 0,
    };
    restore(&plan, &Env::real(), &mut |_| Ok(())).unwrap();
    cluster.start(0);
    cluster
}

#[tokio::test]
async fn users_of_a_released_backup_are_restored() {
    let data = unpack(WITH_USERS, "users.tar.xz");
    let cluster = restored(&data.path().join("backup.db"));
    let mut kv = cluster.kv(0);
    eventually("a quorum", async || {
        cluster.authenticate(0, "app", "app").await.ok()
    })
    .await;
    let app = cluster.token(0, "app").await;
    let found = kv.range(of(&app, get("u2"))).await.unwrap();
    assert_eq!(found.into_inner().kvs[0].value, "gone");
    refused(kv.range(of(&app, get("v"))).await, DENIED);
    // The old cluster's tokens are not valid in the restored one.
    refused(kv.range(of(TOKEN_OF_APP, get("u2"))).await, BAD_TOKEN);
}

#[tokio::test]
async fn backups_of_released_versions_are_restored() {
    for version in RELEASED {
        let data = unpack(version, "killed.tar.xz");
        let cluster = restored(&data.path().join("backup.db"));
        assert_has_sample_data(&cluster, 0).await;
    }
}
