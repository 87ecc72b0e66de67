//! `etcdserverpb.Lease`.

use crate::api::calls::Call;
use crate::api::grpc::deadline::Deadline;
use crate::api::grpc::stream::{Messages, Replies};
use crate::api::messages::{audited, header, status, validate, written};
use futures_util::FutureExt;
use futures_util::stream::{FuturesOrdered, StreamExt};
use quorate_node::NodeError;
use quorate_proto::etcdserverpb::{
    LeaseGrantRequest, LeaseGrantResponse, LeaseKeepAliveRequest, LeaseKeepAliveResponse,
    LeaseLeasesRequest, LeaseLeasesResponse, LeaseRevokeRequest, LeaseRevokeResponse, LeaseStatus,
    LeaseTimeToLiveRequest, LeaseTimeToLiveResponse,
};
use quorate_store::auth::{AuthStore, Refusal};
use quorate_store::state_machine::{Caller, Command, Outcome};
use std::collections::{HashMap, VecDeque};
use tokio::time::Instant;
use tonic::Status;

/// The maximum number of renewals in flight for one stream.
const KEEP_ALIVES_MAX: usize = 1024;
/// The maximum number of leases with queued renewals on one stream.
const WAITING_MAX: usize = 100_000;

pub(in crate::api) async fn grant(
    call: Call,
    request: LeaseGrantRequest,
) -> Result<LeaseGrantResponse, Status> {
    validate::lease_ttl(request.ttl).map_err(status::invalid)?;
    check_user(&call).await?;
    let granted = call
        .node()
        .leases
        .grant(
            call.remote().unwrap_or(""),
            &call.caller,
            request.id,
            request.ttl,
            call.deadline.at,
        )
        .await;
    let (id, ttl, reply) = granted.map_err(|error| status::failed(error, call.deadline))?;
    match reply.result.map_err(status::refused)? {
        Outcome::LeaseGranted => note_holder(&call, id, ttl),
        other => return Err(written::wrong_outcome(&other)),
    }
    Ok(LeaseGrantResponse {
        header: Some(header::at(call.node(), reply.revision)),
        id,
        ttl,
        error: String::new(),
    })
}

/// Fails if the caller's certificate names a user that doesn't exist.
///
/// etcd lacks this check, so a deleted user can go on using leases there: the certificate stays valid, and a lease
/// without keys needs no permission.
async fn user_exists(call: &Call, deadline: Deadline) -> Result<(), NodeError> {
    let name = match &call.caller {
        Caller::User(identity) if identity.given_at.is_none() => &identity.name,
        _ => return Ok(()),
    };
    let rule = |auth: &AuthStore| auth.user(name).map(drop).ok_or(Refusal::PermissionDenied);
    if rule(&call.node().replica.auth()).is_ok() {
        return Ok(());
    }
    Box::pin(call.node().auth.authorize(rule, deadline.at)).await
}

async fn check_user(call: &Call) -> Result<(), Status> {
    let checked = user_exists(call, call.deadline).await;
    checked.map_err(|error| status::failed(error, call.deadline))
}

fn note_holder(call: &Call, id: i64, ttl: i64) {
    let holdings = &call.node().replica.accounts.holdings;
    holdings.note_lease(id, ttl, call.info.tab.client(&call.caller), Instant::now());
}

pub(in crate::api) async fn revoke(
    mut call: Call,
    request: LeaseRevokeRequest,
) -> Result<LeaseRevokeResponse, Status> {
    check_user(&call).await?;
    let command = Command::LeaseRevoke {
        id: request.id,
        fence: None,
    };
    let extra = call
        .node()
        .reads
        .deletion_time(&command, call.deadline.at)
        .await;
    if let Some(extra) = extra.map_err(|error| status::failed(error, call.deadline))? {
        call.deadline = call.extended_deadline(extra);
    }
    let revoked = call
        .node()
        .leases
        .revoke(
            call.remote().unwrap_or(""),
            &call.caller,
            request.id,
            call.deadline.at,
        )
        .await;
    let reply = revoked.map_err(|error| status::failed(error, call.deadline))?;
    if reply.result.is_ok() {
        let holdings = &call.node().replica.accounts.holdings;
        holdings.forget_lease(request.id);
    }
    match reply.result.map_err(status::refused)? {
        Outcome::LeaseRevoked { .. } => Ok(LeaseRevokeResponse {
            header: Some(header::at(call.node(), reply.revision)),
        }),
        other => Err(written::wrong_outcome(&other)),
    }
}

/// A missing lease is reported with a TTL of -1, not as an error.
pub(in crate::api) async fn time_to_live(
    call: Call,
    request: LeaseTimeToLiveRequest,
) -> Result<LeaseTimeToLiveResponse, Status> {
    check_user(&call).await?;
    let asked = call
        .node()
        .leases
        .time_to_live(&call.caller, request.id, request.keys, call.read_limits(2))
        .await;
    let found = asked.map_err(|error| status::failed(error, call.deadline))?;
    if request.keys {
        call.check_not_filling()?;
    }
    if let Some(reservation) = found.memory {
        call.info.memory.keep(reservation);
    }
    let (ttl, granted_ttl) = found.left.unwrap_or((-1, 0));
    Ok(LeaseTimeToLiveResponse {
        header: Some(header::at(call.node(), found.revision)),
        id: request.id,
        ttl,
        granted_ttl,
        keys: found.keys,
    })
}

