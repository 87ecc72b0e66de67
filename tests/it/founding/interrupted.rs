//! Every way to get data is interrupted at many moments, and started again.

use crate::common::process::{BINARY, PATIENCE, Place, Server, command, etcd, serve};
use rustix::process::Signal;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::Instant;

/// A moment is the n-th change of the names in the data directory, so the moments follow the work at any speed.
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
        assert!(begun.elapsed() < PATIENCE, "nothing happens in {dir:?}");
        let now = names(dir);
        changes += usize::from(now != seen);
        seen = now;
        std::thread::yield_now();
    }
}

/// Stops a starting member, at every third moment politely.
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
            server.last_words()
        );
    }
    server.kill();
}

fn fill(server: &Server) -> String {
    for number in 0..20 {
        server.says(&[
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

/// A directory with the backups `etcd` and `quorate`, and the keys in them.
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
fn a_pod_that_is_interrupted_while_it_restores_starts_again() {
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
fn a_restore_that_hangs_answers_probes_keeps_others_out_and_stops_on_sigterm() {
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
            .says_in_its_log("still starting")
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
fn a_member_that_is_interrupted_while_it_joins_starts_again() {
    // A restored member has no log of its data, so it has to send a snapshot.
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
        first.says(&["member", "remove", added.split_whitespace().nth(1).unwrap()]);
    }
}

#[test]
fn a_takeover_of_three_survives_the_interruption_of_any_of_them() {
    let Some(etcd) = etcd() else { return };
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
    // The others have moved on, and this one was killed just before its renames.
    servers[0].kill();
    undo_renames(&servers[0]);
    take_over(&mut servers[0], 0);
    servers[0].becomes_ready();

    // All were killed at that moment, and etcd has served since: the staged data is out of date.
    servers.iter_mut().for_each(Server::kill);
    for (server, [name, cluster]) in servers.iter_mut().zip(&flags) {
        undo_renames(server);
        server.spawn_again(command(&etcd), &[name, cluster]);
    }
    servers.iter().for_each(Server::becomes_ready);
    servers[0].says(&["put", "later", "1"]);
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
