//! Streams that a task fills: the keys under a prefix, and their changes.

use super::error::ClientError;
use super::fields::{copy, revision_of, span};
use super::retry::Client;
use super::watch::Watch;
use bytes::Bytes;
use futures_util::Stream;
use prost::Message;
use quorate_base::types::Revision;
use quorate_proto::etcdserverpb::{RangeRequest, ResponseHeader, WatchCreateRequest};
use quorate_proto::mvccpb::KeyValue;
use quorate_proto::mvccpb::event::EventType;
use std::future::poll_fn;
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use tokio::sync::mpsc;
use tokio::task::JoinHandle;
use tonic::Status;

/// The first page is small, because its values may be large.
const FIRST_PAGE_KEYS: usize = 64;
/// Later pages aim for this size. Small pages would be slow, because etcd counts all remaining keys for each page.
const PAGE_BYTES: usize = 4 << 20;
const PAGE_GROWTH_MAX: usize = 8;

/// A stream of results, which ends after an error. It reads at most two responses ahead, and stops when it is dropped.
#[must_use]
pub struct Feed<T> {
    ready: std::vec::IntoIter<T>,
    batches: mpsc::Receiver<Vec<T>>,
    task: Option<JoinHandle<Result<(), ClientError>>>,
}

impl<T> Feed<T> {
    pub(super) fn new<F>(fill: impl FnOnce(mpsc::Sender<Vec<T>>) -> F) -> Self
    where
        F: Future<Output = Result<(), ClientError>> + Send + 'static,
    {
        let (sender, batches) = mpsc::channel(1);
        Self {
            ready: Vec::new().into_iter(),
            batches,
            task: Some(tokio::spawn(fill(sender))),
        }
    }

    /// Cancel safe.
    pub async fn next(&mut self) -> Option<Result<T, ClientError>> {
        poll_fn(|context| Pin::new(&mut *self).poll_next(context)).await
    }

    /// Reads to the end.
    pub async fn to_vec(mut self) -> Result<Vec<T>, ClientError> {
        let mut all = Vec::new();
        while let Some(next) = self.next().await {
            all.push(next?);
        }
        Ok(all)
    }
}

impl<T> Unpin for Feed<T> {}

impl<T> Stream for Feed<T> {
    type Item = Result<T, ClientError>;

    fn poll_next(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        loop {
            if let Some(next) = self.ready.next() {
                return Poll::Ready(Some(Ok(next)));
            }
            match ready!(self.batches.poll_recv(context)) {
                Some(batch) => self.ready = batch.into_iter(),
                None => break,
            }
        }
        let Some(task) = &mut self.task else {
            return Poll::Ready(None);
        };
        // If the runtime has dropped the task, report an error, so that the caller doesn't take a partial list for
        // complete.
        let ended = ready!(Pin::new(task).poll(context));
        let ended = ended.unwrap_or_else(|lost| Err(Status::cancelled(lost.to_string()).into()));
        self.task = None;
        Poll::Ready(ended.err().map(Err))
    }
}

impl<T> Drop for Feed<T> {
    fn drop(&mut self) {
        if let Some(task) = &self.task {
            task.abort();
        }
    }
}

/// What has happened to a key. The pair's `mod_revision` is the revision of the change.
#[derive(Clone, Debug, PartialEq)]
pub enum Change {
    Put(KeyValue),
    /// The pair has no value.
    Delete(KeyValue),
}

impl Change {
    pub fn into_pair(self) -> KeyValue {
        let (Self::Put(pair) | Self::Delete(pair)) = self;
        pair
    }
}

impl Client {
    /// The pairs under a prefix, in the order of their keys, and all at one revision. It fails if that revision is
    /// [compacted](ClientError::is_compacted) before the last page is read.
    pub fn list(&self, prefix: impl AsRef<[u8]>) -> Feed<KeyValue> {
        let mut pages = Pages::new(self, span(prefix));
        Feed::new(async move |out| {
            while let Some(page) = pages.next().await? {
                out.send(page).await.ok();
            }
            Ok(())
        })
    }

    /// Every change of a key from now on. It waits through elections and outages. It fails if a change that it hasn't delivered is
    /// [compacted](ClientError::is_compacted), or the cluster's history is replaced. A [`Mirror`](super::Mirror) handles both for you.
    pub async fn watch(&self, key: impl AsRef<[u8]>) -> Result<Feed<Change>, ClientError> {
        self.changes_from_now((copy(key), Bytes::new())).await
    }

    /// Like [`Self::watch`], for all keys with a prefix.
    pub async fn watch_prefix(
        &self,
        prefix: impl AsRef<[u8]>,
    ) -> Result<Feed<Change>, ClientError> {
        self.changes_from_now(span(prefix)).await
    }

