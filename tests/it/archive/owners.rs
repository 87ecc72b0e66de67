//! The modes and owners of the files that members and commands write.

use super::{Archive, QUICK, caught_up, succeeded};
use crate::harness::process::{BINARY, Place, Server, command};
use rustix::process::Signal;
use std::fs::{self, Metadata, Permissions};
use std::os::unix::fs::{MetadataExt, PermissionsExt, chown, symlink};
use std::path::{Path, PathBuf};
use std::process::Command;

const SERVICE: u32 = 987;

/// Everything below `dir`.
fn tree(dir: &Path) -> Vec<(PathBuf, Metadata)> {
    let mut found = Vec::new();
    for entry in fs::read_dir(dir).unwrap() {
        let path = entry.unwrap().path();
        let metadata = path.symlink_metadata().unwrap();
        if metadata.is_dir() {
            found.extend(tree(&path));
        }
        found.push((path, metadata));
    }
    found
}

fn without_umask(words: &[&str]) -> Command {
    let mut shell = command(Path::new("/bin/sh"));
    shell.args(["-c", r#"umask 0; exec "$0" "$@""#, BINARY]);
    shell.args(words);
    shell
}

fn stop(member: &mut Server) {
    member.signal(Signal::TERM);
    assert!(member.child.wait().unwrap().success());
}

#[tokio::test]
async fn files_are_private_whatever_the_umask() {
    let (archive, dir) = (Archive::in_directory(), tempfile::tempdir().unwrap());
    let path = |name: &str| dir.path().join(name).display().to_string();
    let old = archive.files.join("20260101T000000.000Z-0000000000000001");
    fs::create_dir(&old).unwrap();
    fs::set_permissions(&old, Permissions::from_mode(0o755)).unwrap();
    let logs = format!("--log-outputs=stderr,{}", path("log"));
    let serve = without_umask(&["serve", "--archive", &archive.url, QUICK, &logs]);
    let mut member = Server::start(serve, &[]);
    member.text(&["put", "k", "secret"]);
    caught_up(&member).await;
    let run = |words: &[&str]| succeeded(without_umask(words).output().unwrap());
    run(&["archive", "verify", &archive.url]);
    stop(&mut member);
    run(&[
        "snapshot",
        "restore",
        &archive.url,
        "--data-dir",
        &path("copy"),
    ]);
    for top in [&archive.files, dir.path(), &member.place.data_dir] {
        for (path, metadata) in tree(top) {
            assert_eq!(metadata.mode() & 0o077, 0, "{path:?}");
        }
    }
}

#[tokio::test]
#[ignore = "needs root"]
async fn root_leaves_its_files_to_the_owner_of_their_directory() {
    let (archive, place) = (Archive::in_directory(), Place::new());
    let home = place.data_dir.parent().unwrap().to_owned();
    for dir in [&archive.files, &home] {
        chown(dir, Some(SERVICE), Some(SERVICE)).unwrap();
    }
    let mut member = Server::spawn(archive.member(), place, &[QUICK]);
    member.becomes_ready();
    member.text(&["put", "k", "v"]);
    caught_up(&member).await;
    succeeded(archive.verify(&[]));
    let outside = tempfile::tempdir().unwrap();
    fs::write(outside.path().join("file"), "").unwrap();
    symlink(outside.path(), member.place.data_dir.join("member/link")).unwrap();
    stop(&mut member);
    let data_dir = format!("--data-dir={}", home.join("new/copy").display());
    succeeded(archive.run(&["snapshot", "restore"], &[&data_dir]));
    for (path, metadata) in [tree(&archive.files), tree(&home)].concat() {
        assert_eq!(
            (metadata.uid(), metadata.gid()),
            (SERVICE, SERVICE),
            "{path:?}"
        );
    }
    assert_eq!(tree(outside.path())[0].1.uid(), 0);
}
