//! Runs the last release at either of its feature levels. `scripts/test` selects the tests that need it by the commit in
//! their names.

use crate::harness::process::{Place, Server, cached, command};
use quorate_store::mvcc::feature_level::{FLOOR, PREVIOUS};
use std::path::{Path, PathBuf};
use std::process::Command;

pub(super) const COMMIT: &str = "7f174d5";

pub(super) fn program() -> PathBuf {
    cached(&format!("released-{COMMIT}"))
}

pub(super) fn serve(program: &Path) -> Command {
    let mut member = command(program);
    member.arg("serve");
    member
}

/// Prepares the data directory of an initial member, so that the last release runs its cluster at `level`. A new cluster
/// goes to that release's highest level. One that is restored from an old backup stays at the floor for a week.
pub(super) fn prepare(level: u32, data_dir: &Path, name: &str, peer_url: &str, cluster: &str) {
    if level == PREVIOUS {
        return;
    }
    assert_eq!(level, FLOOR);
    let dir = tempfile::tempdir().unwrap();
    let sample = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/data/level-1/killed.tar.xz");
    let mut tar = Command::new("tar");
    tar.arg("-xJf").arg(sample).arg("-C").arg(dir.path());
    assert!(tar.status().unwrap().success());
    let mut restore = command(&program());
    restore.args(["snapshot", "restore"]);
    restore.arg(dir.path().join("backup.db"));
    restore.arg("--data-dir").arg(data_dir);
    restore.args(["--name", name, "--initial-cluster", cluster]);
    restore.args(["--initial-advertise-peer-urls", peer_url]);
    let output = restore.output().unwrap();
    assert!(output.status.success(), "{output:?}");
}

/// The value of `--initial-cluster` for the members `n0`, `n1` and so on.
pub(super) fn initial_cluster<'a>(peer_urls: impl IntoIterator<Item = &'a String>) -> String {
    let members = peer_urls.into_iter().enumerate();
    Vec::from_iter(members.map(|(number, url)| format!("n{number}={url}"))).join(",")
}

/// A running sole member at `level`. It needs no flags.
pub(super) fn sole(level: u32) -> Server {
    let place = Place::new();
    let cluster = format!("default={}", place.peer_url);
    prepare(level, &place.data_dir, "default", &place.peer_url, &cluster);
    let member = Server::spawn(serve(&program()), place, &[]);
    member.becomes_ready();
    member.text(&["put", "k", "old"]);
    member
}

/// A running cluster of three at `level`, and the flags of each member.
pub(super) fn three(level: u32) -> (Vec<Server>, [[String; 2]; 3]) {
    let places = [(); 3].map(|()| Place::new());
    let cluster = initial_cluster(places.iter().map(|it| &it.peer_url));
    for (number, place) in places.iter().enumerate() {
        let name = format!("n{number}");
        prepare(level, &place.data_dir, &name, &place.peer_url, &cluster);
    }
    Server::three_at(places, || serve(&program()))
}
