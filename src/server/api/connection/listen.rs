//! Accepting clients: gRPC and plain HTTP on one port.

use crate::api::connection::gate::{Admission, Entrance, Gate};
use crate::api::connection::http_fallback::{self, HttpClient};
use crate::api::connection::label::Label;
use crate::api::connection::protocol_detection::{self, Opening, Protocol};
use crate::api::connection::serving_threads::ServingThreads;
use crate::api::connection::window::{
    LIBRARY_WINDOW_BYTES, RequestBody, STREAM_WINDOW_BYTES, Window, Windows,
};
use crate::api::connection::window_writer::WindowWriter;
use crate::api::grpc::framing::HEADER_LIST_BYTES_MAX;
use crate::api::grpc::upload::WINDOW;
use crate::api::messages::status::Unserved;
use crate::loops::seat;
use http::Request;
use http_body_util::Either;
use hyper::body::Incoming;
use hyper::server::conn::{http1, http2};
use hyper::service::service_fn;
use hyper_util::rt::{TokioIo, TokioTimer};
use quorate_base::connections::{Connection, Connections};
use quorate_base::env::tasks::TaskSet;
use quorate_base::env::write_buffer::buffered;
use quorate_base::env::{Listener, Stream};
use quorate_node::Coalesced;
use quorate_node::host;
use std::convert::Infallible;
use std::future::poll_fn;
use std::io;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;

const TIMEOUTS: Timeouts = Timeouts {
    // As in etcd.
    first_bytes: Duration::from_secs(120),
    // etcd never closes an idle connection. This timeout must outlast those of clients' connection pools, or a POST
    // that is sent just as we close the connection would fail.
    head: Duration::from_secs(2 * 3600),
};
/// The read buffer of an HTTP/1.1 connection. It limits the size of a request's head, and of each read of a body.
const HTTP1_BUFFER_BYTES: usize = 64 * 1024;
/// After this many bytes, a busy connection yields to the other connections on its thread. That is about fifty small
/// calls.
const TURN_READ_BYTES: usize = 16 * 1024;
const TURN_WRITTEN_BYTES: usize = 128 * 1024;
/// How much of one response HTTP/2 buffers. This is hyper's default.
const SEND_BUFFER_BYTES: usize = 400 * 1024;
/// How many requests a client can cancel before this member has accepted them. Exceeding this is treated as an attack
/// (CVE-2023-44487), and closes the connection with all its calls.
///
/// The default of 20 is too low: a normal client soon exceeds it if its deadlines expire while the member stalls. This
/// value is more than the number of requests that one turn can read (`TURN_READ_BYTES`).
const CANCELLED_MAX: usize = 4096;
/// At shutdown, requests that are still running after this time are aborted.
const STOP_GRACE: Duration = Duration::from_secs(5);
/// The pause after a failed accept. The likely cause is a lack of file descriptors, so wait for clients to disconnect.
const ACCEPT_PAUSE: Duration = Duration::from_millis(50);
/// How long a client gets to close its end after a graceful close.
const LINGER: Duration = Duration::from_millis(200);

/// Timeouts for reading from a client.
#[derive(Clone, Copy)]
struct Timeouts {
    /// The time allowed for a new connection's first bytes.
    first_bytes: Duration,
    /// The time allowed for the head of an HTTP/1.1 request, counted from the end of the previous request.
    head: Duration,
}

