//! `etcdserverpb.KV`.

use crate::api::calls::Call;
use crate::api::calls::request_log::{self, Read};
use crate::api::messages::{convert, header, status, validate, written};
use quorate_base::types::Revision;
use quorate_node::{NodeError, ReadLimits, Reserving};
use quorate_proto::etcdserverpb::response_op::Response;
use quorate_proto::etcdserverpb::{
    CompactionRequest, CompactionResponse, DeleteRangeRequest, DeleteRangeResponse, PutRequest,
    PutResponse, RangeRequest, RangeResponse, TxnRequest, TxnResponse,
};
use quorate_store::state_machine::{Command, Outcome};
use tokio::time::Instant;
use tonic::Status;

pub(in crate::api) async fn range(
    call: Call,
    request: RangeRequest,
) -> Result<RangeResponse, Status> {
    validate::range(&request).map_err(status::invalid)?;
    let serializable = request.serializable;
    if !serializable && call.node().replica.is_learner() {
        return Err(status::not_for_learners());
    }
    let is_list = !request.range_end.is_empty();
    // The command `adopt` reads the key `\0` only to wait until the member is up to date. So that read must succeed
    // even while `adopt` is filling the cluster.
    let is_barrier = !is_list && *request.key == [0];
    let query = convert::range_query(request).map_err(status::invalid)?;
    // A list is encoded in pieces, also by the gateway.
    let limits = ReadLimits {
        copies: 1,
        ..call.read_limits(1)
    };
    let read = call
        .node()
        .reads
        .range(&call.caller, query, serializable, limits);
    let answer = match read.await {
        Ok(((revision, result), reservation)) => {
            call.info.memory.keep(reservation);
            let header = header::at(call.node(), revision);
            let response = convert::range_response(header, result);
            match is_barrier && response.kvs.is_empty() {
                true => Ok(response),
                false => call.check_not_filling().map(|()| response),
            }
        }
        Err(error) => Err(status::failed(error, call.deadline)),
    };
    request_log::read(&call, Read::Range, &answer, |answer| {
        format!("range_response_count:{}", answer.kvs.len())
    });
    answer
}

pub(in crate::api) async fn put(call: Call, request: PutRequest) -> Result<PutResponse, Status> {
    validate::put(&request).map_err(status::invalid)?;
    written::put(
        call.node(),
        propose(&call, Command::Put(convert::put(request))).await?,
    )
}

pub(in crate::api) async fn delete_range(
    call: Call,
    request: DeleteRangeRequest,
) -> Result<DeleteRangeResponse, Status> {
    validate::delete_range(&request).map_err(status::invalid)?;
    let command = Command::DeleteRange(convert::delete_range(request));
    written::delete_range(call.node(), propose(&call, command).await?)
}

/// A transaction with only ranges is served as a read, without a log entry. A nested transaction counts as a write.
///
/// A transaction without operations waits for a read barrier, so it is never stale.
pub(in crate::api) async fn txn(call: Call, request: TxnRequest) -> Result<TxnResponse, Status> {
    validate::txn(&request, call.limits().max_txn_ops).map_err(status::invalid)?;
    let read = convert::read_only(&request);
    let txn = convert::txn(request).map_err(status::invalid)?;
    let Some(read) = read else {
        let applied = propose(&call, Command::Txn(txn)).await?;
        return written::txn(call.node(), call.finish(applied).await?);
    };
    let reads = &call.node().reads;
    // For the gateway, this response is encoded as a whole.
    let read = reads.read_only_txn(&call.caller, txn, read.serializable, call.read_limits(2));
    let answer = match read.await {
        Ok((reply, reservation)) => {
            call.info.memory.keep(reservation);
            let done = reply.result.map_err(status::refused);
            done.and_then(|outcome| written::txn(call.node(), (reply.revision, outcome)))
        }
        Err(error) => Err(status::failed(error, call.deadline)),
    };
    request_log::read(&call, Read::Txn, &answer, |answer| {
        let counts = answer.responses.iter().map(|response| {
            let range = match &response.response {
                Some(Response::ResponseRange(range)) => range.kvs.len(),
                _ => 0,
            };
            format!("range_response_count:{range}")
        });
        format!("responses:<{}>", counts.collect::<Vec<_>>().join(" "))
    });
    answer
}

/// Ignores `physical`. Compacted revisions become unreadable immediately, and the storage engine frees the space in the
/// background.
pub(in crate::api) async fn compact(
    call: Call,
    request: CompactionRequest,
) -> Result<CompactionResponse, Status> {
    let command = Command::Compact {
        revision: request.revision,
    };
    let (revision, outcome) = propose(&call, command).await?;
    quorate_node::wait_for_room(call.node(), request.revision).await;
    match outcome {
        Outcome::Compacted => Ok(CompactionResponse {
            header: Some(header::at(call.node(), revision)),
        }),
        other => Err(written::wrong_outcome(&other)),
    }
}

/// Checks the request's size, proposes the command and waits for its outcome.
pub(in crate::api) async fn propose(
    call: &Call,
    command: Command,
) -> Result<(Revision, Outcome), Status> {
    validate::entry_size(call.message_bytes(), call.limits().max_request_bytes)
        .map_err(status::invalid)?;
    if let Command::Put(_) | Command::DeleteRange(_) | Command::Txn(_) = command {
        call.info.tab.set_written(call.message_bytes());
    }
    let node = call.node();
    let mut deadline = None;
    let reserving = Reserving {
        budget: call.reply_budget(),
        limits: call.read_limits(1),
        reserved: &mut |memory, extra_time| {
            if let Some(reservation) = memory {
                call.info.memory.keep(reservation);
            }
            let extended = extra_time.map(|extra| call.extended_deadline(extra));
            deadline.insert(extended.unwrap_or(call.deadline)).at
        },
    };
    let proposed = (node.writes)
        .propose_reserving(call.requester(), &call.caller, command, reserving)
        .await;
    let deadline = match deadline {
        Some(deadline) => {
            let has_succeeded = proposed.as_ref().is_ok_and(|reply| reply.result.is_ok());
            let meters = &node.replica.meters;
            meters.time_write(call.info.elapsed(), has_succeeded);
            deadline
        }
        // A write can keep waiting for memory past the server's timeout, up to the client's deadline. If that deadline
        // has passed, report a timeout as `DeadlineExceeded` instead of `Unavailable`.
        None => {
            let (mut deadline, clients) = (call.deadline, call.info.client_deadline);
            deadline.is_clients |= clients.is_some_and(|it| it <= Instant::now());
            deadline
        }
    };
    let reply = proposed.map_err(|error| status::failed(error, deadline))?;
    match (reply.result).map_err(|it| status::refused_write(node, it))? {
        Outcome::Omitted { .. } => Err(status::failed(NodeError::AppliedWithoutReply, deadline)),
        outcome => Ok((reply.revision, outcome)),
    }
}
