//! Accepting clients: gRPC and plain HTTP on one port.

use crate::api::connection::gate::{Admission, Entrance, Gate};
use crate::api::connection::http_fallback::{self, HttpClient};
use crate::api::connection::protocol_detection::{self, Opening, Protocol};
use crate::api::connection::serving_threads::ServingThreads;
use crate::api::grpc::framing::HEADER_LIST_BYTES_MAX;
use crate::api::messages::status::{Library, Unserved};
use crate::env::write_buffer::buffered;
use crate::env::{Listener, Stream};
use http_body_util::Either;
use hyper::server::conn::{http1, http2};
use hyper::service::service_fn;
use hyper_util::rt::{TokioExecutor, TokioIo, TokioTimer};
use std::convert::Infallible;
use std::future::poll_fn;
use std::io;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, watch};
use tokio::task::JoinSet;

const PATIENCE: Patience = Patience {
    // As in etcd.
    beginning: Duration::from_secs(120),
    // etcd never closes an idle connection. Clients' pools must drop theirs first, or a POST that crosses our close fails.
    head: Duration::from_secs(2 * 3600),
};
/// Of an HTTP/1.1 connection: bounds the head of a request, and what is read of a body at once.
const HTTP1_BUFFER_BYTES: usize = 64 * 1024;
/// Room for one request of the largest size without a round trip for the window.
const STREAM_WINDOW_BYTES: u32 = 2 * 1024 * 1024;
const CONNECTION_WINDOW_BYTES: u32 = 8 * 1024 * 1024;
/// Requests that a client may have cancelled before this member looked at them, without losing its connection and all
/// that goes on there. More is an attack (CVE-2023-44487); by default it would be 20, which a client whose
/// deadlines pass while a member stalls has soon.
const CANCELLED_MAX: usize = 4096;
/// After this running requests are cut off.
const STOP_GRACE: Duration = Duration::from_secs(5);
/// Out of file descriptors, most likely: give clients time to go.
const ACCEPT_PAUSE: Duration = Duration::from_millis(50);

/// How long a client is waited for.
#[derive(Clone, Copy)]
struct Patience {
    /// A connection must begin within this.
    beginning: Duration,
    /// The head of an HTTP/1.1 request must be here within this, counted from the end of the request
    /// before it.
    head: Duration,
}

