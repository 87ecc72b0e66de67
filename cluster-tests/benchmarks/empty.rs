//! An upper bound for the benchmark: a server that responds to every call with an empty message.
//!
//! It does the minimum that any gRPC server must, on one thread. It speaks HTTP/2 (hyper, with Quorate's flow-control
//! windows), reads the whole request, and returns one message and a status. No server on this machine can look faster
//! to the same client.

use anyhow::{Context as _, Result};
use bytes::Bytes;
use futures_util::stream;
use http_body_util::{BodyExt as _, StreamBody};
use hyper::body::{Body, Frame, Incoming};
use hyper::server::conn::http2::Builder;
use hyper::service::service_fn;
use hyper_util::rt::{TokioExecutor, TokioIo};
use std::convert::Infallible;
use tokio::net::TcpListener;
use tonic::codegen::http::{HeaderMap, HeaderValue, Request, Response};

const STREAM_WINDOW_BYTES: u32 = 2 << 20;
const CONNECTION_WINDOW_BYTES: u32 = 8 << 20;

/// An empty gRPC message, in which every field has its default.
static EMPTY_MESSAGE: [u8; 5] = [0; 5];

/// Serves until the process is killed.
pub async fn serve(address: &str) -> Result<()> {
    let listener = TcpListener::bind(address)
        .await
        .with_context(|| format!("listen on {address}"))?;
    loop {
        let (stream, _) = listener.accept().await.context("accept")?;
        stream.set_nodelay(true).context("set nodelay")?;
        let mut builder = Builder::new(TokioExecutor::new());
        builder
            .auto_date_header(false)
            .max_concurrent_streams(None)
            .initial_stream_window_size(STREAM_WINDOW_BYTES)
            .initial_connection_window_size(CONNECTION_WINDOW_BYTES);
        let connection = builder.serve_connection(TokioIo::new(stream), service_fn(answer));
        // Ignore errors from clients that disconnect.
        tokio::spawn(async move { drop(connection.await) });
    }
}

async fn answer(
    request: Request<Incoming>,
) -> Result<Response<impl Body<Data = Bytes, Error = Infallible>>, Infallible> {
    // Respond even if the request was cut short.
    drop(request.into_body().collect().await);
    let mut trailers = HeaderMap::with_capacity(1);
    trailers.insert("grpc-status", HeaderValue::from_static("0"));
    let frames = [
        Frame::data(Bytes::from_static(&EMPTY_MESSAGE)),
        Frame::trailers(trailers),
    ];
    let mut response = Response::new(StreamBody::new(stream::iter(frames.map(Ok))));
    let grpc = HeaderValue::from_static("application/grpc");
    response.headers_mut().insert("content-type", grpc);
    Ok(response)
}
