//! The pods of a StatefulSet, configured as in the chart. A fake Kubernetes API reports the replica count, and `Pods`
//! starts and stops them.

use super::authority::Authority;
use super::{Member, eventually_within};
use http::{Request, Response, StatusCode};
use hyper::body::Incoming;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::TokioIo;
use quorate::client::{Client, Credentials};
use quorate::config::{Config, Start, TlsSettings, read};
use quorate::env::network::Network;
use quorate::env::network_memory::MemoryNetwork;
use quorate::env::{Env, Worker};
use quorate::proto::peer::peer_client::PeerClient;
use quorate::proto::peer::{InspectRequest, InspectResponse};
use quorate::tls::{Callers, SecureListener, ServerTls};
use quorate_bitnami as container;
use std::collections::BTreeMap;
use std::convert::Infallible;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};
use std::time::Duration;
use tokio::sync::watch;
use tonic::transport::{Endpoint, Uri};

const DOMAIN: &str = "my-etcd-headless.default.svc.cluster.local";
const API_SERVER: &str = "10.96.0.1";
const TOKEN: &str = "a-token-of-this-hour";

/// Scaling is slow, because the members must be healthy for five seconds before each membership change.
const SCALING_TIMEOUT: Duration = Duration::from_secs(120);

/// The state of the StatefulSet in the fake Kubernetes API.
#[derive(Default)]
pub struct Set {
    pub replicas: AtomicU32,
    pub pods: AtomicU32,
    /// The chart's `replicaCount`, if it has a `readReplicaCount`. Otherwise 0.
    pub voters: AtomicU32,
    /// Whether the API responds with 403 Forbidden.
    pub is_forbidden: AtomicBool,
    /// Whether the API responds to the next request with 429 Too Many Requests.
    pub is_busy_once: AtomicBool,
}

impl Set {
    fn answer(&self, request: &Request<Incoming>) -> Response<String> {
        let path = "/apis/apps/v1/namespaces/default/statefulsets/my-etcd";
        assert_eq!(
            (request.method().as_str(), request.uri().path()),
            ("GET", path)
        );
        assert_eq!(request.headers()["host"], format!("{API_SERVER}:443"));
        let shown = request.headers().get("authorization").unwrap();
        assert_eq!(shown, &format!("Bearer {TOKEN}"));
        let annotations = match self.voters.load(Ordering::SeqCst) {
            0 => serde_json::json!({}),
            voters => serde_json::json!({"quorate/voters": voters.to_string()}),
        };
        let (status, body) = match self.is_forbidden.load(Ordering::SeqCst) {
            true => (
                StatusCode::FORBIDDEN,
                serde_json::json!({"kind": "Status", "message": "statefulsets.apps is forbidden"}),
            ),
            false if self.is_busy_once.swap(false, Ordering::SeqCst) => (
                StatusCode::TOO_MANY_REQUESTS,
                serde_json::json!({"kind": "Status", "message": "too many requests"}),
            ),
            false => (
                StatusCode::OK,
                serde_json::json!({
                    "kind": "StatefulSet",
                    "metadata": {"annotations": annotations},
                    "spec": {"replicas": self.replicas.load(Ordering::SeqCst)},
                    "status": {"replicas": self.pods.load(Ordering::SeqCst)},
                }),
            ),
        };
        let mut response = Response::new(body.to_string());
        *response.status_mut() = status;
        response
    }

    async fn serve(
        self: Arc<Self>,
        mut listener: SecureListener,
        mut stop: watch::Receiver<bool>,
    ) -> anyhow::Result<()> {
        use quorate::env::Listener;
        loop {
            let stream = tokio::select! {
                accepted = listener.accept() => accepted?,
                _ = stop.wait_for(|stop| *stop) => return Ok(()),
            };
            let set = self.clone();
            let answer = service_fn(move |request| {
                let answer = set.answer(&request);
                async { Ok::<_, Infallible>(answer) }
            });
            // Like an API server with HTTP/2 turned off.
            let server = http1::Builder::new();
            tokio::spawn(server.serve_connection(TokioIo::new(stream), answer));
        }
    }
}

pub struct Pods {
    pub set: Arc<Set>,
    pub network: MemoryNetwork,
    /// Whether pods that start from now on get `--force-new-cluster`.
    pub force_new_cluster: bool,
    /// The chart's `archive.url`, with `archive.autoRestore`.
    pub archive: Option<String>,
    /// The chart's `startFromSnapshot`.
    pub snapshot: Option<PathBuf>,
    /// The chart's `containerPorts.peer`.
    pub peer_port: u16,
    /// How often a pod has exited by itself and been restarted.
    pub restarts: u32,
    kubernetes: Option<Member>,
    running: BTreeMap<u32, Member>,
    root: tempfile::TempDir,
}

pub fn name(pod: u32) -> String {
    format!("my-etcd-{pod}")
}

