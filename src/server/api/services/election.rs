//! `v3electionpb.Election`: elects a leader among the candidates for a name, and publishes its value. See
//! [`super::lock_queue`].

use crate::api::calls::Call;
use crate::api::grpc::stream::Replies;
use crate::api::messages::convert::{key_value, queue_range};
use crate::api::messages::{header, status};
use crate::api::services::lock_queue;
use crate::api::services::queued_key::{Winner, acquire};
use quorate_base::types::{KeyRange, KeyValue, Revision};
use quorate_node::WatchStream;
use quorate_proto::v3electionpb::{
    CampaignRequest, CampaignResponse, LeaderKey, LeaderRequest, LeaderResponse, ProclaimRequest,
    ProclaimResponse, ResignRequest, ResignResponse,
};
use quorate_store::mvcc::Change;
use quorate_store::state_machine::verdict;
use quorate_store::watch::{Ask, Event, Interest, Notice};
use tonic::Status;

fn not_leader() -> Status {
    Status::unknown("election: not leader")
}

fn missing_leader() -> Status {
    Status::unknown("\"leader\" field must be provided")
}

/// Waits until the candidate is elected or the client gives up.
pub(in crate::api) async fn campaign(
    call: Call,
    request: CampaignRequest,
    replies: Replies,
) -> Result<(), Status> {
    let CampaignRequest { name, lease, value } = request;
    let respond = |winner: Winner| CampaignResponse {
        header: Some(header::at(call.node(), winner.queued_at)),
        leader: Some(LeaderKey {
            name: name.clone(),
            key: winner.key,
            rev: winner.create_revision,
            lease: winner.lease,
        }),
    };
    acquire(&call, name.clone(), lease, Some(value), &replies, respond).await
}

pub(in crate::api) async fn proclaim(
    call: Call,
    request: ProclaimRequest,
) -> Result<ProclaimResponse, Status> {
    let leader = request.leader.ok_or_else(missing_leader)?;
    let lease = lock_queue::session(&call, leader.lease).await?;
    let proclaimed =
        lock_queue::proclaim(&call, &leader.key, leader.rev, request.value, lease).await?;
    let revision = proclaimed.ok_or_else(not_leader)?;
    Ok(ProclaimResponse {
        header: Some(header::at(call.node(), revision)),
    })
}

/// Succeeds if the key no longer exists, because the candidate has already resigned.
pub(in crate::api) async fn resign(
    call: Call,
    request: ResignRequest,
) -> Result<ResignResponse, Status> {
    let leader = request.leader.ok_or_else(missing_leader)?;
    let revision = lock_queue::release(&call, &leader.key, Some(leader.rev)).await?;
    Ok(ResignResponse {
        header: Some(header::at(call.node(), revision)),
    })
}

pub(in crate::api) async fn leader(
    call: Call,
    request: LeaderRequest,
) -> Result<LeaderResponse, Status> {
    let (revision, first) = lock_queue::read(&call, lock_queue::first(&request.name)).await?;
    let first = first.ok_or_else(|| Status::unknown("election: no leader"))?;
    Ok(leader_response(&call, revision, first))
}

fn leader_response(call: &Call, revision: Revision, pair: KeyValue) -> LeaderResponse {
    LeaderResponse {
        header: Some(header::at(call.node(), revision)),
        kv: Some(key_value(pair)),
    }
}

/// Streams the current leader, each value that it proclaims, then the next leader, and so on. Sends nothing while there
/// is no leader.
pub(in crate::api) async fn observe(
    call: Call,
    request: LeaderRequest,
    replies: Replies,
) -> Result<(), Status> {
    loop {
        let (revision, first) = lock_queue::read(&call, lock_queue::first(&request.name)).await?;
        call.check_not_filling()?;
        call.audit_allowed();
        let first = match first {
            Some(first) => Some((revision, first)),
            None => next_put(&call, queue_range(&request.name), revision + 1).await?,
        };
        let Some((revision, pair)) = first else {
            continue;
        };
        let key = KeyRange::single(pair.key.clone());
        if replies
            .send(&leader_response(&call, revision, pair))
            .await
            .is_err()
            || !send_changes(&call, &replies, key, revision + 1).await?
        {
            return Ok(());
        }
    }
}

/// Waits for the first put in `range` at or after revision `from`. Returns `None` if that revision is compacted.
async fn next_put(
    call: &Call,
    range: KeyRange,
    from: Revision,
) -> Result<Option<(Revision, KeyValue)>, Status> {
    let mut stream = watch(call, range.clone(), from)?;
    loop {
        match next(call, &mut stream, &range).await? {
            Notice::Events { events, .. } => {
                let mut puts = events.list().iter().filter_map(|event| pair(event));
                if let Some(pair) = puts.next() {
                    return Ok(Some((pair.mod_revision, pair)));
                }
            }
            Notice::Compacted { .. } | Notice::Long { .. } => return Ok(None),
            Notice::Progress { .. } => {}
        }
    }
}

/// Sends every put of a key until it is deleted. Returns whether the client is still connected.
async fn send_changes(
    call: &Call,
    replies: &Replies,
    key: KeyRange,
    from: Revision,
) -> Result<bool, Status> {
    let mut stream = watch(call, key.clone(), from)?;
    loop {
        match next(call, &mut stream, &key).await? {
            Notice::Events { events, .. } => {
                for event in events.list() {
                    let Some(pair) = pair(event) else {
                        return Ok(true);
                    };
                    if replies
                        .send(&leader_response(call, event.revision, pair))
                        .await
                        .is_err()
                    {
                        return Ok(false);
                    }
                }
            }
            Notice::Compacted { .. } | Notice::Long { .. } => return Ok(true),
            Notice::Progress { .. } => {}
        }
    }
}

fn watch(call: &Call, range: KeyRange, start: Revision) -> Result<WatchStream, Status> {
    let mut stream = call.node().watches.open();
    let interest = Interest {
        range,
        puts: true,
        deletes: true,
    };
    let ask = Ask {
        id: 0,
        interest,
        start,
        with_previous: false,
    };
    let created = stream.create(&ask);
    created.map_err(|refused| Status::unknown(refused.to_string()))?;
    Ok(stream)
}

/// Waits for the next notice, and checks permissions again, because the caller can lose read access while it watches.
async fn next(call: &Call, stream: &mut WatchStream, range: &KeyRange) -> Result<Notice, Status> {
    let next = stream.next().await;
    let notice = next.map_err(|error| lock_queue::passed_on(&status::failed(error, call.deadline)));
    call.check_not_filling()?;
    call.check_logged_in()?;
    if call.node().replica.is_auth_enabled() {
        let judged = verdict::may_read(&call.node().replica.auth(), &call.caller, range);
        judged.map_err(|refusal| lock_queue::passed_on(&status::refused(refusal.into())))?;
    }
    notice
}

/// The key-value pair of a put event, or `None` for a delete.
fn pair(event: &Event) -> Option<KeyValue> {
    match &event.change {
        Change::Put {
            create,
            version,
            lease,
            value,
        } => Some(KeyValue {
            key: event.key.clone(),
            create_revision: *create,
            mod_revision: event.revision,
            version: *version,
            value: value.clone(),
            lease: *lease,
        }),
        Change::Delete => None,
    }
}
