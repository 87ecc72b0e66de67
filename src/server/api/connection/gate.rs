//! How a client port treats connections before its member is ready.
//!
//! gRPC libraries count a connection as usable once the server's SETTINGS frame arrives, and only then send calls. So a
//! closed gate sends nothing, and clients use the other members. Closing the connection would start their backoff,
//! which grows to two minutes. A client that sends a request without waiting for SETTINGS has chosen this member
//! already, and gets an answer.
//!
//! A member that finds no leader cannot tell whether the other members are down too. If they are, `etcdctl` must be
//! able to read and back up its data. So the member admits the Go client, which is the only client that retries every
//! refused call on another member. After a refused call the client must reconnect, and the gate holds it longer each
//! time. The delay costs nothing if the client can use another member. If it can't, the delay keeps it from using up
//! its retries.

use super::http_fallback::{ForClient, HttpClient, HttpFallback};
use super::protocol_detection::Opening;
use crate::api::calls::{ETCD_REQUEST_TIMEOUT, EtcdService, gives_up};
use http::{Method, Request};
use parking_lot::Mutex;
use quorate_base::config::Keepalive;
use quorate_base::connections::{Connection, Connections};
use quorate_base::memory::Budget;
use quorate_base::types::HAS_ALTERNATIVES;
use quorate_node::host;
use std::collections::VecDeque;
use std::future::{Future, pending};
use std::sync::{Arc, OnceLock};
use std::time::Duration;
use tokio::sync::{Notify, watch};
use tokio::time::{Instant, sleep, timeout, timeout_at};

/// Most members finish starting within this time. Requests wait until it has passed, so that a script can use a member
/// right after launching it.
const QUICK_START: Duration = Duration::from_secs(2);

/// How long the gate initially holds a Go client. A client that can reach another member connects to it in this time,
/// so a short-lived client never uses this member. The delay is well below etcdctl's dial timeout of two seconds.
const HEAD_START: Duration = Duration::from_millis(500);

/// The longest that the gate holds a Go client, because gRPC for Go gives up on a connection after 20 s.
const HOLD_MAX: Duration = Duration::from_secs(15);
/// A client that was disconnected reconnects within this time.
const RECONNECT: Duration = Duration::from_secs(2);
/// The maximum number of expected reconnections that a gate tracks.
const RECONNECTIONS_MAX: usize = 1024;

/// Which gRPC libraries a port admits, by sending them its SETTINGS frame.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Admission {
    None,
    GoOnly,
    All,
}

/// The handlers of a port.
#[derive(Clone)]
pub struct Port {
    /// `None` on metrics ports, which don't serve gRPC.
    pub grpc: Option<EtcdService>,
    pub http: Arc<dyn HttpFallback>,
}

impl Port {
    fn for_client(self, client: HttpClient) -> Self {
        let HttpClient {
            address,
            common_name,
            ..
        } = client.clone();
        let grpc = self.grpc;
        let grpc = grpc.map(|service| service.for_client(address, common_name));
        let http = self.http;
        Self {
            grpc,
            http: Arc::new(ForClient { client, http }),
        }
    }
}

/// Holds a port's current handlers, and decides which clients to admit. Cheap to clone.
#[derive(Clone)]
pub struct Gate {
    state: watch::Sender<State>,
    created: Instant,
    reconnecting: Arc<Mutex<VecDeque<Reconnecting>>>,
    /// `--max-concurrent-streams`
    pub(super) streams_max: Option<u32>,
    pub(super) keepalive: Option<Keepalive>,
    pub(super) budget: Budget,
    pub(super) secret: u64,
    /// `None` if each listener has its own limit.
    pub(super) connections: Option<Connections>,
}

/// A client that is about to reconnect. The next connection from its host is assumed to be that client.
struct Reconnecting {
    host: String,
    at: Instant,
    hold: Duration,
}

struct State {
    port: Port,
    admission: Admission,
}

impl Gate {
    pub fn closed(port: Port, streams_max: Option<u32>) -> Self {
        Self {
            state: watch::Sender::new(State {
                port,
                admission: Admission::None,
            }),
            created: Instant::now(),
            reconnecting: Arc::default(),
            streams_max,
            secret: 0,
            connections: None,
            budget: Budget::default(),
            keepalive: Some(Keepalive::default()),
        }
    }

    /// Sets the keepalive settings. With `None`, clients are never pinged.
    pub fn with_keepalive(self, keepalive: Option<Keepalive>) -> Self {
        Self { keepalive, ..self }
    }

    pub fn with_budget(self, budget: Budget) -> Self {
        Self { budget, ..self }
    }

    /// Sets the random number that tells our internal headers from a client's. A port with a memory limit needs one.
    #[must_use]
    pub fn with_secret(self, secret: u64) -> Self {
        Self { secret, ..self }
    }

