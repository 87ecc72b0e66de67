//! Compares two revisions in the client, for etcd and for an [`Older`] state. Holds one page of each in memory.

use super::older::Older;
use super::{is_unimplemented, watched};
use crate::session::retry::retry;
use bytes::{BufMut, Bytes, BytesMut};
use quorate_base::types::Revision;
use quorate_client::{Client, ClientError, Reason};
use quorate_proto::etcdserverpb::RangeRequest;
use quorate_proto::mvccpb::KeyValue;
use quorate_proto::quorate::{DiffRequest, Difference, PastRequest};
use std::cmp::Ordering;
use std::{io, vec};
use tonic::Status;

/// The number of keys in the first page. Every page is expensive, because the member counts all remaining keys in the
/// range. So later pages are larger, and are sized to hold about [`PAGE_BYTES`].
const PAGE_KEYS: i64 = 500;
const PAGE_KEYS_MAX: i64 = 20_000;
const PAGE_BYTES: i64 = 4 << 20;

fn is_compacted(error: &ClientError) -> bool {
    error.reason() == Reason::Compacted
}

/// Pages through a range at one revision, in key order.
pub(crate) struct Pages<'c> {
    client: &'c Client,
    /// The request for the next page, or `None` after the last one.
    request: Option<RangeRequest>,
    pairs: vec::IntoIter<KeyValue>,
    retries: bool,
}

impl<'c> Pages<'c> {
    pub(crate) fn new(
        client: &'c Client,
        diff: &DiffRequest,
        revision: Revision,
        retries: bool,
    ) -> Self {
        let request = RangeRequest {
            key: diff.key.clone(),
            range_end: diff.range_end.clone(),
            revision,
            limit: PAGE_KEYS,
            ..RangeRequest::default()
        };
        Self {
            client,
            request: Some(request),
            pairs: Vec::new().into_iter(),
            retries,
        }
    }

    /// Returns the first pairs, and whether there are more. If the revision is compacted, this tries the `Past` call,
    /// because the cluster may still retain it for undo.
    async fn page(&self, request: &RangeRequest) -> Result<(Vec<KeyValue>, bool), ClientError> {
        let refused = match self.client.range(request.clone()).await {
            Ok(answer) => return Ok((answer.kvs, answer.more)),
            Err(error) if is_compacted(&error) => error,
            Err(error) => return Err(error),
        };
        let past = PastRequest {
            key: request.key.clone(),
            range_end: request.range_end.clone(),
            revision: request.revision,
            limit: u32::try_from(request.limit).unwrap_or(0),
        };
        match self.client.past(past).await {
            Ok(answer) => Ok((answer.pairs, answer.more)),
            Err(error) if is_unimplemented(&error) => {
                let Some(oldest) = watched::oldest_revision(self.client, request).await else {
                    return Err(refused);
                };
                let text = format!("{refused}; the oldest available revision is {oldest}");
                Err(Status::out_of_range(text).into())
            }
            Err(error) => Err(error),
        }
    }

    /// Lets the next page begin at `key`, unless it begins later anyway.
    fn skip_to(&mut self, key: &Bytes) {
        if let Some(request) = self.request.as_mut().filter(|it| it.key < *key) {
            request.key = key.clone();
        }
    }

    pub(crate) async fn next(&mut self) -> Result<Option<KeyValue>, ClientError> {
        loop {
            if let Some(pair) = self.pairs.next() {
                return Ok(Some(pair));
            }
            let Some(request) = self.request.take() else {
                return Ok(None);
            };
            let ask = || self.page(&request);
            let (pairs, more) = match self.retries {
                true => retry(ask).await?,
                false => ask().await?,
            };
            if more && let Some(last) = pairs.last() {
                let mut key = BytesMut::from(&last.key[..]);
                key.put_u8(0);
                let key = key.freeze();
                let limit = next_limit(request.limit, &pairs);
                self.request = Some(RangeRequest {
                    key,
                    limit,
                    ..request
                });
            }
            self.pairs = pairs.into_iter();
        }
    }
}

fn next_limit(limit: i64, page: &[KeyValue]) -> i64 {
    let bytes = page.iter().map(|pair| pair.key.len() + pair.value.len());
    let bytes = i64::try_from(bytes.sum::<usize>()).unwrap_or(i64::MAX);
    // Limit the growth, because later values can be larger than those seen so far.
    let most = PAGE_KEYS_MAX.min(limit * 4);
    limit
        .saturating_mul(PAGE_BYTES)
        .div_euclid(bytes.max(1))
        .clamp(PAGE_KEYS, most)
}

