//! Tests in which the archive's bucket fails, or the cluster stops uploading to it.

use super::disaster::fill;
use super::s3::{S3, SECRET};
use super::{
    Archive, BEHIND, QUICK, START_EMPTY, between, caught_up, leads, metric, succeeded,
    wait_for_metric,
};
use crate::harness::eventually;
use crate::harness::process::{Place, Server, failure, on_small_disk, serve};
use quorate::client::Client;
use quorate::env::Env;
use quorate::proto::etcdserverpb::PutRequest;
use rustix::fs::{CWD, RenameFlags, renameat_with};
use rustix::process::Signal;
use std::path::Path;
use std::process::Command;

fn assert_small_disks_work() {
    let trial = on_small_disk(Path::new("/tmp"), "1m", &Command::new("/bin/true")).status();
    assert!(trial.unwrap().success(), "this test needs user namespaces");
}

#[tokio::test]
#[ignore = "needs an S3 server"]
async fn bucket_outage_shows_as_archive_lag_without_affecting_clients() {
    let (mut s3, archive) = S3::started().await;
    let member = || {
        let mut member = archive.member();
        // Snapshot often, so the log would be purged during the outage if the archive didn't retain it.
        member.args([QUICK, "--snapshot-count=10"]);
        member
    };
    let (mut members, _) = Server::three(member);
    for is_killed in [false, true] {
        caught_up(&members[0]).await;
        match is_killed {
            true => s3.kill(),
            false => s3.signal(Signal::STOP),
        }
        for number in 0..30 {
            members[0].text(&["put", &format!("k{number}"), "v"]);
        }
        for member in &members {
            wait_for_metric(member, BEHIND, |seconds| seconds > 2.0).await;
        }
        if is_killed {
            // A follower will have to upload the entries that the leader couldn't upload during the outage.
            let leader = eventually("a leader", async || members.iter().position(leads)).await;
            members.remove(leader);
            s3.start(|program| program).await;
        } else {
            s3.signal(Signal::CONT);
        }
    }
    for member in &members {
        caught_up(member).await;
    }
    archive.assert_matches(&members[0]);
    let list = archive.list();
    assert!(
        list.matches("line ").count() == 1 && !list.contains("GAP"),
        "{list}"
    );
    for member in &members {
        wait_for_metric(member, "quorate_archive_proven_timestamp_seconds", |it| {
            it > 0.0
        })
        .await;
        wait_for_metric(member, "quorate_archive_oldest_timestamp_seconds", |it| {
            it > 0.0
        })
        .await;
    }
}

#[tokio::test]
#[ignore = "needs an S3 server"]
async fn outage_longer_than_the_retained_log_starts_a_new_timeline() {
    assert_small_disks_work();
    let (mut s3, archive) = S3::started().await;
    let place = Place::new();
    std::fs::create_dir(&place.data_dir).unwrap();
    // The Raft log can use up to a quarter of the disk.
    let program = on_small_disk(&place.data_dir, "400m", &archive.member());
    let member = Server::spawn(program, place, &[QUICK]);
    member.becomes_ready();
    caught_up(&member).await;
    s3.kill();
    let timeout = crate::harness::process::TIMEOUT;
    let endpoints = std::slice::from_ref(&member.place.endpoint);
    let client = Client::new(&Env::real().network, endpoints, timeout, timeout);
    // Values made of zeros fill the Raft log, but compress to almost nothing in the state.
    for _ in 0..130 {
        let request = PutRequest {
            key: "zeros".into(),
            value: vec![0; 1 << 20].into(),
            ..PutRequest::default()
        };
        client.put(request).await.unwrap();
    }
    s3.start(|program| program).await;
    member.wait_for_log("the log no longer has the entries that the bucket lacks");
    caught_up(&member).await;
    archive.assert_matches(&member);
    let list = archive.list();
    assert_eq!(
        (list.matches("line ").count(), list.matches("GAP").count()),
        (2, 1),
        "{list}"
    );
}

