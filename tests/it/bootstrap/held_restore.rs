//! A cluster that is restored from a backup, a rescue or the archive keeps `upgrade hold`.

use super::last_release::{self, serve};
use crate::harness::eventually;
use crate::harness::process::{BINARY, Place, Server, command};
use quorate_store::mvcc::feature_level::FLOOR;
use rustix::process::Signal;
use serde_json::Value;
use std::path::Path;
use std::process::Command;
use tempfile::TempDir;

fn succeed(command: &mut Command) {
    let output = command.output().unwrap();
    assert!(output.status.success(), "{output:?}");
}

fn unpacked(sample: &str) -> TempDir {
    let (dir, root) = (
        tempfile::tempdir().unwrap(),
        Path::new(env!("CARGO_MANIFEST_DIR")),
    );
    let mut tar = Command::new("tar");
    tar.arg("-xJf").arg(root.join("tests/data").join(sample));
    succeed(tar.arg("-C").arg(dir.path()));
    dir
}

/// Restores a sole member from `source`, which is relative to `dir`, and starts it.
fn restored(program: &Path, dir: &Path, source: &[&str], flags: &[&str]) -> Server {
    let place = Place::new();
    let mut restore = command(program);
    restore.args(["snapshot", "restore"]).args(source);
    restore.arg("--data-dir").arg(&place.data_dir);
    restore.arg(format!("--initial-cluster=default={}", place.peer_url));
    restore.arg(format!("--initial-advertise-peer-urls={}", place.peer_url));
    succeed(restore.current_dir(dir));
    let member = Server::spawn(serve(program), place, flags);
    member.becomes_ready();
    member
}

fn level_and_hold(member: &Server) -> (Value, Value) {
    let status: Value = member
        .text(&["upgrade", "status", "-w", "json"])
        .parse()
        .unwrap();
    (status["level"].clone(), status["is_held"].clone())
}

fn assert_held(dir: &Path, source: &[&str]) {
    let member = restored(Path::new(BINARY), dir, source, &[]);
    assert_eq!(
        level_and_hold(&member),
        (FLOOR.into(), true.into()),
        "{source:?}"
    );
}

fn archive_in(dir: &Path) -> String {
    format!("file://{}/archive", dir.display())
}

#[tokio::test]
async fn every_kind_of_restore_keeps_the_hold() {
    let (program, dir) = (Path::new(BINARY), unpacked("level-1/killed.tar.xz"));
    let (dir, archive) = (dir.path(), archive_in(dir.path()));
    std::fs::create_dir(dir.join("archive")).unwrap();
    let flags = ["--archive", &archive, "--archive-interval=50ms"];
    let mut member = restored(program, dir, &["backup.db"], &flags);
    member.wait_for_log("uploaded a base to the archive");
    assert_eq!(level_and_hold(&member), (FLOOR.into(), false.into()));
    let before: Value = member.text(&["get", "k", "-w", "json"]).parse().unwrap();
    let before = before["header"]["revision"].to_string();
    member.text(&["upgrade", "hold"]);
    member.text(&["put", "k", "held"]);
    for format in ["quorate", "etcd"] {
        let mut save = member.client();
        succeed(
            save.args(["snapshot", "save", "--format", format, format])
                .current_dir(dir),
        );
    }
    // A clean stop uploads the last entries.
    member.signal(Signal::TERM);
    eventually("the stop", async || member.child.try_wait().unwrap()).await;
    let mut rescue = command(program);
    rescue
        .args(["snapshot", "rescue", "rescued"])
        .arg(&member.place.data_dir);
    succeed(rescue.current_dir(dir));
    for file in ["quorate", "etcd", "rescued"] {
        assert_held(dir, &[file]);
    }
    // The base is older than the hold, and so is this revision.
    assert_held(dir, &[&archive, "--at", &before]);
}

#[test]
fn samples_of_a_held_cluster_are_restored_with_their_hold() {
    let dir = unpacked("upgrade/held.tar.xz");
    for source in ["quorate.db", "etcd.db", &archive_in(dir.path())] {
        assert_held(dir.path(), &[source]);
    }
}

#[test]
#[ignore = "needs a released program"]
fn samples_of_a_held_cluster_are_restored_by_7f174d5() {
    let dir = unpacked("upgrade/held.tar.xz");
    for source in ["quorate.db", "etcd.db", &archive_in(dir.path())] {
        let member = restored(&last_release::program(), dir.path(), &[source], &[]);
        assert_eq!(member.text(&["get", "k"]), "k\nheld\n");
    }
}
