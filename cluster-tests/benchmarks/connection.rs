//! The benchmark's client: the generated gRPC code directly on one HTTP/2 connection.
//!
//! The client shares the machine with the servers, so its own CPU use hides differences between them. With an expensive
//! client, a server that needs half the CPU doesn't reach twice the throughput. tonic's `Channel` adds a queue, a task
//! and a reconnecting balancer, and hyper's client adds another queue and a task per request. Here a request is just a
//! stream. There is no reconnection: requests fail if the connection is lost, and [`Connection::dial`] opens a new one.

use anyhow::{Context as _, Result};
use bytes::Bytes;
use futures_util::FutureExt as _;
use h2::client::{Builder, ResponseFuture, SendRequest};
use h2::{RecvStream, SendStream};
use http_body_util::BodyExt as _;
use hyper::body::Frame;
use quorate_base::env::Env;
use quorate_base::env::network::secure_address;
use quorate_base::env::threads::Worker;
use quorate_base::env::write_buffer::buffered;
use quorate_base::tls::{ClientTls, ClientTlsSettings};
use quorate_proto::etcdserverpb::cluster_client::ClusterClient;
use quorate_proto::etcdserverpb::kv_client::KvClient;
use quorate_proto::etcdserverpb::lease_client::LeaseClient;
use quorate_proto::etcdserverpb::maintenance_client::MaintenanceClient;
use quorate_proto::etcdserverpb::watch_client::WatchClient;
use std::future::poll_fn;
use std::pin::{Pin, pin};
use std::task::{Context, Poll, ready};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpStream;
use tonic::body::Body;
use tonic::codegen::http::{HeaderValue, Request, Response, Uri};
use tower::Service;

/// The HTTP/2 flow-control window. This is the largest that etcd's own clients use, and it fits a response with a
/// thousand keys.
const WINDOW_BYTES: u32 = 4 << 20;
const STREAMS_AT_FIRST: usize = 100;

/// A connection to one member; clones share it.
#[derive(Clone, Debug)]
pub struct Connection {
    requests: SendRequest<Bytes>,
    origin: Uri,
    /// The caller's auth token.
    token: Option<HeaderValue>,
}

impl Connection {
    /// Dials `host:port`. The connection ends when the last clone is dropped.
    pub async fn dial(address: &str) -> Result<Self> {
        let stream = TcpStream::connect(address)
            .await
            .with_context(|| format!("dial {address}"))?;
        stream.set_nodelay(true).context("set nodelay")?;
        Self::open(stream, address).await
    }

    /// Dials with TLS, without verifying the server's certificate.
    pub async fn dial_secured(address: &str) -> Result<Self> {
        let settings = ClientTlsSettings {
            skips_verification: true,
            ..ClientTlsSettings::default()
        };
        Self::dial_with(settings, address).await
    }

    pub async fn dial_with(settings: ClientTlsSettings, address: &str) -> Result<Self> {
        let tls = ClientTls::new(settings, Worker::inline());
        let stream = tls
            .over(Env::real().network)
            .connect(&secure_address(address))
            .await
            .with_context(|| format!("dial {address} by TLS"))?;
        Self::open(stream, address).await
    }

    async fn open(
        stream: impl AsyncRead + AsyncWrite + Send + Unpin + 'static,
        address: &str,
    ) -> Result<Self> {
        let (stream, buffer) = buffered(stream);
        let (requests, connection) = Builder::new()
            .enable_push(false)
            .initial_window_size(WINDOW_BYTES)
            .initial_connection_window_size(WINDOW_BYTES)
            // This stream limit applies until the server announces its own.
            .initial_max_send_streams(STREAMS_AT_FIRST)
            .handshake(stream)
            .await
            .with_context(|| format!("speak HTTP/2 to {address}"))?;
        // The task ends with the connection. Its error is dropped, because the requests report it too.
        tokio::spawn(async move {
            let mut connection = pin!(connection);
            drop(poll_fn(|context| buffer.turn(connection.as_mut(), context)).await);
        });
        let origin = Uri::try_from(format!("http://{address}")).context("origin")?;
        Ok(Self {
            requests,
            origin,
            token: None,
        })
    }

    /// Sends `token` with every request.
    pub fn with_token(self, token: &str) -> Result<Self> {
        let token = HeaderValue::from_str(token).context("a token")?;
        Ok(Self {
            token: Some(token),
            ..self
        })
    }

