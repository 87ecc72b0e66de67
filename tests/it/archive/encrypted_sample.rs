//! Reads archives that a release wrote, or that the `age` program encrypted. `tests/data/README.md` describes the samples.

use super::{Archive, succeeded};
use std::path::Path;
use std::process::Command;

const DATA: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/data");

fn unpacked(sample: &str) -> Archive {
    let mut archive = Archive::in_directory();
    let mut tar = Command::new("tar");
    tar.args(["-xJf", &format!("{DATA}/{sample}/archive.tar.xz"), "-C"]);
    assert!(tar.arg(&archive.files).status().unwrap().success());
    archive.url += "/archive";
    archive.files.push("archive");
    archive
}

#[test]
fn archive_written_by_commit_e75ffdd_restores() {
    let archive = unpacked("e75ffdd");
    let proof = archive.verify_stopped(&[]);
    assert!(proof.contains("revision 50"), "{proof}");
    succeeded(archive.try_restore(&[]));
}

#[test]
fn archive_written_by_commit_5583af4_restores() {
    assert_restores("5583af4");
}

#[test]
fn archive_written_by_commit_651d2e4_restores() {
    assert_restores("651d2e4");
}

#[test]
fn archive_written_by_commit_6fea425_restores() {
    assert_restores("6fea425");
}

#[test]
fn archive_written_by_commit_7f174d5_restores() {
    assert_restores("7f174d5");
}

fn assert_restores(commit: &str) {
    let archive = unpacked(commit);
    let key = format!("--archive-key-file={}.key", archive.files.display());
    let proof = format!("proven: {}", archive.verify_stopped(&[&key]));
    assert!(proof.contains("revision 50"), "{proof}");
    succeeded(archive.try_restore(&[&key]));
}

#[test]
fn archive_encrypted_by_the_age_program_restores_only_with_its_key() {
    let (archive, data) = (unpacked("level-9"), Path::new(DATA));
    let flag = |name| format!("--archive-key-file={}/level-9/{name}", data.display());
    let (right, wrong) = (flag("key.txt"), flag("other-key.txt"));

    for (flags, cause) in [
        (&[][..], "pass its key with --archive-key-file"),
        (&[wrong.as_str()], "no secret key in --archive-key-file"),
    ] {
        for output in [
            archive.verify(&[flags, &[super::NO_LEADER]].concat()),
            archive.try_restore(flags),
        ] {
            // Exit code 2 would mean damage.
            assert_eq!(output.status.code(), Some(1), "{output:?}");
            let error = String::from_utf8_lossy(&output.stderr);
            assert!(error.contains(cause), "{error}");
        }
    }
    let failed_proofs = archive.objects(|name| name.ends_with("failed.json"));
    assert!(failed_proofs.is_empty(), "{failed_proofs:?}");

    let proof = std::fs::read_to_string(data.join("level-8/proof.txt")).unwrap();
    assert_eq!(
        format!("proven: {}", archive.verify_stopped(&[&right])),
        proof
    );
    succeeded(archive.try_restore(&[&right]));
}
