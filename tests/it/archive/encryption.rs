//! When members encrypt the archive, and when they refuse to write to it.

use super::{Archive, QUICK, caught_up, metric, succeeded, wait_for_metric};
use crate::harness::process::{Place, Server, failure};
use flate2::read::DeflateDecoder;
use std::io::Read;
use std::path::{Path, PathBuf};

const SECRET: &str = "a value that must never appear in the bucket";
const KEY_FAILED: &str = "quorate_archive_key_failed";
const NO_KEY: &str = "this member has no --archive-key-file";

fn sample_key(name: &str) -> PathBuf {
    let data = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/data");
    data.join("level-9").join(name)
}

fn flag(key_file: &Path) -> String {
    format!("--archive-key-file={}", key_file.display())
}

/// Whether any file below `path` has the secret, either as it is or after inflating it like a log object.
fn shows_secret(path: &Path) -> bool {
    if let Ok(entries) = std::fs::read_dir(path) {
        return entries.flatten().any(|it| shows_secret(&it.path()));
    }
    // A member may have renamed or deleted a temporary file meanwhile.
    let bytes = std::fs::read(path).unwrap_or_default();
    let mut inflated = Vec::new();
    let mut decoder = DeflateDecoder::new(bytes.get(10..).unwrap_or_default());
    decoder.read_to_end(&mut inflated).ok();
    let has_secret = |it: &Vec<u8>| String::from_utf8_lossy(it).contains(SECRET);
    [bytes, inflated].iter().any(has_secret)
}

fn is_encrypted(base: &Path) -> bool {
    let bytes = std::fs::read(base).unwrap();
    bytes.starts_with(b"age-encryption.org/")
}

fn assert_restores(archive: &Archive, key_file: &Path, revision: u64) {
    let report = succeeded(archive.try_restore(&[&flag(key_file)]));
    let expected = format!("restored revision {revision} ");
    assert!(report.starts_with(&expected), "{report}");
}

async fn put_secret(member: &Server) {
    member.text(&["put", "k", SECRET]);
    caught_up(member).await;
}

#[tokio::test]
async fn secret_is_visible_in_an_archive_without_encryption() {
    let archive = Archive::in_directory();
    let member = Server::start(archive.member(), &[QUICK]);
    member.wait_for_log("uploaded a base");
    put_secret(&member).await;
    assert!(archive.logs().iter().any(|it| shows_secret(it)));
}

#[tokio::test]
async fn turning_encryption_on_starts_a_base_and_no_leader_falls_back_to_plaintext() {
    let (archive, key) = (Archive::in_directory(), sample_key("key.txt"));
    let mut member = Server::start(archive.member(), &[QUICK]);
    member.wait_for_log("uploaded a base");
    member.restart_with(archive.member(), &[QUICK, &flag(&key)]);
    member.becomes_ready();
    member.wait_for_log("uploaded a base");
    put_secret(&member).await;
    assert_eq!(metric(&member, "quorate_archive_encrypted"), Some(1.0));
    let bases = archive.objects(|name| name == "base");
    let kinds: Vec<_> = bases.iter().map(|it| is_encrypted(it)).collect();
    assert_eq!(kinds, [false, true]);

    // Even without the archive's marker file, the cluster's own state makes the member refuse to upload plaintext.
    std::fs::remove_file(archive.files.join("encrypted")).unwrap();
    member.restart_with(archive.member(), &[QUICK]);
    member.becomes_ready();
    member.text(&["put", "k", SECRET]);
    let error = member.wait_for_log("cannot write to the archive");
    assert!(error.contains(NO_KEY), "{error}");
    wait_for_metric(&member, KEY_FAILED, |it| it == 1.0).await;

    member.restart_with(archive.member(), &[QUICK, &flag(&key)]);
    member.becomes_ready();
    caught_up(&member).await;
    assert_restores(&archive, &key, 3);
    assert_eq!(archive.objects(|name| name == "base"), bases);
    assert!(!shows_secret(&archive.files));
}

#[tokio::test]
async fn new_cluster_without_the_key_waits_until_the_marker_is_deleted() {
    let (archive, key) = (Archive::in_directory(), sample_key("key.txt"));
    let lost = Server::start(archive.member(), &[QUICK, &flag(&key)]);
    put_secret(&lost).await;
    drop(lost);
    let mut member = Server::start(archive.member(), &[QUICK, super::START_EMPTY]);
    member.text(&["put", "k", SECRET]);
    let error = member.wait_for_log("cannot write to the archive");
    assert!(error.contains("--archive none"), "{error}");
    // The last uploads of a member that stops must refuse too.
    member.restart_with(archive.member(), &[QUICK]);
    member.becomes_ready();
    assert!(!shows_secret(&archive.files));
    assert_eq!(archive.objects(|name| name == "base").len(), 1);

    std::fs::remove_file(archive.files.join("encrypted")).unwrap();
    member.wait_for_log("uploaded a base");
    wait_for_metric(&member, KEY_FAILED, |it| it == 0.0).await;
}

#[tokio::test]
async fn key_file_can_break_and_change_while_the_member_runs() {
    let (archive, dir) = (Archive::in_directory(), tempfile::tempdir().unwrap());
    let file = dir.path().join("key");
    let (old, new) = (sample_key("key.txt"), sample_key("other-key.txt"));
    std::fs::write(&file, std::fs::read(&old).unwrap()).unwrap();
    let member = Server::start(archive.member(), &[QUICK, &flag(&file)]);
    member.wait_for_log("uploaded a base");

    std::fs::write(&file, "").unwrap();
    wait_for_metric(&member, KEY_FAILED, |it| it == 1.0).await;
    put_secret(&member).await;
    assert_restores(&archive, &old, 2);

    std::fs::write(&file, std::fs::read(&new).unwrap()).unwrap();
    member.wait_for_log("uploaded a base");
    put_secret(&member).await;
    assert_eq!(metric(&member, KEY_FAILED), Some(0.0));
    assert_restores(&archive, &new, 3);
    assert!(!shows_secret(&archive.files));
}

#[tokio::test]
async fn replaced_key_is_reported_before_a_new_timeline_starts() {
    let archive = Archive::in_directory();
    let (old, new) = (sample_key("key.txt"), sample_key("other-key.txt"));
    let mut member = Server::start(archive.member(), &[QUICK, &flag(&old)]);
    put_secret(&member).await;
    member.restart_with(archive.member(), &[QUICK, &flag(&new)]);
    member.becomes_ready();
    member.wait_for_log("cannot decrypt the archive's newest object");
    member.wait_for_log("the archive's key was replaced");
    member.wait_for_log("uploaded a base");
    put_secret(&member).await;
    assert_restores(&archive, &new, 3);
}

#[test]
fn member_refuses_to_start_with_a_bad_key_file() {
    let (archive, place) = (Archive::in_directory(), Place::new());
    let file = archive.files.join("key");
    std::fs::write(&file, "not a key\n").unwrap();
    let mut member = archive.member();
    member
        .arg(flag(&file))
        .arg("--data-dir")
        .arg(&place.data_dir);
    let (sentence, _) = failure(&member.output().unwrap());
    assert!(
        sentence.contains("cannot read --archive-key-file"),
        "{sentence}"
    );
    assert!(!place.data_dir.exists());
}