/// Serves clients until `stop` turns true or its sender is dropped. Then lets running requests finish, closes all
/// connections and returns.
///
/// As in etcd, concurrent streams are unlimited by default, because one client's thousands of watchers and pending
/// requests share a connection. The node's admission control and the message size limit bound the load instead.
/// Connections are limited to the process's open file limit, minus the files that it needs itself. Further connections
/// wait, and can only run the requests that [`is_check`] lists.
pub async fn serve(
    mut listener: Box<dyn Listener>,
    gate: Gate,
    threads: ServingThreads,
    mut stop: watch::Receiver<bool>,
) {
    // Connections learn of the stop only once the port is closed. A client that reconnected sooner would be accepted and then
    // reset, and couldn't tell whether its call had run.
    let (mut connections, closed) = (TaskSet::new(), watch::Sender::new(false));
    let shared = gate.connections.clone();
    let slots = shared.unwrap_or_else(|| Connections::limited_to(listener.connections_max()));
    loop {
        tokio::select! {
            accepted = accept(listener.as_mut(), &slots) => match accepted {
                Ok(stream) => {
                    let slot = slots.add(host(stream.peer()));
                    let (gate, stop) = (gate.clone(), closed.subscribe());
                    threads.spawn(&mut connections, stream, |stream| async move {
                        tokio::select! {
                            biased;
                            () = serve_connection(stream, slot.connection(), gate, stop, TIMEOUTS) => {}
                            () = slot.evicted() => {}
                        }
                    });
                }
                Err(error) => {
                    tracing::warn!(%error, "cannot accept client connection");
                    tokio::time::sleep(ACCEPT_PAUSE).await;
                }
            },
            Some(_) = connections.join_next() => {}
            () = stopped(&mut stop) => break,
        }
    }
    drop(listener);
    closed.send_replace(true);
    let finished = async { while connections.join_next().await.is_some() {} };
    if tokio::time::timeout(STOP_GRACE, finished).await.is_err() {
        connections.shutdown().await;
    }
}

/// Waits until the connection limit allows another connection, and accepts it.
async fn accept(listener: &mut dyn Listener, slots: &Connections) -> io::Result<Stream> {
    slots.wait_for_room().await;
    listener.accept().await
}

/// Whether a request is a health check, or one that `quorate doctor` makes.
fn is_check(path: &str) -> bool {
    path.starts_with("/livez")
        || path.starts_with("/readyz")
        || matches!(
            path,
            "/health"
                | "/metrics"
                | "/version"
                | "/grpc.health.v1.Health/Check"
                | "/etcdserverpb.Auth/Authenticate"
                | "/quorate.v1.Insight/Diagnose"
                | "/quorate.v1.Insight/Bundle"
                | "/quorate.v1.Insight/Writers"
                | "/quorate.v1.Teams/Top"
        )
}

async fn stopped(stop: &mut watch::Receiver<bool>) {
    // A dropped sender counts as a request to stop.
    stop.wait_for(|stop| *stop).await.ok();
}

async fn serve_connection(
    stream: Stream,
    connection: Arc<Connection>,
    gate: Gate,
    mut stop: watch::Receiver<bool>,
    timeouts: Timeouts,
) {
    if gate.budget.limit.is_some() {
        // Keep socket buffers small, because they count against a cgroup's memory limit too.
        stream.limit_unsent_bytes();
    }
    let client = HttpClient {
        address: stream.peer().into(),
        is_secure: stream.is_secure(),
        common_name: stream.common_name().cloned(),
    };
    let peer = client.address.clone();
    let begun = tokio::select! {
        begun = tokio::time::timeout(timeouts.first_bytes, protocol_detection::detect(stream)) => begun,
        () = stopped(&mut stop) => return,
    };
    let entrance = Arc::new(Entrance::new(gate, connection, client));
    let ended = match begun {
        Ok(Ok((opening, Protocol::Http2))) => serve_http2(opening, entrance, &mut stop).await,
        Ok(Ok((opening, Protocol::Http1))) => {
            serve_http1(opening, entrance, &mut stop, timeouts).await
        }
        Ok(Err(error)) if error.kind() == io::ErrorKind::InvalidData => {
            tracing::warn!("remote-addr" = &*peer, %error, "rejected connection on client endpoint");
            return;
        }
        Ok(Err(error)) => {
            tracing::debug!(peer = &*peer, %error, "client disconnected before sending a request");
            return;
        }
        Err(_) => {
            tracing::debug!(peer = &*peer, "client connected but sent nothing");
            return;
        }
    };
    if let Err(error) = ended {
        tracing::debug!(peer = &*peer, %error, "client connection closed");
    }
}