/// The older side of a comparison.
enum Then<'c> {
    Cluster(Pages<'c>),
    File(Box<dyn Iterator<Item = io::Result<KeyValue>> + Send + 'c>),
}

impl Then<'_> {
    async fn next(&mut self) -> Result<Option<KeyValue>, ClientError> {
        let unreadable = |error| Status::internal(format!("cannot read a temporary file: {error}"));
        match self {
            Self::Cluster(pages) => pages.next().await,
            Self::File(pairs) => Ok(pairs.next().transpose().map_err(unreadable)?),
        }
    }
}

pub(crate) struct Compared<'c> {
    then: Then<'c>,
    now: Pages<'c>,
    /// For each of the two revisions, the next key-value pair that has not been compared yet.
    waiting: (Option<KeyValue>, Option<KeyValue>),
    has_begun: bool,
    skips_new_keys: bool,
}

impl<'c> Compared<'c> {
    /// If `older` is given, it is compared instead of the revision `request.from`.
    pub(super) fn new(
        client: &'c Client,
        older: Option<&'c Older>,
        request: &DiffRequest,
        retries: bool,
    ) -> Self {
        Self {
            then: match older {
                Some(older) => Then::File(Box::new(older.pairs.iter())),
                None => Then::Cluster(Pages::new(client, request, request.from, retries)),
            },
            now: Pages::new(client, request, request.to, retries),
            waiting: (None, None),
            has_begun: false,
            skips_new_keys: false,
        }
    }

    /// Compares `pairs`, which are in key order, with the revision `request.to`. With `skips_new_keys`, other keys don't
    /// count, and long runs of them aren't read.
    pub(crate) fn with_pairs(
        client: &'c Client,
        pairs: impl Iterator<Item = io::Result<KeyValue>> + Send + 'c,
        request: &DiffRequest,
        skips_new_keys: bool,
    ) -> Self {
        Self {
            then: Then::File(Box::new(pairs)),
            skips_new_keys,
            ..Self::new(client, None, request, true)
        }
    }

    /// The next key that has different values or leases at the two revisions, or exists at only one.
    pub(crate) async fn next(&mut self) -> Result<Option<Difference>, ClientError> {
        while let Some(found) = self.next_key().await? {
            let lease = |pair: &Option<KeyValue>| pair.as_ref().map(|pair| pair.lease);
            if !found.same_value || lease(&found.then) != lease(&found.now) {
                return Ok(Some(found));
            }
        }
        Ok(None)
    }

    /// The next key that exists at either revision, even if it is the same at both.
    pub(super) async fn next_key(&mut self) -> Result<Option<Difference>, ClientError> {
        if !self.has_begun {
            self.has_begun = true;
            self.waiting = (self.then.next().await?, self.now.next().await?);
        }
        if self.skips_new_keys {
            let Some(then) = &self.waiting.0 else {
                return Ok(None);
            };
            self.now.skip_to(&then.key);
            while self.waiting.1.as_ref().is_some_and(|it| it.key < then.key) {
                self.waiting.1 = self.now.next().await?;
            }
        }
        let order = match &self.waiting {
            (None, None) => return Ok(None),
            (Some(_), None) => Ordering::Less,
            (None, Some(_)) => Ordering::Greater,
            (Some(then), Some(now)) => then.key.cmp(&now.key),
        };
        let mut found = Difference::default();
        if order.is_le() {
            let next = self.then.next().await?;
            found.then = std::mem::replace(&mut self.waiting.0, next);
        }
        if order.is_ge() {
            let next = self.now.next().await?;
            found.now = std::mem::replace(&mut self.waiting.1, next);
        }
        let value = |pair: &Option<KeyValue>| pair.as_ref().map(|pair| pair.value.clone());
        found.same_value = value(&found.then) == value(&found.now);
        Ok(Some(found))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pages_of_small_pairs_grow() {
        let page = |bytes: usize| {
            let pair = KeyValue {
                value: vec![0; bytes].into(),
                ..KeyValue::default()
            };
            vec![pair; 500]
        };
        assert_eq!(next_limit(PAGE_KEYS, &page(100)), 2000);
        assert_eq!(next_limit(PAGE_KEYS_MAX, &page(1)), PAGE_KEYS_MAX);
        assert_eq!(next_limit(PAGE_KEYS, &page(1 << 20)), PAGE_KEYS);
    }
}
