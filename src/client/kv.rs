//! The calls of the KV service, in place of tonic's generated client. That one treats each request as a stream, which costs
//! a second frame, two buffers of 8 KiB and a merge of headers.

use super::channel::Channel;
use bytes::{BufMut, Bytes};
use http::header::{CONTENT_TYPE, TE};
use http::{HeaderValue, Method, Uri};
use hyper::body::Frame;
use prost::Message;
use quorate_proto::etcdserverpb as pb;
use std::convert::Infallible;
use std::pin::Pin;
use std::task::{Context, Poll};
use tonic::body::Body;
use tonic::codec::BufferSettings;
use tonic::{Code, Request, Response, Status, Streaming};
use tonic_prost::ProstDecoder;
use tower::Service;

/// A flag and a length precede each message.
const PREFIX_BYTES: usize = 5;
/// The buffer grows for a larger response. A caller that keeps a value keeps the whole buffer.
const RESPONSE_BYTES: usize = 512;

pub(super) struct Kv {
    channel: Channel,
    response_bytes_max: usize,
}

macro_rules! methods {
    ($($name:ident: $method:literal ($request:ident) -> $response:ident;)*) => {$(
        pub(super) async fn $name(&mut self, request: Request<pb::$request>) -> Result<Response<pb::$response>, Status> {
            self.call(encode(concat!("/etcdserverpb.KV/", $method), request)?).await
        }
    )*};
}

impl Kv {
    pub(super) fn new(channel: Channel) -> Self {
        Self {
            channel,
            response_bytes_max: usize::MAX,
        }
    }

    pub(super) fn max_decoding_message_size(mut self, bytes: usize) -> Self {
        self.response_bytes_max = bytes;
        self
    }

    methods! {
        range: "Range"(RangeRequest) -> RangeResponse;
        put: "Put"(PutRequest) -> PutResponse;
        delete_range: "DeleteRange"(DeleteRangeRequest) -> DeleteRangeResponse;
        txn: "Txn"(TxnRequest) -> TxnResponse;
        compact: "Compact"(CompactionRequest) -> CompactionResponse;
    }

    async fn call<A: Message + Default + 'static>(
        &mut self,
        request: http::Request<Body>,
    ) -> Result<Response<A>, Status> {
        let response = self.channel.call(request).await;
        let response = response.map_err(|error| Status::from_error(error.into()))?;
        if let Some(status) = Status::from_header_map(response.headers())
            && status.code() != Code::Ok
        {
            return Err(status);
        }
        let decoder = ProstDecoder::<A>::new(BufferSettings::new(RESPONSE_BYTES, usize::MAX));
        let (code, limit) = (response.status(), Some(self.response_bytes_max));
        let mut messages =
            Streaming::new_response(decoder, response.into_body(), code, None, limit);
        let message = messages.message().await?;
        let message = message.ok_or_else(|| Status::internal("Missing response message."))?;
        // The status follows the message.
        messages.trailers().await?;
        Ok(Response::new(message))
    }
}

fn encode(
    path: &'static str,
    request: Request<impl Message>,
) -> Result<http::Request<Body>, Status> {
    let (metadata, _, message) = request.into_parts();
    let too_large = || Status::resource_exhausted("a request can't be larger than 4 GiB");
    let length = message.encoded_len();
    let announced = u32::try_from(length).map_err(|_| too_large())?;
    let mut bytes = Vec::with_capacity(PREFIX_BYTES + length);
    bytes.put_u8(0);
    bytes.put_u32(announced);
    message.encode(&mut bytes).map_err(|_| too_large())?;
    let mut request = http::Request::new(Body::new(OneFrame(Some(bytes.into()))));
    (*request.method_mut(), *request.uri_mut()) = (Method::POST, Uri::from_static(path));
    let headers = request.headers_mut();
    *headers = metadata.into_headers();
    headers.insert(TE, HeaderValue::from_static("trailers"));
    headers.insert(CONTENT_TYPE, HeaderValue::from_static("application/grpc"));
    Ok(request)
}

/// Ends the stream with its data. It doesn't tell its size, because hyper would add a header for that.
struct OneFrame(Option<Bytes>);

impl hyper::body::Body for OneFrame {
    type Data = Bytes;
    type Error = Infallible;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        _: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Infallible>>> {
        Poll::Ready(self.0.take().map(|it| Ok(Frame::data(it))))
    }

    fn is_end_stream(&self) -> bool {
        self.0.is_none()
    }
}
