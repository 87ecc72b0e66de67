//! `quorate.v1.Insight`: reads for browsing and undo that etcd's API can't answer cheaply.

use crate::api::calls::Call;
use crate::api::messages::convert::{key_value, key_values};
use crate::api::messages::status;
use crate::api::messages::validate::Invalid;
use quorate_base::types::{KeyRange, KeyValue};
use quorate_node::{ChangesQuery, Load, NodeError, WINDOW_SECONDS};
use quorate_proto::quorate as wire;
use quorate_store::mvcc::read::deletions::{Deletion, DeletionQuery};
use quorate_store::mvcc::read::diff::Difference;
use quorate_store::mvcc::read::usage::Usage;
use quorate_store::mvcc::{Child, Refusal};
use tonic::Status;

const LIMIT: u32 = 200;
const LIMIT_MAX: u32 = 1000;
/// By default, a deletion of at least this many keys counts as a mass deletion.
const DELETED_KEYS_MIN: u64 = 100;
/// How many of a prefix's largest children are listed by default.
const CHILDREN: usize = 10;
const WRITERS_MAX: usize = 20;
const HEAVIEST_MAX: usize = 5;

fn limit(asked: u32) -> usize {
    let limit = match asked {
        0 => LIMIT,
        asked => asked.min(LIMIT_MAX),
    };
    usize::try_from(limit).unwrap_or(0)
}

/// Like [`status::failed`], but an error about a compacted revision names the oldest revision that is still available.
fn history_failed(call: &Call, error: NodeError) -> Status {
    let status = status::failed(error, call.deadline);
    if !matches!(error, NodeError::Refused(Refusal::Compacted)) {
        return status;
    }
    let (message, oldest) = (status.message(), call.node().replica.oldest_revision());
    let message = format!("{message}; the oldest available revision is {oldest}");
    Status::new(status.code(), message)
}

/// Each member records its own timestamps for revisions, so other members can return different ones.
pub(in crate::api) async fn times(
    call: Call,
    _request: wire::TimesRequest,
) -> Result<wire::TimesResponse, Status> {
    let node = call.node();
    let known = node.times.until_now(&node.reads, call.deadline.at).await;
    let (notes, unix_ms) = known.map_err(|error| status::failed(error, call.deadline))?;
    let note = |note: quorate_node::Note| wire::Note {
        revision: note.revision,
        unix_ms: note.unix_ms,
    };
    Ok(wire::TimesResponse {
        notes: notes.into_iter().map(note).collect(),
        unix_ms,
    })
}

pub(in crate::api) async fn lineage(
    call: Call,
    _request: wire::LineageRequest,
) -> Result<wire::LineageResponse, Status> {
    let node = call.node();
    let caught_up = node.reads.barrier(call.deadline.at).await;
    caught_up.map_err(|error| status::failed(error, call.deadline))?;
    Ok(wire::LineageResponse {
        history: node.replica.history().encode().into(),
    })
}

pub(in crate::api) async fn children(
    call: Call,
    request: wire::ChildrenRequest,
) -> Result<wire::ChildrenResponse, Status> {
    let wire::ChildrenRequest { prefix, after, .. } = request;
    let limit = limit(request.limit);
    let read = call
        .node()
        .reads
        .children(&call.caller, prefix, after, limit, call.deadline.at);
    let level = read
        .await
        .map_err(|error| status::failed(error, call.deadline))?;
    let child = |child| match child {
        Child::Directory { key, count } => wire::Child {
            key,
            count,
            ..wire::Child::default()
        },
        Child::Key {
            key,
            value_bytes,
            modified,
        } => wire::Child {
            key,
            count: 0,
            value_bytes: value_bytes as u64,
            mod_revision: modified,
        },
    };
    Ok(wire::ChildrenResponse {
        revision: level.revision,
        children: level.children.into_iter().map(child).collect(),
        more: level.more,
    })
}

