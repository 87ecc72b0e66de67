//! After a restore or `--force-new-cluster`, no revision is used for a second write.

use crate::harness::process::{BINARY, Place, Server, command, serve};
use quorate::config::{self, Start};
use quorate::env::Env;
use quorate::server;
use rustix::process::Signal;
use serde_json::Value;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::Command;

const FORCE: &str = "--force-new-cluster";
const KEEP: &str = "QUORATE_KEEP_REVISIONS";

fn revision_of(server: &Server, words: &[&str]) -> i64 {
    let answer = server.text(&[words, &["-w", "json"]].concat());
    let answer: Value = answer.parse().unwrap();
    answer["header"]["revision"].as_i64().unwrap()
}

fn put(server: &Server) -> i64 {
    revision_of(server, &["put", "k", "v"])
}

/// Checks that the data has survived, that a watcher which has seen `seen` learns of the gap, and that the next write
/// gets a higher revision. Returns that revision.
fn assert_continues_above(server: &Server, seen: i64) -> i64 {
    assert_eq!(server.text(&["get", "k"]), "k\nv\n");
    assert!(revision_of(server, &["get", "k"]) > seen);
    let mut watch = server.client();
    let watched = watch.args(["watch", "k", &format!("--rev={}", seen + 1)]);
    let said = String::from_utf8(watched.output().unwrap().stderr).unwrap();
    assert!(said.contains("compacted"), "{said}");
    put(server)
}

/// Returns a cluster, its backup at revision 2, and the revision of a later write.
fn backed_up() -> (Server, PathBuf, i64) {
    let old = Server::started(&[]);
    let file = old.place.data_dir.with_extension("db");
    put(&old);
    old.text(&["snapshot", "save", file.to_str().unwrap()]);
    let seen = put(&old);
    (old, file, seen)
}

fn named(name: &str) -> Command {
    let mut program = command(Path::new(BINARY));
    program.arg0(name);
    program
}

/// Returns the revision that the restore prints.
fn restore(program: &str, file: &Path, place: &Place, flags: &[&str]) -> i64 {
    let mut restore = named(program);
    restore.args(["snapshot", "restore"]).arg(file).args(flags);
    restore.arg("--data-dir").arg(&place.data_dir);
    let output = restore.output().unwrap();
    assert!(output.status.success(), "{output:?}");
    let report = String::from_utf8(output.stdout).unwrap();
    report.split(' ').nth(2).unwrap().parse().unwrap()
}

fn from_snapshot(file: &Path) -> Command {
    let mut pod = serve();
    for name in [
        "QUORATE_IMAGE",
        "ALLOW_NONE_AUTHENTICATION",
        "ETCD_START_FROM_SNAPSHOT",
    ] {
        pod.env(name, "yes");
    }
    pod.env("ETCD_INIT_SNAPSHOTS_DIR", file.parent().unwrap());
    pod.env("ETCD_INIT_SNAPSHOT_FILENAME", file.file_name().unwrap());
    pod
}

fn started(program: Command, place: Place, flags: &[&str]) -> Server {
    let server = Server::spawn(program, place, flags);
    server.becomes_ready();
    server
}

fn volume() -> Place {
    let place = Place::new();
    std::fs::create_dir_all(&place.data_dir).unwrap();
    place
}

#[test]
fn sole_member_reuses_no_revision_however_often_it_restores_a_file() {
    let (_old, file, mut seen) = backed_up();
    for _ in 0..2 {
        let place = Place::new();
        restore("quorate", &file, &place, &[]);
        seen = assert_continues_above(&started(serve(), place, &[]), seen);
    }
    assert_continues_above(&started(from_snapshot(&file), volume(), &[]), seen);
}

