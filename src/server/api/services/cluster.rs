//! `etcdserverpb.Cluster`: lists and changes the members. Also `quorate.v1.Members`, which adds replicas.
//!
//! As in etcd, the header's revision is 0 in all responses of these services.

use crate::api::calls::Call;
use crate::api::messages::{header, status};
use quorate_base::config::check_peer_urls;
use quorate_node::{Member, Reconfiguration, Refused};
use quorate_proto::etcdserverpb::{
    self as wire, MemberAddRequest, MemberAddResponse, MemberListRequest, MemberListResponse,
    MemberPromoteRequest, MemberPromoteResponse, MemberRemoveRequest, MemberRemoveResponse,
    MemberUpdateRequest, MemberUpdateResponse,
};
use quorate_proto::quorate::{
    AddReplicaRequest, DemoteRequest, RolesResponse, SwapRequest, VoteSwap,
};
use std::cmp::Reverse;
use tonic::Status;

/// Lists the members, sorted by ID.
pub(in crate::api) async fn member_list(
    call: Call,
    request: MemberListRequest,
) -> Result<MemberListResponse, Status> {
    let members = members(&call, request.linearizable).await?;
    Ok(list(&call, on_wire(members)))
}

pub(in crate::api) async fn roles(
    call: Call,
    request: MemberListRequest,
) -> Result<RolesResponse, Status> {
    let members = members(&call, request.linearizable).await?;
    let swap = |member: &Member| {
        member.lost_vote.map(|lost| VoteSwap {
            old: member.id,
            new: lost.to,
            at_ms: lost.at_ms,
            is_automatic: lost.is_automatic,
        })
    };
    let mut swaps = Vec::from_iter(members.iter().filter_map(swap));
    swaps.sort_by_key(|it| Reverse(it.at_ms));
    Ok(RolesResponse {
        replicas: Vec::from_iter(members.iter().filter(|it| it.is_replica).map(|it| it.id)),
        swaps,
        list: Some(list(&call, on_wire(members))),
    })
}

async fn members(call: &Call, is_linearizable: bool) -> Result<Vec<Member>, Status> {
    if !is_linearizable {
        return Ok(call.node().replica.members());
    }
    let members = call.node().reads.members(call.deadline.at).await;
    members.map_err(|error| status::failed(error, call.deadline))
}

fn list(call: &Call, members: Vec<wire::Member>) -> MemberListResponse {
    MemberListResponse {
        header: Some(header::at(call.node(), 0)),
        members,
    }
}

/// Generates the new member's ID, and includes that member in the response.
pub(in crate::api) async fn member_add(
    call: Call,
    request: MemberAddRequest,
) -> Result<MemberAddResponse, Status> {
    let peer_urls = check_peer_urls(&request.peer_ur_ls).ok_or_else(status::bad_member_urls)?;
    let id = call
        .node()
        .membership
        .new_member_id(&peer_urls, call.info.name_tag);
    let change = Reconfiguration::Add {
        id,
        peer_urls,
        is_learner: request.is_learner,
    };
    Ok(added(&call, id, reconfigure(&call, change).await?))
}

pub(in crate::api) async fn add_replica(
    call: Call,
    request: AddReplicaRequest,
) -> Result<MemberAddResponse, Status> {
    let peer_urls = check_peer_urls(&request.peer_urls).ok_or_else(status::bad_member_urls)?;
    let id = call
        .node()
        .membership
        .new_member_id(&peer_urls, call.info.name_tag);
    let change = Reconfiguration::AddReplica { id, peer_urls };
    Ok(added(&call, id, change_replicas(&call, change).await?))
}

fn added(call: &Call, id: u64, members: Vec<wire::Member>) -> MemberAddResponse {
    MemberAddResponse {
        header: Some(header::at(call.node(), 0)),
        member: members.iter().find(|member| member.id == id).cloned(),
        members,
    }
}

pub(in crate::api) async fn demote(
    call: Call,
    DemoteRequest { id }: DemoteRequest,
) -> Result<MemberListResponse, Status> {
    let members = change_replicas(&call, Reconfiguration::Demote { id }).await?;
    Ok(list(&call, members))
}

pub(in crate::api) async fn swap(
    call: Call,
    SwapRequest { old, new }: SwapRequest,
) -> Result<MemberListResponse, Status> {
    let members = change_replicas(&call, Reconfiguration::Swap { old, new }).await?;
    Ok(list(&call, members))
}

/// Catches up first, because the change is checked against this member's feature level, which may have just risen.
async fn change_replicas(
    call: &Call,
    change: Reconfiguration,
) -> Result<Vec<wire::Member>, Status> {
    members(call, true).await?;
    reconfigure(call, change).await
}

pub(in crate::api) async fn member_remove(
    call: Call,
    request: MemberRemoveRequest,
) -> Result<MemberRemoveResponse, Status> {
    let members = reconfigure(&call, Reconfiguration::Remove { id: request.id }).await?;
    Ok(MemberRemoveResponse {
        header: Some(header::at(call.node(), 0)),
        members,
    })
}

/// etcd accepts any new URLs, but we reject those that cannot be dialed.
pub(in crate::api) async fn member_update(
    call: Call,
    request: MemberUpdateRequest,
) -> Result<MemberUpdateResponse, Status> {
    let peer_urls = check_peer_urls(&request.peer_ur_ls).ok_or_else(|| {
        let mut members = call.node().replica.members().into_iter();
        if members.any(|member| member.id == request.id) {
            status::bad_member_urls()
        } else {
            status::not_reconfigured(Refused::NotFound.into(), call.deadline)
        }
    })?;
    let change = Reconfiguration::Update {
        id: request.id,
        peer_urls,
    };
    let members = reconfigure(&call, change).await?;
    Ok(MemberUpdateResponse {
        header: Some(header::at(call.node(), 0)),
        members,
    })
}

pub(in crate::api) async fn member_promote(
    call: Call,
    request: MemberPromoteRequest,
) -> Result<MemberPromoteResponse, Status> {
    let members = reconfigure(&call, Reconfiguration::Promote { id: request.id }).await?;
    Ok(MemberPromoteResponse {
        header: Some(header::at(call.node(), 0)),
        members,
    })
}

async fn reconfigure(call: &Call, change: Reconfiguration) -> Result<Vec<wire::Member>, Status> {
    let membership = &call.node().membership;
    let changed = membership.reconfigure(change, call.deadline.at).await;
    let members = changed.map_err(|error| status::not_reconfigured(error, call.deadline))?;
    Ok(on_wire(members))
}

fn on_wire(members: Vec<Member>) -> Vec<wire::Member> {
    let member = |member: Member| wire::Member {
        id: member.id,
        name: member.name,
        peer_ur_ls: member.peer_urls,
        client_ur_ls: member.client_urls,
        is_learner: member.is_learner,
    };
    members.into_iter().map(member).collect()
}