pub(in crate::api) async fn changes(
    call: Call,
    request: wire::ChangesRequest,
) -> Result<wire::ChangesResponse, Status> {
    if request.key.is_empty() {
        return Err(status::invalid(Invalid::EmptyKey));
    }
    let query = ChangesQuery {
        range: KeyRange::from_wire(request.key, request.range_end),
        before: (request.before, request.before_part),
        limit: limit(request.limit),
        keys_only: request.keys_only,
        deletes_only: request.deletes_only,
    };
    let reads = &call.node().reads;
    let read = reads.changes(&call.caller, query, call.deadline.at);
    let (changes, next) = read
        .await
        .map_err(|error| status::failed(error, call.deadline))?;
    let change = |change: quorate_node::PastChange| {
        let base = wire::Change {
            key: change.key,
            revision: change.revision,
            deleted: change.put.is_none(),
            previous: change.previous,
            user: change.user.unwrap_or_default(),
            ..wire::Change::default()
        };
        match change.put {
            None => base,
            Some(put) => wire::Change {
                value: put.value,
                value_bytes: put.value_bytes as u64,
                version: put.version,
                lease: put.lease,
                ..base
            },
        }
    };
    let (next, next_part) = next.unwrap_or((0, 0));
    Ok(wire::ChangesResponse {
        changes: changes.into_iter().map(change).collect(),
        next,
        next_part,
        compact_revision: call.node().replica.oldest_revision().max(0),
    })
}

pub(in crate::api) async fn past(
    call: Call,
    request: wire::PastRequest,
) -> Result<wire::PastResponse, Status> {
    if request.key.is_empty() {
        return Err(status::invalid(Invalid::EmptyKey));
    }
    let range = KeyRange::from_wire(request.key, request.range_end);
    let (revision, limit) = (request.revision, limit(request.limit));
    let read = call
        .node()
        .reads
        .past(&call.caller, range, revision, limit, call.deadline.at);
    let (pairs, more) = read.await.map_err(|error| history_failed(&call, error))?;
    Ok(wire::PastResponse {
        pairs: key_values(pairs),
        more,
    })
}

pub(in crate::api) async fn diff(
    call: Call,
    request: wire::DiffRequest,
) -> Result<wire::DiffResponse, Status> {
    if request.key.is_empty() {
        return Err(status::invalid(Invalid::EmptyKey));
    }
    let range = KeyRange::from_wire(request.key, request.range_end);
    let revisions = (request.from, request.to);
    let read = call
        .node()
        .reads
        .diff(&call.caller, range, revisions, call.deadline.at);
    let page = read.await.map_err(|error| history_failed(&call, error))?;
    let pair = |mut pair: KeyValue, keys_only: bool| {
        if keys_only {
            pair.value.clear();
        }
        key_value(pair)
    };
    let difference = |found: Difference| wire::Difference {
        then_value_bytes: found.then.as_ref().map_or(0, |it| it.value.len() as u64),
        now_value_bytes: found.now.as_ref().map_or(0, |it| it.value.len() as u64),
        then: found.then.map(|then| pair(then, request.keys_only)),
        now: found.now.map(|now| pair(now, true)),
        lease_ended: found.lease_ended,
        same_value: found.same_value,
    };
    Ok(wire::DiffResponse {
        differences: page.differences.into_iter().map(difference).collect(),
        next: page.next.unwrap_or_default(),
        from: page.from,
        to: page.to,
        compares_leases: true,
    })
}

pub(in crate::api) async fn deletions(
    call: Call,
    request: wire::DeletionsRequest,
) -> Result<wire::DeletionsResponse, Status> {
    if request.key.is_empty() {
        return Err(status::invalid(Invalid::EmptyKey));
    }
    let query = DeletionQuery {
        range: KeyRange::from_wire(request.key, request.range_end),
        keys_min: match request.keys_min {
            0 => DELETED_KEYS_MIN,
            asked => asked,
        },
        after: request.after,
        until: request.until,
        limit: limit(request.limit),
    };
    let read = call
        .node()
        .reads
        .mass_deletions(&call.caller, query, call.deadline.at);
    let search = read
        .await
        .map_err(|error| status::failed(error, call.deadline))?;
    let deletion =
        |(deletion, user): (_, Option<String>)| wire_deletion(deletion, &user.unwrap_or_default());
    Ok(wire::DeletionsResponse {
        deletions: search.found.into_iter().map(deletion).collect(),
        revision: search.revision,
        next: search.unsearched.unwrap_or(0),
    })
}