/// Serves clients until `stop` turns true (or its sender is gone); then lets running requests
/// finish, closes every connection and returns.
///
/// Concurrent streams of a connection are not limited, as in etcd: one client's thousands of
/// watchers and waiting requests share a connection. What is bounded is inside: the node's own
/// admission, and the message size. Connections are as many as the process may have files open, less
/// what it needs itself; one more waits in the kernel's queue.
pub async fn serve(
    mut listener: Box<dyn Listener>,
    gate: Gate,
    threads: ServingThreads,
    mut stop: watch::Receiver<bool>,
) {
    let mut connections = JoinSet::new();
    let connections_max = listener.connections_max().min(Semaphore::MAX_PERMITS);
    let room = Arc::new(Semaphore::new(connections_max));
    loop {
        tokio::select! {
            accepted = accept(listener.as_mut(), &room) => match accepted {
                Ok((stream, permit)) => {
                    let (gate, stop) = (gate.clone(), stop.clone());
                    threads.spawn(&mut connections, stream, |stream| async move {
                        serve_connection(stream, gate, stop, PATIENCE).await;
                        drop(permit);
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
    let finished = async { while connections.join_next().await.is_some() {} };
    if tokio::time::timeout(STOP_GRACE, finished).await.is_err() {
        connections.shutdown().await;
    }
}

/// The next connection, once there is room for it.
async fn accept(
    listener: &mut dyn Listener,
    room: &Arc<Semaphore>,
) -> io::Result<(Stream, OwnedSemaphorePermit)> {
    let permit = room.clone().acquire_owned().await;
    let permit = permit.map_err(io::Error::other)?;
    Ok((listener.accept().await?, permit))
}

async fn stopped(stop: &mut watch::Receiver<bool>) {
    // A sender that is gone cannot say stop any more.
    stop.wait_for(|stop| *stop).await.ok();
}

async fn serve_connection(
    stream: Stream,
    gate: Gate,
    mut stop: watch::Receiver<bool>,
    patience: Patience,
) {
    let client = HttpClient {
        address: stream.peer().into(),
        is_secure: stream.is_secure(),
        common_name: stream.common_name().cloned(),
    };
    let peer = client.address.clone();
    let begun = tokio::select! {
        begun = tokio::time::timeout(patience.beginning, protocol_detection::detect(stream)) => begun,
        () = stopped(&mut stop) => return,
    };
    let entrance = Arc::new(Entrance::new(gate, client));
    let ended = match begun {
        Ok(Ok((opening, Protocol::Http2))) => serve_http2(opening, entrance, &mut stop).await,
        Ok(Ok((opening, Protocol::Http1))) => {
            serve_http1(opening, entrance, &mut stop, patience).await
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

/// Calls and whatever else comes, on one connection.
async fn serve_http2(
    mut opening: Opening,
    entrance: Arc<Entrance>,
    stop: &mut watch::Receiver<bool>,
) -> hyper::Result<()> {
    let (gate, host) = (&entrance.gate, entrance.host());
    let held = tokio::select! {
        biased;
        held = gate.greets(&mut opening, host) => held,
        () = stopped(stop) => return Ok(()),
    };
    let (streams_max, keepalive) = (gate.streams_max, gate.keepalive);
    let for_calls = entrance.clone();
    let service = service_fn(move |request| {
        let entrance = for_calls.clone();
        async move {
            let port = entrance.port(&request).await;
            Ok(match port.grpc {
                Some(service) if http_fallback::is_call(&request) => {
                    let response = service.answer(request).await;
                    if let Some(&Unserved(library)) = response.extensions().get() {
                        entrance.refused.notify_one();
                        if library == Library::JavaOrNode {
                            return Err(h2::Error::from(h2::Reason::REFUSED_STREAM));
                        }
                    }
                    response.map(Either::Left)
                }
                // In a box, as the rare calls of gRPC.
                _ => Box::pin(port.http.answer(request)).await.map(Either::Right),
            })
        }
    });
    let mut builder = http2::Builder::new(TokioExecutor::new());
    builder
        .timer(TokioTimer::new())
        .auto_date_header(false)
        .max_concurrent_streams(streams_max)
        .max_header_list_size(HEADER_LIST_BYTES_MAX)
        .max_pending_accept_reset_streams(CANCELLED_MAX)
        .initial_stream_window_size(STREAM_WINDOW_BYTES)
        .initial_connection_window_size(CONNECTION_WINDOW_BYTES)
        .keep_alive_interval(keepalive.map(|it| it.interval))
        .keep_alive_timeout(keepalive.unwrap_or_default().timeout);
    let (opening, buffer) = buffered(opening);
    let mut connection = pin!(builder.serve_connection(TokioIo::new(opening), service));
    tokio::select! {
        ended = poll_fn(|context| buffer.turn(connection.as_mut(), context)) => return ended,
        () = stopped(stop) => {}
        // The member has found a leader, and catching up can take long. The client reconnects, and waits at the gate.
        () = gate.becomes(Admission::None), if held.is_some() => {}
        () = entrance.refused.notified(), if held.is_some() => gate.send_away(host, held.unwrap_or_default()),
    }
    connection.as_mut().graceful_shutdown();
    poll_fn(|context| buffer.turn(connection.as_mut(), context)).await
}

/// One request after the other. There are no pings here: a connection that is silent for
/// too long between two requests is closed.
async fn serve_http1(
    opening: Opening,
    entrance: Arc<Entrance>,
    stop: &mut watch::Receiver<bool>,
    patience: Patience,
) -> hyper::Result<()> {
    let service = service_fn(move |request| {
        let entrance = entrance.clone();
        async move {
            let port = entrance.port(&request).await;
            Ok::<_, Infallible>(port.http.answer(request).await)
        }
    });
    let mut builder = http1::Builder::new();
    builder
        .timer(TokioTimer::new())
        .header_read_timeout(patience.head)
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
mod tests {
    use super::*;
    use crate::api::connection::gate::Port;
    use crate::api::connection::http_fallback::{HttpBody, HttpFallback};
    use crate::env::network::BoxFuture;
    use http::{Request, Response};
    use http_body_util::Empty;
    use hyper::body::Incoming;
    use tokio::io::{AsyncReadExt, AsyncWriteExt, DuplexStream};

    /// Short, where it is waited for; long, where it must not end anything.
    const SHORT: Duration = Duration::from_millis(50);
    const LONG: Duration = Duration::from_secs(3600);

    /// Answers with nothing.
    struct Nothing;

    impl HttpFallback for Nothing {
        fn answer(&self, _request: Request<Incoming>) -> BoxFuture<'static, Response<HttpBody>> {
            Box::pin(async { Response::new(Box::pin(Empty::new()) as HttpBody) })
        }
    }

    /// What a client hears that says this, keeps its end open and waits for the other's.
    async fn hears(says: &[u8], patience: Patience) -> Vec<u8> {
        let (client, server) = tokio::io::duplex(4096);
        let (_keep, stop) = watch::channel(false);
        let port = Port {
            grpc: None,
            http: Arc::new(Nothing),
        };
        let server = Stream::new(server, "test".to_owned());
        let (heard, ()) = tokio::join!(
            talk(client, says),
            serve_connection(server, Gate::open(port), stop, patience)
        );
        heard
    }

    async fn talk(mut client: DuplexStream, says: &[u8]) -> Vec<u8> {
        // However it is closed.
        client.write_all(says).await.ok();
        let mut heard = Vec::new();
        client.read_to_end(&mut heard).await.ok();
        heard
    }

    #[tokio::test]
    async fn a_client_that_says_nothing_or_too_little_is_left() {
        let patience = Patience {
            beginning: SHORT,
            head: LONG,
        };
        assert!(hears(b"", patience).await.is_empty());
        assert!(
            hears(b"PRI * HTTP/2.0\r\n\r\nSM", patience)
                .await
                .is_empty()
        );
    }

    #[tokio::test]
    async fn a_head_that_never_ends_is_not_waited_for() {
        let patience = Patience {
            beginning: LONG,
            head: SHORT,
        };
        let heard = hears(b"GET /health HTTP/1.1\r\nhost: m\r\nx-slow: ", patience).await;
        assert!(!heard.starts_with(b"HTTP/1.1 200"), "{heard:?}");
        // One request, and then silence: answered, and closed.
        let heard = hears(b"GET /health HTTP/1.1\r\nhost: m\r\n\r\n", patience).await;
        assert!(heard.starts_with(b"HTTP/1.1 200"), "{heard:?}");
    }

    #[tokio::test]
    async fn a_head_that_is_too_long_is_refused() {
        let patience = Patience {
            beginning: LONG,
            head: LONG,
        };
        let line = format!("x-long: {}\r\n", "a".repeat(1000));
        let head = format!("GET / HTTP/1.1\r\nhost: m\r\n{}", line.repeat(90));
        let heard = hears(head.as_bytes(), patience).await;
        assert!(heard.starts_with(b"HTTP/1.1 431"), "{heard:?}");
    }

    /// An HTTP/2 frame.
    fn frame(kind: u8, flags: u8, stream: u8, payload: &[u8]) -> Vec<u8> {
        let length = u8::try_from(payload.len()).unwrap();
        let head = [0, 0, length, kind, flags, 0, 0, 0, stream];
        [&head[..], payload].concat()
    }

    #[tokio::test(start_paused = true)]
    async fn a_paused_client_is_dropped_only_when_the_keepalive_says_so() {
        use crate::config::Keepalive;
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
            let says = [&preface[..], &frame(4, 0, 0, &[])].concat();
            client.write_all(&says).await.unwrap();
            let (_keep, stop) = watch::channel(false);
            let port = Port {
                grpc: None,
                http: Arc::new(Nothing),
            };
            let gate = Gate::open(port).with_keepalive(keepalive);
            let server = Stream::new(server, "test".to_owned());
            let started = tokio::time::Instant::now();
            let served = Box::pin(serve_connection(server, gate, stop, PATIENCE));
            let closed = tokio::time::timeout(24 * LONG, served).await;
            assert_eq!(closed.ok().map(|()| started.elapsed().as_secs()), seconds);
        }
    }

    #[tokio::test]
    async fn a_client_may_cancel_much_at_once() {
        let [headers, reset, settings, goaway] = [1, 3, 4, 7];
        // `GET /` over http, by HPACK's table; the end of the headers, and of the request.
        let ask = |stream| frame(headers, 5, stream, &[0x82, 0x86, 0x84]);
        let cancelled = (0..100).flat_map(|number| {
            let stream = 2 * number + 1;
            [ask(stream), frame(reset, 0, stream, &[0, 0, 0, 8])].concat()
        });
        let mut says = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n".to_vec();
        says.extend(frame(settings, 0, 0, &[]));
        says.extend(cancelled);
        says.extend(ask(201));
        says.extend(frame(goaway, 0, 0, &[0; 8]));
        let patience = Patience {
            beginning: LONG,
            head: LONG,
        };
        let heard = hears(&says, patience).await;
        let answer = [headers, 5, 0, 0, 0, 201];
        assert!(
            heard.windows(answer.len()).any(|bytes| bytes == answer),
            "{}",
            heard.escape_ascii()
        );
    }
}