pub fn address(pod: u32, port: u16) -> String {
    format!("{}.{DOMAIN}:{port}", name(pod))
}

impl Pods {
    pub async fn wanted(replicas: u32) -> Self {
        super::show_logs();
        let root = tempfile::tempdir().unwrap();
        let network = MemoryNetwork::default();
        let set = Arc::new(Set::default());
        set.replicas.store(replicas, Ordering::SeqCst);
        let authority = Authority::new(root.path(), "ca");
        let settings = TlsSettings {
            certificate: Some(authority.issue("api", "", &[API_SERVER])),
            ..TlsSettings::default()
        };
        for (file, text) in [("namespace", "default"), ("token", TOKEN)] {
            std::fs::write(root.path().join(file), text).unwrap();
        }
        let listener = network.listen(&format!("{API_SERVER}:443")).await.unwrap();
        let tls = ServerTls::new(settings, Callers::Clients, vec![Worker::inline()]);
        let listener = SecureListener::new(listener, tls, false);
        // The API server gets its own thread, because a real one runs independently of the test.
        let served = set.clone();
        let kubernetes = Member::spawn(|stop| served.serve(listener, stop));
        Self {
            set,
            network,
            force_new_cluster: false,
            archive: None,
            snapshot: None,
            peer_port: 2380,
            restarts: 0,
            kubernetes: Some(kubernetes),
            running: BTreeMap::new(),
            root,
        }
    }

    pub fn data_dir(&self, pod: u32) -> PathBuf {
        self.root.path().join(name(pod))
    }

    /// The config from the chart's template, with this test's volume and addresses.
    fn config(&self, pod: u32) -> Config {
        let url = |port| format!("http://{}", address(pod, port));
        let environment = [
            ("QUORATE_IMAGE", "test".to_owned()),
            ("MY_POD_NAME", name(pod)),
            ("MY_STS_NAME", "my-etcd".to_owned()),
            ("QUORATE_STATEFULSET", "my-etcd".to_owned()),
            ("QUORATE_ALLOW_JOIN", "true".to_owned()),
            ("QUORATE_REPLACE_AFTER", "2s".to_owned()),
            ("KUBERNETES_SERVICE_HOST", API_SERVER.to_owned()),
            ("KUBERNETES_SERVICE_PORT", "443".to_owned()),
            ("ETCD_CLUSTER_DOMAIN", DOMAIN.to_owned()),
            ("ETCD_NAME", name(pod)),
            ("ETCD_LISTEN_CLIENT_URLS", "http://0.0.0.0:2379".to_owned()),
            ("ETCD_ADVERTISE_CLIENT_URLS", url(2379)),
            ("ETCD_LISTEN_PEER_URLS", "http://0.0.0.0:2380".to_owned()),
            ("ETCD_INITIAL_ADVERTISE_PEER_URLS", url(self.peer_port)),
            ("ETCD_INITIAL_CLUSTER_TOKEN", "etcd-cluster-k8s".to_owned()),
            // Long timeouts avoid spurious elections while up to five members share the machine with other tests.
            ("ETCD_HEARTBEAT_INTERVAL", "100".to_owned()),
            ("ETCD_ELECTION_TIMEOUT", "1000".to_owned()),
            ("ETCD_BCRYPT_COST", "4".to_owned()),
            ("ETCD_ROOT_PASSWORD", "s3cret".to_owned()),
        ];
        let archive = self.archive.iter().flat_map(|url| {
            [
                ("QUORATE_ARCHIVE", url.clone()),
                ("QUORATE_ARCHIVE_INTERVAL", "50ms".to_owned()),
                ("QUORATE_ARCHIVE_AUTO_RESTORE", "true".to_owned()),
            ]
        });
        let environment = environment.into_iter().chain(archive);
        let environment = Vec::from_iter(environment.map(|(name, value)| (name.to_owned(), value)));
        let member = container::MemberSettings::read(&[], &environment, &Env::real());
        let mut member = member.unwrap().unwrap();
        let parsed = read([], std::mem::take(&mut member.environment)).unwrap();
        assert!(parsed.warnings.is_empty(), "{:?}", parsed.warnings);
        let Start::Serve(config) = parsed.start else {
            panic!("{:?}", parsed.start)
        };
        let mut config = *config;
        member.complete(&mut config);
        config.force_new_cluster = self.force_new_cluster;
        config.data_dir = self.data_dir(pod);
        config.listen_client = vec![address(pod, 2379)];
        config.listen_peer = vec![address(pod, self.peer_port)];
        let set = config.stateful_set.as_mut().unwrap();
        set.service_account = self.root.path().to_owned();
        config
    }

    pub fn start(&mut self, pod: u32) {
        let config = self.config(pod);
        let env = Env {
            network: Arc::new(self.network.clone()),
            ..Env::real()
        };
        let snapshot = self.snapshot.clone();
        let member = Member::spawn(|stopping| {
            quorate_server::serve_with_snapshot(config, snapshot, env, stopping)
        });
        self.running.insert(pod, member);
        self.count();
    }

