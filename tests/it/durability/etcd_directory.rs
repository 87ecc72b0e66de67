//! A stopped etcd's data directory, restored like a backup or taken over in place.
//!
//! Tests that need a real etcd are ignored by default, and use the one that `scripts/test` installs.

use crate::harness::process::{BINARY, Place, Server, command, etcd, http, old_etcd, serve};
use crate::harness::{Cluster, eventually};
use quorate::config::Config;
use quorate::env::Env;
use quorate::proto::etcdserverpb::{
    AuthUserListRequest, HashKvRequest, LeaseLeasesRequest, RangeRequest,
};
use quorate_base::sha256::Sha256;
use quorate_directory::from_etcd::{EtcdDataDir, Moved};
use quorate_directory::restore::{Made, make};
use serde_json::Value;
use std::fs;
use std::io::{BufRead, BufReader, Write};
use std::net::TcpListener;
use std::path::{Path, PathBuf};
use std::process::Command;

/// Unpacks the data directory of a real etcd that was killed. See `tests/data/README.md`.
fn killed() -> (tempfile::TempDir, PathBuf) {
    let dir = tempfile::tempdir().unwrap();
    let packed = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/data/etcd-files/killed.tar.gz");
    let mut unpack = Command::new("tar");
    unpack.arg("xzf").arg(packed).arg("-C").arg(dir.path());
    assert!(unpack.status().unwrap().success());
    let etcd_dir = dir.path().join("killed.etcd");
    (dir, etcd_dir)
}

fn open(dir: &Path, wal_dir: Option<&Path>, leave_old_keys: bool) -> anyhow::Result<EtcdDataDir> {
    EtcdDataDir::open(Env::real().disk, dir, wal_dir, leave_old_keys)
}

fn refusal(dir: &Path, wal_dir: Option<&Path>) -> String {
    let sentence = format!("{:#}", open(dir, wal_dir, true).err().unwrap());
    assert!(!sentence.contains('\n'), "{sentence}");
    sentence
}

fn restored(etcd_dir: &EtcdDataDir, config: &Config) -> anyhow::Result<Made<Moved>> {
    make(config, 0, &Env::real(), |state| {
        etcd_dir.fill(state, &mut |_| Ok(()))
    })
}

#[tokio::test]
async fn restore_includes_writes_that_a_killed_etcd_had_only_in_its_wal() {
    let (_dir, dir) = killed();
    let etcd_dir = open(&dir, None, true).unwrap();
    let mut cluster = Cluster::new(1);
    let made = restored(&etcd_dir, &cluster.config(0)).unwrap();
    assert_eq!(made.revision, 21);
    let tail = made.what.tail.unwrap();
    assert_eq!((made.what.imported.revision, tail.requests), (13, 12));
    cluster.start(0);
    let all = RangeRequest {
        key: [0].to_vec().into(),
        range_end: [0].to_vec().into(),
        ..Default::default()
    };
    let found = eventually("all keys", async || {
        cluster.kv(0).range(all.clone()).await.ok()
    });
    let found = found.await.into_inner();
    let expected = fs::read("tests/data/etcd-files/expected.json").unwrap();
    let expected: Value = serde_json::from_slice(&expected).unwrap();
    let expected = &expected["killed.tar.gz"];
    let numbers = |pair: &quorate::proto::mvccpb::KeyValue| {
        [
            pair.create_revision,
            pair.mod_revision,
            pair.version,
            pair.lease,
        ]
    };
    let found: Vec<_> = found.kvs.iter().map(numbers).collect();
    let keys = expected["keys"].as_array().unwrap().iter();
    let number = |key: &Value, name: &str| key[name].as_i64().unwrap();
    let keys = keys.map(|key| ["create", "mod", "version", "lease"].map(|name| number(key, name)));
    assert_eq!(found, keys.collect::<Vec<_>>());
    let mut maintenance = cluster.maintenance(0);
    let hashed = maintenance.hash_kv(HashKvRequest { revision: 21 });
    let hashed = hashed.await.unwrap().into_inner();
    assert_eq!((hashed.hash, hashed.compact_revision), (1_065_140_063, 5));
    assert_eq!(tail.hash, hashed.hash);
    let leases = cluster.lease(0).lease_leases(LeaseLeasesRequest {}).await;
    let leases: Vec<_> = leases.unwrap().into_inner().leases;
    assert_eq!(leases.len(), 1);
    assert_eq!(leases[0].id, expected["leases"][0]["id"].as_i64().unwrap());
    let users = cluster.auth(0).user_list(AuthUserListRequest {}).await;
    assert_eq!(users.unwrap().into_inner().users, ["alice"]);
}

