//! `etcdserverpb.Maintenance`: status, alarms, defragmentation and leadership transfer. The service's other calls are
//! in `downgrade`, `hashes` and `snapshot`.

use crate::api::calls::Call;
use crate::api::messages::{header, status as refusals, written};
use crate::api::services::kv;
use quorate_base::config::{ETCD_STORAGE_VERSION, ETCD_VERSION};
use quorate_base::types::Revision;
use quorate_proto::etcdserverpb::alarm_request::AlarmAction;
use quorate_proto::etcdserverpb::{
    AlarmMember, AlarmRequest, AlarmResponse, AlarmType, DefragmentRequest, DefragmentResponse,
    DowngradeInfo, MoveLeaderRequest, MoveLeaderResponse, StatusRequest, StatusResponse,
};
use quorate_store::state_machine::command::{Alarm, AlarmChange, AlarmKind};
use quorate_store::state_machine::{Command, Outcome};
use tonic::Status;

/// Responds from local state, without contacting other members or waiting.
///
/// Both size fields report the bytes that count toward the quota, which are the same on every member. Dashboards
/// therefore compare the quota with the same number that we enforce it on. The two sizes are equal because
/// defragmenting never lowers that number.
#[allow(
    clippy::needless_pass_by_value,
    reason = "the shape that every call has"
)]
pub(in crate::api) fn status(
    call: Call,
    _request: StatusRequest,
) -> std::future::Ready<Result<StatusResponse, Status>> {
    let node = call.node();
    let status = node.replica.status();
    let target = node.replica.downgrade_target();
    let downgrade_info = DowngradeInfo {
        enabled: target.is_some(),
        target_version: target
            .map(|version| version.to_string())
            .unwrap_or_default(),
    };
    let wire_bytes = |bytes: u64| i64::try_from(bytes).unwrap_or(i64::MAX);
    let db_size = wire_bytes(status.database_bytes());
    std::future::ready(Ok(StatusResponse {
        header: Some(header::current(node)),
        version: ETCD_VERSION.to_owned(),
        db_size,
        leader: status.leader,
        raft_index: status.committed_index,
        raft_term: status.term,
        raft_applied_index: status.applied_index,
        errors: status.errors,
        db_size_in_use: db_size,
        is_learner: status.is_learner,
        storage_version: ETCD_STORAGE_VERSION.to_owned(),
        db_size_quota: wire_bytes(node.replica.quota_bytes.unwrap_or(0)),
        downgrade_info: Some(downgrade_info),
    }))
}

/// Defragments, and waits for up to half of the call's time. After that, the defragmentation continues in the
/// background, because it blocks no request.
pub(in crate::api) async fn defragment(
    call: Call,
    _request: DefragmentRequest,
) -> Result<DefragmentResponse, Status> {
    let deadline = call.info.client_deadline.unwrap_or(call.deadline.at);
    let patience = (deadline - call.info.begun) / 2;
    let unfinished = match tokio::time::timeout(patience, call.node().compactor.defragment()).await
    {
        Ok(Err(why)) => return Err(Status::internal(format!("quorate: {why}"))),
        Ok(Ok(true)) => None,
        Ok(Ok(false)) => Some(
            "the disk has no room to rewrite all files, so only those with mostly compacted data were rewritten",
        ),
        Err(_) => Some(
            "the work continues in the background; use a longer --command-timeout to wait for it",
        ),
    };
    // Report unfinished work only on request, because etcd's tools treat any error as a sign of an unhealthy member.
    match unfinished.filter(|_| call.info.reports_partial) {
        Some(why) => Err(Status::aborted(why)),
        None => Ok(DefragmentResponse {
            header: Some(header::current(call.node())),
        }),
    }
}

/// Transfers leadership from this member, which must be the leader.
pub(in crate::api) async fn move_leader(
    call: Call,
    request: MoveLeaderRequest,
) -> Result<MoveLeaderResponse, Status> {
    let membership = &call.node().membership;
    let moved = membership.move_leader(request.target_id, call.deadline.at);
    moved.await.map_err(refusals::not_moved)?;
    Ok(MoveLeaderResponse {
        header: Some(header::current(call.node())),
    })
}

/// Lists, raises and clears alarms. As in etcd, the list is filtered only by kind, and is linearizable.
pub(in crate::api) async fn alarm(
    call: Call,
    request: AlarmRequest,
) -> Result<AlarmResponse, Status> {
    let Ok(action) = AlarmAction::try_from(request.action) else {
        return Err(refusals::unknown_alarm_action(request.action));
    };
    let on = match action {
        AlarmAction::Get => return list(call, &request).await,
        AlarmAction::Activate => true,
        AlarmAction::Deactivate => false,
    };
    let Some(kind) = kind(&request) else {
        // etcd treats an unknown alarm type as a successful no-op. It still sends the request through its log, so wait
        // for a read barrier to make our response equally up to date.
        barrier(&call).await?;
        return Ok(answer(&call, call.node().replica.revision(), []));
    };
    let member = request.member_id;
    let alarm = Alarm { kind, member };
    let command = Command::Alarm(AlarmChange { alarm, on });
    match kv::propose(&call, command).await? {
        (revision, Outcome::Alarm(alarm)) => Ok(answer(&call, revision, alarm)),
        (_, other) => Err(written::wrong_outcome(&other)),
    }
}

async fn list(call: Call, request: &AlarmRequest) -> Result<AlarmResponse, Status> {
    barrier(&call).await?;
    let all = request.alarm == i32::from(AlarmType::None);
    let wanted = kind(request);
    let alarms = call.node().replica.alarms();
    let found = alarms
        .iter()
        .filter(|alarm| all || Some(alarm.kind) == wanted);
    Ok(answer(&call, call.node().replica.revision(), found))
}

/// Waits until this member has applied every write that was acknowledged before the call.
pub(super) async fn barrier(call: &Call) -> Result<(), Status> {
    let passed = call.node().reads.barrier(call.deadline.at).await;
    passed.map_err(|error| refusals::failed(error, call.deadline))
}

fn kind(request: &AlarmRequest) -> Option<AlarmKind> {
    match AlarmType::try_from(request.alarm) {
        Ok(AlarmType::Nospace) => Some(AlarmKind::NoSpace),
        Ok(AlarmType::Corrupt) => Some(AlarmKind::Corrupt),
        Ok(AlarmType::None) | Err(_) => None,
    }
}

fn answer(
    call: &Call,
    revision: Revision,
    alarms: impl IntoIterator<Item = Alarm>,
) -> AlarmResponse {
    let wire = |alarm: Alarm| AlarmMember {
        member_id: alarm.member,
        alarm: match alarm.kind {
            AlarmKind::NoSpace => AlarmType::Nospace.into(),
            AlarmKind::Corrupt => AlarmType::Corrupt.into(),
        },
    };
    AlarmResponse {
        header: Some(header::at(call.node(), revision)),
        alarms: alarms.into_iter().map(wire).collect(),
    }
}
