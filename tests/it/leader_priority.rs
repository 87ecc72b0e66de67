//! `--leader-priority`, `move-leader`, and a member that is stopped for maintenance.

use crate::doctor::{doctor, finding, wait_for};
use crate::harness::process::{Server, serve};
use rustix::process::Signal;
use serde_json::Value;

#[tokio::test]
async fn the_preferred_member_leads_and_its_stop_is_not_taken_for_a_failure() {
    let (mut members, flags) = Server::three(serve);
    let last = (0..3).find(|at| {
        members[*at]
            .page("/metrics")
            .contains("etcd_server_is_leader 0")
    });
    let (preferred, other) = (last.unwrap(), (last.unwrap() + 1) % 3);
    let flags = [
        &flags[preferred][0],
        &flags[preferred][1],
        "--leader-priority=3",
    ];
    let state = |it: &Value| it["members"][preferred]["state"].clone();

    members[preferred].signal(Signal::TERM);
    members[preferred].remaining_log();
    let (report, _) = wait_for(doctor(&members[other]), |it| {
        finding(it, "member-stopped").is_some()
    })
    .await;
    assert_eq!(
        (finding(&report, "member-down"), state(&report)),
        (None, "stopped".into())
    );

    members[preferred].spawn_again(serve(), &flags);
    wait_for(doctor(&members[other]), |it| {
        it["members"][preferred]["role"] == "leader"
    })
    .await;
    let moved = members[other]
        .client()
        .args(["move-leader", &format!("n{other}")])
        .output()
        .unwrap();
    let notice = String::from_utf8_lossy(&moved.stderr);
    assert!(
        moved.status.success() && notice.contains(&format!("n{preferred} has a higher")),
        "{moved:?}"
    );

    members[preferred].kill();
    wait_for(doctor(&members[other]), |it| {
        finding(it, "member-down").is_some()
    })
    .await;
}
