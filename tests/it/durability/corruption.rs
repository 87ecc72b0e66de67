//! How the cluster detects a member whose data was corrupted on disk.

use super::repair::flip_in;
use crate::harness::process::{Server, serve};
use crate::harness::{Cluster, eventually};
use quorate::config::Config;
use quorate::proto::etcdserverpb::alarm_request::AlarmAction;
use quorate::proto::etcdserverpb::{
    AlarmMember, AlarmRequest, AlarmType, CompactionRequest, DeleteRangeRequest, LeaseGrantRequest,
    LeaseRevokeRequest, MoveLeaderRequest, PutRequest, StatusRequest,
};
use quorate::proto::peer::condition::Service;
use quorate_fault_injection::damage::Part;
use quorate_store::mvcc::Head;
use quorate_store::storage::{Engine, EngineOptions, Family, keys};
use std::path::Path;
use std::time::Duration;
use tonic::Code;

/// Changes one row of a stopped member's state.
async fn tamper(
    data_dir: &Path,
    family: Family,
    key: &[u8],
    change: impl FnOnce(Vec<u8>) -> Vec<u8>,
) {
    let member = data_dir.join("member");
    let state = std::fs::read_to_string(member.join("state.current")).unwrap();
    let state = member.join(state.trim());
    // A hash computation that another member requested can keep the database open briefly after this member has
    // stopped.
    let engine = eventually("the state to be unlocked", async || {
        Engine::open(&state, &EngineOptions::small()).ok()
    })
    .await;
    let view = engine.latest();
    let row = view.get(family, key).unwrap();
    let row = row.expect("the row exists").to_vec();
    drop(view);
    let row = change(row);
    let mut batch = engine.batch();
    batch.put(family, key, &row);
    engine.write(batch).unwrap();
    engine.flush().unwrap();
}

/// Flips the last bit of a row.
fn flip(mut row: Vec<u8>) -> Vec<u8> {
    *row.last_mut().unwrap() ^= 1;
    row
}

fn checked(cluster: &Cluster, number: usize) -> Config {
    Config {
        corrupt_check_time: Some(Duration::from_millis(100)),
        snapshot_count: 50,
        ..cluster.config(number)
    }
}

async fn a_cluster() -> Cluster {
    let mut cluster = Cluster::new(3);
    for number in 0..3 {
        let config = checked(&cluster, number);
        cluster.start_with(number, config);
    }
    for n in 0..100 {
        cluster.put(n % 3, &format!("k{n:02}"), "value").await;
    }
    let compaction = CompactionRequest {
        revision: 50,
        physical: true,
    };
    cluster.kv(0).compact(compaction).await.unwrap();
    cluster.converged().await;
    cluster
}

async fn alarms(cluster: &Cluster, number: usize) -> Vec<AlarmMember> {
    let request = AlarmRequest {
        action: AlarmAction::Get.into(),
        ..AlarmRequest::default()
    };
    let answer = cluster.maintenance(number).alarm(request).await.unwrap();
    answer.into_inner().alarms
}

/// Waits for the first alarm. Checks that it names member `number`, that the member repairs itself, and that all
/// members reject writes even after the repair.
async fn assert_detected(cluster: &Cluster, number: usize) {
    let raised = eventually("an alarm", async || {
        let others = cluster
            .maintenance((number + 1) % 3)
            .alarm(AlarmRequest::default())
            .await;
        let alarms = others.ok()?.into_inner().alarms;
        (!alarms.is_empty()).then_some(alarms)
    })
    .await;
    eventually("a repair", async || {
        let repairs = cluster.inspect(number).await?.repairs?;
        (repairs.total == 1 && repairs.last_damage.contains("differs")).then_some(())
    })
    .await;
    cluster.converged().await;
    for asked in 0..3 {
        eventually("a read", async || cluster.get(asked, "k99", false).await).await;
    }
    let expected = AlarmMember {
        member_id: cluster.member_id(number).await,
        alarm: AlarmType::Corrupt.into(),
    };
    assert_eq!(raised, [expected]);
    for asked in 0..3 {
        let put = PutRequest {
            key: "k".into(),
            ..PutRequest::default()
        };
        let refused = cluster.kv(asked).put(put).await.unwrap_err();
        assert_eq!(refused.code(), Code::DataLoss);
        assert_eq!(refused.message(), "etcdserver: corrupt cluster");
        let grant = LeaseGrantRequest { id: 0, ttl: 60 };
        let refused = cluster.lease(asked).lease_grant(grant).await.unwrap_err();
        assert_eq!(refused.message(), "etcdserver: corrupt cluster");
        let status = cluster.maintenance(asked).status(StatusRequest {}).await;
        let errors = status.unwrap().into_inner().errors;
        assert!(errors[0].contains("alarm:CORRUPT"), "{errors:?}");
        assert_eq!(cluster.get(asked, "k99", false).await.unwrap(), "value");
    }
    let aside = cluster.data_dir(number).join("member/diverged");
    let backup = cluster.data_dir(number).with_extension("db");
    let mut rescue = crate::harness::process::command(Path::new(crate::harness::process::BINARY));
    let output = rescue
        .args(["snapshot", "rescue"])
        .args([&backup, &aside])
        .output()
        .unwrap();
    assert_eq!(output.status.code(), Some(6), "{output:?}");
    let disarm = AlarmRequest {
        action: AlarmAction::Deactivate.into(),
        member_id: expected.member_id,
        alarm: expected.alarm,
    };
    cluster.maintenance(0).alarm(disarm).await.unwrap();
    cluster.put(number, "after", "1").await;
    eventually("the old state's removal", async || {
        (!aside.exists()).then_some(())
    })
    .await;
}

