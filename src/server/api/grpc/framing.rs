//! gRPC framing over HTTP/2 for unary calls: one request message, and one response message or an error.
//!
//! Nearly every request arrives in one DATA frame. It is then a slice of the connection's buffer, and is never copied.
//! The response is encoded once, into a buffer of the exact size. The size limit is checked as soon as the five-byte
//! prefix arrives, before the rest of the message is buffered.

use crate::api::grpc::eviction::{BoxedBody, Evictable};
use crate::api::grpc::prefix::PREFIX_BYTES;
use crate::api::grpc::reply_queue::ReplyReceiver;
use crate::api::grpc::upload::Upload;
use bytes::{BufMut, Bytes, BytesMut};
use http::header::{CONTENT_TYPE, HeaderMap, HeaderName, HeaderValue};
use http::{Method, Request, Response, StatusCode};
use http_body::{Body, Frame, SizeHint};
use http_body_util::BodyExt;
use prost::Message;
use quorate_base::memory::Reservation;
use std::convert::Infallible;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;
use tonic::{Code, Status};

/// The largest metadata of a call, counted as in HTTP/2: names, values, and 32 bytes per entry.
const METADATA_BYTES_MAX: usize = 1 << 20;
/// The header size limit that HTTP/2 announces and enforces. It is higher than the metadata limit, because exceeding it
/// can close the whole connection.
pub(in crate::api) const HEADER_LIST_BYTES_MAX: u32 = 4 << 20;

/// How much of a rejected request is read before the error is sent, and for how long.
const DRAIN_BYTES: usize = 16 * 1024 * 1024;
const DRAIN_TIMEOUT: Duration = Duration::from_millis(100);

const GRPC: HeaderValue = HeaderValue::from_static("application/grpc");
const GRPC_STATUS: HeaderName = HeaderName::from_static("grpc-status");
pub(in crate::api) const GRPC_ENCODING: HeaderName = HeaderName::from_static("grpc-encoding");
const GRPC_TIMEOUT: HeaderName = HeaderName::from_static("grpc-timeout");
const HAS_LEADER: HeaderName = HeaderName::from_static("hasleader");
const CLIENT_API_VERSION: HeaderName = HeaderName::from_static("client-api-version");
const OK: HeaderValue = HeaderValue::from_static("0");

/// The request headers that affect how a call is handled.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(in crate::api) struct Metadata {
    /// The client's timeout.
    pub(in crate::api) timeout: Option<Duration>,
    /// The client wants an immediate error instead of waiting for a leader.
    pub(in crate::api) require_leader: bool,
}

impl Metadata {
    pub(in crate::api) fn read(headers: &HeaderMap) -> Result<Self, Status> {
        if let Some(version) = headers.get(CLIENT_API_VERSION)
            && std::str::from_utf8(version.as_bytes()).is_err()
        {
            return Err(Status::invalid_argument(
                "etcdserver: invalid client api version",
            ));
        }
        let timeout = headers.get(GRPC_TIMEOUT).map(parse_timeout).transpose()?;
        let require_leader = headers.get(HAS_LEADER).is_some_and(|value| value == "true");
        Ok(Self {
            timeout,
            require_leader,
        })
    }
}

/// Parses a `grpc-timeout` header: at most eight digits, followed by a unit.
fn parse_timeout(value: &HeaderValue) -> Result<Duration, Status> {
    let text = value.to_str().unwrap_or("");
    let malformed = || Status::internal(format!("malformed grpc-timeout: {text:?}"));
    let (digits, unit) = text
        .split_at_checked(text.len().saturating_sub(1))
        .ok_or_else(malformed)?;
    let is_number = (1..=8).contains(&digits.len()) && digits.bytes().all(|b| b.is_ascii_digit());
    let amount: u64 = digits
        .parse()
        .ok()
        .filter(|_| is_number)
        .ok_or_else(malformed)?;
    match unit {
        "H" => Ok(Duration::from_secs(amount * 3600)),
        "M" => Ok(Duration::from_secs(amount * 60)),
        "S" => Ok(Duration::from_secs(amount)),
        "m" => Ok(Duration::from_millis(amount)),
        "u" => Ok(Duration::from_micros(amount)),
        "n" => Ok(Duration::from_nanos(amount)),
        _ => Err(malformed()),
    }
}

