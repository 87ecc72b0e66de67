//! What a client port does before its member is ready.
//!
//! gRPC libraries count a connection as usable once the server's SETTINGS frame arrives, and only then send calls. So a closed
//! gate sends nothing, and they use the other members. Closing the connection would start their backoff, which grows to two
//! minutes. A client that sends a request without waiting has chosen this member already, and gets an answer.
//!
//! A member that finds no leader cannot tell whether the others are down too. If they are, `etcdctl` must be able to read and
//! back up its data. So it lets in the Go client, the only one that takes every refused call to another member.

use super::http_fallback::{ForClient, HttpClient, HttpFallback};
use super::protocol_detection::Opening;
use crate::api::calls::EtcdService;
use crate::config::Keepalive;
use crate::types::HAS_ALTERNATIVES;
use http::Request;
use std::future::{Future, pending};
use std::sync::{Arc, OnceLock};
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout_at};

/// Most starts are over by then. Until then requests wait, so that a script can use a member right after launching it.
const QUICK_START: Duration = Duration::from_secs(2);

/// A client that can reach another member has connected to it by then, so a short-lived one never uses this member. It is well
/// below etcdctl's dial timeout of two seconds.
const HEAD_START: Duration = Duration::from_millis(500);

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
    /// `--max-concurrent-streams`
    pub(super) streams_max: Option<u32>,
    pub(super) keepalive: Option<Keepalive>,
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

    /// Waits until an HTTP/2 client can be greeted. Returns true if it was let in by [`Admission::GoOnly`].
    pub(super) async fn greets(&self, opening: &mut Opening) -> bool {
        let mut may_be_go = true;
        loop {
            let admits_go = async {
                self.becomes(Admission::GoOnly).await;
                sleep(HEAD_START).await;
                self.becomes(Admission::GoOnly).await;
            };
            tokio::select! {
                biased;
                () = self.becomes(Admission::All) => return false,
                () = opening.first_request() => return false,
                () = admits_go, if may_be_go => {}
            }
            may_be_go = opening.looks_like_go();
            if may_be_go {
                return true;
            }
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
}

impl Entrance {
    pub(super) fn new(gate: Gate, client: HttpClient) -> Self {
        Self {
            gate,
            client,
            open: OnceLock::new(),
            early: OnceLock::new(),
        }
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
