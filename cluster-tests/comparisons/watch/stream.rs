//! The client's end of a watch stream to one store.

use super::received::Received;
use anyhow::{Result, bail};
use lab_runs::member_client::{Answer, MemberClient};
use parking_lot::{Mutex, MutexGuard};
use quorate_proto::etcdserverpb::watch_request::RequestUnion;
use quorate_proto::etcdserverpb::{WatchRequest, WatchResponse};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{Notify, mpsc};
use tokio::task::JoinHandle;
use tokio::time::timeout;
use tokio_stream::wrappers::ReceiverStream;
use tonic::metadata::MetadataValue;
use tonic::{Request, Streaming};

/// The capacity of the request queue. No test sends this many requests at once.
const REQUESTS_QUEUED: usize = 64;

/// Opens a stream, which can require a leader. Returns the request sender and a future for the responses. The future
/// may not resolve until a request has been sent.
pub(crate) fn open(
    mut client: MemberClient,
    needs_leader: bool,
) -> (
    mpsc::Sender<WatchRequest>,
    impl Future<Output = Answer<Streaming<WatchResponse>>> + Send,
) {
    let (requests, waiting) = mpsc::channel(REQUESTS_QUEUED);
    let mut request = Request::new(ReceiverStream::new(waiting));
    if needs_leader {
        let value = MetadataValue::from_static("true");
        request.metadata_mut().insert("hasleader", value);
    }
    let answers = async move { Ok(client.watch.watch(request).await?.into_inner()) };
    (requests, answers)
}

/// A stream whose responses a background task collects.
#[derive(Debug)]
pub struct Stream {
    requests: mpsc::Sender<WatchRequest>,
    shared: Arc<Shared>,
    listener: JoinHandle<()>,
}

#[derive(Debug, Default)]
struct Shared {
    received: Mutex<Received>,
    news: Notify,
}

impl Stream {
    pub(crate) fn open(client: MemberClient) -> Self {
        let (requests, answers) = open(client, false);
        let shared = Arc::new(Shared::default());
        let listener = tokio::spawn({
            let shared = Arc::clone(&shared);
            async move {
                let ended = async {
                    let mut answers = answers.await?;
                    while let Some(message) = answers.message().await? {
                        shared.received.lock().receive(message);
                        shared.news.notify_one();
                    }
                    Ok::<_, tonic::Status>(())
                };
                let how = match ended.await {
                    Ok(()) => "without a word".to_owned(),
                    Err(status) => format!("{}: {}", status.code(), status.message()),
                };
                shared.received.lock().ended = Some(how);
                shared.news.notify_one();
            }
        });
        Self {
            requests,
            shared,
            listener,
        }
    }

    pub(crate) async fn send(&self, request: RequestUnion) -> Result<()> {
        let request = WatchRequest {
            request_union: Some(request),
        };
        if self.requests.send(request).await.is_err() {
            bail!("the watch stream has ended {:?}", self.received().ended);
        }
        Ok(())
    }

    /// The responses received so far.
    pub(crate) fn received(&self) -> MutexGuard<'_, Received> {
        self.shared.received.lock()
    }

    /// Waits until `enough` holds. Returns false if `limit` passes or the stream ends first.
    pub(crate) async fn listen(&self, limit: Duration, enough: impl Fn(&Received) -> bool) -> bool {
        let listening = async {
            loop {
                {
                    let received = self.received();
                    if enough(&received) || received.ended.is_some() {
                        return enough(&received);
                    }
                }
                self.shared.news.notified().await;
            }
        };
        timeout(limit, listening).await.unwrap_or(false)
    }
}

impl Drop for Stream {
    fn drop(&mut self) {
        self.listener.abort();
    }
}
