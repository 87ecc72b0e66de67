//! The client and its rules of repetition.

use super::connection::{Connection, ENDPOINT};
use super::credentials::{Credentials, Identity};
use crate::env::Network;
use crate::types::{DISK_FULL, HAS_ALTERNATIVES, NOT_SERVING};
use std::future::Future;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;
use tokio::time::Instant;
use tonic::metadata::MetadataValue;
use tonic::transport::Channel;
use tonic::{Code, Request, Response, Status};

/// Between two rounds over all endpoints; etcd's clients wait as long.
const BACKOFF: Duration = Duration::from_millis(25);
/// etcd's clients give a read up after as many tries.
pub(super) const READ_TRIES_MAX: usize = 100;

/// etcd's refusals that come before anything is done, and that are about one member only.
const REFUSED_BY_MEMBER: [&str; 3] = [
    NO_LEADER,
    "etcdserver: too many requests",
    "etcdserver: rpc not supported for learner",
];
pub(super) const NO_LEADER: &str = "etcdserver: no leader";

#[derive(Debug, thiserror::Error)]
pub enum ClientError {
    /// The server's answer, or the transport's.
    #[error("{}", .0.message())]
    Status(#[source] Box<Status>),
    /// In Go's words, which people search for.
    #[error("context deadline exceeded")]
    TimedOut,
    /// The member ended a watch, and why.
    #[error("{0}")]
    Canceled(String),
}

impl ClientError {
    /// Which endpoint answered so, if it was an answer.
    pub fn endpoint(&self) -> Option<&str> {
        match self {
            Self::Status(status) => status.metadata().get(ENDPOINT)?.to_str().ok(),
            Self::TimedOut | Self::Canceled(_) => None,
        }
    }

    /// Whether another member, or the same one later, may know better.
    pub fn is_passing(&self) -> bool {
        match self {
            Self::Status(status) => !is_servers_word(status) || is_passing(status),
            Self::TimedOut => true,
            Self::Canceled(_) => false,
        }
    }
}

impl From<Status> for ClientError {
    fn from(status: Status) -> Self {
        Self::Status(Box::new(status))
    }
}

/// Talks to a cluster through any of its members.
pub struct Client {
    connections: Vec<Connection>,
    /// Where the next call begins.
    next: AtomicUsize,
    /// If set, every unary call begins here instead.
    preferred: parking_lot::Mutex<Option<usize>>,
    dial_timeout: Duration,
    timeout: Duration,
    pub(super) credentials: Option<Credentials>,
}

/// What may be said twice is what etcd's own client says twice.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Repeat {
    /// A read, or what may as well happen twice: again if the member could not answer.
    WhileUnavailable,
    /// A write: again only if it was never sent, or to somebody who did not serve.
    UnlessSent,
}

impl Client {
    /// `endpoints` must not be empty. `timeout` is for a whole call with all its tries.
    pub fn new(
        network: &Arc<dyn Network>,
        endpoints: &[String],
        dial_timeout: Duration,
        timeout: Duration,
    ) -> Self {
        assert!(!endpoints.is_empty(), "a client needs an endpoint");
        let connections = endpoints
            .iter()
            .map(|endpoint| Connection::new(Arc::clone(network), endpoint, dial_timeout))
            .collect();
        Self {
            connections,
            next: AtomicUsize::new(0),
            preferred: parking_lot::Mutex::new(None),
            dial_timeout,
            timeout,
            credentials: None,
        }
    }

    /// Makes unary calls try the endpoint at `index` first, instead of each endpoint in turn.
    pub(crate) fn prefer(&self, index: usize) {
        *self.preferred.lock() = Some(index);
    }

    pub(super) fn endpoint_count(&self) -> usize {
        self.connections.len()
    }

    pub(super) fn dial_timeout(&self) -> Duration {
        self.dial_timeout
    }

    /// Of a call that begins now.
    pub(super) fn deadline(&self) -> Instant {
        Instant::now() + self.timeout
    }

