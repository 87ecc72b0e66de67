//! A member stops if its data directory disappears while it runs.

use crate::harness::process::Server;
use std::fs;
use std::path::Path;

fn assert_stops_after(change: impl FnOnce(&Path), cause: &str) {
    let mut member = Server::started(&[]);
    member.text(&["put", "k", "v"]);
    change(&member.place.data_dir);
    let error = member.wait_for_log("its data directory was deleted, moved or replaced");
    assert!(error.contains(cause), "{error}");
    assert_eq!(member.child.wait().unwrap().code(), Some(1));
}

#[test]
fn member_stops_when_its_directory_is_moved_away() {
    let move_away = |dir: &Path| fs::rename(dir, dir.with_extension("old")).unwrap();
    assert_stops_after(move_away, "is missing");
}

#[test]
fn member_stops_when_its_log_is_deleted() {
    let delete = |dir: &Path| fs::remove_dir_all(dir.join("member/log")).unwrap();
    assert_stops_after(delete, "member/log is missing");
}

#[test]
fn member_stops_when_its_files_are_replaced_by_copies() {
    let replace = |dir: &Path| {
        let (lock, copy) = (dir.join("member/LOCK"), dir.join("copy"));
        fs::copy(&lock, &copy).unwrap();
        fs::rename(copy, lock).unwrap();
    };
    assert_stops_after(replace, "is a different file now");
}
