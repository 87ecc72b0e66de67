//! `quorate dev --keep DIR`: the process behind `scripts/cluster` and `scripts/demo`.
//!
//! It takes commands as HTTP requests on `DIR/control.sock`: the path is the command, the body is its argument, and the
//! response is the text to print. Using a socket in `DIR` ensures that a command reaches this directory's cluster,
//! whereas a request to `/dev/fault` could reach another cluster on the same ports.

use super::cluster::Cluster;
use super::fault::Fault;
use super::machine::Life;
use super::named::{self, Named};
use super::observer::ExternalObserver;
use super::options::Options;
use super::places::{Places, name};
use super::plan::Plan;
use super::samples;
use super::signals::Signals;
use super::site::read_body;
use super::terminal::say;
use anyhow::{Context as _, Result, bail, ensure};
use http::{Request, Response, StatusCode};
use quorate_base::env::Env;
use quorate_base::env::network::BoxFuture;
use quorate_fault_injection::links::link_state::{Cut, LinkStates};
use quorate_fault_injection::links::topology::{Topology, node_number};
use quorate_proto::etcdserverpb::{HashKvRequest, StatusRequest};
use quorate_server::api::RequestBody;
use quorate_server::api::{HttpBody, HttpFallback};
use quorate_server::http::{TEXT, whole};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::Notify;
use tokio::time::{sleep, timeout};

/// A member that ignores SIGTERM for this long is killed.
const STOP_TIMEOUT: Duration = Duration::from_secs(10);
/// The timeout for a hash request. It is long because the member scans its whole store.
const HASH_TIMEOUT: Duration = Duration::from_secs(10);
/// The load stops for good after this many writes, or about 40 minutes. Nothing compacts this cluster, because the
/// history belongs to the user, so a forgotten page would otherwise fill the quota.
const LOAD_WRITES_MAX: u64 = 500_000;
const PAGE_POLL: Duration = Duration::from_millis(100);
const STATUS_HEADER: &str = "node  pid      process    client URL                 role        term   applied  revision  hash";

/// Runs the cluster until a signal asks it to stop.
pub(super) async fn run(dir: &Path, options: &Options, env: &Env) -> Result<()> {
    let mut signals = Signals::listen()?;
    let places = Places::fixed(options.members.into())?;
    let busy = places.busy(env).await.join(", ");
    ensure!(busy.is_empty(), "in use by another program: {busy}");
    let plan = Plan::kept(places, dir, options.etcd);
    let cluster = Arc::new(Cluster::start(plan, false, env).await?);
    if !options.etcd {
        match env.network.listen(&places.page()).await {
            Ok(listener) => cluster.serve_page(listener)?,
            Err(error) => say(&format!("running without the page: {error}")),
        }
    }
    let socket = dir.join("control.sock");
    let listener = env.network.listen_for_owner(&socket).await;
    let listener = listener.with_context(|| format!("cannot listen on {}", socket.display()))?;
    let load_requested = Arc::new(Notify::new());
    cluster.serve(
        listener.context("no Unix sockets here")?,
        Control {
            cluster: cluster.clone(),
            load_requested: load_requested.clone(),
        },
    );
    let load = async {
        load_requested.notified().await;
        let client = cluster.client_of_all();
        tokio::join!(samples::run(&client), write_while_watched(&cluster));
    };
    tokio::select! {
        () = Box::pin(load) => {}
        _ = signals.next() => {}
    }
    drop(timeout(STOP_TIMEOUT, cluster.shut_down()).await);
    cluster.members.lock().end();
    Ok(())
}

/// Runs the write load only while the page is open, so that a cluster in the background doesn't keep the machine busy.
async fn write_while_watched(cluster: &Cluster) {
    let is_wanted =
        || cluster.live.is_page_open() && cluster.load.tally().acknowledged < LOAD_WRITES_MAX;
    let until = async |wanted: bool| {
        while is_wanted() != wanted {
            sleep(PAGE_POLL).await;
        }
    };
    loop {
        until(true).await;
        tokio::select! {
            () = cluster.load.run() => {}
            () = until(false) => {}
        }
    }
}

