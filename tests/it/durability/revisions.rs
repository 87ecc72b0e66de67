//! After a restore or `--force-new-cluster`, no revision is used for a second write.

use crate::harness::process::{BINARY, Place, Server, command, serve};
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

/// Returns the revision at which the member will start.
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

#[test]
fn members_that_restore_a_file_separately_agree_on_a_higher_revision() {
    let (_old, file, seen) = backed_up();
    let places = [(); 3].map(|()| Place::new());
    let cluster = [0, 1, 2].map(|it| format!("n{it}={}", places[it].peer_url));
    let cluster = format!("--initial-cluster={}", cluster.join(","));
    for (number, place) in places.iter().enumerate() {
        let name = format!("--name=n{number}");
        let url = format!("--initial-advertise-peer-urls={}", place.peer_url);
        restore("quorate", &file, place, &[&name, &url, &cluster]);
    }
    assert_continues_above(&Server::three_at(places, serve).0[2], seen);
    let (pods, _) = Server::three_at([(); 3].map(|()| volume()), || from_snapshot(&file));
    assert_continues_above(&pods[2], seen);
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