    /// Between two tries of what is tried for ever.
    pub(super) async fn pause(&self) {
        tokio::time::sleep(BACKOFF).await;
    }

    pub(super) async fn call<Q, A, Answering>(
        &self,
        repeat: Repeat,
        question: Q,
        send: impl Fn(Channel, Request<Q>) -> Answering,
    ) -> Result<A, ClientError>
    where
        Q: Clone,
        Answering: Future<Output = Result<Response<A>, Status>>,
    {
        let deadline = self.deadline();
        let tries = self.tries_as_caller(repeat, &question, &send, deadline);
        tokio::time::timeout_at(deadline, tries)
            .await
            .unwrap_or(Err(ClientError::TimedOut))
    }

    /// A member to open a stream on: the next one that can be dialled, sought for as long as the
    /// caller waits.
    pub(super) async fn reach(&self) -> (&Connection, Channel) {
        let first = self.next.fetch_add(1, Ordering::Relaxed);
        for attempt in 0_usize.. {
            if attempt > 0 && attempt.is_multiple_of(self.connections.len()) {
                tokio::time::sleep(BACKOFF).await;
            }
            let connection =
                &self.connections[first.wrapping_add(attempt) % self.connections.len()];
            if let Ok(channel) = connection.channel().await {
                return (connection, channel);
            }
        }
        unreachable!("the attempts do not end")
    }

    /// Goes round the endpoints until one answers.
    pub(super) async fn tries<Q, A, Answering>(
        &self,
        repeat: Repeat,
        question: &Q,
        send: &impl Fn(Channel, Request<Q>) -> Answering,
        identity: &Identity,
        deadline: Instant,
    ) -> Result<A, ClientError>
    where
        Q: Clone,
        Answering: Future<Output = Result<Response<A>, Status>>,
    {
        let first = self.next.fetch_add(1, Ordering::Relaxed);
        let first = self.preferred.lock().unwrap_or(first);
        let mut sent = 0;
        for attempt in 0.. {
            if attempt > 0 && attempt % self.connections.len() == 0 {
                tokio::time::sleep(BACKOFF).await;
            }
            let connection =
                &self.connections[first.wrapping_add(attempt) % self.connections.len()];
            // Not dialled is not sent: whatever it is, the next endpoint may try.
            let Ok(channel) = connection.channel().await else {
                continue;
            };
            let mut request = identity.signed(question.clone());
            request.set_timeout(deadline.saturating_duration_since(Instant::now()));
            if attempt + 1 < self.endpoint_count() {
                request
                    .metadata_mut()
                    .insert(HAS_ALTERNATIVES, MetadataValue::from_static("true"));
            }
            match send(channel, request).await {
                Ok(response) => return Ok(response.into_inner()),
                Err(status) if was_never_sent(&status) => connection.forget(),
                Err(status) => {
                    sent += 1;
                    if !is_servers_word(&status) {
                        connection.forget();
                    }
                    // However the transport puts it.
                    if Instant::now() >= deadline {
                        return Err(ClientError::TimedOut);
                    }
                    let text = status.message();
                    let is_harmless = repeat == Repeat::WhileUnavailable
                        || text.starts_with(NOT_SERVING)
                        || text == DISK_FULL;
                    let may_repeat = (is_harmless
                        && status.code() == Code::Unavailable
                        && sent < READ_TRIES_MAX)
                        || (REFUSED_BY_MEMBER.contains(&text) && sent < self.endpoint_count());
                    if !may_repeat {
                        return Err(connection.refusal(status));
                    }
                }
            }
        }
        Err(ClientError::TimedOut)
    }
}

/// Whether a member said so, rather than the transport on its way.
pub(super) fn is_servers_word(status: &Status) -> bool {
    std::error::Error::source(status).is_none()
}

/// Whether a connection ended before it took the request, as one does whose certificate was refused a moment after all seemed
/// agreed.
fn was_never_sent(status: &Status) -> bool {
    let first = std::error::Error::source(status);
    let mut sources = std::iter::successors(first, |error| error.source());
    sources.any(|error| {
        error.is::<tonic::ConnectError>()
            || error.downcast_ref().is_some_and(hyper::Error::is_canceled)
    })
}