/// Rejects requests that aren't gRPC calls, with grpc-go's messages, and calls with too much metadata.
pub(in crate::api) fn check_call<B>(request: &Request<B>) -> Result<(), Box<Response<ReplyBody>>> {
    let entries = request.headers().iter();
    let bytes: usize = entries
        .map(|(name, value)| name.as_str().len() + value.len() + 32)
        .sum();
    if bytes > METADATA_BYTES_MAX {
        return Err(Box::new(refuse(&Status::resource_exhausted(format!(
            "quorate: request metadata is {bytes} bytes; the limit is {METADATA_BYTES_MAX}"
        )))));
    }
    let content_type = request
        .headers()
        .get(CONTENT_TYPE)
        .map_or(&b""[..], HeaderValue::as_bytes);
    let is_grpc = content_type
        .strip_prefix(b"application/grpc")
        .is_some_and(|rest| matches!(rest.first(), None | Some(b'+' | b';')));
    if !is_grpc {
        let text = String::from_utf8_lossy(content_type);
        let status =
            Status::invalid_argument(format!("invalid gRPC request content-type {text:?}"));
        let mut response = refuse(&status);
        *response.status_mut() = StatusCode::UNSUPPORTED_MEDIA_TYPE;
        return Err(Box::new(response));
    }
    if request.method() != Method::POST {
        let method = request.method();
        let status = Status::internal(format!(
            "Received a HEADERS frame with :method {:?} which should be POST",
            method.as_str()
        ));
        let mut response = refuse(&status);
        *response.status_mut() = StatusCode::METHOD_NOT_ALLOWED;
        return Err(Box::new(response));
    }
    Ok(())
}

/// Reads the message of a unary call. Fails with grpc-go's error if it is larger than `limit`, or with
/// `DeadlineExceeded` if it doesn't arrive in time.
pub(in crate::api) async fn read_message<B>(
    headers: &HeaderMap,
    body: &mut B,
    limit: usize,
    time_limit: Duration,
    upload: &mut Upload,
) -> Result<Bytes, Status>
where
    B: Body<Data = Bytes> + Unpin,
{
    let read = tokio::time::timeout(time_limit, read_whole(headers, body, limit, upload))
        .await
        .unwrap_or_else(|_| {
            Err(Status::deadline_exceeded(
                "quorate: the request message did not arrive in time",
            ))
        });
    if read.is_err() {
        drain(body).await;
    }
    read
}

/// Discards the rest of the request body, up to a size and time limit. Responding before the request has ended resets
/// the stream, and some clients then report the reset instead of the response.
pub async fn drain<B>(body: &mut B)
where
    B: Body<Data = Bytes> + Unpin,
{
    let rest = async {
        let mut left = DRAIN_BYTES;
        while !body.is_end_stream() && left > 0 {
            let Ok(Some(data)) = next_data(body).await else {
                break;
            };
            left = left.saturating_sub(data.len());
        }
    };
    // Respond even if the client keeps the stream open.
    tokio::time::timeout(DRAIN_TIMEOUT, rest)
        .await
        .unwrap_or_default();
}

async fn read_whole<B>(
    headers: &HeaderMap,
    body: &mut B,
    limit: usize,
    upload: &mut Upload,
) -> Result<Bytes, Status>
where
    B: Body<Data = Bytes> + Unpin,
{
    let mut whole = Bytes::new();
    let mut gathered = BytesMut::new();
    let mut expected = None;
    while let Some(data) = upload.receive(next_data(body)).await?? {
        if whole.is_empty() && gathered.is_empty() {
            whole = data;
        } else {
            // The message spans several frames, so collect it in one buffer of the expected size.
            if gathered.is_empty() {
                gathered.reserve(
                    expected
                        .unwrap_or(PREFIX_BYTES)
                        .max(whole.len() + data.len()),
                );
                gathered.extend_from_slice(&std::mem::take(&mut whole));
            }
            gathered.extend_from_slice(&data);
        }
        let held: &[u8] = if gathered.is_empty() {
            &whole
        } else {
            &gathered
        };
        if expected.is_none() {
            let encoding = headers.get(GRPC_ENCODING);
            expected = read_prefix(encoding, held, limit)?.map(|length| length + PREFIX_BYTES);
            upload.admit(expected.unwrap_or(0)).await?;
        }
        if expected.is_some_and(|expected| held.len() > expected) {
            return Err(Status::internal(
                "protocol error: more than one request message",
            ));
        }
        if body.is_end_stream() {
            break;
        }
    }
    let mut message = if gathered.is_empty() {
        whole
    } else {
        gathered.freeze()
    };
    if expected != Some(message.len()) {
        return Err(Status::internal(
            "protocol error: incomplete request message",
        ));
    }
    Ok(message.split_off(PREFIX_BYTES))
}

