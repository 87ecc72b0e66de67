//! Rescues a sole member whose tables are damaged. `src/store/state_machine/salvage/tests.rs` tries many more places.

use crate::harness::process::{Place, Server, serve};
use quorate_fault_injection::damage::{Damage, Part};
use rustix::process::Signal;
use std::fs;
use std::path::PathBuf;
use std::process::Output;

const FLAGS: [&str; 1] = ["--bcrypt-cost=4"];

fn files_with(member: &Server, part: Part, text: &str) -> Vec<(PathBuf, u64)> {
    let files = part.files(&member.place.data_dir.join("member")).unwrap();
    let found = Vec::from_iter(files.into_iter().filter_map(|path| {
        let bytes = fs::read(&path).unwrap();
        let at = bytes
            .windows(text.len())
            .take(1 << 17)
            .position(|it| it == text.as_bytes())?;
        path.extension().is_some().then_some((path, at as u64))
    }));
    assert!(!found.is_empty(), "no {text} in {part}");
    found
}

fn flip(member: &Server, part: Part, text: &str) {
    for (path, at) in files_with(member, part, text) {
        Damage::Flip.apply(&path, at, 1).unwrap();
    }
}

/// Returns a member whose 60 keys, and the effects of `commands`, are stored only in its tables.
fn member_after(commands: &[&str]) -> Server {
    let mut member = Server::started(&FLAGS);
    member.gets_all_features();
    let puts = String::from_iter(
        (0..60).map(|it| format!("put key-{it:02} value-{it:02}{}\n", ".".repeat(900))),
    );
    assert!(member.txn(&format!("\n{puts}\n\n")).status.success());
    for command in ["put other old", "compact 3"].iter().chain(commands) {
        assert!(
            member
                .client()
                .args(command.split(' '))
                .output()
                .unwrap()
                .status
                .success()
        );
    }
    member.signal(Signal::TERM);
    member.child.wait().unwrap();
    // The repair leaves a snapshot that shares the tables, and a log that starts after it.
    flip(&member, Part::Log, "key-03");
    member.spawn_again(serve(), &FLAGS);
    member.becomes_ready();
    member
}

fn backup(member: &Server) -> PathBuf {
    member.place.data_dir.with_extension("db")
}

fn rescue(member: &Server, flags: &[&str], code: i32) -> String {
    fs::remove_file(backup(member)).ok();
    let mut command = member.client();
    command
        .args(["snapshot", "rescue"])
        .args(flags)
        .current_dir(backup(member).parent().unwrap())
        .arg(backup(member).file_name().unwrap())
        .arg(&member.place.data_dir);
    let output = command.output().unwrap();
    assert_eq!(
        (output.status.code(), backup(member).exists()),
        (Some(code), code != 1),
        "{output:?}"
    );
    String::from_utf8(output.stdout).unwrap()
}

fn restore(member: &Server, place: &Place, flags: &[&str]) -> Output {
    let mut command = member.client();
    command
        .args(["snapshot", "restore"])
        .args(flags)
        .arg(backup(member))
        .arg("--data-dir")
        .arg(&place.data_dir);
    command.output().unwrap()
}

fn restored(member: &Server) -> Server {
    let place = Place::new();
    let output = restore(member, &place, &[]);
    assert!(output.status.success(), "{output:?}");
    let restored = Server::spawn(serve(), place, &[]);
    restored.becomes_ready();
    restored
}

#[test]
fn backup_with_holes_needs_a_flag_lists_them_and_serves() {
    let mut member = member_after(&[]);
    assert!(
        member
            .txn("version(\"key-30\") = \"1\"\n\nput other right\n\nput other wrong\n\n")
            .status
            .success()
    );
    member.text(&["put", "key-31", "new"]);
    member.text(&["del", "key-00"]);
    member.kill();
    // RocksDB can't open these tables, but all of their rows are intact.
    flip(&member, Part::State, "rocksdb.block.based");
    rescue(&member, &[], 0);
    flip(&member, Part::State, "value-30");
    let listed = rescue(&member, &[], 1);
    assert!(
        listed.contains("lost: keys after \"key-23\" through \"key-32\"\nlost: key \"other\"\n"),
        "{listed}"
    );
    assert!(rescue(&member, &["--allow-holes"], 7).starts_with(&listed));
    let restored = restored(&member);
    let keys = restored.text(&["get", "", "--prefix", "--keys-only"]);
    let expected = (1..24)
        .chain([31])
        .chain(33..60)
        .map(|it| format!("key-{it:02}"));
    assert!(keys.split_whitespace().eq(expected), "{keys}");
    assert_eq!(restored.text(&["get", "key-31"]), "key-31\nnew\n");
    restored.text(&["put", "key-30", "again"]);
}