    /// Makes this gate's listeners share a connection limit with others.
    pub fn with_connections(self, connections: Connections) -> Self {
        Self {
            connections: Some(connections),
            ..self
        }
    }

    /// Creates a gate that is already open, for a port that is ready from the start.
    pub fn open(port: Port) -> Self {
        let gate = Self::closed(port.clone(), None);
        gate.set(port, Admission::All);
        gate
    }

    /// Replaces the handlers and the admission policy. [`Admission::All`] is final.
    pub fn set(&self, port: Port, admission: Admission) {
        self.state.send_replace(State { port, admission });
    }

    pub(super) async fn becomes(&self, admission: Admission) {
        let mut states = self.state.subscribe();
        let reached = states.wait_for(|state| state.admission == admission);
        if reached.await.is_err() {
            pending::<()>().await;
        }
    }

    /// Waits until an HTTP/2 client can be admitted. If [`Admission::GoOnly`] let it in, returns how long it was held.
    pub(super) async fn greets(&self, opening: &mut Opening, host: &str) -> Option<Duration> {
        let (hold, mut may_be_go) = (self.hold_for(host), true);
        loop {
            let admits_go = async {
                self.becomes(Admission::GoOnly).await;
                sleep(hold).await;
                self.becomes(Admission::GoOnly).await;
            };
            tokio::select! {
                biased;
                () = self.becomes(Admission::All) => return None,
                () = opening.first_request() => return None,
                () = admits_go, if may_be_go => {}
            }
            may_be_go = opening.looks_like_go();
            if may_be_go {
                return Some(hold);
            }
        }
    }

    fn hold_for(&self, host: &str) -> Duration {
        let mut reconnecting = self.reconnecting.lock();
        reconnecting.retain(|client| client.at.elapsed() < RECONNECT);
        let position = reconnecting.iter().position(|client| client.host == host);
        let client = position.and_then(|position| reconnecting.remove(position));
        client.map_or(HEAD_START, |client| client.hold)
    }

    /// Records that a client must reconnect. Its next connection will be held twice as long as the previous one.
    pub(super) fn expect_reconnect(&self, host: &str, held: Duration) {
        let mut reconnecting = self.reconnecting.lock();
        if reconnecting.len() < RECONNECTIONS_MAX {
            reconnecting.push_back(Reconnecting {
                host: host.to_owned(),
                at: Instant::now(),
                hold: HOLD_MAX.min(held * 2),
            });
        }
    }
}

/// One connection's state at the gate.
pub(super) struct Entrance {
    pub(super) gate: Gate,
    pub(super) connection: Arc<Connection>,
    client: HttpClient,
    open: OnceLock<Port>,
    /// The handlers used before the gate opens. They are kept between requests, because a connection's service
    /// remembers the calls that it refused.
    early: OnceLock<Port>,
    /// Notified when a call could not be served.
    pub(super) refused: Notify,
}

impl Entrance {
    pub(super) fn new(gate: Gate, connection: Arc<Connection>, client: HttpClient) -> Self {
        Self {
            gate,
            connection,
            client,
            open: OnceLock::new(),
            early: OnceLock::new(),
            refused: Notify::new(),
        }
    }

    pub(super) fn host(&self) -> &str {
        host(&self.client.address)
    }

    /// Returns the handlers for this request.
    pub(super) fn port<'a, B>(
        &'a self,
        request: &Request<B>,
    ) -> impl Future<Output = Port> + use<'a, B> {
        let open = self.open.get();
        let waits = open.is_none()
            && !matches!(request.uri().path(), "/livez" | "/readyz")
            && !request.headers().contains_key(HAS_ALTERNATIVES);
        let is_held = waits && request.method() == Method::POST && gives_up(request.headers());
        async move {
            match open {
                Some(port) => port.clone(),
                None => Box::pin(self.current_port(waits, is_held)).await,
            }
        }
    }

    async fn current_port(&self, waits: bool, is_held: bool) -> Port {
        if is_held {
            // Hold the request only until the API is running, because the API then holds calls itself.
            let mut states = self.gate.state.subscribe();
            let has_api = states.wait_for(|it| it.admission != Admission::None);
            timeout(ETCD_REQUEST_TIMEOUT, has_api).await.ok();
        }
        if waits {
            timeout_at(
                self.gate.created + QUICK_START,
                self.gate.becomes(Admission::All),
            )
            .await
            .unwrap_or_default();
        }
        let state = self.gate.state.borrow();
        let port = || state.port.clone().for_client(self.client.clone());
        match state.admission {
            Admission::All => self.open.get_or_init(port).clone(),
            Admission::GoOnly => self.early.get_or_init(port).clone(),
            Admission::None => port(),
        }
    }
}
