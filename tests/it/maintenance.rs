//! Alarms, the quota, the disk watermark and the other maintenance calls, with in-process members.

use crate::harness::{Cluster, eventually};
use quorate::config::AutoCompaction;
use quorate::proto::etcdserverpb::alarm_request::AlarmAction;
use quorate::proto::etcdserverpb::downgrade_request::DowngradeAction;
use quorate::proto::etcdserverpb::request_op::Request;
use quorate::proto::etcdserverpb::{
    AlarmMember, AlarmRequest, AlarmType, CompactionRequest, DefragmentRequest, DeleteRangeRequest,
    DowngradeRequest, MoveLeaderRequest, PutRequest, RangeRequest, RequestOp, StatusRequest,
    TxnRequest,
};
use std::time::Duration;
use tonic::{Code, Status};

fn put(key: &str, value: &[u8]) -> PutRequest {
    PutRequest {
        key: key.to_owned().into(),
        value: value.to_vec().into(),
        ..PutRequest::default()
    }
}

fn refused<T: std::fmt::Debug>(answer: Result<T, Status>) -> (Code, String) {
    let status = answer.unwrap_err();
    (status.code(), status.message().to_owned())
}

fn no_space() -> (Code, String) {
    let text = "etcdserver: mvcc: database space exceeded";
    (Code::ResourceExhausted, text.to_owned())
}

fn corrupt() -> (Code, String) {
    (Code::DataLoss, "etcdserver: corrupt cluster".to_owned())
}

/// Sends an alarm request that must succeed, and returns the alarms in the response.
async fn alarm(
    cluster: &Cluster,
    number: usize,
    action: AlarmAction,
    member_id: u64,
    kind: AlarmType,
) -> Vec<AlarmMember> {
    let request = AlarmRequest {
        action: action.into(),
        member_id,
        alarm: kind.into(),
    };
    let answer = cluster.maintenance(number).alarm(request).await.unwrap();
    let answer = answer.into_inner();
    assert!(answer.header.unwrap().revision > 0);
    answer.alarms
}

async fn list(cluster: &Cluster, number: usize, kind: AlarmType) -> Vec<AlarmMember> {
    alarm(cluster, number, AlarmAction::Get, 0, kind).await
}

fn of(member_id: u64, kind: AlarmType) -> AlarmMember {
    AlarmMember {
        member_id,
        alarm: kind.into(),
    }
}

#[tokio::test]
async fn alarm_applies_to_the_whole_cluster_and_survives_restarts() {
    let mut cluster = Cluster::started(3);
    cluster.put(0, "a", "1").await;
    let raised = alarm(&cluster, 0, AlarmAction::Activate, 7, AlarmType::Nospace).await;
    assert_eq!(raised, [of(7, AlarmType::Nospace)]);
    for number in 0..3 {
        // Listing alarms is linearizable on every member, and filters only by type.
        assert_eq!(list(&cluster, number, AlarmType::None).await, raised);
        assert_eq!(list(&cluster, number, AlarmType::Nospace).await, raised);
        assert_eq!(list(&cluster, number, AlarmType::Corrupt).await, []);
        let answer = cluster.kv(number).put(put("b", b"1")).await;
        assert_eq!(refused(answer), no_space());
        let status = cluster.maintenance(number).status(StatusRequest {}).await;
        let errors = status.unwrap().into_inner().errors;
        assert_eq!(errors, ["memberID:7 alarm:NOSPACE "]);
    }
    // Puts are rejected, but deletes and compactions are still allowed.
    let mut kv = cluster.kv(1);
    let only_put = |put| RequestOp {
        request: Some(Request::RequestPut(put)),
    };
    let writing = TxnRequest {
        failure: vec![only_put(put("b", b"1"))],
        ..TxnRequest::default()
    };
    assert_eq!(refused(kv.txn(writing).await), no_space());
    let deletion = DeleteRangeRequest {
        key: "a".into(),
        ..DeleteRangeRequest::default()
    };
    let deleting = TxnRequest {
        success: vec![RequestOp {
            request: Some(Request::RequestDeleteRange(deletion.clone())),
        }],
        ..TxnRequest::default()
    };
    kv.txn(deleting).await.unwrap();
    kv.delete_range(deletion).await.unwrap();
    let compaction = CompactionRequest {
        revision: 3,
        ..CompactionRequest::default()
    };
    kv.compact(compaction).await.unwrap();

    for number in 0..3 {
        cluster.stop(number);
        cluster.start(number);
    }
    eventually("the alarm after the restart", async || {
        let answer = cluster.kv(2).put(put("b", b"1")).await;
        (refused(answer) == no_space()).then_some(())
    })
    .await;
    // Clearing the alarm works only with the right member ID and type.
    let clear = AlarmAction::Deactivate;
    assert_eq!(alarm(&cluster, 2, clear, 8, AlarmType::Nospace).await, []);
    assert_eq!(alarm(&cluster, 2, clear, 7, AlarmType::None).await, []);
    assert_eq!(
        alarm(&cluster, 2, clear, 7, AlarmType::Nospace).await,
        raised
    );
    cluster.kv(2).put(put("b", b"1")).await.unwrap();
    cluster.converged().await;
}