/// Serves gRPC calls and plain HTTP requests on one HTTP/2 connection.
async fn serve_http2(
    mut opening: Opening,
    entrance: Arc<Entrance>,
    stop: &mut watch::Receiver<bool>,
) -> hyper::Result<()> {
    let (gate, host) = (&entrance.gate, entrance.host());
    let windows = Windows::starting_at(gate.budget.per_stream(STREAM_WINDOW_BYTES));
    let label = Label {
        secret: gate.secret,
    };
    let readers = opening.track_streams(label, windows.clone());
    if !entrance.connection.is_admitted() {
        // As at a closed gate, a gRPC client that gets no SETTINGS frame uses another member.
        tokio::select! {
            biased;
            () = entrance.connection.admitted() => {}
            () = opening.first_request() => {}
            () = stopped(stop) => return Ok(()),
        }
    }
    let held = tokio::select! {
        biased;
        held = gate.greets(&mut opening, host) => held,
        () = stopped(stop) => return Ok(()),
    };
    let (opening, buffer) = buffered(WindowWriter::new(opening, windows.clone()));
    buffer.limit_turns(TURN_READ_BYTES, TURN_WRITTEN_BYTES);
    let builder = http2_settings(gate, windows.is_some());
    let for_calls = entrance.clone();
    let service = service_fn(move |mut request: Request<Incoming>| {
        let entrance = for_calls.clone();
        let stream = label.take(&mut request);
        let window = stream.and_then(|stream| Some(windows.as_ref()?.open(stream)));
        let reader = stream.map(|stream| readers.open(stream));
        let for_upload = window.clone().map(Window::widener);
        let request = request.map(|body| RequestBody {
            body,
            window,
            reader,
        });
        WINDOW.scope(for_upload, async move {
            let is_check = is_check(request.uri().path());
            let _check = entrance.connection.begin_request(is_check).await;
            let port = entrance.port(&request).await;
            let response = match port.grpc {
                Some(service) if http_fallback::is_call(&request) => {
                    seat::note_call();
                    let response = service.answer(request).await;
                    if let Some(&form) = response.extensions().get::<Unserved>() {
                        entrance.refused.notify_one();
                        if let Unserved::RefusedStream(delay) = form {
                            Box::pin(tokio::time::sleep(delay)).await;
                            return Err(h2::Error::from(h2::Reason::REFUSED_STREAM));
                        }
                    }
                    response.map(Either::Left)
                }
                // Boxed, like the infrequent gRPC calls, to keep this future small.
                _ => {
                    seat::leave_rafts_loop().await;
                    Box::pin(port.http.answer(request)).await.map(Either::Right)
                }
            };
            Ok(response.map(Coalesced::new))
        })
    });
    let mut connection = pin!(builder.serve_connection(TokioIo::new(opening), service));
    let turns = poll_fn(|context| {
        seat::note_turn();
        buffer.turn(connection.as_mut(), context)
    });
    tokio::select! {
        ended = turns => return ended,
        () = stopped(stop) => {}
        // This client was admitted only because the member had no leader. Now it has one, but catching up can take a
        // long time. Close the connection, so that the client reconnects and waits at the gate.
        () = gate.becomes(Admission::None), if held.is_some() => {}
        () = entrance.refused.notified(), if held.is_some() => gate.expect_reconnect(host, held.unwrap_or_default()),
    }
    connection.as_mut().graceful_shutdown();
    let ended = poll_fn(|context| buffer.turn(connection.as_mut(), context)).await;
    // A call that was sent before the client saw our GOAWAY may still be arriving. Keep the connection open briefly,
    // because the client must read the GOAWAY to know that the call never ran.
    tokio::time::timeout(LINGER, buffer.drain()).await.ok();
    ended
}

fn http2_settings(gate: &Gate, has_own_windows: bool) -> http2::Builder<seat::Executor> {
    let stream_window = match has_own_windows {
        true => LIBRARY_WINDOW_BYTES,
        false => STREAM_WINDOW_BYTES,
    };
    let mut builder = http2::Builder::new(seat::Executor);
    builder
        .timer(TokioTimer::new())
        .auto_date_header(false)
        .max_concurrent_streams(gate.streams_max)
        .max_header_list_size(HEADER_LIST_BYTES_MAX)
        .max_pending_accept_reset_streams(CANCELLED_MAX)
        // Disable this limit. h2 counts every refused stream, and every frame that was in flight when we ended its
        // stream. By default, it closes the connection after 1,024 of them, over any length of time.
        .max_local_error_reset_streams(None)
        .keep_alive_interval(gate.keepalive.map(|it| it.interval))
        .keep_alive_timeout(gate.keepalive.unwrap_or_default().timeout)
        .initial_stream_window_size(u32::try_from(stream_window).ok())
        .initial_connection_window_size(gate.budget.connection_window())
        .max_send_buf_size(gate.budget.per_stream(SEND_BUFFER_BYTES));
    builder
}

