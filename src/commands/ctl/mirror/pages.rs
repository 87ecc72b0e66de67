//! Reads a range in key order, one page at a time.

use quorate_client::{Client, ClientError};
use quorate_proto::etcdserverpb::RangeRequest;
use quorate_proto::mvccpb::KeyValue;
use std::collections::VecDeque;

const PAGE_KEYS: i64 = 1000;

pub(super) struct Pages<'c> {
    client: &'c Client,
    /// The request for the next page, or `None` after the last one.
    request: Option<RangeRequest>,
    pairs: VecDeque<KeyValue>,
}

impl<'c> Pages<'c> {
    pub(super) fn new(client: &'c Client, request: RangeRequest) -> Self {
        Self {
            client,
            request: Some(RangeRequest {
                limit: PAGE_KEYS,
                ..request
            }),
            pairs: VecDeque::new(),
        }
    }

    pub(super) async fn peek(&mut self) -> Result<Option<&KeyValue>, ClientError> {
        if self.pairs.is_empty()
            && let Some(request) = self.request.take()
        {
            let page = self.client.range(request.clone()).await?;
            self.request = page
                .kvs
                .last()
                .filter(|_| page.more)
                .map(|last| RangeRequest {
                    key: [&last.key[..], b"\0"].concat().into(),
                    ..request
                });
            self.pairs = page.kvs.into();
        }
        Ok(self.pairs.front())
    }

    pub(super) async fn next(&mut self) -> Result<Option<KeyValue>, ClientError> {
        self.peek().await?;
        Ok(self.pairs.pop_front())
    }
}