/// A lagging member must not reject a write because of an alarm that the cluster has already cleared.
#[tokio::test]
async fn lagging_member_does_not_enforce_a_cleared_alarm() {
    let cluster = Cluster::started_with_slow_elections(3);
    let leader = cluster.leader().await;
    let lags = (leader + 1) % 3;
    // The member must have finished starting before it is cut off.
    cluster.put(lags, "a", "1").await;
    alarm(
        &cluster,
        leader,
        AlarmAction::Activate,
        7,
        AlarmType::Nospace,
    )
    .await;
    assert_eq!(list(&cluster, lags, AlarmType::None).await.len(), 1);
    cluster.cuts.cut_off(lags);
    let clear = AlarmAction::Deactivate;
    alarm(&cluster, leader, clear, 7, AlarmType::Nospace).await;
    let mut kv = cluster.kv(lags);
    let mut waiting = tokio::spawn(async move { kv.put(put("b", b"1")).await });
    let early = tokio::time::timeout(Duration::from_millis(200), &mut waiting).await;
    assert!(early.is_err(), "the put must wait, not fail: {early:?}");
    cluster.cuts.heal();
    waiting.await.unwrap().unwrap();
}

#[tokio::test]
async fn corrupt_alarm_allows_only_reads() {
    let cluster = Cluster::started(1);
    cluster.put(0, "a", "1").await;
    let raise = AlarmAction::Activate;
    // Raising an alarm of type `None` succeeds and does nothing.
    assert_eq!(alarm(&cluster, 0, raise, 7, AlarmType::None).await, []);
    assert_eq!(list(&cluster, 0, AlarmType::None).await, []);
    alarm(&cluster, 0, raise, 0, AlarmType::Corrupt).await;
    let mut kv = cluster.kv(0);
    assert_eq!(refused(kv.put(put("a", b"2")).await), corrupt());
    let deletion = DeleteRangeRequest {
        key: "a".into(),
        ..DeleteRangeRequest::default()
    };
    assert_eq!(refused(kv.delete_range(deletion.clone()).await), corrupt());
    let deleting = TxnRequest {
        success: vec![RequestOp {
            request: Some(Request::RequestDeleteRange(deletion)),
        }],
        ..TxnRequest::default()
    };
    assert_eq!(refused(kv.txn(deleting).await), corrupt());
    let compaction = CompactionRequest {
        revision: 2,
        ..CompactionRequest::default()
    };
    assert_eq!(refused(kv.compact(compaction).await), corrupt());
    let reading = RangeRequest {
        key: "a".into(),
        ..RangeRequest::default()
    };
    let read_txn = TxnRequest {
        success: vec![RequestOp {
            request: Some(Request::RequestRange(reading)),
        }],
        ..TxnRequest::default()
    };
    kv.txn(read_txn).await.unwrap();
    assert_eq!(cluster.get(0, "a", false).await, Some("1".to_owned()));
    let status = cluster.maintenance(0).status(StatusRequest {}).await;
    assert_eq!(status.unwrap().into_inner().errors, ["alarm:CORRUPT "]);
}

