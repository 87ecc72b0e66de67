//! Restores, joins and takeovers are interrupted at many points, and then restarted.

use crate::harness::process::{BINARY, Place, Server, TIMEOUT, command, etcd, serve};
use rustix::process::Signal;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::Instant;

/// The points at which to interrupt a member. Point N is the Nth time that the file names in its data directory change.
/// Unlike a fixed delay, this follows the member's progress however fast the machine is.
const MOMENTS: [usize; 12] = [1, 2, 3, 4, 6, 8, 10, 13, 16, 20, 25, 32];

fn names(dir: &Path) -> Vec<PathBuf> {
    let entries = fs::read_dir(dir).into_iter().flatten().flatten();
    entries
        .flat_map(|entry| [names(&entry.path()), vec![entry.path()]].concat())
        .collect()
}

fn wait_for_moment(dir: &Path, moment: usize, mut is_done: impl FnMut() -> bool) {
    let (mut seen, mut changes, begun) = (names(dir), 0, Instant::now());
    while changes < moment && !is_done() {
        assert!(begun.elapsed() < TIMEOUT, "nothing happens in {dir:?}");
        let now = names(dir);
        changes += usize::from(now != seen);
        seen = now;
        std::thread::yield_now();
    }
}

/// Stops a starting member at one of the `MOMENTS`. Some of them use SIGTERM, and the others use SIGKILL.
fn interrupt(server: &mut Server, moment: usize) {
    let is_ready = || {
        server
            .said
            .try_iter()
            .any(|line| line.contains("ready to serve"))
    };
    wait_for_moment(&server.place.data_dir, moment, is_ready);
    if moment % 3 == 2 {
        server.signal(Signal::TERM);
        assert!(
            server.child.wait().unwrap().success(),
            "{:?}",
            server.remaining_log()
        );
    }
    server.kill();
}

fn fill(server: &Server) -> String {
    for number in 0..20 {
        server.run(&[
            "put",
            &format!("k{number}"),
            &number.to_string().repeat(20_000),
        ]);
    }
    keys(server)
}

fn keys(server: &Server) -> String {
    server.text(&["get", "k", "--prefix"])
}

/// Returns a directory with two backup files, `etcd` and `quorate`, and a listing of the keys that they contain.
fn backups() -> (tempfile::TempDir, String) {
    let (dir, source) = (tempfile::tempdir().unwrap(), Server::started(&[]));
    let expected = fill(&source);
    for format in ["etcd", "quorate"] {
        let mut save = source.client();
        save.args(["snapshot", "save", "--format", format])
            .arg(dir.path().join(format));
        assert!(save.output().unwrap().status.success());
    }
    (dir, expected)
}

fn pod(place: &Place, snapshots: &Path, file: &str) -> Command {
    fs::create_dir_all(&place.data_dir).unwrap();
    let mut pod = serve();
    pod.envs(
        [
            "QUORATE_IMAGE",
            "ALLOW_NONE_AUTHENTICATION",
            "ETCD_START_FROM_SNAPSHOT",
        ]
        .map(|name| (name, "yes")),
    );
    pod.env("ETCD_INIT_SNAPSHOTS_DIR", snapshots)
        .env("ETCD_INIT_SNAPSHOT_FILENAME", file);
    pod
}

#[test]
fn a_killed_restore_can_be_run_again() {
    let (dir, expected) = backups();
    let mut repeated = 0;
    for (moment, format) in MOMENTS.into_iter().zip(["etcd", "quorate"].repeat(6)) {
        let place = Place::new();
        let mut restore = command(Path::new(BINARY));
        restore
            .args(["snapshot", "restore"])
            .arg(dir.path().join(format));
        restore
            .arg("--data-dir")
            .arg(&place.data_dir)
            .stdout(Stdio::null());
        let mut first = restore.spawn().unwrap();
        wait_for_moment(&place.data_dir, moment, || {
            first.try_wait().unwrap().is_some()
        });
        first.kill().unwrap();
        first.wait().unwrap();
        if !place.data_dir.join("member").exists() {
            assert!(restore.status().unwrap().success(), "moment {moment}");
            repeated += 1;
        }
        let server = Server::spawn(serve(), place, &[]);
        server.becomes_ready();
        assert!(keys(&server) == expected, "moment {moment}");
    }
    assert!(repeated > 0);
}

#[test]
fn pod_interrupted_during_a_restore_can_restart() {
    let (dir, expected) = backups();
    for (moment, format) in MOMENTS.into_iter().zip(["etcd", "quorate"].repeat(6)) {
        let place = Place::new();
        let mut server = Server::spawn(pod(&place, dir.path(), format), place, &[]);
        interrupt(&mut server, moment);
        server.spawn_again(pod(&server.place, dir.path(), format), &[]);
        server.becomes_ready();
        assert!(keys(&server) == expected, "moment {moment}");
    }
}