/// Serves HTTP/1.1 requests one at a time. The protocol has no pings, so a connection that is idle for too long is
/// closed.
async fn serve_http1(
    opening: Opening,
    entrance: Arc<Entrance>,
    stop: &mut watch::Receiver<bool>,
    timeouts: Timeouts,
) -> hyper::Result<()> {
    let service = service_fn(move |request: Request<Incoming>| {
        let request = request.map(RequestBody::from);
        let entrance = entrance.clone();
        async move {
            let is_check = is_check(request.uri().path());
            let _check = entrance.connection.begin_request(is_check).await;
            let port = entrance.port(&request).await;
            Ok::<_, Infallible>(port.http.answer(request).await)
        }
    });
    let mut builder = http1::Builder::new();
    builder
        .timer(TokioTimer::new())
        .header_read_timeout(timeouts.head)
        .max_buf_size(HTTP1_BUFFER_BYTES);
    let connection = builder.serve_connection(TokioIo::new(opening), service);
    tokio::pin!(connection);
    tokio::select! {
        ended = &mut connection => ended,
        () = stopped(stop) => {
            connection.as_mut().graceful_shutdown();
            connection.await
        }
    }
}

#[cfg(test)]
mod distance_tests;
#[cfg(test)]
mod flood_tests;
#[cfg(test)]
mod sharing_tests;

#[cfg(test)]
mod tests {
    use super::*;
    use crate::api::connection::frames::{DATA, HEADERS, PREFACE, SETTINGS};
    use crate::api::connection::gate::Port;
    use crate::api::connection::http_fallback::{HttpBody, HttpFallback};
    use http::Response;
    use http_body_util::Empty;
    use quorate_base::env::network::BoxFuture;
    use tokio::io::{AsyncReadExt, AsyncWriteExt, DuplexStream};

    /// `SHORT` is for timeouts that a test waits for, and `LONG` for those that must not expire.
    const SHORT: Duration = Duration::from_millis(50);
    const LONG: Duration = Duration::from_secs(3600);

    pub(super) fn admitted() -> Arc<Connection> {
        Connections::default().add("test").connection()
    }

    /// Returns an empty response to every request.
    struct EmptyHandler;

