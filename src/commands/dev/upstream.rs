//! Forwards a client's requests to a member. gRPC, JSON and page requests all go over HTTP/2.

use anyhow::{Context as _, Result};
use bytes::Bytes;
use futures_util::stream;
use http::header::{CONNECTION, HOST, TRANSFER_ENCODING, UPGRADE};
use http::{HeaderMap, Request, Response};
use http_body::{Body as _, Frame};
use http_body_util::{BodyExt as _, Empty, StreamBody};
use hyper_util::rt::TokioIo;
use quorate_base::env::Network;
use quorate_server::api::HttpBody;
use std::io;
use std::sync::Arc;
use std::time::Duration;
use tonic::body::Body;
use tonic::transport::{Channel, Endpoint};
use tower::{ServiceExt as _, service_fn};

const CONNECT_TIMEOUT: Duration = Duration::from_secs(1);
/// HTTP/2 window sizes per stream and per connection. The connection window is much larger, so that a client that stops
/// reading doesn't block the other clients.
const STREAM_WINDOW_BYTES: u32 = 1 << 20;
const CONNECTION_WINDOW_BYTES: u32 = 1 << 30;

/// One connection to a member, dialed on demand. Cheap to clone.
#[derive(Clone, Debug)]
pub(super) struct Upstream {
    channel: Channel,
}

impl Upstream {
    /// `address` is the `host:port` of a member's client port.
    pub(super) fn to(network: &Arc<dyn Network>, address: &str) -> Result<Self> {
        let endpoint = Endpoint::from_shared(format!("http://{address}"))
            .context("cannot parse a member's address")?;
        let endpoint = endpoint
            .connect_timeout(CONNECT_TIMEOUT)
            .http2_max_local_error_reset_streams(None)
            .initial_stream_window_size(STREAM_WINDOW_BYTES)
            .initial_connection_window_size(CONNECTION_WINDOW_BYTES);
        let (network, address) = (Arc::clone(network), address.to_owned());
        let connect = service_fn(move |_| {
            let (network, address) = (Arc::clone(&network), address.clone());
            async move { Ok::<_, io::Error>(TokioIo::new(network.connect(&address).await?)) }
        });
        let channel = endpoint.connect_with_connector_lazy(connect);
        Ok(Self { channel })
    }

    /// Forwards a request and returns the member's response.
    pub(super) async fn pass<B>(&self, request: Request<B>) -> Result<Response<HttpBody>, String>
    where
        B: http_body::Body<Data = Bytes> + Send + 'static,
        B::Error: Into<tonic::codegen::StdError>,
    {
        let (mut parts, body) = request.into_parts();
        // These headers only apply to the incoming connection.
        for header in [CONNECTION, HOST, TRANSFER_ENCODING, UPGRADE] {
            parts.headers.remove(header);
        }
        let request = Request::from_parts(parts, Body::new(body));
        let answered = self.channel.clone().oneshot(request).await;
        let answered = answered.map_err(|error| format!("{:#}", anyhow::Error::from(error)))?;
        Ok(answered.map(relay))
    }
}

/// Streams a response body. If the member is lost midway, the body ends with trailers that tell a gRPC client so.
fn relay(body: Body) -> HttpBody {
    // A gRPC error has no body, and clients expect its headers to end the stream.
    if body.is_end_stream() {
        return Box::pin(Empty::new());
    }
    let frames = stream::unfold(Some(body), |body| async move {
        let mut body = body?;
        Some(match body.frame().await? {
            Ok(frame) => (Ok(frame), Some(body)),
            Err(lost) => {
                let mut trailers = HeaderMap::new();
                // If the error's text isn't a valid header value, the stream just ends.
                lost.add_header(&mut trailers).unwrap_or_default();
                (Ok(Frame::trailers(trailers)), None)
            }
        })
    });
    Box::pin(StreamBody::new(frames))
}
