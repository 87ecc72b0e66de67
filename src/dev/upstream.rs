//! Forwards a client's requests to a member. gRPC, JSON and page requests all go over HTTP/2.

use crate::api::HttpBody;
use crate::env::Network;
use anyhow::{Context as _, Result};
use bytes::Bytes;
use http::header::{CONNECTION, HOST, TRANSFER_ENCODING, UPGRADE};
use http::{HeaderMap, Request, Response};
use http_body::Frame;
use hyper_util::rt::TokioIo;
use std::convert::Infallible;
use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;
use tonic::body::Body;
use tonic::transport::{Channel, Endpoint};
use tower::{ServiceExt as _, service_fn};

const CONNECT_TIMEOUT: Duration = Duration::from_secs(1);
/// So much for each request and for all of them: one whose client does not read must not stop the others.
const STREAM_WINDOW_BYTES: u32 = 1 << 20;
const CONNECTION_WINDOW_BYTES: u32 = 1 << 30;

/// One connection to a member, dialled when it is needed. Cheap to clone.
#[derive(Clone, Debug)]
pub(super) struct Upstream {
    channel: Channel,
}

impl Upstream {
    /// `address`: `host:port` of a member's client port.
    pub(super) fn to(network: &Arc<dyn Network>, address: &str) -> Result<Self> {
        let endpoint = Endpoint::from_shared(format!("http://{address}"))
            .context("cannot parse a member's address")?;
        let endpoint = endpoint
            .connect_timeout(CONNECT_TIMEOUT)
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

    /// What the member answers.
    ///
    /// # Errors
    /// It does not: why, in the transport's words.
    pub(super) async fn pass<B>(&self, request: Request<B>) -> Result<Response<HttpBody>, String>
    where
        B: http_body::Body<Data = Bytes> + Send + 'static,
        B::Error: Into<tonic::codegen::StdError>,
    {
        let (mut parts, body) = request.into_parts();
        // They are about the connection that the request came on.
        for header in [CONNECTION, HOST, TRANSFER_ENCODING, UPGRADE] {
            parts.headers.remove(header);
        }
        let request = Request::from_parts(parts, Body::new(body));
        let answered = self.channel.clone().oneshot(request).await;
        let answered = answered.map_err(|error| format!("{:#}", anyhow::Error::from(error)))?;
        Ok(answered.map(|body| Box::pin(Passed(Some(body))) as HttpBody))
    }
}

/// An answer's body as it comes. If the member is lost meanwhile, its end says so to who speaks gRPC.
struct Passed(Option<Body>);

impl http_body::Body for Passed {
    type Data = Bytes;
    type Error = Infallible;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Infallible>>> {
        let Some(body) = &mut self.0 else {
            return Poll::Ready(None);
        };
        let frame = match std::task::ready!(Pin::new(body).poll_frame(context)) {
            Some(Err(lost)) => {
                self.0 = None;
                let mut trailers = HeaderMap::new();
                // Its text may not fit into a header; then the stream just ends.
                lost.add_header(&mut trailers).unwrap_or_default();
                Some(Ok(Frame::trailers(trailers)))
            }
            Some(Ok(frame)) => Some(Ok(frame)),
            None => None,
        };
        Poll::Ready(frame)
    }

    fn is_end_stream(&self) -> bool {
        self.0.as_ref().is_none_or(http_body::Body::is_end_stream)
    }
}
