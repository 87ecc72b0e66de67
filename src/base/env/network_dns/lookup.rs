//! Lookups with this machine's configuration.
#![allow(
    clippy::disallowed_methods,
    reason = "env is the one home of files and threads"
)]

use super::hosts;
use super::query::{Resolver, Service};
use super::resolv_conf::ResolvConf;
use super::servers::NameServers;
use super::shared::{Dialed, LookupResult, SharedLookups, addresses};
use super::transport::exchange;
use crate::env::race::HEAD_START;
use encoding_rs::UTF_8;
use futures_util::future::join_all;
use std::net::{IpAddr, SocketAddr};
use std::sync::{Arc, LazyLock};
use std::{env, fs, future, io, thread};
use tokio::runtime::{self, Handle};
use tokio::sync::{OnceCell, oneshot};
use tokio::task::spawn_blocking;
use tokio::time::timeout;

const HOSTS: &str = "/etc/hosts";

static SERVERS: LazyLock<Arc<NameServers>> = LazyLock::new(|| {
    Arc::new(NameServers::new(|server, name, kind, tcp_only| {
        Box::pin(async move { exchange(server, &name, kind, tcp_only).await })
    }))
});
static LOOKUPS: OnceCell<SharedLookups> = OnceCell::const_new();

/// The name servers that left this process's queries unanswered in the last minute.
pub fn silent_servers() -> Vec<String> {
    SERVERS.silent().iter().map(ToString::to_string).collect()
}

/// The addresses of a host, at least one.
pub async fn addresses_of(host: &str) -> io::Result<Vec<IpAddr>> {
    let local = local_addresses(host).await?;
    if !local.is_empty() {
        return Ok(local);
    }
    let (lookups, lookup) = prepare(host).await?;
    addresses(host, lookups.get(host, lookup).await)
}

/// Dials a host's addresses. See [`SharedLookups::connect`].
pub(in crate::env) async fn connect<T, F: Future<Output = io::Result<T>>>(
    host: &str,
    dial: impl Fn(Vec<IpAddr>) -> F,
) -> io::Result<Dialed<T>> {
    let local = local_addresses(host).await?;
    if !local.is_empty() {
        return dial(local).await.map(Dialed::Current);
    }
    let (lookups, lookup) = prepare(host).await?;
    lookups.connect(host, lookup, dial).await
}

/// If the first name server is slow, asks the other servers, and stores their answer as the host's last known address.
/// A process that has just started has no such address, and would otherwise wait for the first server's whole timeout.
pub(in crate::env) async fn guess(host: String) -> io::Result<()> {
    let mut conf = resolv_conf().await?;
    if conf.servers.len() > 1 && timeout(HEAD_START, addresses_of(&host)).await.is_err() {
        conf.servers.remove(0);
        let found = resolver(conf).addresses(&host).await?;
        lookups().await?.suggest(&host, found);
    }
    Ok(())
}

async fn local_addresses(host: &str) -> io::Result<Vec<IpAddr>> {
    let name = host.to_owned();
    Ok(spawn_blocking(move || hosts::addresses(&read(HOSTS), &name)).await?)
}

async fn prepare(
    host: &str,
) -> io::Result<(
    &'static SharedLookups,
    impl Future<Output = LookupResult> + use<>,
)> {
    let (resolver, name) = (resolver(resolv_conf().await?), host.to_owned());
    let lookup = async move { resolver.addresses(&name).await.map_err(|it| it.to_string()) };
    Ok((lookups().await?, lookup))
}

async fn lookups() -> io::Result<&'static SharedLookups> {
    let start = async || start_thread().await.map(SharedLookups::new);
    LOOKUPS.get_or_try_init(start).await
}

/// Starts looking up hosts, and waits until they are resolved or an unresponsive first name server has timed out.
///
/// Short-lived commands call this before their own timeout starts. Otherwise, if the first name server is down, they
/// would time out just before the lookup falls back to the second server's answer.
pub async fn look_up_ahead(hosts: &[String]) {
    if !hosts.is_empty()
        && let Ok(conf) = resolv_conf().await
        && conf.servers.len() > 1
    {
        let lookups = join_all(hosts.iter().map(|host| addresses_of(host)));
        // The caller's own lookup reports any failure.
        timeout(conf.timeout, lookups).await.ok();
    }
}

/// The names that `/etc/hosts` has for an address, if any.
pub async fn local_names_of(address: IpAddr) -> io::Result<Vec<String>> {
    Ok(spawn_blocking(move || hosts::names(&read(HOSTS), address)).await?)
}

/// The names that DNS has for an address, if any.
pub async fn names_of(address: IpAddr) -> io::Result<Vec<String>> {
    if address.is_loopback() {
        return Ok(vec!["localhost".to_owned()]);
    }
    resolver(resolv_conf().await?).names(address).await
}

/// The SRV records of a name, if any. `nameserver` replaces this machine's name servers.
pub async fn services(name: &str, nameserver: Option<SocketAddr>) -> io::Result<Vec<Service>> {
    let mut conf = resolv_conf().await?;
    if let Some(server) = nameserver {
        conf.servers = vec![server];
    }
    resolver(conf).services(name).await
}

fn resolver(conf: ResolvConf) -> Resolver {
    Resolver {
        conf: Arc::new(conf),
        servers: SERVERS.clone(),
    }
}

/// Shared lookups run on their own thread, because the first caller's runtime can shut down before the lookup finishes.
async fn start_thread() -> io::Result<Handle> {
    let (sender, receiver) = oneshot::channel();
    thread::Builder::new()
        .name("dns".to_owned())
        .spawn(
            move || match runtime::Builder::new_current_thread().enable_all().build() {
                Ok(runtime) => {
                    if sender.send(Ok(runtime.handle().clone())).is_ok() {
                        runtime.block_on(future::pending::<()>());
                    }
                }
                Err(error) => drop(sender.send(Err(error))),
            },
        )?;
    receiver.await.map_err(io::Error::other)?
}

async fn resolv_conf() -> io::Result<ResolvConf> {
    let conf = spawn_blocking(|| {
        let mut text = read("/etc/resolv.conf");
        for (variable, keyword) in [("LOCALDOMAIN", "search"), ("RES_OPTIONS", "options")] {
            if let Ok(value) = env::var(variable) {
                text.push_str(&format!("\n{keyword} {value}"));
            }
        }
        let index_of = |interface: &str| read(&format!("/sys/class/net/{interface}/ifindex"));
        ResolvConf::parse(&text, &read("/proc/sys/kernel/hostname"), index_of)
    });
    Ok(conf.await?)
}

/// An unreadable file counts as empty, as it does for glibc.
fn read(path: &str) -> String {
    let bytes = fs::read(path).unwrap_or_default();
    UTF_8.decode(&bytes).0.trim().to_owned()
}
