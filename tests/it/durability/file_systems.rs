//! File systems that lack a feature, or hold files that aren't the member's.

use crate::harness::eventually;
use crate::harness::process::{BINARY, Place, Server, command, on_small_disk, serve};
use std::fs;
use std::io::{BufRead, BufReader};
use std::path::Path;
use std::process::{Command, Stdio};

/// A member for which these system calls fail.
fn without(calls: &str, error: &str) -> Command {
    let mut traced = command(Path::new("/usr/bin/strace"));
    traced.args(["-D", "-f", "--seccomp-bpf", "-o", "/dev/null"]);
    traced.args([
        format!("--trace={calls}"),
        format!("--inject={calls}:error={error}"),
    ]);
    traced.args([BINARY, "serve"]);
    traced
}

fn with_snapshot(program: Command, place: Place) -> Server {
    let member = Server::spawn(program, place, &["--snapshot-count=10"]);
    member.becomes_ready();
    for number in 0..12 {
        member.text(&["put", "k", &number.to_string()]);
    }
    member.wait_for_log("saved snapshot");
    member
}

#[test]
#[ignore = "needs strace"]
fn member_works_without_hard_links_or_other_optional_features() {
    for (calls, error) in [
        ("?link,linkat", "EPERM"),
        ("?link,linkat,statfs,fallocate", "ENOSYS"),
    ] {
        let mut member = with_snapshot(without(calls, error), Place::new());
        member.wait_for_log("has no hard links");
        let backup = member.place.data_dir.with_extension("db");
        let saved = member
            .client()
            .args(["snapshot", "save"])
            .arg(&backup)
            .output()
            .unwrap();
        assert!(saved.status.success(), "{saved:?}");
        member.restart_with(without(calls, error), &[]);
        member.becomes_ready();
        assert_eq!(member.text(&["get", "k"]), "k\n11\n");
    }
}

#[test]
#[ignore = "needs strace"]
fn first_start_is_refused_if_a_restart_would_fail() {
    let member = Server::spawn(without("ftruncate", "EPERM"), Place::new(), &[]);
    member.wait_for_log("cannot shorten a file");
}

#[test]
#[ignore = "needs user namespaces"]
fn disk_that_reports_no_size_is_not_full() {
    let place = Place::new();
    let program = on_small_disk(place.data_dir.parent().unwrap(), "0", &serve());
    assert_eq!(with_snapshot(program, place).text(&["alarm", "list"]), "");
}

#[test]
fn stray_files_neither_stop_a_start_nor_are_removed() {
    let place = Place::new();
    let dir = place.data_dir.join("member");
    fs::create_dir_all(dir.join("lost+found")).unwrap();
    let mut member = with_snapshot(serve(), place);
    let strays = [
        "snapshot/.DS_Store",
        "snapshot/2026-12-24",
        "snapshot/mine/notes",
        "log/notes",
        "state-000001/notes",
    ];
    fs::create_dir(dir.join("snapshot/mine")).unwrap();
    for name in strays {
        fs::write(dir.join(name), "stray").unwrap();
    }
    member.restart_with(serve(), &[]);
    member.becomes_ready();
    assert_eq!(member.text(&["get", "k"]), "k\n11\n");
    assert_eq!(strays.map(|name| dir.join(name).exists()), [true; 5]);
}

/// Waits until the traced member has a thread that is stuck in a read, and whose name starts with one of these.
async fn hangs(trace: &Path, threads: &[&str]) {
    let is_traced = async || {
        let reads = fs::read_to_string(trace).ok()?;
        let is_stuck = |name: &&str| reads.contains(&format!("<{name}"));
        threads.iter().any(is_stuck).then_some(())
    };
    eventually(&format!("a read by one of {threads:?}"), is_traced).await;
}

#[tokio::test]
#[ignore = "needs strace"]
async fn hung_reads_do_not_stop_rafts_loop() {
    for cores in ["2", "8"] {
        let program = || {
            // Its own user namespace lets strace attach without privileges.
            let mut program = command(Path::new("/usr/bin/unshare"));
            program.args(["--map-root-user", BINARY, "serve"]);
            program.env("GOMAXPROCS", cores);
            program
        };
        let mut member = Server::start(program(), &[]);
        member.text(&["put", "cold", "old"]);
        member.restart_with(program(), &[]);
        member.becomes_ready();
        let trace = member.place.data_dir.with_extension("trace");
        let mut strace = Command::new("/usr/bin/strace");
        strace.args([
            "-f",
            "-Y",
            "--trace=pread64",
            "--inject=pread64:delay_enter=600s",
        ]);
        strace.args(["-p", &member.child.id().to_string(), "-o"]);
        let mut strace = strace.arg(&trace).stderr(Stdio::piped()).spawn().unwrap();
        let mut said = BufReader::new(strace.stderr.take().unwrap()).lines();
        assert!(said.next().unwrap().unwrap().contains("attached"));
        let start = |line: &str| {
            let mut client = member.client();
            client.args(line.split(' ')).arg("--command-timeout=60s");
            client.stdout(Stdio::piped()).spawn().unwrap()
        };

        let get = start("get cold");
        // Accept either thread. If Raft's loop is still busy with the start, the connection stays on its client thread.
        hangs(&trace, &["short-reader", "clients-"]).await;
        assert!(member.text(&["member", "list"]).contains("started"));
        let put = start("put cold new --prev-kv");
        hangs(&trace, &["apply"]).await;
        assert!(member.text(&["endpoint", "status"]).contains("true"));

        strace.kill().unwrap();
        strace.wait().unwrap();
        let printed = [get, put].map(|it| it.wait_with_output().unwrap().stdout);
        assert_eq!(printed, [&b"cold\nold\n"[..], b"OK\ncold\nold\n"]);
    }
}
