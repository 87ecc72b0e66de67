//! `revert`, `diff` and `snapshot save` tell a cluster's own backups from another's.

use crate::harness::process::{BINARY, Place, Server, command, etcd, failure, serve};
use std::path::Path;
use std::process::Output;

pub(super) fn started_etcd() -> Server {
    let place = Place::new();
    let cluster = format!("--initial-cluster=default={}", place.peer_url);
    let server = Server::spawn(command(&etcd()), place, &[&cluster]);
    server.becomes_ready();
    server
}

fn run(server: &Server, line: &str) -> Output {
    server.client().args(line.split(' ')).output().unwrap()
}

/// The stdout and stderr of a command that succeeds.
fn said(server: &Server, line: &str) -> String {
    let output = run(server, line);
    assert!(output.status.success(), "{line}: {output:?}");
    String::from_utf8([output.stdout, output.stderr].concat()).unwrap()
}

/// Makes the writes that differ between two clusters in only one value.
fn fill(server: &Server, name: &str) {
    said(server, "put shop/currency EUR");
    said(server, &format!("put shop/database {name}"));
}

/// Saves a backup beside the member's directory, and returns its path.
fn save(server: &Server, format: &str) -> String {
    let file = server.place.data_dir.with_file_name(format);
    let file = file.display().to_string();
    said(server, &format!("snapshot save --format {format} {file}"));
    file
}

/// Deletes keys, and compacts their history away.
fn lose(server: &Server, prefix: &str) {
    let deleted = said(server, &format!("del --prefix {prefix} -w json"));
    let deleted: serde_json::Value = deleted.parse().unwrap();
    said(
        server,
        &format!("compaction {}", deleted["header"]["revision"]),
    );
}

fn revert(file: &str) -> String {
    format!("revert --prefix shop/ --yes --snapshot {file}")
}

#[track_caller]
fn assert_refused(server: &Server, line: &str, why: &str) {
    let (error, _) = failure(&run(server, line));
    assert!(
        error.contains(why) && error.contains("--other-cluster"),
        "{error}"
    );
}

#[test]
fn team_reverts_from_its_own_backup_but_not_from_a_twin_with_the_same_cluster_id() {
    let formats = ["quorate", "etcd"];
    let mut staging = Server::started(&[]);
    fill(&staging, "staging");
    let foreign = formats.map(|it| save(&staging, it));
    staging.kill();
    // The cluster ID depends only on the peer URLs and the token.
    let mut place = Place::new();
    place.peer_url.clone_from(&staging.place.peer_url);
    let production = Server::spawn(serve(), place, &[]);
    production.becomes_ready();
    fill(&production, "production");
    let own = formats.map(|it| save(&production, it));
    for line in [
        "user add root:secret",
        "user add shop:secret",
        "role add shop",
        "role grant-permission shop readwrite --prefix shop/",
        "user grant-role shop shop",
    ] {
        said(&production, line);
    }
    // The key that survives is the same in both clusters.
    lose(&production, "shop/database");
    said(&production, "auth enable");
    let as_team = |line: String| line + " --user shop:secret";
    for foreign in &foreign {
        assert_refused(&production, &as_team(revert(foreign)), "its history is");
    }
    let diff = |file| {
        said(
            &production,
            &as_team(format!("diff --prefix shop/ --snapshot {file}")),
        )
    };
    assert!(diff(&foreign[0]).contains("not from this cluster's past"));
    assert!(!diff(&own[0]).contains("Warning"));
    for own in &own {
        said(&production, &as_team("del --prefix shop/".to_owned()));
        assert!(said(&production, &as_team(revert(own))).contains("reverted 2 keys"));
    }
}

#[test]
fn restored_cluster_shares_the_past_up_to_its_backup() {
    let mut original = Server::started(&[]);
    fill(&original, "production");
    let older = save(&original, "etcd");
    original.restart_with(serve(), &[]);
    original.becomes_ready();
    said(&original, "put other 1");
    let file = save(&original, "quorate");
    let place = Place::new();
    let mut restore = command(Path::new(BINARY));
    restore.args([
        "snapshot",
        "restore",
        &file,
        "--bump-revision=100",
        "--mark-compacted",
    ]);
    restore.arg("--data-dir").arg(&place.data_dir);
    restore.arg(format!("--initial-cluster=default={}", place.peer_url));
    restore.arg(format!("--initial-advertise-peer-urls={}", place.peer_url));
    assert!(restore.output().unwrap().status.success());
    let restored = Server::spawn(serve(), place, &[]);
    restored.becomes_ready();
    for own in [&older, &file] {
        lose(&restored, "shop/");
        assert!(said(&restored, &revert(own)).contains("reverted 2 keys"));
    }
    said(&original, "put shop/database later");
    assert_refused(
        &restored,
        &revert(&save(&original, "quorate")),
        "its history is",
    );
}

#[test]
#[ignore = "needs etcd"]
fn etcd_needs_its_keys_to_show_that_a_backup_is_its_own() {
    let [production, staging] = [(); 2].map(|()| started_etcd());
    fill(&production, "production");
    fill(&staging, "staging");
    let [own, foreign] = [&production, &staging].map(|it| revert(&save(it, "etcd")));
    said(&production, "del --prefix shop/");
    assert_refused(&production, &foreign, "disagrees about shop/database");
    said(&production, &own);
    lose(&production, "shop/");
    assert_refused(&production, &foreign, "cannot tell");
    said(&production, &(own + " --other-cluster"));
}

#[test]
fn nightly_save_keeps_the_last_backup_of_each_history() {
    for format in ["quorate", "etcd"] {
        assert_nightly_save_keeps_each_history(|| Server::started(&[]), format);
    }
}

#[test]
#[ignore = "needs etcd"]
fn nightly_save_of_etcd_keeps_the_last_backup_of_each_history() {
    assert_nightly_save_keeps_each_history(started_etcd, "etcd");
}

#[test]
#[ignore = "needs etcd"]
fn first_key_in_common_does_not_make_an_emptied_etcd_continue_its_backup() {
    let [lost, emptied] = [(); 2].map(|()| started_etcd());
    fill(&lost, "production");
    let file = save(&lost, "etcd");
    for line in [
        "put shop/currency EUR",
        "put heartbeat 1",
        "put heartbeat 2",
        "compaction 4 --physical",
    ] {
        said(&emptied, line);
    }
    assert!(said(&emptied, &format!("snapshot save {file}")).contains("another history"));
}

fn assert_nightly_save_keeps_each_history(start: impl Fn() -> Server, format: &str) {
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("nightly");
    let save = format!("snapshot save --format {format} {}", file.display());
    let mut last_backups = Vec::new();
    // Each cluster has passed the revision of its predecessor, or has just reached it.
    for (name, beats) in [("first", 1), ("second", 1), ("third", 2)] {
        let server = start();
        fill(&server, name);
        for beat in 0..beats {
            if name == "first" {
                said(&server, &save);
            }
            said(&server, &format!("put heartbeat {beat}"));
        }
        said(&server, "compaction 4");
        assert_eq!(said(&server, &save).contains("was kept"), name != "first");
        last_backups.push(std::fs::read(&file).unwrap());
    }
    let names = ["nightly.revision-4", "nightly.revision-4.2", "nightly"];
    assert!(names.map(|it| std::fs::read(dir.path().join(it)).unwrap())[..] == last_backups);
    assert_eq!(dir.path().read_dir().unwrap().count(), 3);
}