    /// Like [`Self::watch_prefix`], but begins with the first change after `revision`. If the cluster hasn't
    /// reached that revision, its [history was replaced](ClientError::is_history_replaced).
    pub fn watch_prefix_after(&self, prefix: impl AsRef<[u8]>, revision: Revision) -> Feed<Change> {
        self.changes_after(span(prefix), revision)
    }

    /// Gets the current revision from a linearizable read, because the watch may go to a member that lags.
    async fn changes_from_now(&self, span: (Bytes, Bytes)) -> Result<Feed<Change>, ClientError> {
        let now = self.read_key(span.0.clone()).await?;
        Ok(self.changes_after_read(span, &now.header.unwrap_or_default()))
    }

    pub(super) fn changes_after(&self, span: (Bytes, Bytes), revision: Revision) -> Feed<Change> {
        let header = ResponseHeader {
            revision,
            ..ResponseHeader::default()
        };
        self.changes_after_read(span, &header)
    }

    /// Waits for a change after the read that returned `read`, or for the loss of that history.
    pub(super) async fn await_change(
        &self,
        span: (Bytes, Bytes),
        read: &ResponseHeader,
    ) -> Result<(), ClientError> {
        let mut changes = Box::new(Changes::new(self, span, read));
        loop {
            match changes.next().await {
                Ok((batch, _)) if batch.is_empty() => {}
                Err(error) if !error.is_compacted() => return Err(error),
                _ => return Ok(()),
            }
        }
    }

    fn changes_after_read(&self, span: (Bytes, Bytes), read: &ResponseHeader) -> Feed<Change> {
        let mut changes = Changes::new(self, span, read);
        Feed::new(async move |out| {
            loop {
                let (batch, _) = changes.next().await?;
                if !batch.is_empty() {
                    out.send(batch).await.ok();
                }
            }
        })
    }
}

/// Reads a range at one revision.
pub(super) struct Pages {
    client: Client,
    /// `None` after the last page.
    request: Option<RangeRequest>,
    /// The first page's header. Its revision is 0 until then.
    pub(super) header: ResponseHeader,
}

impl Pages {
    pub(super) fn new(client: &Client, (key, range_end): (Bytes, Bytes)) -> Self {
        let request = RangeRequest {
            key,
            range_end,
            limit: limit(FIRST_PAGE_KEYS),
            ..RangeRequest::default()
        };
        Self {
            client: client.clone(),
            request: Some(request),
            header: ResponseHeader::default(),
        }
    }

    pub(super) async fn next(&mut self) -> Result<Option<Vec<KeyValue>>, ClientError> {
        let Some(request) = self.request.take() else {
            return Ok(None);
        };
        let page = self.client.read(request.clone()).await?;
        if self.header.revision == 0 {
            self.header = page.header.unwrap_or_default();
        }
        if let Some(last) = page.kvs.last().filter(|_| page.more) {
            let fitting = page.kvs.len().saturating_mul(PAGE_BYTES) / page.encoded_len();
            self.request = Some(RangeRequest {
                key: [&last.key[..], &[0]].concat().into(),
                limit: limit(fitting.clamp(1, page.kvs.len() * PAGE_GROWTH_MAX)),
                revision: self.header.revision,
                ..request
            });
        }
        Ok(Some(page.kvs))
    }
}

fn limit(keys: usize) -> i64 {
    i64::try_from(keys).unwrap_or(i64::MAX)
}

/// A watch that outlasts any outage, and for which a compaction is an error.
pub(super) struct Changes(Watch<'static>);

impl Changes {
    pub(super) fn new(
        client: &Client,
        (key, range_end): (Bytes, Bytes),
        read: &ResponseHeader,
    ) -> Self {
        let request = WatchCreateRequest {
            key,
            range_end,
            ..WatchCreateRequest::default()
        };
        let watch = Watch::new(client, request).after(read);
        Self(watch.waiting_for_leader().reporting_all_progress())
    }

    /// The changes of whole revisions, and the revision that the watch has reached. There are no changes if a member has
    /// only reported progress.
    pub(super) async fn next(&mut self) -> Result<(Vec<Change>, Revision), ClientError> {
        let response = self.0.next().await;
        let response = response.ok_or_else(|| Status::cancelled("the watch has ended"))??;
        if response.canceled {
            return Err(ClientError::of_canceled_watch(&response));
        }
        let last = response.events.last().and_then(|it| it.kv.as_ref());
        let reached = last.map_or(revision_of(response.header), |it| it.mod_revision);
        let changes = response.events.into_iter().filter_map(|event| {
            Some(match event.r#type() {
                EventType::Put => Change::Put(event.kv?),
                EventType::Delete => Change::Delete(event.kv?),
            })
        });
        Ok((changes.collect(), reached))
    }
}