/// Restores `file` for three members. Returns their places, and the flag that lists them.
fn restored_three(file: &Path, flags: &[&str]) -> ([Place; 3], String) {
    let places = [(); 3].map(|()| Place::new());
    let cluster = [0, 1, 2].map(|it| format!("n{it}={}", places[it].peer_url));
    let cluster = format!("--initial-cluster={}", cluster.join(","));
    for (number, place) in places.iter().enumerate() {
        let name = format!("--name=n{number}");
        let url = format!("--initial-advertise-peer-urls={}", place.peer_url);
        let own = [name.as_str(), url.as_str(), cluster.as_str()];
        restore("quorate", file, place, &[&own[..], flags].concat());
    }
    (places, cluster)
}

#[test]
fn members_that_restore_a_file_separately_reuse_no_revision() {
    let (_old, file, seen) = backed_up();
    let (members, _) = Server::three_at(restored_three(&file, &[]).0, serve);
    let seen = assert_continues_above(&members[2], seen);
    drop(members);
    let (pods, _) = Server::three_at([(); 3].map(|()| volume()), || from_snapshot(&file));
    assert_continues_above(&pods[2], seen);
    assert_eq!(pods[0].text(&["alarm", "list"]), "");
}

#[test]
fn members_that_restore_a_recovered_cluster_stay_behind_the_clock() {
    let (_old, file, _) = backed_up();
    let recovered = started(from_snapshot(&file), volume(), &[]);
    let file = recovered.place.data_dir.with_extension("db");
    recovered.text(&["snapshot", "save", file.to_str().unwrap()]);
    let seen = put(&recovered);
    let (members, _) = Server::three_at(restored_three(&file, &[]).0, serve);
    let seen = assert_continues_above(&members[0], seen);
    drop(members);
    assert_continues_above(&started(from_snapshot(&file), volume(), &[]), seen);
}

#[test]
fn restored_members_jump_once_whenever_they_start() {
    let (_old, file, _) = backed_up();
    let seen = put(&started(from_snapshot(&file), volume(), &[]));
    let ([first, second, third], cluster) = restored_three(&file, &[]);
    let flags = ["--name=n0", "--name=n1", "--name=n2"].map(|it| [it, cluster.as_str()]);
    let mut first = Server::spawn(serve(), first, &flags[0]);
    first.wait_for_log("waiting for");
    first.signal(Signal::TERM);
    assert!(first.child.wait().unwrap().success());
    first.spawn_again(serve(), &flags[0]);
    let mut second = started(serve(), second, &flags[1]);
    first.becomes_ready();
    let last = assert_continues_above(&first, seen);
    first.kill();
    second.kill();
    first.spawn_again(serve(), &flags[0]);
    second.spawn_again(serve(), &flags[1]);
    first.becomes_ready();
    let third = started(serve(), third, &flags[2]);
    assert_eq!(put(&third), last + 1);
    let old = third.text(&["get", "k", &format!("--rev={}", last - 1)]);
    assert_eq!(old, "k\nv\n");
}

#[test]
fn member_that_joins_a_restored_cluster_empty_makes_no_second_jump() {
    let (_old, file, _) = backed_up();
    let seen = put(&started(from_snapshot(&file), volume(), &[]));
    let ([first, second, third], cluster) = restored_three(&file, &[]);
    let first = Server::spawn(serve(), first, &["--name=n0", &cluster]);
    let _second = started(serve(), second, &["--name=n1", &cluster]);
    first.becomes_ready();
    let last = assert_continues_above(&first, seen);
    std::fs::remove_dir_all(&third.data_dir).unwrap();
    let third = started(serve(), third, &["--name=n2", &cluster]);
    assert_eq!(put(&third), last + 1);
}

#[test]
fn restored_members_jump_with_authentication_on() {
    const ROOT: &str = "--user=root:secret";
    let (old, file, _) = backed_up();
    let seen = put(&started(from_snapshot(&file), volume(), &[]));
    old.text(&["user", "add", "root:secret"]);
    old.text(&["user", "grant-role", "root", "root"]);
    old.text(&["auth", "enable"]);
    let file = file.with_extension("auth");
    old.text(&["snapshot", "save", file.to_str().unwrap(), ROOT]);
    let (members, _) = Server::three_at(restored_three(&file, &[]).0, serve);
    let read = ["get", "k", ROOT, "--command-timeout=60s"];
    assert!(revision_of(&members[1], &read) > seen);
}

