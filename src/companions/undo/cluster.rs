//! The calls that an undo makes. The command line sends them over the network. For the web page, the member that serves
//! the page handles them itself.

use bytes::Bytes;
use futures_util::future::BoxFuture;
use futures_util::stream::BoxStream;
use quorate_base::types::LeaseId;
use quorate_client::ClientError;
use quorate_proto::etcdserverpb::{TxnRequest, TxnResponse};
use quorate_proto::quorate::{
    ChangesRequest, ChangesResponse, DeletionsRequest, DeletionsResponse, DiffRequest, Difference,
    LimitsResponse, PastRequest, PastResponse,
};
use tonic::Status;

pub trait Cluster: Sync {
    /// All differences that `request` asks for, in key order, with `lease_ended` filled in.
    fn differences(&self, request: DiffRequest) -> BoxStream<'_, Result<Difference, ClientError>>;

    /// Runs a transaction. It is safe to send it again if its outcome is unknown.
    fn txn(&self, request: TxnRequest) -> BoxFuture<'_, Result<TxnResponse, ClientError>>;

    /// Searches the history for mass deletions.
    fn deletions(
        &self,
        request: DeletionsRequest,
    ) -> BoxFuture<'_, Result<DeletionsResponse, ClientError>>;

    /// What limits the user's writes. Without an answer, the undo begins unchecked.
    fn limits(&self) -> BoxFuture<'_, Result<Option<LimitsResponse>, ClientError>> {
        Box::pin(async { Ok(None) })
    }

    /// The keys of a lease. It is called only if [`Self::limits`] restricts the user.
    fn lease_keys(&self, _: LeaseId) -> BoxFuture<'_, Result<Vec<Bytes>, ClientError>> {
        Box::pin(async { Ok(Vec::new()) })
    }

    /// One page of a range's history. If the cluster doesn't implement this call, no deleted key gets its lease back.
    fn changes(&self, _: ChangesRequest) -> BoxFuture<'_, Result<ChangesResponse, ClientError>> {
        Box::pin(async { Err(Status::unimplemented("no history").into()) })
    }

    /// A range at an earlier revision. It is called only after [`Self::changes`] has succeeded.
    fn past(&self, _: PastRequest) -> BoxFuture<'_, Result<PastResponse, ClientError>> {
        Box::pin(async { Err(Status::unimplemented("no history").into()) })
    }
}

pub fn key_of(difference: &Difference) -> &Bytes {
    static NONE: Bytes = Bytes::new();
    let pair = difference.then.as_ref().or(difference.now.as_ref());
    pair.map_or(&NONE, |pair| &pair.key)
}
