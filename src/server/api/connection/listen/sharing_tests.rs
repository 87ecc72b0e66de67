//! Streams that share a slow connection, with a paused clock.

use super::distance_tests::serve;
use crate::api::connection::http_fallback::{HttpBody, HttpFallback};
use crate::api::connection::window::RequestBody;
use bytes::Bytes;
use futures_util::stream::{self, StreamExt};
use h2::RecvStream;
use h2::client::SendRequest;
use http::{Request, Response};
use http_body::Frame;
use http_body_util::StreamBody;
use quorate_base::env::network::BoxFuture;
use quorate_base::memory::Budget;
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt, copy, duplex, split};
use tokio::time::{sleep, timeout};

const TICK: Duration = Duration::from_millis(1);
const BYTES_PER_TICK: usize = 8 << 10;
const EVENTS: u32 = 1000;

/// Serves an endless list, or small events: one per tick, or all at once. No stream ends.
struct Handler;

impl HttpFallback for Handler {
    fn answer(&self, request: Request<RequestBody>) -> BoxFuture<'static, Response<HttpBody>> {
        let events = stream::iter(0..EVENTS).map(|it| Bytes::from(it.to_be_bytes().to_vec()));
        let delayed = |event| async move {
            sleep(TICK).await;
            event
        };
        let chunks = match request.uri().path() {
            "/list" => stream::repeat(Bytes::from(vec![0; 64 << 10])).boxed(),
            "/trickle" => events.then(delayed).boxed(),
            _ => events.boxed(),
        };
        let frames = chunks.chain(stream::pending()).map(Frame::data).map(Ok);
        let body: HttpBody = Box::pin(StreamBody::new(frames));
        Box::pin(std::future::ready(Response::new(body)))
    }
}

async fn connect(budget: Budget) -> SendRequest<Bytes> {
    let ((client, near), (far, server)) = (duplex(1 << 16), duplex(1 << 16));
    let (mut near, mut far) = (split(near), split(far));
    tokio::spawn(async move { copy(&mut near.0, &mut far.1).await });
    tokio::spawn(async move {
        let mut bytes = vec![0; BYTES_PER_TICK];
        while let Ok(read @ 1..) = far.0.read(&mut bytes).await {
            near.1.write_all(&bytes[..read]).await.ok();
            sleep(TICK).await;
        }
    });
    serve(Handler, budget, client, server).await
}

async fn get(client: &SendRequest<Bytes>, path: &str) -> RecvStream {
    let request = Request::get(format!("http://m/{path}")).body(()).unwrap();
    let mut client = client.clone().ready().await.unwrap();
    let (response, _) = client.send_request(request, true).unwrap();
    response.await.unwrap().into_body()
}

/// With a frame for each event, they would take 4,000 ticks.
#[tokio::test(start_paused = true)]
async fn small_messages_keep_up_beside_lists() {
    let expected = Vec::from_iter((0..EVENTS).flat_map(u32::to_be_bytes));
    for limit in [None, Some(256 << 20)] {
        let client = connect(Budget { limit }).await;
        let _lists = [get(&client, "list").await, get(&client, "list").await];
        for (path, ticks) in [("burst", 100), ("trickle", EVENTS + 100)] {
            let (mut events, mut received) = (get(&client, path).await, Vec::<u8>::new());
            let all = timeout(TICK * ticks, async {
                while received.len() < expected.len() {
                    received.extend(events.data().await.unwrap().unwrap());
                }
            });
            assert!(all.await.is_ok(), "{path}: only {} bytes", received.len());
            assert_eq!(received, expected);
        }
    }
}
