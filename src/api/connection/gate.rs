//! What a client port does before its member is ready.
//!
//! gRPC libraries count a connection as usable once the server's SETTINGS frame arrives, and only then send calls. So a closed
//! gate sends nothing, and they use the other members. Closing the connection would start their backoff, which grows to two
//! minutes. A client that sends a request without waiting has chosen this member already, and gets an answer.
//!
//! A member that finds no leader cannot tell whether the others are down too. If they are, `etcdctl` must be able to read and
//! back up its data. So it lets in the Go client, the only one that takes every refused call to another member. After
//! such a call the client must reconnect, and waits longer each time. That costs nothing if it has another member, and saves
//! its retries if it has none.

use super::http_fallback::{ForClient, HttpClient, HttpFallback};
use super::protocol_detection::Opening;
use crate::api::calls::{EtcdService, host};
use crate::config::Keepalive;
use crate::types::HAS_ALTERNATIVES;
use http::Request;
use parking_lot::Mutex;
use std::collections::VecDeque;
use std::future::{Future, pending};
use std::sync::{Arc, OnceLock};
use std::time::Duration;
use tokio::sync::{Notify, watch};
use tokio::time::{Instant, sleep, timeout_at};

/// Most starts are over by then. Until then requests wait, so that a script can use a member right after launching it.
const QUICK_START: Duration = Duration::from_secs(2);

/// A client that can reach another member has connected to it by then, so a short-lived one never uses this member. It is well
/// below etcdctl's dial timeout of two seconds.
const HEAD_START: Duration = Duration::from_millis(500);

/// gRPC for Go gives up on a connection after 20 s.
const HOLD_MAX: Duration = Duration::from_secs(15);
/// A client that was sent away reconnects within this time.
const RECONNECT: Duration = Duration::from_secs(2);
/// The number of reconnections that a gate expects at once.
const RECONNECTIONS_MAX: usize = 1024;

/// Which gRPC libraries a port greets.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Admission {
    None,
    GoOnly,
    All,
}

/// What answers on a port.
#[derive(Clone)]
pub struct Port {
    /// None where gRPC is not served: the ports of metrics.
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

/// Says what answers on a port. Cheap to clone.
#[derive(Clone)]
pub struct Gate {
    state: watch::Sender<State>,
    created: Instant,
    sent_away: Arc<Mutex<VecDeque<SentAway>>>,
    /// `--max-concurrent-streams`
    pub(super) streams_max: Option<u32>,
    pub(super) keepalive: Option<Keepalive>,
}

/// A client that is about to reconnect. The next connection from its host is taken for it.
struct SentAway {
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
            sent_away: Arc::default(),
            streams_max,
            keepalive: Some(Keepalive::default()),
        }
    }

    /// `None`: clients are never pinged.
    pub fn with_keepalive(self, keepalive: Option<Keepalive>) -> Self {
        Self { keepalive, ..self }
    }

    /// For a port that is ready from the start.
    pub fn open(port: Port) -> Self {
        let gate = Self::closed(port.clone(), None);
        gate.set(port, Admission::All);
        gate
    }

    /// Changes what answers. [`Admission::All`] is final.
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

    /// Waits until an HTTP/2 client can be greeted. If [`Admission::GoOnly`] let it in, returns how long it was held.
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
        let mut sent_away = self.sent_away.lock();
        sent_away.retain(|client| client.at.elapsed() < RECONNECT);
        let position = sent_away.iter().position(|client| client.host == host);
        let client = position.and_then(|position| sent_away.remove(position));
        client.map_or(HEAD_START, |client| client.hold)
    }

    /// Notes that a client must reconnect, and will wait twice as long as it did before.
    pub(super) fn send_away(&self, host: &str, held: Duration) {
        let mut sent_away = self.sent_away.lock();
        if sent_away.len() < RECONNECTIONS_MAX {
            sent_away.push_back(SentAway {
                host: host.to_owned(),
                at: Instant::now(),
                hold: HOLD_MAX.min(held * 2),
            });
        }
    }
}

/// One connection's way through the gate.
pub(super) struct Entrance {
    pub(super) gate: Gate,
    client: HttpClient,
    open: OnceLock<Port>,
    /// Before the gate is open. It is kept because a connection's service remembers the calls that it refused.
    early: OnceLock<Port>,
    /// Notified when a call could not be served.
    pub(super) refused: Notify,
}

impl Entrance {
    pub(super) fn new(gate: Gate, client: HttpClient) -> Self {
        Self {
            gate,
            client,
            open: OnceLock::new(),
            early: OnceLock::new(),
            refused: Notify::new(),
        }
    }

    pub(super) fn host(&self) -> &str {
        host(&self.client.address)
    }

    /// What answers this request.
    pub(super) fn port<'a, B>(
        &'a self,
        request: &Request<B>,
    ) -> impl Future<Output = Port> + use<'a, B> {
        let open = self.open.get();
        let waits = open.is_none()
            && !matches!(request.uri().path(), "/livez" | "/readyz")
            && !request.headers().contains_key(HAS_ALTERNATIVES);
        async move {
            match open {
                Some(port) => port.clone(),
                None => Box::pin(self.current_port(waits)).await,
            }
        }
    }

    async fn current_port(&self, waits: bool) -> Port {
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