#[test]
fn directory_that_is_started_late_continues_above_a_recovery_in_between() {
    let (old, file, mut seen) = backed_up();
    let archive = old.place.data_dir.with_extension("archive");
    std::fs::create_dir(&archive).unwrap();
    let archive = format!("--archive=file://{}", archive.display());
    // Kubernetes' manual advises this bump.
    let bump = ["--bump-revision=1000000000", "--mark-compacted"];
    let prepared = [
        ("quorate", &[][..]),
        ("quorate", &[archive.as_str()]),
        ("quorate", &["--continue-at=1000"]),
        ("quorate", &bump),
        ("etcdutl", &bump),
    ]
    .map(|(program, flags)| {
        let place = Place::new();
        restore(program, &file, &place, flags);
        place
    });
    for place in prepared {
        let mut member = started(serve(), place, &[]);
        seen = assert_continues_above(&member, seen) + 1;
        // Only the first start jumps.
        member.kill();
        member.spawn_again(serve(), &[]);
        member.becomes_ready();
        assert_eq!(put(&member), seen);
    }
}

#[test]
fn members_continue_above_a_minimum_that_is_ahead_of_the_clock() {
    const MINIMUM: i64 = 1 << 55;
    let (_old, file, _) = backed_up();
    let flag = format!("--continue-at={MINIMUM}");
    let (members, _) = Server::three_at(restored_three(&file, &[&flag]).0, serve);
    assert_continues_above(&members[0], MINIMUM);
}

#[test]
fn snapshot_keeps_its_revisions_on_request_and_under_etcds_names() {
    let (_old, file, _) = backed_up();
    for (program, flags) in [
        ("quorate", &["--keep-revisions"][..]),
        ("quorate", &["--bump-revision=0"]),
        ("etcdutl", &[]),
        ("etcdctl", &[]),
    ] {
        let first = restore(program, &file, &Place::new(), flags);
        assert_eq!(first, 2, "{program} {flags:?}");
    }
    let mut pod = from_snapshot(&file);
    pod.env(KEEP, "true");
    assert_eq!(put(&started(pod, volume(), &[])), 3);
}

#[test]
fn only_a_snapshot_that_etcd_itself_wrote_keeps_its_revisions() {
    let sample = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/data/etcd-files/large.snapshot");
    let own = restore("quorate", &sample, &Place::new(), &["--keep-revisions"]);
    assert_eq!(restore("quorate", &sample, &Place::new(), &[]), own);
    let pod = started(from_snapshot(&sample), volume(), &[]);
    assert_eq!(put(&pod), own + 1);
    let file = pod.place.data_dir.with_extension("db");
    pod.text(&["snapshot", "save", "--format=etcd", file.to_str().unwrap()]);
    assert!(restore("quorate", &file, &Place::new(), &[]) > own + 1);
}

#[test]
fn pod_restores_a_snapshot_above_the_revisions_in_its_archive() {
    // This is far ahead of any clock.
    const SEEN: i64 = 1 << 55;
    let (old, file, _) = backed_up();
    let archive = old.place.data_dir.with_extension("archive");
    std::fs::create_dir(&archive).unwrap();
    let (place, flag) = (
        Place::new(),
        format!("--archive=file://{}", archive.display()),
    );
    let first = format!("--continue-at={SEEN}");
    restore("quorate", &file, &place, &[&first]);
    let mut earlier = Server::spawn(serve(), place, &[&flag]);
    earlier.wait_for_log("uploaded a base to the archive");
    earlier.kill();
    let pod = started(from_snapshot(&file), volume(), &[&flag]);
    assert_continues_above(&pod, SEEN);
}

