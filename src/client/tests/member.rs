//! A mock member that follows a script.

use crate::Client;
use bytes::{Buf, BufMut, Bytes, BytesMut};
use futures_util::stream::{self, BoxStream, StreamExt};
use http_body::Frame;
use http_body_util::{BodyExt, StreamBody};
use hyper::body::Incoming;
use hyper::server::conn::http2;
use hyper::service::service_fn;
use hyper_util::rt::{TokioExecutor, TokioIo};
use quorate_base::env::Network;
use quorate_base::env::network_memory::MemoryNetwork;
use std::collections::VecDeque;
use std::convert::Infallible;
use std::sync::{Arc, Mutex};
use std::time::Duration;

pub(super) const UNAVAILABLE: i32 = 14;
/// An ending without any gRPC status.
pub(super) const CUT_SHORT: Option<(i32, &str)> = Some((-1, ""));
pub(super) const TIMEOUT: Duration = Duration::from_secs(60);

/// The responses on one stream, and its final status. Without a status, the stream stays open.
pub(super) struct Act {
    pub(super) answers: Vec<Vec<u8>>,
    pub(super) ending: Option<(i32, &'static str)>,
}

/// The mock's remaining script, plus the first message and the token of each call that it has received.
#[derive(Default)]
pub(super) struct Scene {
    pub(super) acts: VecDeque<Act>,
    pub(super) heard: Vec<Bytes>,
    pub(super) tokens: Vec<Option<String>>,
    /// Health checks are not part of the script.
    pub(super) ignores_probes: bool,
}

pub(super) type Stage = Arc<Mutex<Scene>>;

type Body = StreamBody<BoxStream<'static, Result<Frame<Bytes>, Infallible>>>;

/// Sends the frames, then ends the stream or leaves it open.
fn body(frames: Vec<Frame<Bytes>>, ends: bool) -> Body {
    let silence = stream::pending().take(usize::from(!ends));
    StreamBody::new(stream::iter(frames).chain(silence).map(Ok).boxed())
}

fn framed(message: &[u8]) -> Frame<Bytes> {
    let mut bytes = BytesMut::new();
    bytes.put_u8(0);
    bytes.put_u32(u32::try_from(message.len()).unwrap());
    bytes.put_slice(message);
    Frame::data(bytes.freeze())
}

async fn first_message(mut body: Incoming) -> (Bytes, Incoming) {
    let mut bytes = BytesMut::new();
    loop {
        if let Some(mut head) = bytes.get(1..5) {
            let length = usize::try_from(head.get_u32()).unwrap();
            if let Some(message) = bytes.get(5..5 + length) {
                return (Bytes::copy_from_slice(message), body);
            }
        }
        let frame = body.frame().await.expect("a message").unwrap();
        bytes.put(frame.into_data().unwrap());
    }
}

async fn perform(stage: Stage, request: http::Request<Incoming>) -> http::Response<Body> {
    let token = request.headers().get("token");
    let token = token.map(|token| token.to_str().unwrap().to_owned());
    let is_probe = request.uri().path().starts_with("/grpc.health.");
    let (message, questions) = first_message(request.into_body()).await;
    // Keep the request body alive, because dropping it would reset the stream.
    tokio::spawn(async move {
        let _questions = questions;
        std::future::pending::<()>().await;
    });
    let act = {
        let mut scene = stage.lock().unwrap();
        if is_probe {
            (!scene.ignores_probes).then(|| Act {
                answers: vec![Vec::new()],
                ending: Some((0, "")),
            })
        } else {
            scene.heard.push(message);
            scene.tokens.push(token);
            scene.acts.pop_front()
        }
    };
    let Some(act) = act else {
        return std::future::pending().await;
    };
    let response = http::Response::builder().header("content-type", "application/grpc");
    // If there are no messages, gRPC sends the error status in the headers instead of the trailers.
    if let (true, Some((code @ 1.., text))) = (act.answers.is_empty(), act.ending) {
        let refusal = response.header("grpc-status", code);
        let refusal = refusal.header("grpc-message", text);
        return refusal.body(body(Vec::new(), true)).unwrap();
    }
    let mut frames: Vec<_> = act.answers.iter().map(|answer| framed(answer)).collect();
    if let Some((code @ 0.., text)) = act.ending {
        let mut trailers = http::HeaderMap::new();
        trailers.insert("grpc-status", code.into());
        trailers.insert("grpc-message", text.parse().unwrap());
        frames.push(Frame::trailers(trailers));
    }
    response.body(body(frames, act.ending.is_some())).unwrap()
}

pub(super) async fn member(network: &MemoryNetwork, address: &str, acts: Vec<Act>) -> Stage {
    let stage = Stage::default();
    stage.lock().unwrap().acts = acts.into();
    let mut listener = network.listen(address).await.unwrap();
    let of_this_member = Arc::clone(&stage);
    tokio::spawn(async move {
        while let Ok(stream) = listener.accept().await {
            let stage = Arc::clone(&of_this_member);
            let service = service_fn(move |request| {
                let stage = Arc::clone(&stage);
                async move { Ok::<_, Infallible>(perform(stage, request).await) }
            });
            let builder = http2::Builder::new(TokioExecutor::new());
            tokio::spawn(builder.serve_connection(TokioIo::new(stream), service));
        }
    });
    stage
}

pub(super) fn client(network: &MemoryNetwork, endpoints: &[&str]) -> Client {
    client_with_timeout(network, endpoints, TIMEOUT)
}

pub(super) fn client_with_timeout(
    network: &MemoryNetwork,
    endpoints: &[&str],
    timeout: Duration,
) -> Client {
    let network: Arc<dyn Network> = Arc::new(network.clone());
    let endpoints: Vec<_> = endpoints.iter().map(|name| (*name).to_owned()).collect();
    Client::new(&network, &endpoints, TIMEOUT, timeout)
}