pub(in crate::api) async fn next_data<B>(body: &mut B) -> Result<Option<Bytes>, Status>
where
    B: Body<Data = Bytes> + Unpin,
{
    loop {
        match body.frame().await {
            None => return Ok(None),
            Some(Err(_)) => return Err(Status::cancelled("the client disconnected")),
            Some(Ok(frame)) => {
                // Request trailers are ignored.
                if let Ok(data) = frame.into_data()
                    && !data.is_empty()
                {
                    return Ok(Some(data));
                }
            }
        }
    }
}

/// Returns the message's length, or `None` if the prefix is still incomplete.
pub(in crate::api) fn read_prefix(
    encoding: Option<&HeaderValue>,
    held: &[u8],
    limit: usize,
) -> Result<Option<usize>, Status> {
    let Some((&[flag, a, b, c, d], _)) = held.split_first_chunk::<PREFIX_BYTES>() else {
        return Ok(None);
    };
    if flag == 1 {
        let encoding = encoding.map_or(&b"identity"[..], HeaderValue::as_bytes);
        return Err(match encoding {
            b"identity" | b"" => {
                Status::internal("grpc: compressed flag set with identity or empty encoding")
            }
            other => Status::unimplemented(format!(
                "grpc: Decompressor is not installed for grpc-encoding {:?}",
                String::from_utf8_lossy(other)
            )),
        });
    }
    if flag != 0 {
        return Err(Status::internal(format!(
            "grpc: received unexpected payload format {flag}"
        )));
    }
    let length = usize::try_from(u32::from_be_bytes([a, b, c, d])).unwrap_or(usize::MAX);
    if length > limit {
        return Err(Status::resource_exhausted(format!(
            "grpc: received message larger than max ({length} vs. {limit})"
        )));
    }
    Ok(Some(length))
}

/// Decodes a request message, without its prefix.
pub(in crate::api) fn decode<M: Message + Default>(bytes: Bytes) -> Result<M, Status> {
    M::decode(bytes).map_err(|error| malformed(&error))
}

/// The error for a request that cannot be decoded.
pub(in crate::api) fn malformed(error: &prost::DecodeError) -> Status {
    Status::internal(format!("grpc: error unmarshalling request: {error}"))
}

fn length_prefix(length: usize) -> Result<i32, Status> {
    // etcd also limits responses to 2 GiB.
    i32::try_from(length).map_err(|_| {
        Status::resource_exhausted(format!(
            "grpc: trying to send message larger than max ({length} vs. {})",
            i32::MAX
        ))
    })
}

/// A message with its prefix, in one buffer of exactly its size.
pub fn framed<M: Message>(message: &M) -> Result<Bytes, Status> {
    let length = message.encoded_len();
    let prefix = length_prefix(length)?;
    let mut buffer = BytesMut::with_capacity(PREFIX_BYTES + length);
    buffer.put_u8(0);
    buffer.put_i32(prefix);
    message.encode_raw(&mut buffer);
    Ok(buffer.freeze())
}

fn respond(body: ReplyBody) -> Response<ReplyBody> {
    let mut response = Response::new(body);
    response.headers_mut().insert(CONTENT_TYPE, GRPC);
    response
}

/// One message and status OK.
pub(in crate::api) fn reply<M: Message>(message: &M) -> Response<ReplyBody> {
    match framed(message) {
        Ok(bytes) => respond(ReplyBody(BodyState::Message(bytes))),
        Err(status) => refuse(&status),
    }
}

/// Like [`reply`], for a message of `length` bytes that `pieces` encodes on demand.
pub(in crate::api) fn reply_in_pieces(
    length: usize,
    pieces: impl Iterator<Item = Bytes> + Send + 'static,
) -> Response<ReplyBody> {
    match length_prefix(length) {
        Ok(prefix) => {
            let prefix = Bytes::from([&[0][..], &prefix.to_be_bytes()].concat());
            let pieces = Box::new(std::iter::once(prefix).chain(pieces));
            respond(ReplyBody(BodyState::Pieces(PREFIX_BYTES + length, pieces)))
        }
        Err(status) => refuse(&status),
    }
}

