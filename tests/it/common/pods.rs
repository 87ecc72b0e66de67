//! Pods of a StatefulSet, as the chart starts them: a Kubernetes that says how many are wanted, and somebody who starts and
//! stops them.

use super::authority::Authority;
use super::{Member, eventually_within};
use http::{Request, Response, StatusCode};
use hyper::body::Incoming;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::TokioIo;
use quorate::client::{Client, Credentials};
use quorate::config::{Config, Start, TlsSettings, read};
use quorate::container;
use quorate::env::network::Network;
use quorate::env::network_memory::MemoryNetwork;
use quorate::env::{Env, Worker};
use quorate::proto::peer::peer_client::PeerClient;
use quorate::proto::peer::{InspectRequest, InspectResponse};
use quorate::tls::{Callers, SecureListener, ServerTls};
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

/// Each member that comes or goes must be healthy for five seconds before the next may.
const GROWTH_PATIENCE: Duration = Duration::from_secs(120);

/// What Kubernetes knows of the set.
#[derive(Default)]
pub struct Set {
    pub replicas: AtomicU32,
    pub pods: AtomicU32,
    /// Whether nobody may read it.
    pub is_forbidden: AtomicBool,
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
        let (status, body) = match self.is_forbidden.load(Ordering::SeqCst) {
            true => (
                StatusCode::FORBIDDEN,
                serde_json::json!({"kind": "Status", "message": "statefulsets.apps is forbidden"}),
            ),
            false => (
                StatusCode::OK,
                serde_json::json!({
                    "kind": "StatefulSet",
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
    /// For pods that start from now on.
    pub force_new_cluster: bool,
    kubernetes: Option<Member>,
    running: BTreeMap<u32, Member>,
    root: tempfile::TempDir,
}

pub fn name(pod: u32) -> String {
    format!("my-etcd-{pod}")
}

fn address(pod: u32, port: u16) -> String {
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
        // On a thread of its own, as it is on a machine of its own.
        let served = set.clone();
        let kubernetes = Member::spawn(|stop| served.serve(listener, stop));
        Self {
            set,
            network,
            force_new_cluster: false,
            kubernetes: Some(kubernetes),
            running: BTreeMap::new(),
            root,
        }
    }

    pub fn data_dir(&self, pod: u32) -> PathBuf {
        self.root.path().join(name(pod))
    }

    /// What the chart's template says, with a volume and addresses of this test.
    fn config(&self, pod: u32) -> Config {
        let url = |port| format!("http://{}", address(pod, port));
        let environment = [
            ("QUORATE_IMAGE", "test".to_owned()),
            ("MY_POD_NAME", name(pod)),
            ("MY_STS_NAME", "my-etcd".to_owned()),
            ("QUORATE_STATEFULSET", "my-etcd".to_owned()),
            ("KUBERNETES_SERVICE_HOST", API_SERVER.to_owned()),
            ("KUBERNETES_SERVICE_PORT", "443".to_owned()),
            ("ETCD_CLUSTER_DOMAIN", DOMAIN.to_owned()),
            ("ETCD_NAME", name(pod)),
            ("ETCD_LISTEN_CLIENT_URLS", "http://0.0.0.0:2379".to_owned()),
            ("ETCD_ADVERTISE_CLIENT_URLS", url(2379)),
            ("ETCD_LISTEN_PEER_URLS", "http://0.0.0.0:2380".to_owned()),
            ("ETCD_INITIAL_ADVERTISE_PEER_URLS", url(2380)),
            ("ETCD_INITIAL_CLUSTER_TOKEN", "etcd-cluster-k8s".to_owned()),
            // Up to five members share a machine with other tests, and few elections are what this is about.
            ("ETCD_HEARTBEAT_INTERVAL", "100".to_owned()),
            ("ETCD_ELECTION_TIMEOUT", "1000".to_owned()),
            ("ETCD_BCRYPT_COST", "4".to_owned()),
            ("ETCD_ROOT_PASSWORD", "s3cret".to_owned()),
        ];
        let environment = environment.map(|(name, value)| (name.to_owned(), value));
        let member = container::Member::read(&[], &environment, &Env::real());
        let mut member = member.unwrap().unwrap();
        let told = read([], std::mem::take(&mut member.environment)).unwrap();
        assert!(told.warnings.is_empty(), "{:?}", told.warnings);
        let Start::Serve(config) = told.start else {
            panic!("{:?}", told.start)
        };
        let mut config = *config;
        member.complete(&mut config);
        config.force_new_cluster = self.force_new_cluster;
        config.data_dir = self.data_dir(pod);
        config.listen_client = vec![address(pod, 2379)];
        config.listen_peer = vec![address(pod, 2380)];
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
        let member = Member::spawn(|stopping| quorate::server::serve(config, env, stopping));
        self.running.insert(pod, member);
        self.count();
    }

    fn count(&self) {
        let pods = u32::try_from(self.running.len()).unwrap();
        self.set.pods.store(pods, Ordering::SeqCst);
    }

    /// SIGTERM to all of them at once, as Kubernetes does it; returns when they have ended.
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

    /// `kubectl scale`.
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

    /// Starts anew what has ended by itself.
    fn restart_ended(&mut self) {
        let ended = self.running.iter().filter(|(_, member)| member.has_ended());
        let ended: Vec<_> = ended.map(|(pod, _)| *pod).collect();
        for pod in ended {
            let end = self.running.remove(&pod).unwrap().end();
            tracing::info!(pod, ?end, "a container has ended and is started again");
            self.start(pod);
        }
    }

    pub async fn inspect(&self, pod: u32) -> Option<InspectResponse> {
        let network = self.network.clone();
        let connector = tower::service_fn(move |_: Uri| {
            let network = network.clone();
            async move { network.connect(&address(pod, 2380)).await.map(TokioIo::new) }
        });
        let channel = Endpoint::from_static("http://memory").connect_with_connector_lazy(connector);
        let mut peer = PeerClient::new(channel);
        let asked = peer.inspect(InspectRequest::default());
        let answer = tokio::time::timeout(Duration::from_secs(1), asked).await;
        answer.ok()?.ok().map(tonic::Response::into_inner)
    }

    /// Waits until these pods are the voters of one cluster, and answers their ids.
    pub async fn become_voters(&mut self, pods: u32) -> Vec<u64> {
        let what = format!("a cluster of the pods up to {pods}");
        eventually_within(GROWTH_PATIENCE, &what, async || {
            self.restart_ended();
            let mut ids = Vec::new();
            let mut voters = Vec::new();
            for pod in 0..pods {
                let seen = self.inspect(pod).await?;
                ids.push(seen.member_id);
                voters.push((seen.cluster_id, seen.voters));
            }
            let mut sorted = ids.clone();
            sorted.sort_unstable();
            let expected = (voters[0].0, sorted);
            voters.iter().all(|seen| *seen == expected).then_some(ids)
        })
        .await
    }

    /// What a pod says on `/readyz`.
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

    /// Of the user root, at the first five pods, whether they are there or not.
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
        // So nobody tries to leave.
        let members = std::mem::take(&mut self.running);
        let members: Vec<_> = members
            .into_values()
            .chain(self.kubernetes.take())
            .collect();
        for member in &members {
            member.ask_to_stop();
        }
        for member in members {
            // A panic of the test is already on its way; the members only have to be gone.
            member.end_quietly();
        }
    }
}
