//! Test clusters whose members run in this process, with an in-memory network and real disks.

pub mod auth;
pub mod authority;
mod cut_network;
mod hanging_disk;
pub mod http;
pub mod kubernetes;
pub mod name_server;
mod panics;
pub mod pods;
pub mod process;
mod replicas;
pub mod terminal;
pub mod watching;

use cut_network::{CutNetwork, Cuts};
pub use hanging_disk::Gate;
use hanging_disk::HangingDisk;
use hyper_util::rt::TokioIo;
use quorate::config::{AutoCompaction, ClusterState, Config};
use quorate::env::Env;
use quorate::env::network::{Network, secure_address};
use quorate::env::network_memory::MemoryNetwork;
use quorate::proto::etcdserverpb::auth_client::AuthClient;
use quorate::proto::etcdserverpb::cluster_client::ClusterClient;
use quorate::proto::etcdserverpb::kv_client::KvClient;
use quorate::proto::etcdserverpb::lease_client::LeaseClient;
use quorate::proto::etcdserverpb::maintenance_client::MaintenanceClient;
use quorate::proto::etcdserverpb::watch_client::WatchClient;
use quorate::proto::etcdserverpb::{PutRequest, RangeRequest};
use quorate::proto::health::health_client::HealthClient;
use quorate::proto::peer::peer_client::PeerClient;
use quorate::proto::peer::{InspectRequest, InspectResponse};
use quorate::proto::quorate::insight_client::InsightClient;
use quorate::proto::v3electionpb::election_client::ElectionClient;
use quorate::proto::v3lockpb::lock_client::LockClient;
use quorate::tls::ClientTls;
use quorate_store::mvcc::feature_level;
use std::path::PathBuf;
use std::sync::Arc;
use std::thread::JoinHandle;
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout_at};
use tonic::transport::{Channel, Endpoint, Uri};

pub const ELECTION: Duration = Duration::from_millis(300);
/// The limit for every wait. It is generous enough for a heavily loaded machine.
pub const TIMEOUT: Duration = Duration::from_secs(30);
/// How long a stopping member gets to send its final responses before its clients are severed.
const SHUTDOWN_GRACE: Duration = Duration::from_millis(500);

const SNAPSHOT_COUNT: u64 = 10_000;

pub struct Cluster {
    /// Controls each member's disk, for example to make its fsyncs hang.
    pub gates: Vec<Gate>,
    pub network: MemoryNetwork,
    /// Which members are cut off from the others.
    pub cuts: Cuts,
    pub members: Vec<Option<Member>>,
    root: tempfile::TempDir,
    pub snapshot_count: u64,
    election_timeout: Duration,
    pub quota_bytes: Option<u64>,
    pub auto_compaction: AutoCompaction,
    /// The number of initial members. The remaining members join later.
    pub initial_members: usize,
    /// The members' `--strict-reconfig-check` setting.
    pub strict: bool,
    pub replace_after: Duration,
    /// The TLS settings of the tests' clients, or `None` for plaintext.
    pub tls: Option<ClientTls>,
}

pub struct Member {
    stop: watch::Sender<bool>,
    thread: JoinHandle<anyhow::Result<()>>,
}

impl Member {
    /// Runs a member on its own thread, until it exits or is asked to stop.
    pub fn spawn<F>(run: impl FnOnce(watch::Receiver<bool>) -> F) -> Self
    where
        F: Future<Output = anyhow::Result<()>> + Send + 'static,
    {
        let (stop, stopping) = watch::channel(false);
        let member = run(stopping);
        let thread = std::thread::spawn(move || {
            let runtime = tokio::runtime::Builder::new_current_thread()
                .enable_all()
                .build()
                .unwrap();
            panics::including_tasks(|| runtime.block_on(member))
        });
        Self { stop, thread }
    }

    /// Asks the member to stop, and waits for it to exit.
    pub fn stop(self) -> anyhow::Result<()> {
        self.ask_to_stop();
        self.end()
    }

    pub fn ask_to_stop(&self) {
        self.stop.send_replace(true);
    }

    /// Waits for the member to exit, and ignores its errors, but not a panic.
    pub fn end_quietly(self) {
        if self.ends(TIMEOUT) {
            let has_panicked = self.thread.join().is_err();
            assert!(
                !has_panicked || std::thread::panicking(),
                "a member has panicked"
            );
        }
    }