fn wire_deletion(deletion: Deletion, user: &str) -> wire::Deletion {
    wire::Deletion {
        revision: deletion.revision,
        last_revision: deletion.last_revision,
        keys: deletion.keys,
        requests: deletion.requests,
        prefix: deletion.directory.into(),
        user: user.to_owned(),
        burst: deletion.burst.map(|it| Box::new(wire_deletion(*it, user))),
    }
}

pub(in crate::api) async fn usage(
    call: Call,
    request: wire::UsageRequest,
) -> Result<wire::UsageResponse, Status> {
    let children_max = match request.limit {
        0 => CHILDREN,
        asked => limit(asked),
    };
    let read =
        call.node()
            .reads
            .usage(&call.caller, request.prefix, children_max, call.deadline.at);
    let usage = read
        .await
        .map_err(|error| status::failed(error, call.deadline))?;
    let child = |child: Usage| wire::ChildUsage {
        key: child.key,
        folder: child.is_directory,
        keys: child.keys,
        bytes: child.bytes,
    };
    Ok(wire::UsageResponse {
        keys: usage.total.keys,
        bytes: usage.total.bytes,
        complete: usage.is_complete,
        children: usage.largest.into_iter().map(child).collect(),
        history_bytes: usage.history_bytes,
    })
}

#[allow(
    clippy::needless_pass_by_value,
    reason = "the shape that every call has"
)]
pub(in crate::api) fn writers(
    call: Call,
    _request: wire::WritersRequest,
) -> std::future::Ready<Result<wire::WritersResponse, Status>> {
    let writer = |((address, user), usage): ((String, String), Load)| wire::Writer {
        address,
        user,
        writes: usage.writes,
        written_bytes: usage.written_bytes,
        lists: usage.calls.saturating_sub(usage.writes),
        listed_bytes: usage.listed_bytes,
    };
    let (recent, now) = (&call.node().replica.accounts.recent, call.info.begun);
    let busiest = recent.busiest(WRITERS_MAX, |it| it.writes, now);
    let heaviest = match call.is_saturated() {
        true => recent.busiest(HEAVIEST_MAX, Load::cost, now),
        false => Vec::new(),
    };
    std::future::ready(Ok(wire::WritersResponse {
        seconds: WINDOW_SECONDS,
        writers: busiest.into_iter().map(writer).collect(),
        heaviest: heaviest.into_iter().map(writer).collect(),
    }))
}

pub(in crate::api) async fn leases(
    call: Call,
    request: wire::LeasesRequest,
) -> Result<wire::LeasesResponse, Status> {
    let limit = limit(request.limit);
    let read = call
        .node()
        .leases
        .overview(&call.caller, limit, call.deadline.at);
    let found = read
        .await
        .map_err(|error| status::failed(error, call.deadline))?;
    let lease = |lease: quorate_node::LeaseSummary| wire::Lease {
        id: lease.id,
        ttl: lease.ttl,
        remaining: lease.remaining,
        keys: lease.keys,
        more: lease.more as u64,
    };
    let waiter = |pair: KeyValue| wire::Waiter {
        key: pair.key,
        lease: pair.lease,
        value: pair.value,
        create_revision: pair.create_revision,
    };
    let queues = found.queues.into_iter().map(|(name, waiters)| wire::Queue {
        name,
        waiters: waiters.into_iter().map(waiter).collect(),
    });
    Ok(wire::LeasesResponse {
        unix_ms: call.node().replica.unix_ms(),
        total: found.total as u64,
        leases: found.leases.into_iter().map(lease).collect(),
        queues: queues.collect(),
    })
}
