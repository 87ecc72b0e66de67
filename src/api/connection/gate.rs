//! What a client port does before its member is ready.
//!
//! gRPC libraries count a connection as usable once the server's SETTINGS frame arrives, and only then send calls. So a closed
//! gate sends nothing, and they use the other members. Closing the connection would start their backoff, which grows to two
//! minutes. A client that sends a request without waiting has chosen this member already, and gets an answer.

use super::http_fallback::{ForClient, HttpClient, HttpFallback};
use crate::api::calls::EtcdService;
use crate::config::Keepalive;
use crate::types::HAS_ALTERNATIVES;
use http::Request;
use std::future::{Future, pending};
use std::sync::{Arc, OnceLock};
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::{Instant, timeout_at};

/// Most starts are over by then. Until then requests wait, so that a script can use a member right after launching it.
const QUICK_START: Duration = Duration::from_secs(2);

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
    is_open: bool,
}

impl Gate {
    pub fn closed(port: Port, streams_max: Option<u32>) -> Self {
        Self {
            state: watch::Sender::new(State {
                port,
                is_open: false,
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
        gate.set(port, true);
        gate
    }

    /// Changes what answers. Opening is final.
    pub fn set(&self, port: Port, is_open: bool) {
        self.state.send_replace(State { port, is_open });
    }

    pub(super) async fn opens(&self) {
        if self
            .state
            .subscribe()
            .wait_for(|state| state.is_open)
            .await
            .is_err()
        {
            pending::<()>().await;
        }
    }
}

/// One connection's way through the gate.
pub(super) struct Entrance {
    pub(super) gate: Gate,
    client: HttpClient,
    open: OnceLock<Port>,
}

impl Entrance {
    pub(super) fn new(gate: Gate, client: HttpClient) -> Self {
        Self {
            gate,
            client,
            open: OnceLock::new(),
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
            timeout_at(self.gate.created + QUICK_START, self.gate.opens())
                .await
                .unwrap_or_default();
        }
        let state = self.gate.state.borrow();
        let port = state.port.clone().for_client(self.client.clone());
        match state.is_open {
            true => self.open.get_or_init(|| port).clone(),
            false => port,
        }
    }
}
