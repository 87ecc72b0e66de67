//! `quorate doctor --data-dir` explains why a member doesn't answer.

use crate::doctor::{doctor, finding, wait_for};
use crate::harness::process::{Place, Server, serve};
use std::net::TcpListener;
use std::process::Command;

fn examine_dir(member: &Server) -> Command {
    let mut doctor = doctor(member);
    doctor
        .args(["--command-timeout=1s", "--data-dir"])
        .arg(&member.place.data_dir);
    doctor
}

#[test]
fn data_directory_says_why_its_member_does_not_start_and_stays_unchanged() {
    let explains = |member: &Server, cause: &str| {
        let mut find = Command::new("find");
        find.arg(&member.place.data_dir)
            .args(["-printf", "%p %s %C@\n"]);
        let before = find.output().unwrap().stdout;
        let output = examine_dir(member).output().unwrap();
        assert!(
            String::from_utf8_lossy(&output.stdout).contains(cause),
            "{output:?}"
        );
        assert_eq!(output.status.code(), Some(1));
        assert_eq!(find.output().unwrap().stdout, before);
    };
    let mut member = Server::started(&[]);
    member.restart_with(serve(), &[]);
    member.becomes_ready();
    member.kill();
    explains(&member, "Unavailable. The member was killed");
    let _taken = TcpListener::bind(&member.place.endpoint).unwrap();
    for (flag, cause) in [
        ("--typo", "not defined: -typo"),
        ("--peer-trusted-ca-file=/missing/ca.crt", "/missing/ca.crt"),
        ("--name=default", "stop the program that listens there"),
    ] {
        member.spawn_again(serve(), &[flag]);
        member.remaining_log();
        explains(&member, cause);
    }
    // Pose as a member that is embedded in another program, which holds only this lock while it runs. A start that
    // fails meanwhile must not replace the recorded cause.
    let lock = std::fs::File::open(member.place.data_dir.join("member/LOCK")).unwrap();
    lock.lock().unwrap();
    member.spawn_again(serve(), &["--typo"]);
    member.remaining_log();
    lock.unlock().unwrap();
    explains(&member, "cannot listen for clients");

    let identity = member.place.data_dir.join("member/identity.json");
    std::fs::write(identity, r#"{"format_version": 99}"#).unwrap();
    explains(&member, "format 99");
}

#[tokio::test]
async fn data_directory_says_what_a_first_start_is_waiting_for() {
    let (place, absent) = (Place::new(), Place::new());
    let flag = format!(
        "--initial-cluster=default={},absent={}",
        place.peer_url, absent.peer_url
    );
    std::fs::create_dir(&place.data_dir).unwrap();
    let mut member = Server::spawn(serve(), place, &["--typo"]);
    member.remaining_log();
    assert_eq!(member.place.data_dir.read_dir().unwrap().count(), 0);
    // The error is in an extended attribute.
    let (report, _) = wait_for(examine_dir(&member), |_| true).await;
    assert!(
        report.to_string().contains("not defined: -typo"),
        "{report}"
    );
    member.spawn_again(serve(), &[&flag]);
    wait_for(examine_dir(&member), |it| {
        finding(it, "starting").is_some_and(|it| it.to_string().contains("absent"))
    })
    .await;
}