#[derive(Clone)]
struct Control {
    cluster: Arc<Cluster>,
    load_requested: Arc<Notify>,
}

impl HttpFallback for Control {
    fn answer(&self, request: Request<RequestBody>) -> BoxFuture<'static, Response<HttpBody>> {
        let control = self.clone();
        Box::pin(async move {
            match execute(&control, request).await {
                Ok(text) => whole(StatusCode::OK, TEXT, text),
                Err(error) => whole(StatusCode::BAD_REQUEST, TEXT, format!("{error:#}")),
            }
        })
    }
}

async fn execute(control: &Control, request: Request<RequestBody>) -> Result<String> {
    let cluster = &*control.cluster;
    let (head, body) = request.into_parts();
    let argument = String::from_utf8(read_body(body).await.map_err(anyhow::Error::msg)?)?;
    let inject = |fault: fn(usize) -> Fault, done| inject(cluster, &argument, fault, done);
    match head.uri.path() {
        "/pid" => Ok(std::process::id().to_string()),
        "/restore" => restore(cluster),
        "/wait" => wait(cluster).await,
        "/load" => {
            control.load_requested.notify_one();
            let page = cluster.plan.places.page();
            Ok(format!(
                "A write load runs while http://{page}/ui/ is open."
            ))
        }
        "/status" => Ok(status(cluster).await),
        "/kill" => inject(Fault::Kill, "is dead (kill -9)"),
        "/pause" => inject(Fault::Pause, "stands still (SIGSTOP)"),
        "/resume" => inject(Fault::Resume, "runs on (SIGCONT)"),
        "/restart" => inject(Fault::Restart, "was started again"),
        "/damage" => inject(Fault::Damage, "was started again with a damaged log"),
        "/destroy" => inject(Fault::Destroy, "is gone for good, with its data"),
        "/add" => {
            let node = cluster.live.add_machine().await?;
            Ok(format!("node {node} was started, and joins as a replica"))
        }
        "/replicas" => add_replicas(cluster, argument.parse()?).await,
        "/partition" => {
            let topology = Topology::parse(&argument, cluster.members.lock().last())?;
            cluster.live.partition(&topology);
            Ok(format!("cut: {topology}"))
        }
        "/heal" => {
            cluster.live.partition(&Topology::healed());
            Ok("every link is open".to_owned())
        }
        "/fault" => {
            let Some(named) = Named::find(&argument) else {
                bail!("unknown fault {argument:?}: use one of {}", named::names());
            };
            let hit = named.inject(&cluster.live, &cluster.members, &cluster.env.network);
            let nodes = Vec::from_iter(hit.await?.iter().map(|it| format!("node {it}")));
            Ok(format!("{argument}: {}", nodes.join(", ")))
        }
        path => bail!("unknown command {path:?}"),
    }
}

fn inject(cluster: &Cluster, node: &str, fault: fn(usize) -> Fault, done: &str) -> Result<String> {
    let node = node_number(node, cluster.members.lock().last())?;
    let (fault, life) = (fault(node), cluster.members.lock().life(node));
    let needs_process = matches!(fault, Fault::Pause(_) | Fault::Resume(_));
    ensure!(
        life != Life::Killed || !needs_process,
        "the process is not running"
    );
    // Unlike `/dev/fault`, these commands succeed if the fault is already in effect.
    if fault == Fault::Restart(node) || !cluster.members.lock().is_in_effect(fault) {
        cluster.live.inject(fault)?;
    }
    Ok(format!("node {node} {done}"))
}

/// Adds machines until there are `wanted` more than the cluster has votes.
async fn add_replicas(cluster: &Cluster, wanted: usize) -> Result<String> {
    let present = cluster.members.lock().present().len();
    let missing = (cluster.plan.founders + wanted).saturating_sub(present);
    for _ in 0..missing {
        cluster.live.add_machine().await?;
    }
    Ok(format!("replicas added: {missing}"))
}