    impl HttpFallback for EmptyHandler {
        fn answer(&self, _request: Request<RequestBody>) -> BoxFuture<'static, Response<HttpBody>> {
            Box::pin(async { Response::new(Box::pin(Empty::new()) as HttpBody) })
        }
    }

    /// Sends the bytes, keeps the client's side open, and returns everything received until the server closes.
    async fn response_to(sent: &[u8], timeouts: Timeouts) -> Vec<u8> {
        let (client, server) = tokio::io::duplex(4096);
        let (_keep, stop) = watch::channel(false);
        let port = Port {
            grpc: None,
            http: Arc::new(EmptyHandler),
        };
        let server = Stream::new(server, "test".to_owned());
        let (received, ()) = tokio::join!(
            exchange(client, sent),
            serve_connection(server, admitted(), Gate::open(port), stop, timeouts)
        );
        received
    }

    async fn exchange(mut client: DuplexStream, sent: &[u8]) -> Vec<u8> {
        // Ignore errors, because it doesn't matter how the server closes the connection.
        client.write_all(sent).await.ok();
        let mut received = Vec::new();
        client.read_to_end(&mut received).await.ok();
        received
    }

    #[tokio::test]
    async fn connection_without_a_complete_preface_times_out() {
        let timeouts = Timeouts {
            first_bytes: SHORT,
            head: LONG,
        };
        assert!(response_to(b"", timeouts).await.is_empty());
        assert!(
            response_to(b"PRI * HTTP/2.0\r\n\r\nSM", timeouts)
                .await
                .is_empty()
        );
    }

    #[tokio::test]
    async fn incomplete_request_head_times_out() {
        let timeouts = Timeouts {
            first_bytes: LONG,
            head: SHORT,
        };
        let received = response_to(b"GET /health HTTP/1.1\r\nhost: m\r\nx-slow: ", timeouts).await;
        assert!(!received.starts_with(b"HTTP/1.1 200"), "{received:?}");
        // After one complete request, the server responds and then closes the idle connection.
        let received = response_to(b"GET /health HTTP/1.1\r\nhost: m\r\n\r\n", timeouts).await;
        assert!(received.starts_with(b"HTTP/1.1 200"), "{received:?}");
    }

    #[tokio::test]
    async fn an_oversized_request_head_is_rejected() {
        let timeouts = Timeouts {
            first_bytes: LONG,
            head: LONG,
        };
        let line = format!("x-long: {}\r\n", "a".repeat(1000));
        let head = format!("GET / HTTP/1.1\r\nhost: m\r\n{}", line.repeat(90));
        let received = response_to(head.as_bytes(), timeouts).await;
        assert!(received.starts_with(b"HTTP/1.1 431"), "{received:?}");
    }

    /// An HTTP/2 frame.
    fn frame(kind: u8, flags: u8, stream: u32, payload: &[u8]) -> Vec<u8> {
        let length = u8::try_from(payload.len()).unwrap();
        let head = [0, 0, length, kind, flags];
        [&head[..], &stream.to_be_bytes(), payload].concat()
    }

    #[tokio::test(start_paused = true)]
    async fn an_unresponsive_client_is_disconnected_only_after_the_keepalive_timeout() {
        use quorate_base::config::Keepalive;
        let short = Keepalive {
            interval: Duration::from_secs(30),
            timeout: Duration::from_secs(5),
        };
        for (keepalive, seconds) in [
            (Some(Keepalive::default()), Some(7220)),
            (Some(short), Some(35)),
            (None, None),
        ] {
            let (mut client, server) = tokio::io::duplex(4096);
            let preface = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";
            let sent = [&preface[..], &frame(4, 0, 0, &[])].concat();
            client.write_all(&sent).await.unwrap();
            let (_keep, stop) = watch::channel(false);
            let port = Port {
                grpc: None,
                http: Arc::new(EmptyHandler),
            };
            let gate = Gate::open(port).with_keepalive(keepalive);
            let server = Stream::new(server, "test".to_owned());
            let started = tokio::time::Instant::now();
            let served = Box::pin(serve_connection(server, admitted(), gate, stop, TIMEOUTS));
            let closed = tokio::time::timeout(24 * LONG, served).await;
            assert_eq!(closed.ok().map(|()| started.elapsed().as_secs()), seconds);
        }
    }

    /// `GET /` over http, from HPACK's static table, with the flags `END_HEADERS` and `END_STREAM`.
    fn ask(stream: u32) -> Vec<u8> {
        frame(HEADERS, 5, stream, &[0x82, 0x86, 0x84])
    }

    /// Checks that a request is still answered after these frames, which must use streams below 100,000.
    async fn assert_survives(frames: impl Iterator<Item = Vec<u8>>) {
        const GOAWAY: u8 = 7;
        let mut sent = [&PREFACE[..], &frame(SETTINGS, 0, 0, &[])].concat();
        sent.extend(frames.flatten());
        sent.extend(ask(100_001));
        sent.extend(frame(GOAWAY, 0, 0, &[0; 8]));
        let timeouts = Timeouts {
            first_bytes: LONG,
            head: LONG,
        };
        let received = response_to(&sent, timeouts).await;
        let answer = &ask(100_001)[3..9];
        assert!(
            received.windows(answer.len()).any(|bytes| bytes == answer),
            "{}",
            received[received.len().saturating_sub(100)..].escape_ascii()
        );
    }

    #[tokio::test]
    async fn connection_survives_a_burst_of_cancelled_requests() {
        let cancelled = |stream| [ask(stream), frame(3, 0, stream, &[0, 0, 0, 8])];
        assert_survives((1..20_000).step_by(2).flat_map(cancelled)).await;
    }

    #[tokio::test]
    async fn connection_survives_many_messages_for_streams_that_have_ended() {
        // Opening a stream ends all unused ones below it.
        let late = (1..4000).step_by(2).map(|it| frame(DATA, 1, it, &[0; 5]));
        assert_survives(std::iter::once(ask(4001)).chain(late)).await;
    }
}