/// Whether a member means that it cannot just now.
pub(super) fn is_passing(status: &Status) -> bool {
    matches!(status.code(), Code::Unavailable | Code::Internal)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::env::network_memory::MemoryNetwork;
    use crate::proto::etcdserverpb::{PutRequest, PutResponse, RangeRequest, RangeResponse};
    use bytes::{BufMut, Bytes, BytesMut};
    use http_body::{Body, Frame};
    use hyper::body::Incoming;
    use hyper::server::conn::http2;
    use hyper::service::service_fn;
    use hyper_util::rt::{TokioExecutor, TokioIo};
    use prost::Message;
    use std::collections::VecDeque;
    use std::convert::Infallible;
    use std::pin::Pin;
    use std::sync::Mutex;
    use std::task::{Context, Poll};

    /// What a member says next: a code other than 0 refuses.
    type Script = Arc<Mutex<VecDeque<i32>>>;

    /// The frames of an answer.
    struct Frames(VecDeque<Frame<Bytes>>);

    impl Body for Frames {
        type Data = Bytes;
        type Error = Infallible;

        fn poll_frame(
            mut self: Pin<&mut Self>,
            _context: &mut Context<'_>,
        ) -> Poll<Option<Result<Frame<Bytes>, Infallible>>> {
            Poll::Ready(self.0.pop_front().map(Ok))
        }
    }

    fn answer(path: &str, code: i32) -> http::Response<Frames> {
        let response = http::Response::builder().header("content-type", "application/grpc");
        if code != 0 {
            let (code, message) = match code {
                STARTING => (UNAVAILABLE, NOT_SERVING),
                FULL => (UNAVAILABLE, DISK_FULL),
                LEADERLESS => (UNAVAILABLE, NO_LEADER),
                code => (code, "refused"),
            };
            let refusal = response
                .header("grpc-status", code)
                .header("grpc-message", message);
            return refusal.body(Frames(VecDeque::new())).unwrap();
        }
        let message = if path.ends_with("/Range") {
            RangeResponse {
                count: 7,
                ..RangeResponse::default()
            }
            .encode_to_vec()
        } else {
            PutResponse::default().encode_to_vec()
        };
        let mut framed = BytesMut::new();
        framed.put_u8(0);
        framed.put_u32(u32::try_from(message.len()).unwrap());
        framed.put_slice(&message);
        let mut trailers = http::HeaderMap::new();
        trailers.insert("grpc-status", "0".parse().unwrap());
        let frames = [Frame::data(framed.freeze()), Frame::trailers(trailers)];
        response.body(Frames(frames.into())).unwrap()
    }

    /// A member that follows its script, then never answers.
    async fn member(network: &MemoryNetwork, address: &str, script: &[i32]) -> Script {
        let script: Script = Arc::new(Mutex::new(script.iter().copied().collect()));
        let mut listener = network.listen(address).await.unwrap();
        let follow = Arc::clone(&script);
        tokio::spawn(async move {
            while let Ok(stream) = listener.accept().await {
                let script = Arc::clone(&follow);
                let service = service_fn(move |request: http::Request<Incoming>| {
                    let next = script.lock().unwrap().pop_front();
                    async move {
                        match next {
                            Some(code) => Ok::<_, Infallible>(answer(request.uri().path(), code)),
                            None => std::future::pending().await,
                        }
                    }
                });
                let builder = http2::Builder::new(TokioExecutor::new());
                tokio::spawn(builder.serve_connection(TokioIo::new(stream), service));
            }
        });
        script
    }

    fn client(network: &MemoryNetwork, endpoints: &[&str]) -> Client {
        client_for(network, endpoints, Duration::from_secs(60))
    }

    fn client_for(network: &MemoryNetwork, endpoints: &[&str], timeout: Duration) -> Client {
        let network: Arc<dyn Network> = Arc::new(network.clone());
        let endpoints: Vec<_> = endpoints
            .iter()
            .map(|endpoint| (*endpoint).to_owned())
            .collect();
        Client::new(&network, &endpoints, Duration::from_secs(60), timeout)
    }

    const UNAVAILABLE: i32 = 14;
    const INVALID: i32 = 3;
    /// No code of gRPC's: unavailable, because it has not begun to serve.
    const STARTING: i32 = 100;
    const FULL: i32 = 101;
    const LEADERLESS: i32 = 102;

    fn left(script: &Script) -> usize {
        script.lock().unwrap().len()
    }

    #[tokio::test]
    async fn a_read_goes_on_to_the_next_member() {
        let network = MemoryNetwork::default();
        let first = member(&network, "first:1", &[UNAVAILABLE]).await;
        let second = member(&network, "second:1", &[UNAVAILABLE, 0]).await;
        let client = client(&network, &["http://first:1", "nobody:1", "second:1"]);
        // First, second, then both once more: the first has nothing more to say.
        first.lock().unwrap().push_back(UNAVAILABLE);
        let response = client.range(RangeRequest::default()).await.unwrap();
        assert_eq!(response.count, 7);
        assert_eq!((left(&first), left(&second)), (0, 0));
    }

    #[tokio::test]
    async fn a_refused_read_is_not_repeated() {
        let network = MemoryNetwork::default();
        let only = member(&network, "only:1", &[INVALID, 0]).await;
        let error = client(&network, &["only:1"])
            .range(RangeRequest::default())
            .await
            .unwrap_err();
        assert_eq!(error.to_string(), "refused");
        assert_eq!(left(&only), 1);
    }

    #[tokio::test]
    async fn a_write_that_was_sent_is_never_sent_again() {
        let network = MemoryNetwork::default();
        let first = member(&network, "first:1", &[UNAVAILABLE, 0]).await;
        let second = member(&network, "second:1", &[0]).await;
        let client = client(&network, &["first:1", "second:1"]);
        let error = client.put(PutRequest::default()).await.unwrap_err();
        assert!(
            matches!(&error, ClientError::Status(status) if status.code() == Code::Unavailable)
        );
        assert_eq!((left(&first), left(&second)), (1, 1));
        // The next call begins at the next member.
        client.put(PutRequest::default()).await.unwrap();
        assert_eq!((left(&first), left(&second)), (1, 0));
    }

    #[tokio::test]
    async fn a_write_that_was_certainly_not_executed_goes_to_the_next_member() {
        for refusal in [STARTING, FULL, LEADERLESS] {
            let network = MemoryNetwork::default();
            let first = member(&network, "first:1", &[refusal]).await;
            let second = member(&network, "second:1", &[0]).await;
            let client = client(&network, &["first:1", "second:1"]);
            client.put(PutRequest::default()).await.unwrap();
            assert_eq!((left(&first), left(&second)), (0, 0));
        }
    }

    #[tokio::test]
    async fn a_write_that_was_not_sent_goes_to_the_next_member() {
        let network = MemoryNetwork::default();
        let second = member(&network, "second:1", &[0]).await;
        client(&network, &["nobody:1", "second:1"])
            .put(PutRequest::default())
            .await
            .unwrap();
        assert_eq!(left(&second), 0);
    }

    #[tokio::test]
    async fn silence_ends_at_the_deadline() {
        let network = MemoryNetwork::default();
        let silent = member(&network, "silent:1", &[]).await;
        let patience = Duration::from_millis(200);
        let start = Instant::now();
        let client = client_for(&network, &["silent:1"], patience);
        let error = client.put(PutRequest::default()).await.unwrap_err();
        assert!(start.elapsed() >= patience);
        assert_eq!(error.to_string(), "context deadline exceeded");
        let client = client_for(&network, &["nobody:1"], patience);
        let error = client.put(PutRequest::default()).await.unwrap_err();
        assert!(matches!(error, ClientError::TimedOut));
        assert_eq!(left(&silent), 0);
    }
}
