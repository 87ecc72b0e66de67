//! A member stops serving if its data directory disappears while it runs, and saves its data if only some files do.

use crate::harness::eventually;
use crate::harness::process::{Server, serve};
use std::fs;
use std::process::Command;

#[test]
fn lone_member_waits_for_a_directory_that_was_moved_away() {
    let mut member = Server::started(&[]);
    member.text(&["put", "k", "v"]);
    let (dir, aside) = (
        member.place.data_dir.clone(),
        member.place.data_dir.with_extension("old"),
    );
    fs::rename(&dir, &aside).unwrap();
    member.wait_for_log("was deleted or moved while this member was running");
    assert!(member.page("/readyz").contains("move it back"));
    assert!(member.page("/livez").contains("ok"));
    assert!(member.child.try_wait().unwrap().is_none() && !dir.exists());
    fs::rename(aside, dir).unwrap();
    member.becomes_ready();
    assert_eq!(member.text(&["get", "k"]), "k\nv\n");
}

#[test]
fn member_with_peers_stops_when_its_files_are_replaced_by_copies() {
    let (mut members, _) = Server::three(serve);
    let member = &mut members[0];
    let dir = &member.place.data_dir;
    let (lock, copy) = (dir.join("member/LOCK"), dir.join("copy"));
    fs::copy(&lock, &copy).unwrap();
    fs::rename(copy, lock).unwrap();
    let error = member.wait_for_log("its data directory was deleted, moved or replaced");
    assert!(error.contains("is a different file now"), "{error}");
    assert_eq!(member.child.wait().unwrap().code(), Some(1));
}

fn in_directory(member: &Server, script: &str) -> bool {
    let mut shell = Command::new("sh");
    shell.current_dir(member.place.data_dir.join("member"));
    shell.args(["-c", script]).status().unwrap().success()
}

/// The accidents hit the same directory, one after another.
fn assert_saves_everything_after(accidents: &[&str]) {
    let member = Server::started(&[]);
    let mut expected = String::new();
    for (number, accident) in accidents.iter().enumerate() {
        member.text(&["put", &format!("k{number}"), "v"]);
        expected += &format!("k{number}\nv\n");
        // Pause the member, so that it never sees a half-finished accident, however busy the machine is.
        member.signal(rustix::process::Signal::STOP);
        assert!(in_directory(&member, accident), "{accident}");
        member.signal(rustix::process::Signal::CONT);
        member.wait_for_log("it has saved all its data");
        member.becomes_ready();
        assert_eq!(
            member.text(&["get", "--prefix", "k"]),
            expected,
            "{accident}"
        );
    }
}

#[test]
fn member_saves_its_data_when_files_are_deleted() {
    assert_saves_everything_after(&[
        "rm -r log",
        "rm state-*/*.sst",
        "rm -r state-*",
        "rm state.current",
        "find . -type f -delete",
    ]);
}

#[test]
fn member_saves_its_data_when_files_are_truncated_or_replaced() {
    assert_saves_everything_after(&[
        "truncate -s 0 log/*",
        "truncate -s 0 state-*/MANIFEST-*",
        "truncate -s 9 identity.json",
        "cp -r log copy && rm -r log && mv copy log",
    ]);
}

#[tokio::test]
async fn cleanup_of_log_files_and_snapshots_does_not_stop_a_member() {
    let mut member = Server::started(&["--snapshot-count=2"]);
    eventually("the new suffix", async || {
        in_directory(&member, "! ls log | grep -q log").then_some(())
    })
    .await;
    member.wait_for_log("saved snapshot");
    member.restart_with(serve(), &[]);
    member.becomes_ready();
    assert!(in_directory(
        &member,
        "rm -f */*.log state-*/LOG* state-*/OPTIONS-* snapshot/*/data/*"
    ));
    member.wait_for_log("replaced a snapshot");
    member.text(&["put", "k", "v"]);
    member.kill();
    member.spawn_again(serve(), &[]);
    member.becomes_ready();
    assert_eq!(member.text(&["get", "k"]), "k\nv\n");
}
