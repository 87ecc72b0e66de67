//! The client ports, from startup to shutdown.

use super::ports::ClientPorts;
use super::report::Vitals;
use crate::api::{self, Admission, EtcdService, Gate, Port, ServingThreads};
use crate::http::{Disclosure, Site, Starting};
use crate::loops::raft_loop::RaftLoop;
use quorate_base::config::Config;
use quorate_base::env::local_members::ADMIN_SOCKET;
use quorate_base::env::tasks::TaskSet;
use quorate_base::env::{Env, Listener};
use quorate_base::memory::Budget;
use quorate_node::{Node, Progress};
use std::future::pending;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::sleep;

/// The cores reserved for work that all clients depend on: Raft's loop, and applying.
const COMMON_CORES: usize = 2;
/// When a member stops, its streams get this long to deliver the events of writes in flight.
const LAST_EVENTS: Duration = Duration::from_millis(200);
/// How long a member that stops then tries to take its waiters out of their lock queues. That needs a quorum.
const CLEANUP_MAX: Duration = Duration::from_secs(5);

pub(super) struct Front {
    /// One gate each for the client ports, the HTTP-only ports and the metrics ports.
    gates: [Gate; 3],
    /// What each gate reveals while the member starts.
    disclosures: [Disclosure; 3],
    /// The message and the address to log for each listener when the gates open.
    addresses: Vec<(&'static str, String)>,
    ports: ClientPorts,
    progress: Progress,
    threads: ServingThreads,
    closing: watch::Sender<bool>,
    tasks: TaskSet<()>,
}

impl Front {
    /// Starts serving the health endpoints. Clients are held off until [`Self::open`].
    pub(super) async fn start(
        ports: ClientPorts,
        config: &Config,
        env: &Env,
        vitals: &Vitals,
        raft_loop: &RaftLoop,
    ) -> anyhow::Result<Self> {
        let (progress, connections) = (&vitals.progress, &vitals.process.connections);
        connections.set_limit(ports.connections_max());
        let threads = env.threads.cores().saturating_sub(COMMON_CORES);
        let clients = Disclosure::new(config);
        let disclosures = [clients.clone(), clients.clone(), clients.for_metrics()];
        let mut front = Self {
            gates: disclosures.each_ref().map(|it| {
                Gate::closed(starting(progress, None, it), config.max_concurrent_streams)
                    .with_keepalive(config.grpc_keepalive)
                    .with_budget(Budget::of(config, env))
                    .with_connections(connections.clone())
                    .with_secret(env.randomness.next_u64())
            }),
            disclosures,
            addresses: Vec::new(),
            ports: ports.clone(),
            progress: progress.clone(),
            threads: ServingThreads::start(threads, env.threads.as_ref(), raft_loop).await?,
            closing: watch::Sender::new(false),
            tasks: TaskSet::new(),
        };
        let ports = [
            (ports.grpc, "serving client traffic"),
            (ports.http, "serving HTTP client traffic"),
            (ports.metrics, "serving metrics"),
        ];
        for ((listeners, what), gate) in ports.into_iter().zip(front.gates.clone()) {
            for listener in listeners.listeners() {
                front.addresses.push((what, listener.local_address()));
                front.listen(listener, gate.clone());
            }
        }
        Ok(front)
    }

    fn listen(&mut self, listener: Box<dyn Listener>, gate: Gate) {
        self.tasks.spawn(api::serve(
            listener,
            gate,
            self.threads.clone(),
            self.closing.subscribe(),
        ));
    }

    /// Opens the admin socket, which has no gate. Its callers act as `root` without logging in, because a login needs a
    /// quorum. That is safe, because they can read and change the data directory anyway.
    pub(super) async fn open_admin_socket(
        &mut self,
        service: &EtcdService,
        site: &Site,
        config: &Config,
        env: &Env,
    ) {
        let path = config.data_dir.join(ADMIN_SOCKET);
        let port = Port {
            grpc: Some(service.for_operators()),
            http: Arc::new(site.for_metrics()),
        };
        match env.network.listen_for_owner(&path).await {
            Ok(Some(listener)) => self.listen(listener, Gate::open(port)),
            Ok(None) => {}
            Err(error) => {
                tracing::warn!(path = %path.display(), %error, "cannot open the admin socket");
            }
        }
    }

    /// Serves only health checks and metrics while the member starts.
    pub(super) fn show_progress(&self, site: &Site) {
        let sites = [site.clone(), site.clone(), site.for_metrics()];
        for ((gate, disclosure), site) in self.gates.iter().zip(&self.disclosures).zip(sites) {
            gate.set(
                starting(&self.progress, Some(site), disclosure),
                Admission::None,
            );
        }
    }

    /// Lets clients read this member's data before it is ready. Every request that arrives is answered.
    ///
    /// Most gRPC clients wait at the gate, and send nothing until they are admitted. Only the Go client is admitted,
    /// because other libraries would not retry a refused call on another member.
    pub(super) fn show_data(&self, service: &EtcdService, site: &Site) {
        self.set(service, site, Admission::GoOnly);
    }

    /// Admits all clients before the member has started. Use it if their calls can be relayed to a peer, or if keeping
    /// them waiting wouldn't help them.
    pub(super) fn open_to_all(&self, service: &EtcdService, site: &Site) {
        self.set(service, site, Admission::All);
    }

    pub(super) fn open(&self, service: &EtcdService, site: &Site) {
        self.set(service, site, Admission::All);
        for (what, address) in &self.addresses {
            tracing::info!(%address, "{what}");
        }
    }

    fn set(&self, service: &EtcdService, site: &Site, admission: Admission) {
        let ports = [
            (Some(service.clone()), site.clone()),
            (None, site.clone()),
            (None, site.for_metrics()),
        ];
        for (gate, (grpc, site)) in self.gates.iter().zip(ports) {
            gate.set(
                Port {
                    grpc,
                    http: Arc::new(site),
                },
                admission,
            );
        }
    }

    /// Starts a new front on the same ports, for a member that may start again. Close `self` afterward.
    pub(super) async fn successor(
        &self,
        config: &Config,
        env: &Env,
        vitals: &Vitals,
        raft_loop: &RaftLoop,
    ) -> anyhow::Result<Self> {
        Self::start(self.ports.clone(), config, env, vitals, raft_loop).await
    }

    /// Stops accepting calls, and lets the running ones finish and clean up.
    pub(super) async fn close(mut self, node: &Node) {
        drop(self.ports);
        self.closing.send_replace(true);
        let last_events = async {
            sleep(LAST_EVENTS).await;
            node.end_streams();
            pending::<()>().await;
        };
        tokio::select! {
            () = async { while self.tasks.join_next().await.is_some() {} } => node.end_streams(),
            () = last_events => {}
        }
        node.finish_cleanups(CLEANUP_MAX).await;
    }
}

fn starting(progress: &Progress, site: Option<Site>, disclosure: &Disclosure) -> Port {
    Port {
        grpc: None,
        http: Arc::new(Starting::new(progress.follow(), site, disclosure.clone())),
    }
}