    /// Whether the member has exited.
    pub fn has_ended(&self) -> bool {
        self.thread.is_finished()
    }

    /// Waits for the member to exit, without asking it to.
    pub fn end(self) -> anyhow::Result<()> {
        assert!(
            self.ends(TIMEOUT),
            "waited {TIMEOUT:?} for the member to exit"
        );
        self.thread.join().unwrap()
    }

    /// Whether the member exits within `limit`. This polls, because joining a thread has no timeout.
    fn ends(&self, limit: Duration) -> bool {
        let until = std::time::Instant::now() + limit;
        while !self.thread.is_finished() {
            if std::time::Instant::now() >= until {
                return false;
            }
            std::thread::sleep(Duration::from_millis(2));
        }
        true
    }
}

fn peer_address(number: usize) -> String {
    format!("peer-{number}:2380")
}

fn client_address(number: usize) -> String {
    format!("client-{number}:2379")
}

/// Shows the members' logs with `RUST_LOG=info cargo test ... -- --nocapture`.
fn show_logs() {
    let filter = tracing_subscriber::EnvFilter::from_default_env();
    tracing_subscriber::fmt()
        .with_env_filter(filter)
        .with_test_writer()
        .try_init()
        .ok();
}

impl Cluster {
    pub fn new(size: usize) -> Self {
        let members = (0..size).map(|_| None).collect();
        show_logs();
        let root = tempfile::tempdir().unwrap();
        Self {
            gates: (0..size).map(|_| Gate::default()).collect(),
            network: MemoryNetwork::default(),
            cuts: Cuts::default(),
            members,
            root,
            snapshot_count: SNAPSHOT_COUNT,
            election_timeout: ELECTION,
            quota_bytes: None,
            auto_compaction: AutoCompaction::Off,
            initial_members: size,
            strict: true,
            replace_after: Config::default().replace_after,
            tls: None,
        }
    }

    /// Creates a cluster with slots for `size` members, and starts the first `initial_members` of them.
    pub fn with_initial_members(initial_members: usize, size: usize) -> Self {
        let mut cluster = Self::new(size);
        cluster.initial_members = initial_members;
        for number in 0..initial_members {
            cluster.start(number);
        }
        cluster
    }

    /// Starts a member that joins the existing cluster of the members in `others`.
    pub fn start_joining(&mut self, number: usize, others: &[usize]) {
        let config = self.joining(number, others);
        self.start_with(number, config);
    }

    pub fn joining(&self, number: usize, others: &[usize]) -> Config {
        let listed = others.iter().chain([&number]);
        Config {
            initial_cluster: listed
                .map(|number| (format!("n{number}"), vec![self.peer_url(*number)]))
                .collect(),
            initial_cluster_state: ClusterState::Existing,
            ..self.config(number)
        }
    }

    pub fn peer_url(&self, number: usize) -> String {
        format!("http://{}", peer_address(number))
    }

    pub fn started(size: usize) -> Self {
        Self::started_with_snapshots(size, SNAPSHOT_COUNT)
    }

    /// Starts a cluster whose members tolerate a short loss of the quorum, however busy the machine is.
    pub fn started_with_slow_elections(size: usize) -> Self {
        Self::started_with_election_timeout(size, Duration::from_secs(8))
    }

    pub fn started_with_election_timeout(size: usize, timeout: Duration) -> Self {
        let mut cluster = Self::new(size);
        cluster.election_timeout = timeout;
        for number in 0..size {
            cluster.start(number);
        }
        cluster
    }

    /// Starts a cluster that takes a snapshot every `snapshot_count` entries.
    pub fn started_with_snapshots(size: usize, snapshot_count: u64) -> Self {
        let mut cluster = Self::new(size);
        cluster.snapshot_count = snapshot_count;
        for number in 0..size {
            cluster.start(number);
        }
        cluster
    }

    pub fn data_dir(&self, number: usize) -> PathBuf {
        self.root.path().join(format!("n{number}"))
    }