#[test]
fn locked_or_incomplete_etcd_directory_gives_a_one_line_error() {
    let (outside, dir) = killed();
    let keys = format!("{:#}", open(&dir, None, false).err().unwrap());
    assert!(
        keys.contains(r#"1 v2 API keys, such as "/old/one""#),
        "{keys}"
    );
    let first = open(&dir, None, true).unwrap();
    let in_use = refusal(&dir, None);
    assert!(in_use.contains("stop the running etcd"), "{in_use}");
    drop(first);
    // The WAL is in another directory, as with etcd's `--wal-dir`.
    let wal = outside.path().join("wal");
    fs::rename(dir.join("member/wal"), &wal).unwrap();
    assert!(refusal(&dir, None).contains("member/wal"));
    open(&dir, Some(&wal), true).unwrap();
    // An outdated WAL, which lacks entries that the database has applied.
    let segment = wal.join(format!("{0:016x}-{0:016x}.wal", 0));
    let bytes = fs::read(&segment).unwrap();
    fs::write(&segment, &bytes[..0x400]).unwrap();
    let older = refusal(&dir, Some(&wal));
    assert!(older.contains("do not belong together"), "{older}");
    let mut damaged = bytes[..8192].to_vec();
    damaged[0x300] ^= 1;
    fs::write(&segment, &damaged).unwrap();
    let damaged = refusal(&dir, Some(&wal));
    assert!(damaged.contains("damaged at byte"), "{damaged}");
}

fn cluster_flags(place: &Place) -> Vec<String> {
    let cluster = format!("default={}", place.peer_url);
    ["--initial-cluster", &cluster].map(str::to_owned).to_vec()
}

fn words(flags: &[String]) -> Vec<&str> {
    flags.iter().map(String::as_str).collect()
}

/// All keys with their metadata, the revision, the `HashKV` result and the leases.
fn contents(server: &Server) -> (Value, Value, Value, String) {
    let json = |arguments: &[&str]| -> Value {
        serde_json::from_slice(&server.run(&[arguments, &["-w", "json"]].concat())).unwrap()
    };
    let keys = json(&["get", "", "--from-key"]);
    let hash = json(&["endpoint", "hashkv"]);
    let revision = keys["header"]["revision"].clone();
    let hash = hash[0]["HashKV"]["hash"].clone();
    (
        keys["kvs"].clone(),
        revision,
        hash,
        server.text(&["lease", "list"]),
    )
}

/// Each file under `dir`, with its length and checksum.
fn files(dir: &Path) -> Vec<(PathBuf, usize, u32)> {
    let mut found = Vec::new();
    for entry in fs::read_dir(dir).unwrap() {
        let path = entry.unwrap().path();
        if path.is_dir() {
            found.extend(files(&path));
        } else {
            let bytes = fs::read(&path).unwrap();
            let name = path.file_name().unwrap().into();
            found.push((name, bytes.len(), crc_fast::crc32_iscsi(&bytes)));
        }
    }
    found.sort();
    found
}

/// The output of `history` without the times, which etcd doesn't record.
fn past(server: &Server) -> Vec<String> {
    let text = server.text(&["history", "--prefix", "", "--limit", "30"]);
    let words = |line: &str| {
        let mut words: Vec<_> = line.split_whitespace().collect();
        words.remove(1);
        words.join(" ")
    };
    text.lines().map(words).collect()
}

fn some_history(server: &Server) {
    for number in 0..40 {
        let (key, value) = (format!("k{}", number % 7), number.to_string());
        server.run(&["put", &key, &value]);
    }
    server.run(&["del", "--range", "k1", "k4"]);
    let lease = server.text(&["lease", "grant", "1000"]);
    let lease = lease.split(' ').nth(1).unwrap();
    server.run(&["put", "leased", "1", "--lease", lease]);
    server.run(&["compaction", "20"]);
    server.run(&["put", "last", "1"]);
}

#[test]
#[ignore = "needs etcd"]
fn takeover_of_a_killed_etcd_keeps_its_data_and_locks_etcd_out() {
    let etcd = etcd();
    let place = Place::new();
    let flags = cluster_flags(&place);
    let flags = words(&flags);
    let mut server = Server::spawn(command(&etcd), place, &flags);
    server.becomes_ready();
    some_history(&server);
    let (before, past_before) = (contents(&server), past(&server));
    assert!(
        past_before.contains(&"42 deleted k1".to_owned()),
        "{past_before:?}"
    );

    // The directory is left alone while etcd runs, and afterward too unless `--take-over-etcd` is given.
    let data_dir = server.place.data_dir.clone();
    let taking = [&flags[..], &["--take-over-etcd"]].concat();
    let in_use = EtcdDataDir::open(Env::real().disk, &data_dir, None, false).err();
    assert!(in_use.unwrap().to_string().contains("in use"));
    server.child.kill().unwrap();
    server.child.wait().unwrap();
    let left = files(&data_dir);
    server.spawn_again(serve(), &flags);
    let refusal = server.remaining_log().concat();
    assert!(refusal.contains("--take-over-etcd"), "{refusal}");
    assert_eq!(files(&data_dir), left);

    server.spawn_again(serve(), &taking);
    server.becomes_ready();
    assert_eq!(contents(&server), before);
    assert_eq!(past(&server), past_before);
    assert_eq!(files(&data_dir.join("member.etcd")), left);
    server.run(&["put", "after", "1"]);
    let after = contents(&server);

    // An etcd that is started there by mistake must not bootstrap an empty cluster.
    server.restart_with(command(&etcd), &flags);
    let refusal = server.remaining_log().concat();
    assert!(
        refusal.contains("member/snap") && refusal.contains("not a directory"),
        "{refusal}"
    );
    // `--take-over-etcd` has no effect on later starts.
    server.spawn_again(serve(), &taking);
    server.becomes_ready();
    assert_eq!(contents(&server), after);
}

#[test]
#[ignore = "needs etcd 3.4"]
fn takeover_of_an_etcd_3_4_over_quota_omits_the_writes_that_it_rejected() {
    let etcd = old_etcd();
    let place = Place::new();
    let flags = cluster_flags(&place);
    let flags = words(&flags);
    let small = [&flags[..], &["--quota-backend-bytes=500000"]].concat();
    let mut server = Server::spawn(command(&etcd), place, &small);
    server.wait_for_log("ready to serve client requests");
    let put = |value: &str| {
        server
            .client()
            .args(["put", "k", value])
            .output()
            .unwrap()
            .status
            .success()
    };
    assert!((0..1000).any(|_| !put(&"x".repeat(100_000))));
    // While etcd is below its quota, a write is appended to the log even with the alarm raised. It is rejected only
    // when it is applied.
    server.restart_with(command(&etcd), &flags);
    server.wait_for_log("ready to serve client requests");
    let (refusal, _) = server.fails(&["put", "refused", "1"]);
    assert!(refusal.contains("database space exceeded"), "{refusal}");
    let before = contents(&server);
    server.restart_with(serve(), &[&flags[..], &["--take-over-etcd"]].concat());
    server.becomes_ready();
    assert!(contents(&server) == before);
    server.run(&["put", "after", "1"]);
}

#[test]
fn takeover_fails_if_the_data_directory_is_missing() {
    let place = Place::new();
    let flags = cluster_flags(&place);
    let flags = [&words(&flags)[..], &["--take-over-etcd"]].concat();
    let mut server = Server::spawn(serve(), place, &flags);
    let refusal = server.remaining_log().concat();
    assert!(refusal.contains("is the volume mounted?"), "{refusal}");
    assert!(!server.place.data_dir.exists());
}

#[test]
#[ignore = "needs etcd"]
fn interrupted_takeover_resumes_or_starts_over() {
    let etcd = etcd();
    let place = Place::new();
    let flags = cluster_flags(&place);
    let flags = words(&flags);
    // etcd's WAL is in a separate directory.
    let wal_dir = format!(
        "--wal-dir={}",
        place.data_dir.with_extension("wal").display()
    );
    let mut server = Server::spawn(command(&etcd), place, &[&flags[..], &[&wal_dir]].concat());
    server.becomes_ready();
    some_history(&server);
    let before = contents(&server);
    server.child.kill().unwrap();
    server.child.wait().unwrap();
    // Interrupted during the import: a partial member directory sits next to etcd's.
    let data_dir = server.place.data_dir.clone();
    let place_of = |name: &str| data_dir.join(name);
    fs::create_dir_all(place_of("member.restoring/state-000001")).unwrap();
    fs::write(place_of("member.restoring/state-000001/CURRENT"), "half").unwrap();
    server.spawn_again(serve(), &flags);
    let refusal = server.remaining_log().concat();
    assert!(refusal.contains("--take-over-etcd"), "{refusal}");
    let taking = [&flags[..], &["--take-over-etcd", &wal_dir]].concat();
    server.spawn_again(serve(), &taking);
    server.becomes_ready();
    assert_eq!(contents(&server), before);
    // Interrupted between the two renames: etcd's directory has been renamed, but the new member's has not.
    server.signal(rustix::process::Signal::TERM);
    server.child.wait().unwrap();
    fs::rename(place_of("member"), place_of("member.restoring")).unwrap();
    server.spawn_again(serve(), &flags);
    server.becomes_ready();
    assert_eq!(contents(&server), before);
}

#[test]
fn command_line_restores_an_etcd_directory() {
    let (outside, dir) = killed();
    let mut restore = command(Path::new(BINARY));
    restore.args(["snapshot", "restore", "--leave-v2-keys"]);
    restore.arg(&dir).current_dir(outside.path());
    let said = restore.output().unwrap();
    let text = String::from_utf8(said.stdout).unwrap();
    assert!(
        text.starts_with("restored revision 21 into default.etcd"),
        "{text}{:?}",
        said.stderr
    );
    assert!(
        text.contains("HashKV at revision 21 is now 1065140063"),
        "{text}"
    );
}

/// The third member is killed early and lacks some revisions. The second is still running etcd when the takeover
/// starts.
#[test]
#[ignore = "needs etcd"]
fn takeover_waits_for_all_members_and_uses_the_newest_data() {
    let etcd = etcd();
    let places = [Place::new(), Place::new(), Place::new()];
    let named = (1..).zip(&places);
    let cluster: Vec<_> = named
        .map(|(number, place)| format!("n{number}={}", place.peer_url))
        .collect();
    let cluster = cluster.join(",");
    let flags = |name| ["--name", name, "--initial-cluster", &cluster];
    let names = ["n1", "n2", "n3"];
    let start = |(name, place)| Server::spawn(command(&etcd), place, &flags(name));
    let mut servers: Vec<_> = names.into_iter().zip(places).map(start).collect();
    servers.iter().for_each(Server::becomes_ready);
    some_history(&servers[0]);
    let end = |server: &mut Server| {
        server.child.kill().unwrap();
        server.child.wait().unwrap();
    };
    end(&mut servers[2]);
    // The killed member may have been the leader, so retry until there is a new one.
    let put = || servers[0].client().args(["put", "late", "1"]).output();
    while !put().unwrap().status.success() {}
    let before = contents(&servers[0]);
    end(&mut servers[0]);

    // While one member still runs etcd, the other members report that they are waiting for it, and rename no
    // directories.
    let take_over = |server: &mut Server, name| {
        server.spawn_again(serve(), &[&flags(name)[..], &["--take-over-etcd"]].concat());
    };
    take_over(&mut servers[0], "n1");
    take_over(&mut servers[2], "n3");
    let waits = servers[0].wait_for_log("nothing has changed yet");
    let there = format!(
        "n2 at {} (etcd is still running there",
        servers[1].place.peer_url
    );
    assert!(waits.contains(&there), "{waits}");
    for server in &servers {
        assert!(server.place.data_dir.join("member/snap/db").exists());
    }
    // A member that is killed while it waits starts over.
    end(&mut servers[2]);
    take_over(&mut servers[2], "n3");

    end(&mut servers[1]);
    take_over(&mut servers[1], "n2");
    servers.iter().for_each(Server::becomes_ready);
    for server in &servers {
        assert_eq!(contents(server), before);
        assert!(server.place.data_dir.join("member.etcd/snap/db").exists());
    }
    servers[2].run(&["put", "after", "1"]);
    assert_eq!(
        servers[1].text(&["get", "after", "--print-value-only"]),
        "1\n"
    );
}

/// The test plays a second member that never finishes copying, so the first keeps offering its state.
#[tokio::test]
#[ignore = "needs etcd"]
async fn takeover_gives_its_state_only_to_a_member() {
    let place = Place::new();
    let (flags, peer_url) = (cluster_flags(&place), place.peer_url.clone());
    let mut server = Server::spawn(command(&etcd()), place, &words(&flags));
    server.becomes_ready();
    server.run(&["put", "password", "hunter2"]);
    server.kill();
    let second = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = second.local_addr().unwrap();
    let cluster = format!("--initial-cluster=default={peer_url},second=http://{address}");
    server.spawn_again(serve(), &[&cluster, "--take-over-etcd"]);
    let get = |path: &str| http(peer_url.strip_prefix("http://").unwrap(), "GET", path, "");
    let body = |path: &str| {
        let response = get(path);
        serde_json::from_str::<Value>(response.split_once("\r\n\r\n").unwrap().1).unwrap()
    };
    // The first member's call to the second shows that the first is listening.
    drop(second.accept().unwrap());
    let mut status = body("/quorate/founder/0");
    status["end"] = serde_json::json!([0, 0]);
    status["ticket_hash"] = Sha256::digest(b"ticket").to_vec().into();
    std::thread::spawn(move || {
        for mut stream in second.incoming().map_while(Result::ok) {
            let head = BufReader::new(&stream).lines().map_while(Result::ok);
            head.take_while(|line| !line.is_empty()).for_each(drop);
            write!(stream, "HTTP/1.0 200 OK\r\n\r\n{status}").ok();
        }
    });
    eventually("the converted state", async || {
        body("/quorate/founder/0")["origin"].as_u64()
    })
    .await;
    let names = body("/quorate/state?ticket");
    let file = format!("/quorate/state/{}", names[0].as_str().unwrap());
    for path in ["/quorate/state", &file] {
        assert!(get(&format!("{path}?ticket")).starts_with("HTTP/1.1 200"));
        for query in ["", "?", "?another"] {
            let response = get(&format!("{path}{query}"));
            assert!(response.starts_with("HTTP/1.1 403"), "{path}{query}");
        }
    }
}