#[tokio::test]
#[ignore = "needs an S3 server"]
async fn full_bucket_is_treated_as_an_outage() {
    assert_small_disks_work();
    let (mut s3, archive) = S3::new();
    let bucket = s3.bucket();
    s3.start(|program| on_small_disk(&bucket, "8m", &program))
        .await;
    let member = Server::start(archive.member(), &[QUICK]);
    caught_up(&member).await;
    let ballast = s3.inside(&bucket.join("ballast"));
    std::fs::write(&ballast, vec![1; 7 << 20]).unwrap();
    fill(&member, 2).await;
    member.wait_for_log("cannot write to the archive");
    assert_eq!(metric(&member, "quorate_archive_reachable"), Some(0.0));
    std::fs::remove_file(ballast).unwrap();
    caught_up(&member).await;
    archive.assert_matches(&member);
}

#[tokio::test]
#[ignore = "needs an S3 server"]
async fn member_reports_wrong_s3_credentials_until_they_are_corrected() {
    let (s3, archive) = S3::started().await;
    let file = s3.bucket().with_file_name("credentials");
    let write = |secret| {
        let text =
            format!("[default]\naws_access_key_id = test\naws_secret_access_key = {secret}\n");
        std::fs::write(&file, text).unwrap();
    };
    write("withdrawn");
    let mut program = archive.member();
    program
        .env_remove("AWS_ACCESS_KEY_ID")
        .env_remove("AWS_SECRET_ACCESS_KEY");
    program.env("AWS_SHARED_CREDENTIALS_FILE", &file);
    let member = Server::start(program, &[QUICK, START_EMPTY]);
    let line = member.wait_for_log("cannot write to the archive");
    assert!(
        line.contains("SignatureDoesNotMatch") && !line.contains("withdrawn"),
        "{line}"
    );
    wait_for_metric(&member, BEHIND, |seconds| seconds > 0.0).await;
    write(SECRET);
    caught_up(&member).await;
    archive.assert_matches(&member);
}

#[test]
fn member_refuses_to_start_without_s3_credentials() {
    let place = Place::new();
    let mut program = serve();
    program
        .args(["--archive=s3://backups/prod", "--data-dir"])
        .arg(&place.data_dir);
    let (sentence, _) = failure(&program.output().unwrap());
    assert!(
        sentence.contains("no credentials: set AWS_ACCESS_KEY_ID"),
        "{sentence}"
    );
    assert!(!place.data_dir.exists());
}

#[tokio::test]
async fn leader_without_the_archive_flag_reports_lag_until_the_archive_is_disabled() {
    let archive = Archive::in_directory();
    // The member must start even if the archive's directory is missing, as when a network share is mounted late.
    std::fs::remove_dir(&archive.files).unwrap();
    let mut member = Server::start(archive.member(), &[QUICK, START_EMPTY]);
    member.wait_for_log("create or mount it");
    std::fs::create_dir(&archive.files).unwrap();
    caught_up(&member).await;

    member.restart_with(serve(), &[]);
    member.becomes_ready();
    member.text(&["put", "unsent", "v"]);
    wait_for_metric(&member, BEHIND, |seconds| seconds > 1.0).await;
    member.restart_with(serve(), &["--archive=none"]);
    member.wait_for_log("archive ended");
    member.becomes_ready();
    assert_eq!(metric(&member, BEHIND), None);
}

/// Waits until even the announcement of the last upload is uploaded, so that no write to the archive is under way.
async fn at_rest(archive: &Archive, member: &Server) {
    caught_up(member).await;
    eventually("the last entry's object", async || {
        let status = member.text(&["endpoint", "status", "-w", "json"]);
        let status: serde_json::Value = serde_json::from_str(&status).unwrap();
        let last = format!("{:020}", status[0]["Status"]["raftIndex"].as_u64().unwrap());
        archive
            .objects(|name| name.starts_with(&last) && !name.contains('#'))
            .pop()
    })
    .await;
}