/// A response that streams the queued messages, and ends with status OK when the queue closes.
pub(in crate::api) fn reply_stream(answers: ReplyReceiver) -> Response<ReplyBody> {
    respond(ReplyBody(BodyState::Stream(answers)))
}

/// An error response, without a message.
pub(in crate::api) fn refuse(status: &Status) -> Response<ReplyBody> {
    let mut response = respond(ReplyBody(BodyState::End));
    add_status(status, response.headers_mut());
    response
}

fn add_status(status: &Status, headers: &mut HeaderMap) {
    if status.add_header(headers).is_err() {
        // The error text isn't a valid header value, so send only the code.
        let code = HeaderValue::from(i32::from(status.code()));
        headers.insert(GRPC_STATUS, code);
    }
}

fn trailers_of(status: &Status) -> HeaderMap {
    let mut trailers = HeaderMap::with_capacity(2);
    add_status(status, &mut trailers);
    trailers
}

/// The body of a gRPC response. It needs no boxing.
pub struct ReplyBody(BodyState);

enum BodyState {
    Stream(ReplyReceiver),
    Message(Bytes),
    /// A message of this size that is encoded while it is sent.
    Pieces(usize, Box<dyn Iterator<Item = Bytes> + Send>),
    /// Wraps another state, and remembers the size of its message.
    Evictable(Option<usize>, BoxedBody),
    Trailers,
    End,
}

impl ReplyBody {
    /// See [`Evictable::new`].
    pub(in crate::api) fn evictable(
        self,
        reservation: Arc<Reservation>,
        client: Option<Arc<str>>,
    ) -> Self {
        let bytes = self.message_bytes();
        Self(BodyState::Evictable(
            bytes,
            Box::pin(Evictable::new(self, reservation, client)),
        ))
    }

    /// The size of a unary response's message, including its prefix.
    pub(in crate::api) fn message_bytes(&self) -> Option<usize> {
        match &self.0 {
            BodyState::Message(bytes) => Some(bytes.len()),
            BodyState::Pieces(bytes, _) => Some(*bytes),
            BodyState::Evictable(bytes, _) => *bytes,
            BodyState::Stream(_) | BodyState::Trailers | BodyState::End => None,
        }
    }
}

impl Body for ReplyBody {
    type Data = Bytes;
    type Error = Infallible;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Infallible>>> {
        if let BodyState::Evictable(_, body) = &mut self.0 {
            return body.as_mut().poll_frame(context);
        }
        if let BodyState::Pieces(_, pieces) = &mut self.0
            && let Some(piece) = pieces.next()
        {
            return Poll::Ready(Some(Ok(Frame::data(piece))));
        }
        if let BodyState::Stream(answers) = &mut self.0 {
            let frame = match answers.poll_next(context) {
                Poll::Pending => return Poll::Pending,
                Poll::Ready(Some(Ok(bytes))) => Frame::data(bytes),
                Poll::Ready(Some(Err(status))) => {
                    answers.end(status.code());
                    self.0 = BodyState::End;
                    Frame::trailers(trailers_of(&status))
                }
                Poll::Ready(None) => {
                    answers.end(Code::Ok);
                    self.0 = BodyState::End;
                    Frame::trailers(trailers_of(&Status::ok("")))
                }
            };
            return Poll::Ready(Some(Ok(frame)));
        }
        match std::mem::replace(&mut self.0, BodyState::End) {
            BodyState::Stream(_) | BodyState::Evictable(..) => Poll::Ready(None),
            BodyState::Message(bytes) => {
                self.0 = BodyState::Trailers;
                Poll::Ready(Some(Ok(Frame::data(bytes))))
            }
            BodyState::Trailers | BodyState::Pieces(..) => {
                let mut trailers = HeaderMap::with_capacity(1);
                trailers.insert(GRPC_STATUS, OK);
                Poll::Ready(Some(Ok(Frame::trailers(trailers))))
            }
            BodyState::End => Poll::Ready(None),
        }
    }

    fn is_end_stream(&self) -> bool {
        matches!(self.0, BodyState::End)
    }

