//! `Maintenance.HashKV` and `Hash`: hashes of this member's own state. There is no server-side timeout, so a hash runs
//! until it finishes or the client gives up.

use crate::api::calls::Call;
use crate::api::messages::{header, status as refusals};
use quorate_proto::etcdserverpb::{HashKvRequest, HashKvResponse, HashRequest, HashResponse};
use tonic::Status;

pub(in crate::api) async fn hash_kv(
    call: Call,
    request: HashKvRequest,
) -> Result<HashKvResponse, Status> {
    let node = call.node();
    let hashed = node.hashes.hash_kv(request.revision).await;
    let hash = hashed.map_err(|error| refusals::failed(error, call.deadline))?;
    Ok(HashKvResponse {
        header: Some(header::at(node, hash.latest)),
        hash: hash.hash,
        compact_revision: hash.compacted,
        hash_revision: hash.revision,
    })
}

pub(in crate::api) async fn hash(
    call: Call,
    _request: HashRequest,
) -> Result<HashResponse, Status> {
    let node = call.node();
    let hashed = node.hashes.state_hash().await;
    let (revision, hash) = hashed.map_err(|error| refusals::failed(error, call.deadline))?;
    Ok(HashResponse {
        header: Some(header::at(node, revision)),
        hash,
    })
}