    fn count(&self) {
        let pods = u32::try_from(self.running.len()).unwrap();
        self.set.pods.store(pods, Ordering::SeqCst);
    }

    /// Stops the pods concurrently, as Kubernetes does with SIGTERM, and waits for them to exit.
    pub async fn stop(&mut self, pods: &[u32]) {
        let ends = pods.iter().map(|pod| {
            let member = self.running.remove(pod).unwrap();
            tokio::task::spawn_blocking(|| member.stop())
        });
        for end in ends.collect::<Vec<_>>() {
            end.await.unwrap().unwrap();
        }
        self.count();
    }

    /// Changes the replica count, like `kubectl scale`.
    pub async fn scale(&mut self, replicas: u32) {
        self.set.replicas.store(replicas, Ordering::SeqCst);
        let unwanted: Vec<_> = self
            .running
            .range(replicas..)
            .map(|(pod, _)| *pod)
            .collect();
        self.stop(&unwanted).await;
        for pod in 0..replicas {
            if !self.running.contains_key(&pod) {
                self.start(pod);
            }
        }
    }

    /// Restarts the pods that have exited by themselves.
    fn restart_ended(&mut self) {
        let ended = self.running.iter().filter(|(_, member)| member.has_ended());
        let ended: Vec<_> = ended.map(|(pod, _)| *pod).collect();
        for pod in ended {
            let end = self.running.remove(&pod).unwrap().end();
            tracing::info!(pod, ?end, "restarting a container that exited");
            self.restarts += 1;
            self.start(pod);
        }
    }

    pub async fn inspect(&self, pod: u32) -> Option<InspectResponse> {
        let (network, port) = (self.network.clone(), self.peer_port);
        let connector = tower::service_fn(move |_: Uri| {
            let network = network.clone();
            async move { network.connect(&address(pod, port)).await.map(TokioIo::new) }
        });
        let channel = Endpoint::from_static("http://memory").connect_with_connector_lazy(connector);
        let mut peer = PeerClient::new(channel);
        let asked = peer.inspect(InspectRequest::default());
        let answer = tokio::time::timeout(Duration::from_secs(1), asked).await;
        answer.ok()?.ok().map(tonic::Response::into_inner)
    }

    /// Waits until the first `pods` pods are the voters of one cluster, and returns their IDs.
    pub async fn become_voters(&mut self, pods: u32) -> Vec<u64> {
        self.become_members(pods, &Vec::from_iter(0..pods)).await
    }

    /// Waits until the first `pods` pods are in one cluster in which the pods `voting` vote, and returns the IDs of all.
    pub async fn become_members(&mut self, pods: u32, voting: &[u32]) -> Vec<u64> {
        let what = format!("a cluster of {pods} pods, with the voters {voting:?}");
        eventually_within(SCALING_TIMEOUT, &what, async || {
            self.restart_ended();
            let mut ids = Vec::new();
            let mut voters = Vec::new();
            for pod in 0..pods {
                let seen = self.inspect(pod).await?;
                ids.push(seen.member_id);
                voters.push((seen.cluster_id, seen.voters));
            }
            let mut sorted = Vec::from_iter(voting.iter().map(|pod| ids[*pod as usize]));
            sorted.sort_unstable();
            let expected = (voters[0].0, sorted);
            voters.iter().all(|seen| *seen == expected).then_some(ids)
        })
        .await
    }

    /// The body of a pod's `/readyz` response.
    pub async fn readiness(&self, pod: u32) -> Option<String> {
        let stream = self.network.connect(&address(pod, 2379)).await.ok()?;
        let asked = super::http::ask(
            stream,
            http::Version::HTTP_11,
            http::Method::GET,
            "/readyz",
            "",
        );
        let answer = tokio::time::timeout(Duration::from_secs(5), asked).await;
        Some(answer.ok()?.body)
    }

    /// A client that logs in as root. Its endpoints are the first five pods, whether or not they are running.
    pub fn client(&self) -> Client {
        let network: Arc<dyn Network> = Arc::new(self.network.clone());
        let endpoints: Vec<_> = (0..5).map(|pod| address(pod, 2379)).collect();
        let client = Client::new(
            &network,
            &endpoints,
            Duration::from_secs(1),
            Duration::from_secs(2),
        );
        client.with_credentials(Credentials::password("root", "s3cret").unwrap())
    }
}

impl Drop for Pods {
    fn drop(&mut self) {
        // Stop the fake Kubernetes API too, so that no member tries to leave the cluster.
        let members = std::mem::take(&mut self.running);
        let members: Vec<_> = members
            .into_values()
            .chain(self.kubernetes.take())
            .collect();
        for member in &members {
            member.ask_to_stop();
        }
        for member in members {
            // Ignore errors, because the test may already be panicking.
            member.end_quietly();
        }
    }
}