#[tokio::test]
async fn missing_directory_is_an_outage_and_leaves_no_gap() {
    let archive = Archive::in_directory();
    let member = Server::start(archive.member(), &[QUICK]);
    at_rest(&archive, &member).await;
    let away = archive.files.with_extension("away");
    std::fs::rename(&archive.files, &away).unwrap();
    member.text(&["put", "k", "v"]);
    member.wait_for_log("create or mount it");
    assert!(!archive.files.exists());
    std::fs::rename(&away, &archive.files).unwrap();
    caught_up(&member).await;
    archive.assert_matches(&member);
    let list = archive.list();
    assert!(
        list.matches("line ").count() == 1 && !list.contains("GAP"),
        "{list}"
    );
}

#[tokio::test]
async fn entries_that_went_to_a_bare_mount_point_are_replaced_by_a_new_base() {
    let (archive, bare) = (Archive::in_directory(), tempfile::tempdir().unwrap());
    let member = Server::start(archive.member(), &["--archive-interval=10ms"]);
    at_rest(&archive, &member).await;
    swap(&archive, &bare);
    member.text(&["put", "k", "v"]);
    at_rest(&archive, &member).await;
    swap(&archive, &bare);
    // The cluster is idle, so no later object shows the gap.
    eventually("a second base", async || {
        (archive.objects(|name| name == "base").len() > 1).then_some(())
    })
    .await;
    let report = succeeded(archive.try_restore(&[]));
    assert!(report.starts_with("restored revision 2 "), "{report}");
}

/// Exchanges the archive's directory with `other`, like a share that is unmounted or mounted again.
fn swap(archive: &Archive, other: &tempfile::TempDir) {
    renameat_with(
        CWD,
        &archive.files,
        CWD,
        other.path(),
        RenameFlags::EXCHANGE,
    )
    .unwrap();
}

#[tokio::test]
async fn archive_is_behind_from_the_upload_after_a_gap_until_a_restore_works() {
    let (archive, bare) = (Archive::in_directory(), tempfile::tempdir().unwrap());
    // The periodic search is 90 s away.
    let member = Server::start(archive.member(), &["--archive-interval=300ms"]);
    at_rest(&archive, &member).await;
    for _ in 0..2 {
        swap(&archive, &bare);
        member.text(&["put", "k", "v"]);
        at_rest(&archive, &member).await;
    }
    let report = succeeded(archive.try_restore(&[]));
    assert!(report.starts_with("restored revision 3 "), "{report}");
}

#[tokio::test]
async fn next_upload_shows_that_an_older_object_was_deleted_from_a_directory() {
    let archive = Archive::in_directory();
    let member = Server::start(archive.member(), &["--archive-interval=300ms"]);
    member.wait_for_log("uploaded a base");
    for revision in ["-r2-", "-r3-", "-r4-"] {
        member.text(&["put", "k", "v"]);
        let is_uploaded = |name: &str| name.contains(revision) && !name.contains('#');
        eventually("the upload", async || archive.objects(is_uploaded).pop()).await;
    }
    for object in archive.objects(|name| name.contains("-r2-")) {
        std::fs::remove_file(object).unwrap();
    }
    member.text(&["put", "k", "v"]);
    member.wait_for_log("entries are missing from the bucket");
    caught_up(&member).await;
    let report = succeeded(archive.try_restore(&[]));
    assert!(report.starts_with("restored revision 5 "), "{report}");
}

#[tokio::test]
async fn timeline_that_began_on_a_bare_mount_point_leaves_no_rival() {
    let (archive, bare) = (Archive::in_directory(), tempfile::tempdir().unwrap());
    let mut member = Server::start(archive.member(), &[QUICK]);
    member.text(&["put", "k", "v"]);
    for _ in 0..2 {
        caught_up(&member).await;
        member.kill();
        swap(&archive, &bare);
        member.spawn_again(archive.member(), &[QUICK]);
        member.wait_for_log("starting a new archive timeline");
        member.becomes_ready();
        member.text(&["put", "k", "v"]);
    }
    caught_up(&member).await;
    let report = succeeded(archive.try_restore(&[]));
    assert!(report.starts_with("restored revision 4 "), "{report}");
}