    pub fn config(&self, number: usize) -> Config {
        let url = |number| format!("http://{}", peer_address(number));
        Config {
            name: format!("n{number}"),
            data_dir: self.data_dir(number),
            listen_client: vec![client_address(number)],
            listen_peer: vec![peer_address(number)],
            listen_metrics: Vec::new(),
            advertise_client_urls: vec![format!("http://{}", client_address(number))],
            advertise_peer_urls: vec![url(number)],
            initial_cluster: (0..self.initial_members)
                .map(|number| (format!("n{number}"), vec![url(number)]))
                .collect(),
            initial_cluster_state: ClusterState::New,
            initial_cluster_token: "test".to_owned(),
            force_new_cluster: false,
            take_over_etcd: false,
            etcd_wal_dir: None,
            heartbeat_interval: Duration::from_millis(50),
            election_timeout: self.election_timeout,
            snapshot_count: self.snapshot_count,
            quota_bytes: self.quota_bytes,
            auto_compaction: self.auto_compaction,
            strict_reconfig_check: self.strict,
            max_learners: 1,
            replace_after: self.replace_after,
            max_request_bytes: 1_572_864,
            max_concurrent_streams: None,
            max_txn_ops: 128,
            watch_progress_interval: Duration::from_secs(600),
            initial_corrupt_check: false,
            corrupt_check_time: None,
            extensive_metrics: false,
            warning_apply_duration: Duration::from_millis(100),
            warning_unary_request_duration: Duration::from_millis(300),
            bcrypt_cost: 4,
            log_level: "warn".to_owned(),
            ..Config::default()
        }
    }

    pub fn start(&mut self, number: usize) {
        let config = self.config(number);
        self.start_with(number, config);
    }

    /// A member's network, disk and clock.
    pub fn env(&self, number: usize) -> Env {
        Env {
            network: Arc::new(CutNetwork {
                member: number,
                cuts: self.cuts.clone(),
                inner: self.network.clone(),
            }),
            disk: Arc::new(HangingDisk(self.gates[number].clone())),
            ..Env::real()
        }
    }

    pub fn start_with(&mut self, number: usize, config: Config) {
        self.cuts.admit_clients(number);
        let env = self.env(number);
        let member = Member::spawn(|stopping| {
            quorate::server::serve_keeping_revisions(config, env, stopping)
        });
        self.members[number] = Some(member);
    }

    pub fn take(&mut self, number: usize) -> Member {
        self.members[number].take().unwrap()
    }

    /// Stops a member and waits for it to exit. This blocks any clients on the test's thread.
    pub fn stop(&mut self, number: usize) {
        let member = self.take(number);
        member.stop.send_replace(true);
        if !member.ends(SHUTDOWN_GRACE) {
            self.cuts.sever_clients(number);
        }
        member.end().unwrap();
    }

    /// Opens a raw connection to a member's client port.
    pub async fn connect(&self, number: usize) -> quorate::env::Stream {
        self.connect_to(&client_address(number)).await
    }

    pub async fn connect_to(&self, address: &str) -> quorate::env::Stream {
        let connect = async || self.network.connect(address).await.ok();
        eventually("a connection", connect).await
    }

    /// Members reject this channel's calls instead of holding them.
    fn channel(&self, address: String) -> Channel {
        self.channel_as(address, quorate::client::USER_AGENT)
    }

    /// A channel of a library that never retries.
    pub fn plain_channel(&self, number: usize) -> Channel {
        self.channel_as(client_address(number), "grpc-python/1.76.0")
    }

    fn channel_as(&self, address: String, user_agent: &str) -> Channel {
        let network: Arc<dyn Network> = Arc::new(self.network.clone());
        let (network, address) = match &self.tls {
            None => (network, address),
            Some(tls) => (tls.over(network), secure_address(&address)),
        };
        let connector = tower::service_fn(move |_: Uri| {
            let (network, address) = (network.clone(), address.clone());
            async move { network.connect(&address).await.map(TokioIo::new) }
        });
        Endpoint::from_static("http://memory")
            .user_agent(user_agent)
            .unwrap()
            .connect_with_connector_lazy(connector)
    }

    /// Quorate's own client, for one member.
    pub fn client(&self, number: usize) -> quorate::client::Client {
        let network: Arc<dyn Network> = Arc::new(self.network.clone());
        let timeout = Duration::from_secs(30);
        quorate::client::Client::new(&network, &[client_address(number)], timeout, timeout)
    }

