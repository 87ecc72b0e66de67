//! `quorate.v1.Teams`: who uses the cluster, and the quotas of prefixes.

use crate::api::calls::Call;
use crate::api::messages::status::{self, shown_prefix};
use quorate_base::types::{HexId, KeyRange, LeaseId};
use quorate_node::{Member, QuotaError, WINDOW_SECONDS};
use quorate_proto::peer::ClientUse;
use quorate_proto::quorate as wire;
use quorate_store::auth::KeySet;
use quorate_store::mvcc::prefix_quota::table::{Conflict, PREFIX_BYTES_MAX, QUOTAS_MAX};
use quorate_store::mvcc::{AlarmKind, Quota};
use quorate_store::state_machine::{Refusal, verdict};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;
use tokio::time::Instant;
use tonic::Status;

/// How long to wait for the other members, so that a silent one can't make the call time out.
const MEMBER_TIMEOUT: Duration = Duration::from_secs(2);
const CLIENTS_MAX: usize = 1000;
/// How long counting a new quota's usage can take, if the client has no deadline.
const COUNT_TIMEOUT: Duration = Duration::from_secs(30 * 60);
/// Clients are ranked by bytes per second. Each call counts as `CALL_BYTES`, and each watcher or lease that a client
/// holds counts as `HOLDING_BYTES` per second.
const CALL_BYTES: f64 = 1024.0;
const HOLDING_BYTES: f64 = 64.0;

pub(in crate::api) async fn top(
    call: Call,
    _request: wire::TopRequest,
) -> Result<wire::TopResponse, Status> {
    let (node, now) = (call.node(), Instant::now());
    let until = now + MEMBER_TIMEOUT.min(call.deadline.at.duration_since(now) / 2);
    let (members, mut rows, mut missing) = (node.replica.members(), Vec::new(), Vec::new());
    for (id, report) in node.inspector.client_uses(until).await {
        match report {
            Ok(report) => rows.extend(report.clients),
            Err(why) => {
                let name = members.iter().find(|it| it.id == id).map(Member::label);
                let name = name.unwrap_or_else(|| HexId(id).to_string());
                missing.push(format!("{name}: {why}"));
            }
        }
    }
    let listed = node.leases.list(&call.caller, call.deadline.at).await;
    let mut leases = match listed {
        Ok((_, leases)) => BTreeSet::from_iter(leases),
        // A lagging member doesn't know which leases have been revoked, so count all that the members report.
        Err(_) => BTreeSet::from_iter(rows.iter().flat_map(|it: &ClientUse| it.leases.clone())),
    };
    let clients = summed(rows, &mut leases);
    Ok(wire::TopResponse {
        seconds: WINDOW_SECONDS,
        clients,
        unclaimed_leases: leases.len() as u64,
        missing,
    })
}

/// Adds up the members' rows for each client, busiest client first.
///
/// `leases` has the leases that exist, and only those count. Each is removed when it is counted, so that it counts
/// once.
fn summed(rows: Vec<ClientUse>, leases: &mut BTreeSet<LeaseId>) -> Vec<wire::TopClient> {
    fn add(sum: &mut wire::TopClient, other: &wire::TopClient) {
        sum.calls += other.calls;
        sum.written_bytes += other.written_bytes;
        sum.returned_bytes += other.returned_bytes;
        sum.watchers += other.watchers;
        sum.leases += other.leases;
    }
    let mut sums = BTreeMap::new();
    for row in rows {
        let client = wire::TopClient {
            leases: row.leases.iter().filter(|id| leases.remove(id)).count() as u64,
            user: row.user,
            address: row.address,
            calls: row.calls,
            written_bytes: row.written_bytes,
            returned_bytes: row.returned_bytes,
            watchers: row.watchers,
        };
        let entry = sums.entry((client.user.clone(), client.address.clone()));
        entry.and_modify(|sum| add(sum, &client)).or_insert(client);
    }
    let weight = |it: &wire::TopClient| {
        let holdings = (it.watchers + it.leases) as f64 * HOLDING_BYTES;
        it.calls * CALL_BYTES + it.written_bytes + it.returned_bytes + holdings
    };
    let mut clients = Vec::from_iter(sums.into_values().filter(|it| weight(it) > 0.0));
    clients.sort_by(|a, b| weight(b).total_cmp(&weight(a)));
    if clients.len() > CLIENTS_MAX {
        let mut others = wire::TopClient {
            address: "others".to_owned(),
            ..wire::TopClient::default()
        };
        (clients.drain(CLIENTS_MAX..)).for_each(|it| add(&mut others, &it));
        clients.push(others);
    }
    clients
}

fn on_wire(quota: &Quota) -> wire::Quota {
    wire::Quota {
        prefix: quota.prefix.clone(),
        limit_bytes: quota.limit,
        live_bytes: quota.live_bytes(),
        old_bytes: quota.old_bytes(),
        reserved_bytes: quota.reserved_bytes(),
    }
}

