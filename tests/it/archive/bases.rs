//! Bases (full backups) that are uploaded ahead of schedule, at an operator's request or after a failed verification.

use super::{Archive, QUICK, caught_up, succeeded};
use crate::harness::process::Server;

#[tokio::test]
async fn failed_proof_gets_a_new_base_that_makes_later_writes_restorable() {
    let archive = Archive::in_directory();
    let member = Server::start(archive.member(), &[QUICK]);
    member.wait_for_log("uploaded a base");
    for _ in 0..3 {
        member.text(&["put", "k", "v"]);
        caught_up(&member).await;
    }
    // The leader would notice by itself if the objects were deleted.
    for object in archive.objects(|name| name.contains("-r3-")) {
        std::fs::write(object, "damaged").unwrap();
    }
    assert_eq!(archive.verify(&[]).status.code(), Some(2));
    member.wait_for_log("a proof failed");
    member.wait_for_log("uploaded a base");
    member.text(&["put", "k", "v"]);
    caught_up(&member).await;
    let report = succeeded(archive.try_restore(&[]));
    assert!(report.starts_with("restored revision 5 "), "{report}");
}

#[tokio::test]
async fn each_request_to_an_idle_cluster_gets_a_base_with_a_new_name() {
    let archive = Archive::in_directory();
    let member = Server::start(archive.member(), &[QUICK]);
    member.wait_for_log("uploaded a base");
    for bases in [2, 3] {
        succeeded(archive.run(&["archive", "base"], &[]));
        member.wait_for_log("an operator asked for it");
        member.wait_for_log("uploaded a base");
        assert_eq!(archive.objects(|name| name == "base").len(), bases);
    }
    caught_up(&member).await;
    archive.assert_matches(&member);
}

#[tokio::test]
async fn expired_origin_stays_readable_and_returns_with_the_next_base() {
    let archive = Archive::in_directory();
    let mut member = Server::start(archive.member(), &[QUICK]);
    member.wait_for_log("uploaded a base");
    member.kill();
    let base = &archive.objects(|name| name == "base")[0];
    let origin = base.parent().unwrap().with_file_name("origin.json");
    let (bytes, list) = (std::fs::read(&origin).unwrap(), archive.list());
    std::fs::remove_file(&origin).unwrap();
    assert_eq!(archive.list(), list);
    member.spawn_again(archive.member(), &[QUICK]);
    succeeded(archive.run(&["archive", "base"], &[]));
    member.wait_for_log("uploaded a base");
    assert_eq!(std::fs::read(&origin).unwrap(), bytes);
}