#[tokio::test]
async fn followers_and_a_former_leader_report_what_the_bucket_does_now() {
    let archive = Archive::in_directory();
    let (members, _) = Server::three(|| {
        let mut member = archive.member();
        // The periodic survey is 90 s away.
        member.arg("--archive-interval=300ms");
        member
    });
    let all_report = async |value: f64| {
        for member in &members {
            wait_for_metric(member, "quorate_archive_reachable", |it| it == value).await;
        }
    };
    for member in &members {
        wait_for_metric(member, "quorate_archive_oldest_timestamp_seconds", |it| {
            it > 0.0
        })
        .await;
    }
    let away = archive.files.with_extension("away");
    std::fs::rename(&archive.files, &away).unwrap();
    members[0].text(&["put", "k", "v"]);
    all_report(0.0).await;
    let old = eventually("a leader", async || members.iter().position(leads)).await;
    let status = members[(old + 1) % 3].text(&["endpoint", "status", "-w", "json"]);
    let status: serde_json::Value = serde_json::from_str(&status).unwrap();
    let next = status[0]["Status"]["header"]["member_id"].as_u64().unwrap();
    members[old].text(&["move-leader", &format!("{next:x}")]);
    std::fs::rename(&away, &archive.files).unwrap();
    all_report(1.0).await;
}

#[tokio::test]
async fn new_leader_notices_a_gap_in_the_uploads_of_the_previous_one() {
    let archive = Archive::in_directory();
    let mut member = Server::start(archive.member(), &[QUICK]);
    for _ in 0..3 {
        caught_up(&member).await;
        member.text(&["put", "k", "v"]);
    }
    caught_up(&member).await;
    member.kill();
    for object in archive.objects(|name| name.starts_with("000") && name.contains("-r3-")) {
        std::fs::remove_file(object).unwrap();
    }
    assert!(failure(&archive.try_restore(&[])).0.contains("missing"));
    member.spawn_again(archive.member(), &["--archive-interval=10ms"]);
    eventually("a second base", async || {
        (archive.objects(|name| name == "base").len() > 1).then_some(())
    })
    .await;
    let report = succeeded(archive.try_restore(&[]));
    assert!(report.starts_with("restored revision 4 "), "{report}");
}

#[tokio::test]
async fn deleted_base_snapshot_is_replaced_by_a_new_one() {
    let archive = Archive::in_directory();
    let member = Server::start(archive.member(), &["--archive-interval=10ms"]);
    caught_up(&member).await;
    let bases = || archive.objects(|name| name == "base");
    std::fs::remove_file(&bases()[0]).unwrap();
    member.wait_for_log("the newest base was deleted");
    eventually("another base", async || bases().pop()).await;
    archive.assert_matches(&member);
}

#[tokio::test]
async fn archive_stays_restorable_after_expired_chapters_are_deleted() {
    let archive = Archive::in_directory();
    let member = Server::start(archive.member(), &[QUICK, "--archive-keep=1s"]);
    member.text(&["put", "k", "v"]);
    caught_up(&member).await;
    let first = archive.logs()[0].parent().unwrap().to_owned();
    eventually("the first chapter to be deleted", async || {
        (!first.exists()).then_some(())
    })
    .await;
    member.wait_for_log("deleting an expired base and its log");
    drop(member);
    archive.verify_stopped(&[]);
}

#[tokio::test]
async fn cluster_that_restarts_empty_does_not_delete_the_expired_archive() {
    let archive = Archive::in_directory();
    let lost = Server::start(archive.member(), &[QUICK]);
    lost.text(&["put", "k", "v"]);
    caught_up(&lost).await;
    drop(lost);
    let line = between(&archive.list(), "line ", ": ").to_owned();
    for path in archive.objects(|_| true) {
        let file = std::fs::File::open(path).unwrap();
        let written = file.metadata().unwrap().modified().unwrap();
        let age = std::time::Duration::from_secs(32 * 24 * 3600);
        file.set_modified(written - age).unwrap();
    }
    let empty = Server::start(archive.member(), &[QUICK, START_EMPTY]);
    empty.wait_for_log("keeping the last backup of another");
    let restored = succeeded(archive.try_restore(&["--line", &line]));
    assert!(restored.starts_with("restored revision 2 "), "{restored}");
}