#[test]
fn lost_users_leave_authentication_on_with_a_new_root_password() {
    let mut member = member_after(&[
        "user add root:old",
        "user grant-role root root",
        "auth enable",
    ]);
    member.kill();
    for (path, _) in files_with(&member, Part::State, "meta") {
        Damage::ZeroBlock.apply(&path, 0, 0).unwrap();
    }
    let text = rescue(&member, &["--allow-holes"], 7);
    assert!(text.contains("lost: the user root"), "{text}");
    let password =
        fs::read_to_string(backup(&member).with_added_extension("root-password")).unwrap();
    let restored = restored(&member);
    restored.fails(&["get", "other"]);
    assert_eq!(
        restored.text(&["get", "other", &format!("--user=root:{}", password.trim())]),
        "other\nold\n"
    );
}

#[test]
fn gap_in_the_log_does_not_turn_authentication_off() {
    let mut member = Server::started(&FLAGS);
    member.gets_all_features();
    for command in [
        "put secret x",
        "put later doomed",
        "user add root:old",
        "auth enable",
    ] {
        let output = member.client().args(command.split(' ')).output().unwrap();
        assert!(output.status.success(), "{output:?}");
    }
    member.kill();
    flip(&member, Part::Log, "doomed");
    let text = rescue(&member, &[], 6);
    assert!(text.contains("check the users"), "{text}");
    let password =
        fs::read_to_string(backup(&member).with_added_extension("root-password")).unwrap();
    let (restored, user) = (
        restored(&member),
        format!("--user=root:{}", password.trim()),
    );
    restored.fails(&["get", "secret"]);
    assert_eq!(restored.text(&["get", "secret", &user]), "secret\nx\n");
}

#[test]
fn missing_write_may_have_turned_authentication_on_once_root_exists() {
    let mut member = Server::started(&FLAGS);
    member.gets_all_features();
    for command in [
        "user add root:old",
        "put secret x",
        "put later doomed",
        "put last x",
    ] {
        member.text(&Vec::from_iter(command.split(' ')));
    }
    member.kill();
    flip(&member, Part::Log, "doomed");
    let text = rescue(&member, &[], 6);
    assert!(text.contains("authentication is on"), "{text}");
    let restored = restored(&member);
    restored.fails(&["get", "secret"]);
    assert_eq!(
        restored.text(&["get", "secret", "--user=root:old"]),
        "secret\nx\n"
    );
}

#[test]
fn backup_that_may_have_missed_auth_enable_is_restored_only_after_a_choice() {
    let mut member = Server::started(&FLAGS);
    member.gets_all_features();
    member.text(&["put", "secret", "x"]);
    member.kill();
    // Without the seal, nothing shows where the log ended.
    fs::write(member.place.data_dir.join("member/seal"), "").unwrap();
    rescue(&member, &[], 6);
    let place = Place::new();
    let refusal = restore(&member, &place, &[]);
    let text = String::from_utf8(refusal.stderr).unwrap();
    assert!(
        !refusal.status.success() && text.contains("--without-auth"),
        "{text}"
    );
    assert!(!place.data_dir.join("member").exists());
    assert!(
        restore(&member, &place, &["--without-auth"])
            .status
            .success()
    );

    rescue(&member, &["--without-auth"], 6);
    assert_eq!(restored(&member).text(&["get", "secret"]), "secret\nx\n");

    rescue(&member, &["--enable-auth"], 6);
    let password =
        fs::read_to_string(backup(&member).with_added_extension("root-password")).unwrap();
    let (restored, user) = (
        restored(&member),
        format!("--user=root:{}", password.trim()),
    );
    restored.fails(&["get", "secret"]);
    assert_eq!(restored.text(&["get", "secret", &user]), "secret\nx\n");
}
