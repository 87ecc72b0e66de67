//! Clients that send many small frames, with a paused clock.

use super::distance_tests::serve;
use crate::api::connection::http_fallback::{HttpBody, HttpFallback};
use crate::api::connection::window::RequestBody;
use bytes::Bytes;
use h2::SendStream;
use h2::client::{ResponseFuture, SendRequest};
use http::{Request, Response};
use http_body_util::{BodyExt, Full};
use quorate_base::env::network::BoxFuture;
use quorate_base::memory::Budget;
use std::time::Duration;
use tokio::io::duplex;
use tokio::time::{sleep, timeout};

const TICK: Duration = Duration::from_millis(1);
/// Longer than any client here needs for sending.
const STALL: Duration = Duration::from_secs(60);
const LIMITS: [Option<usize>; 2] = [None, Some(256 << 20)];

/// Returns the first `bytes` of a request's body, without waiting for its end. The path is `/pace/bytes`.
struct Echo;

impl HttpFallback for Echo {
    fn answer(&self, request: Request<RequestBody>) -> BoxFuture<'static, Response<HttpBody>> {
        Box::pin(async move {
            let (head, mut body) = request.into_parts();
            let (pace, bytes) = head.uri.path().rsplit_once('/').unwrap();
            let (bytes, mut read, mut frames) = (bytes.parse().unwrap(), Vec::new(), 0);
            if pace == "/stalled" {
                sleep(STALL).await;
            }
            while read.len() < bytes {
                read.extend(body.frame().await.unwrap().unwrap().into_data().unwrap());
                frames += 1;
                if pace == "/slow" {
                    sleep(3 * TICK).await;
                }
            }
            // h2 needs about 256 bytes for each unread frame, so small frames must be merged while the handler stalls.
            assert!(pace != "/stalled" || frames * 256 <= bytes, "{frames}");
            Response::new(Box::pin(Full::new(Bytes::from(read))) as HttpBody)
        })
    }
}

struct Call {
    expected: Bytes,
    unsent: Bytes,
    request: SendStream<Bytes>,
    response: ResponseFuture,
}

impl Call {
    async fn begin(client: &SendRequest<Bytes>, pace: &str, bytes: usize) -> Self {
        let request = Request::post(format!("http://m/{pace}/{bytes}"));
        let mut client = client.clone().ready().await.unwrap();
        let sent = client.send_request(request.body(()).unwrap(), false);
        let (response, request) = sent.unwrap();
        let expected = Bytes::from_iter((0..251).cycle().take(bytes));
        Self {
            unsent: expected.clone(),
            expected,
            request,
            response,
        }
    }

    fn send_frame(&mut self, bytes: usize) {
        let payload = self.unsent.split_to(bytes);
        self.request.send_data(payload, false).unwrap();
    }

    async fn assert_echoed_within(self, limit: Duration) {
        let response = timeout(limit, self.response).await.unwrap().unwrap();
        let (mut body, mut echoed) = (response.into_body(), Vec::new());
        while let Some(data) = body.data().await {
            echoed.extend(data.unwrap());
        }
        assert!(echoed == self.expected);
    }
}

async fn connect(limit: Option<usize>) -> SendRequest<Bytes> {
    let (client, server) = duplex(1 << 16);
    serve(Echo, Budget { limit }, client, server).await
}

/// Checks that another call doesn't wait for the stalled ones, and that those lose nothing.
async fn assert_all_are_served(client: &SendRequest<Bytes>, stalled: Vec<Call>) {
    sleep(TICK).await;
    let mut other = Call::begin(client, "fast", 5).await;
    other.send_frame(5);
    other.assert_echoed_within(STALL / 4).await;
    for call in stalled {
        call.assert_echoed_within(2 * STALL).await;
    }
}

#[tokio::test(start_paused = true)]
async fn small_frames_that_arrive_one_by_one_do_not_pile_up() {
    const FRAMES: usize = 2000;
    for limit in LIMITS {
        let (client, mut calls) = (connect(limit).await, Vec::new());
        for _ in 0..36 {
            calls.push(Call::begin(&client, "stalled", 5 * FRAMES).await);
        }
        for _ in 0..FRAMES {
            calls.iter_mut().for_each(|call| call.send_frame(5));
            sleep(TICK).await;
        }
        assert_all_are_served(&client, calls).await;
    }
}

#[tokio::test(start_paused = true)]
async fn streams_that_fill_their_windows_with_small_frames_block_only_themselves() {
    const FRAMES: usize = 11_000;
    for limit in LIMITS {
        let (client, mut calls) = (connect(limit).await, Vec::new());
        for _ in 0..5 {
            let mut call = Call::begin(&client, "stalled", 200 * FRAMES).await;
            (0..FRAMES).for_each(|_| call.send_frame(200));
            calls.push(call);
        }
        assert_all_are_served(&client, calls).await;
    }
}

#[tokio::test(start_paused = true)]
async fn frames_of_any_size_arrive_in_order_without_waiting_for_more() {
    const SIZES: [usize; 9] = [5, 0, 1, 1023, 1024, 7, 20_000, 300, 5];
    const ROUNDS: usize = 150;
    for (limit, pace) in LIMITS
        .into_iter()
        .flat_map(|it| [(it, "slow"), (it, "fast")])
    {
        let client = connect(limit).await;
        let mut call = Call::begin(&client, pace, ROUNDS * SIZES.iter().sum::<usize>()).await;
        for (number, size) in SIZES.repeat(ROUNDS).into_iter().enumerate() {
            call.send_frame(size);
            if number % 4 == 0 {
                sleep(TICK).await;
            }
        }
        call.assert_echoed_within(STALL).await;
    }
}