/// Lists the leases from local state, without asking another member, as in etcd.
pub(in crate::api) async fn leases(
    call: Call,
    _request: LeaseLeasesRequest,
) -> Result<LeaseLeasesResponse, Status> {
    check_user(&call).await?;
    let leases = &call.node().leases;
    let listed = leases.list(&call.caller, call.deadline.at).await;
    let (revision, leases) = listed.map_err(|error| status::failed(error, call.deadline))?;
    Ok(LeaseLeasesResponse {
        header: Some(header::at(call.node(), revision)),
        leases: leases.into_iter().map(|id| LeaseStatus { id }).collect(),
    })
}

/// Sends one response per request. Pending renewals go to the leader together, so a thousand leases on one stream cost
/// a few round trips instead of a thousand.
///
/// Requests are read even while there is no leader. The repeats that pile up meanwhile are then merged, and don't
/// delay the renewals of other leases afterward.
pub(in crate::api) async fn keep_alive(
    call: Call,
    mut messages: Messages,
    replies: Replies,
) -> Result<(), Status> {
    let mut asked = FuturesOrdered::new();
    let mut waiting = Waiting::default();
    let mut is_open = true;
    let begin = |id, times: u32| renew(call.clone(), id).map(move |answer| (answer, times));
    loop {
        while asked.len() < KEEP_ALIVES_MAX
            && let Some((id, times)) = waiting.next()
        {
            asked.push_back(begin(id, times));
        }
        tokio::select! {
            Some((answer, times)) = asked.next() => {
                let answer: LeaseKeepAliveResponse = answer?;
                for _ in 0..times {
                    if replies.send(&answer).await.is_err() {
                        return Ok(());
                    }
                }
            }
            message = messages.next::<LeaseKeepAliveRequest>(), if is_open && !waiting.is_full() => match message? {
                // If `asked` has room, then `waiting` is empty, so this renewal overtakes no other.
                Some(request) if asked.len() < KEEP_ALIVES_MAX => asked.push_back(begin(request.id, 1)),
                Some(request) => waiting.push(request.id),
                None => is_open = false,
            },
            else => return Ok(()),
        }
    }
}

/// Renewals that haven't been started yet, oldest first. etcd's client repeats a renewal every half second until it
/// gets a response. Repeats for one lease are merged into one renewal, but each gets its own response.
#[derive(Default)]
struct Waiting {
    order: VecDeque<i64>,
    times: HashMap<i64, u32>,
}

impl Waiting {
    fn is_full(&self) -> bool {
        self.order.len() >= WAITING_MAX
    }

    fn push(&mut self, id: i64) {
        let times = self.times.entry(id).or_default();
        if *times == 0 {
            self.order.push_back(id);
        }
        *times = times.saturating_add(1);
    }

    /// Removes the oldest lease, and returns its ID and its number of queued renewals.
    fn next(&mut self) -> Option<(i64, u32)> {
        let id = self.order.pop_front()?;
        Some((id, self.times.remove(&id).unwrap_or(1)))
    }
}

async fn renew(mut call: Call, id: i64) -> Result<LeaseKeepAliveResponse, Status> {
    let (since, request) = (Instant::now(), LeaseKeepAliveRequest { id });
    let mut deadline = Deadline::new(since, None, call.limits().request_timeout);
    loop {
        let renewed = match renew_here(&mut call, id, deadline).await {
            Err(failure) => Box::pin(call.relay_message(failure, &request, deadline)).await,
            renewed => renewed,
        };
        match renewed {
            Err(failure) if call.hold_stream(&failure, since).await => {
                deadline = call.next_deadline();
            }
            renewed => return renewed,
        }
    }
}

async fn renew_here(
    call: &mut Call,
    id: i64,
    deadline: Deadline,
) -> Result<LeaseKeepAliveResponse, Status> {
    // Streams are long-lived, so the client's permissions may have changed.
    call.caller = call.identified(deadline).await?;
    let leases = &call.node().leases;
    let renewed = match user_exists(call, deadline).await {
        Ok(()) => leases.renew(&call.caller, id, deadline.at).await,
        Err(error) => Err(error),
    };
    let ttl = renewed.map_err(|error: NodeError| {
        let status = status::failed(error, deadline);
        // Audit only denied renewals. Allowed renewals repeat every few seconds and add no information.
        if status::is_auth_failure(&status) {
            call.audit(
                &|| audited::lease(&LeaseRevokeRequest { id }),
                Some(&status),
            );
        }
        status
    })?;
    if let Some(ttl) = ttl {
        note_holder(call, id, ttl);
    }
    Ok(LeaseKeepAliveResponse {
        header: Some(header::current(call.node())),
        id,
        // A TTL of 0 means that the lease doesn't exist. The stream continues.
        ttl: ttl.unwrap_or(0),
    })
}
