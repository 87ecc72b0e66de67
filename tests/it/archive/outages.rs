//! When the bucket fails, or the cluster stops writing to it.

use super::disaster::fill;
use super::s3::{S3, SECRET};
use super::{Archive, BEHIND, QUICK, between, caught_up, leads, metric, shows, succeeded};
use crate::common::eventually;
use crate::common::process::{Place, Server, command, failure, serve};
use quorate::client::Client;
use quorate::env::Env;
use quorate::proto::etcdserverpb::PutRequest;
use rustix::process::Signal;
use std::path::Path;
use std::process::Command;

/// The same command, for which `dir` is a small file system. It can't make one where namespaces are forbidden.
fn on_small_disk(dir: &Path, size: &str, program: &Command) -> Command {
    let mut outer = command(Path::new("/usr/bin/unshare"));
    let script = format!("/bin/mount -t tmpfs -o size={size} small \"$0\" && exec \"$@\"");
    outer
        .args(["--map-root-user", "--mount", "/bin/sh", "-c", &script])
        .arg(dir);
    outer.arg(program.get_program()).args(program.get_args());
    outer.envs(program.get_envs().filter_map(|it| Some((it.0, it.1?))));
    outer
}

fn has_small_disks() -> bool {
    let trial = on_small_disk(Path::new("/tmp"), "1m", &Command::new("/bin/true")).status();
    let works = trial.is_ok_and(|status| status.success());
    if !works {
        println!("not run: this machine has no user namespaces");
    }
    works
}

#[tokio::test]
async fn while_the_bucket_is_away_clients_are_served_and_every_member_shows_the_lag() {
    let Some((mut s3, archive)) = S3::started().await else {
        return;
    };
    let member = || {
        let mut member = archive.member();
        // Without the archive's claim, the log would be purged during the outage.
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
            shows(member, BEHIND, |seconds| seconds > 2.0).await;
        }
        if is_killed {
            // A follower has to send what the leader could not.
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
    archive.proves(&members[0]);
    let list = archive.list();
    assert!(
        list.matches("line ").count() == 1 && !list.contains("GAP"),
        "{list}"
    );
    for member in &members {
        shows(member, "quorate_archive_proven_timestamp_seconds", |it| {
            it > 0.0
        })
        .await;
        shows(member, "quorate_archive_oldest_timestamp_seconds", |it| {
            it > 0.0
        })
        .await;
    }
}

#[tokio::test]
async fn an_outage_that_outlasts_the_log_leaves_a_gap_and_a_new_line() {
    if !has_small_disks() {
        return;
    }
    let Some((mut s3, archive)) = S3::started().await else {
        return;
    };
    let place = Place::new();
    std::fs::create_dir(&place.data_dir).unwrap();
    // The log gets a quarter of the disk.
    let program = on_small_disk(&place.data_dir, "400m", &archive.member());
    let member = Server::spawn(program, place, &[QUICK]);
    member.becomes_ready();
    caught_up(&member).await;
    s3.kill();
    let patience = crate::common::process::PATIENCE;
    let endpoints = std::slice::from_ref(&member.place.endpoint);
    let client = Client::new(&Env::real().network, endpoints, patience, patience);
    // Zeros fill the log, but take no room in the state.
    for _ in 0..130 {
        let request = PutRequest {
            key: "zeros".into(),
            value: vec![0; 1 << 20].into(),
            ..PutRequest::default()
        };
        client.put(request).await.unwrap();
    }
    s3.start(|program| program).await;
    member.says_in_its_log("the log no longer has the entries that the bucket lacks");
    caught_up(&member).await;
    archive.proves(&member);
    let list = archive.list();
    assert_eq!(
        (list.matches("line ").count(), list.matches("GAP").count()),
        (2, 1),
        "{list}"
    );
}

#[tokio::test]
async fn a_full_bucket_is_like_one_that_is_away() {
    if !has_small_disks() {
        return;
    }
    let Some((mut s3, archive)) = S3::new() else {
        return;
    };
    let bucket = s3.bucket();
    s3.start(|program| on_small_disk(&bucket, "8m", &program))
        .await;
    let member = Server::start(archive.member(), &[QUICK]);
    caught_up(&member).await;
    let ballast = s3.inside(&bucket.join("ballast"));
    std::fs::write(&ballast, vec![1; 7 << 20]).unwrap();
    fill(&member, 2).await;
    member.says_in_its_log("cannot write to the archive");
    assert_eq!(metric(&member, "quorate_archive_reachable"), Some(0.0));
    std::fs::remove_file(ballast).unwrap();
    caught_up(&member).await;
    archive.proves(&member);
}

#[tokio::test]
async fn a_wrong_key_is_reported_in_the_stores_words_and_its_file_is_read_again() {
    let Some((s3, archive)) = S3::started().await else {
        return;
    };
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
    let member = Server::start(program, &[QUICK]);
    let line = member.says_in_its_log("cannot write to the archive");
    assert!(
        line.contains("SignatureDoesNotMatch") && !line.contains("withdrawn"),
        "{line}"
    );
    shows(&member, BEHIND, |seconds| seconds > 0.0).await;
    write(SECRET);
    caught_up(&member).await;
    archive.proves(&member);
}

#[test]
fn without_credentials_a_member_refuses_to_start() {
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
async fn a_leader_without_the_flag_shows_the_lag_until_the_archive_is_ended() {
    let archive = Archive::in_directory();
    // A share that is mounted late doesn't keep the member from starting.
    std::fs::remove_dir(&archive.files).unwrap();
    let mut member = Server::start(archive.member(), &[QUICK]);
    member.says_in_its_log("create or mount it");
    std::fs::create_dir(&archive.files).unwrap();
    caught_up(&member).await;

    member.give_way_to(serve(), &[]);
    member.becomes_ready();
    member.text(&["put", "unsent", "v"]);
    shows(&member, BEHIND, |seconds| seconds > 1.0).await;
    member.give_way_to(serve(), &["--archive=none"]);
    member.says_in_its_log("archive ended");
    member.becomes_ready();
    assert_eq!(metric(&member, BEHIND), None);
}

#[tokio::test]
async fn a_base_that_was_deleted_is_replaced() {
    let archive = Archive::in_directory();
    let member = Server::start(archive.member(), &["--archive-interval=10ms"]);
    caught_up(&member).await;
    let bases = || archive.objects(|name| name == "base");
    std::fs::remove_file(&bases()[0]).unwrap();
    member.says_in_its_log("the newest base was deleted");
    eventually("another base", async || bases().pop()).await;
    archive.proves(&member);
}

#[tokio::test]
async fn old_chapters_go_and_the_rest_stays_restorable() {
    let archive = Archive::in_directory();
    let member = Server::start(archive.member(), &[QUICK, "--archive-keep=1s"]);
    member.text(&["put", "k", "v"]);
    caught_up(&member).await;
    let first = archive.logs()[0].parent().unwrap().to_owned();
    eventually("the first chapter to go", async || {
        (!first.exists()).then_some(())
    })
    .await;
    member.says_in_its_log("deleting an expired base and its log");
    drop(member);
    assert!(archive.verify(&[]).status.success(), "{}", archive.list());
}

#[tokio::test]
async fn a_cluster_that_starts_empty_keeps_the_expired_backup() {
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
    let empty = Server::start(archive.member(), &[QUICK]);
    empty.says_in_its_log("keeping the last backup of another line");
    let restored = succeeded(archive.try_restore(&["--line", &line]));
    assert!(restored.starts_with("restored revision 2 "), "{restored}");
}