#[tokio::test]
async fn unknown_alarm_action_is_rejected() {
    let cluster = Cluster::started(1);
    cluster.put(0, "a", "1").await;
    let request = AlarmRequest {
        action: 9,
        ..AlarmRequest::default()
    };
    let answer = cluster.maintenance(0).alarm(request).await;
    let (code, text) = refused(answer);
    assert_eq!(code, Code::InvalidArgument);
    assert_eq!(text, "quorate: unknown alarm action 9");
    // An alarm type that etcd doesn't define is never raised.
    let request = AlarmRequest {
        action: AlarmAction::Activate.into(),
        member_id: 7,
        alarm: 9,
    };
    cluster.maintenance(0).alarm(request).await.unwrap();
    assert_eq!(list(&cluster, 0, AlarmType::None).await, []);
}

/// Clients expect the reported database size to be greater than 0.
#[tokio::test]
async fn new_cluster_reports_a_nonzero_database_size() {
    let cluster = Cluster::started(1);
    let status = eventually("a leader", async || {
        let status = cluster.maintenance(0).status(StatusRequest {}).await;
        let status = status.ok()?.into_inner();
        (status.leader != 0).then_some(status)
    })
    .await;
    assert_eq!(status.header.unwrap().revision, 1, "nothing was written");
    assert_eq!((status.db_size, status.db_size_in_use), (20_480, 20_480));
}

#[tokio::test]
async fn cluster_over_its_quota_recovers_after_compaction_and_disarming() {
    let mut cluster = Cluster::new(3);
    cluster.quota_bytes = Some(1 << 20);
    for number in 0..3 {
        cluster.start(number);
    }
    cluster.put(0, "a", &"1".repeat(30_000)).await;
    let value = vec![0; 100_000];
    let mut taken = 0;
    let refusal = loop {
        // Overwriting one key is enough, because old versions count until they are compacted.
        match cluster.kv(1).put(put("big", &value)).await {
            Ok(_) => taken += 1,
            Err(status) => break refused::<()>(Err(status)),
        }
        assert!(taken < 20, "the 1 MiB quota was not enforced");
    };
    assert_eq!(refusal, no_space());
    assert!(taken >= 5, "the quota was hit after only {taken} puts");
    // The alarm names the member that received the request, and all members have it.
    let of_second = of(cluster.member_id(1).await, AlarmType::Nospace);
    for number in 0..3 {
        assert_eq!(list(&cluster, number, AlarmType::None).await, [of_second]);
        assert_eq!(
            refused(cluster.kv(number).put(put("b", b"1")).await),
            no_space()
        );
    }
    let status = async |number: usize| {
        let status = cluster.maintenance(number).status(StatusRequest {}).await;
        status.unwrap().into_inner()
    };
    let full = status(0).await;
    assert_eq!(full.db_size_quota, 1 << 20);
    assert!(full.db_size > 600_000 && full.db_size < 1 << 20, "{full:?}");
    // Deleting alone frees no space, but compacting does. No defragmentation is needed.
    let mut kv = cluster.kv(2);
    let deletion = DeleteRangeRequest {
        key: "big".into(),
        ..DeleteRangeRequest::default()
    };
    let deleted = kv.delete_range(deletion).await.unwrap().into_inner();
    let compaction = CompactionRequest {
        revision: deleted.header.unwrap().revision,
        ..CompactionRequest::default()
    };
    kv.compact(compaction).await.unwrap();
    cluster.converged().await;
    let free = status(0).await;
    assert!((30_000..40_000).contains(&free.db_size), "{free:?}");
    assert_eq!(free.db_size, status(2).await.db_size, "the same everywhere");
    // The alarm stays until an operator clears it.
    assert_eq!(refused(kv.put(put("b", b"1")).await), no_space());
    let clear = AlarmAction::Deactivate;
    alarm(&cluster, 0, clear, of_second.member_id, AlarmType::Nospace).await;
    // Each member checks requests against its own applied state, so wait for all of them.
    cluster.converged().await;
    kv.put(put("b", b"1")).await.unwrap();
    cluster.converged().await;
}