/// Starts, resumes and reconnects every member that needs it.
fn restore(cluster: &Cluster) -> Result<String> {
    let mut repairs = Vec::new();
    let present = cluster.members.lock().present();
    for node in present {
        match cluster.members.lock().life(node) {
            Life::Runs | Life::Destroyed => {}
            Life::Paused => repairs.push(format!("resumed node {node}")),
            Life::Killed => repairs.push(format!("started node {node}")),
        }
    }
    if cluster.members.lock().cuts().next().is_some() {
        repairs.push("healed every link".to_owned());
    }
    if repairs.is_empty() {
        return Ok("The cluster is up already.".to_owned());
    }
    cluster.live.inject(Fault::HealAll)?;
    Ok(format!(
        "The cluster is up already: {}.",
        repairs.join(", ")
    ))
}

async fn wait(cluster: &Cluster) -> Result<String> {
    cluster.wait_until_serving().await?;
    let (places, present) = (cluster.plan.places, cluster.members.lock().present());
    let line = |node| format!("node {node} serves at http://{}", places.client(node));
    let lines: Vec<_> = present.iter().copied().map(line).collect();
    // No scheme, because etcdctl 3.4's `endpoint status` would send the whole URL as the HTTP/2 authority.
    let endpoints: Vec<_> = present.iter().map(|node| places.client(*node)).collect();
    let (lines, endpoints) = (lines.join("\n"), endpoints.join(","));
    Ok(format!("{lines}\n\nexport ETCDCTL_ENDPOINTS={endpoints}"))
}

async fn status(cluster: &Cluster) -> String {
    let mut lines = vec![STATUS_HEADER.to_owned()];
    let listed = cluster.members.lock().listed();
    for node in listed {
        let pid = cluster.members.lock().pid(node);
        let pid = pid.map_or_else(|| "-".to_owned(), |pid| pid.to_string());
        let life = cluster.members.lock().life(node);
        let (process, report) = match life {
            Life::Runs if cluster.plan.is_etcd() => ("runs", etcd_report(cluster, node).await),
            Life::Runs => ("runs", report(cluster, node).await),
            Life::Paused => ("paused", Ok(String::new())),
            Life::Killed => ("dead", Ok(String::new())),
            Life::Destroyed => ("destroyed", Ok(String::new())),
        };
        let report = report.unwrap_or_else(|error| error.to_string());
        let (name, address) = (name(node), cluster.plan.places.client(node));
        lines.push(format!(
            "{name:<5} {pid:<8} {process:<10} http://{address:<19} {report}"
        ));
    }
    let links = LinkStates::cut(cluster.members.lock().cuts(), Cut::Drop);
    format!("{}\nlinks: {links}", lines.join("\n"))
}

async fn report(cluster: &Cluster, node: usize) -> Result<String> {
    let mut observer = ExternalObserver::new(&cluster.env.network, cluster.plan.places.peer(node));
    let it = observer.inspect(true, HASH_TIMEOUT).await?;
    let hash = match (it.state_hash.first_chunk(), it.hashed_at) {
        (Some(hash), Some(at)) => format!("{:016x}@{}", u64::from_be_bytes(*hash), at.index),
        _ => String::new(),
    };
    let applied = it.applied.map_or(0, |at| at.index);
    let roster = observer.roster(HASH_TIMEOUT).await.unwrap_or_default();
    let is_replica = roster
        .iter()
        .any(|own| own.id == it.member_id && own.is_replica);
    let role = if is_replica { "replica" } else { &it.role };
    Ok(columns(role, it.term, applied, it.revision, &hash))
}

async fn etcd_report(cluster: &Cluster, node: usize) -> Result<String> {
    let client = cluster.client(node, HASH_TIMEOUT);
    let it = client.status(StatusRequest {}).await?;
    let hashed = client.hash_kv(HashKvRequest { revision: 0 }).await?;
    let header = hashed.header.unwrap_or_default();
    let role = match it.leader == header.member_id {
        true => "leader",
        false => "follower",
    };
    let hash = format!("{:08x}@{}", hashed.hash, header.revision);
    Ok(columns(
        role,
        it.raft_term,
        it.raft_applied_index,
        header.revision,
        &hash,
    ))
}

fn columns(role: &str, term: u64, applied: u64, revision: i64, hash: &str) -> String {
    format!("{role:<10} {term:>5} {applied:>9} {revision:>9}  {hash}")
}