/// Makes the members reach the same state by different paths: restarts, leader changes and snapshots, mixed with
/// leases, deletions and compactions.
async fn churn(cluster: &mut Cluster) {
    for round in 0..6 {
        let (away, here) = (round % 3, (round + 1) % 3);
        cluster.stop(away);
        let lease = 100 + i64::try_from(round).unwrap();
        eventually("a lease", async || {
            let grant = LeaseGrantRequest { id: lease, ttl: 60 };
            cluster.lease(here).lease_grant(grant).await.ok()
        })
        .await;
        for n in 0..60 {
            let put = PutRequest {
                key: format!("k{:02}", n % 40).into(),
                value: format!("{round}").into(),
                lease: if n % 7 == 0 { lease } else { 0 },
                ..PutRequest::default()
            };
            cluster.kv(here).put(put).await.unwrap();
        }
        let some = DeleteRangeRequest {
            key: "k10".into(),
            range_end: "k15".into(),
            ..DeleteRangeRequest::default()
        };
        let deleted = cluster.kv(here).delete_range(some).await.unwrap();
        let revision = deleted.into_inner().header.unwrap().revision;
        if round % 2 == 0 {
            let revoke = LeaseRevokeRequest { id: lease };
            cluster.lease(here).lease_revoke(revoke).await.unwrap();
        }
        let compaction = CompactionRequest {
            revision: revision - 30,
            physical: false,
        };
        cluster.kv(here).compact(compaction).await.unwrap();
        let config = checked(cluster, away);
        cluster.start_with(away, config);
        cluster.converged().await;
    }
}

#[tokio::test]
#[ignore = "slow"]
async fn corruption_alarm_is_raised_only_after_a_value_is_tampered_with() {
    let mut cluster = a_cluster().await;
    churn(&mut cluster).await;
    cluster.put(0, "k16", "value").await;
    cluster.converged().await;
    copies_are_confirmed(&cluster).await;
    assert_eq!(alarms(&cluster, 0).await, []);
    let victim = (cluster.leader().await + 1) % 3;
    cluster.stop(victim);
    tamper(&cluster.data_dir(victim), Family::Current, b"k16", flip).await;
    let config = checked(&cluster, victim);
    cluster.start_with(victim, config);
    assert_detected(&cluster, victim).await;
}

#[tokio::test]
async fn corrupt_replica_repairs_itself_without_an_alarm() {
    let mut cluster = Cluster::new(4);
    cluster.initial_members = 3;
    for number in 0..3 {
        let config = checked(&cluster, number);
        cluster.start_with(number, config);
    }
    cluster.put(0, "k", "value").await;
    cluster.add_replica(3).await;
    cluster.start_joining(3, &[0, 1, 2]);
    cluster.put(3, "other", "value").await;
    cluster.converged().await;
    cluster.stop(3);
    tamper(&cluster.data_dir(3), Family::Current, b"k", flip).await;
    cluster.start_joining(3, &[0, 1, 2]);
    eventually("a repair", async || {
        let repairs = cluster.inspect(3).await?.repairs?;
        (repairs.total == 1 && repairs.last_damage.contains("differs")).then_some(())
    })
    .await;
    assert_eq!(alarms(&cluster, 0).await, []);
    cluster.put(3, "after", "1").await;
    assert_eq!(cluster.get(3, "k", true).await.unwrap(), "value");
}

#[tokio::test]
async fn corrupt_leader_is_detected_by_its_digest_alone() {
    let mut cluster = a_cluster().await;
    let victim = cluster.leader().await;
    cluster.stop(victim);
    // Change only the digest, as if a command had had a different effect on this member. The data stays the same.
    tamper(&cluster.data_dir(victim), Family::Meta, keys::HEAD, |row| {
        let mut head = Head::decode(&row).unwrap();
        head.digest.changes ^= 1;
        head.encode()
    })
    .await;
    let config = checked(&cluster, victim);
    cluster.start_with(victim, config);
    let id = cluster.member_id(victim).await;
    // Try to make the victim the leader again. If the alarm comes first, it must still name the victim.
    let request = MoveLeaderRequest { target_id: id };
    for number in 0..3 {
        cluster.maintenance(number).move_leader(request).await.ok();
    }
    assert_detected(&cluster, victim).await;
}