#[tokio::test]
async fn writes_continue_while_one_disk_is_full() {
    let cluster = Cluster::started(3);
    cluster.put(0, "a", "1").await;
    // Fill the leader's disk, so that it also has to transfer leadership.
    let full = cluster.leader().await;
    let others = [(full + 1) % 3, (full + 2) % 3];
    cluster.gates[full].occupy(u64::MAX);
    eventually("another leader", async || {
        (cluster.leader().await != full).then_some(())
    })
    .await;
    for round in 0..20 {
        for number in others {
            let value = format!("{round} by {number}");
            cluster.put(number, "a", &value).await;
            assert_eq!(cluster.get(number, "a", false).await, Some(value));
        }
    }
    assert_eq!(list(&cluster, others[0], AlarmType::None).await, []);
    // The member with the full disk stays alive and relays calls to the leader, so it never returns stale data.
    cluster.kv(full).put(put("a", b"2")).await.unwrap();
    assert_eq!(cluster.get(full, "a", false).await.unwrap(), "2");
    assert_eq!(cluster.get(full, "a", true).await.unwrap(), "2");
    assert_eq!(
        crate::harness::http::get(&cluster, full, "/livez")
            .await
            .status,
        200
    );
    let status = cluster.maintenance(full).status(StatusRequest {}).await;
    let errors = status.unwrap().into_inner().errors;
    assert!(errors.iter().any(|error| error.contains("no space left")));
    // The member recovers by itself once it has space.
    cluster.gates[full].occupy(0);
    eventually("a put through the recovered member", async || {
        cluster.kv(full).put(put("a", b"3")).await.ok()
    })
    .await;
    cluster.converged().await;
}

#[tokio::test]
async fn nospace_alarm_is_raised_when_a_majority_of_disks_are_full() {
    let cluster = Cluster::started(3);
    cluster.put(0, "a", "1").await;
    cluster.gates[1].occupy(u64::MAX);
    cluster.gates[2].occupy(u64::MAX);
    let mut full = Vec::new();
    for number in [1, 2] {
        full.push(of(cluster.member_id(number).await, AlarmType::Nospace));
    }
    full.sort_by_key(|alarm| alarm.member_id);
    eventually("both alarms", async || {
        (list(&cluster, 0, AlarmType::Nospace).await == full).then_some(())
    })
    .await;
    for number in 0..3 {
        assert_eq!(
            refused(cluster.kv(number).put(put("b", b"1")).await),
            no_space()
        );
        assert_eq!(cluster.get(number, "a", false).await, Some("1".to_owned()));
    }
    // If the alarm is cleared while the disks are still full, it is raised again.
    let clear = AlarmAction::Deactivate;
    alarm(&cluster, 0, clear, full[0].member_id, AlarmType::Nospace).await;
    eventually("the alarm again", async || {
        (list(&cluster, 0, AlarmType::Nospace).await == full).then_some(())
    })
    .await;
    // Freeing one more disk is enough for a majority. The member whose disk is still full then clears its alarm too.
    cluster.gates[1].occupy(0);
    cluster.put(0, "b", "1").await;
    assert_eq!(list(&cluster, 0, AlarmType::None).await, []);
    cluster.gates[2].occupy(0);
    cluster.converged().await;
}

/// Returns a cluster whose member 2 is stopped, and needs a snapshot of at least `megabytes` to catch up.
async fn cluster_with_member_behind(megabytes: usize) -> Cluster {
    let mut cluster = Cluster::started_with_snapshots(3, 10);
    cluster.put(0, "a", "1").await;
    cluster.converged().await;
    cluster.stop(2);
    cluster.put(0, "a", "2").await;
    let mut value = vec![0; megabytes * 10_000];
    for number in 0..100 {
        rand::fill(&mut value[..]);
        let request = PutRequest {
            key: format!("k{number}").into(),
            value: value.clone().into(),
            ..PutRequest::default()
        };
        cluster.kv(0).put(request).await.unwrap();
    }
    cluster
}