    fn size_hint(&self) -> SizeHint {
        // An exact size would add a content-length header, which gRPC responses never have.
        match &self.0 {
            BodyState::End => SizeHint::with_exact(0),
            _ => SizeHint::default(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures_util::stream;
    use http_body_util::{Full, StreamBody};
    use quorate_proto::etcdserverpb::PutRequest;
    use tonic::Code;

    const LIMIT: usize = 100;

    type Piece = Result<Frame<Bytes>, Infallible>;

    fn frame(message: &[u8]) -> Vec<u8> {
        let length = u32::try_from(message.len()).unwrap();
        [&[0][..], &length.to_be_bytes(), message].concat()
    }

    fn block_on<T>(future: impl Future<Output = T>) -> T {
        tokio::runtime::Builder::new_current_thread()
            .enable_time()
            .build()
            .unwrap()
            .block_on(future)
    }

    fn read(headers: &HeaderMap, pieces: &[&[u8]]) -> Result<Bytes, Status> {
        let piece = |piece: &&[u8]| Piece::Ok(Frame::data(Bytes::copy_from_slice(piece)));
        let mut body = StreamBody::new(stream::iter(pieces.iter().map(piece)));
        block_on(read_message(
            headers,
            &mut body,
            LIMIT,
            Duration::from_secs(60),
            &mut Upload::default(),
        ))
    }

    #[test]
    fn missing_message_times_out() {
        let time_limit = Duration::from_millis(1);
        let headers = HeaderMap::new();
        let mut silence = StreamBody::new(stream::pending::<Piece>());
        let read = block_on(read_message(
            &headers,
            &mut silence,
            LIMIT,
            time_limit,
            &mut Upload::default(),
        ));
        assert_eq!(read.unwrap_err().code(), Code::DeadlineExceeded);
    }

    #[test]
    fn message_is_reassembled_from_any_split() {
        for message in [&b""[..], b"m", b"a longer message", &[7; LIMIT]] {
            let framed = frame(message);
            for cut in 0..=framed.len() {
                for second in cut..=framed.len() {
                    let pieces = [&framed[..cut], &framed[cut..second], &framed[second..]];
                    let read = read(&HeaderMap::new(), &pieces).unwrap();
                    assert_eq!(read, message, "{cut} {second}");
                }
            }
        }
    }

    #[test]
    fn a_message_in_one_piece_is_not_copied() {
        let piece = Bytes::from(frame(b"some value"));
        let pointer = piece.as_ptr();
        let mut body = Full::new(piece);
        let time_limit = Duration::from_secs(60);
        let message = block_on(read_message(
            &HeaderMap::new(),
            &mut body,
            LIMIT,
            time_limit,
            &mut Upload::default(),
        ))
        .unwrap();
        assert_eq!(message.as_ptr(), pointer.wrapping_add(PREFIX_BYTES));
    }

    #[test]
    fn oversized_message_is_rejected_at_its_prefix_with_grpc_go_error() {
        let framed = frame(&[0; LIMIT + 1]);
        for pieces in [
            vec![&framed[..]],
            vec![&framed[..5]],
            vec![&framed[..3], &framed[3..9]],
        ] {
            let status = read(&HeaderMap::new(), &pieces).unwrap_err();
            assert_eq!(status.code(), Code::ResourceExhausted);
            assert_eq!(
                status.message(),
                "grpc: received message larger than max (101 vs. 100)"
            );
        }
    }

    #[test]
    fn malformed_or_compressed_messages_are_rejected() {
        let whole = frame(b"abc");
        let refused = |pieces: &[&[u8]]| read(&HeaderMap::new(), pieces).unwrap_err();
        assert_eq!(refused(&[]).code(), Code::Internal);
        assert_eq!(refused(&[&whole[..3]]).code(), Code::Internal);
        assert_eq!(refused(&[&whole[..7]]).code(), Code::Internal);
        assert_eq!(refused(&[&whole, &whole]).code(), Code::Internal);
        assert_eq!(refused(&[&[2, 0, 0, 0, 0]]).code(), Code::Internal);
        assert_eq!(refused(&[&[1, 0, 0, 0, 0]]).code(), Code::Internal);
        let mut headers = HeaderMap::new();
        headers.insert(GRPC_ENCODING, HeaderValue::from_static("gzip"));
        let status = read(&headers, &[&[1, 0, 0, 0, 0]]).unwrap_err();
        assert_eq!(status.code(), Code::Unimplemented);
        assert_eq!(
            status.message(),
            "grpc: Decompressor is not installed for grpc-encoding \"gzip\""
        );
        // An uncompressed message is accepted even if the header names an encoding.
        assert_eq!(read(&headers, &[&whole]).unwrap(), "abc");
    }

    #[test]
    fn timeouts_have_at_most_eight_digits_and_a_unit() {
        let parse = |text: &'static str| parse_timeout(&HeaderValue::from_static(text));
        for (text, expected) in [
            ("1S", Duration::from_secs(1)),
            ("99999999H", Duration::from_secs(99_999_999 * 3600)),
            ("2M", Duration::from_secs(120)),
            ("250m", Duration::from_millis(250)),
            ("7u", Duration::from_micros(7)),
            ("0n", Duration::ZERO),
        ] {
            assert_eq!(parse(text).unwrap(), expected);
        }
        for text in [
            "",
            "S",
            "1",
            "123456789S",
            "-1S",
            "+1S",
            "1s",
            "1.5S",
            " 1S",
        ] {
            assert_eq!(parse(text).unwrap_err().code(), Code::Internal, "{text:?}");
        }
        let metadata = |bytes: &'static [u8]| {
            let mut headers = HeaderMap::new();
            headers.insert(GRPC_TIMEOUT, HeaderValue::from_bytes(bytes).unwrap());
            Metadata::read(&headers)
        };
        assert!(metadata(b"1\xffS").is_err());
    }

    #[test]
    fn hasleader_must_be_true_to_require_a_leader() {
        for (value, expected) in [("true", true), ("false", false), ("1", false)] {
            let mut headers = HeaderMap::new();
            headers.insert(HAS_LEADER, HeaderValue::from_static(value));
            assert_eq!(Metadata::read(&headers).unwrap().require_leader, expected);
        }
        assert!(!Metadata::read(&HeaderMap::new()).unwrap().require_leader);
        let mut headers = HeaderMap::new();
        headers.insert(
            CLIENT_API_VERSION,
            HeaderValue::from_bytes(b"3.\xff").unwrap(),
        );
        let status = Metadata::read(&headers).unwrap_err();
        assert_eq!(status.message(), "etcdserver: invalid client api version");
    }

    #[test]
    fn non_grpc_request_gets_an_http_error_status() {
        let request = |method: &str, content_type: &str| {
            let request = Request::builder()
                .method(method)
                .header(CONTENT_TYPE, content_type);
            check_call(&request.body(()).unwrap()).map_err(|response| response.status())
        };
        assert_eq!(request("POST", "application/grpc"), Ok(()));
        assert_eq!(request("POST", "application/grpc+proto"), Ok(()));
        assert_eq!(request("POST", "application/grpc;v=1"), Ok(()));
        assert_eq!(
            request("POST", "application/grpcx"),
            Err(StatusCode::UNSUPPORTED_MEDIA_TYPE)
        );
        assert_eq!(
            request("POST", "text/html"),
            Err(StatusCode::UNSUPPORTED_MEDIA_TYPE)
        );
        assert_eq!(
            request("GET", "application/grpc"),
            Err(StatusCode::METHOD_NOT_ALLOWED)
        );
    }

    fn frames(mut response: Response<ReplyBody>) -> Vec<Frame<Bytes>> {
        let mut frames = Vec::new();
        block_on(async {
            while let Some(Ok(frame)) = response.frame().await {
                frames.push(frame);
            }
        });
        frames
    }

    #[test]
    fn response_is_one_message_followed_by_trailers() {
        let message = PutRequest {
            key: "k".into(),
            value: vec![1; 500].into(),
            ..Default::default()
        };
        let response = reply(&message);
        assert_eq!(response.headers()[CONTENT_TYPE], "application/grpc");
        assert!(!response.headers().contains_key(GRPC_STATUS));
        let [data, trailers] = &frames(response)[..] else {
            panic!()
        };
        let data = data.data_ref().unwrap();
        assert_eq!(data[..], frame(&message.encode_to_vec())[..]);
        assert_eq!(trailers.trailers_ref().unwrap()[GRPC_STATUS], "0");
    }

    #[test]
    fn error_response_has_only_headers() {
        let response = refuse(&Status::not_found("unknown service"));
        assert_eq!(response.headers()[GRPC_STATUS], "5");
        assert_eq!(response.headers()["grpc-message"], "unknown%20service");
        assert!(response.body().is_end_stream());
        assert!(frames(response).is_empty());
    }
}