#[tokio::test]
async fn initial_corrupt_check_stops_a_corrupt_member_from_starting() {
    let mut cluster = Cluster::started(3);
    for n in 0..20 {
        cluster.put(n % 3, &format!("k{n:02}"), "value").await;
    }
    cluster.converged().await;
    cluster.stop(2);
    // Corrupt the row that reads of the current value use. etcd's hash would miss this, because it covers only the
    // history of events.
    tamper(&cluster.data_dir(2), Family::Current, b"k10", flip).await;
    let with_initial_check = |cluster: &Cluster, number| Config {
        initial_corrupt_check: true,
        ..cluster.config(number)
    };
    let config = with_initial_check(&cluster, 2);
    cluster.start_with(2, config);
    let sentence = cluster.take(2).end().unwrap_err().to_string();
    let ends = "found data inconsistency with peers";
    assert!(sentence.ends_with(ends), "{sentence}");

    // Without the check, the corrupt member starts. It must not keep a healthy member from starting.
    cluster.start(2);
    cluster.put(2, "after", "1").await;
    cluster.put(0, "caught up", "1").await;
    cluster.stop(1);
    let config = with_initial_check(&cluster, 1);
    cluster.start_with(1, config);
    cluster.put(1, "again", "1").await;
}

#[tokio::test]
#[ignore = "slow"]
async fn diverged_member_serves_nothing_of_its_own_while_it_waits_for_a_copy() {
    let mut cluster = a_cluster().await;
    copies_are_confirmed(&cluster).await;
    cluster.stop(2);
    tamper(&cluster.data_dir(2), Family::Current, b"k16", flip).await;
    // This is enough space to run, but a repair needs 64 MiB in addition to the copied state.
    cluster.gates[2].shrink(63 << 20);
    cluster.start_with(2, checked(&cluster, 2));
    let relays = async |cluster: &Cluster| {
        let service = cluster.glance(2).await?.condition?.service();
        let value = cluster.get(2, "k16", true).await?;
        (service == Service::CutOff && value == "value").then_some(())
    };
    eventually("the right value", async || relays(&cluster).await).await;
    assert_eq!(cluster.glance(2).await.unwrap().repairs.unwrap().total, 0);

    // Restart member 2 while member 1 is down. Member 2 then can't compare its state with a majority, and member 0
    // needs it for a quorum. Even so, member 2 must not serve its corrupt value.
    cluster.stop(2);
    cluster.stop(1);
    cluster.start_with(2, checked(&cluster, 2));
    let first = eventually("a read", async || cluster.get(2, "k16", true).await).await;
    assert_eq!(first, "value");

    cluster.start_with(1, checked(&cluster, 1));
    cluster.gates[2].shrink(0);
    assert_detected(&cluster, 2).await;
}

/// Waits until every state that came from a snapshot has been checked against other members. Until then, its hash
/// doesn't count as independent of the hash of the snapshot's sender.
async fn copies_are_confirmed(cluster: &Cluster) {
    let is_copy = |number| {
        let peers = std::fs::read_to_string(cluster.data_dir(number).join("member/peers.json"));
        peers.unwrap().contains("copy_of")
    };
    eventually("confirmed copies", async || {
        (!(0..3).any(is_copy)).then_some(())
    })
    .await;
}

#[tokio::test]
#[ignore = "slow"]
async fn copy_of_a_wrong_row_is_not_confirmed_by_equal_changes() {
    let program = || {
        let mut program = serve();
        program.arg("--snapshot-count=5");
        program
    };
    let (mut members, flags) = Server::three(program);
    for number in 0..40 {
        members[number % 3].text(&["put", &format!("k{number}"), "value"]);
    }
    // Member 2 will copy member 0's state. Stop member 0 last, so that it has every entry that member 2 has.
    for member in members.iter_mut().rev() {
        member.signal(rustix::process::Signal::TERM);
        member.child.wait().unwrap();
    }
    tamper(&members[0].place.data_dir, Family::Current, b"k1", flip).await;
    let dir = members[2].place.data_dir.join("member");
    let state = std::fs::read_to_string(dir.join("state.current")).unwrap();
    for lost in [state.trim(), "snapshot"] {
        std::fs::remove_dir_all(dir.join(lost)).unwrap();
    }
    // Damage the log too, or the member would rebuild its state from that log instead of copying one.
    flip_in(&dir, Part::Log, "k10");
    for number in [0, 2, 1] {
        members[number].spawn_again(serve(), &flags[number].each_ref().map(String::as_str));
        if number == 2 {
            members[2].becomes_ready();
        }
    }
    assert_ne!(members[2].text(&["get", "k1"]), "k1\nvalue\n");
    members[2].wait_for_log("cannot confirm this member's copied state");
    assert!(
        std::fs::read_to_string(dir.join("peers.json"))
            .unwrap()
            .contains("copy_of")
    );
}
