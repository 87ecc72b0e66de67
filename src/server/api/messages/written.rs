//! The responses to writes that were applied.

use super::{convert, header};
use quorate_base::types::Revision;
use quorate_node::Node;
use quorate_proto::etcdserverpb::{DeleteRangeResponse, PutResponse, TxnResponse};
use quorate_store::state_machine::Outcome;
use tonic::Status;

pub(in crate::api) fn put(
    node: &Node,
    (revision, outcome): (Revision, Outcome),
) -> Result<PutResponse, Status> {
    match outcome {
        Outcome::Put { prev_kv } => Ok(PutResponse {
            header: Some(header::at(node, revision)),
            prev_kv: prev_kv.map(convert::key_value),
        }),
        other => Err(wrong_outcome(&other)),
    }
}

pub(in crate::api) fn delete_range(
    node: &Node,
    (revision, outcome): (Revision, Outcome),
) -> Result<DeleteRangeResponse, Status> {
    match outcome {
        Outcome::DeleteRange { deleted, prev_kvs } => Ok(DeleteRangeResponse {
            header: Some(header::at(node, revision)),
            deleted,
            prev_kvs: convert::key_values(prev_kvs),
        }),
        other => Err(wrong_outcome(&other)),
    }
}

pub(in crate::api) fn txn(
    node: &Node,
    (revision, outcome): (Revision, Outcome),
) -> Result<TxnResponse, Status> {
    match outcome {
        Outcome::Txn(outcome) => Ok(convert::txn_response(
            Some(header::at(node, revision)),
            outcome,
        )),
        other => Err(wrong_outcome(&other)),
    }
}

/// The error for an outcome that doesn't match the command. That is a bug, so it must not look like a normal rejection.
pub(in crate::api) fn wrong_outcome(outcome: &Outcome) -> Status {
    tracing::error!(?outcome, "unexpected outcome type for request");
    Status::internal("quorate: unexpected outcome type for this request")
}
