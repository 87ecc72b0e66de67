//! etcd's checks before a proposal, on the wire messages, in etcd's order.
//!
//! A request that etcd would reject before proposing it never reaches our log. The checks cover a transaction's whole
//! tree, including the branch that won't run.

use crate::txn_duplicates;
use quorate_proto::etcdserverpb::range_request::{SortOrder, SortTarget};
use quorate_proto::etcdserverpb::request_op::Request;
use quorate_proto::etcdserverpb::{
    DeleteRangeRequest, PutRequest, RangeRequest, RequestOp, TxnRequest,
};

/// Why a request is refused before it is proposed. The texts are in `src/server/api/messages/status.rs`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Invalid {
    EmptyKey,
    /// An empty operation in a transaction.
    NoOperation,
    /// A value together with `ignore_value`.
    ValueProvided,
    /// A lease together with `ignore_lease`.
    LeaseProvided,
    SortOption,
    TooManyOperations,
    DuplicateKey,
    TooLarge,
    /// A TTL greater than [`LEASE_TTL_MAX`].
    LeaseTtlTooLarge,
}

/// The maximum TTL in seconds (etcd's `MaxLeaseTTL`).
const LEASE_TTL_MAX: i64 = 9_000_000_000;

/// Checks only the upper limit. A TTL below the minimum, including 0 or a negative one, is raised to the minimum later.
pub fn lease_ttl(seconds: i64) -> Result<(), Invalid> {
    if seconds > LEASE_TTL_MAX {
        Err(Invalid::LeaseTtlTooLarge)
    } else {
        Ok(())
    }
}

pub fn range(request: &RangeRequest) -> Result<(), Invalid> {
    if request.key.is_empty() {
        return Err(Invalid::EmptyKey);
    }
    let order = SortOrder::try_from(request.sort_order);
    let target = SortTarget::try_from(request.sort_target);
    if order.is_err() || target.is_err() {
        return Err(Invalid::SortOption);
    }
    Ok(())
}

/// The options that `RangeStream` doesn't support (etcd's `checkRangeStreamRequest`).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum NotStreamed {
    SortOrder,
    RevisionFilter,
}

pub fn streamed(request: &RangeRequest) -> Result<(), NotStreamed> {
    let ascends_by_key = request.sort_order == i32::from(SortOrder::Ascend)
        && request.sort_target == i32::from(SortTarget::Key);
    if request.sort_order != i32::from(SortOrder::None) && !ascends_by_key {
        return Err(NotStreamed::SortOrder);
    }
    let filters = [
        request.min_mod_revision,
        request.max_mod_revision,
        request.min_create_revision,
        request.max_create_revision,
    ];
    if filters != [0; 4] {
        return Err(NotStreamed::RevisionFilter);
    }
    Ok(())
}

pub fn put(request: &PutRequest) -> Result<(), Invalid> {
    if request.key.is_empty() {
        return Err(Invalid::EmptyKey);
    }
    if request.ignore_value && !request.value.is_empty() {
        return Err(Invalid::ValueProvided);
    }
    if request.ignore_lease && request.lease != 0 {
        return Err(Invalid::LeaseProvided);
    }
    Ok(())
}

pub fn delete_range(request: &DeleteRangeRequest) -> Result<(), Invalid> {
    if request.key.is_empty() {
        Err(Invalid::EmptyKey)
    } else {
        Ok(())
    }
}

/// `operations_max` also limits nested transactions. Each transaction subtracts the length of its longest list
/// (compare, success or failure), and each one nested in it gets the remainder.
pub fn txn(request: &TxnRequest, operations_max: usize) -> Result<(), Invalid> {
    tree(request, operations_max)?;
    txn_duplicates::check(&request.success)
        .and_then(|()| txn_duplicates::check(&request.failure))
        .map_err(|_| Invalid::DuplicateKey)
}

fn tree(request: &TxnRequest, budget: usize) -> Result<(), Invalid> {
    let longest = request
        .compare
        .len()
        .max(request.success.len())
        .max(request.failure.len());
    let left = budget
        .checked_sub(longest)
        .ok_or(Invalid::TooManyOperations)?;
    if request.compare.iter().any(|compare| compare.key.is_empty()) {
        return Err(Invalid::EmptyKey);
    }
    let mut operations = request.success.iter().chain(&request.failure);
    operations.try_for_each(|operation| self::operation(operation, left))
}

fn operation(operation: &RequestOp, budget: usize) -> Result<(), Invalid> {
    match &operation.request {
        Some(Request::RequestRange(request)) => range(request),
        Some(Request::RequestPut(request)) => put(request),
        Some(Request::RequestDeleteRange(request)) => delete_range(request),
        Some(Request::RequestTxn(request)) => tree(request, budget),
        None => Err(Invalid::NoOperation),
    }
}

/// Rejects a request whose log entry would exceed the limit in etcd. etcd's entry adds a field tag, a length, and a
/// header with a request ID.
pub fn entry_size(message_bytes: usize, max_request_bytes: usize) -> Result<(), Invalid> {
    /// The size of etcd's entry header: tag (2), length (1), the ID's tag (1), and the ID as a varint (10, because IDs
    /// use all 64 bits).
    const HEADER_BYTES: usize = 14;
    let field_bytes = 1 + prost::length_delimiter_len(message_bytes);
    if message_bytes + field_bytes + HEADER_BYTES > max_request_bytes {
        return Err(Invalid::TooLarge);
    }
    Ok(())
}
