//! Connects the shared undo code to a cluster over the network. Every call survives a change of leader.

use super::difference::Differences;
use super::limits;
use super::older::Older;
use crate::session::retry::retry;
use bytes::Bytes;
use futures_util::future::BoxFuture;
use futures_util::stream::{self, BoxStream};
use quorate_base::types::LeaseId;
use quorate_client::{Client, ClientError};
use quorate_proto::etcdserverpb::{LeaseTimeToLiveRequest, TxnRequest, TxnResponse};
use quorate_proto::quorate::{
    ChangesRequest, ChangesResponse, DeletionsRequest, DeletionsResponse, DiffRequest, Difference,
    LimitsResponse, PastRequest, PastResponse,
};
use quorate_undo::Cluster;
use tonic::Status;

/// The cluster, the target's state if that comes from elsewhere, and the user's name if it is known.
pub(crate) struct Remote<'c>(
    pub(super) &'c Client,
    pub(super) Option<&'c Older>,
    pub(super) &'c str,
);

impl<'c> Remote<'c> {
    /// For looking at the cluster's own history.
    pub(crate) fn of(client: &'c Client) -> Self {
        Self::as_user(client, "")
    }

    pub(crate) fn as_user(client: &'c Client, user: &'c str) -> Self {
        Self(client, None, user)
    }
}

impl Cluster for Remote<'_> {
    fn differences(&self, request: DiffRequest) -> BoxStream<'_, Result<Difference, ClientError>> {
        let differences = Differences::new(self.0, self.1, request).for_undo();
        Box::pin(stream::try_unfold(differences, |mut rest| async move {
            let next = rest.next().await?;
            Ok(next.map(|next| (next, rest)))
        }))
    }

    fn txn(&self, request: TxnRequest) -> BoxFuture<'_, Result<TxnResponse, ClientError>> {
        let client = self.0;
        Box::pin(retry(move || client.txn(request.clone())))
    }

    fn deletions(
        &self,
        request: DeletionsRequest,
    ) -> BoxFuture<'_, Result<DeletionsResponse, ClientError>> {
        if self.1.is_some() {
            // The state to go back to comes from an archive or a snapshot. The cluster has no history from before that
            // state, so there is nothing to search.
            return Box::pin(async { Err(Status::unimplemented("no history").into()) });
        }
        let client = self.0;
        Box::pin(retry(move || client.deletions(request.clone())))
    }

    fn limits(&self) -> BoxFuture<'_, Result<Option<LimitsResponse>, ClientError>> {
        Box::pin(async { limits::of(self.0, self.2).await.map(Some) })
    }

    fn lease_keys(&self, id: LeaseId) -> BoxFuture<'_, Result<Vec<Bytes>, ClientError>> {
        let (client, request) = (self.0, LeaseTimeToLiveRequest { id, keys: true });
        Box::pin(async move { Ok(retry(|| client.lease_time_to_live(request)).await?.keys) })
    }

    fn changes(
        &self,
        request: ChangesRequest,
    ) -> BoxFuture<'_, Result<ChangesResponse, ClientError>> {
        let client = self.0;
        Box::pin(retry(move || client.changes(request.clone())))
    }

    fn past(&self, request: PastRequest) -> BoxFuture<'_, Result<PastResponse, ClientError>> {
        let client = self.0;
        Box::pin(retry(move || client.past(request.clone())))
    }
}
