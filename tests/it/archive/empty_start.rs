//! A new cluster doesn't start empty while its archive has data, or while the archive can't be written to.

use super::{Archive, QUICK, START_EMPTY, between, caught_up};
use crate::harness::process::{Place, Server};
use std::fs;

/// Waits until the member logs that it is waiting because of `cause`, and checks that the line suggests `START_EMPTY`.
fn waits(member: &Server, cause: &str) -> String {
    let line = member.wait_for_log(cause);
    assert!(line.contains(START_EMPTY), "{line}");
    assert!(member.page("/readyz").starts_with("HTTP/1.1 503"));
    line
}

/// Runs `words`, and deletes the member's data once the archive has the result.
async fn lost_after(archive: &Archive, words: &[&str]) -> Server {
    let mut member = Server::start(archive.member(), &[QUICK]);
    member.wait_for_log("uploaded a base");
    member.text(words);
    caught_up(&member).await;
    member.kill();
    fs::remove_dir_all(&member.place.data_dir).unwrap();
    member
}

#[tokio::test]
async fn member_that_lost_its_disk_waits_until_it_is_told_to_start_empty() {
    for words in [["put", "k", "v"], ["user", "add", "ann:secret"]] {
        let archive = Archive::in_directory();
        let mut member = lost_after(&archive, &words).await;
        member.spawn_again(archive.member(), &[QUICK]);
        let line = waits(&member, "has data in timeline");
        assert!(line.contains("quorate snapshot restore file://"), "{line}");
        member.restart_with(archive.member(), &[QUICK, START_EMPTY]);
        member.becomes_ready();
        // A restart doesn't need `--archive-start-empty`.
        member.restart_with(archive.member(), &[QUICK]);
        member.becomes_ready();
    }
}

#[tokio::test]
async fn flag_that_was_left_set_starts_no_second_empty_cluster() {
    let archive = Archive::in_directory();
    let lose = async |member: &mut Server| {
        assert_eq!(member.text(&["get", "k"]), "");
        member.text(&["put", "k", "v"]);
        caught_up(member).await;
        member.kill();
        fs::remove_dir_all(&member.place.data_dir).unwrap();
    };
    let code_for = |member: &Server| {
        let line = waits(member, "was left set");
        format!(
            "--keep-own-data={}",
            between(&line, "--keep-own-data=", "\"")
        )
    };
    let mut member = Server::start(archive.member(), &[QUICK, START_EMPTY]);
    let doctor = member.client().arg("doctor").output().unwrap();
    assert!(
        String::from_utf8_lossy(&doctor.stdout).contains(START_EMPTY),
        "{doctor:?}"
    );
    lose(&mut member).await;
    member.spawn_again(archive.member(), &[QUICK, START_EMPTY]);
    let code = code_for(&member);
    member.restart_with(archive.member(), &[QUICK, START_EMPTY, &code]);
    member.becomes_ready();
    lose(&mut member).await;

    // The code works once too.
    member.spawn_again(archive.member(), &[QUICK, START_EMPTY, &code]);
    let code = code_for(&member);
    member.restart_with(archive.member(), &[QUICK, START_EMPTY, &code]);
    member.becomes_ready();

    // After a start without the flag, the next accident needs no code.
    member.restart_with(archive.member(), &[QUICK]);
    member.becomes_ready();
    lose(&mut member).await;
    member.spawn_again(archive.member(), &[QUICK, START_EMPTY]);
    member.becomes_ready();
}

#[tokio::test]
async fn archive_of_a_cluster_that_was_never_used_holds_nothing_back() {
    let archive = Archive::in_directory();
    let mut member = lost_after(&archive, &["get", "k"]).await;
    member.spawn_again(archive.member(), &[QUICK]);
    member.becomes_ready();
}

#[tokio::test]
async fn new_cluster_starts_by_itself_once_its_archive_is_there() {
    let mut archive = Archive::in_directory();
    archive.url += "/share";
    let member = Server::spawn(archive.member(), Place::new(), &[QUICK]);
    waits(&member, "create or mount it");
    let flags = [&[START_EMPTY][..], &[START_EMPTY, "--archive-auto-restore"]];
    for other in flags.map(|flags| Server::spawn(archive.member(), Place::new(), flags)) {
        other.becomes_ready();
    }
    fs::create_dir(archive.files.join("share")).unwrap();
    member.becomes_ready();
}

#[tokio::test]
async fn automatic_restore_waits_for_the_share_behind_an_unwritable_mount_point() {
    let mut archive = Archive::in_directory();
    let (link, share) = (archive.files.join("link"), archive.files.join("share"));
    let mount = |target: &std::path::Path| {
        let new = link.with_extension("new");
        std::os::unix::fs::symlink(target, &new).unwrap();
        fs::rename(new, &link).unwrap();
    };
    archive.url += "/link";
    fs::create_dir(&share).unwrap();
    mount(&share);
    let mut member = lost_after(&archive, &["put", "k", "v"]).await;
    // The member can list this directory of its own process, but not even root can create a file in it.
    mount("/proc/self/attr".as_ref());
    member.spawn_again(archive.member(), &[QUICK, "--archive-auto-restore"]);
    waits(&member, "a test write failed");
    mount(&share);
    member.becomes_ready();
    assert_eq!(member.text(&["get", "k"]), "k\nv\n");
}

#[tokio::test]
async fn late_founder_joins_although_the_others_have_archived_data() {
    let archive = Archive::in_directory();
    let places = [(); 5].map(|()| Place::new());
    let cluster = [0, 1, 2, 3, 4].map(|it| format!("n{it}={}", places[it].peer_url));
    let cluster = format!("--initial-cluster={}", cluster.join(","));
    let mut founders = places.into_iter().enumerate().map(|(number, place)| {
        let name = format!("--name=n{number}");
        Server::spawn(archive.member(), place, &[QUICK, &name, &cluster])
    });
    // Four of five can found a cluster.
    let early = Vec::from_iter(founders.by_ref().take(4));
    early.iter().for_each(Server::becomes_ready);
    early[0].text(&["put", "k", "v"]);
    // The archive must have data before the fifth member starts. This cluster's leader archives only once it knows that
    // every member supports archiving, so let another cluster write the data.
    let other = Server::start(archive.member(), &[QUICK, START_EMPTY]);
    other.text(&["put", "other", "v"]);
    caught_up(&other).await;
    let late = founders.next().unwrap();
    late.becomes_ready();
    assert_eq!(late.text(&["get", "k"]), "k\nv\n");
}