#[test]
fn member_stays_controllable_while_its_restore_hangs() {
    let (dir, place) = (tempfile::tempdir().unwrap(), Place::new());
    let pipe = dir.path().join("pipe");
    assert!(
        Command::new("mkfifo")
            .arg(&pipe)
            .status()
            .unwrap()
            .success()
    );
    let mut server = Server::spawn(pod(&place, dir.path(), "pipe"), place, &[]);
    assert!(
        server
            .wait_for_log("still starting")
            .contains("restoring the snapshot")
    );
    assert!(server.page("/livez").starts_with("HTTP/1.1 200"));
    let ready = server.page("/readyz");
    assert!(
        ready.starts_with("HTTP/1.1 503") && ready.contains("restoring the snapshot"),
        "{ready}"
    );
    let data_dir = server.place.data_dir.to_str().unwrap();
    let (refusal, _) = server.fails(&["snapshot", "restore", BINARY, "--data-dir", data_dir]);
    assert!(refusal.contains("in use by another process"), "{refusal}");
    server.signal(Signal::TERM);
    assert!(server.child.wait().unwrap().success());
}

#[test]
#[ignore = "slow"]
fn member_interrupted_while_joining_can_restart() {
    // The restored data is not in the Raft log, so the restored member has to send a snapshot to the one that joins.
    let ((dir, expected), place) = (backups(), Place::new());
    let first = Server::spawn(pod(&place, dir.path(), "etcd"), place, &[]);
    first.becomes_ready();
    for moment in MOMENTS {
        let place = Place::new();
        let added = first.text(&[
            "member",
            "add",
            "new",
            "--learner",
            "--peer-urls",
            &place.peer_url,
        ]);
        let cluster = format!(
            "--initial-cluster=default={},new={}",
            first.place.peer_url, place.peer_url
        );
        let flags = ["--name=new", "--initial-cluster-state=existing", &cluster];
        let mut new = Server::spawn(serve(), place, &flags);
        interrupt(&mut new, moment);
        new.spawn_again(serve(), &flags);
        new.becomes_ready();
        assert!(
            new.text(&["get", "k", "--prefix", "--consistency=s"]) == expected,
            "moment {moment}"
        );
        first.run(&["member", "remove", added.split_whitespace().nth(1).unwrap()]);
    }
}

#[test]
#[ignore = "needs etcd"]
fn takeover_of_a_three_member_etcd_survives_interrupting_any_member() {
    let etcd = etcd();
    let (mut servers, flags) = Server::three(|| command(&etcd));
    let expected = fill(&servers[0]);
    let take_over = |server: &mut Server, number: usize| {
        server.spawn_again(
            serve(),
            &[&flags[number][0], &flags[number][1], "--take-over-etcd"],
        );
    };
    for (moment, victim) in MOMENTS.into_iter().zip((0..3).cycle()) {
        servers.iter_mut().for_each(Server::kill);
        for number in [victim + 1, victim + 2, victim].map(|number| number % 3) {
            let dir = &servers[number].place.data_dir;
            if dir.join("member.etcd").exists() {
                fs::remove_dir_all(dir.join("member")).unwrap();
                fs::rename(dir.join("member.etcd"), dir.join("member")).unwrap();
            }
            take_over(&mut servers[number], number);
        }
        interrupt(&mut servers[victim], moment);
        take_over(&mut servers[victim], victim);
        for server in &servers {
            server.becomes_ready();
            assert!(keys(server) == expected, "moment {moment}");
        }
    }
    // Simulate a member that was killed just before it renamed its directories, while the others finished the takeover.
    servers[0].kill();
    undo_renames(&servers[0]);
    take_over(&mut servers[0], 0);
    servers[0].becomes_ready();

    // Simulate that all members were killed just before the renames, and that etcd has accepted writes since. The data
    // that the takeover had staged is then out of date.
    servers.iter_mut().for_each(Server::kill);
    for (server, [name, cluster]) in servers.iter_mut().zip(&flags) {
        undo_renames(server);
        server.spawn_again(command(&etcd), &[name, cluster]);
    }
    servers.iter().for_each(Server::becomes_ready);
    servers[0].run(&["put", "later", "1"]);
    servers.iter_mut().for_each(Server::kill);
    for (number, server) in servers.iter_mut().enumerate() {
        take_over(server, number);
    }
    servers[0].becomes_ready();
    assert_eq!(servers[0].text(&["get", "later"]), "later\n1\n");
}

fn undo_renames(server: &Server) {
    let dir = &server.place.data_dir;
    fs::rename(dir.join("member"), dir.join("member.restoring")).unwrap();
    fs::rename(dir.join("member.etcd"), dir.join("member")).unwrap();
}
