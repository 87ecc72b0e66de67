//! What only Quorate answers: an etcd does not know these calls.

use super::retry::{Client, ClientError, Repeat};
use crate::proto::quorate::insight_client::InsightClient;
use crate::proto::quorate::{
    ChangesRequest, ChangesResponse, DeletionsRequest, DeletionsResponse, DiffRequest,
    DiffResponse, PastRequest, PastResponse, TimesRequest, TimesResponse,
};
use tonic::transport::Channel;

impl Client {
    /// When revisions were the newest, as one member noted it.
    pub async fn times(&self) -> Result<TimesResponse, ClientError> {
        self.call(
            Repeat::WhileUnavailable,
            TimesRequest {},
            |channel, request| async move { insight(channel).times(request).await },
        )
        .await
    }

    /// Changes of a range, newest first.
    pub async fn changes(&self, request: ChangesRequest) -> Result<ChangesResponse, ClientError> {
        self.call(
            Repeat::WhileUnavailable,
            request,
            |channel, request| async move { insight(channel).changes(request).await },
        )
        .await
    }

    /// Mass deletions in a range, newest first.
    pub async fn deletions(
        &self,
        request: DeletionsRequest,
    ) -> Result<DeletionsResponse, ClientError> {
        self.call(
            Repeat::WhileUnavailable,
            request,
            |channel, request| async move { insight(channel).deletions(request).await },
        )
        .await
    }

    /// One page of the keys in a range that differ between two revisions.
    pub async fn diff(&self, request: DiffRequest) -> Result<DiffResponse, ClientError> {
        self.call(
            Repeat::WhileUnavailable,
            request,
            |channel, request| async move { insight(channel).diff(request).await },
        )
        .await
    }

    /// Pairs of a range as they were, also at a revision that is compacted, if the cluster keeps it.
    pub async fn past(&self, request: PastRequest) -> Result<PastResponse, ClientError> {
        self.call(
            Repeat::WhileUnavailable,
            request,
            |channel, request| async move { insight(channel).past(request).await },
        )
        .await
    }
}

fn insight(channel: Channel) -> InsightClient<Channel> {
    InsightClient::new(channel).max_decoding_message_size(usize::MAX)
}