#[test]
fn forced_survivor_continues_above_the_writes_that_it_has_missed() {
    let (mut members, flags) = Server::three(serve);
    put(&members[0]);
    // This read makes sure that the member itself has the write.
    members[0].text(&["get", "k"]);
    members[0].kill();
    // A linearizable read waits for the next leader.
    members[1].text(&["get", "k", "--command-timeout=60s"]);
    let seen = put(&members[1]);
    members[1..].iter_mut().for_each(Server::kill);
    let survivor = &mut members[0];
    survivor.spawn_again(serve(), &[&flags[0][0], &flags[0][1], FORCE]);
    survivor.becomes_ready();
    let last = assert_continues_above(survivor, seen);
    // The next start replays the same jump, and makes no other.
    survivor.kill();
    survivor.spawn_again(serve(), &[&flags[0][0], &flags[0][1], FORCE]);
    survivor.becomes_ready();
    assert_eq!(put(survivor), last + 1);
    assert_eq!(survivor.text(&["alarm", "list"]), "");
}

#[test]
fn alarms_neither_stop_the_jump_nor_end_with_it() {
    let mut member = Server::started(&[]);
    let seen = put(&member);
    for alarm in ["NOSPACE", "CORRUPT"] {
        let body = format!(r#"{{"action":"ACTIVATE","memberID":"7","alarm":"{alarm}"}}"#);
        assert!(member.post("/v3/maintenance/alarm", &body).contains(alarm));
    }
    member.kill();
    member.spawn_again(serve(), &[FORCE]);
    member.becomes_ready();
    let alarms = member.text(&["alarm", "disarm"]);
    assert!(alarms.contains("CORRUPT"), "{alarms}");
    assert_continues_above(&member, seen + 1);
}

#[test]
fn forced_member_with_users_raises_its_revision() {
    let mut member = Server::started(&["--bcrypt-cost=4"]);
    let seen = put(&member);
    for line in [
        "user add root:x",
        "user grant-role root root",
        "auth enable",
    ] {
        member.text(&Vec::from_iter(line.split(' ')));
    }
    member.restart_with(serve(), &[FORCE]);
    member.wait_for_log("forced a new cluster");
    member.becomes_ready();
    member.text(&["--user=root:x", "auth", "disable"]);
    assert_continues_above(&member, seen);
}

#[test]
fn forced_member_keeps_its_revision_on_request_and_under_etcds_name() {
    let mut asked = serve();
    asked.env(KEEP, "true");
    for program in [asked, named("etcd")] {
        let mut member = Server::started(&[]);
        put(&member);
        member.restart_with(program, &[FORCE]);
        member.wait_for_log("forced a new cluster");
        member.becomes_ready();
        assert_eq!(put(&member), 3);
    }
}

#[tokio::test]
async fn forced_embedded_member_keeps_its_revision_only_on_request() {
    for keeps in [false, true] {
        let mut earlier = Server::started(&[]);
        let seen = put(&earlier);
        earlier.kill();
        let place = &earlier.place;
        let flags = [
            format!("--data-dir={}", place.data_dir.display()),
            format!("--listen-client-urls=http://{}", place.endpoint),
            format!("--advertise-client-urls=http://{}", place.endpoint),
            format!("--listen-peer-urls={}", place.peer_url),
            format!("--initial-advertise-peer-urls={}", place.peer_url),
            FORCE.to_owned(),
        ];
        let Start::Serve(config) = config::read(flags, []).unwrap().start else {
            panic!("no settings");
        };
        let member = match keeps {
            true => server::start_keeping_revisions(*config, Env::real()),
            false => server::start(*config, Env::real()),
        };
        let member = member.unwrap();
        member.ready().await.unwrap();
        let next = member.client().set("k", "v").await.unwrap();
        assert!(next > seen);
        assert_eq!(next == seen + 1, keeps, "{next}");
        member.shutdown().await.unwrap();
    }
}
