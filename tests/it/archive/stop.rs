//! Members that stop cleanly leave every acknowledged write in the archive.

use super::{Archive, caught_up, leads, succeeded};
use crate::harness::eventually;
use crate::harness::process::{Place, Server};
use rustix::process::Signal;
use std::process::Command;

/// With this interval, only a takeover or a stop uploads entries.
fn slow_member(archive: &Archive) -> Command {
    let mut member = archive.member();
    member.arg("--archive-interval=1h");
    member
}

/// Stops the members at once, and returns their logs.
fn stop(members: &mut [Server]) -> String {
    for member in &*members {
        member.signal(Signal::TERM);
    }
    let mut log = String::new();
    for member in members {
        log += &member.remaining_log().join("\n");
        assert!(member.child.wait().unwrap().success(), "{log}");
    }
    log
}

fn assert_restores(archive: &Archive, revision: u64) {
    let report = succeeded(archive.try_restore(&[]));
    let expected = format!("restored revision {revision} ");
    assert!(report.starts_with(&expected), "{report}");
}

async fn three(archive: &Archive) -> Vec<Server> {
    let (members, _) = Server::three(|| slow_member(archive));
    let bases = || archive.objects(|name| name == "base");
    eventually("the first base", async || bases().pop()).await;
    members
}

#[test]
fn sole_member_uploads_the_rest_and_continues_its_timeline_after_a_restart() {
    let archive = Archive::in_directory();
    let mut member = [Server::start(slow_member(&archive), &[])];
    member[0].wait_for_log("uploaded a base");
    for revision in [2, 3] {
        member[0].text(&["put", "k", "v"]);
        stop(&mut member);
        assert_restores(&archive, revision);
        member[0].spawn_again(slow_member(&archive), &[]);
        member[0].becomes_ready();
    }
    assert_eq!(archive.objects(|name| name == "base").len(), 1);
}

#[test]
fn member_that_stops_before_its_first_base_uploads_one() {
    let archive = Archive::in_directory();
    // The directory appears only just before the stop, between two of the member's attempts.
    std::fs::remove_dir(&archive.files).unwrap();
    let member = Server::start(slow_member(&archive), &[super::START_EMPTY]);
    member.text(&["put", "k", "v"]);
    std::fs::create_dir(&archive.files).unwrap();
    let mut member = [member];
    stop(&mut member);
    assert_restores(&archive, 2);

    // A restore must be able to tell that whatever the member archives next is newer.
    member[0].spawn_again(slow_member(&archive), &[]);
    member[0].becomes_ready();
    member[0].text(&["put", "k", "v"]);
    stop(&mut member);
    assert_restores(&archive, 3);
}

#[tokio::test]
async fn three_members_that_stop_at_once_upload_the_rest() {
    let archive = Archive::in_directory();
    let mut members = three(&archive).await;
    for member in &members {
        member.text(&["put", "k", "v"]);
    }
    stop(&mut members);
    assert_restores(&archive, 4);
}

#[tokio::test]
async fn three_members_that_stop_in_turn_upload_the_rest() {
    for leaders_first in [true, false] {
        let archive = Archive::in_directory();
        let mut members = three(&archive).await;
        for _ in 0..2 {
            members[0].text(&["put", "k", "v"]);
            let is_next = |member: &Server| leads(member) == leaders_first;
            let next = eventually("a leader", async || members.iter().position(is_next)).await;
            stop(&mut [members.remove(next)]);
        }
        stop(&mut members);
        assert_restores(&archive, 3);
    }
}

#[tokio::test]
async fn member_with_a_dead_bucket_stops_and_names_the_missing_revisions() {
    let archive = Archive::in_directory();
    let member = Server::start(slow_member(&archive), &[]);
    member.wait_for_log("uploaded a base");
    // A file in place of the directory makes every request fail.
    std::fs::remove_dir_all(&archive.files).unwrap();
    std::fs::write(&archive.files, "").unwrap();
    member.text(&["put", "k", "v"]);
    member.text(&["put", "k", "v"]);
    let mut member = [member];
    let log = stop(&mut member);
    assert!(log.contains("may be missing from the archive"), "{log}");
    assert!(log.contains("at most revisions 2 to 3"), "{log}");

    std::fs::remove_file(&archive.files).unwrap();
    std::fs::create_dir(&archive.files).unwrap();
    member[0].spawn_again(archive.member(), &[]);
    member[0].becomes_ready();
    member[0].wait_for_log("uploaded a base");
    caught_up(&member[0]).await;
    assert_restores(&archive, 3);
}

#[test]
fn proof_does_not_wait_for_the_next_interval() {
    let archive = Archive::in_directory();
    let member = Server::start(slow_member(&archive), &[]);
    member.wait_for_log("uploaded a base");
    member.text(&["put", "k", "v"]);
    archive.assert_matches(&member);
}

#[test]
fn cold_start_logs_no_archive_error() {
    let archive = Archive::in_directory();
    let mut member = [Server::spawn(archive.member(), Place::new(), &[])];
    for _ in 0..2 {
        // Read every line, because `wait_for_log` would hide the ones that it skips.
        let mut log = member[0].said.iter();
        let is_news = |line: &String| {
            line.contains("cannot write to the archive") || line.contains("uploaded a base")
        };
        let news = log.find(is_news).unwrap();
        assert!(news.contains("uploaded a base"), "{news}");
        stop(&mut member);
        // Without a base, the next start has to upload one.
        for base in archive.objects(|name| name == "base") {
            std::fs::remove_file(base).unwrap();
        }
        member[0].spawn_again(archive.member(), &[]);
    }
}

#[test]
fn member_whose_directory_is_deleted_uploads_the_rest() {
    let archive = Archive::in_directory();
    let mut member = Server::start(slow_member(&archive), &[]);
    member.wait_for_log("uploaded a base");
    member.text(&["put", "k", "v"]);
    member.delete_log();
    member.wait_for_log("the archive has every write of this member");
    member.kill();
    assert_restores(&archive, 2);
}