    pub fn kv(&self, number: usize) -> KvClient<Channel> {
        KvClient::new(self.channel(client_address(number)))
    }

    pub fn auth(&self, number: usize) -> AuthClient<Channel> {
        AuthClient::new(self.channel(client_address(number)))
    }

    pub fn watch(&self, number: usize) -> WatchClient<Channel> {
        WatchClient::new(self.channel(client_address(number)))
    }

    pub fn lease(&self, number: usize) -> LeaseClient<Channel> {
        LeaseClient::new(self.channel(client_address(number)))
    }

    pub fn lock(&self, number: usize) -> LockClient<Channel> {
        LockClient::new(self.channel(client_address(number)))
    }

    pub fn election(&self, number: usize) -> ElectionClient<Channel> {
        ElectionClient::new(self.channel(client_address(number)))
    }

    pub fn maintenance(&self, number: usize) -> MaintenanceClient<Channel> {
        MaintenanceClient::new(self.channel(client_address(number)))
    }

    pub fn cluster_api(&self, number: usize) -> ClusterClient<Channel> {
        ClusterClient::new(self.channel(client_address(number)))
    }

    pub fn insight(&self, number: usize) -> InsightClient<Channel> {
        InsightClient::new(self.channel(client_address(number)))
    }

    pub fn health(&self, number: usize) -> HealthClient<Channel> {
        HealthClient::new(self.channel(client_address(number)))
    }

    pub async fn inspect(&self, number: usize) -> Option<InspectResponse> {
        self.inspect_with(number, true).await
    }

    /// Like [`Self::inspect`], but without the hash, which reads the whole state.
    pub async fn glance(&self, number: usize) -> Option<InspectResponse> {
        self.inspect_with(number, false).await
    }

    async fn inspect_with(&self, number: usize, with_hash: bool) -> Option<InspectResponse> {
        let mut peer = PeerClient::new(self.channel(peer_address(number)));
        let asked = peer.inspect(InspectRequest { with_hash }).await;
        asked.ok().map(tonic::Response::into_inner)
    }

    /// Puts through one member and retries until it succeeds, so the put can be applied more than once.
    pub async fn put(&self, number: usize, key: &str, value: &str) {
        let mut kv = self.kv(number);
        eventually(&format!("a put through n{number}"), async || {
            let request = PutRequest {
                key: key.to_owned().into(),
                value: value.to_owned().into(),
                ..PutRequest::default()
            };
            kv.put(request).await.ok().map(|_| ())
        })
        .await;
    }

    pub async fn get(&self, number: usize, key: &str, serializable: bool) -> Option<String> {
        let mut kv = self.kv(number);
        let request = RangeRequest {
            key: key.to_owned().into(),
            serializable,
            ..RangeRequest::default()
        };
        let answer = kv.range(request).await.ok()?.into_inner();
        answer
            .kvs
            .first()
            .map(|pair| String::from_utf8(pair.value.to_vec()).unwrap())
    }

    /// Waits until the member has the newest feature level. A new member can be ready before it has applied the entry
    /// that raises the level.
    pub async fn gets_all_features(&self, number: usize) {
        eventually("the newest feature level", async || {
            (self.inspect(number).await?.level == feature_level::KNOWN).then_some(())
        })
        .await;
    }

    pub async fn member_id(&self, number: usize) -> u64 {
        let seen = async || Some(self.inspect(number).await?.member_id);
        eventually("a member's id", seen).await
    }

    /// Waits until all running members agree on a leader, and returns its number.
    pub async fn leader(&self) -> usize {
        eventually("one leader", async || {
            let mut named = Vec::new();
            for number in self.running() {
                let seen = self.inspect(number).await?;
                named.push(seen.leader);
            }
            let first = *named.first()?;
            if first == 0 || named.iter().any(|leader| *leader != first) {
                return None;
            }
            for number in self.running() {
                if self.inspect(number).await?.member_id == first {
                    return Some(number);
                }
            }
            None
        })
        .await
    }