#[tokio::test]
async fn snapshot_uses_the_reserve_if_the_other_follower_is_full() {
    let mut cluster = cluster_with_member_behind(10).await;
    // The reserve is 32 MiB.
    cluster.gates[2].shrink(38 << 20);
    cluster.gates[1].occupy(u64::MAX);
    cluster.start(2);
    let mut both = Vec::new();
    for number in [1, 2] {
        both.push(of(cluster.member_id(number).await, AlarmType::Nospace));
    }
    alarms_become(&cluster, 0, &both).await;
    cluster.converged().await;
}

#[tokio::test]
async fn member_without_room_for_its_snapshot_counts_as_full() {
    let mut cluster = cluster_with_member_behind(40).await;
    // 38 MiB is more than the reserve of 32 MiB, but the snapshot doesn't fit even if it uses the reserve.
    cluster.gates[2].shrink(38 << 20);
    cluster.gates[1].occupy(u64::MAX);
    let full = of(cluster.member_id(1).await, AlarmType::Nospace);
    cluster.start(2);
    alarms_become(&cluster, 0, &[full]).await;
    let delete = DeleteRangeRequest {
        key: "a".into(),
        ..DeleteRangeRequest::default()
    };
    assert_eq!(
        cluster
            .kv(0)
            .delete_range(delete)
            .await
            .unwrap()
            .into_inner()
            .deleted,
        1
    );
    cluster.gates[2].shrink(1 << 30);
    alarms_become(&cluster, 0, &[]).await;
    cluster.put(2, "a", "3").await;
}

async fn alarms_become(cluster: &Cluster, number: usize, expected: &[AlarmMember]) {
    eventually(&format!("the alarms {expected:?}"), async || {
        let mut maintenance = cluster.maintenance(number);
        let answer = maintenance.alarm(AlarmRequest::default()).await.ok()?;
        let alarms = answer.into_inner().alarms;
        let are_all_on = expected.iter().all(|alarm| alarms.contains(alarm));
        (are_all_on && alarms.len() == expected.len()).then_some(())
    })
    .await;
}

#[tokio::test]
async fn restarted_full_member_clears_its_disk_alarm_once_an_absent_member_returns() {
    let mut cluster = Cluster::started(3);
    cluster.put(0, "a", "1").await;
    let full = of(cluster.member_id(1).await, AlarmType::Nospace);
    cluster.stop(2);
    cluster.gates[1].occupy(u64::MAX);
    alarms_become(&cluster, 0, &[full]).await;
    cluster.stop(1);
    cluster.start(2);
    alarms_become(&cluster, 0, &[full]).await;
    cluster.start(1);
    alarms_become(&cluster, 0, &[]).await;
    cluster.put(0, "a", "2").await;
}

#[tokio::test]
async fn freeing_disk_space_clears_only_the_alarms_caused_by_a_full_disk() {
    let mut cluster = Cluster::new(3);
    cluster.quota_bytes = Some(1 << 20);
    (0..3).for_each(|number| cluster.start(number));
    cluster.put(0, "a", "1").await;
    let mut ids = Vec::new();
    for number in 0..3 {
        ids.push(cluster.member_id(number).await);
    }
    let too_large = cluster.kv(0).put(put("big", &vec![0; 1 << 20])).await;
    assert_eq!(refused(too_large), no_space());
    let raise = AlarmAction::Activate;
    alarm(&cluster, 1, raise, ids[1], AlarmType::Nospace).await;
    alarm(&cluster, 2, raise, ids[2], AlarmType::Corrupt).await;
    let lasting = [
        of(ids[0], AlarmType::Nospace),
        of(ids[1], AlarmType::Nospace),
        of(ids[2], AlarmType::Corrupt),
    ];
    let all = [&lasting[..], &[of(ids[2], AlarmType::Nospace)]].concat();
    // Run twice, so that a member that would wrongly clear one of the other alarms has time to do so.
    for _ in 0..2 {
        cluster.gates.iter().for_each(|gate| gate.occupy(u64::MAX));
        alarms_become(&cluster, 0, &all).await;
        cluster.gates.iter().for_each(|gate| gate.occupy(0));
        alarms_become(&cluster, 0, &lasting).await;
    }
}

