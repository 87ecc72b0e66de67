//! Counts the round trips of a distant client under a memory limit, with a paused clock.

use super::tests::admitted;
use super::{TIMEOUTS, serve_connection};
use crate::api::connection::gate::{Gate, Port};
use crate::api::connection::http_fallback::{HttpBody, HttpFallback};
use crate::api::connection::window::RequestBody;
use crate::api::grpc::framing::{framed, read_message};
use crate::api::grpc::upload::Upload;
use bytes::Bytes;
use h2::client::SendRequest;
use http::{Request, Response};
use http_body_util::{BodyExt, Full};
use quorate_base::env::Stream;
use quorate_base::env::network::BoxFuture;
use quorate_base::memory::{Budget, Memory, Pool};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt, DuplexStream, ReadHalf, WriteHalf, duplex, split};
use tokio::sync::{mpsc, watch};
use tokio::time::{Instant, sleep, sleep_until, timeout};

const ROUND_TRIP: Duration = Duration::from_millis(100);
const LONG: Duration = Duration::from_secs(600);
const LARGE: usize = 1_400_000;
const BUDGET: Budget = Budget {
    limit: Some(256 << 20),
};

struct Handler(Arc<Memory>);

impl HttpFallback for Handler {
    fn answer(&self, request: Request<RequestBody>) -> BoxFuture<'static, Response<HttpBody>> {
        let mut upload = Upload::new(self.0.reserve_if_limited(Pool::Requests));
        Box::pin(async move {
            let (head, mut body) = request.into_parts();
            assert!(head.headers.is_empty());
            if head.uri.path() == "/put" {
                let read = read_message(&head.headers, &mut body, usize::MAX, LONG, &mut upload);
                read.await.unwrap();
            } else {
                body.collect().await.unwrap();
            }
            let bytes = if head.uri.path() == "/get" { LARGE } else { 1 };
            Response::new(Box::pin(Full::new(Bytes::from(vec![0; bytes]))) as HttpBody)
        })
    }
}

/// Delays one direction of a connection, and counts its bytes.
fn delay(
    mut from: ReadHalf<DuplexStream>,
    mut to: WriteHalf<DuplexStream>,
    count: Arc<AtomicUsize>,
) {
    let (sender, mut queue) = mpsc::unbounded_channel::<(Instant, Vec<u8>)>();
    tokio::spawn(async move {
        let mut bytes = vec![0; 1 << 16];
        while let Ok(read @ 1..) = from.read(&mut bytes).await {
            count.fetch_add(read, Relaxed);
            let due = Instant::now() + ROUND_TRIP / 2;
            sender.send((due, bytes[..read].to_vec())).ok();
        }
    });
    tokio::spawn(async move {
        while let Some((due, bytes)) = queue.recv().await {
            sleep_until(due).await;
            to.write_all(&bytes).await.ok();
        }
    });
}

async fn connect(memory: &Arc<Memory>, sent: Arc<AtomicUsize>) -> SendRequest<Bytes> {
    let ((client, near), (far, server)) = (duplex(1 << 16), duplex(1 << 16));
    let (near, far) = (split(near), split(far));
    delay(near.0, far.1, sent);
    delay(far.0, near.1, Arc::default());
    let client = serve(Handler(memory.clone()), memory.budget(), client, server).await;
    sleep(2 * ROUND_TRIP).await;
    client
}

/// Serves one end of a link, and returns a client with large windows on the other.
pub(super) async fn serve(
    handler: impl HttpFallback + 'static,
    budget: Budget,
    client: DuplexStream,
    server: DuplexStream,
) -> SendRequest<Bytes> {
    let http = Arc::new(handler);
    let gate = Gate::open(Port { grpc: None, http }).with_budget(budget);
    tokio::spawn(async move {
        let (_keep, stop) = watch::channel(false);
        let server = Stream::new(server, "test".to_owned());
        Box::pin(serve_connection(server, admitted(), gate, stop, TIMEOUTS)).await;
    });
    let mut builder = h2::client::Builder::new();
    builder.initial_window_size(1 << 30);
    builder.initial_connection_window_size(1 << 30);
    let (client, connection) = builder.handshake::<_, Bytes>(client).await.unwrap();
    tokio::spawn(connection);
    client
}

fn message(bytes: usize) -> Bytes {
    framed(&vec![0_u8; bytes]).unwrap()
}

async fn round_trips(client: SendRequest<Bytes>, path: &str, message: Bytes) -> u128 {
    let started = Instant::now();
    let request = Request::post(format!("http://m/{path}")).body(()).unwrap();
    let mut client = client.ready().await.unwrap();
    let (response, mut body) = client.send_request(request, false).unwrap();
    body.send_data(message, true).unwrap();
    let mut response = timeout(LONG, response).await.unwrap().unwrap();
    while let Some(data) = response.body_mut().data().await {
        data.unwrap();
    }
    started.elapsed().as_millis() / ROUND_TRIP.as_millis()
}

#[tokio::test(start_paused = true)]
async fn a_limit_adds_one_round_trip_to_a_large_request_and_none_to_a_response() {
    for (budget, expected) in [(Budget::default(), 1), (BUDGET, 2)] {
        let client = connect(&Memory::new(budget), Arc::default()).await;
        assert_eq!(
            round_trips(client.clone(), "put", message(LARGE)).await,
            expected
        );
        assert_eq!(round_trips(client, "get", message(1)).await, 1);
    }
}

#[tokio::test(start_paused = true)]
async fn a_long_stream_keeps_its_small_window_and_never_stalls() {
    let client = connect(&Memory::new(BUDGET), Arc::default()).await;
    assert!(round_trips(client, "stream", message(200 << 16)).await >= 200);
}

#[tokio::test(start_paused = true)]
async fn waiting_requests_send_one_small_window_and_block_no_other_call() {
    const CALLS: usize = 250;
    for connections in [1, 50] {
        let (memory, sent) = (Memory::new(BUDGET), Arc::new(AtomicUsize::new(0)));
        let mut all = memory.reserve(Pool::Requests);
        all.resize(BUDGET.pool(Pool::Requests).unwrap());
        let mut clients = Vec::new();
        for _ in 0..connections {
            clients.push(connect(&memory, sent.clone()).await);
        }
        let (large, mut calls) = (message(300_000), tokio::task::JoinSet::new());
        for client in clients.iter().cycle().take(CALLS) {
            calls.spawn(round_trips(client.clone(), "put", large.clone()));
        }
        sleep(10 * ROUND_TRIP).await;
        assert!(sent.load(Relaxed) < CALLS * (65 << 10));
        assert_eq!(round_trips(clients[0].clone(), "put", message(1)).await, 1);
        drop(all);
        calls.join_all().await;
    }
}