pub(in crate::api) async fn quota_set(
    call: Call,
    request: wire::QuotaSetRequest,
) -> Result<wire::QuotaSetResponse, Status> {
    if request.limit_bytes == 0 {
        return Err(Status::invalid_argument(
            "quorate: a quota must be above 0: remove it to lift the limit, or set it to 1 to reject all puts",
        ));
    }
    let (node, wanted) = (
        call.node(),
        Quota::new(&request.prefix, request.limit_bytes),
    );
    let until = (call.info.client_deadline).unwrap_or_else(|| Instant::now() + COUNT_TIMEOUT);
    let timeout = call.limits().request_timeout;
    let set = node.quotas.set(&call.caller, wanted, timeout, until).await;
    let quota = set.map_err(|error| match error {
        QuotaError::Node(error) => status::failed(error, call.deadline),
        QuotaError::Level => Status::failed_precondition(
            "quorate: quotas need feature level 15: upgrade all members, and then run `quorate upgrade finish`",
        ),
        QuotaError::Conflict(conflict) => conflict_error(&conflict),
    })?;
    Ok(wire::QuotaSetResponse {
        quota: Some(on_wire(&quota)),
        compacts: node.quotas.compacts,
        compact_revision: node.replica.compact_revision().max(0),
        other_limits_bytes: node.replica.with_quotas(|all| {
            let others = all.iter().filter(|it| it.prefix != quota.prefix);
            others.fold(0, |sum: u64, it| sum.saturating_add(it.limit))
        }),
        cluster_quota_bytes: node.replica.quota_bytes.unwrap_or(0),
    })
}

fn conflict_error(conflict: &Conflict) -> Status {
    match conflict {
        Conflict::Length => Status::invalid_argument(format!(
            "quorate: a quota's prefix must have 1 to {PREFIX_BYTES_MAX} bytes; --quota-backend-bytes limits the whole cluster"
        )),
        Conflict::Overlaps(other) => Status::failed_precondition(format!(
            "quorate: the prefix overlaps {}, which has a quota: remove that quota first",
            shown_prefix(other)
        )),
        Conflict::TooMany => Status::failed_precondition(format!(
            "quorate: the cluster has reached its limit of {QUOTAS_MAX} quotas: remove one first"
        )),
    }
}

pub(in crate::api) async fn quota_remove(
    call: Call,
    request: wire::QuotaRemoveRequest,
) -> Result<wire::QuotaRemoveResponse, Status> {
    let quotas = &call.node().quotas;
    let removed = quotas.remove(&call.caller, request.prefix, call.deadline.at);
    let existed = removed.await;
    Ok(wire::QuotaRemoveResponse {
        existed: existed.map_err(|error| status::failed(error, call.deadline))?,
    })
}

pub(in crate::api) async fn quota_list(
    call: Call,
    _request: wire::QuotaListRequest,
) -> Result<wire::QuotaListResponse, Status> {
    let quotas = call.node().quotas.current(call.deadline.at).await;
    let quotas = quotas.map_err(|error| status::failed(error, call.deadline))?;
    let auth = call.node().replica.auth();
    let is_readable = |quota: &&Quota| {
        verdict::may_read(&auth, &call.caller, &KeyRange::prefix(quota.prefix.clone())).is_ok()
    };
    Ok(wire::QuotaListResponse {
        quotas: quotas.iter().filter(is_readable).map(on_wire).collect(),
    })
}

pub(in crate::api) async fn limits(
    call: Call,
    _request: wire::LimitsRequest,
) -> Result<wire::LimitsResponse, Status> {
    let quotas = call.node().quotas.current(call.deadline.at).await;
    let quotas = quotas.map_err(|error| status::failed(error, call.deadline))?;
    let replica = &call.node().replica;
    let (auth, head) = (replica.auth(), replica.head());
    let grant = auth.of(&call.caller);
    let grant = grant.map_err(|refusal| status::refused(Refusal::Auth(refusal)))?;
    let ranges = grant.writable();
    let writable = KeySet::of(&ranges);
    // A rejected put would describe these quotas too, so the caller learns nothing new.
    let quotas = quotas.iter().filter(|it| writable.has_prefix(&it.prefix));
    let keys = |range: KeyRange| wire::Keys {
        range_end: range.wire_end(),
        key: range.start,
    };
    Ok(wire::LimitsResponse {
        writable: ranges.into_iter().map(keys).collect(),
        quotas: quotas.map(on_wire).collect(),
        feature_level: head.level,
        quota_bytes: replica.quota_bytes.unwrap_or(0),
        size_bytes: head.bytes_in_use(),
        deferred_bytes: head.deferred_bytes(),
        no_space: replica.alarms().any(AlarmKind::NoSpace),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lease_counts_once_and_only_while_it_exists() {
        let row = |user: &str, calls, leases: &[i64]| ClientUse {
            user: user.to_owned(),
            calls,
            leases: leases.to_vec(),
            ..ClientUse::default()
        };
        let rows = vec![
            row("ann", 1.0, &[1, 2]),
            row("bob", 5.0, &[]),
            row("ann", 2.0, &[1, 9]),
        ];
        let mut leases = BTreeSet::from([1, 2, 3]);
        let sums = summed(rows, &mut leases);
        let sums = Vec::from_iter(sums.iter().map(|it| (&*it.user, it.calls, it.leases)));
        assert_eq!(sums, [("bob", 5.0, 0), ("ann", 3.0, 2)]);
        assert_eq!(leases, BTreeSet::from([3]));
    }
}