#[tokio::test]
async fn full_member_leaves_standby_when_the_disk_of_another_hangs() {
    let cluster = Cluster::started(3);
    cluster.put(0, "a", "1").await;
    let leader = cluster.leader().await;
    let (full, hung) = ((leader + 1) % 3, (leader + 2) % 3);
    cluster.gates[full].shrink(1 << 30);
    cluster.gates[full].occupy(996 << 20);
    eventually("the full member to stop taking entries", async || {
        cluster.put(leader, "a", "2").await;
        (cluster.last_log(full).await + 20 < cluster.last_log(leader).await).then_some(())
    })
    .await;
    cluster.gates[hung].hang();
    cluster.put(leader, "a", "3").await;
    assert_eq!(cluster.get(full, "a", false).await.as_deref(), Some("3"));
    cluster.gates[hung].release();
}

#[tokio::test]
async fn small_disk_is_not_considered_full() {
    let mut cluster = Cluster::new(1);
    cluster.gates[0].shrink(200 << 20);
    cluster.start(0);
    cluster.put(0, "a", "1").await;
    assert_eq!(list(&cluster, 0, AlarmType::None).await, []);
    cluster.gates[0].occupy(180 << 20);
    let full = of(cluster.member_id(0).await, AlarmType::Nospace);
    eventually("the alarm", async || {
        (list(&cluster, 0, AlarmType::None).await == [full]).then_some(())
    })
    .await;
}

#[tokio::test]
async fn move_leader_transfers_leadership_to_the_target() {
    let mut cluster = Cluster::started_with_slow_elections(3);
    cluster.put(0, "a", "1").await;
    let leader = cluster.leader().await;
    let (to, other) = ((leader + 1) % 3, (leader + 2) % 3);
    let move_leader = async |cluster: &Cluster, asked: usize, target_id: u64| {
        let request = MoveLeaderRequest { target_id };
        cluster.maintenance(asked).move_leader(request).await
    };
    let target = cluster.member_id(to).await;
    let not_leader = (
        Code::FailedPrecondition,
        "etcdserver: not leader".to_owned(),
    );
    let answer = move_leader(&cluster, other, target).await;
    assert_eq!(refused(answer), not_leader);
    let bad = (
        Code::FailedPrecondition,
        "etcdserver: bad leader transferee".to_owned(),
    );
    let answer = eventually("the leader to confirm its leadership", async || {
        let answer = refused(move_leader(&cluster, leader, 7).await);
        (answer != not_leader).then_some(answer)
    })
    .await;
    assert_eq!(answer, bad);
    let itself = cluster.member_id(leader).await;
    let answer = move_leader(&cluster, leader, itself).await;
    let header = answer.unwrap().into_inner().header.unwrap();
    assert_eq!(header.member_id, itself);
    assert_eq!(cluster.leader().await, leader);

    move_leader(&cluster, leader, target).await.unwrap();
    assert_eq!(cluster.leader().await, to);
    cluster.put(leader, "b", "2").await;

    // A transfer to an unreachable member fails, and the current leader stays.
    cluster.stop(leader);
    let term = cluster.inspect(to).await.unwrap().term;
    let mut asked = tonic::Request::new(MoveLeaderRequest { target_id: itself });
    asked.set_timeout(crate::harness::ELECTION * 4);
    let answer = cluster.maintenance(to).move_leader(asked).await;
    let late = "etcdserver: request timed out, leader transfer took too long";
    // The client's own deadline may expire first.
    let (code, text) = refused(answer);
    assert!(
        (code, text.as_str()) == (Code::Unknown, late) || text == "Timeout expired",
        "{code:?} {text}"
    );
    cluster.put(other, "c", "3").await;
    let seen = cluster.inspect(to).await.unwrap();
    assert_eq!((seen.leader, seen.term), (target, term));
}