    /// Makes a call, and returns once its response begins. Nothing more is read.
    pub async fn unread(
        &self,
        path: &str,
        message: &impl prost::Message,
    ) -> Result<RecvStream, tonic::Status> {
        let call = async {
            let host = self.origin.authority().context("no host")?;
            let request = Request::post(format!("http://{host}{path}"))
                .header("content-type", "application/grpc")
                .body(())?;
            let (response, mut body) = self
                .requests
                .clone()
                .ready()
                .await?
                .send_request(request, false)?;
            let length = u32::try_from(message.encoded_len())?.to_be_bytes();
            body.send_data(
                [&[0][..], &length, &message.encode_to_vec()]
                    .concat()
                    .into(),
                true,
            )?;
            anyhow::Ok(response.await?.into_body())
        };
        call.await
            .map_err(|error| tonic::Status::unknown(error.to_string()))
    }

    pub fn kv(&self) -> KvClient<Self> {
        KvClient::with_origin(self.clone(), self.origin.clone())
            .max_decoding_message_size(usize::MAX)
    }

    pub fn cluster(&self) -> ClusterClient<Self> {
        ClusterClient::with_origin(self.clone(), self.origin.clone())
    }

    pub fn lease(&self) -> LeaseClient<Self> {
        LeaseClient::with_origin(self.clone(), self.origin.clone())
    }

    pub fn watch(&self) -> WatchClient<Self> {
        WatchClient::with_origin(self.clone(), self.origin.clone())
            .max_decoding_message_size(usize::MAX)
    }

    pub fn maintenance(&self) -> MaintenanceClient<Self> {
        MaintenanceClient::with_origin(self.clone(), self.origin.clone())
    }
}

impl Service<Request<Body>> for Connection {
    type Response = Response<Answer>;
    type Error = h2::Error;
    type Future = Pin<Box<dyn Future<Output = Result<Response<Answer>, h2::Error>> + Send>>;

    fn poll_ready(&mut self, context: &mut Context<'_>) -> Poll<Result<(), h2::Error>> {
        self.requests.poll_ready(context)
    }

    fn call(&mut self, request: Request<Body>) -> Self::Future {
        let (mut head, body) = request.into_parts();
        if let Some(token) = &self.token {
            head.headers.insert("token", token.clone());
        }
        let opened = self
            .requests
            .send_request(Request::from_parts(head, ()), false);
        Box::pin(async move {
            let (answered, stream): (ResponseFuture, _) = opened?;
            send_what_is_there(stream, body)?;
            Ok(answered.await?.map(Answer::new))
        })
    }
}

/// Sends a complete body immediately. Spawns a task for a body that is still streaming.
fn send_what_is_there(mut stream: SendStream<Bytes>, mut body: Body) -> Result<(), h2::Error> {
    // Hold back one message, so that the last one carries the end-of-stream flag.
    let mut held: Option<Bytes> = None;
    loop {
        match body.frame().now_or_never() {
            Some(Some(frame)) => {
                if let Some(before) = held.replace(message(frame)?) {
                    stream.send_data(before, false)?;
                }
            }
            Some(None) => return stream.send_data(held.unwrap_or_default(), true),
            None => break,
        }
    }
    if let Some(held) = held {
        stream.send_data(held, false)?;
    }
    // Ignore send errors here, because the caller that awaits the response gets them too.
    tokio::spawn(async move { send_as_it_comes(stream, body).await.ok() });
    Ok(())
}

async fn send_as_it_comes(mut stream: SendStream<Bytes>, mut body: Body) -> Result<(), h2::Error> {
    while let Some(frame) = body.frame().await {
        stream.send_data(message(frame)?, false)?;
    }
    stream.send_data(Bytes::new(), true)
}

/// Extracts the data from a request frame. Any other frame is an error, because gRPC clients send no trailers.
fn message(frame: Result<Frame<Bytes>, tonic::Status>) -> Result<Bytes, h2::Error> {
    let data = frame.ok().and_then(|frame| frame.into_data().ok());
    data.ok_or_else(|| h2::Reason::INTERNAL_ERROR.into())
}

/// A response body: messages, then the status.
#[derive(Debug)]
pub struct Answer {
    stream: RecvStream,
    has_messages: bool,
}

impl Answer {
    fn new(stream: RecvStream) -> Self {
        Self {
            stream,
            has_messages: true,
        }
    }
}

impl hyper::body::Body for Answer {
    type Data = Bytes;
    type Error = h2::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, h2::Error>>> {
        if self.has_messages {
            if let Some(data) = ready!(self.stream.poll_data(context)).transpose()? {
                // Return the flow-control capacity, so that the server can send more.
                self.stream.flow_control().release_capacity(data.len())?;
                return Poll::Ready(Some(Ok(Frame::data(data))));
            }
            self.has_messages = false;
        }
        let status = ready!(self.stream.poll_trailers(context))?;
        Poll::Ready(status.map(|status| Ok(Frame::trailers(status))))
    }
}