    /// Waits for a leader other than `old`, which may be unreachable or unaware of the change. The new leader must also
    /// serve, because after a long election it still rejects calls for a moment.
    pub async fn leader_instead_of(&self, old: usize) -> usize {
        eventually("another leader", async || {
            for number in self.running().into_iter().filter(|number| *number != old) {
                let seen = self.inspect(number).await?;
                if seen.role == "leader" && seen.leader == seen.member_id {
                    let read = RangeRequest {
                        key: "any".into(),
                        ..RangeRequest::default()
                    };
                    return self.kv(number).range(read).await.ok().map(|_| number);
                }
            }
            None
        })
        .await
    }

    pub fn running(&self) -> Vec<usize> {
        (0..self.members.len())
            .filter(|number| self.members[*number].is_some())
            .collect()
    }

    /// The index of a member's last entry.
    pub async fn last_log(&self, number: usize) -> u64 {
        let last = async || Some(self.inspect(number).await?.last_log?.index);
        eventually("a last entry", last).await
    }

    /// Puts `key-1`, `key-2`, … until the leader has purged its log past `index`. Returns the number of puts.
    pub async fn put_until_purged_past(&self, leader: usize, index: u64) -> usize {
        let mut count = 0;
        eventually("a purge", async || {
            for _ in 0..20 {
                count += 1;
                self.put(leader, &format!("key-{count}"), "x").await;
            }
            (self.inspect(leader).await?.purged?.index > index).then_some(())
        })
        .await;
        count
    }

    /// Waits until all running members report the same state hash at the same log position.
    pub async fn converged(&self) -> Vec<u8> {
        eventually("equal hashes at equal positions", async || {
            let mut seen = Vec::new();
            for number in self.running() {
                let inspected = self.inspect(number).await?;
                seen.push((inspected.hashed_at?, inspected.state_hash));
            }
            let first = seen.first()?.clone();
            seen.iter()
                .all(|other| *other == first)
                .then(|| first.1.to_vec())
        })
        .await
    }

    /// Waits until the member has installed a snapshot, and returns how many it has installed. A snapshot's data is
    /// visible shortly before it is counted.
    pub async fn wait_for_snapshot(&self, number: usize) -> u64 {
        eventually("a snapshot to be installed", async || {
            Some(self.inspect(number).await?.snapshots_installed).filter(|count| *count > 0)
        })
        .await
    }
}

impl Drop for Cluster {
    fn drop(&mut self) {
        // A member can't exit while its disk hangs.
        for gate in &self.gates {
            gate.release();
        }
        let members = self.members.iter_mut().enumerate();
        let members = members.filter_map(|(number, member)| Some((number, member.take()?)));
        let members: Vec<_> = members.collect();
        for (number, member) in &members {
            self.cuts.sever_clients(*number);
            member.stop.send_replace(true);
        }
        for (_, member) in members {
            // Ignore errors, because the test may already be panicking.
            member.end_quietly();
        }
    }
}

/// Like `cp -a`, it overwrites files and leaves others.
pub fn copy_dir(from: &std::path::Path, to: &std::path::Path) {
    std::fs::create_dir_all(to).unwrap();
    for entry in std::fs::read_dir(from).unwrap().map(Result::unwrap) {
        let (kind, target) = (entry.file_type().unwrap(), to.join(entry.file_name()));
        if kind.is_dir() {
            copy_dir(&entry.path(), &target);
        } else if kind.is_file() {
            std::fs::copy(entry.path(), target).unwrap();
        }
    }
}

/// Retries `attempt` until it returns a value. Panics after `TIMEOUT`, even if an attempt hangs.
pub async fn eventually<T>(what: &str, attempt: impl AsyncFnMut() -> Option<T>) -> T {
    eventually_within(TIMEOUT, what, attempt).await
}

/// Like [`eventually`], for waits that are long even on an idle machine.
pub async fn eventually_within<T>(
    timeout: Duration,
    what: &str,
    mut attempt: impl AsyncFnMut() -> Option<T>,
) -> T {
    let until = Instant::now() + timeout;
    loop {
        match timeout_at(until, attempt()).await {
            Ok(Some(found)) => return found,
            Ok(None) => {}
            Err(_) => panic!("waited {timeout:?} for {what}; the last attempt hung"),
        }
        assert!(Instant::now() < until, "waited {timeout:?} for {what}");
        sleep(Duration::from_millis(20)).await;
    }
}