#[tokio::test]
async fn defragment_returns_immediately_without_blocking_writes() {
    let cluster = Cluster::started(1);
    for number in 0..100 {
        cluster.put(0, &format!("key-{number}"), "value").await;
    }
    let mut maintenance = cluster.maintenance(0);
    let id = cluster.member_id(0).await;
    for number in 0..20 {
        let answer = maintenance.defragment(DefragmentRequest {}).await.unwrap();
        let header = answer.into_inner().header.unwrap();
        assert_eq!(header.member_id, id);
        assert!(header.revision >= 100 + number, "{header:?}");
        cluster.put(0, &format!("key-{number}"), "more").await;
    }
    let hash = cluster.converged().await;
    maintenance.defragment(DefragmentRequest {}).await.unwrap();
    assert_eq!(cluster.converged().await, hash);
    assert_eq!(
        cluster.get(0, "key-3", false).await,
        Some("more".to_owned())
    );
}

#[tokio::test]
async fn downgrade_can_be_validated_enabled_and_cancelled() {
    let mut cluster = Cluster::started(3);
    cluster.put(0, "a", "1").await;
    let ask = async |cluster: &Cluster, number: usize, action: DowngradeAction, version: &str| {
        let request = DowngradeRequest {
            action: action.into(),
            version: version.to_owned(),
        };
        let answer = cluster.maintenance(number).downgrade(request).await;
        answer.map(|answer| answer.into_inner().version)
    };
    use DowngradeAction::{Cancel, Enable, Validate};
    let said = |code, text: &str| (code, text.to_owned());
    let wrong = said(
        Code::InvalidArgument,
        "etcdserver: wrong downgrade target version format",
    );
    let invalid = said(
        Code::InvalidArgument,
        "etcdserver: invalid downgrade target version",
    );
    for action in [Validate, Enable] {
        assert_eq!(refused(ask(&cluster, 0, action, "old").await), wrong);
        for version in ["3.5.0", "3.7.0", "3.8"] {
            assert_eq!(refused(ask(&cluster, 0, action, version).await), invalid);
        }
    }
    // Cancelling succeeds even if no downgrade is in progress.
    assert_eq!(ask(&cluster, 0, Cancel, "").await.unwrap(), "3.7");
    for version in ["3.6", "3.6.0"] {
        assert_eq!(ask(&cluster, 1, Validate, version).await.unwrap(), "3.7");
    }
    assert_eq!(ask(&cluster, 1, Enable, "3.6").await.unwrap(), "3.7");
    let busy = said(
        Code::FailedPrecondition,
        "etcdserver: cluster has a downgrade job in progress",
    );
    for action in [Validate, Enable] {
        assert_eq!(refused(ask(&cluster, 2, action, "3.6").await), busy);
    }
    cluster.stop(2);
    cluster.start(2);
    let shown = async |cluster: &Cluster| {
        let status = cluster.maintenance(2).status(StatusRequest {}).await;
        let shown = status.ok()?.into_inner().downgrade_info?;
        Some((shown.enabled, shown.target_version))
    };
    eventually("the downgrade in the status", async || {
        (shown(&cluster).await? == (true, "3.6.0".to_owned())).then_some(())
    })
    .await;
    assert_eq!(ask(&cluster, 2, Cancel, "").await.unwrap(), "3.7");
    assert_eq!(shown(&cluster).await, Some((false, String::new())));
    cluster.converged().await;
}

#[tokio::test]
async fn leader_compacts_revisions_older_than_the_retention() {
    let mut cluster = Cluster::new(3);
    cluster.auto_compaction = AutoCompaction::Periodic(Duration::from_secs(1));
    for number in 0..3 {
        cluster.start(number);
    }
    cluster.put(0, "a", "1").await;
    cluster.put(0, "a", "2").await;
    let first = RangeRequest {
        key: "a".into(),
        revision: 2,
        ..RangeRequest::default()
    };
    let compacted = (
        Code::OutOfRange,
        "etcdserver: mvcc: required revision has been compacted".to_owned(),
    );
    for number in 0..3 {
        eventually("the compaction everywhere", async || {
            cluster.put(0, "b", "x").await;
            let answer = cluster.kv(number).range(first.clone()).await;
            (refused::<()>(Err(answer.err()?)) == compacted).then_some(())
        })
        .await;
    }
    cluster.converged().await;
}
